"""Which of several flush marks decides, and what a mark leaves of a record."""

import pytest
from test_store import GRACE_MS, START_MS, Writer, make, put

from zephyr.protocol.model import FlushMark
from zephyr.ring.slots import key_slot
from zephyr.store.record import version_after


def mark(prefix, at_ms, database=0):
    return FlushMark(prefix, version_after(START_MS + at_ms), START_MS + at_ms + GRACE_MS, database)


@pytest.mark.parametrize("order", [1, -1], ids=["oldest-first", "newest-first"])
def test_the_newest_flush_that_covers_a_key_decides(order):
    store, writer, marks = make("lru"), Writer(), (mark(b"a", 0), mark(b"ab", 20))
    store.flush(marks[:1])
    for key in (b"ab1", b"ac1"):
        put(store, key, writer.value(START_MS + 10), START_MS + 10)
    store.flush(marks[::order])
    assert [key for key in (b"ab1", b"ac1") if store.read(key_slot(key), key, START_MS + 30)[0]] == [b"ac1"]
