"""The connection pool of a `Client`. Threads share it, and a forked process must not use inherited connections."""

from __future__ import annotations

import os
import socket
import threading
from typing import TypeAlias

from zephyr.client._forks import copy_at_fork
from zephyr.client._io.http import Connection
from zephyr.client.failover import Node
from zephyr.system.clock import monotonic_s

IDLE_CONNECTIONS_MAX = 128
IDLE_MAX_S = 15.0
"""Well below a node's `--idle-timeout`, so that no request meets a connection that the node is closing."""

_Use: TypeAlias = tuple[int, Node, int | None]
"""The process, the node, and perhaps the thread."""


class Pool:
    """Idle connections, the oldest first. Whoever removes one from the dict owns it, and that removal is atomic.

    There is no lock, because a greenlet or a fork that finds a native one held would wait for ever.
    """

    def __init__(self) -> None:
        self._idle: dict[Connection, tuple[_Use, float]] = {}
        """Each has the `_use` that it is fit for, and the time at which it became idle."""
        copy_at_fork(self, "_idle")

    def take(self, node: Node) -> Connection | None:
        """Remove the newest open connection to a node. Close those that are old or inherited."""
        idle, use, oldest_s = self._idle.copy(), _use(node), monotonic_s() - IDLE_MAX_S
        for connection, (old_use, idle_s) in idle.items():
            if idle_s >= oldest_s and old_use[0] == use[0]:
                break
            self._discard(connection)
        for connection in reversed(idle):
            if idle[connection][0] == use and self._idle.pop(connection, None) is not None:
                if not connection.has_ended():
                    return connection
                connection.close()
        return None

    def give(self, node: Node, connection: Connection) -> None:
        """Keep a connection for the next request."""
        connection.rest()
        self._idle[connection] = _use(node), monotonic_s()
        if len(self._idle) > IDLE_CONNECTIONS_MAX:
            for oldest in list(self._idle.copy())[:-IDLE_CONNECTIONS_MAX]:
                self._discard(oldest)

    def close(self) -> None:
        """Close all connections."""
        for connection in self._idle.copy():
            self._discard(connection)

    def _discard(self, connection: Connection) -> None:
        if self._idle.pop(connection, None):
            connection.close()


def _use(node: Node) -> _Use:
    """Return what must be equal for a connection to be used again.

    A socket of gevent works only in its own thread, and one from before gevent's patch would block all greenlets.
    """
    return os.getpid(), node, None if socket.socket.__module__ == "socket" else threading.get_native_id()
