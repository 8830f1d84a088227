"""Updates and their outcomes as messages between nodes."""

from __future__ import annotations

from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.limits import FRAME_OVERHEAD_BYTES
from zephyr.protocol.model import Condition, Failure, Outcome, UpdateRequest
from zephyr.protocol.operations import CONDITIONS_MAX, VERSIONS_MAX, ForwardUpdate, UpdateOutcome
from zephyr.store.record import VERSION_BYTES, record_is_valid

UPDATE_BYTES = 2 * KEY_BYTES_MAX
"""Upper bound for an update without its value and conditions, and for its outcome."""
CONDITION_BYTES = VERSIONS_MAX * (VERSION_BYTES + 2)
assert CONDITIONS_MAX * CONDITION_BYTES + UPDATE_BYTES <= FRAME_OVERHEAD_BYTES
_FAILURES = {"": None, **{failure.value: failure for failure in Failure}}


def encode_update(request: UpdateRequest, left_s: float) -> ForwardUpdate:
    """Return the message that forwards an update."""
    return ForwardUpdate(
        request.key,
        request.kind,
        request.conditions,
        request.value,
        request.content_type,
        request.ttl_ms,
        request.step,
        request.quorum,
        max(1, int(left_s * 1000)),
    )


def decode_update(message: ForwardUpdate) -> UpdateRequest:
    """Return the update in a message."""
    return UpdateRequest(
        message.key,
        message.kind,
        tuple(map(Condition._make, message.conditions)) if message.conditions else (),
        message.value,
        message.content_type,
        message.ttl_ms,
        message.step,
        message.quorum,
        message.left_ms / 1000,
    )


def frame_bytes(request: UpdateRequest) -> int:
    """Return the most room that an update or its outcome can take in a frame."""
    return UPDATE_BYTES + len(request.value) + len(request.conditions) * CONDITION_BYTES


def encode_outcome(outcome: Outcome) -> UpdateOutcome:
    """Return the reply to a forwarded update."""
    return UpdateOutcome(
        "" if outcome.failure is None else outcome.failure.value,
        outcome.detail,
        outcome.record,
        outcome.version,
        outcome.existed,
        outcome.answered,
        outcome.asked,
        outcome.hinted,
    )


def decode_outcome(reply: UpdateOutcome, request: UpdateRequest) -> Outcome | None:
    """Return the outcome in the reply to a request. None if it is malformed."""
    record = reply.record
    needs_record = request.kind == "increment" and not reply.failure
    if reply.failure not in _FAILURES or (needs_record if record is None else not record_is_valid(record)):
        return None
    failure = _FAILURES[reply.failure]
    outcome = Outcome(failure, reply.detail, record, reply.version, reply.existed, reply.answered, reply.asked)
    outcome.hinted = reply.hinted
    return outcome
