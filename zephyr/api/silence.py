"""Measures the silences of a Redis connection. The deadlines of its writes count from its last service.

A connection is *served* when replies to its commands move, or a key of its running command completes. It is *silent*
while a command waits for that, and a silence above the timeout is a *gap*. Its client may have given up during a gap.

    a write has arrived                and its deadline counts from
    before the end of a gap            its arrival (`zephyr.api.arrivals`), whatever service follows
    later, or there has been no gap    the last service, or its arrival if that is later

A close counts as a gap that never ends; `Caller.extension_s` looks for it. The module is pure. Its times are monotonic
seconds.
"""

from __future__ import annotations

from math import inf


class SilenceTimer:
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

    def extension_s(self, arrival_s: float, now_s: float) -> float:
        """Return how far service has moved the deadline of a write."""
        if self._gap_ended_s < arrival_s < self._since_s and now_s - self._since_s <= self._timeout_s:
            return self._since_s - arrival_s
        return 0.0
