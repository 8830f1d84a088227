"""The tracking table: which client has read which key. Unlike Redis's invalidation table, it records versions.

A copy leaves the table only with the invalidation that names it, or with its reader's own write. The first read of a
version stands for all later ones, also those of other readers, because one invalidation removes them all.

The table grows on memory borrowed from the ledger. When the ledger recalls it, the oldest entries are invalidated. If
that is not enough, because readers do not take the names of their forgotten copies (`zephyr.tracking.forgotten`), those
copies are dropped without an invalidation by name.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.resources.ledger import MemoryAccount
from zephyr.resources.policy import may_track
from zephyr.tracking.entries import (
    COPIES_BYTES,
    COPY_BYTES,
    ENDING_BYTES,
    ENTRY_BYTES,
    STEP_BYTES,
    ListedEntries,
    ReaderCopies,
    TrackedEntry,
)
from zephyr.tracking.forgotten import FlushedCopies
from zephyr.tracking.readers import Reason, TrackedRead, TrackingReader

READ_BYTES_MAX: Final = ENTRY_BYTES + COPY_BYTES + COPIES_BYTES + ENDING_BYTES + STEP_BYTES
"""The most that one read adds, without its key's length."""
DISPLACED_MAX: Final = 16
"""Limit of the copies that one read displaces, unless one entry has more."""
RECALL_TIMEOUT_S: Final = 1.0
"""A recall waits this long for slow readers. That is half of a request's default deadline."""
HOLDERS_PER_STEP: Final = 256
"""Searching so many holders of an entry takes as long as one invalidation."""


