"""Cleanup of slots that a node no longer owns: which of them it drops, and when."""

import pytest

from tests.support.replication.replicas import UNIX_MS, empty_store
from zephyr.replication.repair.cleanup import SLICE_SLOTS, SlotCleanup
from zephyr.ring.ring import Ring, RingMember, build_ring
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record

KEYS = [b"key-%d" % number for number in range(300)]
SHARED = build_ring((RingMember("n1"), RingMember("n2")), 1, 64)
OTHERS = build_ring((RingMember("n2"), RingMember("n3")), 1, 64)
ALONE = build_ring((RingMember("n1"),), 1, 64)


class Node:
    """A store with all keys, of which the node owned every slot."""

    def __init__(self) -> None:
        self.store = empty_store()
        self.clock = HybridLogicalClock("n1")
        self.write(*KEYS)
        self.cleanup = SlotCleanup("n1", self.store)

    def write(self, *keys: bytes) -> None:
        for key in keys:
            self.store.apply(key_slot(key), key, pack_record(self.clock.stamp(UNIX_MS), b"v"), UNIX_MS)

    def use(self, ring: Ring, *, is_settled: bool, former: Ring = ALONE, lost: tuple[str, ...] = ()) -> None:
        """Use a ring until nothing is due."""
        self.cleanup.ring_changed(ring, None if is_settled else former, lost)
        while self.cleanup.deadline() < float("inf"):
            self.cleanup.poll(ring)

    def kept(self) -> set[bytes]:
        return {key for key in KEYS if self.store.peek(key_slot(key), key, UNIX_MS) is not None}


OWNED = {key for key in KEYS if "n1" in SHARED.owners(key_slot(key))}


def test_a_slot_that_is_owned_no_more_is_dropped_once_the_change_is_settled():
    node = Node()
    node.use(SHARED, is_settled=False)
    assert node.kept() == set(KEYS)
    node.use(SHARED, is_settled=True)
    assert node.kept() == OWNED < set(KEYS)


@pytest.mark.parametrize(
    ("replicas", "lost", "is_kept"), [(1, 0, False), (1, 1, True), (2, 1, False), (3, 1, False), (3, 2, True)]
)
def test_a_slot_that_is_owned_in_neither_ring_is_dropped_unless_most_of_its_owners_are_lost(replicas, lost, is_kept):
    node, others = Node(), [f"n{number + 2}" for number in range(replicas)]
    former = build_ring(list(map(RingMember, others)), replicas, 64)
    node.use(SHARED, is_settled=False, former=former, lost=tuple(others[:lost]))
    assert node.kept() == (set(KEYS) if is_kept else OWNED)


def test_a_node_that_was_drained_drops_all_that_it_holds():
    node = Node()
    node.use(OTHERS, is_settled=True)
    assert node.kept() == set(KEYS), "it may have been cut off"
    node.cleanup.ring_changed(OTHERS, is_emptied=True)
    node.cleanup.poll(OTHERS)
    node.use(OTHERS, is_settled=True)
    assert node.kept() == set(), "another change does not stop it"


def test_a_change_that_begins_while_slots_are_dropped_keeps_the_others():
    node = Node()
    node.write(*(b"more-%d" % number for number in range(4000)))
    node.cleanup.ring_changed(SHARED)
    node.cleanup.poll(SHARED)
    occupied = node.store.occupied_slots()
    node.use(OTHERS, is_settled=False)
    assert node.store.occupied_slots() == occupied


def test_a_node_that_is_out_of_the_ring_drops_nothing_and_brings_its_copies_along():
    node = Node()
    node.use(OTHERS, is_settled=True)
    assert node.kept() == set(KEYS)
    node.use(SHARED, is_settled=False)
    assert node.kept() == set(KEYS), "the others copy its entries"
    node.use(SHARED, is_settled=True)
    assert node.kept() == OWNED


def test_no_poll_drops_more_than_a_slice():
    node = Node()
    node.write(*(b"more-%d" % number for number in range(4000)))
    node.cleanup.ring_changed(SHARED)
    slots = len(node.store.occupied_slots())
    node.cleanup.poll(SHARED)
    assert 0 < slots - len(node.store.occupied_slots()) <= SLICE_SLOTS
    assert node.cleanup.deadline() == float("-inf"), "there is more to look at"
