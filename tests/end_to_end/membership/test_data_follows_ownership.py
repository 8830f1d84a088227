"""The cost of joins, leaves, deaths and restarts with much data: no lost key, no failed request, and a measured time.

`.venv/bin/python -m pytest --tier nightly -k much_data tests/end_to_end` prints the figures of
docs/internals/testing.md. ZEPHYRCACHE_KEYS=20000 is a quick run.
"""

import asyncio
import base64
import json
import os
import random
import signal
import statistics
import time
from collections.abc import Awaitable, Callable

import aiohttp
import pytest

from zephyr.chaos.values import incompressible
from zephyr.local.process import NodeProcess
from zephyr.replication.closing import INTERVAL_MAX_S

KEYS = int(os.environ.get("ZEPHYRCACHE_KEYS", "200000"))
VALUE_BYTES = (100, 10_000)
"""Sizes between these, each order of magnitude as often as the other."""
BATCH = 200
CATCH_UP_MAX_S = 120.0
"""Longest wait until a change is over; the test reports the measured time."""
READ_PAUSE_S = 0.01


def value_of(number: int) -> bytes:
    """Return the value of a key: each has its own size and content."""
    low, high = VALUE_BYTES
    size = round(low * (high / low) ** random.Random(number).random())
    return (b"%d " % number * (size // 2 + 1))[:size]


class Cache:
    """A cluster with its expected keys, and the failures and latencies of requests during a change."""

    def __init__(self, cluster, figure) -> None:
        self.cluster = cluster
        self.figure = figure
        self.serving = list(cluster.nodes)
        """Nodes to which clients are sent."""
        self.failed: list[str] = []
        self.latencies_s: list[float] = []

    async def batch(self, operations: list[dict[str, str]]) -> list[dict[str, object]]:
        """Send one batch to a node that serves."""
        node = self.serving[0]
        status, body = await self.cluster.request(node, "POST", "/batch?timeout=30s", json.dumps(operations).encode())
        assert status == 200, body[:200]
        return json.loads(body)

    async def fill(self) -> None:
        """Write all keys."""
        for first in range(0, KEYS, BATCH):
            numbers = range(first, min(first + BATCH, KEYS))
            rows = [{"op": "put", "key": f"k{n}", "value": base64.b64encode(value_of(n)).decode()} for n in numbers]
            assert all(row["status"] in (201, 204) for row in await self.batch(rows))

    async def count_lost(self) -> int:
        """Read all keys, and return how many are not as they were written."""
        lost = 0
        for first in range(0, KEYS, BATCH):
            numbers = range(first, min(first + BATCH, KEYS))
            rows = await self.batch([{"op": "get", "key": f"k{number}"} for number in numbers])
            for number, row in zip(numbers, rows, strict=True):
                lost += row["status"] != 200 or base64.b64decode(row["value"]) != value_of(number)
        return lost

    async def read_on(self) -> None:
        """Read one key after the other until it is cancelled."""
        rng = random.Random(1)
        while True:
            node, number = rng.choice(self.serving), rng.randrange(KEYS)
            began_s = time.monotonic()
            status, body = await self.cluster.request(node, "GET", f"/kv/k{number}")
            self.latencies_s.append(time.monotonic() - began_s)
            if status != 200:
                self.failed.append(f"k{number} through {node.id}: {status} {body[:200]!r}")
            await asyncio.sleep(READ_PAUSE_S)

    async def copied_bytes(self) -> dict[int, float]:
        """Return how much each running process has fetched from others since it started."""
        copied = {}
        for node in self.cluster.nodes:
            if node.process is not None:
                _, text = await self.cluster.request(node, "GET", "/metrics")
                lines = [line for line in text.decode().splitlines() if line.startswith("zephyr_repair_bytes_total ")]
                copied[node.process.pid] = float(lines[0].split()[1])
        return copied

    async def settled(self, *ids: str) -> None:
        """Wait until the ring has these members, and each of them holds its data."""
        nodes = [node for node in self.cluster.nodes if node.id in ids]
        async with asyncio.timeout(CATCH_UP_MAX_S):
            while not await self._is_settled(ids, nodes):  # noqa: ASYNC110  # another process sends no event
                await asyncio.sleep(0.05)

    async def _is_settled(self, ids: tuple[str, ...], nodes: list[NodeProcess]) -> bool:
        try:
            rings = [(await self.cluster.json(node, "/debug/views"))["ring"] for node in nodes]
            copying = [(await self.cluster.json(node, "/info"))["slots_pending"] for node in nodes]
        except aiohttp.ClientError:  # One has just started.
            return False
        return not any(copying) and all((tuple(ring["owners"]), ring["step"]) == (ids, "settled") for ring in rings)

    async def measure(self, what: str, change: Callable[[], Awaitable[None]]) -> None:
        """Make a change under load, and read everything afterwards."""
        self.failed, self.latencies_s = [], []
        before, began_s = await self.copied_bytes(), time.monotonic()
        load = asyncio.create_task(self.read_on())
        try:
            await change()
        finally:
            load.cancel()
        took_s = time.monotonic() - began_s
        after = await self.copied_bytes()
        copied_mb = sum(size - before.get(process, 0.0) for process, size in after.items()) / 1e6
        lost = await self.count_lost()
        self.figure(f"{what}: settled", took_s)
        self.figure(f"{what}: keys lost", lost, "")
        self.figure(f"{what}: requests failed of {len(self.latencies_s)}", len(self.failed), "")
        self.figure(f"{what}: copied", round(copied_mb), f"MB, {copied_mb / took_s:.0f} MB/s")
        self.figure(f"{what}: p99 of reads", 1000 * statistics.quantiles(self.latencies_s, n=100)[98], "ms")
        assert (lost, self.failed) == (0, [])


async def stop(*nodes: NodeProcess) -> None:
    """Ask nodes to leave, and wait until they have handed over their data and ended."""
    for node in nodes:
        node.signal(signal.SIGTERM)
    async with asyncio.timeout(CATCH_UP_MAX_S):
        while not all(node.ended for node in nodes):  # noqa: ASYNC110  # another process sends no event
            await asyncio.sleep(0.05)
    for node in nodes:
        assert node.process is not None
        assert node.process.returncode == 0
        node.process = None


@pytest.mark.nightly
@pytest.mark.timeout(1800)
async def test_much_data_survives_deaths_joins_leaves_and_restarts(start_cluster, new_node, figure):
    cluster = await start_cluster(5, "--memory", "2GiB", "--drain-timeout", f"{CATCH_UP_MAX_S:g}s")
    cache = Cache(cluster, figure)
    await cache.fill()
    first, victim = ["n1", "n2", "n3", "n4", "n5"], cluster.nodes[1]
    rest = [node for node in cluster.nodes if node is not victim]

    async def rest_without_a_change() -> None:
        await asyncio.sleep(5)

    async def kill_one() -> None:
        cache.serving = rest
        victim.kill()
        await cache.settled("n1", "n3", "n4", "n5")

    async def return_it() -> None:
        cluster.start(victim)
        await cache.settled(*first)

    async def add_three() -> None:
        for number in (5, 6, 7):
            cluster.nodes.append(new_node(number))
            cluster.start(cluster.nodes[-1])
        await cache.settled(*first, "n6", "n7", "n8")

    async def stop_three() -> None:
        cache.serving = [node for node in cluster.nodes if node.id not in ("n3", "n6", "n8")]
        await stop(*(node for node in cluster.nodes if node not in cache.serving))
        await cache.settled("n1", "n2", "n4", "n5", "n7")

    async def restart_all() -> None:
        ids = ["n1", "n2", "n4", "n5", "n7"]
        nodes = [node for node in cluster.nodes if node.id in ids]
        for node in nodes:
            cache.serving = [other for other in nodes if other is not node]
            await stop(node)
            cluster.start(node)
            await cache.settled(*ids)

    await cache.measure("nothing changes", rest_without_a_change)
    await cache.measure("one killed", kill_one)
    await cache.measure("it returns", return_it)
    await cache.measure("three added at once", add_three)
    await cache.measure("three stopped at once", stop_three)
    await cache.measure("all restarted in turn", restart_all)


@pytest.mark.nightly
@pytest.mark.timeout(900)
async def test_repair_ends_within_a_minute_where_three_times_the_memory_was_written(start_cluster, figure):
    memory_mib, value = 64, base64.b64encode(incompressible(1000)).decode()
    cluster = await start_cluster(3, "--memory", f"{memory_mib}MiB")
    cache = Cache(cluster, figure)
    for first in range(0, 3 * memory_mib * 1000, BATCH):
        cache.serving = [cluster.nodes[first // BATCH % 3]]
        await cache.batch([{"op": "put", "key": f"k{first + number}", "value": value} for number in range(BATCH)])
    evicted = [(await cluster.json(node, "/info"))["items"] for node in cluster.nodes]
    assert max(evicted) < memory_mib * 1000, "every node is full"
    at_the_end = sum((await cache.copied_bytes()).values())
    await asyncio.sleep(60)
    after_a_minute = sum((await cache.copied_bytes()).values())
    await asyncio.sleep(INTERVAL_MAX_S + 15)
    copied_later = sum((await cache.copied_bytes()).values()) - after_a_minute
    figure("copied in the minute after the load", (after_a_minute - at_the_end) / 1e6, "MB")
    figure("copied later", copied_later, "B")
    assert copied_later == 0
