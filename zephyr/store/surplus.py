"""The eviction order of surplus copies: the entries of this node that another owner also has, and keeps.

`zephyr.replication.repair.retention.holders` finds them, when a full node needs memory for copies. Any other entry may
be the last copy of its key. The list makes no entry larger: it takes 16 bytes for each surplus copy, and shrinks as
they are evicted.

Unused copies are evicted before used ones. Within either kind, the third copies of cold keys come first, so that a
small shortage leaves each key two copies. The remaining copies follow, the coldest first. A third copy is one with two
or more owners before it.

An entry is checked again only at the front of its queue. It leaves the list if it was written since, because the other
owner was seen with an older version. It also leaves if it is still being used, or is protected.
"""

from collections.abc import Iterator
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.store.defragmentation import Move
from zephyr.store.queues import TimedQueue
from zephyr.store.record import VERSION_BYTES, version_unix_ms
from zephyr.store.slru import PREPARED_MAX
from zephyr.store.uses import IN_USE_MS
from zephyr.store.values import Values

FRESH_SHARE: Final = 1 / 15
"""The newest copies of either kind stay while they take less than this share of the store. That is a twentieth of
`--memory` or more, for which a new entry keeps all its copies."""
COLD_SHARE_MIN: Final = 1 / 3
COLD_SHARE_MAX: Final = 3 / 4
"""A key is cold if it was neither written nor used for `IN_USE_MS`, within these limits for the share of such keys."""


class _SurplusQueue:
    """The unused copies by the time of their write, or the used ones by their last use."""

    def __init__(self) -> None:
        self.seconds = TimedQueue()
        self.thirds = TimedQueue()
        self.cold_ms = 0
        """Keys up to this time are cold."""

    def queue(self, *, is_third: bool) -> TimedQueue:
        """Return the queue of third copies, or that of second copies."""
        return self.thirds if is_third else self.seconds

    def next_queue(self, fresh_bytes: int) -> TimedQueue | None:
        """Return the queue that has the next victim; None if only fresh copies are left."""
        seconds, thirds = self.seconds, self.thirds
        is_third = bool(thirds.keys) and (
            not seconds.keys or thirds.front_ms() <= max(self.cold_ms, seconds.front_ms())
        )
        queue = self.queue(is_third=is_third)
        left_bytes = seconds.size_bytes() + thirds.size_bytes() - queue.front_bytes()
        return queue if queue.keys and left_bytes >= fresh_bytes else None


class SurplusCopies:
    """Lists the surplus copies that a scan has found, and chooses which one to evict next."""

    def __init__(self, values: Values, memory_bytes: int) -> None:
        self._values = values
        self._fresh_bytes = int(memory_bytes * FRESH_SHARE)
        self._unused = _SurplusQueue()
        self._used = _SurplusQueue()
        self.written_bytes = 0
        self.write_bytes_max: int | None = None
        """How much may be written before the list is outdated. None while the cluster heals, because all owners
        then evict their surplus copies first."""

    def ends_with_write(self, size_bytes: int) -> bool:
        """Count a write to a full store. Return whether the list is outdated now."""
        self.written_bytes += size_bytes
        return self.write_bytes_max is not None and self.written_bytes > self.write_bytes_max

    def add(self, slot: int, versions: dict[Key, Version], *, is_third: bool) -> None:
        """List the values of a slot of which another owner keeps these versions, unless they are newer here."""
        values = self._values
        for key in values.of_leaf(slot) or versions:  # The store's own key objects, unless the slot is split.
            record = values.get(slot, key) if key in versions else None
            if record and record[:VERSION_BYTES] <= versions[key]:
                used_ms = values.uses.last_ms(key)
                queue, at_ms = self._kind(used_ms).queue(is_third=is_third), max(used_ms, version_unix_ms(record))
                if not queue.has(key, at_ms):
                    queue.insert(values.own_key(slot, key), at_ms, values.size(key, record))

    def fix_cold(self) -> None:
        """Decide which keys are cold, once all entries of the store have been considered."""
        idle_ms = self._values.uses.now_ms - IN_USE_MS
        for kind in (self._unused, self._used):
            queue = kind.seconds if kind.seconds.keys else kind.thirds
            kind.cold_ms = min(max(idle_ms, queue.quantile_ms(COLD_SHARE_MIN)), queue.quantile_ms(COLD_SHARE_MAX))

    def is_cold(self, written_ms: int, used_ms: int) -> bool:
        """Return whether a third copy with this recency is evicted before all second ones."""
        return max(written_ms, used_ms) <= self._kind(used_ms).cold_ms

    def prepare(self) -> bool:
        """Do a slice of the work that `front` needs. Return whether all is done."""
        for _ in range(PREPARED_MAX):
            queue = self._next_queue()
            if queue is None:
                return True
            key, listed_ms = queue.keys[0][0], queue.front_ms()
            written_ms, used_ms = self._values.recency(key)
            if self._values.is_protected(key):
                pass
            elif queue is self._used.seconds or queue is self._used.thirds:
                if written_ms and max(written_ms, used_ms) <= listed_ms:
                    return True
            elif written_ms == listed_ms:
                if not used_ms:
                    return True
                used = self._used.queue(is_third=queue is self._unused.thirds)
                used.insert(key, max(used_ms, written_ms), queue.front_bytes())
            queue.pop()
        return False

    def front(self) -> Key | None:
        """Return the copy to evict next, after `prepare` is done. The next `prepare` notices its eviction."""
        queue = self._next_queue()
        return None if queue is None else queue.keys[0][0]

    def is_front_third(self) -> bool:
        """Return whether `front` is a third copy."""
        queue = self._next_queue()
        return queue is self._unused.thirds or queue is self._used.thirds

    def _kind(self, used_ms: int) -> _SurplusQueue:
        return self._used if used_ms else self._unused

    def _next_queue(self) -> TimedQueue | None:
        return self._unused.next_queue(self._fresh_bytes) or self._used.next_queue(self._fresh_bytes)

    def relocate(self, move: Move) -> Iterator[None]:
        """Move the list for defragmentation. Its keys are no longer shared with the store then."""
        for kind in (self._unused, self._used):
            yield from kind.seconds.relocate(move, move)
            yield from kind.thirds.relocate(move, move)
