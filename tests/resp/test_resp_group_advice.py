"""A refusal states the rule of groups exactly if a group would run the request. It shows a tag if the keys lack one."""

import pytest

from tests.support.resp.wire import serving
from zephyr.api.admin.client_stats import client_stats_fields
from zephyr.documents.info import NEEDS_GROUP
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
INCR_BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"
NEEDS_A_TAG = [
    script(INCR_BOTH, "<a <b"),
    script(INCR_BOTH, "<{u}a <{v}a"),
    script(INCR_BOTH, "{t}a <t"),
    script(INCR_BOTH, "<t {t}a"),
    script("local call = redis.call return call('INCR', KEYS[2])", "<a <b"),
    script("return redis.call('INCR', KEYS[1] .. ':b')", "<a"),
    script("return redis.call('INCR', '<other')", "{t}a {t}b"),
    script("redis.call('INCR', KEYS[2]) return redis.call('INCR', '<other')", "{t}a {t}b"),
    script("if redis.call('exists', KEYS[1]) == 1 then return redis.call('incr', '<other') end", "{t}full {t}b"),
    script("redis.call('del', '{t}b') return redis.call('incr', '<other')", "{t}a"),
    script("redis.call('del', KEYS[2]) return redis.call('incr', KEYS[1])", "<a <b"),
    ["MULTI", *script(INCR_BOTH, "<a <b"), "EXEC"],
    ["MSETNX {t}a 1 <{u}b 1"],
    watched("<chat <chat:messages", "HSET <chat f v", "RPUSH <chat:messages m"),
    watched("{t}a <b", "INCR {t}a"),
    watched("{t}a", "INCR {t}b", "INCR <b"),
    watched("{t}a", "INCR {t}b", *script("return redis.call('incr', KEYS[2])", "{t}a <b")),
]
"""They run once each `<` is replaced with the tag `{t}`."""
FAILS_THERE_TOO = [
    script("return redis.call('smove', KEYS[1], KEYS[2], 'm')", "{t}a {t}b"),
    script("return redis.call('xadd', KEYS[2], '*', 'a', 1)", "<a <b"),
    script("redis.call('incr', KEYS[1] .. 'b') return cmsgpack.pack(1)", "<a"),
    script("return redis.call('setrange', KEYS[1], 2000000, 'x')", "{t}a"),
    script("return redis.call('append', KEYS[1], ('x'):rep(2^20 - 1))", "{t}full"),
    script("return redis.call('incr', '<a')", ""),
    ["RPOPLPUSH {t}a {t}b"],
    watched("{t}a", "INCR {t}b", "DBSIZE"),
    watched("<a", *script("return redis.call('keys', '*')", "")),
    watched("{t}a", "SELECT 2", "INCR {t}b"),
    watched("{t}full", "COPY {t}full {t}b DB 2"),
]
EXAMPLE = "{user1}:a and {user1}:b"


def with_tag(commands, tag):
    return [with_tag(item, tag) if isinstance(item, list) else str(item).replace("<", tag) for item in commands]


async def last_reply(redis, commands, database=0, tag=""):
    return repr((await redis(["SELECT", database], "SET {t}full 10", *with_tag(commands, tag)))[-1])


def is_refused(reply):
    return any(code in reply for code in ("-ERR", "-CROSSSLOT", "-EXECABORT"))


def advice_in(reply):
    """Return whether `/debug` shows the whole rule, and an example of a tag."""
    shown = reply[:DETAIL_CHARACTERS_MAX]
    return "one hash tag" in shown and "database 16 (or any up to 31" in shown, EXAMPLE in shown


def name_of(commands):
    return str(commands)[:90]


@pytest.mark.parametrize("commands", RUNS_THERE, ids=name_of)
async def test_a_refusal_of_keys_with_one_tag_names_the_database(redis, commands):
    here, there = await last_reply(redis, commands), await last_reply(redis, commands, 16)
    assert (is_refused(here), advice_in(here), is_refused(there)) == (True, (True, False), False), (here, there)


@pytest.mark.parametrize("commands", NEEDS_A_TAG, ids=name_of)
async def test_a_refusal_of_other_keys_also_shows_a_tag(redis, commands):
    for database in (0, 16):
        reply = await last_reply(redis, commands, database)
        assert (is_refused(reply), advice_in(reply)) == (True, (True, True)), (database, reply)
    assert not is_refused(await last_reply(redis, commands, 16, "{t}"))


@pytest.mark.parametrize("commands", FAILS_THERE_TOO, ids=name_of)
async def test_a_refusal_that_no_group_mends_has_no_such_advice(redis, commands):
    for database, tag in ((0, ""), (16, ""), (16, "{t}")):
        reply = await last_reply(redis, commands, database, tag)
        assert (is_refused(reply), "database 16" in reply) == (True, False), (database, reply)


async def test_a_move_out_of_a_group_shows_a_tag_unless_it_leaves_the_database(redis):
    assert advice_in(await last_reply(redis, ["RENAME {t}full b"], 16)) == (True, True)
    assert advice_in(await last_reply(redis, ["COPY {t}full {t}b DB 2"], 16)) == (False, False)


async def test_a_cluster_client_learns_which_clients_can_select_the_database():
    async with serving(redis_cluster="on") as served:
        redis = await served.connect()
        for commands in RUNS_THERE:
            assert "cluster clients of Valkey" in await last_reply(redis, commands), commands
            assert not is_refused(await last_reply(redis, commands, 16)), commands


async def test_debug_shows_the_advice_that_a_script_has_tried_to_ignore(served, redis):
    assert "database 16" in await redis(*script("redis.pcall('incr', '{t}b') return 1", "{t}a"))
    assert ["database 16" in row for row in error_rows(served)] == [True]


@pytest.mark.parametrize("commands", [*RUNS_THERE, *NEEDS_A_TAG, *FAILS_THERE_TOO], ids=name_of)
async def test_the_diagnosis_learns_which_refusals_a_group_would_mend(served, redis, commands):
    await last_reply(redis, commands)
    rows = client_stats_fields(served.api.commands.counts.error_stats, served.api.commands.slow_log, 0)["troubles"]
    assert [row["summary"] == NEEDS_GROUP for row in rows] == [commands not in FAILS_THERE_TOO]


def error_rows(served):
    return [row.detail for row in served.api.commands.counts.error_stats.rows()]


@pytest.mark.parametrize(("database", "prefix"), [(0, ""), (0, "{t}"), (16, "")])
@pytest.mark.parametrize(
    "deletion", ["for _, key in ipairs(keys) do redis.call('DEL', key) end", 'redis.call("unlink", unpack(keys))']
)
async def test_a_script_that_deletes_the_keys_of_a_tag_is_not_sent_to_a_group(redis, database, prefix, deletion):
    tag, pages = f"{prefix}tag", [f"{prefix}page:{number}" for number in range(3)]
    await redis(f"SELECT {database}", ["SADD", tag, *pages], *[["SET", page, "x"] for page in pages])
    refusal = await redis(*script(f"local keys = redis.call('SMEMBERS', KEYS[1]) {deletion}", tag))
    assert ("with SMEMBERS, and send DEL" in refusal, "database 16" in refusal) == (True, False)
    assert await redis(["DEL", *await redis(["SMEMBERS", tag])]) == len(pages)
