"""Tokens at the Redis port."""

import pytest

from tests.support.api.http_server import QUICK
from tests.support.resp.wire import packed, serving
from zephyr.api.resp.run.table import TABLE
from zephyr.protocol.tokens import Role, TokenLine

ROLES = (Role.MONITOR, Role.READ, Role.WRITE)
LINES = [TokenLine(f"app-{role}", role, f"the-secret-of-{role}") for role in ROLES]
ALLOWED = {
    Role.NONE: "auth hello quit reset",
    Role.MONITOR: "slowlog|len slowlog|help "
    "ping echo select time info role client config command cluster readonly readwrite asking script|help "
    "multi exec discard unwatch sentinel unsubscribe punsubscribe sunsubscribe pubsub|help "
    "acl latency memory|help object|help",
    Role.READ: "subscribe psubscribe ssubscribe pubsub "
    "get mget strlen getrange exists touch type ttl pttl expiretime pexpiretime hget hmget hexists hstrlen "
    "hrandfield scard sismember smismember srandmember sscan smembers sunion sinter sdiff llen lindex lrange lpos "
    "zcard zscore zmscore zrank zrevrank zrandmember zscan zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex "
    "zrevrangebylex zcount zlexcount randomkey "
    "hlen hgetall hkeys hvals hscan scan keys dbsize watch dump memory object slowlog|get",
}
"""Everything else needs `write`."""
ONLY_ADMIN = {"monitor", "client|kill", "config|resetstat", "slowlog|reset"}


@pytest.fixture
async def locked():
    async with serving(tokens="file") as served:
        served.api.commands.access.load(LINES)
        yield served


@pytest.mark.smoke
@pytest.mark.parametrize("role", [Role.NONE, *ROLES], ids=str)
@pytest.mark.parametrize("before", ["PING", "MULTI"])
async def test_every_command_needs_its_role(locked, role, before):
    allowed = {name for lowest, names in ALLOWED.items() if role >= lowest for name in names.split()}
    redis = await locked.connect()
    for top in (spec for name, spec in TABLE.items() if name != b"quit"):
        for spec in top.subcommands.values() or [top]:
            words = [*spec.name.split("|"), *["0"] * 4][: abs(spec.arity)]
            *_, reply = await redis("RESET", f"AUTH the-secret-of-{role}", before, words)
            is_denied = isinstance(reply, str) and ("NOPERM" if role else "NOAUTH Authentication required") in reply
            is_above = role < Role.WRITE and allowed.isdisjoint((top.name, spec.name))
            is_above |= spec.name == "client|tracking" and role < Role.READ
            assert is_denied == (is_above or spec.name in ONLY_ADMIN), (words, reply)
    assert role >= Role.READ or not locked.asked


async def test_a_login_ends_with_reset_or_with_its_token(locked):
    redis, secret = await locked.connect(), LINES[-1].secret
    replies = await redis("HELLO 3", "HELLO 3 AUTH default wrong", ["HELLO", 3, secret])
    assert [reply.split()[0] for reply in replies] == ["-NOAUTH", "-WRONGPASS", "-ERR"]
    assert secret not in str(replies)
    hello, *replies = await redis(["HELLO", 3, "AUTH", "any", secret], ["SET", "a", bytes(1 << 20)], "RESET", "GET a")
    assert (hello[b"proto"], replies) == (3, ["+OK", "+RESET", "-NOAUTH Authentication required."])
    await redis(["AUTH", secret], "MULTI", "DEL a")
    redis.send("EXEC", "GET a", "INFO")
    locked.api.commands.access.load(LINES[:-1])
    assert all("NOAUTH" in reply for reply in await redis.read(3))
    assert await (await locked.connect())(["AUTH", LINES[1].secret], "EXISTS a") == ["+OK", 1]


async def test_a_stranger_gets_no_memory(locked):
    redis, data = await locked.connect(), packed(["DEL", *[bytes(16_000)] * 9])
    redis.writer.write(data[:50_000])
    await (await locked.connect())("PING")
    assert locked.admission.bodies.used_bytes == 0
    redis.writer.write(data[50_000:])
    assert (await redis.read()).startswith("-NOAUTH")


@pytest.mark.parametrize(
    ("start", "error"), [(b"*100\r\n", b"multibulk length"), (b"*1\r\n$100000000\r\n", b"bulk length")]
)
async def test_a_stranger_who_announces_a_huge_command_is_disconnected_at_once(locked, start, error):
    redis = await locked.connect()
    redis.writer.write(start)
    assert await redis.ended() == b"-ERR Protocol error: unauthenticated %b\r\n" % error


async def test_a_silent_stranger_is_disconnected():
    async with serving(QUICK, tokens="file") as served:
        assert await (await served.connect()).ended() == b""


async def test_an_open_node_accepts_any_password_so_that_clients_can_get_theirs_first():
    async with serving() as served:
        assert await (await served.connect())("AUTH any", "SET a 1") == ["+OK", "+OK"]
