"""Values, batches and pages of keys work with every `--value-max`, on real processes."""

import asyncio
import base64
import io
import json
import random

import pytest

from zephyr.chaos.values import incompressible


@pytest.mark.parametrize("value_max", ["1KiB", pytest.param("64KiB", marks=pytest.mark.nightly)])
async def test_batches_and_pages_of_keys_work_where_values_are_small(start_cluster, value_max):
    cluster = await start_cluster(3, "--value-max", value_max)
    value = base64.b64encode(incompressible(700 if value_max == "1KiB" else 1500)).decode()
    keys = [f"{number:03}" + "k" * 900 for number in range(128)]
    puts = [{"op": "put", "key": key, "value": value} for key in keys]
    status, body = await cluster.request(cluster.nodes[0], "POST", "/batch", json.dumps(puts).encode())
    assert status == 200
    assert {row["status"] for row in json.loads(body)} == {201}
    for node in cluster.nodes:
        found, cursor = [], ""
        while cursor is not None:
            status, body = await cluster.request(node, "GET", f"/scan?limit=1000&cursor={cursor}")
            assert status == 200, body
            page = json.loads(body)
            found, cursor = found + page["keys"], page["cursor"]
        assert sorted(found) == keys


@pytest.mark.nightly
async def test_the_largest_value_is_written_and_read_within_the_default_deadline(start_cluster):
    cluster = await start_cluster(3, "--value-max", "64MiB", "--memory", "512MiB")
    value = random.Random(1).randbytes(64 << 20)
    assert (await cluster.request(cluster.nodes[0], "PUT", "/kv/large", io.BytesIO(value)))[0] == 201
    for node in cluster.nodes:
        assert await cluster.request(node, "GET", "/kv/large") == (200, value)


@pytest.mark.nightly
async def test_a_rolling_restart_lowers_the_limit_and_keeps_the_larger_values(start_cluster):
    cluster = await start_cluster(2, "--value-max", "4MiB")
    value = random.Random(1).randbytes(2_000_000)
    assert (await cluster.request(cluster.nodes[0], "PUT", "/kv/large", io.BytesIO(value)))[0] == 201
    cluster.arguments[-1] = "1MiB"
    for node in cluster.nodes:
        await asyncio.to_thread(node.terminate)
        cluster.start(node)
        await cluster.wait_ready(node)
        assert await cluster.request(node, "GET", "/kv/large?r=all") == (200, value)
        assert (await cluster.request(node, "PATCH", "/kv/large?ttl=1h&w=all"))[0] == 204
