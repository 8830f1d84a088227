"""DUMP and RESTORE, with which cluster clients such as Spring's rename a key to another slot.

A payload is `Zs` for a string or `Zh` for a hash, the stored value, and the CRC-32 of both. Redis cannot read it.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from msgspec import DecodeError

from zephyr.redis.arguments import SYNTAX_ERROR, integer
from zephyr.redis.draft import ITEM_WORK, Draft, decode_hash
from zephyr.redis.replies import ITEM_BYTES, OK, CommandError, Reply, packed_bytes
from zephyr.store.record import ValueType

_TAGS: Final = {ValueType.STRING: b"Zs", ValueType.HASH: b"Zh"}
_DAMAGED: Final = "ERR DUMP payload version or checksum are wrong"


def dump(key: Draft) -> Reply:
    """DUMP key."""
    entry = key.entry()
    if entry is None:
        return None
    if entry.value_type not in _TAGS:
        raise CommandError("ERR the key holds a type of a later release")
    key.spend(len(entry.value))
    return _sealed(_TAGS[entry.value_type] + entry.value)


def restore(key: Draft, ttl: bytes, payload: bytes, *words: bytes) -> Reply:
    """RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ count]. The last two have no effect."""
    options = _options(words)
    if key.exists and b"replace" not in options:
        raise CommandError("BUSYKEY Target key name already exists.")
    if (ttl_ms := integer(ttl)) < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    key.spend(len(payload))
    tag, value = payload[:2], payload[2:-4]
    if tag not in _TAGS.values() or _sealed(tag + value) != payload:
        raise CommandError(_DAMAGED)
    if tag == _TAGS[ValueType.STRING]:
        key.replace(value)
    else:
        _restore_hash(key, value)
    if ttl_ms:
        key.expire(ttl_ms if b"absttl" in options else key.now_unix_ms + ttl_ms)
    return OK


def _sealed(body: bytes) -> bytes:
    return body + crc32(body).to_bytes(4, "big")


def _options(words: tuple[bytes, ...]) -> set[bytes]:
    options, rest = set(), iter(words)
    for option in map(bytes.lower, rest):
        if option in (b"idletime", b"freq"):
            integer(next(rest, b""), SYNTAX_ERROR)
        elif option not in (b"replace", b"absttl"):
            raise CommandError(SYNTAX_ERROR)
        options.add(option)
    return options


def _restore_hash(key: Draft, value: bytes) -> None:
    key.check_size(len(value))
    try:
        fields = decode_hash(value)
    except DecodeError:
        fields = {}
    if not fields:
        raise CommandError(_DAMAGED)
    key.spend(len(fields) * ITEM_WORK)
    key.check_size(ITEM_BYTES + sum(map(packed_bytes, (*fields, *fields.values()))))  # Before the old value is gone.
    key.delete()
    key.set_fields(fields)
