"""How soon all views agree again after each fault: real nodes and etcd, a test per row of docs/internals/testing.md.

The promises are about defaults and long faults, and those tests run at night; where less can show that it works,
there is a short version; a wiped etcd is in test_cluster.py, too, and one that lost its leader in
test_etcd_matrix.py. `.ci/timed convergence` runs the long ones and prints their figures.
"""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import statistics
import subprocess
import time
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, field

import aiohttp
import pytest
from yarl import URL

from tests.support.real_etcd import etcdctl
from tests.support.waiting import IS_TIMED, WAIT_MAX_S, promised, until
from zephyr.chaos.drivers.http import page_of
from zephyr.chaos.live.watch import Look, Watch
from zephyr.chaos.live.watch import watching as watched
from zephyr.local.etcd import EmbeddedEtcd

REPETITIONS = int(os.environ.get("ZEPHYRCACHE_REPETITIONS", "1"))
"""How often a fault is repeated. `.ci/timed convergence` measures with more; one shows that it works."""
MEASURED_MIN = 10
"""From so many repetitions on, p50 and p99 are compared with the promise; fewer, on a busy machine, show little."""
NODES = 5
EVICT_AFTER_S = 5.0
"""The default."""
BACK_MAX_S = promised(5.0)
"""Until all is as it was after etcd serves again: the promise."""


def chaos(*values: object, timeout_s: float = 240) -> object:
    """Return the parameters of a long version."""
    return pytest.param(*values, id="full", marks=[pytest.mark.nightly, pytest.mark.timeout(timeout_s)])


def short(*values: object) -> object:
    """Return the parameters of a short version, left out by `.ci/timed convergence`."""
    return pytest.param(*values, id="short")


@contextlib.asynccontextmanager
async def watching(cluster) -> AsyncIterator[Watch]:
    """Look at all nodes of a cluster while the block runs."""
    urls = {node.id: f"http://{node.http}" for node in cluster.nodes}
    async with watched(Watch(urls, lambda node_id: page_of(cluster.session, urls[node_id]))) as watch:
        yield watch


async def ring_changes(cluster, nodes: Iterable | None = None) -> dict[str, int]:
    """Return how often each node's ring has changed since it started."""
    found = {}
    for node in cluster.nodes if nodes is None else nodes:
        lines = (await cluster.request(node, "GET", "/metrics"))[1].decode().splitlines()
        line = next(item for item in lines if item.startswith("zephyr_ring_changes_total"))
        found[node.id] = int(float(line.split()[1]))
    return found


def note_all(figure, what: str, took_s: list[float]) -> None:
    """Note p50 and p99 (of at most a hundred, the longest)."""
    if len(took_s) == 1:
        figure(what, took_s[0])
        return
    figure(f"{what}, p50 of {len(took_s)}", statistics.median(took_s))
    figure(f"{what}, p99 of {len(took_s)}", max(took_s))


def ids(nodes: Iterable) -> list[str]:
    return [node.id for node in nodes]


def everybody_else(cluster, *gone) -> list:
    return [node for node in cluster.nodes if node not in gone]


def assert_ring_held(watch: Watch, since_s: float, owners: Iterable[str], of: Iterable | None = None) -> None:
    """Assert that no look at these nodes showed other owners, and that they were looked at all the while."""
    took_s = time.monotonic() - since_s
    for node_id, looks in watch.since(since_s, None if of is None else ids(of)).items():
        assert len(looks) >= (5 * took_s if IS_TIMED else 1), (
            f"{node_id} was looked at {len(looks)} times in {took_s} s"
        )
        assert {look.owners for look in looks} == {tuple(sorted(owners))}, node_id


