"""The connection pool of a `Client`. Threads share it, and a forked process must not use inherited connections."""

from __future__ import annotations

import os
import threading

from zephyr.client._http import Connection
from zephyr.client.failover import Node
from zephyr.system.clock import monotonic_s

IDLE_CONNECTIONS_MAX = 128
IDLE_MAX_S = 15.0
"""Well below a node's `--idle-timeout`, so that no request meets a connection that the node is closing."""


class Pool:
    """Idle connections with their node and the time of their last use, the oldest first."""

    def __init__(self) -> None:
        self._idle: list[tuple[Node, Connection, float]] = []
        self._locks = {os.getpid(): threading.Lock()}

    def take(self, node: Node) -> Connection | None:
        """Remove the newest open connection to a node."""
        with self._lock():
            self._prune()
            for index in range(len(self._idle) - 1, -1, -1):
                if self._idle[index][0] == node:
                    connection = self._idle.pop(index)[1]
                    if not connection.has_ended():
                        return connection
                    connection.close()
        return None

    def give(self, node: Node, connection: Connection) -> None:
        """Keep a connection for the next request."""
        connection.rest()
        with self._lock():
            self._idle.append((node, connection, monotonic_s()))
            if len(self._idle) > IDLE_CONNECTIONS_MAX:
                self._idle.pop(0)[1].close()

    def close(self) -> None:
        """Close all connections."""
        with self._lock():
            while self._idle:
                self._idle.pop()[1].close()

    def _lock(self) -> threading.Lock:
        """Return the lock of this process, because a fork may inherit one that is held."""
        pid = os.getpid()
        return self._locks.get(pid) or self._locks.setdefault(pid, threading.Lock())

    def _prune(self) -> None:
        """Close the connections that are old or inherited."""
        is_forked, oldest_s = len(self._locks) > 1, monotonic_s() - IDLE_MAX_S
        while self._idle and (is_forked or self._idle[0][2] < oldest_s):
            self._idle.pop(0)[1].close()
        if is_forked:
            self._locks = {os.getpid(): self._lock()}
