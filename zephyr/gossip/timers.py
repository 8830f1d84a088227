"""The timers of the gossip machine.

The machine has no clock. Its caller reads `next_s`, and calls the machine at that time. Timers for the same time fire
in the order in which they were set.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from math import inf
from typing import Any

from zephyr.protocol.model import Instant


class Timers:
    """A heap of callbacks, ordered by the time at which each is due."""

    __slots__ = ("_heap", "_serial", "next_s")

    def __init__(self) -> None:
        self.next_s = inf
        """Monotonic seconds of the next timer. Infinite: no timer is set."""
        self._heap: list[tuple[float, int, Callable[..., None], Any]] = []
        self._serial = 0

    def at(self, at_s: float, action: Callable[..., None], argument: Any = None) -> None:
        """Call `action(now)` at that time, or `action(argument, now)` if there is an argument."""
        self._serial += 1
        heappush(self._heap, (at_s, self._serial, action, argument))
        self.next_s = self._heap[0][0]

    def fire(self, now: Instant) -> None:
        """Fire the timers that are due, including those that are set meanwhile."""
        heap = self._heap
        while self.next_s <= now.monotonic_s:
            _, _, action, argument = heappop(heap)
            self.next_s = heap[0][0] if heap else inf
            if argument is None:
                action(now)
            else:
                action(argument, now)

    def shift(self, gap_s: float) -> None:
        """Postpone all timers after this process was paused, so that the pause does not count as peers' silence."""
        self._heap[:] = [(at_s + gap_s, serial, action, argument) for at_s, serial, action, argument in self._heap]
        self.next_s += gap_s
