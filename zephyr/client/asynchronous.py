"""`AsyncClient`: performs the I/O of `zephyr.client.operations` with aiohttp."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import io
import json
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, overload

from zephyr.client._async_race import AsyncRace, AsyncRaces
from zephyr.client._cached import CachedFunction, CachedOptions, Decorator
from zephyr.client._fills import Fill, FillSteps, Operation
from zephyr.client._hooks import Hook, Observer, Scope, keys_reader
from zephyr.client._lookups import Lookups, outcome_of
from zephyr.client._loops import PerLoop
from zephyr.client._near.process import Computation
from zephyr.client._near.session import obstacle_of, tls_of
from zephyr.client._outage import Outages
from zephyr.client._policy import LEASE_S, Policy, Serializer
from zephyr.client.credentials import names_authorities
from zephyr.client.errors import ClientError, UnavailableError
from zephyr.client.failover import CONNECT_SHARE, Failed, Hedge, Overtaken, Pause, Resolve, Result, Send, Step, Steps
from zephyr.client.locks import SLEEP_S, AsyncLock
from zephyr.client.messages import Entry, Miss, Response, Stats
from zephyr.client.operations import AnyKey, Key, Operations, Options, Quorum, Ttl, several
from zephyr.client.urls import Url
from zephyr.text.readers import format_address

try:
    import aiohttp
    from yarl import URL
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        "AsyncClient needs aiohttp: install the client with its extra, as zephyrcache-client[aiohttp]", name="aiohttp"
    ) from missing

if sys.version_info >= (3, 11):
    from typing import Self, Unpack
elif TYPE_CHECKING:
    from typing_extensions import Self, Unpack

IN_FLIGHT_MAX = 100
"""Limit of concurrent operations on a loop. Further ones queue, and their timeout starts only afterwards."""
IDLE_CONNECTIONS_MAX = 2 * IN_FLIGHT_MAX
"""Each burst of reads divides differently among the nodes."""
HEDGES_SHARE = 1 / 20
"""Operations leave this share of a given session's connections to hedges and checks, and at least one."""
TURN_WAIT_MAX_S = 30.0
RELEASE_WAIT_MAX_S = 0.25
"""How long an exception or a cancellation waits for its fill lease's removal, which then goes on in the background."""
WHOLE_BODY_BYTES_MAX = 1 << 20
"""aiohttp wants larger bodies as files, which it writes in pieces."""

Arguments = ParamSpec("Arguments")


class ConnectionEndedError(aiohttp.ClientError):
    """A connection ended before the response came."""


async def _once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keep aiohttp from silently repeating a PUT or DELETE, even a conditional one, when its connection ends."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise ConnectionEndedError(str(error)) from error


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


