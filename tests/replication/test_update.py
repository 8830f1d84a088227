"""The effect of a change on a record, and its encoding between nodes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import ValidationError

from tests.support.replication.peers import mark_unfit
from tests.support.replication.replicas import at, build, key_owned_by, sends
from zephyr.config import Settings
from zephyr.protocol.model import Condition, Failure, Outcome, UpdateRequest
from zephyr.protocol.operations.updates import ForwardUpdate, UpdateOutcome
from zephyr.protocol.peer import Operation
from zephyr.replication.paxos.queue import QUEUED_UPDATES_MAX
from zephyr.store.entry import UnpackedEntry, unpack_entry
from zephyr.store.record import ValueType, pack_record, record_is_lock, record_value, record_version, type_extension
from zephyr.updates.codec import decode_outcome, decode_update, encode_outcome, encode_update
from zephyr.updates.http import COUNTER_MAX, COUNTER_MIN
from zephyr.updates.updater import ROUND_WORK_MAX, BaseValue, Updater

NOW_UNIX_MS = 1_700_000_000_000
VERSION = (5).to_bytes(8, "big") + bytes(8)
OTHER = (6).to_bytes(8, "big") + b"some tag"
ANY = ()
UPDATER = Updater(Settings(), lambda _key, record: len(record) > 2 << 20)


def apply_updates(record, requests, now_unix_ms=NOW_UNIX_MS):
    decision = UPDATER.apply(BaseValue(record), requests, OTHER, now_unix_ms)
    return decision.record, decision.outcomes


def decide(request, record, now_unix_ms):
    """Return the entry that one update writes, or its failed outcome."""
    written, [outcome] = apply_updates(record or b"", [request], now_unix_ms)
    assert bool(written) == (outcome.failure in (None, Failure.ABSENT))  # A PATCH makes a miss final.
    return outcome if outcome.failure else unpack_entry(written)


def standing(value: bytes = b"old", **more: object) -> bytes:
    return pack_record(VERSION, value, **more)


def put(*conditions: Condition) -> UpdateRequest:
    return UpdateRequest(b"key", "put", conditions, value=b"new", content_type=b"text/plain")


@pytest.mark.parametrize(
    ("condition", "record", "is_met"),
    [
        (Condition(True, ANY), standing(), True),
        (Condition(True, ANY), None, False),
        (Condition(True, (VERSION, OTHER)), standing(), True),
        (Condition(True, (OTHER,)), standing(), False),
        (Condition(True, (b"no version of ours",)), standing(), False),
        (Condition(False, ANY), standing(), False),
        (Condition(False, ANY), None, True),
        (Condition(False, (VERSION,)), standing(), False),
        (Condition(False, (OTHER,)), standing(), True),
        (Condition(False, (VERSION,)), None, True),
    ],
)
def test_a_condition_is_about_what_stands(condition, record, is_met):
    decided = decide(put(condition), record, NOW_UNIX_MS)
    if is_met:
        assert (decided.value, decided.content_type, decided.expires_unix_ms) == (b"new", b"text/plain", 0)
    else:
        assert decided.failure is Failure.PRECONDITION


def test_all_conditions_must_be_met():
    both = put(Condition(True, (VERSION,)), Condition(False, ANY))
    assert decide(both, standing(), NOW_UNIX_MS).failure is Failure.PRECONDITION


def increment(step: int, **more: object) -> UpdateRequest:
    return UpdateRequest(b"key", "increment", step=step, **more)


@pytest.mark.parametrize(
    ("value", "step", "becomes"),
    [
        (b"41", 1, b"42"),
        (b"-1", 1, b"0"),
        (b"007", 1, b"8"),
        (b"%d" % (COUNTER_MAX - 1), 1, b"%d" % COUNTER_MAX),
        (b"%d" % COUNTER_MAX, 1, None),
        (b"%d" % COUNTER_MIN, -1, None),
        (b"%d" % (COUNTER_MAX + 1), -1, None),
        (b"", 1, None),
        (b"1.5", 1, None),
        (b"+1", 1, None),
        (b"1\n", 1, None),
        (b"\xd9\xa1", 1, None),
        (b"9" * 30, 1, None),
    ],
)
def test_a_counter_is_an_integer_of_64_bits(value, step, becomes):
    decided = decide(increment(step), standing(value), NOW_UNIX_MS)
    if becomes is None:
        assert decided.failure is Failure.NOT_A_NUMBER
    else:
        assert decided.value == becomes


def test_only_a_string_can_be_a_counter():
    record = standing(b"1", extensions=type_extension(ValueType.HASH))
    assert decide(increment(1), record, NOW_UNIX_MS).failure is Failure.WRONG_TYPE


def test_a_counter_keeps_its_deadline_and_type_and_begins_at_zero():
    record = standing(b"1", expires_unix_ms=NOW_UNIX_MS + 9, content_type=b"text/plain")
    assert decide(increment(1, ttl_ms=60_000), record, NOW_UNIX_MS) == UnpackedEntry(
        b"2", b"text/plain", NOW_UNIX_MS + 9
    )
    created = decide(increment(-7, ttl_ms=60_000), None, NOW_UNIX_MS)
    assert (created.value, created.expires_unix_ms) == (b"-7", NOW_UNIX_MS + 60_000)


def test_a_deadline_is_set_and_taken_away_and_needs_a_value():
    record = standing(b"v", expires_unix_ms=NOW_UNIX_MS + 9, content_type=b"text/plain")
    later = UpdateRequest(b"key", "expire", ttl_ms=1000)
    assert decide(later, record, NOW_UNIX_MS) == UnpackedEntry(b"v", b"text/plain", NOW_UNIX_MS + 1000)
    assert decide(UpdateRequest(b"key", "expire"), record, NOW_UNIX_MS).expires_unix_ms == 0
    assert decide(later, None, NOW_UNIX_MS).failure is Failure.ABSENT


def test_each_update_of_a_round_sees_the_earlier_changes_and_fails_alone():
    requests = [
        increment(1),
        put(Condition(True, (VERSION,))),
        UpdateRequest(b"key", "put", value=bytes(3 << 20)),
        UpdateRequest(b"key", "delete"),
        put(Condition(False, ANY)),
        increment(1),
    ]
    record, outcomes = apply_updates(standing(b"1"), requests)
    failures = [None, Failure.PRECONDITION, Failure.TOO_LARGE, None, None, Failure.NOT_A_NUMBER]
    assert [outcome.failure for outcome in outcomes] == failures
    assert (record_version(record), record_value(record), record_is_lock(record)) == (OTHER, b"new", True)
    changes = [(outcome.existed, outcome.version == OTHER) for outcome in outcomes if outcome.failure is None]
    assert changes == [(True, False), (True, False), (False, True)]


@pytest.mark.parametrize(("compression", "is_compressed"), [("off", False), ("on", True)])
def test_an_update_compresses_unless_that_is_turned_off(compression, is_compressed):
    updater, value = Updater(Settings(compression=compression), lambda *_: False), b"text " * 2000
    record = updater.apply(BaseValue(b""), [UpdateRequest(b"key", "put", value=value)], OTHER, NOW_UNIX_MS).record
    assert (value not in record) is is_compressed


def test_a_round_on_a_large_value_leaves_updates_to_the_next():
    requests = [UpdateRequest(b"key", "expire", ttl_ms=1)] * 1000
    _, outcomes = apply_updates(standing(bytes(1 << 20)), requests)
    assert len(outcomes) == ROUND_WORK_MAX >> 20


versions = st.binary(max_size=16)
conditions = st.tuples(st.booleans(), st.lists(versions, max_size=4).map(tuple)).map(lambda pair: Condition(*pair))
updates = st.builds(
    UpdateRequest,
    st.binary(min_size=1, max_size=64),
    st.sampled_from(["put", "delete", "increment", "expire"]),
    st.lists(conditions, max_size=8).map(tuple),
    st.binary(max_size=64),
    st.binary(max_size=255),
    st.none() | st.integers(1, 10**12),
    st.integers(COUNTER_MIN, COUNTER_MAX),
    st.none() | st.sampled_from(["1", "quorum", "all", "3"]),
)


@given(updates)
def test_an_update_travels_unchanged(request_):
    read = decode_update(encode_update(request_, 1.5))
    request_.timeout_s = 1.5
    assert read == request_


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.binary(max_size=20) | st.text(max_size=9),
        lambda inner: st.lists(inner, max_size=10).map(tuple),
        max_leaves=20,
    )
)
def test_anything_else_is_no_update_and_no_outcome(value):
    arguments = value if isinstance(value, tuple) else (value,)
    for kind in (ForwardUpdate, UpdateOutcome):
        with pytest.raises(ValidationError):
            kind.decode(arguments[:7])


@pytest.mark.parametrize(
    ("place", "value"),
    [(0, b""), (0, bytes(16385)), (1, "append"), (2, ((True, (b"x" * 17,)),)), (2, ((True, ()),) * 9), (4, bytes(256)),
     (5, 0), (6, 1 << 63), (7, "many"), (7, "-1"), (8, 0), (8, 10**9)],
)  # fmt: skip
def test_an_update_out_of_bounds_is_refused(place, value):
    arguments = list(encode_update(put(), 1).encode())
    arguments[place] = value
    with pytest.raises(ValidationError):
        ForwardUpdate.decode(tuple(arguments))


def test_an_outcome_travels_unchanged():
    for failure in (None, *Failure):
        outcome = Outcome(failure, "why", standing(), VERSION, existed=True, answered=2, asked=3, hinted=("n3",))
        assert decode_outcome(encode_outcome(outcome), put()) == outcome


def test_updates_of_one_key_run_in_order_and_a_full_line_takes_nobody():
    coordinator = build("n1", "n2")
    request = UpdateRequest(key_owned_by(coordinator, lambda owners: owners[0] == "n1"), "increment", step=1)
    (*waiting, refused), [call] = coordinator.begin_all([request] * (QUEUED_UPDATES_MAX + 1), at(1))
    assert refused.failure is Failure.OVERLOADED
    [call] = sends(coordinator.failed(call.call_id, "lost", at(1), sent=False))  # The fast path has failed.
    assert [ended.request_id for ended in coordinator.failed(call.call_id, "lost", at(1), sent=False)] == waiting
    assert not coordinator.proposer.current


def test_updates_of_one_turn_share_a_call():
    coordinator = build("n1", "n2")
    request = UpdateRequest(key_owned_by(coordinator, lambda owners: owners[0] == "n2"), "increment", step=1)
    assert [call.operation for call in coordinator.begin_all([request] * 3, at(1))[1]] == [Operation.UPDATES]


def test_the_next_owner_gets_an_update_in_place_of_an_unfit_one():
    coordinator = build("n1", "n2", "n3", "n4")
    mark_unfit(coordinator, "n2")
    request = UpdateRequest(key_owned_by(coordinator, lambda owners: owners == ("n2", "n3", "n4")), "delete")
    assert [call.node_id for call in sends(coordinator.begin(request, at(1)).effects)] == ["n3"]


def test_redis_commands_share_a_call_only_if_their_replies_are_brief():
    coordinator = build("n1", "n2")
    key = key_owned_by(coordinator, lambda owners: owners[0] == "n2")
    requests = [
        UpdateRequest(key, "commands", commands=[[name, key]]) for name in (b"incr", b"del", b"getex", b"getex")
    ]
    _, calls = coordinator.begin_all(requests, at(1))
    assert [call.operation for call in calls] == [Operation.UPDATES, Operation.UPDATE, Operation.UPDATE]


@pytest.mark.parametrize("packed", [b"", b"\xc1", b"\x01", b"\x92\x90\x90", b"\x81\x90\x01", b"\xdd\xff\xff\xff\xff"])
def test_malformed_commands_and_replies_of_a_peer_are_refused(packed):
    request = UpdateRequest(b"key", "commands", commands=[[b"del", b"key"]])
    message, reply = encode_update(request, 1), encode_outcome(Outcome())
    message.value = reply.replies = packed
    with pytest.raises(ValidationError):
        decode_update(message)
    assert decode_outcome(reply, request) is None
