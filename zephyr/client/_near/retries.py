"""When a near cache asks for its next stream, and when it says that it has none."""

from __future__ import annotations

import logging
import random

PAUSE_FIRST_S, PAUSE_MAX_S = 0.25, 30.0
JITTER = 0.25
"""Pauses are up to this share shorter, so that the workers of one deploy do not return together."""
_RANDOM = random.SystemRandom()


class Retries:
    """Counts the failures since a stream last worked, and keeps what the log must be told."""

    def __init__(self) -> None:
        self.news: list[tuple[int, str]] = []
        """Levels and messages. The caller logs them when it holds no lock."""
        self._pause_s = PAUSE_FIRST_S
        self._is_excused = False
        """Whether the next failure is the first one after a stream that worked, as when its node has died."""
        self._has_warned = False

    def note_success(self) -> None:
        """Note that a stream has worked for a while."""
        if self._has_warned:
            self.news.append((logging.INFO, "the near cache works again"))
        self._pause_s, self._is_excused, self._has_warned = PAUSE_FIRST_S, True, False

    def note_failure(self, reason: str, *, is_lasting: bool = False) -> float:
        """Note that a stream has failed, or that there is none. Return the pause before the next attempt."""
        if not self._has_warned and (is_lasting or not self._is_excused):
            self._has_warned = True
            self.news.append((logging.WARNING, f"the near cache is off, so reads go to the cluster: {reason!r}"))
        pause_s = PAUSE_MAX_S if is_lasting else self._pause_s
        self._pause_s, self._is_excused = min(2 * self._pause_s, PAUSE_MAX_S), False
        return pause_s * _RANDOM.uniform(1 - JITTER, 1)
