"""DUMP and RESTORE, with which cluster clients such as Spring's rename a key to another slot.

A payload is a tag of the type, the string or the packed form, and the CRC-32 of both. Redis cannot read it.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from zephyr.redis.arguments import SYNTAX_ERROR, integer
from zephyr.redis.collection import Collection, Kind
from zephyr.redis.declaration import GROW, READ, Group
from zephyr.redis.draft import ITEM_WORK, Draft
from zephyr.redis.kinds import KINDS
from zephyr.redis.replies import OK, CommandError, Reply
from zephyr.store.record import ValueType

DUMPS: Final = Group("Keys")
BUSY: Final = "BUSYKEY Target key name already exists."
_STRING_TAG: Final = b"Zs"
_KINDS_BY_TAG: Final = {kind.tag: kind for kind in KINDS.values()}
_DAMAGED: Final = "ERR DUMP payload version or checksum are wrong"


@DUMPS.command("dump", 2, READ)
def dump(key: Draft) -> bytes | None:
    """DUMP key."""
    value_type = key.value_type
    if value_type is None:
        return None
    if value_type is ValueType.STRING:
        body = _STRING_TAG + (key.string() or b"")
    elif value_type in KINDS:
        collection = key.open(KINDS[value_type])
        key.spend(collection.count() * ITEM_WORK // 4)
        body = collection.kind.tag + collection.encode()
    else:
        raise CommandError("ERR the key holds a type of a later release")
    key.spend(len(body))
    return _sealed(body)


@DUMPS.command("restore", -4, GROW, is_brief=True)
def restore(key: Draft, ttl: bytes, payload: bytes, *words: bytes) -> Reply:
    """RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ count]. The last two have no effect."""
    options = _options(words)
    if key.exists and b"replace" not in options:
        raise CommandError(BUSY)
    if (ttl_ms := integer(ttl)) < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    key.spend(len(payload))
    tag, value = payload[:2], payload[2:-4]
    if (tag != _STRING_TAG and tag not in _KINDS_BY_TAG) or _sealed(tag + value) != payload:
        raise CommandError(_DAMAGED)
    if tag == _STRING_TAG:
        key.replace(value)
    else:
        key.replace_collection(_loaded(key, _KINDS_BY_TAG[tag], value))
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


def _loaded(key: Draft, kind: Kind, packed: bytes) -> Collection:
    key.require(kind.version, f"a {kind.name}")
    key.check_size(len(packed))
    try:
        collection = kind.load(packed)
    except ValueError:
        raise CommandError(_DAMAGED) from None
    if not collection.count():
        raise CommandError(_DAMAGED)
    key.spend(collection.count() * ITEM_WORK)
    return collection
