"""The model after all migrations."""

from django.db import models


class Item(models.Model):
    name = models.CharField(max_length=40, unique=True)
    price = models.DecimalField(max_digits=12, decimal_places=2)

    class Meta:
        indexes = (models.Index(fields=["price"], name="item_price"),)
