"""The Redis port: failures, limits, budgets and the end of a connection."""

import asyncio
import socket

import pytest

from tests.support.api.http_server import QUICK, on_both_loops
from tests.support.resp.wire import packed, serving
from tests.support.short_memory import empty, fill
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.api.admission.queues import InFlightLimit
from zephyr.protocol.model import Failure
from zephyr.protocol.operations.cluster import ShareScript
from zephyr.redis.lua.interpreter import script_sha

MIB = 1 << 20


# --- failures -----------------------------------------------------------------------------------------


async def test_only_a_lone_command_that_applied_nothing_invites_a_retry(served, redis):
    served.failing = {b"lost": Failure.UNKNOWN, b"down": Failure.UNAVAILABLE}
    assert await redis("INCR lost") == "-ERR outcome unknown: by the test"
    assert await redis("INCR down") == "-TRYAGAIN unavailable: by the test"
    assert await redis("INCR down", "INCR a") == ["-ERR unavailable: by the test", 1]
    assert await redis("MGET a a", "GET down") == [[b"1", b"1"], "-ERR unavailable: by the test"]
    assert await redis("MGET a down") == "-TRYAGAIN unavailable: by the test"
    assert await redis("DEL down lost") == "-ERR outcome unknown: by the test"
    assert await redis("MSET a 5 down 1") == "-ERR outcome unknown: 1 of 2 keys failed: by the test"
    await redis("MULTI", "INCR a", "INCR down")
    assert await redis("EXEC") == [6, "-ERR unavailable: by the test"]
    for line in ('{code="504",op="incr"} 1', '{code="503",op="batch"} 1', 'split_commands_total{command="exec"} 1'):
        assert line in served.metrics()
    for line in ('zephyr_redis_commands_total{command="mget"} 2', "zephyr_redis_connections 1"):
        assert line in served.metrics()


@pytest.mark.smoke
async def test_a_watch_that_failed_or_saw_a_change_stops_its_transaction(served, redis):
    served.failing = {b"a": Failure.UNAVAILABLE}
    await redis("WATCH a")
    served.failing = {}
    assert (await redis("MULTI", "SET a 1", "EXEC"))[-1] == "*-1"
    await redis("WATCH a")
    await (await served.connect())("SET a theirs")
    assert (await redis("MULTI", "SET a 1", "SELECT 1", "CLIENT SETNAME x", "EXEC"))[-1] == "*-1"
    assert await redis("GET a", "CLIENT GETNAME") == [b"theirs", "$-1"]


@pytest.mark.parametrize(
    "commands",
    [
        ["WATCH a", "MULTI", "SET b 1", "EXEC"],
        ["WATCH a b", "MULTI", "SET a 1", "EXEC"],
        ["WATCH a", "MULTI", "SET a 1", "RENAME a b", "EXEC"],
        ["MULTI", "SET a 1", "MSETNX a 1 b 2", "EXEC"],
        ["WATCH a", "MULTI", "SET a 1", "RENAMENX a b", "EXEC"],
    ],
)
async def test_what_decides_across_keys_is_refused_and_changes_nothing(redis, commands):
    assert "nothing is atomic across keys" in str(await redis(*commands))
    assert await redis("EXISTS a b") == 0


async def test_shedding_never_skips_a_command_that_later_ones_depend_on():
    async with serving(request_timeout=0.01) as served:
        redis, gate = await served.connect(), served.admission.light
        gate.window, room = InFlightLimit(0, 0, float("inf")), gate.window
        replies = await redis("SELECT 3", "SET a 1", "MULTI", "SET a 2", "EXEC", "WATCH a", "MULTI")
        assert [reply.split()[0] for reply in replies] == ["+OK", "-ERR", "+OK", "+QUEUED", "-EXECABORT", "-ERR", "+OK"]
        assert "overloaded" in replies[1]
        gate.window = room
        assert await redis("SET a 3", "EXEC") == ["+QUEUED", "*-1"]
        assert b" db=3 " in await redis("CLIENT INFO")
        assert not served.asked


@pytest.mark.parametrize("script", ["while true do end", "local s = 'x' while true do s = s .. s end"])
async def test_an_endless_script_gets_an_error_and_the_node_serves_on(redis, script):
    for keys in ([0], [1, "a"]):
        assert (await redis(["EVAL", script, *keys])).startswith("-ERR the script exceeded")
    assert await redis("INCR a") == 1


