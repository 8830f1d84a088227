"""Hints: kept within bounds, sent at the target's pace, and always in balance."""

import pytest
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.support.contexts import node_context
from tests.support.replication.replicas import UNIX_MS, at, ring
from zephyr.config import Settings
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import HINT_PAGE_CALLS_MAX, TRANSFER_BYTES_PER_S
from zephyr.protocol.model import Instant
from zephyr.protocol.operations.single_keys import RepairRecord
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.peer import Operation, Status
from zephyr.replication import pacing
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record

IDS = ("n1", "n2", "n3", "n4")
LEFT = ("n1", "n3", "n4")


def record(second: float, value: bytes = b"v", **more: object) -> bytes:
    return pack_record(HybridLogicalClock("n1").stamp(UNIX_MS + int(second * 1000)), value, **more)


def bounded(in_all: int, of_target: int, **settings: object) -> HintedHandoff:
    hints = HintedHandoff(node_context(Settings(id="n1", **settings)), lambda *_: None, lambda _growth: None)
    hints._bytes_max, hints._bytes_of_target_max = in_all, of_target
    return hints


@pytest.fixture
def taken():
    return []


@pytest.fixture
def hints(taken):
    def take(key, content, _now):
        taken.append((key, content))

    return HintedHandoff(node_context(Settings(id="n1")), take, lambda _growth: None)


def answer(call, statuses):
    return PeerAnswered(call.call_id, Status.OK, tuple((status, ()) for status in statuses))


def test_the_newest_of_a_key_is_kept_and_sent_as_a_repair(hints):
    for second in (1, 3, 2):
        hints.keep("n2", b"key", record(second), 1.0)
    assert (hints.counts["queued"], hints.pending) == (1, 1)
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(5))
    assert call.operation == Operation.MANY
    assert call.arguments == (call_of(RepairRecord(b"key", record(3), is_hint=True)),)
    assert hints.poll(ring(*IDS), {"n2": True}, at(5.1)) == [], "one call at a time"
    hints._calls.on_answered(answer(call, [Status.OK]), at(5.2))
    assert (hints.counts["delivered"], hints.pending, hints.pending_bytes) == (1, 0, 0)
    hints.check_invariants()


def test_a_peer_that_cannot_be_reached_is_sent_nothing(hints):
    hints.keep("n2", b"key", record(1), 1.0)
    assert hints.poll(ring(*IDS), {}, at(2)) == []
    assert len(hints.poll(ring(*IDS), {"n2": True}, at(hints.deadline()))) == 1


def test_pages_are_bounded_and_follow_each_other(hints):
    for number in range(HINT_PAGE_CALLS_MAX + 10):
        hints.keep("n2", b"key-%d" % number, record(1), 1.0)
    [first] = hints.poll(ring(*IDS), {"n2": True}, at(2))
    assert len(first.arguments) == HINT_PAGE_CALLS_MAX
    hints._calls.on_answered(answer(first, [Status.OK] * HINT_PAGE_CALLS_MAX), at(2.01))
    assert hints.deadline() == pytest.approx(2.01 + pacing.HINTS.pause_s)
    [second] = hints.poll(ring(*IDS), {"n2": True}, at(2.1))
    assert len(second.arguments) == 10


def test_a_call_that_fails_or_is_never_answered_loses_nothing(hints):
    hints.keep("n2", b"key", record(1), 1.0)
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(2))
    hints._calls.on_answered(PeerAnswered(call.call_id), at(2.1))
    assert hints.deadline() == pytest.approx(2.1 + pacing.HINTS.retry_s)
    [silent] = hints.poll(ring(*IDS), {"n2": True}, at(3.2))
    [again] = hints.poll(ring(*IDS), {"n2": True}, at(3.2 + pacing.HINTS.timeout_s))
    hints._calls.on_answered(answer(silent, [Status.OK]), at(6))
    assert hints.pending == 1, "the answer to a call that was given up"
    hints._calls.on_answered(answer(again, [Status.OK]), at(6))
    assert hints.pending == 0


def test_a_newer_record_that_came_meanwhile_is_sent_too(hints):
    hints.keep("n2", b"key", record(1), 1.0)
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(2))
    hints.keep("n2", b"key", record(2), 1.0)
    hints._calls.on_answered(answer(call, [Status.OK]), at(2.1))
    assert hints.pending == 1
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(3))
    assert call.arguments == (call_of(RepairRecord(b"key", record(2), is_hint=True)),)


def test_a_hint_for_a_node_that_left_the_ring_goes_to_the_present_owners(hints, taken):
    hints.keep("n2", b"key", record(1), 1.0)
    calls = hints.poll(ring(*LEFT), {"n3": True, "n4": True}, at(2))
    assert hints.counts["redirected"] == 1
    assert hints.targets_of(b"key") == tuple(owner for owner in ring(*LEFT).owners(key_slot(b"key")) if owner != "n1")
    assert taken == [(b"key", record(1))], "this node is an owner too"
    assert {call.node_id for call in calls} == {"n3", "n4"}


def test_many_hints_for_a_node_that_left_while_it_was_out_of_reach_are_redirected_without_long_pauses(hints):
    for number in range(HINT_PAGE_CALLS_MAX + 10):
        hints.keep("n2", b"key-%d" % number, record(1), 1.0)
    hints.poll(ring(*IDS), {}, at(2))
    hints.poll(ring(*LEFT), {}, at(3))
    assert hints.deadline() == pytest.approx(3 + pacing.HINTS.pause_s)
    hints.poll(ring(*LEFT), {}, at(3.1))
    assert hints.counts["redirected"] == HINT_PAGE_CALLS_MAX + 10


