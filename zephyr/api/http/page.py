"""Passes one request for an admin endpoint to aiohttp, and its response back to the client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from zephyr.api.client_socket import ClientSocket
from zephyr.api.http.targets import RequestTarget


class AdminTransport(asyncio.Transport):
    """The client's connection, as the server of the pages sees it during one request.

    The node stands before that server like a proxy. It passes on a request with HTTP/1.0, so the answer ends when the
    connection ends. The node itself keeps the connection to the client. One set of limits therefore guards all
    connections, and the server of the pages is an ordinary one.
    """

    def __init__(self, connection: ClientSocket, handler: Any, target: RequestTarget, header: bytes) -> None:
        """Create the page. `handler` is the protocol of the other server."""
        super().__init__()
        self.target = target
        self.connection = connection
        self.handler = handler
        self.header = header
        """The `Connection` header for the client. It replaces that of the other server, which concerns only the
        connection between the node and that server."""
        self.on_half_close: Callable[[], object] = lambda: None
        """Called when the client has ended its direction. An endless answer ends then."""
        self._is_begun = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def answer(self, head: bytes) -> None:
        """Let the other server answer a request without a body."""
        try:
            self.handler.connection_made(self)
            if self.connection.unread_bytes:
                self.handler.pause_writing()
            self.handler.data_received(head)
            await self._ended
        finally:
            self.lose(None)

    def lose(self, exc: BaseException | None) -> None:
        """Report to the other server that its connection has ended."""
        self.close()
        self.handler.connection_lost(exc)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Pass on a piece of the answer."""
        data = bytes(data)
        if not self._is_begun:
            self._is_begun = True
            line, _, rest = data.partition(b"\r\n")
            data = b"HTTP/1.1%b\r\n%b%b" % (line[len("HTTP/1.0") :], self.header, rest)
        self.connection.write(data)
        self.connection.flush()

    def close(self) -> None:
        """Treat the answer as complete."""
        if not self._ended.done():
            self._ended.set_result(None)

    abort = close

    def is_closing(self) -> bool:
        """Return whether the answer is complete, or the client is gone."""
        return self._ended.done()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return no information about the socket, because it does not belong to the other server."""
        del name
        return default

    def pause_reading(self) -> None:
        """Do nothing, because no more data will arrive."""

    resume_reading = pause_reading