class TrackingTable:
    """Records the readers' copies, and invalidates them after a change, an expiry, a gap or a lack of memory."""

    def __init__(self, account: MemoryAccount, tell: Callable[[TrackingReader, Key, Reason], None]) -> None:
        self.invalid_since_s = inf
        """Entries read from this monotonic second on must be invalidated, because a journal has a gap."""
        self.aged_s = -inf
        """Entries read before this monotonic second must be invalidated for their age."""
        self.full_s = -inf
        """When a copy was last displaced for lack of memory."""
        self.listed = ListedEntries(account)
        self.forgotten = FlushedCopies()
        self._account = account
        self._tell = tell
        self._held: dict[TrackingReader, ReaderCopies] = {}
        """The copies that are not forgotten."""
        self._kept_bytes: int | None = None
        """The size to which the account must shrink for a recall of memory. None without a recall."""
        self._blocked_s = inf
        """When the recall first had to wait for a reader."""
        account.on_recall = self._on_recall

    def hold(self, reader: TrackingReader, read: TrackedEntry) -> TrackedEntry | None:
        """Remember a read, and return the entry that stands for it. None if memory is short."""
        key, copies = read.key, self._held.get(reader)
        if (earlier := self.listed.by_key.get(key)) is not None:
            is_held = copies is not None and key in copies.by_key
            is_same = (is_held or earlier.version <= read.version) if read.is_miss else earlier.version == read.version
            if earlier.is_miss != read.is_miss or not is_same:
                self._invalidate(earlier, "change")
            elif is_held:
                return earlier
        if not self._makes_room(read):
            return None
        entry = self.listed.by_key.get(key, read)
        if entry is read:
            self.listed.add(entry)
        if reader not in self._held:
            self._held[reader] = ReaderCopies(self._account, reader, None)
        self._held[reader].add(entry)
        return entry

    def name_after(self, tracked_read: TrackedRead, read: TrackedEntry) -> None:
        """Remember a key for which a `TrackedRead` had no room, only to invalidate it by name after the reply."""
        if not self._makes_room(read):
            return
        copies = self.forgotten.of(tracked_read)
        if copies is None:
            copies = ReaderCopies(self._account, tracked_read.reader, tracked_read)
            copies.add(read)
            self.forgotten.add(copies)
        elif read.key not in copies.by_key:
            copies.add(read)

    def _makes_room(self, read: TrackedEntry) -> bool:
        account, size_bytes, steps = self._account, READ_BYTES_MAX + len(read.key), 0
        before_bytes = account.used_bytes
        while not (may_track(account, size_bytes) or account.used_bytes + size_bytes <= before_bytes):
            if steps >= DISPLACED_MAX:
                return False
            steps += self._free(self.forgotten.name_one()) or self._displace(read.read_s) or DISPLACED_MAX
        return True

    def _displace(self, now_s: float) -> int:
        self.full_s = now_s
        return 0 if self.listed.oldest is None else self._invalidate(self.listed.oldest, "table-full")

    def _on_recall(self, size_bytes: int) -> None:
        self._kept_bytes = self._account.used_bytes - size_bytes

    def _repay(self, now_s: float) -> int:
        if self._kept_bytes is None or self._account.used_bytes <= self._kept_bytes:
            self._kept_bytes, self._blocked_s = None, inf
            return 0
        if steps := self._displace(now_s):
            return steps
        self._blocked_s = min(self._blocked_s, now_s)
        return self._free(self.forgotten.drop_one()) if now_s > self._blocked_s + RECALL_TIMEOUT_S else 0

    def report(self, key: Key, version: Version, *, is_tombstone: bool) -> int:
        """Invalidate the copies that a record outdates, and return their number."""
        entry = self.listed.by_key.get(key)
        if entry is None or entry.version >= version or (is_tombstone and entry.is_miss):
            return 0
        return self._invalidate(entry, "change")

    def forget(self, reader: TrackingReader) -> None:
        """Mark a reader's copies as forgotten. The caller must call `tell_all`; `step` then sends their names."""
        copies = self._held.pop(reader, None)
        if copies is not None and copies.by_key:
            self.forgotten.add(copies)
        self.forgotten.resume(reader)

    def clear(self) -> None:
        """Apply `forget` to all readers."""
        for reader in [*self._held]:
            self.forget(reader)
        self.listed.clear()
        self.invalid_since_s = inf

    def invalidate_since(self, since_s: float) -> None:
        """Let the next steps invalidate the reads from this monotonic second on."""
        self.invalid_since_s = min(self.invalid_since_s, since_s)

    def expire_before(self, aged_s: float) -> None:
        """Let the next steps invalidate the reads before this monotonic second."""
        self.aged_s = aged_s

    def step(self, now_s: float) -> int:
        """Do the most urgent thing that is due. Return its work in invalidations; 0 if there is none."""
        listed = self.listed
        if listed.newest is not None and listed.newest.read_s >= self.invalid_since_s:
            return self._invalidate(listed.newest, "gap")
        self.invalid_since_s = inf
        if listed.has_ended(now_s):
            ended = listed.pop_ended()
            return self._invalidate(ended, ended.reason)
        if steps := self._free(self.forgotten.name_one()):
            return steps
        if listed.oldest is not None and listed.oldest.read_s < self.aged_s:
            return self._invalidate(listed.oldest, "age")
        return self._repay(now_s)

    def is_urgent(self, now_s: float) -> bool:
        """Return whether `step` has copies left that may be outdated, without their readers knowing."""
        return self.invalid_since_s < inf or self.listed.has_ended(now_s)

    def _invalidate(self, entry: TrackedEntry, reason: Reason) -> int:
        self.listed.discard(entry)
        holders = [copies for copies in entry.holders if self._held.get(copies.reader) is copies]
        steps = len(entry.holders)
        for copies in holders:
            if copies.reader.has_room(entry.key):
                copies.remove(entry)
                self._tell(copies.reader, entry.key, reason)
            else:
                self.forget(copies.reader)
                copies.reader.tell_all("backlog")
        return steps

    def _free(self, entry: TrackedEntry | None) -> int:
        """Finish the removal of a forgotten copy, if there was one."""
        if entry is None:
            return 0
        if not entry.holders:
            self.listed.discard(entry)
        return 1 + len(entry.holders) // HOLDERS_PER_STEP
