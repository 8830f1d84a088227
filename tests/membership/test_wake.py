"""When a node that has woken from a long pause may propose a ring record again."""

from dataclasses import replace
from itertools import product
from math import inf

import pytest

from tests.support.membership.fake_sources import SETTINGS, Etcd, Gossip, at, ring
from zephyr.membership.ownership import LongPause
from zephyr.membership.startup_wait import AnnouncedWait
from zephyr.membership.turns import ANSWER_S
from zephyr.membership.wake import FIRST_ROUND_S, WakeWait
from zephyr.ring.absence import Absence, MemberGeneration
from zephyr.ring.record import Place, ReplicationConfig

WOKE_S = 20.5
PAUSE = LongPause(WOKE_S, at(WOKE_S).unix_ms, 15)
AWAKE_S, ANNOUNCE_S, UNTIL_S = WOKE_S + FIRST_ROUND_S, WOKE_S + SETTINGS.lease_ttl, WOKE_S + SETTINGS.restart_grace


def numbered(number, members, *, replicas=3, own_since=2):
    """Return a record of the members with these digits. The node itself is 1."""
    places = tuple(Place(f"n{digit}", 1.0, "", own_since if digit == "1" else 1) for digit in members)
    return replace(ring("n1"), number=number, places=places, config=ReplicationConfig(replicas, 1))


def stopped(record, epoch):
    return replace(record, absence=Absence(tuple(MemberGeneration(item, epoch) for item in record.ids), 60))


THREE, FIVE = numbered(5, "123"), numbered(5, "12345")


def waiting(record=THREE, etcd=None):
    gossip = Gossip(*record.ids[1:])
    wait = WakeWait(SETTINGS, etcd, gossip, gossip.progress)
    wait.on_pause(PAUSE, record)
    return wait, gossip


def pinged(gossip, second):
    gossip.asked.clear()
    gossip.progress.poll(at(second))
    return set().union(*gossip.asked)


@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "gossip"])
def test_half_of_the_voters_first_listen_for_a_newer_record_unless_etcd_would_refuse_theirs(has_etcd):
    gossip, record = Gossip("n2"), ring("n1", "n2")
    wait = WakeWait(SETTINGS, Etcd(record, "n1") if has_etcd else None, gossip, gossip.progress)
    wait.on_pause(LongPause(20, at(20).unix_ms, 15), record)
    wait.observe(record, at(20))
    assert (wait.blocks_proposals, wait.announced) == (not has_etcd, None)
    assert wait.due_s == 20 + FIRST_ROUND_S
    wait.observe(record, at(wait.due_s))
    assert not wait.blocks_proposals


def test_a_node_that_has_not_paused_or_was_told_to_go_on_does_not_wait():
    ended, gossip = waiting()
    ended.observe(THREE, at(ANNOUNCE_S))
    ended.end()
    for wait in WakeWait(SETTINGS, None, gossip, gossip.progress), ended:
        assert (wait.blocks_proposals, wait.announced, wait.due_s) == (False, None, inf)
        wait.on_report()
        assert wait.due_s == inf
        wait.observe(THREE, at(ANNOUNCE_S))
        assert (wait.blocks_proposals, wait.announced, pinged(gossip, ANNOUNCE_S)) == (False, None, set())


def test_a_wait_that_was_ended_in_the_first_round_does_not_resume():
    record = numbered(5, "12")
    wait, _ = waiting(record)
    wait.end()
    wait.observe(record, at(WOKE_S))
    assert not wait.blocks_proposals


def test_a_pause_blocks_at_once_and_each_ack_is_looked_at():
    wait, _ = waiting()
    wait.observe(None, at(UNTIL_S))
    assert (wait.blocks_proposals, wait.due_s) == (True, -inf)
    wait.observe(THREE, at(WOKE_S))
    wait.on_report()
    assert wait.due_s == -inf


