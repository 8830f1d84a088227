"""Real node processes: the same replies as a real redis-server, the cluster map, and `--processes`."""

import os
import random
import signal
from hashlib import sha1

import pytest

from tests.support.clients.client_secrets import SECRETS, ClientSecrets
from tests.support.processes import lone_process
from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.newer_commands import CHANGED
from tests.support.resp.wire import connected, listens
from tests.support.waiting import until
from zephyr.api.resp.run.table import TABLE
from zephyr.local.etcd import free_port
from zephyr.ring.slots import key_slot


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("resp")) as nodes:
        yield nodes


# --- like redis-server --------------------------------------------------------------------------------

SCRIPTS = [b"return redis.call('incr', KEYS[1])", b"return {redis.pcall('get', KEYS[1]), ARGV[1], 7}"]
LONG_VALUES = [b"x" * 512, b"x" * 513, b"x" * 20_000]
"""On both sides of the threshold of compression."""
WORDS = {
    "k": [b"a", b"b", b"{a}c", b"\xff\r\n"],
    "v": [b"1", b"-7", b"007", b"", b"text", b"\r\n$1\r\nx\r\n", b"9223372036854775807", *LONG_VALUES],
    "f": [b"f", b"g", b""],
    "t": [b"1", b"0", b"x", b"4102444800", b"4102444801"],
    "o": [b"NX", b"xx", b"get", b"keepttl", b"gt"],
    "d": [b"0", b"0", b"1", b"15", b"32", b"-1", b"x"],  # test_resp_groups_like_redis.py has the atomic databases.
    "p": [b"*", b"?", b"{a}*", b"[ab]", b"a", b"\\a*", b""],
    "n": [b"name", b"", b"a b"],
    "s": SCRIPTS,
    "h": [sha1(script, usedforsecurity=False).hexdigest().encode() for script in SCRIPTS],
}
ONE_KEY = """
GET k, GET k, SET k v, SET k v, set k v o, SET k v EXAT t o, SETNX k v, GETSET k v, GETDEL k, GETEX k EXAT t,
APPEND k f, GETRANGE k d d, SETRANGE k d f,
STRLEN k, INCR k, DECR k, INCRBY k v, DECRBY k v, DEL k, EXISTS k, TYPE k, EXPIREAT k t, EXPIREAT k t o,
PERSIST k, EXPIRETIME k, PEXPIRETIME k, MGET k, MSET k v, HSET k f f, HINCRBY k f d, HGET k f, HMGET k f f, HGETALL k,
HDEL k f, HSCAN k 0, EVAL s 1 k v, EVALSHA h 1 k v, MGET k k k, MSET k v k v, MSET k v k, DEL k k, UNLINK k k k,
EXISTS k k k, TOUCH k k, PING, PING v, PING v v, ECHO v,
"""
WIDE = """
RENAME k k, RENAME k k, DBSIZE, SELECT d, SELECT d, UNWATCH, CLIENT SETNAME n, CLIENT GETNAME, SCRIPT LOAD s,
SCRIPT EXISTS h h, EVAL return(ARGV) 0 v, EVAL ( 0, SCAN x, SCAN 0 COUNT 0, SCAN 0 MATCH, FLUSHDB x, HELLO 4, HELLO x,
CONFIG GET databases, COMMAND GETKEYS MSET k v k v, COMMAND GETKEYS EVAL s 1 k v, CLUSTER INFO, READONLY,
"""
RARE = """
GET, SET k, NOTHING n v v, CLIENT nothing, CLIENT, CLIENT ID x, EXEC, EXEC x, DISCARD, FLUSHDB, FLUSHALL sync,
SCRIPT FLUSH,
"""


def some_commands(rng, count, forms=ONE_KEY * 4 + WIDE * 3 + RARE, **fixed):
    choices, forms = WORDS | fixed, forms.split(",")[:-1]
    return [[rng.choice(choices.get(word, [word])) for word in form.split()] for form in rng.choices(forms, k=count)]


def some_pipeline(rng):
    kind, count, key = rng.random(), rng.choice([0, 1, 3, 8]), rng.choice(WORDS["k"])
    if kind < 0.3:
        nested = rng.choice([[]] * 8 + [["MULTI"], ["WATCH a"]])
        return ["MULTI", *nested, *some_commands(rng, count), rng.choice(["EXEC"] * 9 + ["DISCARD"])]
    if kind < 0.45:
        between, inside = (some_commands(rng, size, ONE_KEY, k=[key]) for size in (1, count))
        loads = [["SCRIPT", "LOAD", script] for script in SCRIPTS]  # Unlike Redis, we keep those of a failed EXEC.
        return [*loads, ["WATCH", key], *between, "MULTI", *inside, "EXEC"]
    return some_commands(rng, 1 + 5 * count)


