"""The arithmetic of quorums. Each letter is a node, and this node is `c`."""

from itertools import product
from types import SimpleNamespace

import pytest

from zephyr.config import Settings
from zephyr.replication.placement import NOWHERE, PlacementCache

MAJORITY_OF = {1: 1, 2: 2, 3: 2, 4: 3, 5: 3, 6: 4}


def ring(owners, replicas=3):
    return SimpleNamespace(owners=lambda _slot: tuple(owners), owners_per_slot=replicas)


def placed(owners, second="", *, unreachable="", replicas=3, **settings):
    placements = PlacementCache(Settings(id="c", **settings), ring(""))
    placements.use(ring(owners, replicas), b"version", ring(second) if second else None)
    placements.set_unreachable(frozenset(unreachable))
    return placements.of(0)


@pytest.mark.parametrize(("count", "majority"), MAJORITY_OF.items())
def test_a_quorum_is_more_than_half_of_a_group(count, majority):
    group = "abcdef"[:count]
    settled, changing = placed(group, replicas=count), placed("z", group)
    assert settled.read_need() == settled.write_need() == changing.second_need(None) == majority
    for answers in range(count + 1):
        writers = set(group[:answers])
        assert settled.is_majority(writers) == settled.is_joint_majority(writers) == (answers >= majority)
        assert changing.is_joint_majority({"z", *writers}) == (answers >= majority)
        assert not changing.is_joint_majority(writers)


def test_the_quorum_of_a_request_comes_before_the_setting():
    placement = placed("abcde", "abcd", replicas=5, read_quorum="1", write_quorum="2")
    for quorum, needs in {None: (1, 2, 2), "quorum": (3, 3, 3), "all": (5, 5, 4), "5": (5, 5, 4)}.items():
        assert (placement.read_need(quorum), placement.write_need(quorum), placement.second_need(quorum)) == needs


def test_a_read_needs_a_majority_of_the_replication_factor_as_far_as_owners_remain():
    assert [placed(owners, replicas=5).read_need() for owners in ("abc", "ab")] == [3, 2]


def test_unreachable_owners_remain_writers_except_for_this_node():
    placement = placed("abc", "cde", unreachable="ae")
    assert (placement.writers, placement.peers) == (tuple("abcde"), tuple("bd"))
    assert (placement.reachable, placement.unreachable) == (tuple("bc"), tuple("ae"))
    assert placed("abc", unreachable="c").writers == tuple("ab")


def test_this_node_is_an_owner_in_the_first_group_and_alone_without_other_writers():
    cases = [placed("c"), placed("c", "d"), placed("a", "c"), placed("c", unreachable="c"), NOWHERE]
    assert [case.is_owner for case in cases] == [True, True, False, False, False]
    assert [case.is_alone for case in cases] == [True, False, False, False, False]


def test_the_writers_are_the_same_only_if_both_groups_are():
    for one, other in product(product("ab", "de"), repeat=2):
        assert placed(*one).has_writers_of(placed(*other)) == (one == other)


def test_placements_are_computed_anew_exactly_when_reachability_changes():
    placements = PlacementCache(Settings(id="c"), ring("abc"))
    for unreachable, is_change in (("a", True), ("a", False), ("b", True), ("", True)):
        before = placements.generation
        placements.set_unreachable(frozenset(unreachable))
        assert placements.of(0).unreachable == tuple(unreachable)
        assert (placements.generation > before) == is_change


def test_slots_with_the_same_owners_share_one_placement():
    placements = PlacementCache(Settings(id="c"), ring("abc"))
    assert len({placements.of(0), placements.of(1)}) == 1


def test_a_request_without_a_placement_waits_for_no_owner():
    assert NOWHERE.read_need() == NOWHERE.default_read_need == 0
