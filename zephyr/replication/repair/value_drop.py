"""Drops the values that a node can no longer trust: those of some slots that are older than a version.

A node that has missed writes, which no other owner can send it, cannot tell its current values from the stale ones. It
prefers misses, and drops them all. They leave no ghosts, so an owner that does have one of them can send it again.
Tombstones and ghosts stay, because they can only cause a miss.

The drop runs in time slices. A slot is *pending* until its last slice, and nothing that it holds gets out meanwhile:

    while               the node
    a slot is pending   refuses reads of the slot, lists none of its keys, and does not count as in sync for it
    any slot is         neither serves nor asks for pages, comparisons and copies (`zephyr.node.repair`)
    ever after          sends its hints of the dropped time only as removals (`zephyr.replication.repair.hints`)

Writes go on, because their versions are above the bound.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.model import Version
from zephyr.store.ranges import POSITIONS, range_positions
from zephyr.store.record import VERSION_BYTES, record_is_tombstone
from zephyr.store.store import Store

SLICE_STEPS: Final = 500
"""A slice ends with the range in which it has seen so many entries and ranges. They take well under 5 ms."""


class ValueDrop:
    """Removes the older values of some slots in time slices, and knows which slots still have any."""

    def __init__(self, store: Store) -> None:
        self.pending: dict[int, int] = {}
        """Slot -> the position at which its drop goes on (`zephyr.store.ranges`)."""
        self._store = store
        self._bounds: list[Version] = []
        """For each slot, the version below which values were dropped. Empty before the first drop."""

    def begin(self, slots: Iterable[int], before: Version) -> None:
        """Begin to drop the values of these slots whose versions are below `before`. Another drop may be running."""
        bounds = self._bounds = self._bounds or [b""] * SLOTS
        for slot in slots:
            bounds[slot] = max(bounds[slot], before)
            if self._store.size(slot):
                self.pending[slot] = 0
        self._store.journal.close()  # Its readers see a gap, so near caches drop their copies too.

    def covers(self, slot: int, record: bytes) -> bool:
        """Return whether a record is a value of the kind that this node drops, or has ever dropped."""
        is_older = len(self._bounds) > 0 and record[:VERSION_BYTES] < self._bounds[slot]
        return is_older and not record_is_tombstone(record)

    def poll(self) -> None:
        """Do one time slice."""
        store, steps = self._store, 0
        while self.pending and steps < SLICE_STEPS:
            slot, position = self.pending.popitem()
            leaf = store.leaf_at(slot, position)
            entries = store.entries(leaf)
            for key, record in entries.items():
                if self.covers(slot, record):
                    store.drop_value(slot, key)
            steps += 1 + len(entries)
            if (end := range_positions(leaf)[1]) < POSITIONS:
                self.pending[slot] = end
