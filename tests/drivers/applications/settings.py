"""Django settings. Apart from the name, libpq takes the connection parameters from the environment."""

import os

DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
# Differs from the server's, so that Django sets it on every connection.
TIME_ZONE = "Asia/Tokyo"
USE_TZ = False
