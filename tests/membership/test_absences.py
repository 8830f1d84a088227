"""No timer removes the members of a full stop while a slot has too few owners back to meet every write quorum."""

from dataclasses import replace

import pytest

from tests.support.membership.fake_sources import SETTINGS, Gossip, at, ring
from tests.support.replication import replicas
from zephyr.membership.absences import AbsenceTracker
from zephyr.ring.absence import Absence, MemberGeneration

IDS = ("n1", "n2", "n3")


def tracker_of(*, replica_count=3, **settings):
    tracker = AbsenceTracker(replace(SETTINGS, **settings), Gossip(*IDS[1:]).progress)
    tracker.ring = replicas.ring(*IDS, replicas=replica_count)
    return tracker


def may_expire(tracker, back, machine=""):
    absence = Absence(tuple(MemberGeneration(node_id, 1) for node_id in IDS), 60, machine)
    tracker.follow(replace(ring(*IDS), absence=absence), back, at(1), is_held=False)
    return tracker.may_expire


@pytest.mark.parametrize(
    ("replica_count", "write_quorum", "back_min"),
    [(3, "quorum", 2), (3, "1", 3), (3, "all", 1), (2, "quorum", 2), (1, "quorum", 3)],
)
def test_a_full_stop_may_expire_once_each_slot_has_enough_owners_back(replica_count, write_quorum, back_min):
    tracker = tracker_of(replica_count=replica_count, write_quorum=write_quorum)
    assert [may_expire(tracker, IDS[:count]) for count in (1, 2, 3)] == [count >= back_min for count in (1, 2, 3)]


def test_it_does_not_before_the_ring_is_known_and_follows_a_new_one():
    tracker = tracker_of()
    for in_use, expected in (None, False), (tracker.ring, True), (replicas.ring(*IDS, replicas=1), False):
        tracker.ring = in_use
        assert may_expire(tracker, IDS[:2]) == expected


def test_the_absence_of_one_machine_always_may():
    assert may_expire(tracker_of(), IDS[:1], machine="host")
