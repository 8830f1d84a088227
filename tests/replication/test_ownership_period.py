"""Owners vouch for the rounds of earlier rings only if any majority of such owners has seen each of them."""

from itertools import combinations

import pytest

from tests.support.replication.audits import first
from tests.support.replication.replicas import UNIX_MS, ring
from zephyr.replication.ownership_period import KEPT_MS, OwnershipPeriod
from zephyr.ring.transition import SurvivingRing

IDS = ("n1", "n2", "n3", "n4", "n5")
FIRST = first("n1", created_unix_ms=UNIX_MS)
SLOTS = range(0, 16384, 1000)


def steps(before, after, lost=()):
    former = SurvivingRing(before, lost, after) if lost else before
    return [(before,), (former, after), (after, former), (after,)]


def follow(periods, *, skips=False):
    """Return a ownership period after these rings, and the beginning of the first."""
    ownership_period, record, beginnings = OwnershipPeriod(), FIRST, []
    for second, rings in enumerate(periods):
        ownership_period.follow(rings, record.version, UNIX_MS + 1000 * second)
        beginnings.append(ownership_period.began)
        record = record.next("n1", "skipped").next("n1", "step") if skips else record.next("n1", "step")
    return ownership_period, beginnings[0]


@pytest.mark.parametrize(("replicas", "before", "after"), [(3, 5, 4), (3, 5, 3), (3, 3, 1), (3, 3, 5), (5, 5, 3)])
@pytest.mark.parametrize("has_deaths", [False, True])
def test_a_quorum_that_vouches_for_an_earlier_ring_meets_each_of_its_majorities(replicas, before, after, has_deaths):
    rings = ring(*IDS[:before], replicas=replicas), ring(*IDS[:after], replicas=replicas)
    periods = steps(*rings, IDS[after:before] if has_deaths else ())
    for count in (2, 3, 4):
        (ownership_period, first), read = follow(periods[:count]), periods[count - 1][0]
        for slot in SLOTS:
            vouching = [owner for owner in read.owners(slot) if ownership_period.began_for(owner, slot) == first]
            for quorum in combinations(vouching, min(read.owners_per_slot // 2 + 1, len(read.owners(slot)))):
                assert 2 * len({*quorum} & {*rings[0].owners(slot)}) > rings[0].owners_per_slot


def test_the_survivors_of_a_death_vouch_unless_they_have_skipped_a_record_or_it_is_long_ago():
    before = ring(*IDS)
    dead, *survivors = before.owners(0)
    periods = steps(before, ring(*{*IDS} - {dead}), (dead,))
    ownership_period, first = follow(periods)
    assert {owner for owner in IDS if ownership_period.began_for(owner, 0) == first} == {*survivors}
    ownership_period.poll(UNIX_MS + 4000 + KEPT_MS)
    for forgetful in (ownership_period, follow(periods, skips=True)[0]):
        assert {forgetful.began_for(owner, 0) for owner in IDS} == {forgetful.began}