def with_exact_counts(commands):
    """Redis counts an expired key, as after `SET k v EXAT 1`, until a command looks it up."""
    for command in commands:
        if command == ["DBSIZE"]:
            yield ["EXISTS", *WORDS["k"]]
        yield command


async def scanned(wire, *options):
    cursor, names = None, []
    while cursor != b"0":
        cursor, page = await wire(["SCAN", cursor or 0, *options])
        names += page
    return sorted(names)


@pytest.mark.nightly
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("seed", range(int(os.environ.get("ZEPHYRCACHE_REDIS_SEEDS", "1"))))
async def test_random_pipelines_get_the_same_replies_as_from_redis_server(nodes, redis_port, protocol, seed):
    rng = random.Random(f"{seed} {protocol}")
    async with connected(rng.choice([*nodes])) as ours, connected(redis_port) as theirs:
        for wire in (ours, theirs):
            await wire(["HELLO", protocol], "FLUSHALL", "SCRIPT FLUSH")
        for number in range(200):
            commands = ["PING", *with_exact_counts(some_pipeline(rng))]
            for command, mine, real in zip(commands, await ours(*commands), await theirs(*commands), strict=True):
                assert mine == real, (command, commands)
            if number % 10 == 0:
                pattern, kind = rng.choice(WORDS["p"]), rng.choice(["string", "HASH", "list"])
                assert sorted(await ours(["KEYS", pattern])) == sorted(await theirs(["KEYS", pattern]))
                options = rng.choice([("MATCH", pattern), ("TYPE", kind, "COUNT", 1)])
                assert await scanned(ours, *options) == await scanned(theirs, *options)


async def test_a_transaction_of_several_parts_gets_the_same_replies(nodes, redis_port):
    rng, forms = random.Random(1), ONE_KEY * 4 + "RENAME k k, SELECT d,"
    groups = [some_commands(rng, 40, forms, k=[f"a{at}", f"b{at}"], v=[b"1", b"x"]) for at in range(30)]
    commands = ["FLUSHALL", "SCRIPT FLUSH", "MULTI", *(words for group in groups for words in group), "EXEC", "PING"]
    async with connected(min(nodes)) as ours, connected(redis_port) as theirs:
        replies = await theirs(*commands)
        assert len(replies[-2]) == 1200
        assert await ours(*commands) == replies


async def test_inline_commands_and_protocol_errors_get_the_same_bytes(nodes, redis_port):
    rng = random.Random(1)
    pieces = [b"a", b"n", b" ", b"\t", b'"', b'"', b"'", b"\\", b"\\x41", b"\\xz"]
    for data in [
        *(b"echo " + b"".join(rng.choices(pieces, k=rng.randrange(7))) + b"\r\n" for _ in range(300)),
        *(b"\r\n\n*0\r\n*-1\r\nping\n", b"*x\r\n", b"*01\r\n", b"*3000000000\r\n", b"*1\r\n:1\r\n", b"*1\r\n$-1\r\n"),
        *(b"*1\r\n$2000000000\r\n", b"select 1\nmulti\nreset\nexec\n"),
    ]:
        async with connected(min(nodes)) as ours, connected(redis_port) as theirs:
            for wire in (ours, theirs):
                wire.writer.write(data + b"quit\r\n")
            assert await ours.ended() == await theirs.ended(), data


async def test_commands_have_the_arity_and_key_positions_of_redis(nodes, redis_port):
    names = {row.name for spec in TABLE.values() for row in (spec, *spec.subcommands.values())}
    names = {name for name in names if not name.startswith("sentinel")}  # Only a Sentinel has these.
    names -= CHANGED  # test_resp_newer_commands.py has these.
    command = ["COMMAND", "INFO", *names - {"client|setinfo", "command|list"}]  # Newer, and without its filters.
    async with connected(min(nodes)) as ours, connected(redis_port) as theirs:
        assert (await ours("HELLO 3")).keys() == (await theirs("HELLO 3")).keys()
        for mine, real in zip(await ours(command), await theirs(command), strict=True):
            assert (mine[:2], mine[3:6], len(mine)) == (real[:2], real[3:6], len(real))


# --- several nodes ------------------------------------------------------------------------------------


