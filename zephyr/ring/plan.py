"""A preview of a ring change: the slots that each member would gain and lose.

A `RebalancePlan` builds the ring that would follow, and compares it with the present one, slot by slot. A slot counts
once for each member that owns it, as the primary or as another replica. The plan does not judge the change. The module
is pure.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from zephyr.config import SLOTS
from zephyr.protocol.model import NodeId
from zephyr.ring.ring import Ring, RingBuilder, RingMember

SLICE_SLOTS: Final = 512
"""Slots that one step compares, in about 1 ms."""


class SlotMove(NamedTuple):
    """The slots that one member would gain and lose."""

    id: NodeId
    slots_before: int
    slots_after: int
    gained: int
    """Slots that the member owns only after the change. Their data is copied to it."""
    lost: int


class RebalancePlan:
    """Counts the slots that a ring change would move, one time slice at a time."""

    def __init__(self, before: Ring, members: Iterable[RingMember]) -> None:
        """Compare the ring `before` with the ring of `members`. Raises ConfigError as `RingBuilder` does."""
        self._before = before
        self._builder = RingBuilder(members, before.replicas, before.virtual_nodes)
        self._cursor = 0
        self._owned_before: Counter[NodeId] = Counter()
        self._owned_after: Counter[NodeId] = Counter()
        self._gained: Counter[NodeId] = Counter()

    def step(self) -> tuple[SlotMove, ...] | None:
        """Do the next slice of the work, in less than 5 ms. At the end, return a row for each member, by id."""
        after = self._builder.step()
        if after is None or not self._before.fill() or not after.fill():
            return None
        slots = range(self._cursor, min(self._cursor + SLICE_SLOTS, SLOTS))
        for slot in slots:
            owners_before, owners_after = self._before.owners(slot), after.owners(slot)
            self._owned_before.update(owners_before)
            self._owned_after.update(owners_after)
            if owners_before != owners_after:
                self._gained.update([item for item in owners_after if item not in owners_before])
        self._cursor = slots.stop
        if self._cursor < SLOTS:
            return None
        ids = sorted({member.id for ring in (self._before, after) for member in ring.members})
        return tuple(self._move(node_id) for node_id in ids)

    def _move(self, node_id: NodeId) -> SlotMove:
        before, after, gained = self._owned_before[node_id], self._owned_after[node_id], self._gained[node_id]
        return SlotMove(node_id, before, after, gained, lost=before + gained - after)


def newcomers(members: Collection[RingMember], count: int) -> list[RingMember]:
    """Return `count` possible new members of weight 1. Each joins the zone that has the fewest members by then."""
    known = {member.id for member in members}
    zones = Counter(member.zone for member in members) or Counter([""])
    found: list[RingMember] = []
    number = 0
    while len(found) < count:
        number += 1
        node_id = f"new-{number}"
        if node_id not in known:
            zone = min(zones, key=lambda zone: (zones[zone], zone))
            zones[zone] += 1
            found.append(RingMember(node_id, 1.0, zone))
    return found
