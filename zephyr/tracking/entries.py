"""The data structures of the tracking table: its entries, indexed by key, by reader, by age and by expiry.

An entry is one version of a key, shared by all readers that hold a copy of that version. An entry is listed (in
`ListedEntries`) until it is invalidated, and takes memory until its last copy is removed.
"""

from heapq import heappop, heappush
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.resources.ledger import MemoryAccount
from zephyr.tracking.readers import Reason, TrackedRead, TrackingReader

ENTRY_BYTES: Final = 440
COPY_BYTES: Final = 100
"""The memory of an entry without its key's length, and of each copy. Dicts grow in leaps, so these are averages."""
COPIES_BYTES: Final = 400
ENDING_BYTES: Final = 80
STEP_BYTES: Final = 500
"""The memory of a non-empty `ReaderCopies`, of an entry's scheduled expiry, and of each non-empty time bucket."""
STEPS_PER_S: Final = 50
"""Time buckets per second. Entries that expire in the same bucket are invalidated together."""


class TrackedEntry:
    """One version of a key, and the readers that have cached it."""

    def __init__(self, key: Key, version: Version, read_s: float, *, is_miss: bool) -> None:
        self.key = key
        self.version = version
        self.read_s = read_s
        """The time of its first read."""
        self.is_miss = is_miss
        self.holders: list[ReaderCopies] = []
        self.step: int | None = None
        """The time bucket in which the entry expires, if that is before its maximum age."""
        self.reason: Reason = "expiry"
        self.older: TrackedEntry | None = None
        self.newer: TrackedEntry | None = None


class EntriesByKey:
    """Entries by key. Unlike a plain dict, it frees memory as it empties."""

    def __init__(self) -> None:
        self.by_key: dict[Key, TrackedEntry] = {}
        self._peak_count = 0

    def unkey(self, entry: TrackedEntry) -> None:
        """Remove an entry, if it is here."""
        if self.by_key.get(entry.key) is entry:
            del self.by_key[entry.key]
        count = len(self.by_key)
        self._peak_count = max(self._peak_count, count + 1)
        if count <= self._peak_count // 2:
            self.by_key, self._peak_count = dict(self.by_key), count


class ReaderCopies(EntriesByKey):
    """A set of entries that one reader has cached. It charges their memory to the account."""

    def __init__(self, account: MemoryAccount, reader: TrackingReader, tracked_read: TrackedRead | None) -> None:
        super().__init__()
        self.reader = reader
        self.tracked_read = tracked_read
        """The command whose reply must precede the invalidations of these keys, if any."""
        self._account = account

    def add(self, entry: TrackedEntry) -> None:
        """Add a copy of a key that has none here."""
        self._account.add(self._added_bytes(entry))
        self.by_key[entry.key] = entry
        entry.holders.append(self)

    def remove(self, entry: TrackedEntry) -> None:
        """Remove a copy."""
        self.unkey(entry)
        entry.holders.remove(self)
        self._account.add(-self._added_bytes(entry))

    def pop(self) -> TrackedEntry:
        """Remove the latest copy."""
        entry = self.by_key.popitem()[1]
        self.remove(entry)
        return entry

    def _added_bytes(self, entry: TrackedEntry) -> int:
        return (
            COPY_BYTES + (0 if entry.holders else ENTRY_BYTES + len(entry.key)) + (0 if self.by_key else COPIES_BYTES)
        )


class ListedEntries(EntriesByKey):
    """Indexes the valid entries, at most one for each key, by key, by age and by expiry."""

    def __init__(self, account: MemoryAccount) -> None:
        super().__init__()
        self.oldest: TrackedEntry | None = None
        self.newest: TrackedEntry | None = None
        self._account = account
        self._by_step: dict[int, EntriesByKey] = {}
        self._steps: list[int] = []
        """A heap of the time buckets in `_by_step`, and of some that have become empty."""

    def add(self, entry: TrackedEntry) -> None:
        """List the entry of a key that has none."""
        self.by_key[entry.key] = entry
        if self.newest is None:
            self.oldest = entry
        else:
            self.newest.newer = entry
        entry.older, self.newest = self.newest, entry

    def discard(self, entry: TrackedEntry) -> None:
        """Unlist an entry, or finish what `clear` has begun for it."""
        self.unkey(entry)
        older, newer = entry.older, entry.newer
        entry.older = entry.newer = None
        if older is not None:
            older.newer = newer
        elif self.oldest is entry:
            self.oldest = newer
        if newer is not None:
            newer.older = older
        elif self.newest is entry:
            self.newest = older
        self._cancel_end(entry)

    def clear(self) -> None:
        """Unlist all entries without visiting them. A `discard` of each must follow."""
        self._account.add(-STEP_BYTES * len(self._by_step))
        self.by_key, self._by_step, self._steps = {}, {}, []
        self.oldest = self.newest = None

    def end_at(self, entry: TrackedEntry, at_s: float, reason: Reason) -> None:
        """Let an entry expire at this monotonic second at the latest."""
        step = int(at_s * STEPS_PER_S) + 1
        if entry.step is not None and entry.step <= step:
            return
        self._cancel_end(entry)
        if step not in self._by_step:
            self._by_step[step] = EntriesByKey()
            heappush(self._steps, step)
            self._account.add(STEP_BYTES)
        entry.step, entry.reason = step, reason
        self._by_step[step].by_key[entry.key] = entry
        self._account.add(ENDING_BYTES)

    def has_ended(self, now_s: float) -> bool:
        """Return whether any entry has expired."""
        steps = self._steps
        while steps and steps[0] not in self._by_step:
            heappop(steps)
        return len(steps) > 0 and steps[0] <= now_s * STEPS_PER_S

    def pop_ended(self) -> TrackedEntry:
        """Return an expired entry, which the caller must `discard`."""
        return self._by_step[self._steps[0]].by_key.popitem()[1]

    def _cancel_end(self, entry: TrackedEntry) -> None:
        step = entry.step
        if step is None:
            return
        entry.step = None
        self._account.add(-ENDING_BYTES)
        if (bucket := self._by_step.get(step)) is not None:
            bucket.unkey(entry)
            if not bucket.by_key:
                del self._by_step[step]
                self._account.add(-STEP_BYTES)
        if len(self._steps) > 2 * len(self._by_step):
            self._by_step, self._steps = dict(self._by_step), sorted(self._by_step)