def test_expired_values_and_old_hints_are_dropped(hints):
    hints.keep("n2", b"short", record(1, expires_unix_ms=UNIX_MS + 5000), 1.0)
    hints.keep("n2", b"long", record(1), 1.0)
    hints.poll(ring(*IDS), {}, at(6))
    assert (hints.counts["expired"], hints.pending) == (1, 1)
    hints.poll(ring(*IDS), {}, at(1 + Settings(id="n1").hint_window + 1))
    assert (hints.counts["expired"], hints.pending) == (2, 0)
    hints.check_invariants()


def test_a_large_record_has_time_to_arrive():
    hints = bounded(1 << 30, 1 << 30)
    hints.keep("n2", b"large", record(1) + bytes(4 * TRANSFER_BYTES_PER_S), 1.0)
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(2))
    assert call.deadline_s == 2 + pacing.HINTS.timeout_s + 4
    assert hints.poll(ring(*IDS), {"n2": True}, at(1.9 + pacing.HINTS.timeout_s + 4)) == []


def test_a_wall_clock_that_jumps_ends_no_hint(hints):
    hints.keep("n2", b"key", record(1), 1.0)
    hints.poll(ring(*IDS), {}, Instant(2.0, UNIX_MS + 3_600_000 * 24))
    assert (hints.counts["expired"], hints.pending) == (0, 1)


def test_a_stamp_that_is_refused_as_ahead_is_sent_again_and_lets_the_others_pass(hints):
    hints.keep("n2", b"ahead", record(1), 1.0)
    for number in range(HINT_PAGE_CALLS_MAX):
        hints.keep("n2", b"key-%d" % number, record(1), 1.0)
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(2))
    statuses = [Status.CLOCK_SKEW] + [Status.OK] * (HINT_PAGE_CALLS_MAX - 1)
    hints._calls.on_answered(answer(call, statuses), at(2.1))
    [call] = hints.poll(ring(*IDS), {"n2": True}, at(2.1 + pacing.HINTS.retry_s))
    assert [arguments[0] for _, arguments in call.arguments] == [b"key-%d" % (HINT_PAGE_CALLS_MAX - 1), b"ahead"]
    hints._calls.on_answered(answer(call, [Status.OK, Status.OK]), at(4))
    assert (hints.counts["delivered"], hints.pending) == (HINT_PAGE_CALLS_MAX + 1, 0)


def test_beyond_the_bounds_hints_are_dropped():
    hints = bounded(3000, 2000)
    assert hints.keep("n2", b"a", record(1, bytes(1000)), 1.0)
    assert not hints.keep("n2", b"b", record(1, bytes(1000)), 1.0), "for one target"
    assert hints.keep("n3", b"a", record(1, bytes(1000)), 1.0)
    assert not hints.keep("n4", b"a", record(1, bytes(1000)), 1.0), "in all"
    assert not hints.keep("n2", b"a", record(2, bytes(2000)), 1.0), "the older one goes too"
    assert hints.targets_of(b"a") == ("n3",)
    hints.check_invariants()


def test_a_redirected_hint_may_cost_another_target_its_last_one():
    hints = bounded(3000, 3000)
    owners = ring(*LEFT).owners
    key = next(key for key in (b"%d" % number for number in range(100)) if owners(key_slot(key))[-1] == "n3")
    hints.keep("n2", key, record(2, bytes(2000)), 1.0)
    hints.keep("n3", key, record(1), 1.0)
    hints.poll(ring(*LEFT), {}, at(2))
    assert hints.targets_of(key) == ("n4",), "there is room for one, and the older record for n3 is of no use"
    assert (hints.counts["redirected"], hints.counts["dropped"]) == (1, 1)
    hints.check_invariants()


class Balance(RuleBasedStateMachine):
    """No hint is lost from the books, in any order of events."""

    def __init__(self) -> None:
        super().__init__()
        self.hints = bounded(6000, 2500, hint_window=60.0)
        self.now_s = 1.0
        self.ring = ring(*IDS)
        self.calls = []

    @rule(target_id=st.sampled_from(IDS[1:]), key=st.integers(0, 5), size=st.integers(0, 900), ttl_s=st.integers(0, 9))
    def keep(self, target_id, key, size, ttl_s):
        expires_unix_ms = at(self.now_s + ttl_s).unix_ms if ttl_s else 0
        kept = record(self.now_s, bytes(size), expires_unix_ms=expires_unix_ms)
        self.hints.keep(target_id, b"key-%d" % key, kept, self.now_s)

    @rule(step_s=st.sampled_from([0.01, 1.0, 3.0, 30.0]), routable=st.sets(st.sampled_from(IDS)))
    def poll(self, step_s, routable):
        self.now_s += step_s
        self.calls += self.hints.poll(self.ring, dict.fromkeys(routable, True), at(self.now_s))

    @rule(ids=st.sampled_from([IDS, LEFT, ("n1", "n2")]))
    def change_ring(self, ids):
        self.ring = ring(*ids)

    @rule(status=st.sampled_from(list(Status)), short=st.booleans())
    def answer(self, status, short):
        if self.calls:
            call = self.calls.pop(0)
            statuses = [status] * (len(call.arguments) - short)
            self.hints._calls.on_answered(answer(call, statuses), at(self.now_s))

    @rule()
    def fail(self):
        if self.calls:
            self.hints._calls.on_answered(PeerAnswered(self.calls.pop(0).call_id), at(self.now_s))

    @invariant()
    def balanced(self):
        self.hints.check_invariants()


TestBalance = Balance.TestCase
TestBalance.settings = hypothesis_settings(max_examples=60, stateful_step_count=40, deadline=None)
