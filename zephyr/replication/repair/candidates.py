"""The slots that a node does not trust yet, and the values that have entered them past the gate.

A new owner needs each value of its sources, also one that is older than what it has forgotten itself. Such a value is
stored, but it does not confirm the same value at another owner: this node may have acknowledged its deletion.
"""

from collections.abc import Collection
from typing import Final

from zephyr.protocol.model import Version
from zephyr.protocol.pages import SlotPart
from zephyr.store.record import VERSION_BYTES

LISTED_MAX: Final = 16384
"""Limit of the versions that are listed, in 2 MB. Beyond it, all values of a slot count as having passed by."""


class Candidates:
    """Tracks the slots whose values are only candidates (`zephyr.replication.repair.slot_check`)."""

    def __init__(self) -> None:
        self.slots: set[int] = set()
        self.past_gate: dict[int, set[Version]] = {}
        """Slot -> the versions of the values that the gate has refused, or an empty set for all."""
        self._count = 0

    def let_in(self, slot: int, version: Version) -> None:
        """Note a value that is stored although the gate has refused it."""
        versions = self.past_gate.get(slot)
        if self._count >= LISTED_MAX:
            self._count -= len(versions or ())
            self.past_gate[slot] = set()
        elif versions is None or (versions and version not in versions):
            self.past_gate.setdefault(slot, set()).add(version)
            self._count += 1

    def is_past_gate(self, slot: int, version: Version) -> bool:
        """Return whether a value may have entered although the gate has refused it."""
        versions = self.past_gate.get(slot)
        return versions is not None and (not versions or version in versions)

    def admitted(self, part: SlotPart) -> SlotPart:
        """Return a part without such values."""
        entries = part.entries.items()
        return part.only({key for key, record in entries if not self.is_past_gate(part.slot, record[:VERSION_BYTES])})

    def remove(self, slots: Collection[int]) -> None:
        """Note that these slots are trusted now, or no longer owned."""
        self.slots.difference_update(slots)
        for slot in slots if self.past_gate else ():
            self._count -= len(self.past_gate.pop(slot, ()))
