"""A web application that keeps slow results in ZephyrCache. docs/python.md explains the client.

    .venv/bin/python examples/web_application.py http://127.0.0.1:8080 http://127.0.0.1:8081
    curl http://127.0.0.1:8000/reports/42
    curl -X PUT -d 'Annual report' http://127.0.0.1:8000/reports/42

One caller makes a missing report while the others wait. If its title changes meanwhile, that report is not stored.
"""

from __future__ import annotations

import asyncio
import logging
import sys

from aiohttp import web
from zephyr_client import AsyncClient, ClientError

log = logging.getLogger(__name__)

TITLES: dict[str, str] = {}
"""This stands for the database."""


async def make_report(name: str) -> dict[str, str]:
    """Read the database, and do the slow work."""
    title = TITLES.get(name, "Untitled")
    await asyncio.sleep(1)
    return {"name": name, "title": title}


def application(nodes: list[str]) -> web.Application:
    """Make the application. `nodes`: URLs of some nodes of the cluster."""
    cache = AsyncClient(nodes)

    @cache.cached(ttl="10m", stale="1m")
    async def report(name: str) -> dict[str, str]:
        return await make_report(name)

    async def show(request: web.Request) -> web.Response:
        return web.json_response(await report(request.match_info["name"]))

    async def rename(request: web.Request) -> web.Response:
        name = request.match_info["name"]
        TITLES[name] = await request.text()
        try:
            await report.invalidate(name)  # After the change. A report that is being made is not stored either.
        except ClientError:  # The change is made, so the request must not fail.
            log.exception("the report %r may be stale for 11 minutes", name)
        return web.Response(status=204)

    app = web.Application()
    app.on_cleanup.append(lambda _: cache.close())
    app.add_routes([web.get("/reports/{name}", show), web.put("/reports/{name}", rename)])
    return app


if __name__ == "__main__":
    web.run_app(application(sys.argv[1:] or ["http://127.0.0.1:8080"]), host="127.0.0.1", port=8000)
