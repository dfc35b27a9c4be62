"""Changes a column type and builds an index outside a transaction."""

from django.contrib.postgres.operations import AddIndexConcurrently
from django.db import migrations, models


class Migration(migrations.Migration):
    atomic = False
    dependencies = (("shop", "0001_initial"),)
    operations = (
        migrations.AlterField("Item", "price", models.DecimalField(max_digits=12, decimal_places=2)),
        AddIndexConcurrently("Item", models.Index(fields=["price"], name="item_price")),
    )
