"""The ledger: every buffer of a node is an account under one total (`zephyr.resources.limits`).

Bytes must fit under the ceiling of their account, and under the total. The end of the total is a *reserve*:

    large requests of clients          use none of it
    modest ones, and long commands     use half of it, so they pass the large ones, and let those finish
    replication and messages           use all of it

The ledger only counts. Whoever finds no room waits, drops something or refuses, as the table says.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from zephyr.config import Settings
from zephyr.protocol.limits import SHARED_BYTES_MAX
from zephyr.resources.limits import ceilings, reserve_bytes_of, total_bytes_of

NO_MEMORY: Final = "it has no memory left for large commands"
MODEST_PART: Final = 4
"""One in this many bytes of a client account is only for modest holders."""
MODEST_HOLDERS: Final = 3
"""A holder is modest if this many of its size fit into that part."""
_LASTING: Final = ("subscriptions", "scripts", "journal", "tracking")
"""The accounts that waiting does not empty."""


class Total:
    """The sum of all accounts."""

    def __init__(self, settings: Settings) -> None:
        self.planned_bytes = total_bytes_of(settings)
        self.bytes_max = self.planned_bytes
        """The memory guard adds what the store does not use, and takes what the allocator holds back."""
        self.reserve_bytes = reserve_bytes_of(settings)
        self.used_bytes = 0
        self.peak_bytes = 0
        """The highest use since the guard has last looked."""

    def free_bytes(self) -> int:
        """Return what is left, including the reserve."""
        return self.bytes_max - self.used_bytes

    def share(self) -> float:
        """Return how full it is for large requests, from 0 to 1."""
        return min(1.0, self.used_bytes / (self.bytes_max - self.reserve_bytes))


class Account:
    """The memory of one kind of buffer."""

    def __init__(self, total: Total, bytes_max: int) -> None:
        self.total = total
        self.bytes_max = bytes_max
        self.used_bytes = 0

    def free_bytes(self) -> int:
        """Return what still fits under its ceiling and under the total. That is negative after an overdraft."""
        return min(self.bytes_max - self.used_bytes, self.total.free_bytes())

    def add(self, size_bytes: int) -> None:
        """Count bytes, or give them back if their number is negative."""
        total = self.total
        self.used_bytes += size_bytes
        total.used_bytes += size_bytes
        total.peak_bytes = max(total.peak_bytes, total.used_bytes)

    def share(self) -> float:
        """Return how full it is, from 0 to 1."""
        return min(1.0, self.used_bytes / self.bytes_max)


class ClientAccount(Account):
    """An account whose *holders* take their bytes piece by piece, and keep them until their request ends.

    One holder at a time, the *leader*, may go beyond the ceiling, as far as the total allows. So holders that have
    filled the account and all need more do not block each other.
    """

    def __init__(self, total: Total, bytes_max: int) -> None:
        super().__init__(total, bytes_max)
        self.held: dict[object, int] = {}
        self.leader: object = None
        self.waiting = 0
        """The number of requests in its queue (`zephyr.api._memory_queue`)."""
        self.has_moved = False
        """Whether a holder has made progress since that queue has last looked."""
        self.on_freed: Callable[[], object] = bool

    def shared_bytes(self) -> int:
        """Return the bytes that count towards the ceiling."""
        return self.used_bytes - self.held.get(self.leader, 0)

    def take(self, holder: object, size_bytes: int, *, is_next: bool = False) -> bool:
        """Give a holder more bytes if there is room. While others wait, only one that `is_next` may become large."""
        modest_bytes = self.bytes_max // MODEST_PART
        is_modest = self.held.get(holder, 0) + size_bytes <= modest_bytes // MODEST_HOLDERS
        if size_bytes > self.total.free_bytes() - self.total.reserve_bytes // (2 if is_modest else 1):
            return False
        has_turn = is_next or not self.waiting
        if holder != self.leader:
            if self.shared_bytes() + size_bytes > self.bytes_max - (0 if is_modest else modest_bytes):
                if self.leader is not None or not has_turn:
                    return False
                self.leader = holder
            elif not (is_modest or has_turn or holder in self.held):
                return False
        self.charge(holder, size_bytes)
        return True

    def charge(self, holder: object, size_bytes: int) -> None:
        """Count bytes that are in use already, whether or not there is room."""
        self.held[holder] = self.held.get(holder, 0) + size_bytes
        self.has_moved = True
        self.add(size_bytes)

    def give_back(self, holder: object, size_bytes: int) -> None:
        """Give back a part of what a holder has."""
        if holder in self.held:
            self.charge(holder, -min(size_bytes, self.held[holder]))
            if holder == self.leader and (self.used_bytes <= self.bytes_max // 2 or not self.held[holder]):
                self.leader = None
            if not self.held[holder]:
                del self.held[holder]
            self.on_freed()

    def release(self, holder: object) -> None:
        """Give back all bytes of a holder."""
        if holder in self.held:
            self.give_back(holder, self.held[holder])


class Ledger:
    """The accounts of one node."""

    def __init__(self, settings: Settings) -> None:
        total = self.total = Total(settings)
        limits = ceilings(settings)
        self.bodies = ClientAccount(total, limits.pop("bodies"))
        self.responses = ClientAccount(total, limits.pop("responses"))
        self.accounts: dict[str, Account] = {"bodies": self.bodies, "responses": self.responses}
        for name, bytes_max in limits.items():
            self.accounts[name] = Account(total, bytes_max)
        self._forwarded = self.accounts["forwarded"]
        self.waiting_tasks = 0
        """The long commands that wait for their peaks."""
        self.is_draining: Callable[[], bool] = bool
        """Returns whether a large request holds memory that it will give back without any long command."""

    def reserves_work(self, peak_bytes: int) -> bool:
        """Reserve the estimated peak of a long command, unless that must wait.

        It waits only for memory that comes back without it. So one at a time may overdraw the total, beside requests
        that may be waiting for it.
        """
        total, work = self.total, self.accounts["work"]
        if work.used_bytes and peak_bytes > work.free_bytes():
            return False
        if peak_bytes > total.free_bytes() - total.reserve_bytes // 2 and (work.used_bytes or self.is_draining()):
            return False
        work.add(peak_bytes)
        return True

    def takes_forwarded(self, size_bytes: int) -> bool:
        """Count commands that a peer has sent, unless they are large and others have taken the account."""
        account = self._forwarded
        if size_bytes > SHARED_BYTES_MAX and account.used_bytes and size_bytes > account.free_bytes():
            return False
        account.add(size_bytes)
        return True

    def give_back_forwarded(self, size_bytes: int) -> None:
        """Stop counting such commands."""
        self._forwarded.add(-size_bytes)

    def request_bytes_max(self) -> int:
        """Return the most that one request can get by waiting for all others."""
        lasting_bytes = sum([self.accounts[name].used_bytes for name in _LASTING])
        return self.total.bytes_max - self.total.reserve_bytes - lasting_bytes

    def in_use(self) -> dict[str, int]:
        """Return the bytes of each account that is not empty."""
        return {name: account.used_bytes for name, account in self.accounts.items() if account.used_bytes}
