"""Queues a tracking client's invalidations, and orders them with its replies.

A client stores a value when the reply arrives, and some ignore an invalidation that came before. So each command has a
tracked read until its reply is written, and the invalidation of a key that it reads is repeated after that reply.
"""

from collections.abc import Callable
from typing import Final, Literal, TypeAlias, get_args

from zephyr.protocol.keys import Key, key_name
from zephyr.protocol.model import Version
from zephyr.resources.ledger import MemoryAccount

Reason: TypeAlias = Literal["change", "expiry", "age", "table-full", "unfollowed", "gap", "lost", "flush", "backlog"]
"""Why a copy is invalidated, as `/debug` and the metrics count it. An eviction causes no invalidation.

    change       the key was written, deleted or repaired; several replicas report that, so it can come again
    expiry       its TTL has ended
    age          `--tracking-max-age` has passed since any client of the node first read it
    table-full   tracking is short of memory, so the oldest key goes
    unfollowed   the node does not hear from one of the replicas of the key that was just read
    gap          another node has died, restarted or fallen silent, or the ring has changed: the copies of the last 4 s
    lost         the node is cut off, or has lost as many nodes at once as a write needs: everything
    flush        any database or prefix was flushed: everything
    backlog      too many invalidations wait for one client: everything
"""
REASONS: Final[tuple[str, ...]] = get_args(Reason)
KEYS_MAX: Final = 10_000
"""Limit of the keys that wait for one client, and of those of one command. Beyond it, the client drops everything."""
KEY_BYTES: Final = 120
"""The memory of such a key beyond its length."""
NAMES_PART: Final = 4
"""The names of forgotten copies may fill one in this many places of a client's queue. The rest is for new changes."""


class TrackedRead:
    """Records the keys that one command reads, until its reply is written."""

    def __init__(self, reader: TrackingReader, number: int, *, is_cached: bool) -> None:
        self.reader = reader
        self.number = number
        self.is_cached = is_cached
        """Whether the client may keep what the command reads."""
        self.keys: dict[Key, bool] = {}
        """The keys that the command reads -> whether they must be invalidated after its reply."""
        self.size_bytes = 0
        self.drops_all = False
        """Whether everything must be invalidated after the reply, because not all of the command's keys are known."""
        self.is_replied = False


def _wake_nobody() -> None:
    """Stand in for the callback of a closed reader, which must not keep its connection alive."""


