"""Scripts that list keys and delete them."""

import asyncio
import socket
import struct
from dataclasses import replace

import pytest

from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.wire import connected, serving
from tests.support.waiting import until
from zephyr.api.resp.script_cache import CLEARING_MAX
from zephyr.protocol.model import Failure
from zephyr.protocol.tokens import Role, TokenLine

BY_KEYS = (
    "local names = redis.call('KEYS', ARGV[1]) for at = 1, #names do redis.call('DEL', names[at]) end return #names"
)
ONE_BY_ONE = "for _, name in ipairs(redis.call('keys', ARGV[1])) do redis.call('del', name) redis.call('ping') end"
AT_ONCE = "return redis.call('unlink', unpack(redis.call('keys', ARGV[1])))"
BY_SCAN = """
local cursor, count = 0, 0
repeat
  local following, names = unpack(redis.call('scan', cursor, 'match', ARGV[1]))
  for _, name in ipairs(names) do count = count + redis.pcall('del', name) end
  cursor = tonumber(following)
until cursor == 0
return count
"""
NAMES = [b"group:%d" % number for number in range(5)]


def clearing(script=BY_KEYS, command="EVAL"):
    return [command, script, 0, "group:*"]


def after_listing(script):
    return clearing(f"redis.call('scan', 0) {script}")


async def fill(redis, names=NAMES, value="v"):
    assert await redis(["MSET", "other", "v", *(word for name in names for word in (name, value))]) == "+OK"


async def held_at_third_key(served, redis):
    """Fill the node, and return the key at whose deletion a script will wait."""
    await fill(redis)
    name = (await redis("KEYS group:*"))[2]
    served.holding = {name}
    return name


@pytest.mark.parametrize("script", [BY_KEYS, AT_ONCE, BY_SCAN], ids=["keys", "at once", "scan"])
async def test_it_deletes_the_matching_keys_of_the_selected_database(redis, script):
    names = [b"group:{tag}%d" % number for number in range(150)] + [
        b"group:%d" % number for number in range(950 if script is AT_ONCE else 150)
    ]
    await fill(redis)
    await redis("SELECT 3", "HSET group:hash a b")
    await fill(redis, names)
    sha = await redis(["SCRIPT", "LOAD", script])
    assert await redis(clearing(sha, "EVALSHA"), "KEYS *", "SELECT 0", "DBSIZE") == [
        len(names) + 1,
        [b"other"],
        "+OK",
        6,
    ]


@pytest.mark.parametrize("script", [BY_KEYS, BY_SCAN], ids=["keys", "scan"])
@pytest.mark.parametrize("keys", [["group:*"], ["group:*", ""]])
async def test_it_may_declare_keys(redis, script, keys):
    await fill(redis)
    words = ["EVAL", script.replace("ARGV", "KEYS"), len(keys), *keys]
    assert await redis("SET group:early v", words, "KEYS *") == ["+OK", len(NAMES) + 1, [b"other"]]


@pytest.mark.parametrize("script", [BY_KEYS, BY_SCAN], ids=["keys", "scan"])
async def test_the_deletions_of_listed_keys_do_not_wait_for_each_other(served, redis, script):
    await fill(redis)
    served.holding = set(NAMES)
    redis.send(clearing(script))
    await until(lambda: sorted(served.held()) == NAMES)
    served.release()
    assert await redis.read() == len(NAMES)


async def test_it_counts_as_one_split_command(served, redis):
    await fill(redis)
    before = {**served.api.splits}
    await redis(clearing(BY_KEYS))
    assert served.api.splits == {**before, "eval": 1}


async def test_it_sees_its_own_deletions_and_they_stay_after_its_error(redis):
    await fill(redis)
    calls = ["'del', 'group:0'", "'del', 'group:0'", "'del', 'group:1'", "'exists', 'group:1'"]
    calls += ["'del', 'group:2', 'absent'", "'del', 'group:2'", "'del', 'group:3'", "'keys', 'group:*'"]
    script = "return {" + ", ".join(f"redis.call({call})" for call in calls) + "}"
    assert await redis(after_listing(script)) == [1, 0, 1, 0, 1, 0, 1, [b"group:4"]]
    assert "mistake" in await redis(after_listing("redis.call('del', 'group:4') error('mistake')"))
    assert await redis("KEYS *") == [b"other"]


async def test_it_deletes_the_keys_that_sets_name(redis):
    await fill(redis)
    await redis("SADD tag:a group:0 group:1", "SADD tag:b group:1 group:2")
    script = "return redis.call('del', unpack(redis.call('sunion', unpack(redis.call('keys', 'tag:*')))))"
    assert await redis(clearing(script), "EXISTS group:2 group:3") == [3, 1]


