"""MSET, MGET and transactions within limits that follow `--memory`."""

import asyncio
import socket
from math import inf
from random import Random

import pytest

from tests.support.resp.wire import packed, serving
from tests.support.short_memory import empty, fill
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.api.admission.queues import InFlightLimit
from zephyr.protocol.model import Failure, WriteRequest
from zephyr.resources.limits import MIB

VALUE = bytes(MIB)


def mset(names, value=VALUE):
    return ["MSET", *(word for name in names for word in (name, value))]


def set_many(names, value=VALUE):
    """Return what Django sends."""
    return ["MULTI", mset(names, value), *(["EXPIRE", name, 300] for name in names), "EXEC"]


@pytest.fixture
def short_steps(monkeypatch):
    """Let a few keys take the paths of thousands."""
    for name, value in {
        "queued.WORDS_PER_STEP": 4,
        "run.plan.WORDS_PER_STEP": 4,
        "run.results.SHARES_PER_STEP": 3,
        "run.fan_out.KEYS_AT_ONCE_MAX": 4,
        "run.parts.PART_COMMANDS_USUAL": 2,
        "run.transactions.KEYS_AT_ONCE_MAX": 4,
        "run.transactions.PIECE_ITEMS_MAX": 4,
        "run.transactions.SHORT_BYTES_MAX": 0,
        "window.SHARING_MAX": 2,
    }.items():
        monkeypatch.setattr(f"zephyr.api.resp.{name}", value)


async def test_a_node_with_more_memory_takes_larger_commands_transactions_and_replies():
    async with serving(memory=280 * MIB) as served:
        redis, names = await served.connect(), range(34)
        assert await redis(mset(names)) == "+OK"
        assert (await redis(*set_many(names)))[-1] == ["+OK", *[1] * 34]
        assert (await redis(["MGET", *names])).count(VALUE) == 34
        *_, (first, values) = await redis("MULTI", "GET 0", ["MGET", *names[1:]], "EXEC")
        assert [first, *values].count(VALUE) == 34
        *_, replies = await redis("MULTI", *(f"GETRANGE {name} 0 -1" for name in names), "EXEC")
        assert f"the replies exceed {17 * MIB} bytes" in replies[-1]
        await until(lambda: not served.admission.ledger.in_use())


async def test_an_mset_beyond_the_limit_applies_nothing_and_names_the_limit_and_the_remedy():
    async with serving(memory=80 * MIB) as served:
        redis = await served.connect()
        error = f"-ERR the command is larger than {10 * MIB} bytes (see --memory); send fewer keys at a time"
        assert await redis(mset(range(10))) == error
        replies = await redis(*set_many(range(10)))
        assert (replies[1], replies[-1][:10], served.asked) == (error, "-EXECABORT", [])


@pytest.mark.parametrize(
    ("limit", "commands"),
    [
        ("step", [["MGET", *range(20)]]),
        ("step", set_many(range(4), "v")),
        ("transaction", ["MULTI", *(f"SET {name} v" for name in range(7)), "EXEC"]),
    ],
)
async def test_arguments_are_limited_too_but_only_beyond_the_fixed_size(served, limit, commands):
    bound = getattr(served.api.bulk, limit)
    bound.words_max = 20
    assert isinstance((await (await served.connect())("PING", *commands))[-1], list)
    served.api.command_bytes_max = bound.fixed_bytes = 1000
    redis, served.asked = await served.connect(), []
    assert " 20 arguments (see --memory); send fewer" in (await redis("PING", *commands))[-1]
    assert served.asked == []
    bound.words_max = 21
    assert isinstance((await redis("PING", *commands))[-1], list)


@pytest.mark.parametrize("start", [("WATCH a", "MULTI"), ("MULTI", "PUBLISH news x"), ("MULTI", "EVAL return 1 a")])
async def test_watch_scripts_and_messages_keep_the_fixed_limit(served, redis, start):
    served.api.command_bytes_max = 1000
    *_, error, count = await redis(*start, *["INCR a"] * 10, "EXEC", "EXISTS a")
    assert ("1000 bytes, the limit with WATCH" in error, count) == (True, 0)


