"""List pops, and the commands from after Redis 7.0."""

import gzip
import json
import os

import pytest

from tests.support.resp.newer_commands import CHANGED, RECORDING, RUNS, described, program_of, record, replay
from tests.support.resp.one_key import KEY, OneKey
from tests.support.resp.wire import serving

PLACES = {"ordinary": (0, {}), "atomic": (16, {}), "large": (0, {"packed_max": 1})}
COMMANDS = ["LPOP l", "RPOP l 2", "DELEX k", "DELEX k IFEQ v", "DELIFEQ k v", "HGETDEL h FIELDS 1 f"]
OPTIONS = [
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


@pytest.mark.parametrize("command", COMMANDS + OPTIONS)
async def test_a_transaction_and_a_script_get_the_reply_of_the_command_alone(redis, command):
    ways = [command], ["MULTI", command, "EXEC"], [["EVAL", CALL, 1, command.split()[1], *command.split()]]
    alone, [executed], scripted = [(await redis("FLUSHALL", *FILLING, *way))[-1] for way in ways]
    assert not str(alone).startswith("-")
    assert executed == scripted == alone


async def test_a_key_or_a_value_may_be_spelled_like_a_newer_option(redis):
    assert await redis("SET ifeq ifne NX", "HSET h novalues 1") == ["+OK", 1]
    assert await redis("HSCAN h 0 MATCH novalues") == [b"0", [b"novalues", b"1"]]


async def test_a_script_pops_from_a_list_of_a_group(redis):
    await redis("SELECT 16", "RPUSH {t}l a")
    pop = ["EVAL", "return {redis.call('lpop', KEYS[1], 1)}", 1, "{t}l"]
    assert await redis(pop, pop) == [[[b"a"]], ["$-1"]]


@pytest.mark.smoke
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
