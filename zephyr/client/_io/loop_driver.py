"""Performs the I/O of `zephyr.client.operations` for `AsyncClient`, with aiohttp."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import io
import sys
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import aiohttp
from yarl import URL

from zephyr.client._driving import drive_async
from zephyr.client._hooks import Observer, Scope
from zephyr.client._io.async_race import AsyncRace, AsyncRaces
from zephyr.client._io.connector import Connector, reset_if_unanswered, send_once
from zephyr.client._io.lookups import Lookups, outcome_of
from zephyr.client._memoize.fills import Fill, FillSteps, Operation
from zephyr.client._memoize.policy import RELEASE_WAIT_MAX_S, Policy
from zephyr.client._near.process import Computation
from zephyr.client._near.session import refusal_reason_of, tls_of
from zephyr.client._routing.circuit_breaker import Outages
from zephyr.client.errors import UnavailableError
from zephyr.client.failover import CONNECT_SHARE, Failed, Hedge, Overtaken, Pause, Resolve, Result, Send, Step, Steps
from zephyr.client.messages import Response, Stats
from zephyr.client.operations import Key
from zephyr.client.urls import Url
from zephyr.text.readers import format_address

IN_FLIGHT_MAX = 100
"""Limit of concurrent operations on a loop. Further ones queue, and their timeout starts only afterwards."""
HEDGES_SHARE = 1 / 20
"""Operations leave this share of a given session's connections to hedges and checks, and at least one."""
TURN_WAIT_MAX_S = 30.0
WHOLE_BODY_BYTES_MAX = 1 << 20
"""aiohttp wants larger bodies as files, which it writes in pieces."""


@functools.lru_cache(maxsize=8)
def _timeout(seconds: float) -> aiohttp.ClientTimeout:
    return aiohttp.ClientTimeout(total=seconds, sock_connect=seconds * CONNECT_SHARE)


@functools.lru_cache(maxsize=1024)
def _base(url: Url, address: str) -> str:
    return f"{url.scheme}://{format_address(address, url.port)}{url.prefix}"


def _begin(work: Coroutine[Any, Any, Result], tasks: set[asyncio.Task[Any]]) -> asyncio.Task[Result]:
    task = asyncio.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


class OnOneLoop:
    """Takes the place of `PerLoop` for a session that the application owns."""

    def __init__(self, driver: LoopDriver, session: aiohttp.ClientSession) -> None:
        self._driver = driver
        self._loop = getattr(session, "_loop", None)  # Its public name is deprecated.
        self.close = driver.close

    def current(self) -> LoopDriver:
        if self._loop not in (None, asyncio.get_running_loop()):
            raise RuntimeError("this client's session belongs to another event loop: without session=, any loop works")
        return self._driver


