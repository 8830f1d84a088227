"""Stamps of a coordinator while its own clock or that of a peer is wrong."""

import pytest

from tests.support.replication.replicas import (
    RING_TWO,
    acknowledged,
    at,
    build,
    completed,
    record_at,
    ring,
    route,
    sends,
    use_ring,
    version_found,
)
from zephyr.protocol.model import Failure, Instant, ReadRequest, UpdateRequest, WriteRequest
from zephyr.protocol.peer import Status
from zephyr.replication.skew import AGE_MAX_S, STEADY_S
from zephyr.store.record import VERSION_ZERO, record_value, record_version, version_unix_ms


@pytest.mark.parametrize("jump_ms", [3_600_000, -3_600_000])
def test_the_only_owner_does_not_follow_a_jump_of_its_clock_for_a_while(jump_ms):
    coordinator = build("n1")
    coordinator.skew.heard("n2", at(1).unix_ms, at(1))
    jumped = Instant(2.0, at(2).unix_ms + jump_ms)
    written = coordinator.begin(WriteRequest(b"key", b"v", ttl_ms=5000), jumped)
    assert version_unix_ms(written.version) == at(2).unix_ms
    assert coordinator.begin(ReadRequest(b"key"), jumped).record is not None, "deadlines are the wall clock's"
    counted = coordinator.begin(UpdateRequest(b"other", "increment", step=1), jumped)
    assert version_unix_ms(counted.version) == at(2).unix_ms
    if jump_ms > 0:
        later = Instant(2.0 + STEADY_S, jumped.unix_ms + round(STEADY_S * 1000))
        assert version_unix_ms(coordinator.begin(WriteRequest(b"key", b"w"), later).version) == later.unix_ms


def test_the_only_owner_stamps_nothing_beside_what_others_refused_since_its_clock_jumped():
    coordinator = build("n1", "n2", "n3")
    coordinator.skew.heard("n2", at(1).unix_ms, at(1))
    jumped = Instant(2.0, at(2).unix_ms + 3_600_000)
    for call in sends(coordinator.begin(WriteRequest(b"key", b"v"), jumped).effects):
        coordinator.replied(call.call_id, Status.CLOCK_SKEW, (at(2).unix_ms,), jumped)
    use_ring(coordinator, ring("n1"), at(2), RING_TWO)
    later = Instant(3.0, at(3).unix_ms + 3_600_000)
    assert version_unix_ms(coordinator.begin(WriteRequest(b"key", b"w"), later).version) == at(3).unix_ms
    counted = coordinator.begin(UpdateRequest(b"other", "increment", step=1), later)
    assert version_unix_ms(counted.version) == at(3).unix_ms


@pytest.mark.parametrize("has_stamped_ahead", [False, True])
def test_the_only_owner_replaces_what_peers_wrote_while_it_was_suspended(has_stamped_ahead):
    coordinator = build("n1")
    coordinator.skew.heard("n2", at(1).unix_ms, at(1))
    woken = Instant(2.0, at(30).unix_ms)
    if has_stamped_ahead:
        coordinator.clock.stamp(woken.unix_ms)
    keys = {b"a": 20, b"b": 10, b"c": 25, b"d": 28}
    for key, second in keys.items():
        record = record_at(second, b"7")
        assert coordinator.clock.observe(record_version(record), woken.unix_ms)
        assert coordinator.context.replica.repair(key, record, woken)
    for key in keys:
        assert coordinator.begin(WriteRequest(key, b"8"), woken).failure is None
    assert [record_value(coordinator.begin(ReadRequest(key), woken).record) for key in keys] == [b"8"] * 4
    counted = coordinator.begin(UpdateRequest(b"d", "increment", step=1), woken)
    assert record_value(counted.record) == b"9"


def test_the_only_owner_follows_its_clock_where_no_peer_ever_agreed_or_one_agrees_now():
    for peer in ("", "n2"):
        coordinator = build("n1")
        coordinator.poll(at(1))
        jumped = Instant(2.0, at(2).unix_ms + 3_600_000)
        if peer:
            coordinator.skew.heard(peer, at(1).unix_ms, at(1))
            coordinator.skew.heard(peer, jumped.unix_ms, jumped)
        written = coordinator.begin(WriteRequest(b"key", b"v"), Instant(3.0, jumped.unix_ms + 1000))
        assert version_unix_ms(written.version) == jumped.unix_ms + 1000


def test_a_clock_that_jumped_is_not_trusted_any_more():
    coordinator = build("n1", "n2", "n3")
    coordinator.skew.heard("n2", at(0.9).unix_ms, at(0.9))
    jumped = Instant(1.0, at(1.0).unix_ms + 60_000)
    pending = coordinator.begin(WriteRequest(b"key", b"value", quorum="1"), jumped)
    assert len(sends(pending.effects)) == len(pending.effects) == 2
    assert coordinator.store.items == 0
    for call in sends(pending.effects):
        effects = coordinator.replied(call.call_id, Status.CLOCK_SKEW, (at(1.1).unix_ms,), jumped)
    assert completed(effects).failure is Failure.CLOCK_SKEW
    assert coordinator.store.items == 0


def test_the_only_owner_in_reach_stamps_nothing_since_its_clock_jumped():
    coordinator = build("n1", "n2", "n3")
    coordinator.skew.heard("n2", at(1).unix_ms, at(1))
    route(coordinator, unreachable=["n2", "n3"])
    jumped = Instant(2.0, at(2).unix_ms + 3_600_000)
    refused = coordinator.begin(WriteRequest(b"key", b"value", quorum="1"), jumped)
    assert refused.failure is Failure.UNAVAILABLE
    assert coordinator.store.items == 0


