"""The output buffers of subscribers and monitors. As in Redis, a client that reads too slowly is disconnected."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from zephyr.resources.ledger import MemoryAccount
from zephyr.resources.policy import must_drop_pushes
from zephyr.system.clock import monotonic_s

PUSH_OVERHEAD_BYTES: Final = 48
BEHIND_S: Final = 1.0
"""A subscriber whose queue has not been empty for this long is behind."""
_NO_MESSAGES: Final[deque[bytes]] = deque(maxlen=0)
"""Most connections never get a message, and share this queue."""


class PushBuffers:
    """Limits the memory of the queues of all subscribers, or of all monitors.

    A single queue never exceeds the account's limit, and all together do so only briefly. So a burst disconnects only
    the clients that fall behind, unless the ledger's total is used up too.
    """

    def __init__(self, account: MemoryAccount) -> None:
        self.account = account
        self.size_bytes = 0
        """The sum of the queues. The account counts a message once, however many subscribers share it."""
        self.since_s: dict[PushBuffer, float] = {}
        """Each queue that is not empty -> since when."""
        self._receivers: dict[int, int] = {}
        """The identity of a message -> the number of queues that hold it."""
        self._is_check_due = False

    def count(self, data: bytes, change: int) -> None:
        """Note that one more queue holds a message, or with -1 one less."""
        size_bytes, identity = change * (len(data) + PUSH_OVERHEAD_BYTES), id(data)
        before = self._receivers.pop(identity, 0)
        if before + change:
            self._receivers[identity] = before + change
        if not (before and before + change):
            self.account.add(size_bytes)
        self.size_bytes += size_bytes

    def review(self) -> None:
        """Disconnect subscribers, now or soon, if the queues are too long."""
        account = self.account
        while must_drop_pushes(account):
            max(self.since_s, key=lambda queue: queue.size_bytes).overflow()
        if self.size_bytes > account.bytes_max and not self._is_check_due:
            self._is_check_due = True
            asyncio.get_running_loop().call_later(BEHIND_S / 4, self._check)

    def _check(self) -> None:
        self._is_check_due, until_s = False, monotonic_s() - BEHIND_S
        behind = [queue for queue, since_s in self.since_s.items() if since_s <= until_s]
        for queue in sorted(behind, key=lambda item: -item.size_bytes):
            if self.size_bytes > self.account.bytes_max:
                queue.overflow()
        self.review()


class PushBuffer:
    """Queues the encoded messages for one connection until its socket can take them."""

    def __init__(self, backlogs: PushBuffers, on_overflow: Callable[[], None]) -> None:
        self.size_bytes = 0
        self.waiting = _NO_MESSAGES
        self._taken: list[bytes] = []
        """The messages from `take_all`. They count until the next `take`."""
        self._buffers = backlogs
        self._on_overflow: Callable[[], None] | None = on_overflow

    def draw_on(self, backlogs: PushBuffers) -> None:
        """Count against this limit from now on."""
        if backlogs is not self._buffers:
            messages = [*self._taken, *self.waiting]
            for data in messages:
                self._count(data, -1)
            self._buffers = backlogs
            for data in messages:
                self._count(data, 1)

    def add(self, data: bytes) -> None:
        """Queue a message, unless the queue is closed."""
        if self._on_overflow is None:
            return
        if self.waiting is _NO_MESSAGES:
            self.waiting = deque()
        self.waiting.append(data)
        self._count(data, 1)
        if self.size_bytes > self._buffers.account.bytes_max:
            self.overflow()
        else:
            self._buffers.review()

    def take(self) -> bytes:
        """Return the next message, or nothing. The socket must have taken all earlier ones."""
        while self._taken:
            self._count(self._taken.pop(), -1)
        if not self.waiting:
            return b""
        self._count(self.waiting[0], -1)
        return self.waiting.popleft()

    def take_all(self) -> list[bytes]:
        """Return all messages, because a reply must follow them."""
        messages = [*self.waiting]
        self._taken += messages
        self.waiting.clear()
        return messages

    def overflow(self) -> None:
        """Drop the queue, and disconnect the subscriber."""
        on_overflow = self._on_overflow
        self.close()
        if on_overflow is not None:
            on_overflow()

    def close(self) -> None:
        """Drop all messages, also later ones."""
        self._on_overflow = None
        self.take_all()
        self.take()

    def _count(self, data: bytes, change: int) -> None:
        backlogs = self._buffers
        if not self.size_bytes:
            backlogs.since_s[self] = monotonic_s()
        self.size_bytes += change * (len(data) + PUSH_OVERHEAD_BYTES)
        backlogs.count(data, change)
        if not self.size_bytes:
            del backlogs.since_s[self]