async def test_it_reads_any_keys_and_a_read_only_one_does_nothing_else(redis):
    await fill(redis)
    await redis("HSET hash a b")
    reads = "redis.call('mget', 'other', 'no'), redis.call('exists', 'other', 'hash'), redis.call('hgetall', 'hash')"
    reads += ", redis.pcall('get', 'hash'), cjson.encode({})"
    script = f"redis.call('ping') return {{redis.call('keys', 'o*'), {reads}}}"
    *replies, wrong, text = await redis(clearing(script, "EVAL_RO"))
    assert (replies, wrong[:10], text) == ([[b"other"], [b"v", "$-1"], 2, [b"a", b"b"]], "-WRONGTYPE", b"{}")
    assert "not allowed from read-only scripts" in await redis(clearing(BY_KEYS, "EVAL_RO"))
    assert await redis("DBSIZE") == 7


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (after_listing("redis.call('set', 'other', 'w')"), "may only read and delete them; not 'SET'"),
        (after_listing("redis.call('getdel', 'other')"), "not 'GETDEL'"),
        (after_listing("redis.call('flushall')"), "not 'FLUSHALL'"),
        (after_listing("pcall(redis.call, 'expire', 'other', 0) return 1"), "not 'EXPIRE'"),
        (after_listing("pcall(redis.call, 'flushall') return 1"), "not 'FLUSHALL'"),
        (after_listing("redis.call('mget', 'other', '')"), "at least one byte"),
        (after_listing("redis.call('del')"), "Wrong number of args"),
        (after_listing("redis.call('keys')"), "Wrong number of args"),
        (after_listing("redis.call('scan', '99999999999999999999')"), "invalid cursor script: "),
        (clearing("redis.call('del', 'other') redis.call('keys', '*')"), "it sends 'KEYS'"),
        (clearing("local e = redis.pcall('del', 'other') redis.call('keys', '*') return e"), "it sends 'KEYS'"),
        (["EVAL", "redis.call('get', KEYS[1]) redis.call('keys', '*')", 1, "other"], "only as its first command"),
        (["EVAL", f"redis.call('get', KEYS[1]) {BY_KEYS}", 2, "a", "b", "*"], "only one key"),
        (["EVAL", "redis.call('keys', '*') redis.call('set', KEYS[1], 'w')", 1, "other"], "not 'SET'"),
    ],
)
async def test_anything_else_is_refused(redis, words, error):
    await fill(redis)
    reply, value = await redis(words, "GET other")
    assert error in reply
    assert value == b"v"


async def test_later_commands_of_its_connection_wait_and_other_clients_do_not(served, redis):
    name, other = await held_at_third_key(served, redis), await served.connect()
    redis.send("SET group:early v", clearing(), "SET group:late v", "KEYS group:*")
    await until(served.held)
    own_arguments = ["EVAL", "return {#redis.call('keys', ARGV[1]), ARGV[1]}", 0, "o*"]
    assert await other("GET group:late", ["EVAL", "return 7", 0], own_arguments) == ["$-1", 7, [1, b"o*"]]
    assert served.held() == [name]
    served.release()
    assert await redis.read(4) == ["+OK", 6, "+OK", [b"group:late"]]


async def test_the_loop_turns_while_a_script_runs_on_a_node_that_never_has_to_wait(served, redis):
    await fill(redis)
    other = await served.connect()
    redis.send(after_listing("redis.call('del', 'group:0') while redis.call('get', 'other') do end return 1"))
    await until(lambda: served.asked.count(b"group:0") == 2)
    assert await other("DEL other") == 1
    assert await redis.read() == 1


async def test_in_a_transaction_it_separates_the_commands_and_with_watch_nothing_runs(redis):
    await fill(redis)
    *_, reply = await redis("WATCH other", "MULTI", "SET other w", clearing(), "EXEC")
    assert reply.startswith("-EXECABORT")
    assert await redis("GET other", "DBSIZE") == [b"v", 6]
    *_, replies = await redis("MULTI", "SET group:a 1", clearing(), "INCR group:a", "KEYS group:*", "EXEC")
    assert replies == ["+OK", 6, 1, [b"group:a"]]


async def test_a_failure_ends_it_despite_pcall_and_says_that_a_part_ran(served, redis):
    await fill(redis)
    served.failing = {(await redis("KEYS group:*"))[2]: Failure.UNAVAILABLE}
    reply = await redis(clearing(BY_SCAN))
    assert reply == "-ERR outcome unknown: by the test; a part of the script ran, and deleted 4 keys"
    served.failing = {b"other": Failure.UNAVAILABLE}
    assert await redis(after_listing("redis.pcall('get', 'other')")) == "-TRYAGAIN unavailable: by the test"


