"""What a witness remembers of recent forwards, in bounded memory.

A *forward* is one attempt of a coordinator to hand an update to an owner, and a *witness* is another owner that sees
the accept (`zephyr.replication.paxos.witness`). The invariant: forgetting never turns into a false certainty. A fence
that may have been forgotten still refuses its forward, and a receipt that may have been forgotten gives "cannot tell".

    the forward's id     an accept with it   a fence of it
    has a receipt        is served           returns the receipt
    is fenced            is refused          says so
    is unknown           is served           is stored, and refuses later accepts
    may have had one     is served           cannot tell
    may have been fenced is refused          cannot tell

The ids of one coordinator's process form a rising *series*. Forgetting an id moves the *horizon* of its series, below
which the last two rows apply. So a coordinator whose clock is ahead does not disturb the forwards of another.
Flushes, eviction and ring changes do not touch this table.
"""

from math import inf
from typing import Final

from zephyr.protocol.model import Instant
from zephyr.replication.paxos.forward_ids import SERIES_AT
from zephyr.resources.ledger import MemoryAccount

FENCED: Final = b""
"""The entry of a fenced forward."""
ENTRY_BYTES: Final = 160
"""Memory of an entry without its content: the id, two objects, and a place in a dictionary."""
BUCKETS: Final = 8
"""Entries are forgotten by buckets, each with at most this fraction of the memory and of the time."""
SERIES_MAX: Final = 1024


class _Bucket:
    def __init__(self, until_s: float) -> None:
        self.until_s = until_s
        """The monotonic second from which it takes no more entries."""
        self.entries: dict[bytes, bytes] = {}
        self.size_bytes = 0


class _Horizon:
    """The highest ids of each series that were forgotten."""

    def __init__(self) -> None:
        self._by_series: dict[bytes, bytes] = {}
        self._of_all = b""
        """The highest id of the series that were forgotten themselves."""

    def covers(self, forward_id: bytes) -> bool:
        return forward_id <= self._of_all or forward_id <= self._by_series.get(forward_id[SERIES_AT:], b"")

    def add(self, forward_id: bytes) -> None:
        by_series, series = self._by_series, forward_id[SERIES_AT:]
        if forward_id > by_series.get(series, b""):
            by_series[series] = forward_id
            if len(by_series) > SERIES_MAX:
                oldest = min(by_series.values())
                self._of_all = max(self._of_all, by_series.pop(oldest[SERIES_AT:]))


class ReceiptTable:
    """Maps the ids of forwards to their receipts, or to `FENCED`. It forgets the oldest first."""

    def __init__(self, account: MemoryAccount, kept_s: float) -> None:
        self._account = account
        self._kept_s = kept_s
        self._buckets: list[_Bucket] = []
        self._forgotten = _Horizon()
        self._forgotten_fences = _Horizon()
        self._highest_fence = b""
        """Most ids are above it, and need no lookup."""

    def get(self, forward_id: bytes) -> bytes | None:
        """Return the latest entry of a forward."""
        for bucket in reversed(self._buckets):
            entry = bucket.entries.get(forward_id)
            if entry is not None:
                return entry
        return None

    def may_be_forgotten(self, forward_id: bytes) -> bool:
        """Return whether a forward without an entry may have had one."""
        return self._forgotten.covers(forward_id)

    def may_be_fenced(self, forward_id: bytes) -> bool:
        """Return whether a forward is fenced, or may have been."""
        if forward_id > self._highest_fence:
            return False
        entry = self.get(forward_id)
        return self._forgotten_fences.covers(forward_id) if entry is None else entry == FENCED

    def fence(self, forward_id: bytes, now: Instant) -> None:
        """Fence a forward that has never had an entry."""
        self._highest_fence = max(self._highest_fence, forward_id)
        self.add(forward_id, FENCED, now)

    def add(self, forward_id: bytes, entry: bytes, now: Instant) -> None:
        """Keep an entry. There is always room, because older ones give way at the account's ceiling.

        The ledger's total does not count. Other buffers may overdraw it by far more than this table could give back.
        """
        account, buckets = self._account, self._buckets
        if (
            not buckets
            or now.monotonic_s >= buckets[-1].until_s
            or buckets[-1].size_bytes * BUCKETS > account.bytes_max
        ):
            buckets.append(_Bucket(now.monotonic_s + self._kept_s / BUCKETS))
        bucket, size_bytes = buckets[-1], ENTRY_BYTES + len(entry)
        bucket.entries[forward_id] = entry
        bucket.size_bytes += size_bytes
        account.add(size_bytes)
        while buckets and account.used_bytes > account.bytes_max:
            self._forget_oldest()

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return self._buckets[0].until_s + self._kept_s if self._buckets else inf

    def poll(self, now: Instant) -> None:
        """Forget the entries whose coordinators no longer wait."""
        while self.deadline() <= now.monotonic_s:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        bucket = self._buckets.pop(0)
        self._account.add(-bucket.size_bytes)
        for forward_id, entry in bucket.entries.items():
            self._forgotten.add(forward_id)
            if entry == FENCED:
                self._forgotten_fences.add(forward_id)
