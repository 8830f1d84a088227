"""When a node counts as having missed writes, and from when until when."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest

from zephyr.chaos.sim.faults import SETTINGS
from zephyr.membership.outages import READINGS_MAX, READINGS_PER_LEASE, OutageWatch
from zephyr.membership.ownership import LongPause
from zephyr.protocol.model import Instant
from zephyr.ring.outage import Outage
from zephyr.ring.record import Place, PreviousRing, RingRecord
from zephyr.store.record import CLOCK_DRIFT_MAX_MS as DRIFT
from zephyr.store.record import HybridLogicalClock, version_after

LEASE_S, EPOCH_MS, HOUR_MS = 5, 1_700_000_000_000, 3_600_000
ALL = {"me": 1, "b": 1, "c": 1, "d": 1}
WITHOUT_ME = {"b": 1, "c": 1, "d": 1}


def places(since):
    return tuple(Place(node_id, 1.0, "", number) for node_id, number in since.items())


def ring(number, since, *, created=1, former=None, drained=()):
    previous = former and PreviousRing(places(former), None, ())
    step, commands = "switch" if former else "settled", SimpleNamespace(drained=drained)
    return RingRecord(created, number, places(since), None, step, previous, "b", "", b"", commands)


FIRST, REMOVED = ring(3, ALL), ring(6, WITHOUT_ME)


class Watched:
    """A watch with its clocks. Members are heard until they fall silent."""

    def __init__(self, runs_s=20):
        self.now_s, self.ahead_ms, self.has_traffic = 0, 0, True
        self.members = tuple(ALL)
        self.record, self.state, self.silent, self.gossip = FIRST, "serving", {}, "suspect"
        swim = SimpleNamespace(status=lambda node_id: SimpleNamespace(heard_s=self.silent[node_id]))
        self.clock = HybridLogicalClock("me")
        self.watch = OutageWatch(replace(SETTINGS, id="me", lease_ttl=LEASE_S), swim, self.clock, self.now)
        self.run(runs_s)

    @property
    def now(self):
        return Instant(monotonic_s=self.now_s, unix_ms=self.wall(self.now_s))

    def wall(self, monotonic_s):
        return EPOCH_MS + self.ahead_ms + round(1000 * monotonic_s)

    def see(self, record):
        self.record = record
        rows = [
            SimpleNamespace(
                member=SimpleNamespace(id=node_id, state=self.state if node_id == "me" else "leaving"),
                in_ring=node_id in self.members,
                gossip=self.gossip if node_id in self.silent else "alive",
            )
            for node_id in (*ALL, "stranger")
        ]
        self.watch.read_clocks(self.now)
        if self.has_traffic:  # From a member whose clock is ahead.
            assert self.clock.observe(version_after(self.now.unix_ms + DRIFT - 1), self.now.unix_ms)
        return self.watch.on_view(SimpleNamespace(members=rows), record, self.now)

    def run(self, seconds):
        for _ in range(round(2 * seconds)):
            self.now_s += 0.5
            assert self.see(self.record) is None

    def pause(self, seconds):
        self.now_s += seconds
        return self.watch.on_pause(LongPause(self.now_s, self.now.unix_ms, seconds), self.record)

    def lose(self, *members):
        self.silent |= dict.fromkeys(members, self.now_s)
        self.run(1)


def at(seconds):
    return EPOCH_MS + round(1000 * seconds)


def test_a_ring_has_forked_if_it_is_another_clusters_or_has_an_older_place_that_the_last_one_lacks():
    outage = Outage(0, 0, FIRST, is_pause=True)
    assert not any(map(outage.is_fork, (FIRST, REMOVED, ring(9, {"b": 1, "c": 4, "new": 4}), ring(9, {}))))
    forks = (ring(9, {"new": 4}, created=2), ring(9, {"b": 1, "new": 3}), ring(9, {"b": 2}), ring(9, {"new": 2}))
    assert all(map(outage.is_fork, forks))


@pytest.mark.parametrize("created", [0, 2], ids=["older", "younger"])
def test_an_equal_place_in_another_cluster_is_not_the_same_place(created):
    outage = Outage(0, 0, FIRST, is_pause=True)
    assert not outage.has_stayed("me", ring(3, ALL, created=created))
    assert outage.is_fork(ring(9, {"new": 4}, created=created))


def test_a_member_has_stayed_only_with_the_very_same_place():
    outage = Outage(0, 0, ring(3, {"me": 2}), is_pause=True)
    assert [since for since in (1, 2, 3) if outage.has_stayed("me", ring(9, {"me": since}))] == [2]


def test_two_outages_have_cost_the_place_if_either_has_and_are_a_pause_if_both_are():
    for one, other in product((False, True), repeat=2):
        joined = Outage(1, 5, FIRST, one, one).joined(Outage(2, 4, REMOVED, other, other))
        assert joined == Outage(1, 5, FIRST, is_pause=one and other, has_lost_place=one or other)


def test_a_pause_alone_has_not_cost_the_place():
    assert not Watched().pause(8).has_lost_place


def test_there_are_no_heirs_in_a_fork_or_in_a_ring_that_this_node_has_taken_over():
    outage, taken = Outage(0, 0, ring(3, {"me": 1, "b": 1}), is_pause=True), {"me": 8, "new": 8}
    heirs = (ring(2, ALL), ring(3, {"me": 1, "b": 1}), ring(8, {"new": 8}), ring(8, {"me": 8, "new": 7}))
    assert not any(outage.has_no_heirs("me", record) for record in heirs)
    assert all(outage.has_no_heirs("me", it) for it in (ring(8, taken), ring(3, ALL), ring(2, {"b": 2}, created=2)))


def test_a_pause_allows_for_clock_drift_at_both_ends():
    assert Watched().pause(8) == Outage(at(20) - DRIFT, at(28) - DRIFT, FIRST, is_pause=True)
    assert Watched().pause(DRIFT / 1000).doubted_unix_ms == at(20) + DRIFT


def test_a_pause_is_dated_by_the_clock_from_before_it():
    node = Watched()
    node.ahead_ms = HOUR_MS
    assert node.pause(8)[:2] == (at(20) - DRIFT, at(28) + HOUR_MS - DRIFT)


@pytest.mark.parametrize("began_s", [20.5, 21, 21.5, 22, 22.5])
def test_a_correction_of_the_clock_counts_from_the_next_reading_on(began_s):
    node = Watched()
    node.ahead_ms = HOUR_MS
    node.run(began_s - 20)
    is_read = began_s >= 20 + LEASE_S / READINGS_PER_LEASE
    assert node.pause(8).since_unix_ms == at(began_s) + HOUR_MS * is_read - DRIFT


def test_readings_go_on_after_a_gap_and_are_a_share_of_the_lease_time_apart():
    watch = OutageWatch(replace(SETTINGS, id="me", lease_ttl=3.5 * READINGS_PER_LEASE), None, None, Instant(0, at(0)))
    for now_s, ahead_ms, known_ms in (3.25, 1, 0), (3.5, 2, 2), (6.75, 3, 2), (9, 4, 4):
        watch.read_clocks(Instant(now_s, at(now_s) + ahead_ms))
        assert watch.on_pause(LongPause(now_s + 8, 0, 8), FIRST).since_unix_ms == at(now_s) + known_ms - DRIFT


@pytest.mark.parametrize("rumoured", [("c",), ("b",)], ids=["a member that was heard", "a late packet"])
def test_what_a_node_learns_as_a_split_heals_does_not_shorten_its_cut(rumoured):
    node = Watched()
    node.lose("b")
    node.run(4 * LEASE_S)
    node.lose(*rumoured)
    assert node.see(REMOVED).since_unix_ms == at(20) - DRIFT


def test_a_time_before_all_readings_is_dated_by_the_oldest():
    node = Watched()
    node.silent["b"] = -3
    for _ in range(READINGS_MAX):
        node.ahead_ms += HOUR_MS
        node.run(1)
    assert node.see(REMOVED).since_unix_ms == at(-3) + HOUR_MS - DRIFT


@pytest.mark.parametrize("record", [None, REMOVED])
def test_a_pause_without_a_place_is_no_outage(record):
    node = Watched()
    node.see(record)
    assert node.pause(8) is None


@pytest.mark.parametrize("ahead_ms", [0, HOUR_MS], ids=["corrected later", "corrected at once"])
@pytest.mark.parametrize("record", [REMOVED, ring(9, ALL | {"me": 8})], ids=["no place", "new place"])
def test_an_unnoticed_outage_begins_a_lease_time_ago_by_a_kept_reading_and_lasts_until_now(record, ahead_ms):
    node = Watched()
    node.ahead_ms = ahead_ms
    node.run(LEASE_S - 1)
    since_ms, until_ms = at(19) - DRIFT, at(24) + ahead_ms + DRIFT
    assert node.see(record) == Outage(since_ms, until_ms, FIRST, is_pause=True, has_lost_place=True)
    node.run(1)


def test_no_write_from_after_the_removal_is_in_doubt():
    node = Watched()
    node.ahead_ms, node.has_traffic = HOUR_MS, False
    assert node.see(REMOVED).doubted_unix_ms == at(20) + DRIFT


def test_a_removal_counts_although_the_node_had_no_record_in_between():
    node = Watched()
    assert node.see(None) is None
    assert node.see(REMOVED).record is FIRST


@pytest.mark.parametrize("state", ["leaving", "stopping"])
def test_a_leave_is_no_outage_but_a_signal_alone_is_no_leave(state):
    node = Watched()
    node.state = state
    assert (node.see(REMOVED) is None) == (state == "leaving")


@pytest.mark.parametrize("is_drained", [True, False])
@pytest.mark.parametrize("has_handed_over", [True, False])
def test_a_drain_is_no_outage_if_the_node_has_seen_its_end(has_handed_over, is_drained):
    node = Watched()
    if has_handed_over:
        assert node.see(ring(5, WITHOUT_ME, former=ALL)) is None
    outage = node.see(ring(6, WITHOUT_ME, drained=("me",) * is_drained))
    assert (outage is None) == (has_handed_over and is_drained)


@pytest.mark.parametrize("has_paused", [True, False])
def test_a_forked_ring_starts_a_check_only_after_a_noticed_outage(has_paused):
    node = Watched()
    pause = node.pause(8)._replace(has_lost_place=True) if has_paused else None
    assert node.see(ring(9, {"b": 1, "stranger": 2})) == pause


def test_a_pause_counts_until_all_were_heard_for_a_lease_time():
    for seconds, since_s in ((LEASE_S - 1, 20), (LEASE_S, 28)):
        node = Watched()
        node.pause(8)
        node.run(seconds)
        assert node.see(REMOVED)[:2] == (
            at(since_s) - DRIFT,
            at(28 + seconds) + (DRIFT if seconds == LEASE_S else -DRIFT),
        )


def test_a_silent_member_keeps_a_pause_on_record_through_the_next():
    node = Watched()
    node.pause(8)
    node.lose("b")
    node.run(30)
    node.pause(8)
    node.now_s += 2 * LEASE_S
    assert node.see(REMOVED).since_unix_ms == at(20) - DRIFT


@pytest.mark.parametrize(("between_s", "since_s"), [(LEASE_S - 1, 20), (LEASE_S, 28 + LEASE_S)])
def test_two_pauses_are_one_outage_while_the_first_counts(between_s, since_s):
    node = Watched()
    node.pause(8)
    node.run(between_s)
    node.pause(8)
    assert node.see(REMOVED).since_unix_ms == at(since_s) - DRIFT


@pytest.mark.parametrize(("between_s", "is_one"), [(LEASE_S - 1, True), (LEASE_S, False), (LEASE_S + 1, False)])
def test_a_pause_ceases_to_count_also_while_the_view_stays_the_same(between_s, is_one):
    node = Watched()
    node.pause(8)
    node.now_s += between_s
    node.pause(8)
    assert node.see(REMOVED).since_unix_ms == at(20 if is_one else 28 + between_s) - DRIFT


@pytest.mark.parametrize("pauses", [1, 2])
@pytest.mark.parametrize("is_first_event", [True, False])
def test_a_pause_is_forgotten_a_lease_time_later_even_without_a_view_in_between(is_first_event, pauses):
    node = Watched(runs_s=0 if is_first_event else 20)
    for _ in range(pauses):
        node.pause(8)
    node.now_s += LEASE_S + 1
    assert node.see(None) is None


def test_a_third_of_the_ring_that_is_silent_is_no_cut():
    node = Watched()
    node.members = ("me", "b", "c")
    node.lose("b")
    node.run(LEASE_S)
    assert node.see(REMOVED).doubted_unix_ms == node.now.unix_ms + DRIFT


def test_one_silent_member_of_two_is_a_cut():
    node = Watched()
    node.members = ("me", "b")
    node.lose("b")
    node.run(LEASE_S)
    assert node.see(REMOVED).doubted_unix_ms == at(20) - DRIFT


@pytest.mark.parametrize("gossip", ["suspect", "dead"])
def test_a_member_that_is_suspected_or_dead_begins_a_cut(gossip):
    node = Watched()
    node.gossip = gossip
    node.lose("b")
    assert node.see(None).since_unix_ms == at(20) - DRIFT


@pytest.mark.parametrize("heals", [True, False])
def test_no_value_from_a_cut_of_half_the_ring_is_in_doubt(heals):
    node = Watched()
    node.lose("b")
    node.ahead_ms = HOUR_MS
    node.silent["c"] = 20.5
    node.run(1)
    node.lose("d")
    node.run(60)
    node.pause(8)
    if heals:
        node.silent = {}
        node.run(LEASE_S - 1)
    assert node.see(REMOVED) == Outage(at(20.5) - DRIFT, at(20.5) - DRIFT, FIRST, is_pause=False, has_lost_place=True)


@pytest.mark.parametrize("has_stayed", [True, False])
def test_the_silence_of_one_member_hides_no_stopped_clocks_and_is_a_cut_only_if_that_member_has_stayed(has_stayed):
    node = Watched()
    node.lose("b")
    node.run(30)
    outage = node.see(ring(6, WITHOUT_ME | {"b": 1 if has_stayed else 5}))
    assert outage == Outage(at(20) - DRIFT, at(51) + DRIFT, FIRST, is_pause=not has_stayed, has_lost_place=True)


@pytest.mark.parametrize("silent", [("b",), ("b", "c", "d")])
def test_a_silence_of_up_to_half_a_lease_time_explains_no_removal(silent):
    for seconds, is_pause in ((2, True), (3, False)):
        node = Watched()
        node.lose(*silent)
        node.run(seconds)
        outage = node.see(REMOVED)
        assert outage.is_pause == is_pause
        assert not is_pause or outage[:2] == (at(18) - DRIFT, at(23) + DRIFT)


def test_nor_does_the_death_of_half_the_ring():
    node = Watched()
    node.lose("b", "c")
    node.run(LEASE_S)
    assert node.see(ring(9, {"d": 1})) == Outage(at(20) - DRIFT, at(26) + DRIFT, FIRST, True, has_lost_place=True)


def test_the_silence_of_members_that_were_removed_first_does_not_date_the_outage():
    node, healed = Watched(), ring(6, {"me": 1, "d": 1})
    node.lose("b", "c")
    node.run(30)
    assert node.see(healed) is None
    assert node.see(ring(9, {"d": 1})) == Outage(at(46) - DRIFT, at(51) + DRIFT, healed, True, has_lost_place=True)


def test_a_long_silence_of_a_replaced_member_and_a_short_one_of_another_are_no_cut():
    node, replaced = Watched(), ring(6, ALL | {"b": 5})
    node.lose("b")
    node.run(30)
    assert node.see(replaced) is None
    node.lose("c")
    outage = node.see(ring(9, WITHOUT_ME | {"b": 5}))
    assert outage == Outage(at(47) - DRIFT, at(52) + DRIFT, replaced, is_pause=True, has_lost_place=True)


def test_nor_does_a_cut_that_is_over():
    node = Watched()
    node.lose("b", "c")
    node.silent = {}
    node.run(LEASE_S + 1)
    node.lose("b")
    node.run(LEASE_S)
    assert node.see(REMOVED).doubted_unix_ms == node.now.unix_ms + DRIFT


@pytest.mark.parametrize("seconds", [0, 1, 2, 2.5, 20])
def test_a_silence_is_long_from_just_over_half_a_lease_time_on(seconds):
    node = Watched()
    node.lose("b")  # It is noticed half a second before this returns.
    node.now_s += seconds
    assert node.see(REMOVED).is_pause == (0.5 + seconds <= LEASE_S / 2)


def test_a_silent_member_that_has_an_older_place_in_a_rival_ring_has_not_stayed():
    node = Watched()
    node.see(ring(3, ALL | {"b": 2}))
    node.lose("b")
    node.run(LEASE_S)
    node.see(ring(4, ALL))
    assert node.see(REMOVED).is_pause


def test_a_pause_replaces_the_silence_of_one_member():
    node = Watched()
    node.lose("b")
    node.pause(8)
    assert node.see(REMOVED) == Outage(at(21) - DRIFT, at(29) - DRIFT, FIRST, is_pause=True, has_lost_place=True)


def test_a_member_that_has_left_begins_no_cut():
    node = Watched()
    node.gossip = "left"
    node.lose("b")
    assert node.see(None) is None