def test_a_write_that_all_others_refuse_for_its_stamp_marks_this_nodes_clock_as_off():
    coordinator = build("n1", "n2", "n3")
    route(coordinator)
    pending = coordinator.begin(WriteRequest(b"key", b"value"), at(3600))
    first, second = sends(pending.effects)
    theirs = (at(1).unix_ms,)
    assert coordinator.replied(first.call_id, Status.CLOCK_SKEW, theirs, at(3600)) == []
    outcome = completed(coordinator.replied(second.call_id, Status.CLOCK_SKEW, theirs, at(3600)))
    assert outcome.failure is Failure.CLOCK_SKEW
    assert coordinator.store.items == 0
    assert coordinator.hints.pending == 0
    coordinator.poll(at(3600))
    assert coordinator.skew.is_off
    refused = coordinator.begin(WriteRequest(b"key", b"value"), at(3600.1))
    assert refused.failure is Failure.CLOCK_SKEW
    coordinator.poll(at(3600 + AGE_MAX_S + 1))
    assert not coordinator.skew.is_off, "it is asked again after a while"


def test_an_owner_that_refused_the_stamp_as_ahead_is_sent_it_again_where_others_took_it():
    coordinator = build("n1", "n2", "n3")
    first, second = sends(coordinator.begin(WriteRequest(b"key", b"value"), at(1)).effects)
    assert completed(coordinator.replied(first.call_id, Status.OK, acknowledged(), at(1.1))).failure is None
    coordinator.replied(second.call_id, Status.CLOCK_SKEW, (at(0).unix_ms,), at(1.2))
    assert coordinator.hints.targets_of(b"key") == (second.node_id,)


def test_a_node_whose_clock_was_set_back_stamps_like_the_others_again():
    coordinator = build("n1", "n2", "n3")
    coordinator.clock.stamp(at(3600).unix_ms)
    coordinator.poll(at(2))
    pending = coordinator.begin(WriteRequest(b"key", b"value"), at(2))
    record = sends(pending.effects)[0].arguments[1]
    assert version_unix_ms(record_version(record)) == at(2).unix_ms


def test_a_write_that_was_stamped_far_ahead_is_not_stored_here_after_the_clock_was_set_back():
    coordinator = build("n1", "n2", "n3")
    pending = coordinator.begin(WriteRequest(b"key", b"value"), Instant(1, at(61).unix_ms))
    coordinator.replied(sends(pending.effects)[0].call_id, Status.OTHER_RING, (RING_TWO,), at(1.1))
    coordinator.poll(at(1.1))
    coordinator.skew.heard("n2", at(1.2).unix_ms, at(1.2))
    assert sends(use_ring(coordinator, ring("n1", "n2", "n3", "n4"), at(1.3), RING_TWO))
    assert coordinator.store.items == 0, "no node could replace it for a minute"


def test_a_record_with_a_stamp_from_far_ahead_does_not_count():
    coordinator = build("n1", "n2", "n3")
    ahead = record_at(3600, b"ahead")
    [digest] = sends(coordinator.begin(ReadRequest(b"key"), at(2)).effects)
    [other] = sends(coordinator.replied(digest.call_id, Status.OK, version_found(ahead), at(2.1)))
    outcome = completed(coordinator.replied(other.call_id, Status.OK, version_found(None), at(2.2)))
    assert (outcome.failure, outcome.record) == (None, None)
    first, second = sends(coordinator.begin(WriteRequest(b"key", b"v"), at(2)).effects)
    refused = acknowledged(existed=True, newest=record_version(ahead), applied=False)
    assert coordinator.replied(first.call_id, Status.OK, refused, at(2.1)) == []
    assert completed(coordinator.replied(second.call_id, Status.OK, acknowledged(), at(2.2))).failure is None


@pytest.mark.parametrize("has_jumped", [False, True])
def test_a_late_answer_keeps_the_trust_in_a_clock_but_does_not_restore_it(has_jumped):
    skew = build("n1", "n2", "n3").skew
    skew.heard("n2", at(1).unix_ms, at(1))
    now = Instant(AGE_MAX_S, at(AGE_MAX_S).unix_ms + 900 * has_jumped)
    skew.heard("n2", at(AGE_MAX_S - 0.5).unix_ms, now, asked_s=AGE_MAX_S - 1.5)
    assert skew.is_trusted(Instant(now.monotonic_s + 2, now.unix_ms + 2000)) is not has_jumped


def test_answers_that_are_long_on_their_way_are_no_sign_of_a_wrong_clock():
    coordinator = build("n1", "n2", "n3")
    for number in range(3):
        asked = at(1 + number)
        for effect in coordinator.begin(WriteRequest(b"key", b"value"), asked).effects:
            coordinator.replied(effect.call_id, 0, (True, False, VERSION_ZERO, asked.unix_ms + 10), at(1.9 + number))
        coordinator.skew.poll(at(1.9 + number))
        assert coordinator.skew.ms == 0
    for node_id in ("n2", "n3"):
        coordinator.skew.heard(node_id, at(5).unix_ms - 1000, at(5), asked_s=4.9)
    coordinator.skew.poll(at(5))
    assert coordinator.skew.ms == -900, "the part that the time on the way does not explain"
