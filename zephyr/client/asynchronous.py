"""`AsyncClient`: the operations on aiohttp."""

from __future__ import annotations

import asyncio
import functools
import io
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import Any, Concatenate, ParamSpec, Self, Unpack

import aiohttp
from yarl import URL

from zephyr.client.credentials import names_authorities
from zephyr.client.errors import UnavailableError
from zephyr.client.failover import CONNECT_SHARE, Failed, Pause, Probe, Resolve, Result, Send, Step, Steps
from zephyr.client.messages import Response
from zephyr.client.operations import Key, Operations, Options
from zephyr.text.readers import format_address

IN_FLIGHT_MAX = 100
"""Further requests wait for their turn before their timeout starts."""
TURN_WAIT_MAX_S = 30.0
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


def _awaitable(
    operation: Callable[Concatenate[Operations, Arguments], Steps[Result]],
) -> Callable[Concatenate[AsyncClient, Arguments], Coroutine[Any, Any, Result]]:
    @functools.wraps(operation)
    async def method(self: AsyncClient, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        return await self._run(operation(self._operations, *args, **kwargs))

    return method


class AsyncClient:
    """A client with pooled connections and failover, for the tasks of one event loop."""

    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        session: aiohttp.ClientSession | None = None,
        **options: Unpack[Options],
    ) -> None:
        """`urls` defaults to `ZEPHYR_URL`. A given `session` provides the connections, and is left open."""
        self._operations = Operations(urls, **options)
        self._session = session
        self._owns_session = session is None
        is_left_to_session = session is not None and not names_authorities(options.get("ca"))
        self._tls = None if is_left_to_session else self._operations.tls
        # A request's middlewares replace those of its session, for which aiohttp has no public name.
        self._middlewares = (*(getattr(session, "_middlewares", None) or ()), _once)
        self._turns = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._probes: set[asyncio.Task[None]] = set()

    get = _awaitable(Operations.get)
    get_entry = _awaitable(Operations.get_entry)
    set = _awaitable(Operations.set)
    add = _awaitable(Operations.add)
    delete = _awaitable(Operations.delete)
    incr = _awaitable(Operations.incr)
    expire = _awaitable(Operations.expire)
    get_many = _awaitable(Operations.get_many)
    set_many = _awaitable(Operations.set_many)
    delete_many = _awaitable(Operations.delete_many)
    scan_page = _awaitable(Operations.scan_page)
    flush = _awaitable(Operations.flush)
    request = _awaitable(Operations.request)

    async def scan(self, prefix: Key = "") -> AsyncIterator[bytes]:
        """Yield the keys with a prefix. A key can appear more than once."""
        cursor: str | None = ""
        while cursor is not None:
            keys, cursor = await self.scan_page(prefix, cursor)
            for key in keys:
                yield key

    async def close(self) -> None:
        """Close the pooled connections."""
        for probe in self._probes:
            probe.cancel()
        await asyncio.gather(*self._probes, return_exceptions=True)
        if self._owns_session and self._session is not None:
            session, self._session = self._session, None
            await session.close()

    async def __aenter__(self) -> Self:
        """Return the client, which is closed after the block."""
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Close the client."""
        await self.close()

    async def _run(self, steps: Steps[Result]) -> Result:
        try:
            async with asyncio.timeout(TURN_WAIT_MAX_S if self._turns.locked() else None):
                await self._turns.acquire()
        except TimeoutError:
            raise UnavailableError(
                f"the request waited for {TURN_WAIT_MAX_S:g} s behind others of this client"
            ) from None
        outcome = None
        try:
            while True:
                outcome = await self._perform(steps.send(outcome))
        except StopIteration as stop:
            result: Result = stop.value
            return result
        finally:
            self._turns.release()

    async def _perform(self, step: Step) -> object:
        if isinstance(step, Pause):
            await asyncio.sleep(step.seconds)
            return None
        if isinstance(step, Probe):
            task = asyncio.create_task(self._probe(step))
            self._probes.add(task)
            task.add_done_callback(self._probes.discard)
            return None
        try:
            if isinstance(step, Resolve):
                found = await asyncio.get_running_loop().getaddrinfo(step.url.host, None, type=socket.SOCK_STREAM)
                return [item[4][0] for item in found]
            return await self._exchange(step)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.InvalidURL) as error:
            return Failed(step.url, error)
        except (aiohttp.ClientError, OSError, UnicodeError) as error:
            return Failed(step.url, error, was_sent=isinstance(step, Send))

    async def _probe(self, probe: Probe) -> None:
        if self._session is not None and not self._session.closed:
            probe.done(await self._perform(probe.send))

    async def _exchange(self, send: Send) -> Response:
        url, request, body = send.url, send.request, send.request.body
        if self._session is None:
            self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=IN_FLIGHT_MAX))
        async with self._session.request(
            request.method,
            URL(f"{url.scheme}://{format_address(send.address, url.port)}{url.prefix}{request.target}", encoded=True),
            data=io.BytesIO(body) if body and len(body) > WHOLE_BODY_BYTES_MAX else body,
            headers=send.headers,
            timeout=aiohttp.ClientTimeout(total=request.timeout_s, sock_connect=request.timeout_s * CONNECT_SHARE),
            ssl=self._tls or True,
            server_hostname=url.host if url.scheme == "https" else None,
            allow_redirects=False,
            auto_decompress=False,
            raise_for_status=False,
            middlewares=self._middlewares,
        ) as raw:
            headers = {name.lower(): text for name, text in raw.headers.items()}
            return Response(raw.status, headers, await raw.read(), str(url))
