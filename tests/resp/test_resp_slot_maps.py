"""What cluster clients are told about members that are away, and the map with one range for each node."""

from itertools import combinations, pairwise

import pytest

from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.slot_maps import NAMES, agreed_map, node_with, row
from tests.support.resp.wire import ask, connected, serving
from tests.support.waiting import NEVER, until
from zephyr.api.resp.cluster.slot_map import SlotMap, away_members, hex_id
from zephyr.api.resp.cluster.topology import Topology
from zephyr.config import MEMBERS_MAX, SLOTS, parse_address
from zephyr.ring.slots import key_slot

COMPACT = ("--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off", "--redis-slot-map", "compact")


@pytest.mark.parametrize(
    ("fields", "is_listed_at"),
    [
        ({}, []),
        ({"routable": False}, [29, 31]),
        ({"in_ring": False}, [29, 31]),
        ({"in_ring": False, "routable": False}, [29]),
        ({"in_ring": False, "routable": False, "gossip_since_s": None}, []),
        ({"routable": False, "host": "a"}, []),
    ],
    ids=["serves", "keeps its place", "drained", "has left", "never heard", "its address has a new owner"],
)
def test_a_member_is_listed_as_away_while_it_may_come_back(fields, is_listed_at):
    node = node_with([row("a"), row("b", **fields)])
    topology = Topology(node, lambda *_: None, 0.0)
    topology.poll(0.0)
    assert [now_s for now_s in (29, 31) if away_members(node, topology.map, now_s)] == is_listed_at


@pytest.mark.parametrize("count", [1, 2, 3, 10, MEMBERS_MAX])
def test_a_compact_map_gives_each_node_one_equal_range(count):
    primaries = {f"n{number:03}": (1, f"h:{number + 1}") for number in range(count)}
    slot_map = SlotMap(row("n000").member, primaries, lambda _slot: (), is_compact=True)
    ranges = [only for [only] in (shard.ranges for shard in slot_map.shards)]
    assert (len(ranges), ranges[0][0], ranges[-1][1]) == (count, 0, SLOTS - 1)
    assert all(before[1] + 1 == after[0] for before, after in pairwise(ranges))
    assert {last + 1 - first for first, last in ranges} <= {SLOTS // count, SLOTS // count + 1}


def test_the_map_is_compact_only_if_all_nodes_want_that():
    for count in range(4):
        for exact in combinations("abc", count):
            rows = [row(name, is_compact=name not in exact) for name in "abc"]
            topology = Topology(node_with(rows), lambda *_: None, 0.0)
            topology.poll(0.0)
            assert (topology.map.own_slots.bit_count() == SLOTS) == bool(exact)


async def assert_each_answers_for_its_range(ranges, *, has_changed=False):
    for port, slots in ranges.items():
        own = [name for name in NAMES if key_slot(name) in slots]

        async def has_answered(port=port, own=own):
            replies = await ask(port, "KEYS *", "SCAN 0 COUNT 1000", "DBSIZE", "RANDOMKEY")
            if any(isinstance(reply, str) and "unavailable" in reply for reply in replies):  # The ring is changing.
                return False
            keys, (cursor, page), size, any_key = replies
            while cursor != b"0":
                if isinstance(reply := await ask(port, ["SCAN", cursor]), str):
                    return False
                cursor, page = reply[0], page + reply[1]
            assert (sorted(keys), size, any_key in own) == (sorted(page), len(own), True)
            assert {*own} <= {*keys} if has_changed else sorted(keys) == own
            return True

        await until(has_answered)


@pytest.mark.nightly
async def test_real_nodes_follow_a_compact_map_and_list_one_that_restarts(tmp_path):
    flags = (*COMPACT, "--state-dir", str(tmp_path / "state"), "--restart-grace", NEVER)
    with three_nodes(tmp_path, *flags) as nodes:
        first, second, last = nodes
        assert {*await ask(first, *(["SET", name, name] for name in NAMES))} == {"+OK"}
        ranges = await agreed_map(nodes, 3)
        await assert_each_answers_for_its_range(ranges)
        one, two, three = ranges
        foreign = next(name for name in NAMES if key_slot(name) in ranges[two])

        async def is_moved():
            return await ask(one, ["GET", foreign]) == f"-MOVED {key_slot(foreign)} 127.0.0.1:{two}"

        await until(is_moved)
        async with connected(one) as subscriber:
            await subscriber(["SSUBSCRIBE", foreign])
            counts = [await ask(port, ["PUBSUB", "SHARDNUMSUB", foreign], "PUBSUB SHARDCHANNELS") for port in ranges]
            assert counts == [[[foreign, 0], []], [[foreign, 1], [foreign]], [[foreign, 0], []]]
        nodes[last].terminate()
        ranges = await agreed_map([first, second], 2)
        _, lines, shards, info = await ask(one, "HELLO 3", "CLUSTER NODES", "CLUSTER SHARDS", "CLUSTER INFO")
        away = lines.decode().splitlines()[2].split()
        assert (away[:3], away[7:]) == ([hex_id("n3"), f"127.0.0.1:{three}@0", "master,fail"], ["disconnected"])
        assert [shard[b"nodes"][0][b"port"] for shard in shards] == [one, two]
        assert b"cluster_known_nodes:3\r\ncluster_size:2\r\n" in info
        await assert_each_answers_for_its_range(ranges, has_changed=True)
        nodes[last].restart()
        await agreed_map([first, second], 3)
        assert b"fail" not in await ask(one, "CLUSTER NODES")


@pytest.mark.parametrize(
    ("setting", "count"), [({"redis_cluster": "on"}, 1), ({"redis_cluster_port": "127.0.0.1:0"}, 0)]
)
async def test_only_the_cluster_port_leaves_a_shard_channel_to_the_node_of_its_slot(setting, count):
    """`--redis-cluster` sends no MOVED and also has standalone clients, which ask where they have subscribed."""
    async with serving(**setting) as served:
        served.api.topology = topology = Topology(node_with([row("n1"), row("n2")]), lambda *_: None, 0.0)
        topology.poll(0.0)
        foreign = next(name for name in NAMES if topology.map.by_slot[key_slot(name)] is not topology.map.own)
        port = parse_address(served.api.cluster_address or served.api.bound_address)[1]
        async with connected(port) as subscriber:
            await subscriber(["SSUBSCRIBE", foreign])
            replies = await ask(port, ["PUBSUB", "SHARDNUMSUB", foreign], "PUBSUB SHARDCHANNELS")
        assert replies == [[foreign, count], [foreign] * count]


@pytest.mark.parametrize("standalone", ["on", "off"])
async def test_a_strictly_standalone_port_knows_no_cluster(standalone):
    commands = [f"CLUSTER {what}" for what in ("SLOTS", "SHARDS", "NODES", "INFO", "MYID", "KEYSLOT a")]
    commands += ["READONLY", "READWRITE", "ASKING"]
    flags = {"redis_cluster_port": "127.0.0.1:0", "redis_standalone": standalone}
    async with serving(**flags) as served:
        served.api.topology = Topology(node_with([row("n1")]), lambda *_: None, 0.0)
        replies = await (await served.connect())(*commands)
        assert {"cluster support disabled" in str(reply) for reply in replies} == {standalone == "on"}
        replies = await ask(parse_address(served.api.cluster_address)[1], *commands)
        assert not [reply for reply in replies if str(reply).startswith("-")]
