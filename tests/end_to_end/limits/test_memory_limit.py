"""Real nodes at their memory limit."""

import itertools
import json
import re
import sys
from pathlib import Path

import pytest

from tests.support.processes.full_nodes import FullNodes
from tests.support.waiting import until
from zephyr.chaos.values import incompressible
from zephyr.system.cgroup import CONTAINER_SHARE, PROCESS_BYTES

pytestmark = pytest.mark.timeout(600)


@pytest.mark.nightly
async def test_a_full_cluster_heals_its_keys_in_use_and_counts_the_copies_left_out(start_cluster):
    cluster = await start_cluster(4, "--memory", "16MiB", "--evict-after", "1s", etcd=False)
    *others, victim = cluster.nodes
    cache = FullNodes(cluster.session, [f"http://{node.http}" for node in others])
    await cache.fill()
    victim.kill()
    await cache.check_healed()
    _, metrics = await cluster.request(others[0], "GET", "/metrics")
    assert re.search(rb"\nzephyr_repair_left_out_total [1-9]", metrics)


@pytest.mark.nightly
@pytest.mark.skipif(sys.platform != "linux", reason="the resident size comes from /proc")
async def test_a_node_stays_in_its_container_and_regains_its_capacity_when_values_grow(start_cluster):
    memory = 256 << 20
    cluster = await start_cluster(1, "--memory", str(memory), etcd=False)
    [node] = cluster.nodes
    capacity = (await cluster.json(node, "/info"))["bytes_max"]

    async def batch(operation, keys, status, **fields):
        for first in range(0, len(keys), 1000):
            body = json.dumps([{"op": operation, "key": key, **fields} for key in keys[first : first + 1000]])
            _, rows = await cluster.request(node, "POST", "/batch?timeout=30s", body.encode())
            assert {row["status"] for row in json.loads(rows)} == {status}

    small = [f"s{number}" for number in range(capacity // 680)]
    await batch("put", small, 201, text="x" * 420)
    await batch("get", small[::50], 200)
    numbers = itertools.count(1)

    async def write_large(count=50):
        for number in itertools.islice(numbers, count):
            assert (await cluster.request(node, "PUT", f"/kv/l{number}", incompressible(100_000)))[0] == 201
            if not number % 400:  # A sixth of the memory, so these keys are never older than all large ones.
                await batch("get", small[::50], 200)
        info = await cluster.json(node, "/info")
        assert info["resident_bytes"] > info["bytes"]
        return info["bytes"] > 0.9 * capacity

    await write_large(capacity // 100_000)
    await until(write_large, "the store has its memory back")
    await batch("get", small[::50], 200)
    peak_kib = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]  # noqa: ASYNC240
    assert int(peak_kib) << 10 < PROCESS_BYTES + memory / CONTAINER_SHARE
