"""Large and numerous requests on a real cluster: nodes slow their clients, and stay within their memory."""

import asyncio
import base64
import io
import json
from collections import Counter
from pathlib import Path

import aiohttp
import pytest

from tests.support.network_faults import never_a_network_fault
from tests.support.processes.settled_ring import settled_ring
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.chaos.values import incompressible


def puts(prefix: str, count: int, value_bytes: int) -> bytes:
    value = base64.b64encode(incompressible(value_bytes)).decode()
    return json.dumps([{"op": "put", "key": f"{prefix}{number}", "value": value} for number in range(count)]).encode()


def peak_mib(node) -> int:
    return int(Path(f"/proc/{node.process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


@pytest.fixture
async def post():
    """Return a function that sends a batch, and returns the statuses of its rows, or "refused"."""
    connector, timeout = aiohttp.TCPConnector(limit=0), aiohttp.ClientTimeout(total=WAIT_MAX_S)
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:

        async def send(node, body: bytes, query: str = "") -> list:
            async with session.post(f"http://{node.http}/batch?{query}", data=io.BytesIO(body)) as response:
                if response.status == 429:
                    assert response.headers["Retry-After"] == "1"
                    return ["refused"]
                return [row["status"] for row in await response.json()]

        yield send


async def test_the_largest_batch_does_not_overload_an_idle_cluster_with_little_memory(start_cluster, post):
    cluster = await start_cluster(3, "--memory", "64MiB", etcd=False)
    for quorum in ("quorum", "all", "1"):
        assert await post(cluster.nodes[0], puts(quorum, 7, 800_000), f"w={quorum}&timeout=60s") == [201] * 7
    _, metrics = await cluster.request(cluster.nodes[0], "GET", "/metrics")
    assert b'zephyr_peer_requests_total{result="overloaded"} 0' in metrics


@pytest.mark.nightly
@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs Linux's account of peak memory")
async def test_forty_clients_that_read_large_batches_are_slowed_within_the_memory(start_cluster, post):
    node = (await start_cluster(3, "--memory", "64MiB", etcd=False)).nodes[0]
    for prefix in "ab":
        await post(node, puts(prefix, 5, 1_000_000), "w=all&timeout=60s")
    gets = json.dumps([{"op": "get", "key": f"{prefix}{number}"} for prefix in "ab" for number in range(5)]).encode()
    before_mib = peak_mib(node)
    results = await asyncio.gather(*(post(node, gets, "timeout=60s") for _ in range(40)))
    assert peak_mib(node) - before_mib < 100, "all responses together have over 500 MiB"
    assert [200] * 10 in results
    assert all(result in ([200] * 10, ["refused"]) for result in results)


@pytest.mark.nightly
async def test_a_storm_of_batches_is_shed_while_the_ring_and_small_requests_go_on(start_cluster, post):
    cluster = await start_cluster(3)
    node, seen = cluster.nodes[0], Counter()
    # With shared keys, a batch that is late on a busy machine would be refused for the others' writes.
    bodies = [puts(f"storm-{writer}-", 1000, 10) for writer in range(400)]

    async def write(body: bytes) -> None:
        while True:
            seen.update(await post(node, body))

    async def has_shed_and_served() -> bool:
        assert (await cluster.request(node, "GET", "/healthz"))[0] == 200
        assert (await cluster.request(node, "PUT", "/kv/light?timeout=30s", b"v"))[0] in {201, 204}
        return seen["refused"] > 400 and seen[201] + seen[204] > 5000

    before = await settled_ring(cluster)
    async with asyncio.TaskGroup() as group:
        writers = [group.create_task(write(body)) for body in bodies]
        await until(has_shed_and_served)
        for writer in writers:
            writer.cancel()
    assert seen[201] + seen[204] > 10 * (seen[503] + seen[504]), "work that was admitted is completed"
    assert await post(node, puts("after", 10, 10), "timeout=60s") == [201] * 10
    assert await settled_ring(cluster) == before


@pytest.mark.nightly
@pytest.mark.parametrize("entries", [1, 3], ids=["one-node", "all-nodes"])
async def test_a_minute_at_saturation_is_no_fault_of_the_network(start_cluster, entries):
    cluster = await start_cluster(3)

    async def write(writer: int) -> None:
        body = puts(f"busy-{writer}-", 1000, 10)
        while True:
            await cluster.request(cluster.nodes[writer % entries], "POST", "/batch", body)

    async with never_a_network_fault(cluster), asyncio.TaskGroup() as group:
        writers = [group.create_task(write(writer)) for writer in range(60)]
        await asyncio.sleep(60)  # The diagnosis looks back so far.
        for writer in writers:
            writer.cancel()
