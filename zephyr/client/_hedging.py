"""Hedged reads: after what silence a second node is asked, and how often that may happen.

Threads share these objects without a lock. A lost update only makes a figure less exact.

Source: Dean and Barroso, "The Tail at Scale", 2013.
"""

from __future__ import annotations

import math

SILENCE_MIN_S = 0.1
SILENCE_LATENCIES = 3
"""The silence grows by so many usual latencies."""
SILENCE_STEP_S = 0.025
"""It changes in such steps, because setting a socket's timeout takes a system call."""
SILENCE_TIMEOUT_SHARE = 0.25
"""With a short timeout, this share of it takes the place of `SILENCE_MIN_S`."""
FIRST_LATENCY_S = 0.05
SAMPLE_WEIGHT = 0.25
SAMPLE_SILENCES_MAX = 2
"""A longer read counts as this long, so that one outlier does not delay the next hedge."""
HEDGES_PER_READ = 0.05
SAVED_HEDGES_MAX = 2.0
BORROWED_HEDGES_MAX = 20.0
SPARE_HEDGE_EVERY_S = 2.0
EXEMPTION_EVERY_S = 3.0


class Latency:
    """The moving average of one kind of read."""

    def __init__(self) -> None:
        self._usual_s = FIRST_LATENCY_S

    def add(self, took_s: float) -> None:
        """Count a read that got a value or a miss."""
        limit_s = SAMPLE_SILENCES_MAX * (SILENCE_MIN_S + SILENCE_LATENCIES * self._usual_s)
        self._usual_s += (min(took_s, limit_s) - self._usual_s) * SAMPLE_WEIGHT

    def silence_s(self, timeout_s: float) -> float:
        """Return for how long a read waits for one node alone."""
        steps = SILENCE_LATENCIES * self._usual_s // SILENCE_STEP_S
        return min(SILENCE_MIN_S, timeout_s * SILENCE_TIMEOUT_SHARE) + steps * SILENCE_STEP_S


class HedgeBudget:
    """A token bucket that reads fill. An empty one still allows a rare hedge, because no read ends at a hung node."""

    def __init__(self) -> None:
        self._tokens = SAVED_HEDGES_MAX
        self._spent_s = self._exempted_s = -math.inf

    def earn(self) -> None:
        """Count a read."""
        self._tokens += HEDGES_PER_READ

    def exempt(self, now_s: float) -> bool:
        """Return whether all reads may leave a node without tokens. If nodes hang in quick succession, all are slow."""
        if now_s < self._exempted_s + EXEMPTION_EVERY_S:
            return False
        self._exempted_s = now_s
        return True

    def spend(self, now_s: float, *, is_exempt: bool) -> bool:
        """Take a token, or borrow one. Return whether the hedge may begin."""
        tokens = min(self._tokens, SAVED_HEDGES_MAX)
        if tokens < 1 and not is_exempt and now_s < self._spent_s + SPARE_HEDGE_EVERY_S:
            return False
        self._tokens, self._spent_s = max(-BORROWED_HEDGES_MAX, tokens - 1), now_s
        return True
