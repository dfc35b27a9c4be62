"""Tests for Django's own runner. There are two classes because it runs classes in parallel."""

from decimal import Decimal

from django.db import IntegrityError, connection, transaction
from django.test import TestCase, TransactionTestCase

from .models import Item


class InsideTransaction(TestCase):
    def test_savepoint_rolls_back_a_duplicate(self):
        item = Item.objects.create(name="one", price=Decimal("1234567.89"))
        with self.assertRaises(IntegrityError), transaction.atomic():
            Item.objects.create(name="one", price=2)
        self.assertEqual(Item.objects.select_for_update().get(pk=item.pk).price, Decimal("1234567.89"))


class WithCommits(TransactionTestCase):
    def test_iterator_reads_a_held_cursor_between_writes(self):
        Item.objects.all().delete()
        Item.objects.bulk_create(Item(name=str(n), price=n) for n in range(20))
        for item in Item.objects.iterator(chunk_size=3):
            item.price += 1
            item.save()
        self.assertEqual(sum(Item.objects.values_list("price", flat=True)), 210)

    def test_time_zone_is_kept(self):
        with connection.cursor() as cursor:
            cursor.execute("SHOW TimeZone")
            self.assertEqual(cursor.fetchone(), ("Asia/Tokyo",))