async def test_the_reads_of_one_key_keep_the_fixed_limit(served, redis):
    served.api.command_bytes_max = 1000
    *_, replies = await redis("MULTI", *["SISMEMBER a b"] * 10, "EXEC")
    assert ("commands for one key exceed 1000 bytes" in replies[0], served.asked) == (True, [])


@pytest.mark.parametrize("count", [1000, 3000])
@pytest.mark.parametrize("is_queued", [False, True])
async def test_an_mget_stops_reading_once_its_reply_is_too_large(count, is_queued):
    async with serving(memory=64 * MIB) as served:
        redis, mget = await served.connect(), ["MGET", *range(count)]
        await redis(*(["SET", name, VALUE] for name in range(18)))
        error = (await redis("MULTI", mget, "EXEC"))[-1][0] if is_queued else await redis(mget)
        assert len(served.asked) <= 18 + 128
        assert error.endswith(f"exceed {17 * MIB} bytes (see --memory); read fewer keys at a time")
        await until(lambda: not served.admission.ledger.in_use())


async def test_a_client_may_send_the_largest_transaction_before_it_reads():
    async with serving(memory=512 * MIB) as served:
        redis = await served.connect(64 << 10)
        await redis("PING")
        for connection in served.api.listener.open:
            for option in socket.SO_SNDBUF, socket.SO_RCVBUF:
                connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, 64 << 10)
        redis.send(["ECHO", VALUE], "MULTI")  # Its reply fills the socket, as many QUEUED would.
        async with asyncio.timeout(WAIT_MAX_S):
            for name in range(40):
                redis.send(["SET", name, VALUE])
                await redis.writer.drain()
        redis.send("EXEC")
        assert (await redis.read(43))[-1] == ["+OK"] * 40


@pytest.mark.usefixtures("short_steps")
async def test_keys_run_before_the_later_commands_of_their_part_are_planned(served, redis):
    served.holding = {b"0"}
    redis.send(*set_many(range(20), "v"))
    await until(served.held)
    assert (len(served.asked), served.api.statistics.of("expire").replies) == (4, 4)
    served.release()
    assert ((await redis.read(23))[-1], len(served.asked)) == (["+OK", *[1] * 20], 20)


@pytest.mark.usefixtures("short_steps")
async def test_keys_that_fail_early_leave_the_others_their_commands(served, redis):
    served.failing = {b"%d" % name: Failure.UNAVAILABLE for name in range(4)}
    *_, replies = await redis(*set_many(range(20), "v"))
    assert ("unknown: 4 of 20 keys failed" in replies[0], replies[5:]) == (True, [1] * 16)


@pytest.mark.usefixtures("short_steps")
async def test_a_long_mset_checks_all_keys_first_and_writes_each_once(served, redis):
    assert "at least one byte" in await redis(mset([*range(20), ""], "v"))
    assert await redis([*mset(range(20), "old"), 0, "new"]) == "+OK"
    assert (len(served.asked), await redis("GET 0")) == (20, b"new")


@pytest.mark.usefixtures("short_steps")
@pytest.mark.parametrize("seed", range(12))
async def test_any_transaction_replies_like_its_commands_alone_with_one_request_for_each_key(served, redis, seed):
    rng, commands = Random(seed), []
    for number in range(30):
        names = [number * (seed % 4) + rng.randrange(12) for _ in range(rng.choice([1, 2, 9]))]
        on_one = [["INCR", names[0]], ["EXPIRE", names[0], rng.choice([0, 300])], ["PERSIST", names[0]]]
        rare = [["SELECT", rng.randrange(2)], ["EVAL", "return redis.call('incr', KEYS[1])", 1, names[0]]]
        commands.append(
            rng.choice([mset(names, number), ["MGET", *names], ["DEL", *names], *on_one, *rare[: seed % 3]])
        )
    *_, replies = await redis("MULTI", *commands, "EXEC")
    assert len(served.asked) == len({*served.asked})
    alone = [["SELECT", 2 + words[1]] if words[0] == "SELECT" else words for words in commands]
    assert (await redis("SELECT 2", *alone))[1:] == replies


