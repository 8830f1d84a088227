"""Cancels an asynchronous lock and a cached function at each of their waits, and around each of their requests."""

import asyncio
import contextlib
import itertools
import types

import pytest

from tests.support.waiting import WAIT_MAX_S
from zephyr.client import AsyncClient
from zephyr.client._io.connector import Connector
from zephyr.client._io.loop_driver import LoopDriver

NEVER_S = 3600
SHARED = b"host-1"


class Canceller:
    """Cancels a task at the moment with a given number. Like anyio, it may then do so again at each further wait."""

    def __init__(self, moment, *, insists):
        self._left, self._insists, self.task = moment, insists, None

    @property
    def has_struck(self):
        return self._left < 0

    def note_moment(self):
        self._left -= 1
        if self._left == -1:
            self.task.cancel()

    @types.coroutine
    def _watch(self, work):
        resume, outcome = work.send, None
        while True:
            try:
                awaited = resume(outcome)
            except StopIteration:
                return
            if self.has_struck and self._insists:
                asyncio.get_running_loop().call_soon(self.task.cancel)
            self.note_moment()
            try:
                resume, outcome = work.send, (yield awaited)
            except asyncio.CancelledError as error:
                resume, outcome = work.throw, error

    async def run(self, work):
        async def watched():
            await self._watch(work)

        self.task = asyncio.create_task(watched())
        await asyncio.wait([self.task])
        assert self.task.cancelled() or self.task.result() is None


@pytest.fixture
def at_each_moment(lone_node, cache, monkeypatch):
    """Return what runs a scenario once for each moment, and yields each time after the client was closed."""
    send, connect, now = LoopDriver._send, Connector.connect, types.SimpleNamespace()

    async def watched_send(*arguments):
        now.canceller.note_moment()
        await asyncio.sleep(0)
        result = await send(*arguments)
        now.canceller.note_moment()
        await asyncio.sleep(0)
        return result

    async def watched_connect(*arguments, **options):
        connection = await connect(*arguments, **options)
        now.sockets.append(connection.transport.get_extra_info("socket"))
        return connection

    monkeypatch.setattr(LoopDriver, "_send", watched_send)
    monkeypatch.setattr(Connector, "connect", watched_connect)

    async def play(scenario, insists):
        tasks = asyncio.all_tasks()
        for moment in itertools.count():
            now.canceller, now.sockets = Canceller(moment, insists=insists), []
            async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as client:
                await now.canceller.run(scenario(client))
            assert (asyncio.all_tasks(), [sock for sock in now.sockets if sock.fileno() >= 0]) == (tasks, []), moment
            yield moment
            if not now.canceller.has_struck:
                assert moment > 5
                return

    return play


@pytest.mark.parametrize("insists", [False, True])
@pytest.mark.parametrize("token", [None, SHARED])
@pytest.mark.parametrize("waits", [False, True], ids=["free", "after a wait"])
async def test_a_cancelled_holder_leaves_its_lock_free(at_each_moment, cache, waits, token, insists):
    async def hold(client):
        lock = client.lock("lock", NEVER_S, sleep=0.001)
        if waits:
            cache.set("lock", "another's")
            get_entry, reads = client.get_entry, itertools.count()
            client.get_entry = lambda name: (next(reads) == 1 and cache.delete(name)) or get_entry(name)
        await lock.acquire(token=token)
        try:
            await asyncio.sleep(0)
            await lock.extend(1)
        finally:
            await lock.release()

    async for moment in at_each_moment(hold, insists):
        assert cache.get("lock") in ((None, b"another's") if waits else (None,)), moment
        cache.delete("lock")


@pytest.mark.parametrize("insists", [False, True])
@pytest.mark.parametrize("token", [None, SHARED])
async def test_a_cancelled_waiter_spares_the_holder_even_if_their_tokens_are_equal(
    at_each_moment, cache, token, insists
):
    async def wait(client):
        for _ in range(2):
            assert not await client.lock("lock").acquire(blocking=False, token=token)

    etag = cache.set("lock", SHARED)
    async for moment in at_each_moment(wait, insists):
        assert cache.get_entry("lock").etag == etag, moment


@pytest.mark.parametrize("insists", [False, True])
async def test_a_cancelled_extension_keeps_the_lock(at_each_moment, cache, insists):
    async def extend(client):
        lock = client.lock("lock", NEVER_S)
        lock.local.token = SHARED
        await lock.extend(1)

    cache.set("lock", SHARED, ttl=NEVER_S)
    async for moment in at_each_moment(extend, insists):
        assert cache.get("lock") == SHARED, moment


@pytest.mark.parametrize("insists", [False, True])
@pytest.mark.parametrize("fails", [False, True])
async def test_a_cancelled_function_leaves_its_result_or_nothing(at_each_moment, cache, fails, insists):
    async def call(client):
        @client.cached(key=lambda: "result", lease=NEVER_S)
        async def compute():
            await asyncio.sleep(0)
            return 1 / (not fails)

        with contextlib.suppress(ZeroDivisionError):
            await compute()

    async for moment in at_each_moment(call, insists):
        assert cache.request("GET", "/kv/result").status == 404 or cache.get("result") == b"1.0", moment
        cache.delete("result")


def test_closing_the_loop_finishes_the_release_of_a_cancelled_holder(lone_node, cache):
    async def hold():
        async with client.lock("lock", NEVER_S):
            await asyncio.sleep(NEVER_S)

    async def cancel_twice():
        task = asyncio.create_task(hold())
        while cache.get("lock") is None:  # noqa: ASYNC110
            await asyncio.sleep(0)
        while task.cancel():  # noqa: ASYNC110
            await asyncio.sleep(0)

    client, loop = AsyncClient(lone_node.http, timeout=WAIT_MAX_S), asyncio.new_event_loop()
    loop.run_until_complete(cancel_twice())
    loop.close()
    assert cache.get("lock") is None
