"""Requests while the ring of a coordinator is out of date, unconfirmed or about to change."""

import pytest

from tests.support.replication.replicas import (
    RING_ONE,
    RING_THREE,
    RING_TWO,
    SETTINGS,
    UNIX_MS,
    Driven,
    acknowledged,
    at,
    build,
    completed,
    found,
    key_owned_by,
    record_at,
    ring,
    route,
    sends,
    use_ring,
    version_found,
)
from zephyr.protocol.events import CompleteRequest, Effect
from zephyr.protocol.model import Failure, ReadRequest, WriteRequest
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.jobs import OTHER_RING_PAUSE_S, RESTARTS_MAX, UNREADY_WAIT_S
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import SurvivingRing
from zephyr.store.record import VERSION_ZERO, record_value, record_version

# --- peers with another ring --------------------------------------------------------------------------


@pytest.mark.parametrize("new_owner", ["n1", "n2"])
def test_a_request_refused_for_its_ring_waits_for_the_ring_and_starts_again_with_the_new_owners(new_owner: str):
    coordinator, next_ring = build("n1", "n2", "n3", "n4", replicas=1), ring("n1", "n2", "n3", replicas=1)
    keys = [b"%d" % number for number in range(1000) if next_ring.owners(key_slot(b"%d" % number)) == (new_owner,)]
    key = next(key for key in keys if coordinator.replica.ring.owners(key_slot(key)) == ("n4",))
    pending = coordinator.begin(ReadRequest(key), at(1))
    [call] = sends(pending.effects)
    assert coordinator.replied(call.call_id, Status.OTHER_RING, (RING_TWO,), at(1.01)) == []
    assert coordinator.context.newer_rings == {"n4": None}, "it is asked for its ring"
    coordinator.check_invariants()
    effects = use_ring(coordinator, next_ring, at(1.05), RING_TWO)
    if new_owner != "n1":
        [again] = sends(effects)
        assert again.node_id == new_owner
        effects = coordinator.replied(again.call_id, Status.OK, found(None), at(1.1))
    assert completed(effects).failure is None


def test_a_request_that_is_refused_for_its_ring_again_and_again_ends():
    coordinator = build("n1", "n2", replicas=1)
    key = key_owned_by(coordinator, lambda owners: owners == ("n2",))
    effects = coordinator.begin(ReadRequest(key, timeout_s=10), at(1)).effects
    for number in range(RESTARTS_MAX):
        now_s = 1 + number * OTHER_RING_PAUSE_S
        [call] = sends(effects)
        assert coordinator.replied(call.call_id, Status.OTHER_RING, (RING_TWO,), at(now_s)) == []
        effects = coordinator.poll(at(now_s + OTHER_RING_PAUSE_S))
    [call] = sends(effects)
    outcome = completed(coordinator.replied(call.call_id, Status.OTHER_RING, (RING_TWO,), at(now_s + 1)))
    assert outcome.failure is Failure.UNAVAILABLE


def test_a_write_that_began_in_a_settled_ring_awaits_no_owner_of_the_next_one():
    coordinator = build("n1", "n2", "n3")
    coordinator.skew.heard("n2", at(1).unix_ms, at(1))
    pending = coordinator.begin(WriteRequest(b"key", b"value"), at(1))
    first, second = [effect.call_id for effect in pending.effects]
    coordinator.use(coordinator.replica.ring, RING_TWO, build("n1", "n2", "n4").replica.ring)
    assert coordinator.failed(first, "gone", at(1.1), sent=False) == []
    [done] = coordinator.replied(second, 0, (True, False, VERSION_ZERO, at(1.2).unix_ms), at(1.2))
    assert (done.outcome.failure, done.outcome.answered, done.outcome.asked) == (None, 2, 3)
    assert coordinator.requests.running == {}


# --- views that are not confirmed ---------------------------------------------------------------------


def unconfirmed(*ids: str, replicas: int = 3):
    coordinator = build(*ids, replicas=replicas)
    coordinator.confirmed(0.5, at(0))
    coordinator.store.apply(key_slot(b"key"), b"key", record_at(0.1, b"old"), UNIX_MS)
    return coordinator


def test_a_request_to_the_only_owner_waits_until_its_view_is_confirmed():
    coordinator = unconfirmed("n1", replicas=1)
    read = coordinator.begin(ReadRequest(b"key"), at(1))
    write = coordinator.begin(WriteRequest(b"other", b"value"), at(1))
    assert (read.effects, write.effects) == ([], [])
    effects = coordinator.confirmed(9.0, at(1.2))
    outcomes = {item.request_id: item.outcome for item in effects}
    assert record_value(outcomes[read.request_id].record) == b"old"
    assert outcomes[write.request_id].failure is None
    assert not outcomes[read.request_id].is_unconfirmed
    assert coordinator.requests.unanswered_count == 0
    assert coordinator.deadline() == float("inf")