def test_the_wait_ends_once_half_of_the_voters_have_answered():
    for members in "12", "123", "1234", "12345", "123456":
        record = numbered(5, members)
        for count in range(1, len(members) + 1):
            wait, gossip = waiting(record)
            gossip.show(record, WOKE_S, *record.ids[1:count])
            wait.observe(record, at(AWAKE_S + 1))
            assert wait.blocks_proposals == (count < len(members) / 2)


def test_an_answer_counts_if_it_is_to_a_new_ping_and_shows_a_ring_that_the_node_knows():
    for number, asked_s in product((None, 4, 5, 6), (WOKE_S - 0.25, WOKE_S)):
        wait, gossip = waiting(etcd=Etcd(THREE))
        gossip.answer(asked_s, "n2")
        if number:
            gossip.show(numbered(number, "123"), asked_s, "n2")
        wait.observe(THREE, at(WOKE_S))
        assert wait.blocks_proposals != (number in (4, 5) and asked_s == WOKE_S)


def test_a_node_counts_only_itself_without_an_answer():
    record = numbered(5, "012")
    wait, _ = waiting(record)
    wait.observe(record, at(AWAKE_S))
    assert wait.blocks_proposals


@pytest.mark.parametrize("late_s", [0, 0.25])
def test_a_lone_node_announces_its_wait_after_a_lease_time_and_goes_on_after_the_grace_time(late_s):
    wait, _ = waiting()
    announced = AnnouncedWait(("n2", "n3"), UNTIL_S, is_blocking=True, has_woken=True)
    for now_s, expected in (
        (WOKE_S, (True, None, AWAKE_S)),
        (AWAKE_S, (True, None, ANNOUNCE_S)),
        (ANNOUNCE_S, (True, announced, UNTIL_S)),
        (UNTIL_S, (False, None, inf)),
    ):
        wait.observe(THREE, at(now_s + late_s))
        assert (wait.blocks_proposals, wait.announced, wait.due_s) == expected


def test_no_wait_is_announced_for_a_member_that_has_a_lease():
    wait, _ = waiting(etcd=Etcd(THREE, "n2"))
    wait.observe(THREE, at(ANNOUNCE_S))
    assert (wait.blocks_proposals, wait.announced) == (True, None)


def test_a_second_pause_uses_up_no_grace_time_and_needs_new_answers():
    wait, gossip = waiting()
    gossip.show(THREE, WOKE_S, "n2")
    wait.on_pause(LongPause(WOKE_S + 1001, 0, 1000), THREE)
    wait.observe(THREE, at(ANNOUNCE_S + 999))
    assert (wait.announced, wait.due_s) == (None, ANNOUNCE_S + 1000)
    wait.observe(THREE, at(ANNOUNCE_S + 1000))
    assert wait.announced[:2] == (("n2", "n3"), UNTIL_S + 1000)


@pytest.mark.parametrize(("known", "newest"), list(product((None, 1, 2), repeat=2)))
def test_a_full_stop_that_is_learned_after_the_pause_has_a_wait_of_its_own(known, newest):
    wait, _ = waiting(stopped(THREE, known) if known else THREE)
    wait.observe(stopped(THREE, newest) if newest else THREE, at(ANNOUNCE_S))
    assert (wait.blocks_proposals, wait.announced is None) == (newest in (None, known), newest is not None)


def test_the_silent_voters_that_live_are_pinged_until_half_have_answered():
    wait, gossip = waiting(FIVE)
    gossip.says("n5", "dead")
    for step, (answers, expected) in enumerate((("", {"n2", "n3", "n4"}), ("n2", {"n3", "n4"}), ("n3", set()))):
        now_s = WOKE_S + step * 1.5 * ANSWER_S
        gossip.show(FIVE, now_s, *answers.split())
        wait.observe(FIVE, at(now_s))
        assert pinged(gossip, now_s) == expected
    assert gossip.progress.deadline() == inf
