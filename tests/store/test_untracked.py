"""A full garbage collection visits nothing that grows with the store."""

import gc

import pytest

from tests.support.store.builders import Writer, make, put
from zephyr.protocol.keys import in_database
from zephyr.ring.slots import key_slot

KEYS = 3000
NOW_MS = 1_700_000_000_000


def visits():
    """Count the references that a full collection follows."""
    gc.collect()
    return len(gc.get_referents(*gc.get_objects()))


@pytest.mark.parametrize("policy", ["slru", "sieve", "lru"])
@pytest.mark.parametrize("slots", [1, 50])
def test_the_collector_sees_no_key_of_the_store(policy, slots):
    gc.freeze()  # What earlier tests have left would only make each count slow.
    store, writer = make(policy, memory=64 << 20, tombstones=16 << 20), Writer()

    def fill(numbers):
        for number in numbers:
            key, at_ms = in_database(number % 2, b"{%d}%d" % (number % slots, number)), NOW_MS + number
            put(store, key, writer.value(at_ms, ttl_ms=number % 3 * 10**7), at_ms)
            if number % 4 == 0:
                put(store, key, writer.tombstone(at_ms), at_ms)
            store.read(key_slot(key), key, at_ms)
        store.values.uses.unreported.clear()  # A node sends this list away all the time.

    fill(range(500))
    before = visits()
    fill(range(500, KEYS))
    assert visits() - before < KEYS / 4
    list(store.compact(1 << 30))
    assert visits() - before < KEYS / 4
