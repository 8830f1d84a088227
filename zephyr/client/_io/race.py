"""Runs the two attempts of a hedged read for `Client`. The watch over a write takes the place of a second one.

The first one stays in the caller's thread, so a read that needs no hedge costs no thread. Once the second one has
begun, both wait for their sockets in short slices, and the loser ends itself. No thread touches another's socket.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable

from zephyr.client._io.http import Watch
from zephyr.client.failover import Failed, Hedge, Overtaken, Steps

SLICE_S = 0.02


class AbandonedError(Exception):
    """Nobody needs the result of this work any longer."""


class Leash:
    """The `Watch` of work in another thread, which ends once `is_cut` is set."""

    slice_s = SLICE_S
    is_cut = False

    def check(self) -> None:
        """Raise AbandonedError if the work must end."""
        if self.is_cut:
            raise AbandonedError


class Race:
    """The `Watch` of a request's first attempt."""

    winner: Overtaken | Failed | None = None
    second: Leash | None = None

    def __init__(self, hedge: Hedge, run: Callable[[Steps[None], Watch], None]) -> None:
        self.slice_s = hedge.after_s
        self._hedge = hedge
        self._run = run

    def check(self) -> None:
        """Begin the second attempt, or raise AbandonedError if that has won."""
        if self.winner is not None:
            raise AbandonedError
        if self.second is None:
            self.second, self.slice_s = Leash(), SLICE_S
            in_thread(self._run, self._second_attempt(), self.second)

    def _second_attempt(self) -> Steps[None]:
        self.winner = yield from self._hedge.steps()


def in_thread(run: Callable[[Steps[None], Watch], None], steps: Steps[None], leash: Leash) -> None:
    """Begin steps that nobody waits for."""

    def work() -> None:
        with contextlib.suppress(AbandonedError):
            run(steps, leash)

    with contextlib.suppress(RuntimeError):  # No thread can start, as while the interpreter exits.
        threading.Thread(target=work, daemon=True).start()
