"""A refusal names database 16 exactly if the request runs there."""

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.resp.wire import serving
from zephyr.telemetry.error_stats import DETAIL_CHARACTERS_MAX


def script(text, keys):
    return [["EVAL", text, len(keys.split()), *keys.split()]]


def watched(keys, *commands):
    return [f"WATCH {keys}", "MULTI", *commands, "EXEC"]


RUNS_THERE = [
    script("local n = redis.call('INCR', KEYS[1]) return {n, redis.call('EXISTS', KEYS[2])}", "{t}:count {t}:banned"),
    script("return redis.call('ZADD', KEYS[1] .. ':holders', 1, 'a')", "{t}"),
    script("if redis.call('exists', KEYS[1]) == 1 then return redis.call('incr', '{t}other') end", "{t}full"),
    script("redis.call('del', '{t}b') return redis.call('incr', KEYS[1])", "{t}a"),
    script("redis.call('del', KEYS[2]) return redis.call('incr', KEYS[1])", "{t}a {t}b"),
    script("return redis.call('zinterstore', KEYS[1], 1, KEYS[1])", "{t}a"),
    ["MULTI", *script("return redis.call('incr', KEYS[2])", "{t}a {t}b"), "EXEC"],
    ["MSETNX {t}a 1 {t}b 1"],
    watched("{t}a {t}b", "INCR {t}a"),
    watched("{t}a", "MSET {t}a 1 {t}b 1"),
    watched("{t}full", "RENAME {t}full {t}b"),
]
FAILS_THERE_TOO = [
    script("redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", "{t}a t"),
    script("redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", "{t}a {u}a"),
    script("return redis.call('INCR', KEYS[1] .. ':b')", "a"),
    script("return redis.call('INCR', 'other')", "{t}a {t}b"),
    script("redis.call('INCR', KEYS[2]) return redis.call('INCR', 'other')", "{t}a {t}b"),
    script("if redis.call('exists', KEYS[1]) == 1 then return redis.call('incr', 'other') end", "{t}full {t}b"),
    script("redis.call('del', '{t}b') return redis.call('incr', 'other')", "{t}a"),
    script("return redis.call('smove', KEYS[1], KEYS[2], 'm')", "{t}a {t}b"),
    script("return redis.call('setrange', KEYS[1], 2000000, 'x')", "{t}a"),
    ["MSETNX {t}a 1 {u}b 1"],
    ["RPOPLPUSH {t}a {t}b"],
    watched("{t}a b", "INCR {t}a"),
    watched("{t}a", "INCR {t}b", "INCR b"),
    watched("{t}a", "INCR {t}b", "DBSIZE"),
    watched("{t}a", "SELECT 2", "INCR {t}b"),
    watched("{t}full", "COPY {t}full {t}b DB 2"),
    watched("{t}a", "INCR {t}b", *script("return redis.call('incr', KEYS[2])", "{t}a b")),
]


async def last_reply(redis, commands):
    return repr((await redis("SET {t}full 1", *commands))[-1])


@pytest.mark.parametrize("commands", RUNS_THERE + FAILS_THERE_TOO, ids=lambda commands: str(commands)[:90])
async def test_a_refusal_names_database_16_exactly_if_the_request_runs_there(redis, commands):
    here = await last_reply(redis, commands)
    await redis("SELECT 16")
    there = await last_reply(redis, commands)
    is_refused = [code in reply for reply in (here, there) for code in ("-ERR", "-CROSSSLOT", "-EXECABORT")]
    runs = commands in RUNS_THERE
    assert (any(is_refused[:3]), any(is_refused[3:])) == (True, not runs), (here, there)
    assert ("database 16" in here[:DETAIL_CHARACTERS_MAX], "database 16" in there) == (runs, False), here


@pytest.mark.parametrize("obstacle", ["cluster port", "cluster version"])
async def test_no_refusal_names_database_16_where_the_client_cannot_select_it(obstacle):
    async with serving(redis_cluster="on" if obstacle == "cluster port" else "off") as served:
        redis = await served.connect()
        if obstacle == "cluster version":
            pin_cluster_version(served.node, 8)
        replies = [await last_reply(redis, commands) for commands in RUNS_THERE]
        await last_reply(redis, script("redis.pcall('incr', '{t}b')", "{t}a"))
        assert [reply for reply in replies if "database 16" in reply or "-E" not in reply] == []
        assert [row for row in error_rows(served) if "database 16" in row] == []


async def test_debug_shows_the_advice_that_a_script_has_ignored(served, redis):
    assert await redis(*script("redis.pcall('incr', '{t}b') return 1", "{t}a")) == 1
    assert ["database 16" in row for row in error_rows(served)] == [True]


def error_rows(served):
    return [row.detail for row in served.api.commands.counts.error_stats.rows()]
