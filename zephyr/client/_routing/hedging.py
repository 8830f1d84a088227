"""After what silence a read asks a second node, or a write has its node checked, and the budgets of extra requests.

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
CHECKS_PER_WRITE = 0.02
CALM_S = 60.0
"""After this long without a slow write, a client that rarely writes may check a node again."""
SAVED_CHECKS_MAX = 2.0
CHECK_BACKOFF = 4
PEAK_KEPT_S = 3.0
LOOKS_PER_REQUEST = 0.02
SAVED_LOOKS_FIRST = 15.0
"""Enough for one whole sweep."""
SAVED_LOOKS_MAX = 100.0
SLOW_LOOK_TOKENS = 8


class Latency:
    """The moving average of one kind of request."""

    def __init__(self) -> None:
        self._usual_s = FIRST_LATENCY_S

    def add(self, took_s: float) -> None:
        """Count a request that was answered."""
        limit_s = SAMPLE_SILENCES_MAX * (SILENCE_MIN_S + SILENCE_LATENCIES * self._usual_s)
        self._usual_s += (min(took_s, limit_s) - self._usual_s) * SAMPLE_WEIGHT

    def silence_s(self, timeout_s: float) -> float:
        """Return for how long a request waits for one node alone."""
        steps = SILENCE_LATENCIES * self._usual_s // SILENCE_STEP_S
        return min(SILENCE_MIN_S, timeout_s * SILENCE_TIMEOUT_SHARE) + steps * SILENCE_STEP_S


class PeakLatency:
    """The longest latency of the last few seconds. An average hides that every fourth request is slow."""

    def __init__(self) -> None:
        self._took_s, self._until_s = 0.0, -math.inf

    def add(self, took_s: float, now_s: float) -> None:
        """Count a request that was answered."""
        if took_s >= self.at(now_s):
            self._took_s, self._until_s = took_s, now_s + PEAK_KEPT_S

    def at(self, now_s: float) -> float:
        """Return the peak, or 0 if it is too old."""
        return self._took_s if now_s < self._until_s else 0.0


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


class CheckBudget:
    """A token bucket that keeps checks of a node rare while writes are merely slow.

    A check is free if its silence is far longer than that of the last one, and than any write since. So an empty bucket
    only delays it.
    """

    def __init__(self) -> None:
        self._tokens = SAVED_CHECKS_MAX
        self._checked_s = self._slow_s = -math.inf
        self._free_after_s = 0.0

    def earn(self, took_s: float, now_s: float) -> None:
        """Count a write that has ended. Time alone earns nothing, or the checks could outnumber a few slow writes."""
        self._tokens += CHECKS_PER_WRITE
        if took_s >= SILENCE_MIN_S:
            self._slow_s = now_s
        elif now_s >= max(self._slow_s, self._checked_s) + CALM_S:
            self._tokens = max(self._tokens, 1.0)
        self._free_after_s = max(self._free_after_s, 2 * took_s)

    def try_begin(self, now_s: float, sent_s: float, quiet_s: float) -> bool:
        """Return whether a write may begin a check. One that had been sent before the last check gets no token."""
        tokens = min(self._tokens, SAVED_CHECKS_MAX)
        is_paid = tokens >= 1 and sent_s > self._checked_s
        if not is_paid and quiet_s < self._free_after_s:
            return False
        self._tokens = tokens - is_paid
        self._checked_s = now_s
        self._free_after_s = CHECK_BACKOFF * quiet_s
        return True


class LookBudget:
    """A token bucket for the looks for fill leases that may have landed late. Overload leaves many of those."""

    def __init__(self) -> None:
        self._tokens = SAVED_LOOKS_FIRST

    def earn(self) -> None:
        """Count a request of a fill."""
        self._tokens += LOOKS_PER_REQUEST

    def try_spend(self, tokens: int) -> bool:
        """Take so many tokens, if they are there. Even 0 fails while the bucket is in debt."""
        if self._tokens < tokens:
            return False
        self._tokens = min(self._tokens, SAVED_LOOKS_MAX) - tokens
        return True

    def charge(self, took_s: float) -> None:
        """Count a look that has ended. A slow one costs more, so that an overload soon stops them."""
        if took_s >= SILENCE_MIN_S:
            self._tokens -= SLOW_LOOK_TOKENS
