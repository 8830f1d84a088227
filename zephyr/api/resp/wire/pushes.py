"""The messages that wait for subscribers and monitors to read them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from zephyr.system.clock import monotonic_s

PUSH_OVERHEAD_BYTES: Final = 48
BEHIND_S: Final = 1.0
"""A subscriber whose queue has not been empty for this long is behind."""


class Backlogs:
    """The queues of all subscribers, or monitors. One alone never exceeds the limit, and all together not for long.

    Their sum overstates the memory, because subscribers share a message. So a burst ends only those that fall behind.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.size_bytes = 0
        self.since_s: dict[Pushes, float] = {}
        """The queues that are not empty."""
        self._is_check_due = False

    def check_soon(self) -> None:
        """Note that the sum exceeds the limit."""
        if not self._is_check_due:
            self._is_check_due = True
            asyncio.get_running_loop().call_later(BEHIND_S / 4, self._check)

    def _check(self) -> None:
        self._is_check_due, until_s = False, monotonic_s() - BEHIND_S
        behind = [queue for queue, since_s in self.since_s.items() if since_s <= until_s]
        for queue in sorted(behind, key=lambda item: -item.size_bytes):
            if self.size_bytes > self.bytes_max:
                queue.overflow()
        if self.size_bytes > self.bytes_max:
            self.check_soon()


class Pushes:
    """The encoded messages for one connection."""

    def __init__(self, backlogs: Backlogs, on_overflow: Callable[[], None]) -> None:
        self.size_bytes = 0
        """It includes the messages from `take_all` until the next `take`."""
        self.waiting: deque[bytes] = deque()
        self._taken_bytes = 0
        self._backlogs = backlogs
        self._on_overflow: Callable[[], None] | None = on_overflow

    def draw_on(self, backlogs: Backlogs) -> None:
        """Count against this limit from now on."""
        if backlogs is not self._backlogs:
            size_bytes, since_s = self.size_bytes, self._backlogs.since_s.get(self, 0.0)
            self._count(-size_bytes)
            self._backlogs = backlogs
            backlogs.since_s[self] = since_s
            self._count(size_bytes)

    def add(self, data: bytes) -> None:
        """Queue a message, unless the queue is closed."""
        if self._on_overflow is None:
            return
        backlogs = self._backlogs
        if not self.size_bytes:
            backlogs.since_s[self] = monotonic_s()
        self.waiting.append(data)
        self._count(len(data) + PUSH_OVERHEAD_BYTES)
        if self.size_bytes > backlogs.bytes_max:
            self.overflow()
        elif backlogs.size_bytes > backlogs.bytes_max:
            backlogs.check_soon()

    def take(self) -> bytes:
        """Return the next message, or nothing. The socket must have taken all earlier ones."""
        data = self.waiting.popleft() if self.waiting else b""
        self._count(-self._taken_bytes - (len(data) + PUSH_OVERHEAD_BYTES if data else 0))
        self._taken_bytes = 0
        return data

    def take_all(self) -> list[bytes]:
        """Return all messages, because a reply must follow them."""
        messages, self._taken_bytes = [*self.waiting], self.size_bytes
        self.waiting.clear()
        return messages

    def overflow(self) -> None:
        """Give up on the subscriber."""
        on_overflow = self._on_overflow
        self.close()
        if on_overflow is not None:
            on_overflow()

    def close(self) -> None:
        """Drop all messages, also later ones."""
        self._on_overflow, self._taken_bytes = None, 0
        self.waiting.clear()
        self._count(-self.size_bytes)

    def _count(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self._backlogs.size_bytes += size_bytes
        if not self.size_bytes:
            self._backlogs.since_s.pop(self, None)
