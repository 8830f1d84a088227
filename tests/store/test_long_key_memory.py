"""Whatever keeps a long key counts it, shares the store's object, or keeps only a part of it."""

from tests.support.replication.replicas import RING_ONE, StoreNode, at, ring
from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.keys import DatabaseKey, shown_key
from zephyr.replication.repair.retention.use_reports import UseReports
from zephyr.ring.slots import key_slot
from zephyr.store.hotkeys import SAMPLED_ONE_IN
from zephyr.store.journal import line_end, line_is_tombstone, line_key
from zephyr.store.record import VERSION_ZERO, HybridLogicalClock
from zephyr.store.uses import UNREPORTED_BYTES_MAX
from zephyr.version_10.unchecked import UncheckedValues

VERSION = HybridLogicalClock("n1").stamp(at(0).unix_ms)


def longest(number):
    return (b"%d" % number).rjust(KEY_BYTES_MAX, b"k")


def test_the_journal_has_names_of_every_length_and_notices_a_cut_line():
    journal = StoreNode("n1").store.journal
    keys = [
        key
        for size in (1, 1024, 1025, 2046, 2047, 2048, KEY_BYTES_MAX)
        for key in (b"k" * size, DatabaseKey(15, b"d" * size))
    ]
    for number, key in enumerate(keys):
        journal.add(key, VERSION_ZERO, is_tombstone=number % 3 == 0)
    journal.end()
    (lines, _), start = journal.page(journal.first), 0
    for number, key in enumerate(keys):
        end = line_end(lines, start)
        assert (line_key(lines, start, end), line_is_tombstone(lines, start)) == (key, number % 3 == 0)
        assert all(line_end(lines[:cut], start) > cut for cut in (*range(start, min(end, start + 22)), end - 1))
        start = end
    assert start == len(lines)


def test_the_reads_that_wait_for_their_report_take_bounded_memory():
    side = StoreNode("n1")
    side.rebalancing.ring_changed(ring("n1", "n2", "n3"), RING_ONE, at(0), None)
    uses, reports = side.store.uses, UseReports(side.transfers, side.rebalancing, UncheckedValues())
    for _ in range(2):
        for number in range(400):
            uses.note_unreported(0, longest(number))
        assert sum(len(key) for _, key in uses.unreported) == UNREPORTED_BYTES_MAX
        reports.poll({"n2", "n3"}, at(0))
    assert (uses.unreported, uses.unreported_bytes) == ([], 0)
    assert {sum(map(len, outbox.used.keys)) for outbox in reports._outboxes.values()} == {UNREPORTED_BYTES_MAX}


def test_hot_keys_are_kept_short_and_apart():
    side = StoreNode("n1")
    for number in (1, 2):
        side.put(longest(number), b"v")
        for _ in range(10 * SAMPLED_ONE_IN):
            side.value(longest(number))
    hot = {key for key, _ in side.store.hot_keys.top(5, 0)}
    assert hot == {shown_key(longest(1)), shown_key(longest(2))}
    assert [len(key) < 100 for key in hot] == [True, True]


def test_the_store_hands_out_its_own_object_of_a_long_key():
    side, key = StoreNode("n1"), longest(1)
    side.put(key, b"v")
    assert side.store.values.own_key(key_slot(key), longest(1)) is key
