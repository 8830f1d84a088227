"""The node that its clients use is killed, hangs or pauses, among five real nodes.

Each kind of work has clients of its own, so that a client that only writes cannot learn from the reads of another.
The fault strikes between the read and the claim of a fill, which is the worst moment for it.
"""

import asyncio
import contextlib
import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.support.clients.both_clients import CLIENTS
from tests.support.waiting import until
from zephyr.client import ClientError, OutcomeUnknownError
from zephyr.client._routing.write_watch import WriteWatch

CALL_EVERY_S = 0.1
ROWS = 4
FAULTS_S = {"killed": 3, "hangs": 8, "pauses": 3}


class Call(NamedTuple):
    work: str
    key: str
    took_s: float
    error: ClientError | None


class Application:
    """Begins calls at a steady rate, however many are under way."""

    def __init__(self, clients):
        self.calls, self._clients = [], clients
        self._versions, self._invalidated = [0] * ROWS, [0] * ROWS

    async def run(self, stop):
        async with asyncio.TaskGroup() as group:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                for work in ("read", "count", "fill"):
                    group.create_task(self._timed(work, f"{work}-{number}"))
                row = number % ROWS
                group.create_task(self._timed("invalidate" if number % 3 == 0 else "row", f"row-{row}"))
                await asyncio.sleep(CALL_EVERY_S)

    async def _timed(self, work, key):
        began_s, failure = time.monotonic(), None
        try:
            await getattr(self, f"_{work}")(self._clients["row" if work == "invalidate" else work], key)
        except ClientError as error:
            failure = error
        self.calls.append(Call(work, key, time.monotonic() - began_s, failure))

    async def _read(self, cache, _key):
        assert await cache.get("constant") == b"v"

    async def _count(self, cache, key):
        assert await cache.incr(key) == 1

    async def _fill(self, cache, key):
        assert await cache.get_or_set(key, lambda: key) == key.encode()

    async def _row(self, cache, key):
        row = int(key[-1])
        least = self._invalidated[row]
        assert int(await cache.get_or_set(key, lambda: str(self._versions[row]))) >= least

    async def _invalidate(self, cache, key):
        row = int(key[-1])
        self._versions[row] = version = self._versions[row] + 1
        await cache.delete(key)
        self._invalidated[row] = max(self._invalidated[row], version)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", FAULTS_S)
@pytest.mark.parametrize("kind", CLIENTS)
async def test_only_writes_that_were_sent_to_the_failed_node_feel_it(kind, fault, start_cluster, monkeypatch, figure):
    cluster, stop, sent, attempt = await start_cluster(5), asyncio.Event(), set(), WriteWatch.attempt
    own, urls = cluster.nodes[0], [node.http for node in cluster.nodes]
    faults = []

    def noted(watch, node, request, **options):
        if "fill" in request.target and "If-None-Match" in request.headers and faults:
            own.signal(faults.pop())
        if str(node.url).endswith(own.http):
            sent.add(request.target.removeprefix("/kv/").partition("?")[0])
        return attempt(watch, node, request, **options)

    monkeypatch.setattr(WriteWatch, "attempt", noted)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(100))
    async with contextlib.AsyncExitStack() as stack:

        def connect(addresses):
            return stack.push_async_exit(kind(addresses, shuffle=False))

        witness = connect(urls[1:])
        await witness.set("constant", "v", w="all")
        application = Application({work: connect(urls) for work in ("read", "count", "fill", "row")})
        async with asyncio.TaskGroup() as group:
            group.create_task(application.run(stop))
            await asyncio.sleep(2)
            faults.append(signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
            await until(lambda: not faults)
            await asyncio.sleep(FAULTS_S[fault])
            if fault != "killed":
                own.signal(signal.SIGCONT)
            await asyncio.sleep(2)
            stop.set()
        calls = application.calls
        stored = await witness.get_many(call.key for call in calls if call.work in ("count", "fill"))

    waiting = [call for call in calls if call.work in ("count", "invalidate") and call.key in sent]
    others = [call for call in calls if call not in waiting]
    figure(f"the client's node {fault}: calls", len(calls), "")
    figure("writes at that node that failed or took a second", sum(bool(c.error) or c.took_s > 1 for c in waiting), "")
    for work in ("read", "count", "fill", "row"):
        figure(f"the slowest other call to {work}", max(c.took_s for c in others if c.work == work))
    assert [call for call in others if call.error] == []
    assert {type(call.error) for call in waiting if call.error} <= {OutcomeUnknownError}
    for call in calls:
        if call.work == "count":
            assert stored.get(call.key, call.error and b"1") == b"1"
        elif call.work == "fill" and fault != "killed":  # A connection that breaks late still counts as an outage.
            assert stored.get(call.key) == call.key.encode()
