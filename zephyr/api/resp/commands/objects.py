"""MEMORY USAGE and OBJECT: how a key is stored. They read its record, and so no member of a large collection."""

from __future__ import annotations

from zephyr.api.resp.failures import succeeded
from zephyr.api.resp.session import Session
from zephyr.protocol.model import ReadRequest
from zephyr.redis.arguments import SYNTAX_ERROR, integer
from zephyr.redis.replies import CommandError
from zephyr.store.large.head import is_head
from zephyr.store.record import ValueType, record_type


async def memory_usage(session: Session, name: bytes, *options: bytes) -> object:
    """MEMORY USAGE key [SAMPLES count]: what one replica counts against `--memory`. That needs no samples."""
    if options and (len(options) != 2 or options[0].lower() != b"samples" or integer(options[1]) < 0):
        raise CommandError(SYNTAX_ERROR)
    record = await _record(session, name)
    return None if record is None else session.commands.served_node().store.values.size(session.key(name), record)


async def encoding(session: Session, name: bytes) -> object:
    """OBJECT ENCODING key, with Redis's names for the nearest forms."""
    record = await _record(session, name)
    if record is None:
        return None
    if is_head(record):
        return b"skiplist" if record_type(record) == ValueType.ZSET else b"hashtable"
    return b"raw" if record_type(record) == ValueType.STRING else b"listpack"


async def refcount(session: Session, name: bytes) -> object:
    """OBJECT REFCOUNT key. Keys share no values."""
    return None if await _record(session, name) is None else 1


async def _record(session: Session, name: bytes) -> bytes | None:
    return succeeded(await session.commands.outcome(session.caller, ReadRequest(session.key(name)))).record