# --- kill -9 ------------------------------------------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.timeout(240 + 60 * REPETITIONS)
async def test_a_killed_node_is_unroutable_at_once_and_out_of_every_ring_soon(start_cluster, figure):
    cluster = await start_cluster(NODES)
    unroutable_s, out_s, back_s = [], [], []
    async with watching(cluster) as watch:
        for number in range(REPETITIONS):
            victim = cluster.nodes[number % NODES]
            others = everybody_else(cluster, victim)
            began_s = time.monotonic()
            victim.kill()
            unroutable_s.append(
                await watch.until(
                    lambda look, gone=victim.id: gone not in look.routable, ids(others), WAIT_MAX_S, began_s
                )
            )
            out_s.append(await watch.until_one_ring(ids(others), ids(others), WAIT_MAX_S, began_s))
            began_s = time.monotonic()
            cluster.start(victim)
            back_s.append(await watch.until_one_ring(ids(cluster.nodes), ids(cluster.nodes), WAIT_MAX_S, began_s))
    note_all(figure, "kill -9: unroutable at all others", unroutable_s)
    note_all(figure, "kill -9: out of every ring, all digests equal", out_s)
    note_all(figure, "kill -9: back in every ring after it was started again (with its start)", back_s)
    if len(out_s) >= MEASURED_MIN:
        assert statistics.median(unroutable_s) <= 1.0
        assert statistics.median(out_s) <= EVICT_AFTER_S + 1.5
        assert max(out_s) <= EVICT_AFTER_S + 3


# --- etcd is unavailable ------------------------------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.parametrize(("nodes", "outage_s"), [short(3, 6), chaos(NODES, 60)])
async def test_without_etcd_the_ring_stands_and_no_request_fails(start_cluster, under_load, figure, nodes, outage_s):
    cluster = await start_cluster(nodes)
    before = await ring_changes(cluster)

    async with watching(cluster) as watch:

        async def outage() -> tuple[float, float, float]:
            began_s = time.monotonic()
            await cluster.etcd.kill()
            led_s = await watch.until(lambda look: look.authority == "gossip", ids(cluster.nodes), WAIT_MAX_S, began_s)
            await asyncio.sleep(began_s + outage_s - time.monotonic())  # The promise is about an outage of this length.
            assert {looks[-1].authority for looks in watch.looks.values()} == {"gossip"}
            await cluster.etcd.start()
            back_s = await watch.until(
                lambda look: look.authority == "both", ids(cluster.nodes), BACK_MAX_S, time.monotonic()
            )
            return began_s, led_s, back_s

        (began_s, led_s, back_s), load = await under_load(cluster, cluster.nodes, outage)
        assert_ring_held(watch, began_s, ids(cluster.nodes))
    figure(f"{outage_s} s without etcd: `gossip` everywhere", led_s)
    figure(f"{outage_s} s without etcd: `both` everywhere after it serves again", back_s)
    figure(f"{outage_s} s without etcd: requests failed", len(load.failed), f"of {load.done}")
    assert load.failed == []
    assert await ring_changes(cluster) == before


@pytest.mark.nightly
@pytest.mark.parametrize(("nodes", "dead_s"), [short(3, 8), chaos(NODES, 30)])
async def test_a_node_killed_while_etcd_is_down_keeps_its_place_until_etcd_is_back(
    start_cluster, figure, nodes, dead_s
):
    cluster = await start_cluster(nodes)
    victim = cluster.nodes[-1]
    others = everybody_else(cluster, victim)
    before = await ring_changes(cluster, others)
    async with watching(cluster) as watch:
        await cluster.etcd.kill()
        await watch.until(lambda look: look.authority == "gossip", ids(others), WAIT_MAX_S, time.monotonic())
        began_s = time.monotonic()
        victim.kill()
        unroutable_s = await watch.until(lambda look: victim.id not in look.routable, ids(others), WAIT_MAX_S, began_s)
        figure("killed while etcd is down: unroutable everywhere", unroutable_s)
        await asyncio.sleep(began_s + dead_s - time.monotonic())  # Longer than `evict_after`.
        assert_ring_held(watch, began_s, ids(cluster.nodes), others)
        began_s = time.monotonic()
        await cluster.etcd.start()
        out_s = await watch.until_one_ring(ids(others), ids(others), BACK_MAX_S, began_s)
        figure("killed while etcd is down: out of every ring after etcd serves again", out_s)
        await asyncio.sleep(2)  # Any message that could add it to the ring again has arrived by now.
        assert_ring_held(watch, began_s + out_s, ids(others), others)
    after = await ring_changes(cluster, others)
    assert {item: after[item] - before[item] for item in after} == dict.fromkeys(ids(others), 1)


