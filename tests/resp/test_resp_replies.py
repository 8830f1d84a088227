"""The size of replies: their limit, and their share of the `responses` budget."""

import pytest

from tests.support.resp.wire import serving
from tests.support.short_memory import empty, fill, limit
from tests.support.waiting import NEVER_S, until
from zephyr.system.clock import monotonic_s

VALUE = bytes(100_000)
TAKE = "local value = redis.call('get', KEYS[1]) redis.call('del', KEYS[1]) return value"
LARGE = {
    "GETEX": (["GETEX a EX 600"], VALUE),
    "GETDEL": (["GETDEL a"], VALUE),
    "GETSET": (["GETSET a new"], VALUE),
    "SET GET": (["SET a new GET"], VALUE),
    "script": ([["EVAL", TAKE, 1, "a"]], VALUE),
    "script without a key": ([["EVAL", "return ('\\0'):rep(1e5)", 0]], VALUE),
    "transaction": (["MULTI", "APPEND a x", "GETDEL a", "EXEC"], [100_001, VALUE + b"x"]),
    "MGET of a small key": ([["MGET", *["small"] * 100]], [bytes(1000)] * 100),
    "HMGET of a small field": ([["HMGET", "hash", *["f"] * 100]], [bytes(1000)] * 100),
    "HRANDFIELD with repetitions": (["HRANDFIELD hash -100 WITHVALUES"], [b"f", bytes(1000)] * 100),
}
"""Commands, and the last reply."""


@pytest.fixture
async def redis(served):
    redis = await served.connect()
    await redis(["SET", "a", VALUE], ["SET", "small", bytes(1000)], ["HSET", "hash", "f", bytes(1000)])
    return redis


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("case", LARGE)
async def test_a_large_reply_waits_for_room_and_its_command_takes_effect_once(served, redis, case, is_remote):
    (commands, reply), budget, other = LARGE[case], served.admission.responses, await served.connect()
    fill(budget)
    served.holding = {b"a"} if is_remote else set()
    served.asked.clear()
    redis.send(*commands)
    await until(lambda: served.asked or budget.waiting)
    served.release()
    await until(lambda: budget.waiting)
    assert await other("STRLEN small", "DBSIZE") == [1000, 3]
    empty(budget)
    assert (await redis.read(len(commands)))[-1] == reply
    await until(lambda: not budget.held)
    assert budget.used_bytes == 0


async def test_an_update_that_gets_no_room_is_refused_and_changes_nothing():
    async with serving(request_timeout=0.5) as served:
        redis = await served.connect()
        await redis(["SET", "a", VALUE])
        fill(served.admission.responses)
        assert (await redis("GETDEL a")).startswith("-TRYAGAIN overloaded")
        empty(served.admission.responses)
        assert await redis("GET a") == VALUE


async def test_an_update_that_waits_for_room_does_not_begin_after_a_pause(served, redis):
    budget = served.admission.responses
    fill(budget)
    redis.send("GETDEL a")
    await until(lambda: budget.waiting)
    for deadlines in (1, 3):
        served.api.commands.pauses.tick(monotonic_s() + deadlines * NEVER_S)
    empty(budget)
    assert "paused" in await redis.read()
    assert await (await served.connect())("GET a") == VALUE


@pytest.mark.parametrize("is_full", [False, True])
async def test_small_replies_neither_wait_nor_run_twice(served, redis, is_full):
    await redis(["SET", "b", bytes(400)])
    if is_full:
        fill(served.admission.responses)
    served.asked.clear()
    assert await redis(*["GETEX b EX 600"] * 200) == [bytes(400)] * 200
    assert len(served.asked) == 200


async def test_slow_readers_of_updates_hold_no_more_than_the_budget(served, redis):
    budget = served.admission.responses
    limit(budget, 1 << 20)
    await redis(["SET", "a", bytes(1_000_000)])
    for _ in range(6):
        (await served.connect(4096)).send(*["GETEX a EX 600"] * 32)
    await until(lambda: budget.waiting >= 4)
    unread = sum(connection.transport.get_write_buffer_size() for connection in served.api.listener.open)
    assert max(unread, budget.used_bytes) < 3 << 20


async def test_readers_that_stall_on_large_replies_leave_room_for_the_usual_ones(served, redis):
    budget = served.admission.responses
    limit(budget, budget.bytes_max)
    await redis(*(["SET", name, bytes(1_000_000)] for name in range(10)))
    for _ in range(3):
        (await served.connect(4096)).send(["MGET", *range(10)])
    await until(lambda: budget.waiting)
    assert len(await redis("GET 0")) == 1_000_000
    assert await redis("MGET a a") == [VALUE] * 2
    assert budget.waiting


async def test_a_large_reply_is_written_before_the_next_command_on_its_key_starts(served, redis):
    await redis(["SET", "a", bytes(300_000)])
    served.holding = {b"a"}
    served.asked.clear()
    redis.send("GETEX a EX 600", "STRLEN a", "APPEND a x", "GET a")
    await until(lambda: served.asked)
    served.release()
    served.holding = {b"a"}
    await until(lambda: len(served.asked) == 2)
    served.release()
    served.holding = {b"a"}
    assert await redis.read() == bytes(300_000), "it is written while the next command waits"
    served.release()
    assert await redis.read(3) == [300_000, 300_001, bytes(300_000) + b"x"]


async def test_a_transaction_keeps_no_replies_beyond_its_limit(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.fan_out.VALUES_BYTES_MAX", 1 << 20)
    await redis(*(["SET", name, bytes(900_000)] for name in "abcd"))
    replies = (await redis("MULTI", *(f"GETDEL {name}" for name in "abcd"), "EXEC"))[-1]
    assert replies[:2] == [bytes(900_000)] * 2
    assert all(reply.startswith("-ERR the command ran") for reply in replies[2:])
    assert await redis("EXISTS a b c d") == 0


async def test_reads_that_repeat_a_key_may_fill_a_whole_reply(redis):
    assert await redis(["MGET", *["a"] * 60]) == [VALUE] * 60
    assert (await redis("MULTI", *["GET a"] * 60, "EXEC"))[-1] == [VALUE] * 60
    assert (await redis("WATCH a", "MULTI", *["GET a"] * 60, "EXEC"))[-1] == [VALUE] * 60
    assert str(17 << 20) in await redis(["MGET", *["a"] * 200])
    assert await redis(["MSET", *["a", VALUE] * 20, "a", "last"], "GET a") == ["+OK", b"last"]


@pytest.mark.parametrize("change", ["SET a new", "DEL a", "EXPIRE a 600"])
async def test_a_transaction_that_only_reads_notices_a_change_of_its_watched_key(redis, change):
    assert (await redis("WATCH a", change, "MULTI", "STRLEN a", "EXEC"))[-1] == "*-1"