@pytest.mark.parametrize("time", ["300", "0", "-1", "soon", "300 XX", str(1 << 62)])
async def test_mset_and_expire_are_one_plain_write_if_the_ttl_is_plain(served, redis, time):
    commands = ["MSET a new", f"EXPIRE a {time}"]
    expected = (await redis("SADD a old", *commands, "GET a", "PERSIST a", "DEL a", "SADD a old"))[1:5]
    served.holding = {b"a"}
    redis.send("MULTI", *commands, "EXEC", "GET a", "PERSIST a")
    await until(served.held)
    assert isinstance(served._held[0][0], WriteRequest) == (time == "300")
    served.release()
    *_, replies, value, had_ttl = await redis.read(6)
    assert [*replies, value, had_ttl] == expected


async def read_ahead(served, *commands):
    """Send commands behind one that is held, and let the node read them all. Return the client and its connection."""
    redis, served.holding = await served.connect(), {b"held"}
    redis.send("GET held")
    await until(served.held)
    [connection], data = served.api.listener.open, b"".join(map(packed, commands))
    for start in range(0, len(data), 16_000):
        connection.data_received(data[start : start + 16_000])
    return redis, connection


async def test_a_transaction_waits_for_its_memory_even_if_its_input_never_runs_dry(served):
    bodies = served.admission.bodies
    redis, connection = await read_ahead(served, "MULTI", *[["SET", "a", bytes(5000)]] * 40, "EXEC")
    fill(bodies)
    served.release()
    await until(lambda: bodies.waiting or b"a" in served.asked)
    assert (bodies.waiting, connection.kept_bytes() < 50_000) == (1, True)
    empty(bodies)
    assert (await redis.read(43))[-1] == ["+OK"] * 40
    await until(lambda: not bodies.used_bytes)


async def test_a_long_command_that_was_read_ahead_is_parsed_within_the_slices_of_a_gate(served):
    redis, connection = await read_ahead(served, mset(range(100), bytes(5000)))
    gate = served.admission.light
    usual, gate.window = gate.window, InFlightLimit(0, 0, inf)
    served.release()
    await until(lambda: gate.waiting)
    assert connection.ahead_bytes > 400_000
    gate.window = usual
    assert await redis.read(2) == ["$-1", "+OK"]


@pytest.mark.usefixtures("short_steps")
@pytest.mark.parametrize("end", ["DISCARD", "RESET", "QUIT", "NONSENSE", "EXEC now", "EXEC"])
async def test_a_long_transaction_that_does_not_run_is_freed_over_several_turns(served, redis, end):
    served.api.bulk.step.bytes_max = 1
    await redis("MULTI", *(f"INCR {name}" for name in range(400)))
    [session] = served.api.sessions.values()
    commands, lengths = session.multi.transaction.commands, set()
    redis.send(end)
    redis.writer.write_eof()
    async with asyncio.timeout(WAIT_MAX_S):
        while len(commands) > 4:
            lengths.add(len(commands))
            await asyncio.sleep(0)
    assert len(lengths) > 50


@pytest.mark.usefixtures("short_steps")
async def test_so_are_the_later_parts_of_a_transaction_whose_connection_ends(served, redis):
    await redis("MULTI", *(f"INCR {name}" for name in range(600)))
    [session], served.holding = served.api.sessions.values(), {b"0"}
    commands, lengths = session.multi.transaction.commands, set()
    redis.send("EXEC")
    await until(served.held)
    session.link.abort("killed")
    async with asyncio.timeout(WAIT_MAX_S):
        while len(commands):
            lengths.add(len(commands))
            await asyncio.sleep(0)
    assert len(lengths) > 50
