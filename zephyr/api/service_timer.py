"""Measures the silences of a Redis connection. The deadlines of its writes count from its last service.

A connection is *served* when replies to its commands move, or a key of its running command completes. It is *silent*
while a command waits for that, and a silence above the timeout is a *gap*. Its client may have given up during a gap.

    a write has arrived                and its deadline counts from
    before the end of a gap            its arrival (`zephyr.api.arrivals`), whatever service follows
    later, or there has been no gap    the last service, or its arrival if that is later

Replies move when the kernel takes them, because many clients read only once they have sent their whole pipeline. So
`Caller.extension_s` asks the kernel whether the client has closed, or has stopped acknowledging. Both count as a gap.

The module is pure. Its times are monotonic seconds.
"""

from math import inf
from typing import Final

PUSH_RANGES_MAX: Final = 16


class ServiceTimer:
    """Tracks when one connection was last served, and when its last gap ended."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._since_s = -inf
        self._gap_ended_s = -inf

    def start(self, arrival_s: float) -> None:
        """Note the arrival of a command before which all are answered. Nobody has waited in between."""
        self._since_s = max(self._since_s, arrival_s)

    def note_served(self, now_s: float) -> None:
        """End the current silence."""
        if now_s - self._since_s > self._timeout_s:
            self._gap_ended_s = now_s
        self._since_s = now_s

    def note_gap(self, now_s: float) -> None:
        """Note that the client may have given up although it seemed to be served."""
        self._gap_ended_s = now_s

    def extension_s(self, arrival_s: float, now_s: float) -> float:
        """Return how far service has moved the deadline of a write."""
        if self._gap_ended_s < arrival_s < self._since_s and now_s - self._since_s <= self._timeout_s:
            return self._since_s - arrival_s
        return 0.0


class PushRanges:
    """Remembers where the latest runs of pushes lie in a connection's output. Their delivery is no service."""

    def __init__(self) -> None:
        self._ranges: list[tuple[int, int]] = []

    def add(self, start: int, end: int) -> None:
        """Note the offsets of a push."""
        if self._ranges and self._ranges[-1][1] == start:
            start = self._ranges.pop()[0]
        elif len(self._ranges) == PUSH_RANGES_MAX:
            del self._ranges[0]
        self._ranges.append((start, end))

    def cover(self, start: int, end: int) -> bool:
        """Return whether the output between these offsets has only pushes."""
        return any(first <= start and end <= last for first, last in self._ranges)
