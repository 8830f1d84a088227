"""Runs the two attempts of a hedged read for `AsyncClient`. The watch over a write takes the place of a second one.

The first one stays in the caller's task, so a read that needs no hedge costs no task. A second one that wins
interrupts that task, as `asyncio.timeout` does.
"""

from __future__ import annotations

import asyncio
import contextvars
import math
import sys
from collections.abc import Callable

from zephyr.client.failover import Failed, Hedge, Overtaken, Pause, Steps

CATCH_UP_S = 0.005
"""If the application has blocked the loop, the first response may be waiting already."""


class AsyncRaces:
    """The requests of one loop that have no second attempt yet. They share a timer, because few ever need it."""

    def __init__(self) -> None:
        self.due_s: dict[AsyncRace, float] = {}
        self._wakes_s = math.inf

    def add(self, race: AsyncRace, loop: asyncio.AbstractEventLoop, due_s: float) -> None:
        """Let the second attempt begin at this time of the loop."""
        self.due_s[race] = due_s
        if due_s < self._wakes_s:
            self._wakes_s = due_s
            loop.call_at(due_s, self._wake, loop, due_s)

    def _wake(self, loop: asyncio.AbstractEventLoop, now_s: float) -> None:
        if now_s != self._wakes_s:  # An earlier timer has replaced this one.
            return
        waiting, self.due_s, self._wakes_s = self.due_s, {}, math.inf
        for race, due_s in waiting.items():
            if due_s <= max(now_s, loop.time()):
                race.begin_second()
            else:
                self.add(race, loop, due_s)


class AsyncRace:
    """The block around a request's first attempt. It ends early, without an exception, once there is a `winner`."""

    winner: Overtaken | Failed | None = None
    _second: asyncio.Task[None] | None = None

    def __init__(self, races: AsyncRaces, hedge: Hedge, begin: Callable[[Steps[None]], asyncio.Task[None]]) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancellations = task.cancelling() if sys.version_info >= (3, 11) else 0
        self._races, self._hedge, self._begin = races, hedge, begin
        self._context = contextvars.copy_context()
        self._is_over = False
        loop = task.get_loop()
        races.add(self, loop, loop.time() + hedge.after_s)

    def __enter__(self) -> AsyncRace:  # noqa: PYI034  # Python 3.10 has no `Self`
        return self

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> bool:
        self._is_over = True
        self._races.due_s.pop(self, None)
        if self._second is not None:
            self._second.cancel()
        if self.winner is None:
            return False
        is_only_ours = self._task.uncancel() <= self._cancellations if sys.version_info >= (3, 11) else True
        return is_only_ours and kind is asyncio.CancelledError

    def begin_second(self) -> None:
        """Begin the second attempt in the caller's context, which a session's middlewares may read."""
        self._second = self._context.run(self._begin, self._second_attempt())

    def _second_attempt(self) -> Steps[None]:
        yield Pause(CATCH_UP_S)
        winner = yield from self._hedge.steps()
        if winner is not None and not self._is_over:
            self.winner = winner
            self._task.cancel()
