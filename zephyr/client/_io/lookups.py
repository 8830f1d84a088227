"""DNS lookups with a timeout.

The system's resolver takes no timeout, so each lookup has a thread. That is a daemon thread, because the shutdown of an
event loop and of the interpreter would wait for an executor's.
"""

from __future__ import annotations

import os
import socket
import threading
from concurrent.futures import Future

from zephyr.client._forks import copy_at_fork
from zephyr.client.failover import LOOKUP_TIMED_OUT, Failed, Resolve
from zephyr.client.urls import Url
from zephyr.system.clock import monotonic_s


class Lookups:
    """Runs a client's DNS lookups. Concurrent callers for one URL share one lookup and its deadline."""

    def __init__(self) -> None:
        self._running: dict[tuple[int, Url], tuple[Future[list[str] | Failed], float]] = {}
        """Each lookup and its start time, by process and URL, because a fork inherits no thread."""
        copy_at_fork(self, "_running")

    def join(self, step: Resolve) -> tuple[Future[list[str] | Failed], float]:
        """Begin a lookup unless one runs. Return its future result, and the seconds that are left to wait for it."""
        new: Future[list[str] | Failed] = Future()
        new.set_running_or_notify_cancel()  # A caller that gives up cannot cancel it then.
        lookup, began_s = self._running.setdefault((os.getpid(), step.url), (new, monotonic_s()))
        if lookup is new:
            try:
                threading.Thread(target=self._look_up, args=(step, new), daemon=True).start()
            except RuntimeError:  # No thread can start, as while the interpreter exits.
                self._look_up(step, new)
        return lookup, max(0.0, began_s + step.wait_s - monotonic_s())

    def _look_up(self, step: Resolve, lookup: Future[list[str] | Failed]) -> None:
        result: list[str] | Failed
        try:
            result = [str(found[4][0]) for found in socket.getaddrinfo(step.url.host, None, type=socket.SOCK_STREAM)]
            step.found(result)
        except Exception as error:  # noqa: BLE001  # the caller gets it
            result = Failed(step.url, error)
        del self._running[os.getpid(), step.url]
        lookup.set_result(result)


def outcome_of(step: Resolve, lookup: Future[list[str] | Failed]) -> list[str] | Failed:
    """Return the result of a lookup for which the caller waits no longer."""
    return lookup.result() if lookup.done() else Failed(step.url, socket.gaierror(LOOKUP_TIMED_OUT))
