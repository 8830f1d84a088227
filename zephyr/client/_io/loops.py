"""Gives an `AsyncClient` one driver for each event loop, and closes that driver before its loop closes.

A connection can be used and closed only by the loop that opened it. Frameworks make and close loops without telling
anyone, and asyncio has no hook for that. So each loop's `close` method is wrapped, once for all clients.

The loop owns the drivers, and this module refers to neither. A loop that is dropped therefore takes its drivers along.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import threading
import weakref
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar


class Driver(Protocol):
    """A client's connections and running calls on one event loop."""

    @property
    def is_idle(self) -> bool:
        """Whether no call is under way."""

    async def close(self) -> None:
        """Close the connections. A later call opens new ones."""


AnyDriver = TypeVar("AnyDriver", bound=Driver)


class PerLoop(Generic[AnyDriver]):
    """Keeps one client's driver for each event loop. The drivers are also closed when this object is collected."""

    def __init__(self, make: Callable[[], AnyDriver]) -> None:
        self._make = make
        self._client = object()
        weakref.finalize(self, _ask_loops, _LoopCloser.drop, self._client).atexit = False

    def current(self) -> AnyDriver:
        """Return the driver of the running loop."""
        loop = asyncio.get_running_loop()
        drivers = (_CLOSERS.get(id(loop)) or _LoopCloser(loop)).drivers
        driver: AnyDriver = drivers.get(self._client) or drivers.setdefault(self._client, self._make())
        return driver

    async def close(self) -> None:
        """Close the driver of the running loop. Other loops close theirs when they next run, unless it is in use."""
        own = _CLOSERS.get(id(asyncio.get_running_loop()))
        _ask_loops(_LoopCloser.drop_if_idle, self._client, but=own)
        if own is not None and self._client in own.drivers:
            await own.drivers[self._client].close()


class _LoopCloser:
    """Replaces a loop's `close` method, so that the loop's drivers are closed first."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop, self.pid = loop, os.getpid()
        self.drivers: dict[object, Any] = {}
        """The driver of each client."""
        self._closing: dict[asyncio.Task[None], Driver] = {}
        """A driver stays here until it is closed, also if its task is cancelled, as `asyncio.run` does at its end."""
        self._close_loop = loop.close
        _CLOSERS[id(loop)] = vars(loop)["close"] = self

    def __call__(self) -> None:
        try:
            self.close_drivers()
        finally:
            self._close_loop()
        self.drivers.clear()

    def close_drivers(self) -> None:
        """Run the loop once more, unless it is being collected, is inherited by a fork, or still runs."""
        is_usable = _CLOSERS.get(id(self.loop)) is self and self.pid == os.getpid() and not self.loop.is_running()
        if not (is_usable and (self.drivers or self._closing)):
            return
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self._run_once_more()
        else:  # A thread can run only one loop at a time.
            thread = threading.Thread(target=self._run_once_more)
            thread.start()
            thread.join()

    def _run_once_more(self) -> None:
        with contextlib.closing(self._close_all()) as work, contextlib.suppress(RuntimeError):  # Closed, or stopped.
            self.loop.run_until_complete(work)

    async def _close_all(self) -> None:
        while self.drivers or self._closing:  # The release of a lock may need a new driver.
            for client in list(self.drivers):
                self.drop(client)
            for task in [task for task in self._closing if task.cancelled()]:
                self._begin_closing(self._closing.pop(task))
            await asyncio.gather(*self._closing)
            await asyncio.sleep(0)  # The tasks leave `_closing` in a callback.

    def drop(self, client: object) -> None:
        """Close a driver. A call that begins meanwhile gets a new one."""
        if client in self.drivers:
            self._begin_closing(self.drivers.pop(client))

    def _begin_closing(self, driver: Driver) -> None:
        task = self.loop.create_task(driver.close())
        self._closing[task] = driver
        task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            del self._closing[task]

    def drop_if_idle(self, client: object) -> None:
        """Drop a driver, unless that would break off a call."""
        if client in self.drivers and self.drivers[client].is_idle:
            self.drop(client)


_CLOSERS: weakref.WeakValueDictionary[int, _LoopCloser] = weakref.WeakValueDictionary()
"""The closers by the id of their loop, which they keep alive."""


def _closers() -> list[_LoopCloser]:
    """Return the closers of this process. Other threads may add to them meanwhile."""
    found = [reference() for reference in _CLOSERS.valuerefs()]
    return [closer for closer in found if closer is not None and closer.pid == os.getpid()]


def _ask_loops(action: Callable[[_LoopCloser, object], None], client: object, but: _LoopCloser | None = None) -> None:
    for closer in _closers():
        if closer is not but and client in closer.drivers:
            with contextlib.suppress(RuntimeError):  # It has just been closed.
                closer.loop.call_soon_threadsafe(action, closer, client)


@atexit.register
def _close_at_exit() -> None:
    """Close the remaining drivers, because scripts often leave their loop open."""
    for closer in _closers():
        closer.close_drivers()