async def test_database_0_holds_the_keys_of_http(nodes):
    async with connected(min(nodes)) as redis:
        await redis("SET shared zero", "SELECT 1", "SET shared one", "FLUSHDB")
    assert lone_process.get(nodes[max(nodes)].http, "/kv/shared") == (200, "zero")


async def test_a_script_that_one_node_has_loaded_is_known_at_the_others(nodes):
    async with connected(min(nodes)) as first, connected(max(nodes)) as second:
        sha = await first("SCRIPT LOAD return(42)")

        async def is_known():
            return await second(["EVALSHA", sha, 1, "a"]) == 42

        await until(is_known)


@pytest.mark.nightly
async def test_each_node_lists_the_keys_that_the_slot_map_gives_it_also_after_a_kill(tmp_path):
    names = sorted(b"key %d" % number for number in range(300))

    async def agree(ports):
        maps = []
        for port in ports:
            async with connected(port) as redis:
                maps.append(await redis("CLUSTER SLOTS"))
        return all(ranges == maps[0] for ranges in maps) and {owner[1] for *_, owner in maps[0]} == {*ports}

    async def check(ports, *, has_changed=False):
        await until(lambda: agree(ports))
        for port in ports:
            async with connected(port) as redis:
                _, ranges, shards, lines, own_id = await redis(
                    "HELLO 3", *(f"CLUSTER {what}" for what in ("SLOTS", "SHARDS", "NODES", "MYID"))
                )
                owners = [owner for first, last, owner in ranges for _ in range(first, last + 1)]
                own = [name for name in names if owners[key_slot(name)] == [b"127.0.0.1", port, own_id]]
                assert len(owners) == 16384
                assert (listed := await scanned(redis)) == sorted(await redis("KEYS *"))
                assert {*own} <= {*listed} if has_changed else own == listed
                assert await redis("DBSIZE", ["MGET", *names]) == [len(own), names]
                [ends] = [shard[b"slots"] for shard in shards if shard[b"nodes"][0][b"id"] == own_id]
                assert ends == [slot for *pair, owner in ranges if owner[1] == port for slot in pair]
                assert b"%b 127.0.0.1:%d@0 myself,master" % (own_id, port) in lines

    with three_nodes(tmp_path, "--redis-cluster") as nodes:
        async with connected(min(nodes)) as redis:
            assert {*await redis(*(["SET", name, name] for name in names))} == {"+OK"}
            assert await redis("CLUSTER KEYSLOT foo") == 12182
        await check(nodes)
        async with connected(max(nodes)) as redis:
            await redis("PING")
            nodes[max(nodes)].signal(signal.SIGSTOP)  # It then reads the broken link and the question in one turn.
            nodes[min(nodes)].kill()
            redis.send("CLUSTER SLOTS")
            nodes[max(nodes)].signal(signal.SIGCONT)
            assert min(nodes) not in {owner[1] for *_, owner in await redis.read()}
        await check(sorted(nodes)[1:], has_changed=True)


@pytest.mark.nightly
async def test_the_port_uses_the_certificate_and_the_tokens_of_the_node(tmp_path):
    files, port, value = ClientSecrets(tmp_path), free_port(), random.Random(1).randbytes(1 << 20)
    with lone_process.node("--redis", str(port), *files.token_flags, *files.tls_flags) as node:
        await until(lambda: "in-sync" in node.log.text())
        async with connected(port, ssl=files.context, server_hostname="127.0.0.1") as redis:
            denied, *replies = await redis("GET a", ["AUTH", SECRETS["write"]], *[["SET", "a", value], "GET a"] * 8)
            assert (denied.split()[0], replies) == ("-NOAUTH", ["+OK", *["+OK", value] * 8])
            assert await redis("FLUSHDB") == "+OK"
        async with connected(port) as plain:
            plain.send(["AUTH", SECRETS["write"]])
            assert b"+OK" not in await plain.ended()
        await until(lambda: "token=write-app" in node.log.text(), "the flush is logged")
        assert SECRETS["write"] not in node.log.text()


async def test_processes_share_the_port_and_each_has_its_own():
    while (ports := [free_port() for _ in range(3)])[-1] != ports[0] + 2:
        pass
    seen = set()

    async def are_both_seen():
        async with connected(ports[0]) as redis:
            seen.add((await redis("CONFIG GET port"))[1])
        return seen == {b"%d" % port for port in ports[1:]}

    with lone_process.node("--processes", "2", "--redis", str(ports[0])):
        await until(lambda: all(map(listens, ports)))
        await until(are_both_seen)