class TrackingReader:
    """One client's queue of invalidations. The tracker fills it, and the connection drains it."""

    def __init__(self, account: MemoryAccount, counts: dict[str, int], wake: Callable[[], object]) -> None:
        """`wake` is called when something becomes due. It must not enter the core."""
        self.is_closed = False
        self.skips_own = False
        """NOLOOP."""
        self.is_broadcast = False
        self.has_own_age = False
        """Whether its copies end by `--tracking-max-age` without being invalidated."""
        self.awaits_names = False
        """Whether the reader has copies in `FlushedCopies`."""
        self.wake = wake
        self._account = account
        self._counts = counts
        self._tracked_read_count = 0
        self._unreplied: list[TrackedRead] = []
        """The tracked reads that have keys."""
        self._due: dict[bytes, Version] = {}
        """The names to invalidate. Only change streams give them versions."""
        self._due_bytes = 0
        self._is_all_due = False

    # --- for the connection ---------------------------------------------------------------------------

    def tracked_read(self, *, is_cached: bool) -> TrackedRead:
        """Return the tracked read of the next command."""
        self._tracked_read_count += 1
        return TrackedRead(self, self._tracked_read_count, is_cached=is_cached)

    def replied(self, first_unreplied: TrackedRead | None) -> None:
        """Note that the replies to all commands before this one are written. None stands for all."""
        number = self._tracked_read_count + 1 if first_unreplied is None else first_unreplied.number
        reads, self._unreplied = self._unreplied, []
        for tracked_read in reads:
            if tracked_read.number >= number:
                self._unreplied.append(tracked_read)
                continue
            self._account.add(-tracked_read.size_bytes)
            if tracked_read.drops_all:
                self._queue_all()
            for key, is_outdated in tracked_read.keys.items():
                if is_outdated:
                    self.name(key)
            tracked_read.keys, tracked_read.size_bytes, tracked_read.is_replied = {}, 0, True

    def has_due(self) -> bool:
        """Return whether `take` has anything."""
        return self._is_all_due or len(self._due) > 0

    def take(self) -> list[bytes] | None:
        """Return the names to invalidate now, or None for all. Names may follow that."""
        if self._is_all_due:
            self._is_all_due = False
            return None
        names = [*self._due]
        self._drop_due()
        return names

    # --- for the tracker ------------------------------------------------------------------------------

    def has_room(self, key: Key) -> bool:
        """Return whether another key may be queued. No reader takes more of the memory account than it leaves free."""
        return len(self._due) < KEYS_MAX and self._due_bytes + KEY_BYTES + len(key) <= self._account.free_bytes()

    def takes_names(self) -> bool:
        """Return whether the name of a forgotten copy may be queued."""
        count = len(self._due)
        return not count or (
            NAMES_PART * count < KEYS_MAX and NAMES_PART * self._due_bytes < self._account.free_bytes()
        )

    def note_read(self, tracked_read: TrackedRead, key: Key) -> None:
        """Note that the reply to a command may have this key."""
        if key in tracked_read.keys or tracked_read.drops_all:
            return
        size_bytes = KEY_BYTES + len(key)
        if len(tracked_read.keys) >= KEYS_MAX or not self.has_room(key):
            self.tell_all_after(tracked_read, "backlog")
            return
        if not tracked_read.keys:
            self._unreplied.append(tracked_read)
        tracked_read.keys[key] = False
        tracked_read.size_bytes += size_bytes
        self._account.add(size_bytes)

    def tell(self, key: Key, reason: Reason) -> None:
        """Invalidate a key."""
        if not self.is_closed:
            self._counts[reason] += 1
            for tracked_read in self._unreplied:
                if key in tracked_read.keys:
                    tracked_read.keys[key] = True
            self.name(key)

    def tell_after(self, tracked_read: TrackedRead, key: Key, reason: Reason) -> None:
        """Invalidate what a command has read, as soon as its reply is written."""
        if key in tracked_read.keys:
            self._counts[reason] += 1
            tracked_read.keys[key] = True

    def tell_all_after(self, tracked_read: TrackedRead, reason: Reason = "unfollowed") -> None:
        """Invalidate everything, as soon as the reply to a command is written."""
        if not (tracked_read.keys or tracked_read.drops_all):
            self._unreplied.append(tracked_read)
        self._counts[reason] += 1
        tracked_read.drops_all = True

    def tell_all(self, reason: Reason | None) -> None:
        """Invalidate everything. The end of a connection has no `reason`, and is not counted."""
        if reason is not None:
            self._counts[reason] += 1
        for tracked_read in self._unreplied:
            tracked_read.keys = dict.fromkeys(tracked_read.keys, True)
        self._queue_all()

    def name(self, key: Key) -> None:
        """Queue a key's invalidation. Without BCAST none is dropped: its copy or tracked read had memory for it."""
        name = key_name(key)
        if self.is_closed or name in self._due or (self.is_broadcast and self._is_all_due):
            return
        if self.is_broadcast and not self.has_room(key):
            self._counts["backlog"] += 1
            self._queue_all()
            return
        self._due[name] = b""
        self._due_bytes += KEY_BYTES + len(name)
        self._account.add(KEY_BYTES + len(name))
        if len(self._due) == 1:
            self.wake()

    def close(self) -> None:
        """Give all memory back, and take nothing more."""
        self.is_closed = True
        self.wake = _wake_nobody
        self.replied(None)
        self._drop_due()
        self._is_all_due = False

    def _queue_all(self) -> None:
        if self.is_broadcast:
            self._drop_due()
        self._is_all_due = True
        self.wake()

    def _drop_due(self) -> None:
        self._account.add(-self._due_bytes)
        self._due, self._due_bytes = {}, 0