def _awaitable(
    operation: Callable[Concatenate[Operations, Arguments], Steps[Result]],
) -> Callable[Concatenate[AsyncClient, Arguments], Coroutine[Any, Any, Result]]:
    read_keys = keys_reader(operation)

    @functools.wraps(operation)
    async def method(self: AsyncClient, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        if self._observer.hook is None:
            return await self._drivers.current().run(operation(self._operations, *args, **kwargs))
        keys, steps_of = read_keys(args, kwargs)
        with self._observer.scope(operation.__name__, keys) as scope:
            return await self._drivers.current().run(scope.carry(steps_of(self._operations)))

    return method


class AsyncClient:
    """A client with pooled connections and failover, for any number of event loops and threads."""

    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        session: aiohttp.ClientSession | None = None,
        hook: Hook | None = None,
        **options: Unpack[Options],
    ) -> None:
        """`urls` defaults to `ZEPHYR_URL`. A given `session` provides the connections and the loop, and stays open."""
        self._operations = Operations(urls, stream_session=session, **options)
        self._outages = Outages(self._operations)
        self._observer = Observer(hook, options.get("database", 0))
        self._decorator = Decorator(self._operations.near_cache, self._observer, is_async=True)
        has_tls = session is None or names_authorities(options.get("ca"))
        make = functools.partial(_LoopDriver, self._outages, Lookups(), session, has_tls=has_tls)
        self._drivers = PerLoop(make) if session is None else _OnOneLoop(make(), session)

    async def get(self, key: Key, *, r: Quorum = None) -> bytes | None:
        """Return a value, or None if the key is missing."""
        near = self._operations.near
        if near is not None and r is None and (copy := near.find_key(key)) is not None:
            observer, body = self._observer, copy.body
            if observer.hook is not None:  # Without one, this call would cost a near hit too much.
                observer.report_copies("get", [key], int(body is not None))
            elif body is None:
                observer.own.misses += 1
            else:
                observer.own.near_hits += 1
            return body
        with self._observer.scope("get", (key,)) as scope:
            return scope.count(await self._drivers.current().run(scope.carry(self._operations.get(key, r=r))))

    async def get_entry(self, key: Key, *, r: Quorum = None) -> Entry | None:
        """Return a value with its ETag, content type and TTL, or None if the key is missing."""
        with self._observer.scope("get_entry", (key,)) as scope:
            return scope.count(await self._drivers.current().run(scope.carry(self._operations.get_entry(key, r=r))))

    async def lookup(self, key: Key, *, r: Quorum = None) -> Entry | Miss:
        """Return a value with its metadata, or why the key has none."""
        with self._observer.scope("lookup", (key,)) as scope:
            return scope.count(await self._drivers.current().run(scope.carry(self._operations.lookup(key, r=r))))

    async def get_many(self, keys: Iterable[AnyKey], *, r: Quorum = None) -> dict[AnyKey, bytes]:
        """Return the values of those keys that exist."""
        keys = tuple(several(keys))
        with self._observer.scope("get_many", keys) as scope:
            return await self._drivers.current().run(scope.carry(self._operations.get_and_count(scope.stats, keys, r)))

    set = _awaitable(Operations.set)
    add = _awaitable(Operations.add)
    delete = _awaitable(Operations.delete)
    incr = _awaitable(Operations.incr)
    expire = _awaitable(Operations.expire)
    set_many = _awaitable(Operations.set_many)
    delete_many = _awaitable(Operations.delete_many)
    scan_page = _awaitable(Operations.scan_page)
    flush = _awaitable(Operations.flush)
    request = _awaitable(Operations.request)

    async def get_or_set(
        self,
        key: Key,
        make: Callable[[], object],
        *,
        ttl: Ttl = None,
        stale: Ttl = None,
        lease: Ttl = LEASE_S,
        serializer: Serializer | None = None,
        stale_if_error: bool = False,
    ) -> Any:
        """Return a value. On a miss, only one of all callers computes it. It is bytes, unless there is a serializer."""
        policy = Policy(ttl, stale, lease, serializer, stale_if_error=stale_if_error)
        near = self._operations.near
        if near is not None and (from_copy := near.find_result(key, policy)) is not None:
            if self._observer.hook is None:
                self._observer.own.near_hits += 1
            else:
                self._observer.report_copies("get_or_set", [key], 1)
            return from_copy()
        return await self._get_or_set(key, make, policy, self._observer.own)

    @overload
    def cached(
        self, function: Callable[Arguments, Coroutine[Any, Any, Result]], /
    ) -> CachedFunction[Arguments, Coroutine[Any, Any, Result], Coroutine[Any, Any, None]]: ...
    @overload
    def cached(
        self,
        /,
        *,
        ttl: Ttl = None,
        stale: Ttl = None,
        lease: Ttl = LEASE_S,
        key: Callable[..., Key] | None = None,
        serializer: Serializer = json,
        typed: bool = False,
        ignore: str | Iterable[str] = (),
        stale_if_error: bool = False,
        near: bool | Key = False,
        shared: bool = False,
    ) -> Callable[
        [Callable[Arguments, Coroutine[Any, Any, Result]]],
        CachedFunction[Arguments, Coroutine[Any, Any, Result], Coroutine[Any, Any, None]],
    ]: ...
    def cached(
        self,
        function: Callable[..., object] | None = None,
        /,
        *,
        ttl: Ttl = None,
        stale: Ttl = None,
        lease: Ttl = LEASE_S,
        key: Callable[..., Key] | None = None,
        serializer: Serializer = json,
        typed: bool = False,
        ignore: str | Iterable[str] = (),
        stale_if_error: bool = False,
        near: bool | Key = False,
        shared: bool = False,
    ) -> Any:
        """Decorate a function, so that it is called through `get_or_set`. Without options, it needs no parentheses."""
        policy = Policy(ttl, stale, lease, serializer, stale_if_error=stale_if_error)
        options = CachedOptions(policy, key, ignore, typed=typed, near=near, shared=shared)
        wrap = functools.partial(self._decorator.wrap, options=options, get_or_set=self._get_or_set, delete=self.delete)
        return wrap if function is None else wrap(function)

    async def scan(self, prefix: Key = "") -> AsyncIterator[bytes]:
        """Yield the keys with a prefix. A key can appear more than once."""
        cursor: str | None = ""
        while cursor is not None:
            keys, cursor = await self.scan_page(prefix, cursor)
            for key in keys:
                yield key

    def lock(
        self,
        key: Key,
        timeout: float | None = None,
        *,
        sleep: float = SLEEP_S,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> AsyncLock:
        """Return a lock that expires `timeout` seconds after it is acquired. It is no safer than any cached value."""
        return AsyncLock(
            self,
            key,
            timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
        )

    def stats(self) -> Stats:
        """Return the counts of this client's reads, of `get_or_set` and of its cached functions."""
        return self._observer.stats()

    async def close(self) -> None:
        """Release the fill leases, and close the pooled connections. Closing the event loop does that too."""
        await self._drivers.close()
        self._outages.forget()
        if self._operations.near is not None:
            self._operations.near.close()

    async def __aenter__(self) -> Self:
        """Return the client, which is closed after the block."""
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Close the client."""
        await self.close()

    async def _get_or_set(self, key: Key, make: Callable[[], object], policy: Policy, stats: Stats) -> Any:
        with self._observer.scope_of_fill(key, policy.function_name, stats) as scope:
            return await self._drivers.current().get_or_set(key, make, policy, scope)


class _Connector(aiohttp.TCPConnector):
    """Limits the idle connections over all nodes, which aiohttp does not. Those in use follow `IN_FLIGHT_MAX`."""

    def __init__(self, tls: SSLContext | None = None) -> None:
        # It gets only IP addresses. With aiodns, the default resolver would open files for each loop.
        super().__init__(limit=0, ssl=tls or True, resolver=aiohttp.ThreadedResolver())
        self._idle_transports: dict[asyncio.Transport, None] = {}
        """The oldest first."""

    async def connect(self, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        connection = await super().connect(*arguments, **options)
        if (transport := connection.transport) is not None:
            self._idle_transports.pop(transport, None)
            connection.add_callback(functools.partial(self._on_released, transport, connection.protocol))
        return connection

    def _on_released(self, transport: asyncio.Transport, protocol: Any) -> None:
        if protocol.should_close or sys.exc_info()[0] is asyncio.CancelledError:
            transport.abort()  # An orderly end of TLS would wait for the node, even after the session has closed.
            return
        if len(self._idle_transports) >= IDLE_CONNECTIONS_MAX:
            still_open = [other for other in self._idle_transports if not other.is_closing()]
            if len(still_open) >= IDLE_CONNECTIONS_MAX:
                still_open.pop(0).abort()
            self._idle_transports = dict.fromkeys(still_open)
        self._idle_transports[transport] = None


class _OnOneLoop:
    """Takes the place of `PerLoop` for a session that the application owns."""

    def __init__(self, driver: _LoopDriver, session: aiohttp.ClientSession) -> None:
        self._driver = driver
        self._loop = getattr(session, "_loop", None)  # Its public name is deprecated.
        self.close = driver.close

    def current(self) -> _LoopDriver:
        if self._loop not in (None, asyncio.get_running_loop()):
            raise RuntimeError("this client's session belongs to another event loop: without session=, any loop works")
        return self._driver


class _LoopDriver:
    """Performs the I/O of one client on one event loop."""

    def __init__(
        self, outages: Outages, lookups: Lookups, session: aiohttp.ClientSession | None, *, has_tls: bool
    ) -> None:
        """Without `has_tls`, the session's TLS settings apply."""
        self._outages, self._lookups, self._has_tls = outages, lookups, has_tls
        self._session = session
        self._owns_session = session is None
        # A request's middlewares replace those of its session, for which aiohttp has no public name.
        self._middlewares = (*(getattr(session, "_middlewares", None) or ()), _once)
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
        """The writes of fills. They finish even if their caller is cancelled, so that no fill lease is left behind."""
        self._fills: dict[Fill, list[asyncio.Task[Any]]] = {}
        """The calls of `get_or_set` that are under way, each with its writes."""

    @property
    def is_idle(self) -> bool:
        return not (self._running or self._fills)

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

    async def _fill(self, steps: FillSteps[Result], writes: list[asyncio.Task[Any]], scope: Scope) -> Result:
        try:
            step = next(steps)
            while True:
                try:
                    outcome = await self._take_step(step, writes, scope)
                except ClientError as error:  # noqa: PERF203  # each step may fail
                    step = steps.throw(error)
                else:
                    step = steps.send(outcome)
        except StopIteration as stop:
            result: Result = stop.value
            return result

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
        if given is not None and obstacle_of(given, step.url, step.address):
            return None
        connector = _Connector(None if given is None else tls_of(given))
        async with aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar()) as session:
            return await self._send(step, session)

    async def _send(self, step: Send, session: aiohttp.ClientSession | None = None) -> Response | Failed:
        try:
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
            self._session = aiohttp.ClientSession(connector=_Connector(), cookie_jar=aiohttp.DummyCookieJar())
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
            middlewares=self._middlewares,
        ) as raw:
            headers = {name.lower(): text for name, text in raw.headers.items()}
            if len(headers) < len(raw.headers):
                headers = {name: ", ".join(raw.headers.getall(name)) for name in headers}
            return Response(raw.status, headers, await raw.read(), str(url))
