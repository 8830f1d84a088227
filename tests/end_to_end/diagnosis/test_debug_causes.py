"""`/debug` as a new operator sees it, while applications get into trouble and a node dies."""

import asyncio
import contextlib
import random
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
import redis.asyncio

from tests.support.processes.debug_browser import DEADLINE_S, expect, show
from tests.support.waiting import promised
from zephyr.api.admin.history import MINUTE_STEPS, RECENT_STEPS, STEP_S
from zephyr.chaos.values import incompressible

pytestmark = [pytest.mark.browser, pytest.mark.nightly, pytest.mark.timeout(300)]

NAMED_MAX_S = 10.0
"""From the start of a problem until the page names its cause: the promise."""
HUGE_KEY = "report:2026"
HUGE_VALUE = incompressible(900 * 1024)
THUMBNAIL = incompressible(40 * 1024)
"""Large enough to fill the cache with few requests."""


async def browse(client: Any) -> None:
    key = f"user:{random.randrange(20)}"
    await client.get(key) or await client.set(key, "Ann")


async def pop_jobs(client: Any) -> None:
    with pytest.raises(redis.ResponseError, match="unknown command"):
        await client.execute_command("XREAD", "STREAMS", "jobs", "0")


async def read_report(client: Any) -> None:
    await client.get(HUGE_KEY) or await client.set(HUGE_KEY, HUGE_VALUE)


async def crawl(client: Any) -> None:
    key = f"thumbnail:{random.randrange(2000)}"
    await client.get(key) or await client.set(key, THUMBNAIL)


@contextlib.asynccontextmanager
async def application(
    node: Any, name: str, work: Callable[[Any], Awaitable[None]], pause_s: float, database: int = 0
) -> AsyncIterator[None]:
    """Repeat some work through a node's Redis port."""
    stop = asyncio.Event()

    async def run() -> None:
        async with redis.asyncio.from_url(f"redis://{node.redis}/{database}", client_name=name) as client:
            while not stop.is_set():
                with contextlib.suppress(redis.ResponseError):  # As when the node dies.
                    await work(client)
                await asyncio.sleep(pause_s)

    task = asyncio.create_task(run())
    try:
        yield
    finally:
        stop.set()
        await task


async def test_each_cause_of_trouble_is_named_within_ten_seconds(start_cluster, new_page, figure):
    cluster = await start_cluster(4, "--memory", "8MiB", redis=True)
    n1, n2, n3, n4 = cluster.nodes
    page, seen = await show(new_page, n1)
    await expect(page.locator(".live-copies")).to_contain_text("3 live copies: 16\u202f384")

    async def named(what: str, *patterns: str, part: str = ".causes") -> None:
        began_s = time.monotonic()
        for pattern in patterns:
            await expect(page.locator(part)).to_contain_text(re.compile(pattern.replace(" ", r"\s+"), re.DOTALL))
        figure(f"the page names {what}", time.monotonic() - began_s)
        assert time.monotonic() - began_s < promised(NAMED_MAX_S)

    async with contextlib.AsyncExitStack() as running:
        await running.enter_async_context(application(n1, "shop", browse, 0.02))
        await running.enter_async_context(application(n1, "worker", pop_jobs, 0.2))
        await named("an unknown command", r"XREAD is not supported\. .* last from worker \(127\.0\.0\.1:\d+\) at n1")
        await running.enter_async_context(application(n2, "reports", read_report, 0.3, database=2))
        await named("a huge key", rf"The key {HUGE_KEY} in database 2 is huge\. GET read 900 KiB .* from reports")
        await page.locator(".causes").get_by_role("button", name=HUGE_KEY).click()
        await expect(page.locator(".key .answer")).to_contain_text(f"{HUGE_KEY} in db 2 is a string of 900 KiB")
        await running.enter_async_context(application(n3, "crawler", crawl, 0.005))
        await named(
            "a thrashing cache",
            r"The cache has too little memory.*Memory is full at [\d.]+ MiB in total",
            part="#health",
        )
        n4.kill()
        await named("a death", "n4 died", r"7\d % of the slots have 2 copies", part="main")
        await expect(page.locator(".ring .shares tbody tr")).to_have_count(3)
        await expect(page.locator(".live-copies")).to_contain_text("3 live copies: 16\u202f384")

    warned_s = MINUTE_STEPS * STEP_S  # The warning of thrashing outlasts the load by this time.
    await expect(page.locator(".banner.down")).to_be_visible(timeout=(warned_s + DEADLINE_S) * 1000)
    late, seen_late = await show(new_page, n2, level="down")
    await expect(late.locator(".story")).to_contain_text("n4 died")
    await expect(late.locator(".troubles tr", has_text="XREAD")).to_contain_text("not supported")
    await expect(late.locator(".slowest tr", has_text=HUGE_KEY).first).to_contain_text("900 KiB")
    histories = (await cluster.json(n2, "/debug/history"))["nodes"]
    assert {node["id"] for node in histories} == {"n1", "n2", "n3"}
    assert all(len(node["steps"]) > RECENT_STEPS for node in histories)
    assert all(any(step["evictions"] for step in node["steps"]) for node in histories)
    assert f"http://{n2.http}/debug/history" in seen_late.urls
    assert seen.complaints == seen_late.complaints == []
