"""A web application that keeps slow results in ZephyrCache. docs/web-application.md explains it.

    python examples/web_application.py http://127.0.0.1:8080 http://127.0.0.1:8081
    curl http://127.0.0.1:8000/reports/42

A request for a report looks into the cache first (cache-aside). If the report is missing, one process makes it, and all
others wait for that. A key that only one client can create is the lock.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

from aiohttp import web

from zephyr.client import AsyncClient, ClientError

REPORT_TTL = "10m"
LOCK_TTL = "30s"
"""Longer than a report takes. If the process that makes it ends, the others go on after this time."""
LOOK_AGAIN_S = 0.1
WAIT_MAX_S = 30.0


async def make_report(name: str) -> bytes:
    """Do the slow work: this stands for a database or another service."""
    await asyncio.sleep(1)
    return f"report {name}\n".encode()


async def cached_report(cache: AsyncClient, name: str) -> bytes:
    """Return a report from the cache. If it is missing, one process makes it, and the others wait."""
    key, lock, report = f"report:{name}", f"lock:report:{name}", None
    with suppress(ClientError):  # An outage of the cache only slows the application down.
        for _ in range(round(WAIT_MAX_S / LOOK_AGAIN_S)):
            if (report := await cache.get(key)) is not None:
                return report
            if etag := await cache.add(lock, "locked", ttl=LOCK_TTL):
                try:
                    report = await cache.get(key)  # Another process may have made it a moment ago.
                    if report is None:
                        report = await make_report(name)
                        await cache.set(key, report, ttl=REPORT_TTL)
                    return report
                finally:
                    await cache.delete(lock, if_match=etag)  # If the lock has expired, it may be someone else's.
            await asyncio.sleep(LOOK_AGAIN_S)
    return await make_report(name) if report is None else report


CACHE = web.AppKey("cache", AsyncClient)


async def show_report(request: web.Request) -> web.Response:
    """Answer `GET /reports/{name}`."""
    return web.Response(body=await cached_report(request.app[CACHE], request.match_info["name"]))


def application(nodes: list[str]) -> web.Application:
    """Make the application. `nodes`: URLs of some nodes of the cluster."""

    async def open_cache(app: web.Application) -> AsyncIterator[None]:
        async with AsyncClient(nodes) as cache:
            app[CACHE] = cache
            yield

    app = web.Application()
    app.cleanup_ctx.append(open_cache)
    app.add_routes([web.get("/reports/{name}", show_report)])
    return app


if __name__ == "__main__":
    web.run_app(application(sys.argv[1:] or ["http://127.0.0.1:8080"]), host="127.0.0.1", port=8000)
