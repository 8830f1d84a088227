"""Which of several flush marks decides, and what a mark leaves of a record."""

from unittest.mock import Mock

import pytest

from tests.support.store.builders import GRACE_MS, START_MS, Writer, make, put
from zephyr.config import SLOTS
from zephyr.protocol.model import FlushMark
from zephyr.ring.slots import key_slot
from zephyr.store.flush_marks import SWEPT_KEYS_MAX, FlushMarks
from zephyr.store.ranges import CHILD_BITS, CHILDREN, POSITION_BITS, range_children
from zephyr.store.record import pack_record, version_after
from zephyr.store.tree import Tree, TreeNode
from zephyr.store.watermarks import Watermarks


def mark(prefix, at_ms):
    return FlushMark(prefix, version_after(START_MS + at_ms), START_MS + at_ms + GRACE_MS)


@pytest.mark.parametrize("order", [1, -1], ids=["oldest-first", "newest-first"])
def test_the_newest_flush_that_covers_a_key_decides(order):
    store, writer, marks = make("lru"), Writer(), (mark(b"a", 0), mark(b"ab", 20))
    store.flush(marks[:1])
    for key in (b"ab1", b"ac1"):
        put(store, key, writer.value(START_MS + 10), START_MS + 10)
    store.flush(marks[::order])
    assert [key for key in (b"ab1", b"ac1") if store.read(key_slot(key), key, START_MS + 30)[0]] == [b"ac1"]


def test_an_update_of_a_flushed_value_leaves_a_tombstone():
    marks = FlushMarks(Tree(), Watermarks())
    marks.replace((mark(b"", 10),))
    before, same, after = (version_after(START_MS + at_ms) for at_ms in (9, 10, 11))
    assert marks.remains(b"key", pack_record(before, b"v")) == b""
    for version in (same, after):
        assert marks.remains(b"key", pack_record(version, b"v")) == pack_record(version, b"v")
        updated = pack_record(version, b"v", origin=before)
        assert marks.remains(b"key", updated) == pack_record(version, b"", tombstone=True)


@pytest.mark.parametrize(
    ("prefix", "at_ms", "is_replaced"), [(b"a", 11, True), (b"a", 10, True), (b"a", 9, False), (b"b", 11, False)]
)
def test_a_mark_that_goes_has_ended_unless_another_removes_all_that_it_did(prefix, at_ms, is_replaced):
    marks = FlushMarks(Tree(), Watermarks())
    marks.replace((mark(b"ab", 10),))
    marks.replace((mark(prefix, at_ms),))
    assert (marks.ended == b"") == is_replaced


def sweeping(counts):
    """Return marks whose sweep begins, with so many keys in each slot."""
    tree = Tree()
    for slot, count in counts.items():
        leaf = tree.slots[slot] = TreeNode(slot)
        leaf.values, leaf.size = {b"%d" % number: b"" for number in range(count)}, count
    marks = FlushMarks(tree, Watermarks())
    assert marks.is_swept(0)
    marks.replace((mark(b"", 0),))
    return marks


def test_a_slot_counts_as_swept_only_after_all_its_keys():
    slots, drop = [0, 7, SLOTS - 1], Mock(return_value=True)
    marks = sweeping(dict.fromkeys(slots, 2))
    assert not any(map(marks.is_swept, slots))
    for current in sorted(slots * 2):
        marks.sweep(drop, 1)
        assert drop.call_args.args[0] == current
        assert [*filter(marks.is_swept, slots)] == slots[: slots.index(current)]
    marks.sweep(drop, 1)
    assert all(map(marks.is_swept, slots))


def test_a_slice_of_the_sweep_is_bounded_also_if_it_drops_nothing():
    marks, keep = sweeping({0: 3 * SWEPT_KEYS_MAX}), Mock(return_value=False)
    marks.sweep(Mock(return_value=True), 1)
    marks.sweep(keep, 1)
    assert keep.call_count == SWEPT_KEYS_MAX


def test_the_sweep_passes_each_leaf_of_a_slot_that_is_split_to_the_last_bit():
    tree, keep = Tree(), Mock(return_value=False)
    node = tree.slots[0] = TreeNode(0)
    node.size, depth = 1, POSITION_BITS // CHILD_BITS
    for _ in range(depth):
        node.values, node.children = None, [TreeNode(child) for child in range_children(node.key_range)]
        for child in node.children:
            child.values = {b"%d" % child.key_range: b""}
        node = node.children[0]
    marks = FlushMarks(tree, Watermarks())
    marks.replace((mark(b"", 0),))
    marks.sweep(keep, 1)
    assert len({call.args for call in keep.call_args_list}) == depth * (CHILDREN - 1) + 1
