"""The last requests of all protocols that were slow or large.

A large request belongs here even if it was fast: it holds up the others, and its client spends the time on the network.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from zephyr.config import KEY_BYTES_MAX, Settings
from zephyr.protocol.keys import Key
from zephyr.telemetry.troubles import Sender

WORDS_MAX: Final = 32
WORD_BYTES_MAX: Final = 128
"""Limits of the arguments that an entry keeps, as in Redis."""


class SlowRequest:
    """One entry. Its creator sets what it knows."""

    def __init__(self, sender: Sender, command: str, ended_s: float) -> None:
        self.id = 0
        self.sender = sender
        self.command = command
        self.ended_s = ended_s
        self.key: Key | None = None
        self.arguments: list[bytes] = []
        self.request_bytes = 0
        self.reply_bytes = 0
        self.wait_s = 0.0
        """For admission, for its body, and for earlier commands on its key."""
        self.run_s = 0.0
        """Running here, and waiting for replicas."""
        self.reply_s = 0.0
        """Encoding the reply, and waiting for the replies before it."""

    @property
    def took_s(self) -> float:
        """The whole time, until the reply was ready to be sent."""
        return self.wait_s + self.run_s + self.reply_s


class SlowLog:
    """The log of one process."""

    def __init__(self, settings: Settings) -> None:
        self.threshold_s: float = settings.slowlog_threshold
        self.size_bytes: int = settings.slowlog_size
        self.entries: deque[SlowRequest] = deque(maxlen=settings.slowlog_length)
        """The oldest first."""
        self.total = 0
        """The number of entries that were ever added."""

    def admits(self, took_s: float, size_bytes: int) -> bool:
        """Return whether a request belongs here, given its time and the size of itself and its reply."""
        return took_s >= self.threshold_s or size_bytes >= self.size_bytes

    def add(self, entry: SlowRequest) -> None:
        """Append an entry, and give it its id."""
        if entry.key is not None and not 0 < len(entry.key) <= KEY_BYTES_MAX:
            entry.key = None
        entry.id = self.total
        self.total += 1
        self.entries.append(entry)

    def metrics(self) -> dict[str, int]:
        """Return the number of entries so far."""
        return {"zephyr_slow_requests": self.total}


def shortened(arguments: list[bytes]) -> list[bytes]:
    """Return what an entry keeps of a command's arguments, with Redis's notes on what is left out."""
    count = len(arguments) if len(arguments) < WORDS_MAX else WORDS_MAX - 2
    kept = [
        word
        if len(word) <= WORD_BYTES_MAX
        else b"%b... (%d more bytes)" % (word[:WORD_BYTES_MAX], len(word) - WORD_BYTES_MAX)
        for word in arguments[:count]
    ]
    if count < len(arguments):
        kept.append(b"... (%d more arguments)" % (len(arguments) - count))
    return kept
