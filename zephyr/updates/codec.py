"""Encodes and decodes the updates that nodes forward to each other, and their outcomes."""

from typing import Annotated, Final

from msgspec import DecodeError, Meta, ValidationError
from msgspec.msgpack import Decoder, encode

from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import BATCH_BYTES_MAX, FRAME_OVERHEAD_BYTES
from zephyr.protocol.model import Condition, Failure, Outcome, UpdateRequest
from zephyr.protocol.operations.updates import CONDITIONS_MAX, VERSIONS_MAX, ForwardUpdate, UpdateOutcome
from zephyr.protocol.requests import NO_SIGNAL, Signal
from zephyr.redis.blocks import BRIEF_REPLY_BYTES_MAX, Block, has_brief_replies
from zephyr.redis.dumps import lends, reference_in
from zephyr.redis.replies import Error, Reply, pack_reply, reply_bytes, unpack_reply, unpacking_reply
from zephyr.resources.slices import Meter, Work
from zephyr.store.record import VERSION_BYTES, record_is_valid

UPDATE_BYTES: Final = 2048
"""Upper bound for an update without its key, value and conditions, and for its outcome."""
CONDITION_BYTES: Final = VERSIONS_MAX * (VERSION_BYTES + 2)
assert CONDITIONS_MAX * CONDITION_BYTES + UPDATE_BYTES + KEY_BYTES_MAX <= FRAME_OVERHEAD_BYTES
LONG_REPLIES_BYTES: Final = 2 << 20
"""Longer replies are decoded in slices."""
_BLOCK: Final = Decoder(list[Annotated[list[bytes], Meta(min_length=1)]])
_OUTCOME: Final = Decoder(UpdateOutcome)
_FAILURES: Final = {"": None, **{failure.value: failure for failure in Failure}}
_SIGNALS: Final = {signal.value: signal for signal in Signal}


def encode_update(request: UpdateRequest, left_s: float) -> ForwardUpdate:
    """Return the message that forwards an update."""
    return ForwardUpdate(
        request.key,
        request.kind,
        request.conditions,
        encode(request.commands) if request.kind == "commands" else request.value,
        request.content_type,
        request.ttl_ms,
        request.step or request.seed,
        request.quorum,
        max(1, int(left_s * 1000)),
        request.sent_version,
        0,
        request.room_bytes,
        request.is_tracked,
    )


def decode_update(message: ForwardUpdate) -> UpdateRequest:
    """Return the update in a message. Raises `ValidationError`."""
    request = UpdateRequest(
        message.key,
        message.kind,
        tuple(map(Condition._make, message.conditions)) if message.conditions else (),
        message.value,
        message.content_type,
        message.ttl_ms,
        message.step,
        message.quorum,
        message.left_ms / 1000,
        sent_version=message.sent_version,
    )
    if request.kind == "commands":
        request.commands, request.value = decode_block(request.value), b""
        request.seed, request.step, request.room_bytes = request.step, 0, message.room_bytes
        request.is_tracked = message.is_tracked
    return request


def decode_block(packed: bytes) -> Block:
    """Return the commands in a message. Raises `ValidationError`."""
    try:
        return _BLOCK.decode(packed)
    except DecodeError as error:
        raise ValidationError(str(error)) from None


def revision_to_borrow(request: UpdateRequest) -> tuple[Key, bytes] | None:
    """Return the other key and the delta of a large collection that an update refers to, and does not have yet."""
    reference = reference_in(request.commands)
    return None if reference is None or request.borrowed is not None else (reference.key, reference.delta)


def is_lending(request: UpdateRequest) -> bool:
    """Return whether an update asks that the body of its key be kept for another key."""
    return lends(request.commands)


def frame_bytes(request: UpdateRequest, message: ForwardUpdate) -> int:
    """Return the most bytes that an update or its outcome can take in a shared frame."""
    size_bytes = UPDATE_BYTES + len(message.key) + len(message.value) + len(request.conditions) * CONDITION_BYTES
    if block := request.commands:
        size_bytes += len(block) * BRIEF_REPLY_BYTES_MAX if has_brief_replies(block) else BATCH_BYTES_MAX
    return size_bytes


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
        b"" if outcome.replies is None else pack_reply(outcome.replies),
        0 if outcome.signal is NO_SIGNAL else outcome.signal.value,
        outcome.missing_bytes,
        b"",
        outcome.reads,
        outcome.seen,
    )


def pack_outcome(outcome: Outcome, bytes_max: int) -> bytes:
    """Return an outcome for a receipt, or empty bytes if it is too long."""
    if reply_bytes(outcome.replies) > bytes_max:
        return b""
    packed = encode(encode_outcome(outcome))
    return packed if len(packed) <= bytes_max else b""


def unpack_outcome(packed: bytes) -> UpdateOutcome | None:
    """Return the outcome in a receipt, or None if it is malformed."""
    try:
        return _OUTCOME.decode(packed)
    except DecodeError, UnicodeDecodeError:
        return None


def decoding_outcome(reply: UpdateOutcome, request: UpdateRequest) -> Work[Outcome | None]:
    """Like `decode_outcome`, for replies above `LONG_REPLIES_BYTES`."""
    try:
        replies = yield from unpacking_reply(reply.replies, Meter())
    except ValueError:
        return None
    return decode_outcome(reply, request, replies)


def decode_outcome(reply: UpdateOutcome, request: UpdateRequest, decoded: Reply = None) -> Outcome | None:
    """Return the outcome in the reply to a request. None if it is malformed."""
    record, name = reply.record, reply.failure
    needs_record = request.kind == "increment" and not name
    if name not in _FAILURES or (needs_record if record is None else not record_is_valid(record)):
        return None
    failure = _FAILURES[name]
    outcome = Outcome(failure, reply.detail, record, reply.version, reply.existed, reply.answered, reply.asked)
    outcome.hinted, outcome.missing_bytes = reply.hinted, reply.missing_bytes
    if reply.reads:
        if not record_is_valid(reply.seen):
            return None
        outcome.reads, outcome.seen = reply.reads, reply.seen
    if reply.signal:
        outcome.signal = _SIGNALS.get(reply.signal, NO_SIGNAL)
    if request.kind == "commands" and failure is None:
        try:
            replies = outcome.replies = unpack_reply(reply.replies) if decoded is None else decoded
        except ValueError:
            return None
        if not (isinstance(replies, Error) or (isinstance(replies, list) and len(replies) == len(request.commands))):
            return None
    return outcome
