"""An upper bound of the size of a state file (`zephyr.store.state_file`), found without writing it.

The store's memory accounting would be several times too high for small entries, so this adds up their lengths.
"""

from collections.abc import Iterator
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.slot_states import STATE_BYTES_MAX
from zephyr.store.large.head import body_bytes
from zephyr.store.ranges import POSITIONS, range_positions
from zephyr.store.state_file import GHOST_ROW_BYTES
from zephyr.store.store import Store

ENTRY_BYTES: Final = 15
"""What msgpack adds to a short entry, with its database and its time of use."""
RANGE_BYTES: Final = 24
"""What msgpack adds around the entries and ghosts of a range."""
SLOT_BYTES: Final = 3
"""The number of a slot in the list of those that share a state."""
MARGIN_SHARE: Final = 1 / 32
FIXED_BYTES: Final = 16 << 10
"""These two cover the longer lengths of long entries, the prefixes of blocks, and the writes until the stop."""
SLICE_WORK: Final = 8192
"""Number of entries that are measured in about a millisecond."""
RANGE_WORK: Final = 16


class StateSize:
    """Computes the bound in time slices, between which the store may change."""

    def __init__(self, store: Store, header_bytes: int) -> None:
        self._store = store
        # Pages that are not stored yet count first. One that is stored meanwhile then counts twice, and is not missed.
        self._bytes = header_bytes + store.memory.restored_bytes + store.ghosts * GHOST_ROW_BYTES

    @property
    def bytes_max(self) -> int:
        """The bound, after the last slice."""
        return int(self._bytes * (1 + MARGIN_SHARE)) + FIXED_BYTES

    def slices(self) -> Iterator[None]:
        """Measure the store, and yield after each time slice."""
        store, work = self._store, 0
        for slot in range(SLOTS):
            position = POSITIONS if store.is_blank(slot) else 0
            while position < POSITIONS:
                leaf = store.leaf_at(slot, position)
                work += RANGE_WORK + self._add(leaf)
                position = range_positions(leaf)[1]
                if work >= SLICE_WORK:
                    work = 0
                    yield
        yield from self._add_states()

    def _add_states(self) -> Iterator[None]:
        watermarks, states = self._store.watermarks, set[bytes]()
        for first in range(0, SLOTS, SLICE_WORK // 2):
            slots = range(first, min(first + SLICE_WORK // 2, SLOTS))
            states.update([watermarks.forgotten(slot) + watermarks.verified[slot] for slot in slots])
            yield
        self._bytes += SLOT_BYTES * SLOTS + STATE_BYTES_MAX * len(states)

    def _add(self, leaf: int) -> int:
        """Add a range, and return the number of its entries."""
        entries, bodies = self._store.entries(leaf), self._store.bodies
        size_bytes = RANGE_BYTES + ENTRY_BYTES * len(entries)
        for key, record in entries.items():
            size_bytes += len(key) + len(record)
            if bodies.holdings and key in bodies.holdings:
                lack = bodies.lacking.get(key)
                earlier = b"" if lack is None else lack.last_head  # It is saved while the body is missing.
                size_bytes += max(body_bytes(record), len(earlier) + body_bytes(earlier))
        self._bytes += size_bytes
        return len(entries)