@pytest.mark.nightly
async def test_a_node_that_joins_while_etcd_is_down_coordinates_and_owns_when_it_is_back(
    start_cluster, new_node, figure
):
    cluster = await start_cluster(4)
    before = list(cluster.nodes)
    await cluster.etcd.kill()
    joiner = new_node(4)
    cluster.nodes.append(joiner)
    joiner.start(*cluster.arguments, "--join", before[0].gossip)

    async def is_up() -> bool:
        with contextlib.suppress(aiohttp.ClientError):
            return (await cluster.request(joiner, "GET", "/healthz"))[0] == 200
        return False

    async def coordinates() -> bool:
        if not await cluster.is_ready(joiner):
            return False
        if (await cluster.request(joiner, "PUT", "/kv/joined", b"value"))[0] not in (201, 204):
            return False
        return await cluster.request(joiner, "GET", "/kv/joined") == (200, b"value")

    await until(is_up)
    figure(
        "joined while etcd is down: ready, wrote and read, after its start",
        await until(coordinates, timeout_s=promised(5)),
    )
    for node in before:
        assert await cluster.request(node, "GET", "/kv/joined") == (200, b"value")
    async with watching(cluster) as watch:
        await watch.until(
            lambda look: look.owners == tuple(ids(before)), ids(cluster.nodes), WAIT_MAX_S, time.monotonic()
        )
        await cluster.etcd.start()
        took_s = await watch.until_one_ring(ids(cluster.nodes), ids(cluster.nodes), WAIT_MAX_S, time.monotonic())
        figure("joined while etcd is down: owner in every ring after etcd serves again", took_s)


@pytest.mark.nightly
@pytest.mark.timeout(90 + 30 * REPETITIONS)
async def test_a_wiped_etcd_shrinks_no_ring_and_has_all_registered_again(start_cluster, figure):
    cluster = await start_cluster(NODES)
    everybody = frozenset(ids(cluster.nodes))
    took_s = []
    async with watching(cluster) as watch:
        began_s = time.monotonic()
        for _ in range(REPETITIONS):
            await cluster.etcd.wipe()
            await cluster.etcd.start()
            serves_s = time.monotonic()

            def is_registered(look: Look, serves_s: float = serves_s) -> bool:
                is_all = look.registered == everybody and look.etcd == "connected"
                return is_all and look.authority == "both" and look.at_s > serves_s

            took_s.append(await watch.until(is_registered, ids(cluster.nodes), BACK_MAX_S, serves_s))
            keys = await etcdctl(cluster.etcd, "get", "/zephyrcache/", "--prefix", "--keys-only")
            assert sum("/members/" in key for key in keys.split()) == NODES
            await asyncio.sleep(1)  # Long enough to see late changes.
        assert_ring_held(watch, began_s, everybody)
        rate = min(map(len, watch.since(began_s).values())) / (time.monotonic() - began_s)
        figure("etcd wiped: looks a second at each node, all of which showed the whole ring", round(rate), "")
    note_all(figure, "etcd wiped: all registered again, after it serves", took_s)


