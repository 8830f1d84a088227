"""One awaitable interface for `Client` and `AsyncClient`, so that each test covers both."""

import asyncio
import functools

from zephyr.client import AsyncClient, Client


class ThreadedClient:
    def __init__(self, *arguments, **options):
        self._client = Client(*arguments, **options)

    def __getattr__(self, name):
        return functools.partial(asyncio.to_thread, getattr(self._client, name))

    async def scan(self, prefix):
        for key in self._client.scan(prefix):
            yield key

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self._client.close()


CLIENTS = (ThreadedClient, AsyncClient)
