"""The moves that a change of the ring would cause, before it is made."""

import pytest

from zephyr.config import SLOTS
from zephyr.ring.plan import RebalancePlan, SlotMove, newcomers
from zephyr.ring.ring import Ring, RingMember, build_ring


def ring(*ids: str) -> Ring:
    return build_ring([RingMember(item) for item in ids], 3, 64)


def moves(before: Ring, *ids: str) -> dict[str, SlotMove]:
    """Run a plan to its end."""
    plan = RebalancePlan(before, [RingMember(item) for item in ids])
    while (rows := plan.step()) is None:
        pass
    return {row.id: row for row in rows}


@pytest.mark.parametrize("after", [("n1", "n2", "n3", "n4", "n5"), ("n1", "n2", "n4"), ("n1", "n4", "n9"), ("n1",)])
def test_a_plan_counts_the_slots_that_the_next_ring_really_moves(after):
    before, following = ring("n1", "n2", "n3", "n4"), ring(*after)
    for node_id, move in moves(before, *after).items():
        owned, owns = ({slot for slot in range(SLOTS) if node_id in one.owners(slot)} for one in (before, following))
        assert move == SlotMove(node_id, len(owned), len(owns), len(owns - owned), len(owned - owns))


@pytest.mark.smoke
def test_a_ring_that_stays_moves_nothing():
    assert all((move.gained, move.lost) == (0, 0) for move in moves(ring("n1", "n2"), "n1", "n2").values())


def test_newcomers_have_new_names_and_go_where_the_fewest_members_are():
    members = [RingMember("n1", 1.0, "east"), RingMember("n2", 1.0, "east"), RingMember("new-1", 1.0, "west")]
    found = newcomers(members, 3)
    assert [(item.id, item.zone) for item in found] == [("new-2", "west"), ("new-3", "east"), ("new-4", "west")]
    assert [item.zone for item in newcomers([], 2)] == ["", ""]
