"""Describes this node's copies of slots to its peers (`zephyr.protocol.slot_states`)."""

from collections.abc import Callable, Iterable
from typing import Final

from zephyr.protocol.model import Version
from zephyr.protocol.slot_states import IN_SYNC, RESUMED, UNTRUSTED, SlotState, pack_states
from zephyr.store.store import Store

LATE_WRITES_MAX: Final = 8192
"""Limit of `OwnSlots.late_writes`, in 1 MB. Only the writes that were under way at a change of the ring are late."""


class OwnSlots:
    """Joins what the store, rebalancing and the audit each know of a slot."""

    def __init__(
        self,
        store: Store,
        sync_state: Callable[[int], int] = lambda _slot: IN_SYNC,
        replica_count: Callable[[int], int] = lambda _slot: 0,  # pragma: no mutate (no replica count below two counts)
    ) -> None:
        self.replica_count = replica_count
        self.started: Version = b""
        """When this process started, while it checks the slots of a place that an earlier one has had. Otherwise empty.

        That process may have closed, so this one acknowledges no older write. It may also have acknowledged a write
        that is lost with it, so the sources must close there too.
        """
        self.began: Version = b""
        """When this node last began to fetch slots, while any of their checks is open. Otherwise empty."""
        self.late_writes: set[Version] = set()
        """The older versions that coordinators have written here since then. An emptied slot keeps them."""
        self.began_by_slot: dict[int, Version] = {}
        """When it began to fetch each slot whose check is open."""
        self.loaded: Version = b""
        """When it had stored its state file, before which it took no write."""
        self.is_back_from_full_stop = False
        """Whether its state file is of a recorded full stop, so that the resumed slots count as in sync."""
        self._sync_state = sync_state
        self._watermarks = store.watermarks

    def note_late_write(self, version: Version) -> None:
        """Take note of a write whose version is not above all watermarks."""
        if version < self.began and len(self.late_writes) < LATE_WRITES_MAX:
            self.late_writes.add(version)

    def state(self, slot: int) -> SlotState:
        """Return the state of a slot."""
        watermarks = self._watermarks
        forgotten, verified = watermarks.forgotten(slot), watermarks.verified[slot]
        began = self.began_by_slot.get(slot, b"")
        return self._state_of(self._sync_state(slot), self.replica_count(slot), forgotten, verified, began)

    def _state_of(
        self, sync_state: int, replica_count: int, forgotten: Version, verified: Version, began: Version
    ) -> SlotState:
        takes_writes = sync_state == RESUMED or (sync_state == UNTRUSTED and began)
        since = max(began, self.loaded) if takes_writes else b""
        sync_state = IN_SYNC if sync_state == RESUMED and self.is_back_from_full_stop else sync_state
        return SlotState(sync_state, replica_count, forgotten, verified, self._watermarks.closed, since)

    def pack(self, slots: Iterable[int]) -> bytes:
        """Return the states of some slots for a peer or a state file. At cluster version 10, nobody reads them."""
        watermarks = self._watermarks
        alike: dict[tuple[int, int, Version, Version, Version], list[int]] = {}
        for slot in slots if watermarks.is_in_force else ():
            fields = (
                self._sync_state(slot),
                self.replica_count(slot),
                watermarks.forgotten(slot),
                watermarks.verified[slot],
                self.began_by_slot.get(slot, b""),
            )
            alike.setdefault(fields, []).append(slot)
        return pack_states([(self._state_of(*fields), found) for fields, found in alike.items()])
