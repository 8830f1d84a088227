"""The keys whose copies a change or a renewal has dropped, and that the next miss reads again: its *refills*.

A key in a batch costs a small part of a request of its own. Only keys are remembered, and each refill is an ordinary
read with a reservation, so the rules of `copies` alone decide how fresh a copy is.
"""

from __future__ import annotations

from collections import OrderedDict

UNUSED_REFILLS_MAX = 3
"""A key is given up after so many refills in a row that nobody has used."""
REFILLED_BYTES_MAX = 4096
"""A key that takes more with its value is not read again, because that would delay the caller who has missed."""
BATCH_KEYS_MAX = 64
KEYS_MAX = 4096
KEY_BYTES = 200
"""The memory of a remembered key beyond its length."""
MEMORY_SHARE_MAX = 1 / 2
"""The share of the near cache's memory that remembered keys may take from the copies."""


class Refills:
    """The remembered keys of one client, which outlast its streams. The caller holds the near cache's lock."""

    def __init__(self, near_bytes: int) -> None:
        self.size_bytes = 0
        self._bytes_max = near_bytes * MEMORY_SHARE_MAX
        self._unused_refills: OrderedDict[bytes, int] = OrderedDict()

    def add(self, key: bytes, value_bytes: int, unused_refills: int) -> None:
        """Remember the key of a dropped copy, if it is worth a refill. The oldest keys make room."""
        if unused_refills >= UNUSED_REFILLS_MAX or len(key) + value_bytes > REFILLED_BYTES_MAX:
            return
        self._unused_refills[key] = unused_refills
        self.size_bytes += KEY_BYTES + len(key)
        while self._unused_refills and (len(self._unused_refills) > KEYS_MAX or self.size_bytes > self._bytes_max):
            self.discard(next(iter(self._unused_refills)))

    def discard(self, key: bytes) -> None:
        """Forget a key, if it is remembered."""
        if self._unused_refills.pop(key, None) is not None:
            self.size_bytes -= KEY_BYTES + len(key)

    def take(self) -> list[tuple[bytes, int]]:
        """Remove the keys of one batch, and return them with their unused refills. The latest are likeliest hot."""
        taken = [self._unused_refills.popitem() for _ in range(min(len(self._unused_refills), BATCH_KEYS_MAX))]
        self.size_bytes -= sum(KEY_BYTES + len(key) for key, _ in taken)
        if not self._unused_refills:
            self.clear()  # An emptied dict would keep its table.
        return taken

    def clear(self) -> None:
        """Forget all keys."""
        self._unused_refills = OrderedDict()
        self.size_bytes = 0
