"""A cluster client's scan lists each key, whichever map the client has and whichever connections it uses."""

import random
from functools import reduce
from operator import or_
from types import SimpleNamespace

import pytest

from tests.support.processes.lone_process import get
from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.slot_maps import NAMES, agreed_map, node_with, row
from tests.support.resp.wire import ask, connected, serving
from tests.support.waiting import NEVER, until
from zephyr.api.keyspace import CURSOR_END
from zephyr.api.resp.cluster import maps_in_use
from zephyr.api.resp.cluster.maps_in_use import ALL_SLOTS, LONG_AGO, OLD_MAP_S, STAMP_MS, MapsInUse, age_s, stamp_of
from zephyr.api.resp.cluster.topology import Topology
from zephyr.config import SLOTS, parse_address
from zephyr.protocol.model import Instant

IDS = "abcd"


class ScannedNodes:
    """Nodes whose maps divide the slots in any way among any of them."""

    def __init__(self, seed):
        self.rng, self.now_s = random.Random(seed), 0.0
        self.nodes, self.maps = {name: MapsInUse(0.0) for name in IDS}, {}
        self.nodes["a"].is_first = True
        self.change(IDS)

    def change(self, seen_by):
        members, digest = self.rng.sample(IDS, self.rng.randint(1, len(IDS))), self.rng.randbytes(4)
        cuts = [0, *sorted(self.rng.sample(range(1, SLOTS), len(members) - 1)), SLOTS]
        shares = {name: (1 << cuts[at + 1]) - (1 << cuts[at]) for at, name in enumerate(members)}
        self.maps |= dict.fromkeys(seen_by, (digest, shares))
        self.wait(0)

    def wait(self, seconds):
        self.now_s += seconds
        for name, (digest, shares) in self.maps.items():
            self.nodes[name].follow(digest, shares.get(name, 0), self.now_s)
        for report in [node.report(self.now_s) for node in self.nodes.values()]:
            for node in self.nodes.values():
                node.receive(*report, self.now_s + 0.001)

    def restart(self, names):
        self.nodes |= {name: MapsInUse(self.now_s) for name in names}
        self.wait(0)

    def fetch(self, name):
        self.nodes[name].hand_out(self.now_s)
        self.wait(0)
        return self.maps[name]

    def something_happens(self):
        rng = self.rng
        self.wait(rng.choice([1, 100, 1000, 4000]))
        match rng.randrange(5):
            case 0:
                self.restart(rng.choice([IDS, *IDS]))
            case 1:
                self.change(rng.sample(IDS, 2))
            case 2:
                self.change(IDS)


def missed_slots(seed):
    """Return whether any scan of a client whose map was current within the hour before has left a slot out."""
    world, clients = ScannedNodes(seed), []
    for _ in range(60):
        world.something_happens()
        source = world.rng.choice(IDS)
        clients.append(SimpleNamespace(map=world.fetch(source), source=world.nodes[source], name=source, shares=None))
        for client in clients:
            if world.maps[client.name] is client.map and world.nodes[client.name] is client.source:
                client.current_s = world.now_s
            if client.shares is None and world.now_s <= client.current_s + OLD_MAP_S and world.rng.random() < 0.3:
                client.began_s, client.shares = world.now_s, dict.fromkeys(client.map[1], ALL_SLOTS)
            if client.shares is not None:  # Any page may be the one that passes a slot.
                for name in client.shares:
                    client.shares[name] &= world.nodes[name].covered(client.began_s, world.now_s)
                if reduce(or_, client.shares.values()) != ALL_SLOTS:
                    return True
    return False


def test_the_nodes_of_any_recent_map_cover_all_slots_through_changes_restarts_and_different_views():
    assert [seed for seed in range(10) if missed_slots(seed)] == []


@pytest.mark.parametrize(
    "mutation",
    [
        (MapsInUse, "receive", lambda *_: None),
        (maps_in_use, "OLD_MAP_S", 600.0),
    ],
    ids=["peers tell nothing", "ten minutes"],
)
def test_without_one_of_the_rules_a_slot_is_missed(monkeypatch, mutation):
    def listed_by_an_old_map():
        """A client learns from b that a has all slots. They have long moved to b when it scans."""
        world = ScannedNodes(0)
        world.maps = dict.fromkeys(IDS, (b"old", {"a": ALL_SLOTS}))
        world.wait(0)
        world.fetch("b")
        world.maps = dict.fromkeys(IDS, (b"new", {"b": ALL_SLOTS}))
        world.wait(0)
        world.wait(OLD_MAP_S)
        return world.nodes["a"].covered(world.now_s, world.now_s)

    assert listed_by_an_old_map() == ALL_SLOTS
    monkeypatch.setattr(*mutation)
    assert listed_by_an_old_map() == 0


