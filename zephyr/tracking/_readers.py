"""A client that keeps copies, and the invalidations that it has yet to get.

A client stores a value when the reply arrives, and some ignore an invalidation that came before. So each command has a
*ticket* until its reply is written, and the invalidation of a key that it reads is repeated after that reply.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, TypeAlias, get_args

from zephyr.protocol.keys import Key, key_name
from zephyr.resources.ledger import Account

Reason: TypeAlias = Literal["change", "expiry", "age", "table-full", "unfollowed", "gap", "lost", "flush", "backlog"]
REASONS: Final[tuple[str, ...]] = get_args(Reason)
KEYS_MAX: Final = 10_000
"""Limit of the keys that wait for one client, and of those of one command. Beyond it, the client drops everything."""
KEY_BYTES: Final = 120
"""The memory of such a key beyond its length."""


class Ticket:
    """One command of a reader."""

    def __init__(self, reader: Reader, number: int, *, is_cached: bool) -> None:
        self.reader = reader
        self.number = number
        self.is_cached = is_cached
        """Whether the client may keep what the command reads."""
        self.keys: dict[Key, bool] = {}
        """The keys that it reads -> whether they must be invalidated after its reply."""
        self.size_bytes = 0
        self.drops_all = False
        """Whether everything must be, because not all its keys are known."""


class Reader:
    """The core tells it, and its connection takes what is due."""

    def __init__(self, account: Account, counts: dict[str, int], wake: Callable[[], object]) -> None:
        """`wake` is called when something becomes due. It must not enter the core."""
        self.is_closed = False
        self.skips_own = False
        """NOLOOP."""
        self.is_broadcast = False
        self._account = account
        self._counts = counts
        self._wake = wake
        self._ticket_count = 0
        self._unreplied: list[Ticket] = []
        """The tickets that have keys."""
        self._due: dict[bytes, None] = {}
        self._due_bytes = 0
        self._is_all_due = False

    # --- for the connection ---------------------------------------------------------------------------

    def ticket(self, *, is_cached: bool) -> Ticket:
        """Return the ticket of the next command."""
        self._ticket_count += 1
        return Ticket(self, self._ticket_count, is_cached=is_cached)

    def replied(self, first_unreplied: Ticket | None) -> None:
        """Note that the replies to all commands before this one are written. None stands for all."""
        number = self._ticket_count + 1 if first_unreplied is None else first_unreplied.number
        tickets, self._unreplied = self._unreplied, []
        for ticket in tickets:
            if ticket.number >= number:
                self._unreplied.append(ticket)
                continue
            self._account.add(-ticket.size_bytes)
            if ticket.drops_all:
                self._queue_all()
            for key, is_outdated in ticket.keys.items():
                if is_outdated:
                    self._queue(key)
            ticket.keys, ticket.size_bytes = {}, 0

    def has_due(self) -> bool:
        """Return whether `take` has anything."""
        return self._is_all_due or len(self._due) > 0

    def take(self) -> list[bytes] | None:
        """Return the names to invalidate now, or None for all."""
        names = None if self._is_all_due else [*self._due]
        self._account.add(-self._due_bytes)
        self._due, self._due_bytes, self._is_all_due = {}, 0, False
        return names

    # --- for the tracker ------------------------------------------------------------------------------

    def note_read(self, ticket: Ticket, key: Key) -> None:
        """Note that the reply to a command may have this key."""
        if key in ticket.keys or ticket.drops_all:
            return
        size_bytes = KEY_BYTES + len(key)
        if len(ticket.keys) >= KEYS_MAX or size_bytes > self._account.free_bytes():
            self.tell_all_after(ticket, "backlog")
            return
        if not ticket.keys:
            self._unreplied.append(ticket)
        ticket.keys[key] = False
        ticket.size_bytes += size_bytes
        self._account.add(size_bytes)

    def tell(self, key: Key, reason: Reason) -> None:
        """Invalidate a key."""
        if not self.is_closed:
            self._counts[reason] += 1
            for ticket in self._unreplied:
                if key in ticket.keys:
                    ticket.keys[key] = True
            self._queue(key)

    def tell_after(self, ticket: Ticket, key: Key, reason: Reason) -> None:
        """Invalidate what a command has read, as soon as its reply is written."""
        if key in ticket.keys:
            self._counts[reason] += 1
            ticket.keys[key] = True

    def tell_all_after(self, ticket: Ticket, reason: Reason = "unfollowed") -> None:
        """Invalidate everything, as soon as the reply to a command is written."""
        if not (ticket.keys or ticket.drops_all):
            self._unreplied.append(ticket)
        self._counts[reason] += 1
        ticket.drops_all = True

    def tell_all(self, reason: Reason) -> None:
        """Invalidate everything."""
        self._counts[reason] += 1
        for ticket in self._unreplied:
            ticket.keys = dict.fromkeys(ticket.keys, True)
        self._queue_all()

    def close(self) -> None:
        """Give all memory back, and take nothing more."""
        self._wake = bool
        self.replied(None)
        self.take()
        self.is_closed = True

    def _queue(self, key: Key) -> None:
        name = key_name(key)
        if self._is_all_due or name in self._due:
            return
        size_bytes = KEY_BYTES + len(name)
        if len(self._due) >= KEYS_MAX or size_bytes > self._account.free_bytes():
            self._counts["backlog"] += 1
            self._queue_all()
            return
        self._due[name] = None
        self._due_bytes += size_bytes
        self._account.add(size_bytes)
        if len(self._due) == 1:
            self._wake()

    def _queue_all(self) -> None:
        self.take()
        self._is_all_due = True
        self._wake()
