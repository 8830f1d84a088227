"""A full node gives up no copy that may be the last one of its key."""

import pytest

from tests.support.replication.replicas import RING_ONE, RING_TWO, StoreNode, at, record_at, ring
from zephyr.protocol.pages import SlotPart
from zephyr.replication.repair.retention.holders import RetentionStage
from zephyr.ring.slots import key_slot

VALUE = bytes(2000)
KEYS = [b"{slot}%d" % number for number in range(80)]
READ_KEY = b"{slot}read"
SLOT = key_slot(READ_KEY)
OLD_RING, NEW_RING = ring("n2", "n3"), ring("n1", "n2", "n3")


@pytest.fixture
def full():
    node = StoreNode("n1", memory=128 << 10)
    for key in KEYS:
        node.put(key, VALUE)
    assert node.store.evictions
    return node


def entries(node):
    return {key: record for key in KEYS if (record := node.store.stored(SLOT, key))}


def scan(node, source, version):
    """Let a node heal, and find all its entries at a source. Return whether any is surplus then."""
    holders, page = node.rebalancing.holders, [SlotPart(SLOT, entries(node), [])]
    assert not holders.admits(page)
    holders.see(source, version, page)
    holders.end_scan()
    return node.store.memory.surplus.front() is not None


def test_the_copy_of_a_read_displaces_no_last_copy_and_leaves_its_version(full):
    before = entries(full)
    assert not full.rebalancing.read_copies.admit(SLOT, READ_KEY, record_at(2, 5 * VALUE), at(9))
    assert entries(full) == before
    assert full.store.mark(SLOT, READ_KEY) > record_at(1)


def test_the_copy_of_a_read_takes_free_memory():
    assert StoreNode("n1").rebalancing.read_copies.admit(SLOT, READ_KEY, record_at(2, VALUE), at(9))


@pytest.mark.parametrize(
    ("before", "version", "is_surplus"),
    [(OLD_RING, RING_TWO, True), (ring("n1"), RING_TWO, False), (OLD_RING, RING_ONE, False)],
    ids=["an earlier owner", "a later owner", "by an older ring"],
)
def test_a_copy_is_surplus_only_if_an_earlier_owner_holds_it_by_the_current_ring(full, before, version, is_surplus):
    full.rebalancing.holders.ring_changed(NEW_RING, RING_TWO, before, is_new=True)
    assert scan(full, "n2", version) is is_surplus


def test_a_node_scans_again_before_others_rely_on_its_copies_by_a_new_order(full):
    holders = full.rebalancing.holders
    holders.ring_changed(NEW_RING, RING_ONE, OLD_RING, is_new=True)
    assert scan(full, "n2", RING_ONE)
    holders.answer_scan()
    assert holders.stage is RetentionStage.KNOWN
    holders.ring_changed(NEW_RING, RING_TWO, None, is_new=False)
    holders.answer_scan()
    assert holders.stage is RetentionStage.COUNTING


@pytest.mark.parametrize("is_copying", [False, True])
def test_a_read_starts_a_scan_as_soon_as_the_list_of_a_finished_healing_is_used_up(full, is_copying):
    rebalancing = full.rebalancing
    rebalancing.holders.ring_changed(NEW_RING, RING_TWO, ring("n1"), is_new=True)
    if is_copying:
        rebalancing.refetch(at(8))
    assert not scan(full, "n2", RING_TWO)
    assert rebalancing.is_copying is is_copying
    assert not rebalancing.read_copies.admit(SLOT, READ_KEY, record_at(2, 5 * VALUE), at(9))
    assert rebalancing.read_copies.awaits_scan is not is_copying


@pytest.mark.parametrize("writes", [0, 5])
def test_a_read_starts_a_scan_if_that_list_has_only_keys_in_use_and_lacks_later_writes(full, writes):
    rebalancing, holders, used_ms = full.rebalancing, full.rebalancing.holders, at(8).unix_ms
    holders.ring_changed(NEW_RING, RING_TWO, OLD_RING, is_new=True)
    in_use = dict(list(entries(full).items())[:20])
    assert all(full.store.note_use(SLOT, key, used_ms, used_ms) for key in in_use)
    page = [SlotPart(SLOT, in_use, [])]
    assert not holders.admits(page)
    holders.see("n2", RING_TWO, page)
    holders.end_scan()
    for number in range(writes):
        full.store.apply(SLOT, b"{slot}later-%d" % number, record_at(8, VALUE), used_ms, is_needed=True)
    assert full.store.memory.surplus.front() in in_use
    assert not rebalancing.read_copies.admit(SLOT, READ_KEY, record_at(2, 5 * VALUE), at(9))
    assert rebalancing.read_copies.awaits_scan is (writes > 0)
