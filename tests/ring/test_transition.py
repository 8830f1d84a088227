"""The owners of slots while a ring changes, less the members that died."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zephyr.config import SLOTS
from zephyr.ring.ring import Ring, RingMember, build_ring
from zephyr.ring.transition import SurvivingRing

IDS = ("n1", "n2", "n3", "n4", "n5")


def ring(*ids: str) -> Ring:
    return build_ring(tuple(RingMember(node_id) for node_id in ids), 3, 64)


BEFORE, FOLLOWING = ring(*IDS), ring("n5", "n6", "n7")


@given(st.lists(st.sampled_from(IDS), unique=True), st.integers(0, SLOTS - 1))
def test_the_owners_that_are_left_keep_their_order_and_without_any_the_next_ones_take_over(lost, slot):
    survivors = SurvivingRing(BEFORE, tuple(lost), FOLLOWING)
    left = tuple(item for item in BEFORE.owners(slot) if item not in lost)
    assert survivors.owners(slot) == (left or FOLLOWING.owners(slot))
    assert [member.id for member in survivors.members] == [item for item in IDS if item not in lost]


@pytest.mark.parametrize("count", range(len(BEFORE.members) + 1))
def test_the_slots_of_a_member_are_those_of_which_it_is_a_surviving_owner(count):
    survivors = SurvivingRing(BEFORE, tuple(member.id for member in BEFORE.members[:count]), FOLLOWING)
    owners = survivors.owners_of_range(range(SLOTS))
    for member in (*BEFORE.members, *FOLLOWING.members):
        assert [*survivors.slots_of(member.id)] == [slot for slot in range(SLOTS) if member.id in owners[slot]]