def test_without_a_confirmation_one_replica_reads_with_a_mark_and_everything_else_is_refused():
    coordinator = unconfirmed("n1", "n2", "n3")
    one = coordinator.begin(ReadRequest(b"key", quorum="1"), at(1))
    strict = coordinator.begin(ReadRequest(b"key"), at(1))
    write = coordinator.begin(WriteRequest(b"key", b"new"), at(1))
    for number in range(1, 4):
        assert coordinator.deadline() == 1 + number * OTHER_RING_PAUSE_S
        assert coordinator.poll(at(coordinator.deadline())) == []
    outcomes = {item.request_id: item.outcome for item in coordinator.poll(at(coordinator.deadline()))}
    assert outcomes[one.request_id].is_unconfirmed
    assert record_value(outcomes[one.request_id].record) == b"old"
    assert outcomes[strict.request_id].failure is Failure.UNAVAILABLE
    while write.request_id not in outcomes:
        now_s = coordinator.deadline()
        outcomes |= {item.request_id: item.outcome for item in coordinator.poll(at(now_s))}
    assert (now_s, outcomes[write.request_id].failure) == (1 + SETTINGS.request_timeout, Failure.UNAVAILABLE)
    assert coordinator.store.get(key_slot(b"key"), b"key", UNIX_MS)[-3:] == b"old", "nothing was written"


@pytest.mark.parametrize("answers", ["here", "at a peer"])
def test_a_read_by_quorum_is_refused_without_a_confirmation_where_only_one_owner_is_left(answers):
    coordinator = unconfirmed("n1", "n2", "n3")
    left, lost = ("n1", ("n2", "n3")) if answers == "here" else ("n2", ("n1", "n3"))
    use_ring(coordinator, SurvivingRing(ring("n1", "n2", "n3"), lost, ring("n1", "n2")), at(0))
    assert coordinator.replica.ring.owners(key_slot(b"key")) == (left,)
    effects, now_s = coordinator.begin(ReadRequest(b"key"), at(1)).effects, 1.0
    while not any(isinstance(effect, CompleteRequest) for effect in effects):
        if calls := sends(effects):
            effects = coordinator.replied(calls[0].call_id, Status.UNCONFIRMED, (record_at(0.1, b"old"),), at(now_s))
        else:
            now_s += OTHER_RING_PAUSE_S
            effects = coordinator.poll(at(now_s))
    assert completed(effects).failure is Failure.UNAVAILABLE


def test_a_request_waits_for_its_confirmation_for_a_second_however_often_the_ring_changes():
    coordinator = unconfirmed("n1", "n2", "n3")
    pending = coordinator.begin(ReadRequest(b"key", quorum="1"), at(1))
    for number in range(9):
        version = bytes([number + 2] * 16)
        assert use_ring(coordinator, ring("n1", "n2", "n3"), at(1.1 + number / 100), version) == []
    [ended] = coordinator.confirmed(9.0, at(1.9))
    assert (ended.request_id, ended.outcome.is_unconfirmed) == (pending.request_id, False)
    assert coordinator.replica.unconfirmed_count == 1


def test_a_request_with_a_short_deadline_waits_no_longer_than_that():
    coordinator = unconfirmed("n1", "n2", "n3")
    coordinator.begin(WriteRequest(b"a", b"v"), at(1))
    short = coordinator.begin(WriteRequest(b"b", b"v", timeout_s=0.1), at(1))
    [ended] = coordinator.poll(at(1.1))
    assert (ended.request_id, ended.outcome.failure) == (short.request_id, Failure.UNAVAILABLE)


def test_a_peer_learns_that_this_node_is_not_confirmed_as_an_owner():
    coordinator = unconfirmed("n1", "n2", "n3")
    status, payload = coordinator.serve(Operation.READ, (b"key",), RING_ONE, at(1))
    assert (status, record_value(payload[0])) == (Status.UNCONFIRMED, b"old")
    record = record_at(1, b"new")
    assert coordinator.serve(Operation.WRITE, (b"key", record), RING_ONE, at(1)) == (Status.UNCONFIRMED, ())
    assert coordinator.replica.unconfirmed_count == 2


