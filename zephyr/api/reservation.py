"""The memory of one client's responses, from the moment that their size is known until the client has read them.

The first `SMALL_BYTES` are free. The rest draws on the budget `responses`, which all clients share.
"""

from __future__ import annotations

from typing import Final

from zephyr.api.queues import Budget

SMALL_BYTES: Final = 16 << 10
"""Size of a body or a response that each connection may hold without drawing on a budget."""
TINY_BYTES: Final = SMALL_BYTES // 32
"""Size of a reply that never waits, because a few dozen of them are still small."""


class Reservation:
    """The room that one client holds. Nothing else changes its size, or its share of the budget."""

    def __init__(self, budget: Budget) -> None:
        self.size_bytes = 0
        self._budget = budget
        self._is_closed = False

    def take(self, size_bytes: int) -> bool:
        """Count a part of a response. If that returns False, wait for the budget: see `Admission.wait_for_room`."""
        self.size_bytes += size_bytes
        return self.size_bytes <= SMALL_BYTES or self._is_closed or self._budget.take(self, size_bytes)

    def take_if_free(self, size_bytes: int) -> bool:
        """Like `take`, but count nothing if the budget has no room."""
        if self.take(size_bytes):
            return True
        self.size_bytes -= size_bytes
        return False

    def settle(self, reserved_bytes: int, size_bytes: int) -> None:
        """Replace the room that was reserved for a reply, if any, with its real size."""
        if self._is_closed:
            return
        self.size_bytes += size_bytes - reserved_bytes
        if size_bytes < reserved_bytes:
            self._budget.give_back(self, reserved_bytes - size_bytes)
        elif self.size_bytes > SMALL_BYTES:
            self._budget.charge(self, size_bytes - reserved_bytes)

    def note_encoded(self, size_bytes: int) -> None:
        """Count a reply that is about to be written. It draws on the budget only if the client leaves it unread."""
        self.size_bytes += size_bytes

    def note_unread(self, size_bytes: int) -> None:
        """Hold at least the size of what the kernel has not taken, whether or not there is room."""
        self.size_bytes += size_bytes
        self._budget.charge(self, max(0, size_bytes - self._budget.held.get(self, 0)))

    def give_back(self, size_bytes: int) -> None:
        """Free the room of some responses, while later ones still need theirs."""
        self.size_bytes = max(0, self.size_bytes - size_bytes)
        beyond_bytes = self._budget.held.get(self, 0) - self.size_bytes
        if beyond_bytes > 0:
            self._budget.give_back(self, beyond_bytes)

    def release(self) -> None:
        """Free all room."""
        self.size_bytes = 0
        self._budget.release(self)

    def close(self) -> None:
        """Free all room, and take none for the outcomes that are still to come."""
        self._is_closed = True
        self.release()

    def is_in_the_way(self) -> bool:
        """Return whether others wait for room that this client holds. It must finish its work, and start no more."""
        return self._budget.waiting > 0 and self in self._budget.held
