"""Commands on hashes. Fields keep the order in which they were added."""

from __future__ import annotations

import re
from typing import Final

from zephyr.redis.arguments import SYNTAX_ERROR, add, glob, integer, wrong_arity
from zephyr.redis.draft import ITEM_WORK, Draft
from zephyr.redis.replies import OK, CommandError, Reply

_CURSOR: Final = re.compile(rb"([-+]?[0-9]{1,20})?")


def _pairs(command: str, words: tuple[bytes, ...]) -> dict[bytes, bytes]:
    if len(words) % 2:
        raise CommandError(wrong_arity(command))
    return dict(zip(words[::2], words[1::2], strict=True))


def hset(key: Draft, *words: bytes) -> int:
    """HSET key field value [field value ...]."""
    return key.set_fields(_pairs("hset", words))


def hmset(key: Draft, *words: bytes) -> Reply:
    """HMSET key field value [field value ...]."""
    key.set_fields(_pairs("hmset", words))
    return OK


def hsetnx(key: Draft, field: bytes, value: bytes) -> int:
    """HSETNX key field value."""
    return 0 if field in key.fields() else key.set_fields({field: value})


def hincrby(key: Draft, field: bytes, step: bytes) -> int:
    """HINCRBY key field step."""
    number = add(integer(step), integer(key.fields().get(field, b"0"), "ERR hash value is not an integer"))
    key.set_fields({field: b"%d" % number})
    return number


def hgetall(key: Draft) -> dict[bytes, bytes]:
    """HGETALL key."""
    fields = key.fields()
    key.spend(len(fields) * ITEM_WORK)
    return dict(fields)


def hscan(key: Draft, cursor: bytes, *words: bytes) -> Reply:
    """HSCAN key cursor [MATCH pattern] [COUNT count]. The first page is complete, as for a small hash in Redis."""
    if not _CURSOR.fullmatch(cursor) or abs(int(cursor or b"0")) >> 64:
        raise CommandError("ERR invalid cursor")
    fields = hgetall(key)
    pattern = _pattern(words) if fields else b"*"
    matches = glob(pattern)
    key.spend(len(pattern) * (4 * ITEM_WORK + sum(map(len, fields))))
    return [b"0", [item for pair in fields.items() if matches(pair[0]) for item in pair]]


def _pattern(words: tuple[bytes, ...]) -> bytes:
    pattern = b"*"
    for option, argument in zip(words[::2], words[1::2], strict=False):
        if option.lower() == b"match":
            pattern = argument
        elif option.lower() != b"count" or integer(argument) < 1:
            raise CommandError(SYNTAX_ERROR)
    if len(words) % 2:
        raise CommandError(SYNTAX_ERROR)
    return pattern
