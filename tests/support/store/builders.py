"""A store, and records to put into it."""

from zephyr.config import Settings
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.scheduler import Scheduler
from zephyr.ring.slots import key_slot
from zephyr.store.record import (
    HybridLogicalClock,
    pack_record,
)
from zephyr.store.store import Store

START_MS = 1_700_000_000_000
GRACE_MS = 60_000


def make(policy: str = "slru", *, memory: int = 1 << 20, tombstones: int = 1 << 16, ghosts: int = 100) -> Store:
    ledger = MemoryLedger(Settings())
    return Store(
        memory_bytes_max=memory,
        tombstone_bytes_max=tombstones,
        tombstone_grace_ms=GRACE_MS,
        ghosts_max=ghosts,
        eviction=policy,
        slot_of=key_slot,
        ledger=ledger,
        scheduler=Scheduler(ledger),
    )


class Writer:
    """Stamps records as a coordinator would."""

    def __init__(self) -> None:
        self.clock = HybridLogicalClock("n1")

    def value(self, at_ms: int, value: bytes = b"v", ttl_ms: int = 0) -> bytes:
        return pack_record(self.clock.stamp(at_ms), value, expires_unix_ms=at_ms + ttl_ms if ttl_ms else 0)

    def tombstone(self, at_ms: int) -> bytes:
        return pack_record(self.clock.stamp(at_ms), b"", tombstone=True)


def put(store: Store, key: bytes, record: bytes, at_ms: int, *, is_copy: bool = False):
    return store.apply(key_slot(key), key, record, at_ms, is_copy=is_copy)
