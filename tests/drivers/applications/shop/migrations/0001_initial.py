"""Creates a table and a row in one transaction."""

from django.db import migrations, models


def add_item(apps, _editor):
    apps.get_model("shop", "Item").objects.create(name="first", price=1)


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Item",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("name", models.CharField(max_length=40, unique=True)),
                ("price", models.IntegerField()),
            ],
        ),
        migrations.RunPython(add_item, migrations.RunPython.noop),
    )