def test_only_maps_that_a_client_has_got_cause_duplicates_and_only_for_about_an_hour():
    world = ScannedNodes(1)

    def listed():
        return sum(node.covered(world.now_s, world.now_s).bit_count() for node in world.nodes.values())

    world.change(IDS)
    world.fetch("b")
    assert listed() == SLOTS
    world.change(IDS)
    world.restart("c")
    for _ in range(3700):
        assert listed() > SLOTS or world.now_s > OLD_MAP_S
        world.wait(1.01)
    assert listed() == SLOTS


def test_a_stamp_never_makes_a_scan_younger_and_its_cursor_fits_a_double():
    rng = random.Random(1)
    for _ in range(1000):
        began_ms, lasted_ms = rng.randrange(1 << 41), rng.randrange(36 * 3_600_000)
        assert 0 <= age_s(stamp_of(began_ms), began_ms + lasted_ms) - lasted_ms / 1000 + 1e-6 < STAMP_MS / 1000
    assert CURSOR_END * (LONG_AGO + 1) < 1 << 53


async def test_a_cursor_of_the_cluster_port_remembers_when_its_scan_began(monkeypatch):
    async with serving(redis_cluster_port="127.0.0.1:0") as served:
        served.api.topology = Topology(node_with([row("n1")]), lambda *_: None, 0.0)
        redis, port = await served.connect(), parse_address(served.api.cluster_address)[1]
        await redis(["MSET", *[word for number in range(500) for word in (number, number)]])
        cursor, _ = await ask(port, "SCAN 0")
        assert (int(cursor) > CURSOR_END, int((await redis("SCAN 0"))[0]) > CURSOR_END) == (True, False)
        now, stamps = served.api.commands.now, []
        for hours in (2, 30):
            later = lambda hours=hours: Instant(now().monotonic_s, now().unix_ms + hours * 3_600_000)  # noqa: E731
            monkeypatch.setattr(served.api.commands, "now", later)
            stamps.append(int((await ask(port, ["SCAN", cursor]))[0]) // CURSOR_END)
        assert stamps == [int(cursor) // CURSOR_END, LONG_AGO]


async def served_reply(port, command):
    """Return the first reply that is no error, as one may be while the ring changes. Each try has a new connection."""
    replies = []

    async def is_served():
        replies.append(await ask(port, command))
        return isinstance(replies[-1], list)

    await until(is_served)
    return replies[-1]


async def listed(ports):
    scanned, keys = set(), set()
    for port in ports:
        cursor = None
        while cursor != b"0":
            cursor, page = await served_reply(port, ["SCAN", cursor or 0])
            scanned |= {*page}
        keys |= {*await served_reply(port, "KEYS *")}
    return scanned, keys


@pytest.mark.nightly
async def test_a_client_that_got_its_map_while_a_node_was_away_lists_all_keys_after_further_restarts(tmp_path):
    flags = ("--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off", "--redis-slot-map", "compact")
    flags += ("--state-dir", str(tmp_path / "state"), "--restart-grace", NEVER, "--shutdown-delay", "0s")
    with three_nodes(tmp_path, *flags) as nodes:
        first, second, last = nodes
        await ask(first, *(["SET", name, name] for name in NAMES))
        nodes[last].terminate()
        await agreed_map([first, second], 2)
        for port in (last, second):
            if port == second:
                nodes[port].terminate()
            nodes[port].restart()
            await agreed_map([first], 3)
            await until(lambda port=port: get(nodes[port].http, "/readyz")[0] == 200)
            old = [*await agreed_map(nodes, 3)][:2]  # A restart changes the cluster port.
            assert await listed(old) == ({*NAMES}, {*NAMES})
        async with connected(old[0]) as redis:
            assert {await redis(["DEL", name]) for name in await redis("KEYS *")} == {1}
