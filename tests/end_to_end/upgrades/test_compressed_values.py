"""Compression on real nodes: through an upgrade from 0.5.0, and with values that expand a thousandfold."""

import asyncio
import re
import sys
from pathlib import Path

import pytest

from tests.support.processes.upgrading import NEW, RedisData, Upgrade, old_program
from tools.sweep.nodes import formula_bytes
from zephyr.chaos.values import json_like

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]


class Pages:
    """Each step of an upgrade adds values that would gain from compression."""

    def __init__(self):
        self.values = {}

    async def change(self, node):
        """Return whether the new values are compressed."""
        found = set()
        for command in ("SET", "SETNX"):
            key, value = f"page-{len(self.values)}", json_like(5000 + len(self.values))
            self.values[key] = value
            _, usage = await RedisData.ask(node, 4, [command, key, value], f"MEMORY USAGE {key}")
            found.add(usage < len(value) / 2)
        [is_compressed] = found
        return is_compressed

    write = change

    async def check(self, node):
        assert await RedisData.ask(node, 4, ["MGET", *self.values]) == [[*self.values.values()]]


async def saved_bytes(cluster):
    pages = [(await cluster.request(node, "GET", "/metrics"))[1] for node in cluster.nodes]
    return [float(re.search(rb"\nzephyr_store_saved_bytes (.*)", page)[1]) for page in pages]


async def test_compression_begins_when_the_upgrade_is_finished_and_its_values_outlast_it(start_cluster, tmp_path):
    old, pages = old_program(5), Pages()
    flags = ["--state-dir", str(tmp_path / "state"), "--request-timeout", "30s", "--evict-after", "1h"]
    cluster = await start_cluster(3, *flags, program=old, redis=True)
    first = cluster.nodes[0]
    async with Upgrade(cluster, keys=100, parts=[pages]) as upgrade:
        for program in (NEW, old, NEW):
            await upgrade.roll(program)
            assert not await pages.change(first)
        assert await saved_bytes(cluster) == [0, 0, 0]
        await upgrade.finish()
        assert await pages.change(first)
        await upgrade.restart_all(NEW)
        assert await pages.change(first)
        saved = max(await saved_bytes(cluster))
        cluster.arguments = [*cluster.arguments, "--compression", "off"]
        await upgrade.restart_all(NEW)
        assert not await pages.change(first)
        assert max(await saved_bytes(cluster)) == saved > 0


def peak_bytes(node):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) << 10


@pytest.mark.skipif(sys.platform != "linux", reason="the resident size comes from /proc")
async def test_reads_of_a_thousand_values_that_expand_a_thousandfold_stay_within_the_formula(start_cluster):
    memory, value = 64 << 20, bytes(1 << 20)
    cluster = await start_cluster(3, "--memory", str(memory), "--request-timeout", "30s", etcd=False, redis=True)
    first = cluster.nodes[0]
    for key in range(1000):
        assert await RedisData.ask(first, 0, ["SET", key, value]) == ["+OK"]
    assert (await cluster.json(first, "/info"))["bytes"] < len(value)
    everything = [RedisData.ask(node, 0, ["MGET", *range(1000)]) for node in (first, *cluster.nodes)]
    assert all(reply.startswith("-") for [reply] in await asyncio.gather(*everything))
    assert await RedisData.ask(first, 0, ["MGET", *range(16)]) == [[value] * 16]
    for form in ("GET {}", "GETEX {} EX 1000"):
        assert await RedisData.ask(first, 0, *map(form.format, range(300))) == [value] * 300
    assert max(map(peak_bytes, cluster.nodes)) < formula_bytes(memory)
