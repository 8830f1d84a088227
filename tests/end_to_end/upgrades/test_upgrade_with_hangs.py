"""Owners hang during the upgrade from release 0.6, which cannot take an update over, and after it."""

import asyncio
import contextlib
import itertools
import signal
from collections import Counter

import pytest

from tests.support.processes.upgrading import NEW, PATIENT, Upgrade, old_program
from tests.support.waiting import until
from zephyr.protocol import features

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]

STEPS = 10


class Counting:
    """Clients that each increment a counter of their own through one node, and so know what each reply must be."""

    def __init__(self, cluster, query):
        self.cluster, self.query = cluster, query
        self.entries = {}
        """Counter -> the node that gets its requests."""
        self.values, self.unknown, self.steps = Counter(), Counter(), Counter()
        self.failures = []
        self.is_stopped = False

    async def choose_keys(self, victim, prefix):
        """Each other node gets a counter for each place of the victim among the owners."""
        keys = (f"{prefix}-{number}" for number in itertools.count())
        for node, place in itertools.product([node for node in self.cluster.nodes if node is not victim], range(3)):
            for key in keys:
                if (await self.cluster.json(node, f"/debug/ring?key={key}"))["owners"][place] == victim.id:
                    self.entries[key] = node
                    break

    async def count(self, key):
        while not self.is_stopped:
            status, body = await self.cluster.request(self.entries[key], "POST", f"/kv/{key}?incr=1{self.query}")
            if status == 200:
                surplus = int(body) - self.values[key] - 1
                assert 0 <= surplus <= self.unknown[key], f"{key} has lost or doubled an increment"
                self.unknown[key] -= surplus
                self.values[key] = int(body)
                self.steps[key] += 1
            else:
                assert status in (503, 504), body
                self.unknown[key] += status == 504
                self.failures.append((key, body))
            await asyncio.sleep(0.02)

    async def make_progress(self):
        self.steps.clear()
        await until(lambda: all(self.steps[key] >= STEPS for key in self.entries), "each counter advances")


@contextlib.contextmanager
def hanging(upgrade, node):
    upgrade.traffic.nodes.remove(node)
    node.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.signal(signal.SIGCONT)
        upgrade.traffic.nodes.append(node)


async def failures_in_a_hang(upgrade, victim, prefix, query=""):
    """All counters must advance while the victim hangs, and stay right when it wakes up with its backlog."""
    counting = Counting(upgrade.cluster, query)
    await counting.choose_keys(victim, prefix)
    async with asyncio.TaskGroup() as group:
        for key in counting.entries:
            group.create_task(counting.count(key))
        await counting.make_progress()
        with hanging(upgrade, victim):
            await counting.make_progress()
        await upgrade.wait_healthy()
        await counting.make_progress()
        counting.is_stopped = True
    return counting.failures


async def test_updates_recover_from_a_hang_in_a_mixed_cluster_and_none_fails_after_finish(start_cluster, figure):
    flags = ["--evict-after", "1h", "--lease-ttl", "60s"]  # Recovery must not need a change of the ring.
    cluster = await start_cluster(4, *flags, program=old_program(features.TAKEOVER - 1))
    first, second, third, fourth = cluster.nodes
    async with Upgrade(cluster, keys=500) as upgrade:

        async def hang(victim, stage):
            figure(f"failed updates, {stage}", len(await failures_in_a_hang(upgrade, victim, stage)), "")

        await hang(first, "all-old")
        await upgrade.roll(NEW, first, second)
        await hang(third, "old-owner")
        await hang(first, "new-owner")
        await upgrade.roll(NEW, third, fourth)
        await hang(second, "unfinished")
        await upgrade.finish()
        for node in (fourth, third):  # Without a takeover, no deadline is long enough.
            assert await failures_in_a_hang(upgrade, node, f"finished-{node.id}", f"&{PATIENT}") == []
    assert [node.id for node in cluster.nodes if "Traceback" in node.log.read_text()] == []