@pytest.mark.nightly
@pytest.mark.timeout(120 + 30 * REPETITIONS)
async def test_an_etcd_that_loses_its_leader_changes_no_ring(start_cluster, figure):
    members = [EmbeddedEtcd(name=f"e{number}") for number in range(3)]
    async with contextlib.AsyncExitStack() as stack:
        for member in members:
            member.join(*members)
            stack.push_async_callback(member.close)
        await asyncio.gather(*(member.start() for member in members))
        endpoints = ",".join(member.endpoint for member in members)
        cluster = await start_cluster(NODES, etcd=members[0], endpoints=endpoints)
        before = await ring_changes(cluster)
        took_s = []
        async with watching(cluster) as watch:
            began_s = time.monotonic()
            for number in range(REPETITIONS):
                leader = await leader_of(members)
                killed_s = time.monotonic()
                await leader.kill()
                follower = next(member for member in members if member is not leader)

                async def takes_a_change(follower=follower, number=number) -> bool:
                    with contextlib.suppress(subprocess.CalledProcessError):
                        await etcdctl(follower, "--command-timeout=500ms", "put", "/elsewhere", str(number))
                        return True
                    return False

                await until(takes_a_change)
                took_s.append(time.monotonic() - killed_s)
                await watch.until(lambda look: look.authority == "both", ids(cluster.nodes), promised(15), killed_s)
                await leader.start()
            assert_ring_held(watch, began_s, ids(cluster.nodes))
    note_all(figure, "etcd's leader killed: until it takes changes again", took_s)
    assert await ring_changes(cluster) == before


async def leader_of(members: list[EmbeddedEtcd]) -> EmbeddedEtcd:
    for member in members:
        status = json.loads(await etcdctl(member, "endpoint", "status", "-w", "json"))[0]["Status"]
        if status["header"]["member_id"] == status["leader"]:
            return member
    raise AssertionError("no leader")


# --- the network --------------------------------------------------------------------------------------


@pytest.mark.networks
@pytest.mark.parametrize(("nodes", "blocked_s"), [short(3, 6), chaos(NODES, 30)])
@pytest.mark.parametrize("whose", ["one", "all"])
async def test_blocked_udp_changes_no_ring(start_cluster, make_network, figure, *, whose, nodes, blocked_s):
    network = make_network(nodes)
    cluster = await start_cluster(nodes, network=network)
    before = await ring_changes(cluster)
    victim = cluster.nodes[0]
    concerned = cluster.nodes if whose == "all" else [victim]
    async with watching(cluster) as watch:
        began_s = time.monotonic()
        network.drop_udp(None if whose == "all" else 0)
        etcd_leads_s = await watch.until(
            lambda look: look.authority == "etcd", ids(concerned), promised(blocked_s + 15), began_s
        )
        figure(f"UDP blocked at {whose}: etcd leads {'everywhere' if whose == 'all' else 'there'}", etcd_leads_s)
        await asyncio.sleep(max(0, began_s + blocked_s - time.monotonic()))  # The promise is about this long.
        assert_ring_held(watch, began_s, ids(cluster.nodes))
        routable = [look.routable for looks in watch.since(began_s).values() for look in looks]
        figure(f"UDP blocked at {whose} for {blocked_s} s: looks with somebody unroutable",
               sum(found != frozenset(ids(cluster.nodes)) for found in routable), f"of {len(routable)}")  # fmt: skip
        healed_s = time.monotonic()
        network.heal()
        took_s = await watch.until(lambda look: look.authority == "both", ids(cluster.nodes), promised(15), healed_s)
        figure(f"UDP blocked at {whose}: `both` everywhere after it is let through", took_s)
    assert await ring_changes(cluster) == before


