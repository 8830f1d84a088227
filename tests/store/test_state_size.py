"""The bound of a state file's size is never too low, and not much too high."""

import pytest

from tests.support.store.state_pieces import NOW_MS, filled, pieces_of
from zephyr.config import SLOTS
from zephyr.protocol.keys import DatabaseKey
from zephyr.replication.repair.own_slots import OwnSlots
from zephyr.ring.slots import key_slot
from zephyr.store.state_size import FIXED_BYTES, StateSize

COUNT = 3000
KINDS = {
    "nothing": dict,
    "tiny": lambda: {b"k%d" % number: b"v" for number in range(COUNT)},
    "one slot": lambda: {b"{a}%d" % number: b"v" for number in range(COUNT)},
    "databases": lambda: {DatabaseKey(15, b"{a}%d" % number): b"v" for number in range(COUNT)},
    "long keys": lambda: {DatabaseKey(1, b"%0256d" % number): bytes(256) for number in range(COUNT)},
    "kilobytes": lambda: {b"k%d" % number: bytes(1000) for number in range(COUNT)},
    "megabytes": lambda: {b"k%d" % number: bytes(1 << 20) for number in range(5)},
    "tombstones": lambda: {b"k%d" % number: None for number in range(COUNT)},
}


def bound_of(store):
    size = StateSize(store, 0)
    list(size.slices())
    return size.bytes_max


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_used", [False, True])
def test_the_bound_is_a_little_above_the_file(kind, is_used):
    store, records = filled(KINDS[kind]())
    for key in records if is_used else ():
        store.get(key_slot(key), key, NOW_MS + 5000)
    file_bytes = sum(map(len, pieces_of(store))) + len(OwnSlots(store).pack(range(SLOTS)))
    assert file_bytes <= bound_of(store) <= 1.04 * file_bytes + 32 * len(records) + FIXED_BYTES


def test_pages_that_wait_to_be_stored_count():
    store, _ = filled({})
    store.memory.restored_bytes = 1 << 20
    assert bound_of(store) > 1 << 20


def test_a_large_slot_is_measured_in_slices(monkeypatch):
    monkeypatch.setattr("zephyr.store.state_size.SLICE_WORK", 100)
    assert len(list(StateSize(filled(KINDS["one slot"]())[0], 0).slices())) > 1
