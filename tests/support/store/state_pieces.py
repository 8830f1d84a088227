"""A filled store, and the pieces of its state file."""

from zephyr.config import SLOTS, Settings
from zephyr.protocol.events import Departure
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.scheduler import Scheduler
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record
from zephyr.store.state_file import StateWriter
from zephyr.store.store import Store

NOW_MS = 1_700_000_000_000
DEPARTURE = Departure("n1", "07ca176317c314fe", "stop", b"{}", NOW_MS)
CLOCK = HybridLogicalClock("n1")


def filled(values):
    ledger = MemoryLedger(Settings())
    store = Store(
        memory_bytes_max=64 << 20, tombstone_bytes_max=1 << 20, tombstone_grace_ms=60_000, ghosts_max=100,
        eviction="slru", slot_of=key_slot, ledger=ledger, scheduler=Scheduler(ledger),
    )  # fmt: skip
    records = {
        key: pack_record(CLOCK.stamp(NOW_MS), value or b"", tombstone=not value) for key, value in values.items()
    }
    for key, record in records.items():
        store.apply(key_slot(key), key, record, NOW_MS)
    return store, records


def pieces_of(store, departure=DEPARTURE):
    return [piece for piece in StateWriter(departure, store, lambda _slot: True, range(SLOTS)).pieces() if piece]
