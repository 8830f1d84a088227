"""A store that is small enough to fill."""

import itertools

from zephyr.config import Settings
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.scheduler import Scheduler
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record
from zephyr.store.store import Store

POLICIES = ["slru", "sieve", "lru"]
MEMORY = 400_000
ROOM = 250
"""About so many values of 1,000 bytes fit."""


class Cache:
    """A store, and a clock that advances with each operation."""

    def __init__(self, policy="slru", memory=MEMORY, kept_databases=()):
        ledger = MemoryLedger(Settings())
        self.store = Store(
            memory_bytes_max=memory, tombstone_bytes_max=memory // 16, tombstone_grace_ms=60_000, ghosts_max=300,
            eviction=policy, slot_of=key_slot, ledger=ledger, scheduler=Scheduler(ledger),
            kept_databases=kept_databases,
        )  # fmt: skip
        self.clock, self.now_ms, self._numbers = HybridLogicalClock("n1"), 1_700_000_000_000, itertools.count()

    def record(self, size=1000, **options):
        self.now_ms += 1
        return pack_record(self.clock.stamp(self.now_ms), bytes(size), **options)

    def put(self, key, size=1000, **options):
        record = self.record(size, **options)
        assert self.store.apply(key_slot(key), key, record, self.now_ms).applied
        return record

    def get(self, key):
        self.now_ms += 1
        return self.store.get(key_slot(key), key, self.now_ms)

    def has(self, key):
        return self.store.stored(key_slot(key), key) is not None

    def fill(self, count, size=1000, *, are_read=False):
        keys = [b"key-%d" % next(self._numbers) for _ in range(count)]
        for key in keys:
            self.put(key, size)
            assert not are_read or self.get(key)
        return keys

    def copy(self, key, record, used_ms, *, is_needed=True):
        slot = key_slot(key)
        return self.store.apply(
            slot, key, record, self.now_ms, is_copy=True, is_needed=is_needed, used_ms=used_ms
        ).applied


def declare(cache, keys, *, is_third=False):
    memory = cache.store.memory
    memory.surplus = memory.surplus or memory.new_surplus()
    for key in keys:
        memory.surplus.add(key_slot(key), {key: cache.store.stored(key_slot(key), key)[:16]}, is_third=is_third)
    memory.surplus.fix_cold()
