"""A member or an item of exactly `--value-max` fits, and a longer one does not."""

import os

import pytest

VALUE_MAX = 1 << 20
FORMS = {
    "SADD": lambda big: ([big], ["SMEMBERS"]),
    "ZADD": lambda big: ([1, big], ["ZRANGE", 0, -1]),
    "HSET": lambda big: (["field" * 100, big], ["HVALS"]),
    "RPUSH": lambda big: ([big], ["LRANGE", 0, -1]),
}


@pytest.mark.parametrize("command", FORMS)
async def test_a_member_of_the_stated_size_is_stored_read_and_renamed(redis, command):
    big = os.urandom(VALUE_MAX)
    assert "--value-max" in await redis([command, "key", *FORMS[command](big + b"!")[0]])
    arguments, (read, *more) = FORMS[command](big)
    assert await redis([command, "key", *arguments], "RENAME key other") == [1, "+OK"]
    assert await redis([read, "other", *more]) == [big]


@pytest.mark.parametrize(("add", "scan"), [("SADD key a", "SSCAN"), ("ZADD key 1 a", "ZSCAN")])
async def test_only_hscan_takes_novalues(redis, add, scan):
    assert "NOVALUES option can only be used in HSCAN" in (await redis(add, f"{scan} key 0 NOVALUES"))[1]
