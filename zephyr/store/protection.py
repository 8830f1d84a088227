"""Decides which entries are evicted last, because no application can rebuild them.

    kind    which entries                                           up to this share of the store
    lock    small values that were created only if absent           `LOCKS_SHARE`; those with the shortest TTLs
    kept    all entries of the databases in `--keep-databases`      `KEPT_SHARE`

An entry is *protected* while it is within its share. It is evicted only when no ordinary entry is left, and a lock only
when no kept one is left either. It is never a surplus copy, and a copy of it is admitted like a write. Its kind follows
from its key and its record alone, so each replica protects it, however it came there.

Each key is listed once for eviction. Kept entries have a policy of their own. A lock stays in the policy of its
database until that chooses it as a victim. It is then *set aside*, and returns to the policy when its protection ends.
"""

from collections.abc import Callable, Iterator
from typing import Final

from zephyr.protocol.keys import DATABASES, Key, key_database
from zephyr.store.defragmentation import Move
from zephyr.store.eviction import EvictionPolicy
from zephyr.store.queues import TimedQueue
from zephyr.store.ranges import key_position
from zephyr.store.record import record_expires_unix_ms, record_is_lock

LOCKS_SHARE: Final = 1 / 64
KEPT_SHARE: Final = 3 / 4

_SECONDS_MAX: Final = (1 << 32) - 1
_TIE_BITS: Final = 9


