"""The admission policy for the copies that reads bring, by read repair or after a use report.

Another owner has such a key, so the copy is an extra one: it takes free memory, or that of surplus copies. A full node
that knows of none starts a surplus scan. A copy that will be protected gets memory like a write.

One read displaces no copy of a key in use, or a crawler would displace the working set. A key that is refused again and
again is in steady use itself, and then competes by recency.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Instant
from zephyr.replication.repair.retention.holders import CopyHolders, RetentionStage
from zephyr.store.record import HybridLogicalClock, record_is_tombstone, record_version
from zephyr.store.store import Store

STEADY_REFUSALS: Final = 2
"""One read can offer a copy twice: as a repair, and after its report."""
REFUSED_KEYS_MAX: Final = 8192
SCAN_PAUSE_PER_ENTRY_S: Final = 0.0005
SCAN_PAUSE_MIN_S: Final = 0.5
"""A surplus scan takes some microseconds for each entry, so reads cause at most about 1 % of such work."""


class ReadCopies:
    """Decides whether this node stores a copy that a read has brought, and frees the memory for it."""

    def __init__(
        self, store: Store, clock: HybridLogicalClock, holders: CopyHolders, is_copying: Callable[[], bool]
    ) -> None:
        """`is_copying` returns whether this node still fetches slots."""
        self._store = store
        self._clock = clock
        self._holders = holders
        self._is_copying = is_copying
        self._refusals: dict[int, int] = {}
        """By the hash of the key. Python's hash differs between runs, but no result does."""
        self._next_scan_s = -inf

    @property
    def awaits_scan(self) -> bool:
        """Whether a refused copy may find memory soon."""
        return self._holders.stage is RetentionStage.COUNTING

    def admit(self, slot: int, key: Key, record: bytes, now: Instant) -> bool:
        """Make room for a record that is not outdated, or else leave a ghost of it. Return whether to store it.

        A record that replaces an older entry is a write that this node has missed, and gets memory like any write.
        """
        store = self._store
        if record_is_tombstone(record) or store.stored(slot, key) or store.is_too_large(key, record):
            return True
        if self.make_room(key, record, now):
            return True
        store.refuse(slot, key, record_version(record))
        refusals = self._refusals.pop(hash(key), 0)
        if len(self._refusals) >= REFUSED_KEYS_MAX:
            self._refusals.clear()
        self._refusals[hash(key)] = refusals if self.awaits_scan else refusals + 1
        return False

    def make_room(self, key: Key, record: bytes, now: Instant) -> bool:
        """Free the memory for the value of an absent key, and return whether it fits. This counts no refusal."""
        store = self._store
        if store.is_too_large(key, record):
            return False
        if store.memory.would_protect(key, record):
            return True
        store.uses.set_clock(self._clock.now_unix_ms(now.unix_ms))
        if self.awaits_scan:  # The store's list may be outdated.
            has_room = store.memory.fits_freely(key, record)
        else:
            is_steady = self._refusals.get(hash(key), 0) >= STEADY_REFUSALS
            has_room = store.memory.clear_for_read(key, record, is_steady=is_steady)
        if has_room:
            self._refusals.pop(hash(key), 0)
            return True
        may_scan = not self.awaits_scan and now.monotonic_s >= self._next_scan_s
        if may_scan and self._holders.count_for_reads(is_copying=self._is_copying()):
            self._next_scan_s = now.monotonic_s + max(SCAN_PAUSE_MIN_S, SCAN_PAUSE_PER_ENTRY_S * store.items)
        return False
