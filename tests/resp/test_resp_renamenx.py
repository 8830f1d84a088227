"""RENAMENX on a connection. The recording has its replies, and `tests/simulation/updates/test_moves.py` its races."""

import pytest

from tests.support.resp.tracking_wire import tracking
from tests.support.waiting import until


async def test_it_moves_the_value_and_the_ttl_within_the_selected_database(served, redis):
    await redis("SET b other", "SELECT 3", "SET a 1 EXAT 4102444800")
    assert await redis("RENAMENX a b", "EXISTS a", "GET b", "EXPIRETIME b") == [1, 0, b"1", 4102444800]
    assert await redis("SELECT 0", "GET b") == ["+OK", b"other"]
    assert 'split_commands_total{command="renamenx"} 1' in served.metrics()


async def test_an_invalid_new_name_leaves_the_old_key(redis):
    _, refusal, value = await redis("SET a 1", ["RENAMENX", "a", "x" * 16385], "GET a")
    assert (refusal[:4], "unknown" in refusal, value) == ("-ERR", False, b"1")


async def test_a_script_cannot_call_it(redis):
    await redis("SET a 1")
    assert (await redis(["EVAL", "return redis.call('renamenx', KEYS[1], 'b')", 1, "a"])).startswith("-ERR")
    assert await redis("MGET a b") == [b"1", "$-1"]


async def test_both_keys_stay_if_others_write_both_meanwhile(served, redis):
    other = await served.connect()
    await redis("SET a 1")
    served.holding = {b"b"}
    redis.send("RENAMENX a b")
    await until(served.held)
    await other("INCR a")
    served.release_one(b"b")
    await until(served.held)
    served.holding = set()
    await other("SET b theirs")
    served.release()
    assert (await redis.read()).startswith("-ERR outcome unknown")
    assert await redis("MGET a b") == [b"2", b"theirs"]


@pytest.mark.parametrize(("options", "told"), [("", [b"a", b"b"]), ("NOLOOP", [])])
async def test_only_a_move_invalidates_its_keys(served, options, told):
    client = await tracking(served, options)
    await client("MSET a 1 c 1", "MGET a b c")
    assert (await client("RENAMENX a c"), await client.told()) == (0, [])
    assert (await client("RENAMENX a b"), sorted(await client.told())) == (1, told)
