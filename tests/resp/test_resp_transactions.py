"""Long transactions, such as the default pipelines of redis-py."""

import re

import pytest

from tests.support.manual import section
from tests.support.resp.wire import serving
from tests.support.waiting import until
from tools.sweep.between import SPLITTING, transactions
from tools.sweep.data import KEY
from tools.sweep.shapes import OF_THE_CONNECTION, SHAPES
from zephyr.api.admission.queues import InFlightLimit
from zephyr.api.resp.run import fan_out, parts
from zephyr.api.resp.run.table import TABLE

MIB = 1 << 20


@pytest.fixture
async def served(monkeypatch):
    monkeypatch.setattr(parts, "PART_COMMANDS_USUAL", 2)
    async with serving(memory=64 * MIB) as served:
        yield served


async def begin(served, *commands):
    """Send a transaction and a PING, and read up to the first reply inside that of EXEC."""
    redis = await served.connect()
    await redis("MULTI", *commands)
    redis.send("EXEC", "PING")
    await until(lambda: redis.reader._buffer)
    assert await redis.reader.readline() == b"*%d\r\n" % len(commands)
    return redis


async def test_a_transaction_and_its_reply_may_be_larger_than_one_command(served, monkeypatch):
    redis, value = await served.connect(), bytes(MIB)
    assert (await redis("MULTI", *(["SET", name, value] for name in range(20)), "EXEC"))[-1] == ["+OK"] * 20
    monkeypatch.setattr(fan_out, "VALUES_BYTES_MAX", 2 * MIB)
    served.api.bulk.values_bytes_max = 3 * MIB
    assert (await redis("MULTI", *(["GET", name] for name in range(16, 20)), "EXEC"))[-1] == [value] * 4
    await until(lambda: served.admission.bodies.used_bytes + served.admission.responses.used_bytes == 0)
    for line in ('zephyr_redis_commands_total{command="exec"} 2', 'split_commands_total{command="exec"} 2'):
        assert line in served.metrics()


@pytest.mark.parametrize("names", [range(33), [*range(10), 0]], ids=["whole", "part"])
async def test_a_transaction_beyond_a_limit_changes_nothing_and_says_what_to_do(served, names):
    redis = await served.connect()
    *_, reply = await redis("MULTI", *(["SET", name, bytes(MIB)] for name in names), "EXEC")
    assert reply.startswith("-EXECABORT")
    assert "without MULTI" in reply
    assert (await redis("PING"), served.asked, served.admission.bodies.used_bytes) == ("+PONG", [], 0)


@pytest.mark.parametrize("again", ["INCR a", "MSET x 1 a 2", "DEL x a", "EVAL return 1 a"])
async def test_early_replies_do_not_wait_for_the_end_and_each_key_still_has_one_block(served, again):
    served.holding = {b"z"}
    redis = await begin(served, "INCR a", "INCR b", "INCR c", again, "INCR b", "SELECT 0", "INCR z")
    assert (await redis.read(5))[-1] == 2
    await until(lambda: b"z" in served.asked)
    served.release()
    assert await redis.read(3) == ["+OK", 1, "+PONG"]
    assert len(served.asked) == len({*served.asked})


async def test_a_transaction_that_has_begun_is_not_shed_as_a_new_command(monkeypatch):
    monkeypatch.setattr(parts, "PART_COMMANDS_USUAL", 1)
    async with serving(request_timeout=0.3) as served:
        served.holding = {b"b"}
        redis = await begin(served, "PING", "INCR b", "ECHO last")
        await until(lambda: served.asked)
        served.admission.light.window = InFlightLimit(0, 0, float("inf"))
        served.release()
        assert await redis.read(4) == ["+PONG", 1, b"last", "+PONG"]


async def test_replies_stay_in_step_after_a_bug_in_a_later_part(served, monkeypatch):
    monkeypatch.setattr(fan_out, "command_request", None)
    redis = await begin(served, "ECHO 1", "ECHO 2", "INCR a", "INCR b", "ECHO 3")
    failed = "-ERR outcome unknown: the node failed; see its log"
    assert await redis.read(6) == [b"1", b"2", failed, failed, b"3", "+PONG"]


@pytest.mark.smoke
async def test_only_the_commands_that_the_table_and_the_manual_name_split_the_commands_on_a_key(served, monkeypatch):
    monkeypatch.setattr(parts, "PART_COMMANDS_USUAL", 1)
    redis, found = await served.connect(), set()
    for name in {*SHAPES} - OF_THE_CONNECTION:
        for counter, commands in transactions(name):
            await redis("SELECT 0", ["SET", KEY, 1])
            served.asked.clear()
            await redis(*commands)
            found |= {name} if served.asked.count(counter) > 1 else set()
    assert found == SPLITTING == {spec.name for spec in TABLE.values() if spec.splits}
    listed = section("docs/internals/exceptions.md", "Commands that divide a transaction")
    assert {name.lower() for name in re.findall("`([A-Z]+)`", listed)} == SPLITTING


@pytest.mark.parametrize("keys", [["a", "b"], []])
@pytest.mark.parametrize(
    "text", ["redis.call('get', 'a')", "if redis.call('del', 'a') == 1 then redis.call('del', 'b') end"]
)
async def test_a_script_that_is_refused_splits_nothing(served, keys, text):
    redis = await served.connect()
    first, refusal, second = (await redis("MULTI", "INCR n", ["EVAL", text, len(keys), *keys], "INCR n", "EXEC"))[-1]
    assert (first, second, "only one key" in refusal, served.asked) == (1, 2, True, [b"n"])


@pytest.mark.parametrize("other", ["{n}b", "b"])
async def test_a_script_that_sends_no_command_splits_nothing(served, other):
    redis = await served.connect()
    script = ["EVAL", "if ARGV[1] == '0' then return 0 end return redis.call('del', KEYS[1])", 2, "n", other, 0]
    assert ((await redis("MULTI", "INCR n", script, "INCR n", "EXEC"))[-1], served.asked) == ([1, 0, 2], [b"n"])
    assert (await redis("WATCH n", "MULTI", "INCR n", script, "EXEC"))[-1] == [3, 0]


async def test_a_watched_transaction_may_have_any_command_that_does_not_split(served):
    redis = await served.connect()
    *_, replies = await redis("WATCH n", "MULTI", "INCR n", "OBJECT ENCODING n", "PUBSUB NUMPAT", "EXEC")
    assert replies == [1, b"raw", 0]