def test_a_read_that_nobody_is_sure_of_is_tried_for_a_second_and_then_served_with_a_mark():
    coordinator = build("n1", "n2", "n3", "n4")
    key = key_owned_by(coordinator, lambda owners: "n1" not in owners)
    coordinator.latencies.budget = -100.0  # So that no other owner is asked.
    effects = coordinator.begin(ReadRequest(key, quorum="1"), at(1)).effects
    now_s, rounds = 1.0, 0
    while not any(isinstance(effect, CompleteRequest) for effect in effects):
        rounds += not sends(effects)
        if calls := sends(effects):
            effects = coordinator.replied(calls[0].call_id, Status.UNCONFIRMED, (record_at(0.5, b"v"),), at(now_s))
        else:
            now_s += OTHER_RING_PAUSE_S
            effects = coordinator.poll(at(now_s))
    assert (rounds, now_s) == (4, 1 + UNREADY_WAIT_S)
    assert completed(effects).is_unconfirmed
    assert record_value(completed(effects).record) == b"v"


def test_a_write_that_nobody_is_sure_of_begins_again_a_moment_later():
    coordinator = build("n1", "n2", "n3", "n4")
    key = key_owned_by(coordinator, lambda owners: "n1" not in owners)
    pending = coordinator.begin(WriteRequest(key, b"value"), at(1))
    for call in sends(pending.effects)[:2]:
        assert not coordinator.replied(call.call_id, Status.UNCONFIRMED, (), at(1.1))
    again = sends(coordinator.poll(at(1.1 + OTHER_RING_PAUSE_S)))
    assert len(again) == 3
    version = record_version(again[0].arguments[1])
    coordinator.replied(again[0].call_id, Status.OK, acknowledged(newest=version), at(1.4))
    reply = acknowledged(newest=version)
    assert completed(coordinator.replied(again[1].call_id, Status.OK, reply, at(1.4))).failure is None


def test_a_read_with_answers_from_too_few_owners_in_sync_asks_again_a_moment_later():
    coordinator = build("n1", "n2", "n3", "n4")
    key = key_owned_by(coordinator, lambda owners: "n1" not in owners)
    effects = coordinator.begin(ReadRequest(key, timeout_s=10), at(1)).effects
    while calls := sends(effects):
        effects = []
        for call in calls:
            reply = (
                found(None, is_in_sync=False)
                if call.operation == Operation.READ
                else version_found(None, is_in_sync=False)
            )
            effects += coordinator.replied(call.call_id, Status.OK, reply, at(1.1))
    assert effects == [], "it has not failed"
    again = sends(coordinator.poll(at(1.1 + OTHER_RING_PAUSE_S)))
    assert again
    record = record_at(0.5)
    for call in again:
        reply = found(record) if call.operation == Operation.READ else version_found(record)
        effects += coordinator.replied(call.call_id, Status.OK, reply, at(1.5))
    assert record_value(completed(effects).record) == b"v"


# --- while the ring changes ---------------------------------------------------------------------------


def changing(before: tuple[str, ...], now: tuple[str, ...], step: str, **settings: object) -> Driven:
    """Return a coordinator that uses the two rings as in this step of a change."""
    coordinator = build(*before, **settings)
    rings = ring(*before), ring(*now)
    coordinator.use(*((rings[0], RING_TWO, rings[1]) if step == "copy" else (rings[1], RING_TWO, rings[0])))
    return coordinator


BEFORE, NOW = ("n2", "n3", "n4"), ("n5", "n6", "n7")


@pytest.mark.parametrize(("step", "readers"), [("copy", BEFORE), ("switch", NOW)])
def test_reads_ask_the_owners_before_while_data_is_copied_and_the_new_ones_afterwards(step, readers):
    coordinator = changing(BEFORE, NOW, step)
    asked = sends(coordinator.begin(ReadRequest(b"key"), at(1)).effects)
    assert len(asked) == 2
    assert {call.node_id for call in asked} < {*readers}


@pytest.mark.parametrize("step", ["copy", "switch"])
def test_a_write_needs_a_quorum_of_the_owners_before_and_of_the_new_ones(step):
    coordinator = changing(BEFORE, NOW, step)
    calls = {call.node_id: call for call in sends(coordinator.begin(WriteRequest(b"key", b"v"), at(1)).effects)}
    assert {*calls} == {*BEFORE, *NOW}
    stamp = record_version(calls["n2"].arguments[1])
    for node_id in (*BEFORE, "n5"):
        assert coordinator.replied(calls[node_id].call_id, Status.OK, acknowledged(newest=stamp), at(1.1)) == []
    effects = coordinator.replied(calls["n6"].call_id, Status.OK, acknowledged(newest=stamp), at(1.1))
    assert completed(effects).failure is None


def test_a_write_that_another_ring_interrupts_goes_on_with_its_record_and_asks_all_owners_again():
    coordinator = build(*BEFORE)
    calls = sends(coordinator.begin(WriteRequest(b"key", b"v", ttl_ms=1000), at(1)).effects)
    record = calls[0].arguments[1]
    assert coordinator.replied(calls[0].call_id, Status.OK, acknowledged(newest=record_version(record)), at(1.1)) == []
    coordinator.use(ring(*BEFORE), RING_TWO, ring(*NOW))
    again = sends(coordinator.replied(calls[1].call_id, Status.OTHER_RING, (RING_TWO,), at(1.2)))
    assert {call.node_id for call in again} == {*BEFORE, *NOW}
    assert {call.arguments[1] for call in again} == {record}
    assert {call.ring_version for call in again} == {RING_TWO}