@pytest.mark.parametrize(
    ("limits", "script", "error"),
    [
        ({}, "while true do end", "1000000 instructions"),
        ({}, "local t = {} while true do t[#t + 1] = redis.call('get', 'group:1') .. #t end", "memory limit"),
        ({"duration_max_s": 0.5}, "while true do redis.call('scan', 0) end", "more than 0.5 s"),
        ({"cpu_max_s": 0.02}, "while true do for i = 1, 1e5 do end redis.call('ping') end", "0.02 s of CPU time"),
        ({"listing_bytes_max": 200}, "redis.call('keys', '*')", "more than 200 bytes of keys"),
    ],
)
async def test_beyond_a_bound_its_error_says_that_a_part_ran(served, redis, limits, script, error):
    await fill(redis, value=bytes(100_000))
    for name, value in limits.items():
        setattr(served.api.clearing, name, value)
    reply = await redis(after_listing(f"redis.call('del', 'group:0', 'group:0', 'absent') {script}"))
    assert error in reply
    assert reply.endswith("; a part of the script ran, and deleted 1 keys")
    assert await redis("EXISTS group:0", clearing(BY_SCAN)) == [0, 4]


async def test_the_values_that_it_reads_hold_no_room_among_the_responses(served, redis):
    await fill(redis, NAMES[:1], bytes(500_000))
    served.holding = {b"other"}
    redis.send(after_listing("for i = 1, 200 do redis.call('get', 'group:0') end return redis.call('get', 'other')"))
    await until(served.held)
    assert served.admission.responses.used_bytes < 500_000
    served.release()
    assert await redis.read() == b"v"


async def test_only_a_few_run_at_once_and_the_others_wait_for_a_time(served, redis):
    await fill(redis)
    served.holding, waiting = {b"other"}, after_listing("return redis.call('get', 'other')")
    clients = [await served.connect() for _ in range(CLEARING_MAX + 1)]
    for client in clients:
        client.send(waiting)
    await until(lambda: len(served.held()) == CLEARING_MAX)
    served.api.clearing.duration_max_s = 0.05
    assert "TRYAGAIN overloaded: too many scripts" in await redis(clearing())
    assert len(served.held()) == CLEARING_MAX
    served.api.clearing.duration_max_s = 60.0
    served.release()
    assert [await client.read() for client in clients] == [b"v"] * len(clients)


async def test_it_completes_for_a_client_that_has_closed_its_connection_after_a_timeout(served, redis):
    await held_at_third_key(served, redis)
    leaving = await served.connect()
    leaving.send(clearing(ONE_BY_ONE))
    await until(served.held)
    leaving.writer.close()
    await leaving.writer.wait_closed()
    assert await redis("PING", "DBSIZE") == ["+PONG", 4]
    served.release()
    await until(lambda: len(served.api.sessions) == 1)
    assert await redis("KEYS *") == [b"other"]


async def test_a_broken_connection_stops_it_and_frees_its_place(served, redis):
    await fill(redis)
    served.holding, settings = {b"other"}, served.api.commands.settings
    for count in range(1, CLEARING_MAX + 2):
        leaving = await served.connect()
        leaving.send(after_listing("redis.call('get', 'other') redis.call('del', 'group:0')"))
        await until(lambda count=count: len(served.held()) == count)
        served.api.commands.settings = replace(settings, request_timeout=0.01)
        leaving.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        leaving.writer.transport.abort()
        await until(lambda: len(served.api.sessions) == 1)
        served.api.commands.settings = settings
    served.release()
    assert await redis(clearing()) == len(NAMES)


async def test_it_needs_the_role_write_to_its_end():
    lines = [TokenLine(f"app-{role}", role, f"the-secret-of-{role}") for role in (Role.READ, Role.WRITE)]
    async with serving(tokens="file") as served:
        served.api.commands.access.load(lines)
        redis = await served.connect()
        await redis(["AUTH", lines[0].secret])
        for command in ("EVAL", "EVAL_RO"):
            assert (await redis(clearing(BY_KEYS, command))).startswith("-NOPERM")
        await redis(["AUTH", lines[1].secret])
        await held_at_third_key(served, redis)
        redis.send(clearing(ONE_BY_ONE))
        await until(served.held)
        served.api.commands.access.load(lines[:1])
        served.release()
        assert (await redis.read()).endswith("a part of the script ran, and deleted 3 keys")


@pytest.mark.nightly
def test_its_listings_cover_the_whole_cluster_at_both_ports(tmp_path):
    names = [b"group:%d" % number for number in range(300)]

    async def check(first, second):
        async with connected(first) as writer, connected(second) as standalone:
            cluster_port = (await standalone("CLUSTER SLOTS"))[0][2][1]
            async with connected(cluster_port) as cluster:
                for client in (standalone, cluster):
                    for script in (BY_KEYS, BY_SCAN):
                        await fill(writer, names)
                        assert len(await cluster("KEYS group:*")) < len(names)
                        assert await client(clearing(script)) == len(names)
                        assert await writer("KEYS *") == [b"other"]

    with three_nodes(tmp_path, "--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off") as nodes:
        asyncio.run(check(*[*nodes][:2]))
