"""Commands on many keys, or on long values, through each of five real nodes, of which two own no copy of a key."""

import asyncio
import contextlib
from itertools import pairwise

import pytest

from tests.support.processes.three_nodes import redis_cluster, wait_newest_version
from tests.support.resp.tracking_wire import Tracked
from tests.support.resp.wire import connected

KEYS = [b"key-%d" % number for number in range(300)]


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    with redis_cluster(tmp_path_factory.mktemp("many"), count=5) as cluster:
        cluster.block_on(wait_newest_version(cluster))
        yield [node.redis_port for node in cluster.nodes]


@pytest.fixture
async def clients(ports):
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connected(port)) for port in ports]
        assert await clients[0]("FLUSHALL") == "+OK"
        yield clients


def setting(keys, size=10):
    return ["MSET", *[word for key in keys for word in (key, key.ljust(size))]]


@pytest.mark.parametrize("size", [10, 30_000])
@pytest.mark.parametrize("prefix", [b"", b"{one slot}", b"long" * 300])
async def test_a_read_of_many_keys_returns_what_single_reads_return(clients, prefix, size):
    keys = [prefix + key for key in KEYS]
    await clients[0](setting(keys[:200], size), ["DEL", *keys[:20]], ["HSET", keys[-1], "field", "value"])
    missing = await clients[0](["GET", keys[0]])
    expected = [missing] * 20 + [key.ljust(size) for key in keys[20:200]] + [missing] * 100
    for client in clients:
        assert await client(["MGET", *keys], ["EXISTS", *keys, *keys[15:25]]) == [expected, 186]
        assert await client(["MGET", *keys[10:30]], ["MGET", *keys[10:30] * 2]) == [
            expected[10:30],
            expected[10:30] * 2,
        ]


async def test_a_pipelined_read_of_many_keys_sees_earlier_writes_and_no_later_ones(clients):
    keys = KEYS[:16]
    await clients[0](setting(keys))
    for client in clients:
        pipeline = [["SET", keys[0], "first"], ["MGET", *keys], ["MGET", *keys], ["SET", keys[1], "later"]]
        _, *reads, _, _ = await client(*pipeline, setting(keys))
        assert reads == [[b"first", *[key.ljust(10) for key in keys[1:]]]] * 2


async def test_each_key_of_a_read_of_many_is_tracked(clients):
    keys, reader = KEYS[:40], Tracked(clients[1])
    await clients[0](setting(keys[:20]))
    await reader("HELLO 3", "CLIENT TRACKING ON")
    await reader(["MGET", *keys])
    await reader.told()
    await clients[0](setting(keys, 20))
    await reader.wait_for(*keys)
    assert set(reader.pushes) == set(keys)


async def test_the_replies_of_two_racing_deletions_sum_to_the_number_of_keys(clients):
    keys = KEYS[:100]
    for first, second in pairwise(clients):
        await first(setting(keys))
        assert sum(await asyncio.gather(first(["DEL", *keys]), second(["DEL", *keys[::-1]]))) == 100


async def test_short_reads_of_a_long_list_and_a_large_group_are_right_at_each_node(clients):
    items = [b"item-%d" % number for number in range(3000)]
    await clients[0](["RPUSH", "list", *items], "SELECT 16", setting([b"{tag}" + key for key in KEYS], 100), "SELECT 0")
    for number, client in enumerate(clients, 1):
        replies = await client("LPUSH list new", "LLEN list", "LINDEX list -1", "LRANGE list -3 -2", "GET list")
        assert replies[:4] == [3000 + number, 3000 + number, items[-1], items[-3:-1]]
        assert "WRONGTYPE" in replies[4]
        replies = await client("SELECT 16", "INCR {tag}sum", "GET {tag}sum", "STRLEN {tag}key-7", "EXISTS {tag}absent")
        assert replies[1:] == [number, b"%d" % number, 100, 0]


async def test_an_intersection_or_a_difference_of_sets_of_any_size_is_that_of_their_members(clients):
    sets = {"few": range(990, 1010), "some": range(0, 1400, 2), "many": range(1000, 12_000), "all": range(12_000)}
    await clients[0](*[["SADD", name, *members] for name, members in sets.items()], "SET text value")
    members = {name: {b"%d" % member for member in numbers} for name, numbers in sets.items()} | {"absent": set()}
    cases = ["few many", "many few", "all many some", "many all", "absent all", "all absent", "some all few", "few few"]
    for client, names in zip(clients * 2, cases, strict=False):
        first, *others = [members[name] for name in names.split()]
        common, rest = await client(f"SINTER {names}", f"SDIFF {names}")
        assert (sorted(common), sorted(rest)) == (
            sorted(first.intersection(*others)),
            sorted(first.difference(*others)),
        )
    assert all("WRONGTYPE" in reply for reply in await clients[0]("SINTER all text few", "SDIFF all text"))
