"""fastapi-cache2, unchanged, against three nodes. Its `clear` is a script that lists keys and deletes them."""

import asyncio
import contextlib
import itertools
import socket

import aiohttp
import fastapi
import pytest
import redis.asyncio
import uvicorn
from fastapi_cache import FastAPICache
from fastapi_cache.backends.redis import RedisBackend
from fastapi_cache.decorator import cache

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::DeprecationWarning")]
NAMESPACES = ("items", "users")


def application():
    """Each response that does not come from the cache has a new number."""
    app, numbers = fastapi.FastAPI(), itertools.count()
    for namespace in NAMESPACES:

        @app.get(f"/{namespace}/{{number}}")
        @cache(expire=600, namespace=namespace)
        async def page(number: int):
            return next(numbers)

    return app


@contextlib.asynccontextmanager
async def http_client(app):
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        task = asyncio.create_task(server.serve([listener]))
        try:
            async with aiohttp.ClientSession(f"http://127.0.0.1:{listener.getsockname()[1]}") as client:
                yield client
        finally:
            server.should_exit = True
            await task


async def test_clear_removes_the_responses_of_one_namespace(urls):
    async with redis.asyncio.from_url(urls[0]) as connection, http_client(application()) as http:
        FastAPICache.init(RedisBackend(connection), prefix="app")

        async def pages():
            return [[await (await http.get(f"/{name}/{at}")).json() for at in range(30)] for name in NAMESPACES]

        items, users = await pages()
        assert await pages() == [items, users]
        await FastAPICache.clear("items")
        assert await pages() == [[*range(60, 90)], users]
        await FastAPICache.clear()
        assert await connection.dbsize() == 0
