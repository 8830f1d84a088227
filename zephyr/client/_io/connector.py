"""What `AsyncClient` changes in how aiohttp treats its connections."""

from __future__ import annotations

import asyncio
import functools
import sys
from ssl import SSLContext
from typing import Any

import aiohttp

from zephyr.client._io.http import reset_on_close

IDLE_CONNECTIONS_MAX = 200
"""Twice the operations in flight, because each burst of reads divides differently among the nodes."""


class ConnectionEndedError(aiohttp.ClientError):
    """A connection ended before the response came."""


async def send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keep aiohttp from silently repeating a PUT or DELETE, even a conditional one, when its connection ends."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise ConnectionEndedError(str(error)) from error


async def reset_if_unanswered(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Reset the connection of a write that ends without a response. This works with any session's connector."""
    base: Any = request.response_class
    request.response_class = _resetting(base)
    return await send(request)


@functools.lru_cache(maxsize=16)
def _resetting(base: Any) -> type[aiohttp.ClientResponse]:
    class ResettingResponse(base):  # type: ignore[misc]  # it is the session's
        async def start(self, connection: aiohttp.connector.Connection) -> Any:
            try:
                return await super().start(connection)
            except BaseException:
                if (transport := connection.transport) is not None and not transport.is_closing():
                    if (sock := transport.get_extra_info("socket")) is not None:
                        reset_on_close(sock)
                    transport.abort()
                raise

    return ResettingResponse


class Connector(aiohttp.TCPConnector):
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
