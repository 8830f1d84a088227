"""asyncio's protocols, for compiled classes, which cannot inherit from them. This module is never compiled.

An event loop tells the two kinds of protocol apart by their base class. An adapter has that base, and the bound methods
of a connection as its attributes. The loop therefore calls the connection directly.
"""

import asyncio
import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

_CALLBACKS: Final = ("connection_made", "connection_lost", "eof_received", "pause_writing", "resume_writing")


class StreamAdapter(asyncio.Protocol):
    """Adapts a connection that gets its data as `bytes`."""

    def __init__(self, connection: object) -> None:
        for name in (*_CALLBACKS, "data_received"):
            setattr(self, name, getattr(connection, name))


class BufferedAdapter(asyncio.BufferedProtocol):
    """Adapts a connection that provides the buffer of each read, and so limits its size.

    Only the reads are bound beforehand. The other callbacks are rare, and would cost each connection 1.3 KB.
    """

    __slots__ = ("_connection", "_guard", "buffer_updated", "get_buffer")

    def __init__(
        self, connection: Any, guard: Callable[..., object] | None = None, *, guards_reads: bool = False
    ) -> None:
        """`guard` gets each callback with its arguments, and runs it. Reads may be faster without."""
        self._connection = connection
        self._guard: Callable[..., Any] = guard or operator.call
        updated = partial(self._guard, connection.buffer_updated) if guards_reads else connection.buffer_updated
        self.get_buffer, self.buffer_updated = connection.get_buffer, updated  # type: ignore[method-assign, assignment]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Pass it on."""
        self._guard(self._connection.connection_made, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass it on."""
        self._guard(self._connection.connection_lost, exc)

    def eof_received(self) -> bool | None:
        """Pass it on."""
        keeps_open: bool | None = self._guard(self._connection.eof_received)
        return keeps_open

    def pause_writing(self) -> None:
        """Pass it on."""
        self._guard(self._connection.pause_writing)

    def resume_writing(self) -> None:
        """Pass it on."""
        self._guard(self._connection.resume_writing)
