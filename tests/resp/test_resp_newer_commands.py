"""List pops, and the commands from after Redis 7.0: their replies, and their refusals before cluster version 10."""

import gzip
import json
import os

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.resp.newer_commands import CHANGED, RECORDING, RUNS, described, program_of, record, replay
from tests.support.resp.one_key import KEY, OneKey
from tests.support.resp.wire import serving
from zephyr.protocol.versions import UPGRADE_ADVICE

PLACES = {"ordinary": (0, {}), "atomic": (16, {}), "large": (0, {"packed_max": 1})}
UNKNOWN = ["LPOP l", "RPOP l 2", "DELEX k", "DELEX k IFEQ v", "DELIFEQ k v", "HGETDEL h FIELDS 1 f"]
UNKNOWN_OPTIONS = [
    "SET k w IFEQ v", "SET k w PX 5000 ifne w", "HSCAN h 0 COUNT 5 NOVALUES", "ZRANK z m WITHSCORE",
    "ZREVRANK z m WITHSCORE",
]  # fmt: skip
FILLING = "RPUSH l a b", "SET k v", "HSET h f v", "ZADD z 1 m"
CALL = "return redis.call(unpack(ARGV))"


def recorded():
    return json.loads(gzip.decompress(RECORDING.read_bytes()))


async def check(place, theirs, *run):
    database, settings = PLACES[place]
    async with serving(**settings) as served:
        ours = await replay(await served.connect(), *run, database=database)
    for line, expected in zip(ours, theirs["lines"], strict=True):
        assert line == expected


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(("server", "protocol"), RUNS)
async def test_random_commands_get_the_recorded_replies(server, protocol, place):
    await check(place, recorded()[f"{server}-resp{protocol}"], server, protocol)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(10, 10 + int(os.environ.get("ZEPHYRCACHE_REDIS_SEEDS", "1"))))
@pytest.mark.parametrize(("server", "protocol"), RUNS)
async def test_other_seeds_get_the_replies_of_a_running_server(server, protocol, seed):
    if not program_of(server).exists():
        pytest.skip("needs the servers of .ci/newer-servers")
    theirs = await record(server, protocol, seed, 60)
    for place in PLACES:
        await check(place, theirs, server, protocol, seed, 60)


async def test_the_table_has_the_arity_flags_and_key_positions_of_the_newer_servers(redis):
    theirs = recorded()["valkey-resp2"]["table"] | recorded()["redis-resp2"]["table"]
    assert (await described(redis), theirs.keys()) == (theirs, CHANGED)


@pytest.mark.parametrize("command", UNKNOWN + UNKNOWN_OPTIONS)
async def test_before_version_10_a_refusal_has_the_words_that_libraries_fall_back_on(served, redis, command):
    await redis(*FILLING)
    pin_cluster_version(served.node, 9)
    words, served.asked = "-ERR unknown command" if command in UNKNOWN else "-ERR syntax error", []
    alone, _, queued, executed = await redis(command, "MULTI", command, "EXEC")
    assert (alone[: len(words)], UPGRADE_ADVICE in alone, queued, executed[:10]) == (words, True, alone, "-EXECABORT")
    assert served.asked == [], "an older owner would give no reason"

    scripted = await redis(["EVAL", CALL, 1, command.split()[1], *command.split()])
    assert scripted.startswith("-ERR Unknown Redis command" if command in UNKNOWN else words), scripted
    assert UPGRADE_ADVICE in scripted
    assert await redis("LLEN l", "GET k", "HLEN h") == [2, b"v", 1]

    pin_cluster_version(served.node, 10)
    assert not str(await redis(command)).startswith("-")


async def test_before_version_10_no_other_way_leads_to_a_newer_read(served, redis):
    await redis("HELLO 3", "CLIENT TRACKING ON", *FILLING)
    pin_cluster_version(served.node, 9)
    listing = "redis.call('keys', '*') return redis.call('zrank', 'z', 'm', 'withscore')"
    assert UPGRADE_ADVICE in await redis(["EVAL", listing, 0])
    assert UPGRADE_ADVICE in (await redis("MULTI", "PTTL z", "ZRANK z m WITHSCORE", "EXEC"))[2]


def test_before_version_10_an_owner_refuses_the_option_that_an_older_node_has_forwarded():
    key = OneKey(cluster_version=9)
    key(b"set", KEY, b"v")
    assert key(b"set", KEY, b"w", b"ifeq", b"v").text.startswith("ERR syntax error")
    assert key(b"get", KEY) == b"v"


async def test_version_9_keeps_what_it_has(served, redis):
    pin_cluster_version(served.node, 9)
    assert await redis("SET ifeq ifne NX", "HSET h novalues 1") == ["+OK", 1]
    assert await redis("HSCAN h 0 MATCH novalues") == [b"0", [b"novalues", b"1"]]
    await redis("SELECT 16", "RPUSH {t}l a")
    pop = ["EVAL", "return {redis.call('lpop', KEYS[1], 1)}", 1, "{t}l"]
    assert await redis(pop, pop) == [[[b"a"]], ["$-1"]]


@pytest.mark.parametrize(
    ("call", "is_caught"),
    [
        ("redis.call('lpop', KEYS[1])", False),
        ("redis.call('delifeq', KEYS[1], 1)", True),
        ("redis.call('set', KEYS[1], 1, 'ifeq', 1)", True),
        ("server.call('ping')", True),
    ],
)
def test_before_version_10_pcall_catches_what_it_catches_at_an_older_owner(call, is_caught):
    key = OneKey(cluster_version=9)
    assert (key(b"eval", f"return pcall(function() {call} end) or 0".encode(), b"1", KEY) == 0) == is_caught
    assert UPGRADE_ADVICE in key(b"eval", call.encode(), b"1", KEY).text


async def test_a_script_that_calls_server_may_remove_several_keys(redis):
    await redis("MSET a 1 b 1")
    assert await redis(["EVAL", "return server.call('del', KEYS[1]) + server.call('del', 'b')", 1, "a"]) == 2


@pytest.mark.parametrize("command", [[b"delifeq", KEY, b"v"], [b"delex", KEY, b"ifne", b"v"], [b"rpop", KEY]])
def test_a_removal_that_finds_nothing_writes_a_tombstone(command):
    key = OneKey()
    key(*command)
    assert key.record


@pytest.mark.parametrize(
    "command",
    [
        "SET k v IFDEQ 0123456789abcdef",
        "DELEX k IFDNE 0123456789abcdef",
        "ZSCAN z 0 NOSCORES",
        "CLIENT KILL MAXAGE 5",
        "CLIENT LIST USER default",
        ["EVAL", CALL, 1, "{t}z", "ZINTERSTORE", "{t}z", 1, "{t}z", "AGGREGATE", "COUNT"],
    ],
)
async def test_a_newer_option_that_is_missing_gets_a_syntax_error_with_its_reason(redis, command):
    await redis("SELECT 16", *FILLING)
    assert (await redis(command)).startswith("-ERR syntax error (ZephyrCache ")
