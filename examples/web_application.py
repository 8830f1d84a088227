"""A web application that keeps slow results in ZephyrCache. docs/web-application.md explains it.

    pip install aiohttp
    python examples/web_application.py http://127.0.0.1:8080 http://127.0.0.1:8081
    curl http://127.0.0.1:8000/reports/42

A request for a report looks into the cache first (cache-aside). If the report is missing, one process makes it, and all
others wait for that. A key that only one client can create is the lock.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from typing import NamedTuple, TypeAlias
from urllib.parse import quote

from aiohttp import ClientError, ClientSession, ClientTimeout, web

REPORT_TTL = "10m"
LOCK_TTL = "30s"
"""Longer than a report takes. If the process that makes it ends, the others go on after this time."""
LOOK_AGAIN_S = 0.1
WAIT_MAX_S = 30.0


Header: TypeAlias = dict[str, str]


class Reply(NamedTuple):
    """The answer of a node."""

    status: int
    etag: str = ""
    body: bytes = b""


class Cache:
    """A client of ZephyrCache. Any node answers any request, so it tries the next one when a node is away."""

    def __init__(self, session: ClientSession, nodes: list[str]) -> None:
        self._session = session
        self._nodes = nodes

    async def request(self, method: str, key: str, body: bytes | None = None, condition: Header | None = None) -> Reply:
        """Return the first answer of a node. No answer is the same as 503."""
        for node in list(self._nodes):
            try:
                async with self._session.request(method, f"{node}/kv/{key}", data=body, headers=condition) as answer:
                    return Reply(answer.status, answer.headers.get("ETag", ""), await answer.read())
            except (ClientError, TimeoutError):
                self._nodes.append(self._nodes.pop(0))  # The next request begins with the next node.
        return Reply(503)

    async def get(self, key: str) -> bytes | None:
        """Return a value, or None. A cache that is away is the same as a missing value."""
        reply = await self.request("GET", key)
        return reply.body if reply.status == 200 else None

    async def put(self, key: str, value: bytes, ttl: str) -> None:
        """Store a value. The application goes on if that fails."""
        await self.request("PUT", f"{key}?ttl={ttl}", value)

    async def lock(self, key: str, ttl: str) -> str | None:
        """Create a key, which only one of many clients can do. Return its tag, or None if another client has it."""
        reply = await self.request("PUT", f"{key}?ttl={ttl}", b"locked", {"If-None-Match": "*"})
        return None if reply.status in (409, 412) else reply.etag

    async def unlock(self, key: str, tag: str) -> None:
        """Remove the key, unless it has expired and another client has created it again."""
        if tag:
            await self.request("DELETE", key, condition={"If-Match": tag})


async def make_report(name: str) -> bytes:
    """Do the slow work: this stands for a database or another service."""
    await asyncio.sleep(1)
    return f"report {name}\n".encode()


async def cached_report(cache: Cache, name: str) -> bytes:
    """Return a report from the cache. If it is missing, one process makes it, and the others wait."""
    key = f"report:{quote(name, safe='')}"
    lock = f"lock:{key}"
    for _ in range(round(WAIT_MAX_S / LOOK_AGAIN_S)):
        if (report := await cache.get(key)) is not None:
            return report
        tag = await cache.lock(lock, LOCK_TTL)
        if tag is not None:
            try:
                report = await cache.get(key)  # Another process may have made it a moment ago.
                if report is None:
                    report = await make_report(name)
                    await cache.put(key, report, REPORT_TTL)
                return report
            finally:
                await cache.unlock(lock, tag)
        await asyncio.sleep(LOOK_AGAIN_S)
    return await make_report(name)


CACHE = web.AppKey("cache", Cache)


async def show_report(request: web.Request) -> web.Response:
    """Answer `GET /reports/{name}`."""
    return web.Response(body=await cached_report(request.app[CACHE], request.match_info["name"]))


def application(nodes: list[str]) -> web.Application:
    """Make the application. `nodes`: URLs of some nodes of the cluster."""

    async def open_cache(app: web.Application) -> AsyncIterator[None]:
        async with ClientSession(timeout=ClientTimeout(total=5)) as session:
            app[CACHE] = Cache(session, list(nodes))
            yield

    app = web.Application()
    app.cleanup_ctx.append(open_cache)
    app.add_routes([web.get("/reports/{name}", show_report)])
    return app


if __name__ == "__main__":
    web.run_app(application(sys.argv[1:] or ["http://127.0.0.1:8080"]), host="127.0.0.1", port=8000)