def lock_rank(key: Key, record: bytes) -> int:
    """Return a number that is the lower, the longer a lock lasts. Its last bits only keep equal ranks few."""
    expires_unix_ms = record_expires_unix_ms(record)
    if not expires_unix_ms:
        return key_position(key)
    seconds = _SECONDS_MAX - min(expires_unix_ms // 1000, _SECONDS_MAX)
    return (1 << 32) + (seconds << _TIE_BITS | key_position(key) >> 32 - _TIE_BITS)


class Protection:
    """Tracks the protected entries of a store, and names the policy that has the next victim."""

    def __init__(
        self,
        new_policy: Callable[[], EvictionPolicy],
        memory_bytes: int,
        kept_databases: tuple[int, ...],
        recency_of: Callable[[Key], tuple[int, int]],
        size_of: Callable[[Key], int],
    ) -> None:
        self.ordinary: Final = new_policy()
        self.kept: Final = new_policy()
        self.keeps: Final = len(kept_databases) > 0
        self.kept_bytes_max = int(memory_bytes * KEPT_SHARE)
        self._is_kept = [database in kept_databases for database in range(DATABASES)]
        self._sizes = [0, 0]
        self._counts = [0, 0]
        """Of the other values and of the kept ones. They are counted only if the store `keeps` any database."""
        self._locks_bytes_max = int(memory_bytes * LOCKS_SHARE)
        self._listed = TimedQueue()
        self._set_aside = TimedQueue()
        """The protected locks by `lock_rank`: those that a policy lists, and the others."""
        self._recency_of = recency_of
        self._size_of = size_of

    def policy_of(self, key: Key) -> EvictionPolicy:
        """Return the policy of a key's database."""
        return self.kept if self.keeps and self._is_kept[key_database(key)] else self.ordinary

    # --- following the store --------------------------------------------------------------------------

    def add(self, key: Key, record: bytes, size_bytes: int) -> None:
        """Take note of a stored value. A lock may take the place of those that last longer."""
        self._count(key, size_bytes, 1)
        if record_is_lock(record) and self._takes_lock(key, record, size_bytes):
            self._listed.insert(key, lock_rank(key, record), size_bytes)
            while self.locks_bytes() > self._locks_bytes_max:
                self.release_lock()

    def remove(self, key: Key, record: bytes, size_bytes: int) -> None:
        """Take note of a value that is about to be removed or replaced. Its key is listed afterwards."""
        self._count(key, -size_bytes, -1)
        if record_is_lock(record):
            rank = lock_rank(key, record)
            if not self._listed.remove_exactly(key, rank) and self._set_aside.remove_exactly(key, rank):
                self._list_again(key)

    def _count(self, key: Key, size_bytes: int, count: int) -> None:
        if self.keeps:
            kind = 1 if self._is_kept[key_database(key)] else 0
            self._sizes[kind] += size_bytes
            self._counts[kind] += count

    def _list_again(self, key: Key) -> None:
        written_ms, used_ms = self._recency_of(key)
        self.policy_of(key).add_copy(key, self._size_of(key), written_ms, used_ms)

    # --- the shares -----------------------------------------------------------------------------------

    def locks_bytes(self) -> int:
        """Return the memory of the protected locks."""
        return self._listed.size_bytes() + self._set_aside.size_bytes()

    def kept_bytes(self, values_bytes: int) -> int:
        """Return the kept databases' part of the memory of all values, which includes the dicts that they share."""
        if not self._counts[1]:
            return 0
        shared_bytes = values_bytes - self._sizes[0] - self._sizes[1]
        return self._sizes[1] + shared_bytes * self._counts[1] // (self._counts[0] + self._counts[1])

    def _longest(self) -> TimedQueue:
        listed, set_aside = self._listed, self._set_aside
        return listed if not set_aside.keys or (listed.keys and listed.front_ms() < set_aside.front_ms()) else set_aside

    def _takes_lock(self, key: Key, record: bytes, size_bytes: int) -> bool:
        if self.locks_bytes() + size_bytes <= self._locks_bytes_max:
            return True
        return size_bytes <= self._locks_bytes_max and lock_rank(key, record) > self._longest().front_ms()

    def _keeps_more(self, key: Key, size_bytes: int, values_bytes: int) -> bool:
        return self.policy_of(key) is self.kept and self.kept_bytes(values_bytes) + size_bytes <= self.kept_bytes_max

    def covers(self, key: Key, record: bytes, values_bytes: int) -> bool:
        """Return whether a stored value is protected."""
        if record_is_lock(record):
            rank = lock_rank(key, record)
            if self._listed.has(key, rank) or self._set_aside.has(key, rank):
                return True
        return self._keeps_more(key, 0, values_bytes)

    def would_cover(self, key: Key, found: bytes, size_bytes: int, values_bytes: int) -> bool:
        """Return whether a copy would be protected. `found` is its record, or only its version if it is no lock."""
        is_lock = record_is_lock(found) and self._takes_lock(key, found, size_bytes)
        return is_lock or self._keeps_more(key, size_bytes, values_bytes)

    # --- evicting -------------------------------------------------------------------------------------

    def next_policy(self, values_bytes: int) -> EvictionPolicy:
        """Return the policy to take the next victim from. Beyond their share, kept entries compete by their age."""
        if not self.keeps:
            return self.ordinary
        ordinary = self.ordinary.victim()
        if ordinary is None:
            return self.kept
        kept = self.kept.victim() if self.kept_bytes(values_bytes) > self.kept_bytes_max else None
        is_older = kept is not None and max(self._recency_of(kept)) <= max(self._recency_of(ordinary))
        return self.kept if is_older else self.ordinary

    def sets_aside(self, key: Key, record: bytes, size_bytes: int) -> bool:
        """Take a lock that its policy has chosen as a victim, if it is protected. Return whether it is."""
        rank = lock_rank(key, record)
        is_protected = self._listed.remove_exactly(key, rank)
        if is_protected:
            self._set_aside.insert(key, rank, size_bytes)
        return is_protected

    def release_lock(self) -> bool:
        """Make the lock that lasts longest an ordinary entry. Return whether there was any."""
        queue = self._longest()
        if not queue.keys:
            return False
        key = queue.pop()
        if queue is self._set_aside:
            self._list_again(key)
        return True

    def relocate(self, move: Move, move_key: Move) -> Iterator[None]:
        """Move all lists for defragmentation."""
        yield from self._listed.relocate(move, move)
        yield from self._set_aside.relocate(move, move_key)
        yield from self.ordinary.relocate(move, move_key)
        yield from self.kept.relocate(move, move_key)

    def check_invariants(self, entries: dict[Key, bytes], size: Callable[[Key, bytes], int]) -> None:
        """Assert that the counts and the locks are those of these values. For tests."""
        locks = [key for queue in (self._listed, self._set_aside) for keys in queue.keys for key in keys]
        assert len(locks) == len(set(locks))
        assert all(record_is_lock(entries[key]) and self.covers(key, entries[key], 0) for key in locks)
        assert self.locks_bytes() <= self._locks_bytes_max
        kept = [size(key, record) for key, record in entries.items() if self.policy_of(key) is self.kept]
        assert (self._counts[1], self._sizes[1]) == (len(kept), sum(kept))
