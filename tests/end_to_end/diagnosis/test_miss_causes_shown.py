"""One key for each cause of a miss on three real nodes, in each place that names or counts it."""

import asyncio
import os
import re

import pytest

from tests.support.processes.debug_browser import expect, show
from tests.support.resp.wire import connected
from tests.support.waiting import WAIT_MAX_S
from zephyr.chaos.values import incompressible

CAUSES = ("expired", "evicted", "deleted", "flushed", "unknown")
"""Also the names of the keys."""
FILLERS_MAX = 400
PICTURES_FOLDER = os.environ.get("ZEPHYRCACHE_PICTURES")


async def cluster_with_misses(start_cluster):
    cluster = await start_cluster(3, "--memory", "16MiB", "--request-timeout", "30s", etcd=False, redis=True)
    node = cluster.nodes[0]

    async def change(method, path, data=None):
        assert (await cluster.request(node, method, path, data))[0] < 300

    async def is_held(key):
        replicas = (await cluster.json(node, f"/cluster/explain/{key}"))["replicas"]
        return any(replica["state"] in ("value", "unreachable") for replica in replicas)

    await change("PUT", "/kv/evicted?w=all", b"v")
    for number in range(FILLERS_MAX):
        await change("PUT", f"/kv/filler-{number}?w=all", incompressible(500_000))
        if not await is_held("evicted"):
            break
    for key in ("deleted?w=all", "flushed?w=all", "expired?w=all&ttl=1ms"):
        await change("PUT", f"/kv/{key}", b"v")
    await change("DELETE", "/kv/deleted?w=all")
    await change("DELETE", "/kv/?prefix=flushed")
    async with asyncio.timeout(WAIT_MAX_S):  # A flush returns when a majority knows of it.
        for key in CAUSES:
            while await is_held(key):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    return cluster


async def test_both_protocols_count_each_cause_and_http_names_it(start_cluster):
    cluster = await cluster_with_misses(start_cluster)
    node = cluster.nodes[1]
    async with connected(int(node.redis.partition(":")[2])) as redis:
        for key in CAUSES:
            for method in ("GET", "HEAD"):
                async with cluster.send(node, method, f"/kv/{key}?r=all") as response:
                    assert (response.status, response.headers["X-Zephyr-Miss"]) == (404, key)
                    assert ("X-Zephyr-Miss-Unix-Ms" in response.headers) == (key != "unknown")
        await redis("GET deleted", "GET unknown", "MGET deleted deleted unknown", "HGETALL deleted")
        counts = dict.fromkeys(CAUSES, 2) | {"deleted": 6, "unknown": 4}
        stats = (await redis("INFO stats")).decode()
    metrics = (await cluster.request(node, "GET", "/metrics"))[1].decode()
    for cause, count in counts.items():
        assert f"keyspace_misses_{cause}:{count}\r\n" in stats
        assert f'zephyr_misses_by_cause_total{{cause="{cause}"}} {count}.0\n' in metrics
    assert "keyspace_misses:16\r\n" in stats
    assert (await cluster.json(node, "/info"))["miss_causes"] == counts
    misses = (await cluster.json(node, "/debug/cluster"))["misses"]
    assert misses["causes"] == counts
    assert misses["conclusion"] == "13 % of the misses are of evicted keys; more memory would help"


@pytest.mark.nightly
@pytest.mark.browser
@pytest.mark.timeout(180)
async def test_the_page_names_the_cause_of_each_key_and_draws_the_conclusion(start_cluster, new_page):
    cluster = await cluster_with_misses(start_cluster)
    for key in (*CAUSES, "evicted") * 4:
        assert (await cluster.request(cluster.nodes[1], "GET", f"/kv/{key}?r=all"))[0] == 404
    page, seen = await show(new_page, cluster.nodes[0])
    at = r"at \d\d:\d\d:\d\d\.\d{3}.*"
    words = f"expired {at}", f"evicted {at}, last by n[123]", f"deleted {at}, through n1", f"flushed {at}", "not known"
    for key, wanted in zip(CAUSES, words, strict=True):
        await page.locator("#key").fill(key)
        await page.locator("#key").press("Enter")
        await expect(page.locator(".key .miss")).to_contain_text(re.compile(wanted))
        if PICTURES_FOLDER:
            await page.locator(".panel.key").screenshot(path=f"{PICTURES_FOLDER}/miss-{key}.png")
    await expect(page.locator(".misses")).to_contain_text(
        "33 % of the misses are of evicted keys; more memory would help"
    )
    if PICTURES_FOLDER:
        await page.locator(".misses").screenshot(path=f"{PICTURES_FOLDER}/misses.png")
    await page.locator(".misses").get_by_role("link", name="what fills the memory").click()
    await expect(page.locator(".prefixes table")).to_be_in_viewport()
    assert seen.complaints == []