async def test_scripts_can_be_turned_off():
    async with serving(redis_scripts="off") as served:
        replies = await (await served.connect())("EVAL return 0", "EVAL return 1 a", "SCRIPT LOAD return")
        assert all("--redis-scripts" in reply for reply in replies)


async def test_the_script_cache_drops_the_least_recently_used(redis):
    used, unused = await redis("SCRIPT LOAD return(1)", "SCRIPT LOAD return(2)")
    for number in range(80):
        assert (await redis(["SCRIPT", "LOAD", f"--{number:60000}"], ["EVALSHA", used.upper(), 0]))[1] == 1
    assert (await redis(["EVALSHA", unused, 0])).startswith("-NOSCRIPT")


def long_script(number):
    """Return a script of which 69 fill the cache."""
    return b"return 1--%60000d" % number


async def cached(redis, texts):
    return await redis(["SCRIPT", "EXISTS", *map(script_sha, texts)])


async def test_one_off_scripts_do_not_push_out_one_that_was_loaded_or_called_by_its_sha(served, redis):
    here, later, at_peer, later_at_peer, called, one_off = texts = [b"return %d" % number for number in range(6)]
    await redis(["SCRIPT", "LOAD", here], *(["EVAL", text, 0] for text in texts if text != at_peer))
    await redis(
        ["SCRIPT", "LOAD", later], ["EVALSHA", script_sha(called), 0], ["SCRIPT", "EXISTS", script_sha(one_off)]
    )
    for text in (at_peer, later_at_peer):
        served.api.scripts._receive(ShareScript(text), None, None)
    for number in range(80):
        assert await redis(["EVAL", long_script(number), 0]) == 1
    assert await cached(redis, texts) == [1, 1, 1, 1, 1, 0]


async def test_the_newest_one_off_scripts_keep_a_quarter_of_the_cache(redis):
    one_offs, loaded = [*map(long_script, range(30))], [*map(long_script, range(30, 110))]
    for text in one_offs:
        await redis(["EVAL", text, 0])
    for text in loaded:
        await redis(["SCRIPT", "LOAD", text])
    assert await cached(redis, one_offs) == [0] * 13 + [1] * 17
    assert await cached(redis, loaded) == [0] * 28 + [1] * 52
    await redis("SCRIPT FLUSH", *(["SCRIPT", "LOAD", text] for text in loaded))
    assert await cached(redis, loaded) == [0] * 11 + [1] * 69
    assert await redis("EVAL return(5) 0", ["EVALSHA", script_sha(b"return(5)"), 0]) == [5, 5]


# --- limits and memory --------------------------------------------------------------------------------


async def test_what_is_too_large_gets_an_error_changes_nothing_and_keeps_the_connection(served, redis):
    for command, error in [
        (["SET", "", "v"], "at least one byte"),
        (["SET", "k" * 16385, "v"], "the limit is 16384"),
        *((["SET", "a", bytes(size)], f"than {MIB} bytes (--value-max)") for size in (MIB + 1, 2 * MIB, 12 * MIB)),
        (["MSET", *["a", bytes(MIB)] * 32], "the command is larger"),
        (["MSET", "a", "1", "b", bytes(MIB + 1)], "value too large"),
        (["MSET", "a", "1", "k" * 16385, "2"], "key too long"),
    ]:
        assert error in await redis(command)
    assert await redis("DBSIZE") == 0
    assert served.admission.bodies.used_bytes == 0


async def test_commands_on_thousands_of_keys_are_complete(redis):
    names = [b"%d" % number for number in range(1500)]
    assert await redis(["MSET", *(word for name in names for word in (name, name))]) == "+OK"
    assert await redis(["MGET", *names, "none"]) == [*names, "$-1"]
    assert await redis(["DEL", *names, *names]) == len(names)


async def test_the_limit_of_a_reply_does_not_apply_to_values_that_it_leaves_out(served, redis, monkeypatch):
    served.api.bulk.values_bytes_max = 3 * MIB
    for module in ("batch", "resp.run.fan_out"):
        monkeypatch.setattr(f"zephyr.api.{module}.VALUES_BYTES_MAX", 2 * MIB)
    await redis(*(["SET", name, bytes(MIB)] for name in "abcde"))
    assert await redis("EXISTS a b c d e") == 5
    assert "the replies exceed" in await redis("MGET a b c d e")