class LoopDriver:
    """Performs the I/O of one client on one event loop."""

    def __init__(
        self,
        outages: Outages,
        observer: Observer,
        lookups: Lookups,
        session: aiohttp.ClientSession | None,
        *,
        has_tls: bool,
    ) -> None:
        """Without `has_tls`, the session's TLS settings apply."""
        self._outages, self._lookups, self._has_tls = outages, lookups, has_tls
        self._observer = observer
        self._session = session
        self._owns_session = session is None
        # A request's middlewares replace those of its session, for which aiohttp has no public name.
        self._middlewares = (*(getattr(session, "_middlewares", None) or ()), send_once)
        limit = (session and session.connector and session.connector.limit) or sys.maxsize
        spare = min(max(1, int(limit * HEDGES_SHARE)), limit - 1)
        self._turns = asyncio.Semaphore(min(IN_FLIGHT_MAX, limit - spare))
        self._has_ample_connections = limit > 2 * IN_FLIGHT_MAX
        self._owed_turns = 0
        """Turns that writes gave up while they waited, and that the next operations to end must not give up again."""
        self._races = AsyncRaces()
        self._running = 0
        """The number of operations that hold the semaphore."""
        self._probes: set[asyncio.Task[Any]] = set()
        self._writes: set[asyncio.Task[Any]] = set()
        """The writes of fills and locks. They finish even if their caller is cancelled, so that nothing stays taken."""
        self._fills: dict[Fill, list[asyncio.Task[Any]]] = {}
        """The calls of `get_or_set` that are under way, each with its writes."""

    @property
    def is_idle(self) -> bool:
        return not (self._running or self._fills or self._writes)

    async def close(self) -> None:
        for fill, writes in self._fills.items():
            _begin(self._release(fill, writes), self._writes)
        while pending := [task for task in self._writes if not task.done()]:
            await asyncio.wait(pending)
        while pending := [task for task in self._probes if task.cancel()]:
            await asyncio.wait(pending)
        if self._owns_session and self._session is not None:
            session, self._session = self._session, None
            await session.close()

    def finish(self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Begin work that `close` waits for."""
        return _begin(work, self._writes)

    async def get_or_set(self, key: Key, make: Callable[[], object], policy: Policy, scope: Scope) -> Any:
        fill = Fill(self._outages, key, policy, scope.stats)
        writes = self._fills[fill] = []
        try:
            if found := await self._fill(fill.find(), writes, scope):
                return found.result
            with Computation():  # Storing belongs to it, because a result may be a generator.
                try:
                    result = make()
                    result = await result if inspect.isawaitable(result) else result
                except Exception as error:
                    if found := await self._fill(fill.fall_back(error), writes, scope):
                        return found.result
                    raise
                return await self._fill(fill.store(result), writes, scope)
        except BaseException as error:
            if writes and not isinstance(error, GeneratorExit):
                await asyncio.wait([_begin(self._release(fill, writes), self._writes)], timeout=RELEASE_WAIT_MAX_S)
            raise
        finally:
            del self._fills[fill]

    async def _release(self, fill: Fill, writes: list[asyncio.Task[Any]]) -> None:
        await asyncio.gather(*writes, return_exceptions=True)  # The fill lease may still be on its way.
        await self._fill(fill.release(), [], Scope(Stats()))  # It can outlast the call, so no hook sees it.

    def _fill(self, steps: FillSteps[Result], writes: list[asyncio.Task[Any]], scope: Scope) -> Awaitable[Result]:
        return drive_async(steps, lambda step: self._take_step(step, writes, scope))

    def _take_step(self, step: Operation | Pause, writes: list[asyncio.Task[Any]], scope: Scope) -> Awaitable[object]:
        """Run one step of a fill. Only operations take the semaphore: waiting or computing must not hold it."""
        if isinstance(step, Pause):
            return asyncio.sleep(step.seconds)
        if not step.is_write:
            return self.run(scope.carry(step.steps))
        writes.append(_begin(self.run(scope.carry(step.steps)), self._writes))
        return asyncio.shield(writes[-1])

    async def run(self, steps: Steps[Result]) -> Result:
        turn = self._turns.acquire()
        try:
            await (asyncio.wait_for(turn, TURN_WAIT_MAX_S) if self._turns.locked() else turn)
        except asyncio.TimeoutError:
            raise UnavailableError(
                f"the request waited for {TURN_WAIT_MAX_S:g} s behind others of this client"
            ) from None
        self._running += 1
        try:
            return await self._drive(steps)
        finally:
            self._running -= 1
            if self._owed_turns:
                self._owed_turns -= 1
            else:
                self._turns.release()

    async def _drive(self, steps: Steps[Result]) -> Result:
        outcome = None
        try:
            while True:
                outcome = await self._perform(steps.send(outcome))
        except StopIteration as stop:
            result: Result = stop.value
            return result
        except BaseException:
            steps.close()  # A write that is cancelled must drop its copies now, and not when it is collected.
            raise

    async def _perform(self, step: Step) -> object:
        if isinstance(step, Send):
            if step.hedge is None:
                return await (self._send_apart(step) if step.needs_new_connection else self._send(step))
            if step.request.is_write and self._has_ample_connections:
                return await self._send_write(step, step.hedge)
            with AsyncRace(self._races, step.hedge, self._begin_in_background) as race:
                return await self._send(step)
            return race.winner
        if isinstance(step, Resolve):
            lookup, left_s = self._lookups.join(step)
            if left_s:
                with contextlib.suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(asyncio.wrap_future(lookup), left_s)
            return outcome_of(step, lookup)
        if isinstance(step, Pause):
            await asyncio.sleep(step.seconds)
        else:
            self._begin_in_background(step.steps)
        return None

    async def _send_write(self, step: Send, hedge: Hedge) -> object:
        """Give up the write's turn once its node was left, so that no request for another node queues behind it."""
        has_turn = True

        def watch() -> Steps[Overtaken | Failed | None]:
            nonlocal has_turn
            if (outcome := (yield from hedge.steps())) is None:
                has_turn = False
                self._turns.release()
            return outcome

        try:
            with AsyncRace(self._races, Hedge(hedge.after_s, watch), self._begin_in_background) as race:
                return await self._send(step)
            return race.winner
        finally:
            self._owed_turns += not has_turn

    def _begin_in_background(self, steps: Steps[None]) -> asyncio.Task[None]:
        return _begin(self._probe(steps), self._probes)

    async def _send_apart(self, step: Send) -> Response | Failed | None:
        """Use a session for this request alone, which neither has idle connections nor takes those of others."""
        given = None if self._owns_session else self._session
        if given is not None and refusal_reason_of(given, step.url, step.address):
            return None
        connector = Connector(None if given is None else tls_of(given))
        async with aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar()) as session:
            return await self._send(step, session)

    async def _send(self, step: Send, session: aiohttp.ClientSession | None = None) -> Response | Failed:
        try:
            if (tracer := self._observer.tracer) is None:
                return await self._exchange(step, session or self._shared_session())
            with tracer.muted():
                return await self._exchange(step, session or self._shared_session())
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.InvalidURL) as error:
            return Failed(step.url, error)
        except (aiohttp.ClientError, OSError, UnicodeError, asyncio.TimeoutError) as error:
            return Failed(step.url, error, was_sent=True)

    async def _probe(self, steps: Steps[None]) -> None:
        """Take steps until they end, or the application has closed its session."""
        outcome = None
        with contextlib.suppress(StopIteration), contextlib.closing(steps):
            while self._session is None or not self._session.closed:
                outcome = await self._perform(steps.send(outcome))

    def _shared_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._outages.operations.nodes.note_cold_start()
            self._session = aiohttp.ClientSession(connector=Connector(), cookie_jar=aiohttp.DummyCookieJar())
        return self._session

    async def _exchange(self, send: Send, session: aiohttp.ClientSession) -> Response:
        url, request, body = send.url, send.request, send.request.body
        async with session.request(
            request.method,
            URL(_base(url, send.address) + request.target, encoded=True),
            data=io.BytesIO(body) if body and len(body) > WHOLE_BODY_BYTES_MAX else body,
            headers=send.headers,
            timeout=_timeout(request.timeout_s),
            ssl=(self._has_tls and self._outages.operations.tls) or True,
            server_hostname=url.host if url.scheme == "https" else None,
            allow_redirects=False,
            auto_decompress=False,
            raise_for_status=False,
            middlewares=(*self._middlewares, reset_if_unanswered) if request.is_write else self._middlewares,
        ) as raw:
            headers = {name.lower(): text for name, text in raw.headers.items()}
            if len(headers) < len(raw.headers):
                headers = {name: ", ".join(raw.headers.getall(name)) for name in headers}
            return Response(raw.status, headers, await raw.read(), str(url))