def test_the_only_owner_writes_nothing_alone_while_another_one_copies():
    coordinator = changing(("n1",), ("n1", "n2"), "copy")
    pending = coordinator.begin(WriteRequest(b"key", b"v"), at(1))
    assert [call.node_id for call in sends(pending.effects)] == ["n2"]


@pytest.mark.parametrize(("step", "readers"), [("copy", BEFORE), ("switch", NOW)])
def test_no_other_owners_answer_a_read_while_too_few_can_be_reached(step, readers):
    coordinator = changing(BEFORE, NOW, step)
    route(coordinator, unreachable=readers[:2])
    assert coordinator.begin(ReadRequest(b"key"), at(1)).failure is Failure.UNAVAILABLE


def test_a_read_asks_as_many_owners_as_before_some_of_them_died():
    members = tuple(f"n{number}" for number in range(2, 7))
    coordinator = build(*members, replicas=5)
    before, now = ring(*members, replicas=5), ring(*members[2:], replicas=5)
    coordinator.use(SurvivingRing(before, members[:2], now), RING_TWO, now)
    asked = sends(coordinator.begin(ReadRequest(b"key"), at(1)).effects)
    assert {call.node_id for call in asked} == {*members[2:]}  # One of them may be the only one with a write.


def test_a_write_that_live_new_owners_refuse_does_not_wait_for_the_next_ring():
    coordinator = changing(BEFORE, NOW, "copy")
    effects: list[Effect] = []
    for call in sends(coordinator.begin(WriteRequest(b"key", b"v"), at(1)).effects):
        stamp = record_version(call.arguments[1])
        answer = (Status.TOO_LARGE, ()) if call.node_id in NOW else (Status.OK, acknowledged(newest=stamp))
        effects += coordinator.replied(call.call_id, *answer, at(1.1))
    assert completed(effects).failure is Failure.UNKNOWN


def test_a_write_waits_for_the_next_ring_while_new_owners_are_dead():
    coordinator = changing(BEFORE, NOW, "copy")
    route(coordinator, unreachable=NOW)
    coordinator.begin(WriteRequest(b"key", b"v"), at(1))
    coordinator.use(ring(*BEFORE), RING_THREE)
    calls = sends(coordinator.restarted(at(1.2)))
    stamp = record_version(calls[0].arguments[1])
    effects = [
        effect
        for call in calls
        for effect in coordinator.replied(call.call_id, Status.OK, acknowledged(newest=stamp), at(1.3))
    ]
    assert completed(effects).failure is None


@pytest.mark.parametrize("step", ["copy", "switch"])
def test_an_owner_by_either_ring_serves_its_peers_while_the_ring_changes(step):
    for before, now in ((("n1", "n2"), ("n2", "n3")), (("n2", "n3"), ("n1", "n2"))):
        replica = changing(before, now, step).replica
        assert replica.refusal(key_slot(b"key"), RING_TWO, at(1)) is None
        assert replica.refusal(key_slot(b"key"), RING_ONE, at(1)) is not None, "the step before is an older ring"


def test_a_record_kept_for_an_owner_counts_in_each_group_of_that_owner():
    coordinator = changing(("n1", "n2"), ("n2", "n3"), "copy", replicas=2)
    route(coordinator)
    begun = coordinator.begin(WriteRequest(b"key", b"v", is_sloppy=True), at(1))
    calls = {call.node_id: call for call in sends(begun.effects)}
    assert coordinator.replied(calls["n3"].call_id, Status.OK, acknowledged(), at(1.1)) == []
    [keeper] = sends(coordinator.failed(calls["n2"].call_id, "silent", at(1.2), sent=False))
    assert (keeper.operation, keeper.arguments[0]) == (Operation.KEEP, "n2")
    assert completed(coordinator.replied(keeper.call_id, Status.OK, (), at(1.3))).failure is None


def test_an_owner_of_the_second_group_keeps_no_record_for_another_owner():
    coordinator = changing(("n1", "n2"), ("n2", "n3"), "copy", replicas=2)
    route(coordinator, unreachable=["n4", "n5"])
    begun = coordinator.begin(WriteRequest(b"key", b"v", is_sloppy=True), at(1))
    calls = {call.node_id: call for call in sends(begun.effects)}
    asked = sends(coordinator.failed(calls["n2"].call_id, "silent", at(1.1), sent=False))
    assert asked == [], "n3 would count as two owners"
    coordinator.check_invariants()
