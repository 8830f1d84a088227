"""Runs short reads of a long record at an owner, and replaces the record by their replies and a *stub*.

A stub is the record without its value. It has all that the coordinator needs beside the replies: the version, the
expiry, the type, and which of the named keys a group has. `zephyr.replication.owner_replies` says when owners do this.
"""

from typing import Final

from zephyr.protocol.model import ReadRequest
from zephyr.redis.blocks import Block, BlockRun
from zephyr.redis.groups import read_draft
from zephyr.redis.replies import Reply, pack_reply, unpack_reply
from zephyr.redis.requests import only_reads
from zephyr.store.group import group_stub
from zephyr.store.record import (
    ValueType,
    pack_record,
    record_expires_unix_ms,
    record_type,
    record_version,
    type_extension,
)

REPLIES_SHARE_MAX: Final = 2
"""The replies may take one part in so many of the record's length."""


def packed_replies(request: ReadRequest, record: bytes, now_unix_ms: int, value_max: int) -> tuple[bytes, int]:
    """Return the replies to `request.block`, and the work. They are empty if they are long, or take several slices."""
    if not only_reads(request.block):
        return b"", 0
    draft = read_draft(request, record, now_unix_ms, value_max)
    run = BlockRun(draft, request.block, None)
    run.room_bytes = len(record) // REPLIES_SHARE_MAX
    has_ended = run.advance()
    replies = run.replies()
    return pack_reply(replies) if has_ended and isinstance(replies, list) else b"", draft.meter.work + len(record)


def stub_of(record: bytes, block: Block) -> bytes:
    """Return a record without its value."""
    kind = record_type(record)
    value = group_stub(record, [argv[1] for argv in block if len(argv) > 1]) if kind is ValueType.GROUP else b""
    return pack_record(record_version(record), value, record_expires_unix_ms(record), extensions=type_extension(kind))


def unpacked_replies(packed: bytes, block: Block) -> list[Reply] | None:
    """Return one reply for each command, or None if the bytes are malformed."""
    try:
        replies = unpack_reply(packed)
    except ValueError:
        return None
    return replies if isinstance(replies, list) and len(replies) == len(block) else None
