"""The deadlines of a shutdown, in monotonic seconds.

With `--drain-timeout`, they all follow from the time of the signal. Without it, a node has `STALL_MAX_S` from the last
moment at which its stop has advanced, so that no timer discards data which is still being copied or saved.
"""

from math import inf
from typing import Final

from zephyr.config import SAVED_BYTES_PER_S, STALL_MAX_S, Settings
from zephyr.membership.stopping import LAST_CHANCE_SHARE

GOODBYE_S: Final = 1.5
"""Time reserved for leaving: to end the lease, and to inform the other nodes."""
GATHER_S: Final = 0.3
"""Least time before a decision, in which the node hears of other members that got their signal at the same moment."""


class StopTimes:
    """Says when a node that has received its signal stops waiting, and when it must exit."""

    def __init__(self, signal_s: float, serve_s: float, settings: Settings) -> None:
        self.signal_s = signal_s
        self.served_until_s = signal_s + serve_s
        self.delay_until_s = signal_s + max(serve_s, GATHER_S if settings.state_dir else 0.0)
        self.advanced_s = self.delay_until_s
        """When the stop has last advanced."""
        self.is_limited = settings.drain_timeout < inf
        self._limit_s = signal_s + settings.drain_timeout
        self._progress: object = None

    def follow(self, progress: object, now_s: float) -> None:
        """Take a value that changes whenever the stop advances."""
        if progress != self._progress:
            self._progress, self.advanced_s = progress, max(self.advanced_s, now_s)

    @property
    def exit_s(self) -> float:
        """When the process must have exited."""
        return self._limit_s if self.is_limited else self.advanced_s + STALL_MAX_S + GOODBYE_S

    def span_s(self, share: float) -> float:
        """Return a share of the time for which the node can wait."""
        return share * (max(0.0, self._limit_s - GOODBYE_S - self.delay_until_s) if self.is_limited else STALL_MAX_S)

    def is_past(self, share: float, now_s: float, unsaved_bytes: int = 0) -> bool:
        """Return whether such a share is over, or only the time for saving so many bytes is left.

        The shares on which data depends begin again with each advance. A shorter one only waits for a cheaper way to
        stop, and must leave the supervisor's time to the handoff or the save.
        """
        if self.is_limited:
            latest_s = self._limit_s - GOODBYE_S - unsaved_bytes / SAVED_BYTES_PER_S
            return now_s >= min(self.delay_until_s + self.span_s(share), latest_s)
        return now_s >= (self.advanced_s if share >= LAST_CHANCE_SHARE else self.delay_until_s) + self.span_s(share)
