"""How many copies a table tracks, what they really take, and how it returns a loan."""

import tracemalloc
from collections import Counter

import pytest

from zephyr.config import Settings
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.policy import recall
from zephyr.tracking.entries import TrackedEntry
from zephyr.tracking.readers import TrackingReader
from zephyr.tracking.table import RECALL_TIMEOUT_S, TrackingTable


def name(number):
    return b"%0100d" % number


class TightTrackingTable:
    """A table whose ledger has only the total that a full store leaves."""

    def __init__(self, memory_mib, clients):
        self.ledger, self.counts = MemoryLedger(Settings(memory=memory_mib << 20)), Counter()
        self.account = self.ledger.tracking
        self.table = TrackingTable(self.account, TrackingReader.tell)
        self.readers = [
            TrackingReader(self.ledger.accounts["invalidations"], self.counts, bool) for _ in range(clients)
        ]

    def read(self, numbers, end_s=None):
        for number in numbers:
            for reader in self.readers:
                entry = self.table.hold(
                    reader, TrackedEntry(name(number), b"%016d" % number, number / 1e6, is_miss=False)
                )
                if end_s is not None:
                    self.table.listed.end_at(entry, end_s(number), "expiry")

    def told(self, now_s, readers):
        """Do all that is due while these readers read, and return the names that they get."""
        self.table.forgotten.resume_all()
        names = []
        while self.table.step(now_s):
            for reader in readers:
                while reader.has_due():
                    names += reader.take() or []
        return names

    def recall_down_to(self, size_bytes):
        self.account.bytes_max = size_bytes
        assert recall(self.ledger, 1 << 40)


def test_ten_clients_with_the_same_ten_thousand_keys_need_no_loan_at_256_mib():
    scene = TightTrackingTable(256, clients=10)
    scene.read(range(10_000), lambda _: 30)
    assert (scene.counts, scene.account.borrowed_bytes()) == ({}, 0)


def test_a_node_of_1_gib_tracks_160_000_different_copies():
    scene = TightTrackingTable(1024, clients=1)
    scene.read(range(160_000), lambda number: number / 3000)
    assert (scene.counts, len(scene.table.listed.by_key)) == ({}, 160_000)


@pytest.mark.nightly(but=["1-6000-no end", "10-1500-many", "300-30-one end"])
@pytest.mark.parametrize("end_s", [None, lambda _: 30, lambda number: 30 + number], ids=["no end", "one end", "many"])
@pytest.mark.parametrize(("clients", "count"), [(1, 6000), (10, 1500), (300, 30)])
def test_the_account_covers_the_real_memory_while_the_table_grows_changes_and_shrinks(clients, count, end_s):
    scene, shares = TightTrackingTable(256, clients), []
    tracemalloc.start()
    try:
        for first in (0, count):
            for number in range(first, first + count):
                scene.table.report(name(number - count), b"z" * 16, is_tombstone=False)
                scene.read([number], end_s)
                for reader in scene.readers:
                    reader.take()
            shares.append(tracemalloc.get_traced_memory()[0] / scene.account.used_bytes)
        scene.recall_down_to(scene.account.used_bytes // 4)
        scene.told(1, scene.readers)
        shares.append(tracemalloc.get_traced_memory()[0] / scene.account.used_bytes)
    finally:
        tracemalloc.stop()
    assert 1 / 3 < min(shares) <= max(shares) < 1.1  # A dict triples when it grows.


def test_a_recall_invalidates_the_oldest_copies_and_no_more_than_it_needs():
    scene = TightTrackingTable(256, clients=1)
    scene.read(range(100))
    kept_bytes = scene.account.used_bytes
    scene.read(range(100, 300))
    scene.recall_down_to(kept_bytes)
    assert scene.told(1, scene.readers) == [*map(name, range(200))]
    scene.read(range(200))
    assert scene.told(2, scene.readers) == []


def test_a_reader_that_takes_no_names_loses_them_only_when_a_recall_has_waited_for_it():
    scene = TightTrackingTable(256, clients=2)
    scene.read(range(5000))
    scene.table.clear()
    assert len(scene.told(1, scene.readers[1:])) == 5000
    held_bytes = scene.account.used_bytes
    scene.told(100, [])
    scene.recall_down_to(1000)
    scene.told(101, [])
    assert scene.account.used_bytes == held_bytes
    scene.told(101.1 + RECALL_TIMEOUT_S, [])
    assert scene.account.borrowed_bytes() == 0