@pytest.mark.networks
@pytest.mark.parametrize(("nodes", "cut_s", "lease_ttl_s"), [short(3, 13, 6), chaos(NODES, 60, 10)])
async def test_a_node_cut_from_etcd_alone_keeps_its_place(
    start_cluster, make_network, figure, *, nodes, cut_s, lease_ttl_s
):
    network = make_network(nodes)
    cluster = await start_cluster(nodes, "--lease-ttl", f"{lease_ttl_s}s", network=network)
    victim = cluster.nodes[0]
    before = await ring_changes(cluster)
    async with watching(cluster) as watch:
        began_s = time.monotonic()
        network.cut_from_here(0, cluster.etcd.port)
        seen_s = await watch.until(
            lambda look: look.authority == "gossip" and look.etcd == "unreachable", [victim.id], WAIT_MAX_S, began_s
        )
        figure("cut from etcd: it shows `gossip`", seen_s)
        await asyncio.sleep(max(0, began_s + cut_s - time.monotonic()))  # The promise is about this long.
        assert_ring_held(watch, began_s, ids(cluster.nodes))
        later = watch.since(began_s + seen_s + 0.5, [victim.id])[victim.id]
        assert {look.authority for look in later} == {"gossip"}
        assert cut_s > 2 * lease_ttl_s
        others = ids(everybody_else(cluster, victim))
        await watch.until(lambda look: victim.id not in look.registered, others, promised(cut_s), began_s)
        for node_id in others:
            assert victim.id in watch.latest[node_id].routable, node_id
        assert (await cluster.request(victim, "PUT", "/kv/key", b"value"))[0] == 201
        assert await cluster.request(victim, "GET", "/kv/key") == (200, b"value")
        healed_s = time.monotonic()
        network.heal()
        took_s = await watch.until(
            lambda look: look.authority == "both" and victim.id in look.registered,
            ids(cluster.nodes),
            WAIT_MAX_S,
            healed_s,
        )
        figure("cut from etcd: `both` and registered after the cut was healed", took_s)
    assert await ring_changes(cluster) == before


QUICK = ("--gossip-profile", "local", "--evict-after", "1s")
"""Settings with which silence is a death, and a death an eviction, within seconds."""


@pytest.mark.networks
@pytest.mark.parametrize(
    ("arguments", "out_max_s"),
    [
        chaos((), 40),
        pytest.param(QUICK, 25, id="short", marks=pytest.mark.nightly),
    ],
)
async def test_a_split_with_etcd_on_both_sides_is_no_duel(start_cluster, make_network, figure, arguments, out_max_s):
    network = make_network(NODES)
    cluster = await start_cluster(NODES, *arguments, network=network)
    minority, majority = cluster.nodes[:2], cluster.nodes[2:]
    before = await ring_changes(cluster)
    async with watching(cluster) as watch:
        began_s = time.monotonic()
        network.part((0, 1), (2, 3, 4))
        out_s = await watch.until_one_ring(ids(majority), ids(cluster.nodes), promised(out_max_s), began_s)
        figure("split 2|3: the two out of every ring, all digests equal", out_s)
        await asyncio.sleep(EVICT_AFTER_S)  # A minority that would answer the eviction with another has the time to.
        authorities = {look.authority for node in minority for look in [watch.latest[node.id]]}
        healed_s = time.monotonic()
        network.heal()
        took_s = await watch.until_one_ring(ids(cluster.nodes), ids(cluster.nodes), WAIT_MAX_S, healed_s)
        figure("split 2|3: one ring of all, all digests equal, after it was healed", took_s)
        await asyncio.sleep(EVICT_AFTER_S)  # Long enough for a second eviction, which must not happen.
        for node_id, looks in watch.since(began_s).items():
            rings = [look.owners for look in looks]
            assert all(node.id in ring for node in majority for ring in rings), f"{node_id} saw one of the three leave"
            for node in minority:
                was_in = [node.id in ring for ring in rings]
                turns = [(old, new) for old, new in itertools.pairwise(was_in) if old != new]
                assert turns == [(True, False), (False, True)], f"{node.id}, as {node_id} saw it"
    after = await ring_changes(cluster)
    changes = {item: after[item] - before[item] for item in after}
    figure("split 2|3: most ring changes at a node of the three", max(changes[node.id] for node in majority), "")
    figure("split 2|3: most ring changes at a node of the two", max(changes[node.id] for node in minority), "")
    assert max(changes[node.id] for node in majority) <= 4
    assert authorities <= {"etcd", "none"}


# --- a paused node ------------------------------------------------------------------------------------

KEYS = 200
READ_ON_S = 3
"""How long reading goes on once it is back: its slots are others than before."""
AHEAD = 12
"""Reads of each kind that wait in the kernel's queues of a paused node when it goes on."""


