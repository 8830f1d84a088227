"""Lets an owner answer a short read of a long record, so that the record does not travel to the coordinator.

The coordinator sends the client's commands to the owner that it would ask for the record. If their replies are much
shorter than the record, the owner returns them with a *stub*: the record without its value. The stub has all that the
coordinator needs besides, which is the version, the expiry, the type, and which of the named keys a group has.

A coordinator that is an owner does the same for pipelined reads of one key, which then decode the record only once.

The replies count only if the other owners agree on the version. Otherwise the read starts again and asks for the whole
record, so a stub is never copied to a replica (`zephyr.replication.reads`).
"""

from typing import Final

from zephyr.protocol.model import Instant, ReadRequest, RingVersion
from zephyr.protocol.operations import FoundRecord, FoundReplies, ReadRecord, ReadReplies, Refusal
from zephyr.redis.blocks import Block, BlockRun
from zephyr.redis.groups import read_draft
from zephyr.redis.replies import pack_reply
from zephyr.redis.requests import only_reads
from zephyr.replication.jobs import JobContext
from zephyr.store.group import group_stub
from zephyr.store.large.head import is_head
from zephyr.store.record import (
    ValueType,
    pack_record,
    record_expires_unix_ms,
    record_type,
    record_version,
    type_extension,
)
from zephyr.updates.codec import decode_block

RECORD_BYTES_MIN: Final = 4096
"""A shorter record is sent, because it costs no more than the replies."""
REPLIES_SHARE_MAX: Final = 2
"""The replies may take one part in so many of the record's length."""


def serve_replies(
    context: JobContext, request: ReadReplies, version: RingVersion, now: Instant
) -> FoundReplies | Refusal:
    """Answer with the replies and a stub if that is shorter, and otherwise with the record."""
    found = context.replica.read(ReadRecord(request.key, b"", is_brief=True), version, now)
    if not isinstance(found, FoundRecord):
        return found
    record, replies = found.entry, b""
    if record and len(record) >= RECORD_BYTES_MIN and not is_head(record) and context.scheduler.has_time():
        block = decode_block(request.commands)
        replies = _replies(context, ReadRequest(request.key, seed=request.seed), record, block, now)
        record = _stub(record, block) + replies if replies else record
    return FoundReplies(record, found.is_in_sync, found.mark, len(replies))


def _replies(context: JobContext, request: ReadRequest, record: bytes, block: Block, now: Instant) -> bytes:
    """Return the packed replies, or empty bytes if they are long or take more than one time slice."""
    if not only_reads(block):
        return b""
    draft = read_draft(request, record, context.clock.now_unix_ms(now.unix_ms), context.settings.value_max)
    run = BlockRun(draft, block, None)
    run.room_bytes = len(record) // REPLIES_SHARE_MAX
    has_ended = run.advance()
    context.scheduler.spend(draft.meter.work + len(record))
    replies = run.replies()
    return pack_reply(replies) if has_ended and isinstance(replies, list) else b""


def _stub(record: bytes, block: Block) -> bytes:
    kind = record_type(record)
    value = group_stub(record, [argv[1] for argv in block if len(argv) > 1]) if kind is ValueType.GROUP else b""
    return pack_record(record_version(record), value, record_expires_unix_ms(record), extensions=type_extension(kind))
