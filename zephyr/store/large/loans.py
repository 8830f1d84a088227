"""Loans: memory for the bodies that COPY and RENAME bring to a node, before a head counts them."""

from __future__ import annotations

from collections.abc import Callable

from zephyr.resources.limits import STORE_PARTS
from zephyr.store.large.body import Body


class Loan:
    """The memory of one body."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        self.body: Body | None = None
        """None until it has arrived."""


class Loans:
    """The loans of one store. They are granted in the order of their requests."""

    def __init__(self, memory_bytes: int, on_change: Callable[[], None]) -> None:
        self.bytes_used = 0
        self._bytes_max = STORE_PARTS["copies"].of(memory_bytes)
        """A larger loan runs alone."""
        self._on_change = on_change
        self._waiting: dict[Loan, None] = {}
        self._granted: dict[Loan, None] = {}

    def grants(self, loan: Loan) -> bool:
        """Ask for a loan, or ask again. `close` must follow in any case."""
        if loan in self._granted:
            return True
        if loan.size_bytes:
            self._waiting[loan] = None
            has_room = not self.bytes_used or self.bytes_used + loan.size_bytes <= self._bytes_max
            if not has_room or loan is not next(iter(self._waiting)):
                return False
            del self._waiting[loan]
        self._granted[loan] = None
        self.bytes_used += loan.size_bytes
        self._on_change()
        return True

    def of(self, body: Body) -> Loan | None:
        """Return the loan that has brought a body."""
        return next((loan for loan in self._granted if loan.body and loan.body.entries is body.entries), None)

    def close(self, loan: Loan) -> None:
        """End a loan, or the wait for it. A second call changes nothing."""
        self._waiting.pop(loan, None)
        if loan in self._granted:
            del self._granted[loan]
            self.bytes_used -= loan.size_bytes
            self._on_change()
