"""Runs the two attempts of a hedged read for `AsyncClient`.

The first one stays in the caller's task, so a read that needs no hedge costs only a timer. A second one that wins
interrupts that task, as `asyncio.timeout` does.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

from zephyr.client.failover import Hedge, Overtaken, Pause, Steps

CATCH_UP_S = 0.005
"""If the application has blocked the loop, the first response may be waiting already."""


class AsyncRace:
    """The block around a read's first attempt. It ends early, without an exception, once there is a `winner`."""

    winner: Overtaken | None = None
    _second: asyncio.Task[None] | None = None

    def __init__(self, hedge: Hedge, begin: Callable[[Steps[None]], asyncio.Task[None]]) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancellations = task.cancelling() if sys.version_info >= (3, 11) else 0
        self._timer = task.get_loop().call_later(hedge.after_s, self._on_silence, hedge, begin)
        self._is_over = False

    def __enter__(self) -> AsyncRace:  # noqa: PYI034  # Python 3.10 has no `Self`
        return self

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> bool:
        self._is_over = True
        self._timer.cancel()
        if self._second is not None:
            self._second.cancel()
        if self.winner is None:
            return False
        is_only_ours = self._task.uncancel() <= self._cancellations if sys.version_info >= (3, 11) else True
        return is_only_ours and kind is asyncio.CancelledError

    def _on_silence(self, hedge: Hedge, begin: Callable[[Steps[None]], asyncio.Task[None]]) -> None:
        self._second = begin(self._second_attempt(hedge))

    def _second_attempt(self, hedge: Hedge) -> Steps[None]:
        yield Pause(CATCH_UP_S)
        winner = yield from hedge.steps()
        if winner is not None and not self._is_over:
            self.winner = winner
            self._task.cancel()