@on_both_loops
async def test_a_client_may_send_its_whole_pipeline_before_it_reads():
    async with serving() as served:
        redis, values = await served.connect(64 << 10), [b"%50000d" % number for number in range(100)]
        await until(lambda: served.api.listener.open)
        [connection] = served.api.listener.open
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, 64 << 10)
        redis.send(*(["GETSET", "a", value] for value in values))
        await asyncio.wait_for(redis.writer.drain(), WAIT_MAX_S)
        assert served.admission.bodies.used_bytes > MIB
        assert await redis.read(100) == ["$-1", *values[:-1]]
        await until(lambda: served.admission.bodies.used_bytes + served.admission.responses.used_bytes == 0)


async def test_a_client_that_does_not_read_starts_no_more_commands_and_is_dropped():
    async with serving(QUICK) as served:
        redis = await served.connect(4096)
        await redis(["SETRANGE", "a", MIB - 1, "x"])
        redis.send(*["GET a"] * 500)
        await until(lambda: 'cause="slow-reader"' in served.metrics())
        assert len(served.asked) < 50
        await until(lambda: served.admission.responses.used_bytes == 0)


async def test_a_large_value_waits_for_memory_and_a_length_alone_reserves_none(served, redis):
    data, other, bodies = packed(["SET", "a", bytes(MIB)]), await served.connect(), served.admission.bodies
    redis.writer.write(data[:100])
    assert await other("PING") == "+PONG"
    assert bodies.used_bytes == 0
    fill(bodies)
    redis.writer.write(data[100:])
    await until(lambda: bodies.waiting)
    assert await other("STRLEN a") == 0
    empty(bodies)
    assert (await redis.read(), await other("STRLEN a")) == ("+OK", MIB)


async def test_without_memory_a_large_command_or_transaction_is_refused_whole():
    async with serving(request_timeout=0.01) as served:
        redis = await served.connect()
        fill(served.admission.bodies)
        assert "nothing was applied" in await redis(["SET", "a", bytes(MIB)])
        assert (await redis("MULTI", *[["SET", "a", bytes(1000)]] * 100, "EXEC"))[-1].startswith("-EXECABORT")
        assert (await redis("PING"), served.asked) == ("+PONG", [])


# --- the end of a connection --------------------------------------------------------------------------


@pytest.mark.parametrize("start", [b"POST / HTTP/1.1\r\nHost: h", b"GET /kv/a HTTP/1.1", b"Host: h", b"*1\r\n$1\r\nab"])
async def test_http_and_malformed_data_close_the_connection_before_any_later_command(served, redis, start):
    redis.writer.write(b"PING\r\n" + start + b"\r\n\r\nSET a 1\r\n")
    assert (await redis.ended()).startswith(b"+PONG\r\n-ERR Protocol error")
    assert not served.asked


@on_both_loops
async def test_commands_before_a_half_close_or_quit_are_served():
    async with serving() as served:
        first, second = await served.connect(), await served.connect()
        first.send(*["INCR a"] * 200, "MGET a b")
        first.writer.write_eof()
        assert (await first.ended()).endswith(b":200\r\n*2\r\n$3\r\n200\r\n$-1\r\n")
        second.send("INCR a", "QUIT", "INCR a")
        assert await second.ended() == b":201\r\n+OK\r\n"


async def test_an_unfinished_command_times_out_and_an_idle_client_does_not():
    async with serving(QUICK) as served:
        idle, silent = await served.connect(), await served.connect()
        await idle("PING")
        for _ in range(2):
            slow = await served.connect()
            slow.writer.write(b"*2\r\n$3\r\nGET")
            assert await slow.ended() == b""
        assert await idle("PING") == await silent("PING") == "+PONG"


async def test_a_lost_connection_leaves_nothing_behind(served, redis):
    served.holding = {b"a"}
    redis.send(["MSET", "a", bytes(MIB), "b", "1"], "SET c 1")
    await until(lambda: served.asked)
    [connection] = served.api.listener.open
    connection.transport.abort()
    await until(lambda: not (served.api.sessions or served.api.listener.tasks or served.admission.bodies.used_bytes))
    served.release()
    assert await (await served.connect())("EXISTS c") == 0
