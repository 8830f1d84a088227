"""Lets an owner answer a short read of a long record, so that the record does not travel to the coordinator.

The coordinator sends the client's commands to the owner that it would ask for the record. If their replies are much
shorter than the record, the owner returns them with a stub of the record (`zephyr.updates.short_reads`).

A coordinator that is an owner does the same for pipelined reads of one key, which then decode the record only once.

The replies count only if the other owners agree on the version. Otherwise the read starts again and asks for the whole
record, so a stub is never copied to a replica (`zephyr.replication.reads`).
"""

from typing import Final

from zephyr.protocol.model import Instant, ReadRequest, RingVersion
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.single_keys import FoundRecord, FoundReplies, ReadRecord, ReadReplies
from zephyr.replication.jobs import JobContext
from zephyr.store.large.head import is_head
from zephyr.updates.codec import decode_block
from zephyr.updates.short_reads import packed_replies, stub_of

RECORD_BYTES_MIN: Final = 4096
"""A shorter record is sent, because it costs no more than the replies."""


def serve_replies(
    context: JobContext, request: ReadReplies, version: RingVersion, now: Instant
) -> FoundReplies | Refusal:
    """Answer with the replies and a stub if that is shorter, and otherwise with the record."""
    found = context.replica.read(ReadRecord(request.key, b"", is_brief=True), version, now)
    if not isinstance(found, FoundRecord):
        return found
    record, replies = found.entry, b""
    if record and len(record) >= RECORD_BYTES_MIN and not is_head(record) and context.scheduler.has_time():
        read, now_unix_ms = ReadRequest(request.key, seed=request.seed), context.clock.now_unix_ms(now.unix_ms)
        read.block = decode_block(request.commands)
        replies, work = packed_replies(read, record, now_unix_ms, context.settings.value_max)
        context.scheduler.spend(work)
        record = stub_of(record, read.block) + replies if replies else record
    return FoundReplies(record, found.is_in_sync, found.mark, len(replies))
