"""The owners of slots during a change of the ring.

A change has several steps (`zephyr.ring.record`). In each step, reads go to one group of owners, and a second
group may have to acknowledge writes too. A settled ring has no second group, so requests then have no extra cost.
"""

from collections.abc import Sequence
from typing import TypeAlias

from zephyr.protocol.model import NodeId
from zephyr.ring.ring import Owners, Ring, RingMember


class SurvivingRing:
    """The ring before a change, without the members that died. Their copies are lost, so no request waits for them."""

    __slots__ = ("_lost", "_next", "_ring", "members", "replicas")

    def __init__(self, ring: Ring, lost: tuple[NodeId, ...], following: Ring) -> None:
        """`following` is the next ring. Its owners replace those of a slot that has no surviving owner."""
        self._ring = ring
        self._lost = frozenset(lost)
        self._next = following
        self.members: tuple[RingMember, ...] = tuple(item for item in ring.members if item.id not in self._lost)
        self.replicas = ring.replicas

    def owners(self, slot: int) -> Owners:
        """Return the surviving owners of a slot, in order of preference."""
        owners = tuple(item for item in self._ring.owners(slot) if item not in self._lost)
        return owners or self._next.owners(slot)

    def owners_of_range(self, slots: range) -> list[Owners]:
        """Return the surviving owners of each of these consecutive slots."""
        before, following = self._ring.owners_of_range(slots), self._next.owners_of_range(slots)
        survivors = {owners: tuple([item for item in owners if item not in self._lost]) for owners in set(before)}
        return [survivors[owners] or new_owners for owners, new_owners in zip(before, following, strict=True)]

    def slots_of(self, node_id: NodeId) -> Sequence[int]:
        """Return the slots that a member owns, ascending."""
        kept = () if node_id in self._lost else self._ring.slots_of(node_id)
        if len(self._lost) < self.owners_per_slot:
            return kept
        inherited = [slot for slot in self._next.slots_of(node_id) if self._lost.issuperset(self._ring.owners(slot))]
        return sorted([*kept, *inherited])

    @property
    def owners_per_slot(self) -> int:
        """Number of owners of a slot before any of them died."""
        return self._ring.owners_per_slot


AnyRing: TypeAlias = Ring | SurvivingRing