@dataclass
class Answers:
    """Counts the answers of a node after its pause, by kind."""

    fresh: int = 0
    missed: int = 0
    refused: int = 0
    unconfirmed: int = 0
    failed: int = 0
    stale: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{self.fresh} new, {self.missed} missed, {self.refused} refused, {self.unconfirmed} unconfirmed, "
            f"{self.failed} timed out, {len(self.stale)} stale"
        )


async def read_one(cluster, node, path: str, answers: Answers, since_s: float) -> None:
    url = URL(f"http://{node.http}/kv/{path}", encoded=True)
    async with cluster.session.get(url) as response:
        body = await response.read()
        at_s = time.monotonic() - since_s
        if response.status == 200 and body == b"new":
            answers.fresh += 1
        elif response.headers.get("X-Zephyr-Authority") == "unconfirmed":
            answers.unconfirmed += 1
        elif response.status == 404:
            answers.missed += 1
        elif response.status == 503:
            answers.refused += 1
        elif response.status == 504:
            answers.failed += 1
        else:
            answers.stale.append(f"{path} at {at_s:.3f} s: {response.status} {body!r}")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("arguments", "pause_s"),
    [
        short((*QUICK, "--lease-ttl", "2s"), 5),
        chaos((), 30),
    ],
)
async def test_a_node_that_was_paused_serves_nothing_stale_and_is_back_in_the_ring(
    start_cluster, figure, arguments, pause_s
):
    cluster = await start_cluster(NODES, *arguments)
    victim = cluster.nodes[0]
    others = everybody_else(cluster, victim)
    keys = [f"key-{number}" for number in range(KEYS)]
    for number, key in enumerate(keys):
        assert (await cluster.request(cluster.nodes[number % NODES], "PUT", f"/kv/{key}", b"old"))[0] == 201
    async with watching(cluster) as watch:
        await watch.until(lambda look: True, ids(cluster.nodes), WAIT_MAX_S, time.monotonic())
        stopped_s = time.monotonic()
        victim.process.send_signal(signal.SIGSTOP)
        try:
            out_s = await watch.until_one_ring(ids(others), ids(others), promised(max(25, pause_s)), stopped_s)
            figure("stopped: out of every other ring", out_s)
            for number, key in enumerate(keys):
                status, _ = await cluster.request(others[number % len(others)], "PUT", f"/kv/{key}", b"new")
                assert status in (201, 204)
            await asyncio.sleep(max(0, stopped_s + pause_s - 0.5 - time.monotonic()))  # The pause is that long.
            answers = {"?r=1": Answers(), "": Answers()}
            async with asyncio.TaskGroup() as group:
                for key in keys[:AHEAD]:
                    for query, seen in answers.items():
                        group.create_task(read_one(cluster, victim, key + query, seen, stopped_s + pause_s))
                await asyncio.sleep(max(0.2, stopped_s + pause_s - time.monotonic()))
                on_s = time.monotonic()
                victim.process.send_signal(signal.SIGCONT)
                reading = group.create_task(read_all_the_while(cluster, victim, keys, answers, on_s))
                back_s = await watch.until_one_ring(ids(cluster.nodes), ids(cluster.nodes), promised(15), on_s)
                await asyncio.sleep(READ_ON_S)
                await until(lambda: all(seen.fresh for seen in answers.values()), "it serves the new values")
                reading.cancel()
        finally:
            victim.process.send_signal(signal.SIGCONT)
    figure(f"stopped for {pause_s} s: back in every ring, all digests equal", back_s)
    for query, seen in answers.items():
        figure(f"stopped for {pause_s} s: reads through it from SIGCONT on, {query[1:] or 'quorum'}", seen, "")
        assert not seen.stale, seen.stale[:10]


async def read_all_the_while(cluster, node, keys: list[str], answers: dict[str, Answers], since_s: float) -> None:
    """Read in a tight loop, with r=1 and with a quorum, until it is cancelled."""
    for key in itertools.cycle(keys):
        for query, seen in answers.items():
            await read_one(cluster, node, key + query, seen, since_s)
