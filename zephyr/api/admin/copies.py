"""Counts the live replicas of each slot, so that `/debug` can show under-replication.

A member has a copy of a slot if it is alive, owns the slot, and has fetched it. While the ring changes, the previous
owners count too, because they keep their slots until the change is settled. A new owner that does not report what it
has fetched counts only when the ring record says that copying is complete.

A set of slots is a bitmap here: an integer with one bit for each slot.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

from zephyr.config import SLOTS
from zephyr.documents.cluster import PART_SLOTS, Lacking, NodeEntry
from zephyr.node.view import NodeView
from zephyr.protocol.model import MemberView, NodeId
from zephyr.ring.transition import AnyRing

ALL_SLOTS = (1 << SLOTS) - 1
LACKING_PATH = "/debug/lacking"
"""The endpoint that lists the slots that a node has not fetched yet. Only peers can read it."""


def lacking_page(node: NodeView) -> Lacking:
    """Return the slots that this node has not fetched yet. While its state file is loaded, all slots count."""
    slots = ALL_SLOTS if node.is_loading_state else _as_bits(node.lacking_slots())
    return {"slots": slots.to_bytes(SLOTS // 8).hex(" ", PART_SLOTS // 8).split()}


def copies_needed(node: NodeView) -> int:
    """Return how many live copies a slot needs for reads and writes with the default quorums, and for updates."""
    settings = node.settings
    owners = min(settings.replicas, len(node.view.owners))
    return max(settings.quorum(item, owners) for item in (settings.read_quorum, settings.write_quorum, "quorum"))


def _as_bits(slots: Iterable[int]) -> int:
    digits = bytearray(b"0" * SLOTS)
    for slot in slots:
        digits[slot] = ord("1")
    return int(digits[::-1], 2)


class ReplicaCounter:
    """Counts slots by their number of live replicas. It caches each member's slots until the ring changes."""

    def __init__(self, node: Callable[[], NodeView]) -> None:
        self._node = node
        self._owned: dict[AnyRing, dict[NodeId, int]] = {}

    def needed(self) -> int:
        """Return `copies_needed` of the node."""
        return copies_needed(self._node())

    async def count(self, nodes: Sequence[NodeEntry]) -> list[int]:
        """Return the number of slots with no live copy, with one, and so on up to the replication factor.

        `nodes` are the entries of the members, as in `ClusterSnapshot.nodes`.
        """
        node = self._node()
        rings, view, record = node.rings, node.view, node.record
        entries = {entry["id"]: entry for entry in nodes if entry["answered"]}
        entries[node.settings.id] = {**entries[node.settings.id], "lacking": lacking_page(node)}
        self._owned = {ring: self._owned.get(ring) or await _slots_by_owner(ring) for ring in rings}
        before, after = self._owned[rings[0]], self._owned[rings[-1]]
        is_copying = record is not None and record.step == "copy"
        held = []
        for row in view.members:
            node_id = row.member.id
            if _is_live(row, has_answered=node_id in entries):
                old, new = before.get(node_id, 0), after.get(node_id, 0)
                gained = new & ~old if is_copying else 0
                held.append((old | new) & ~_lacks(entries.get(node_id), gained, view.version))
        return slots_by_copies(held, rings[-1].replicas)


def _is_live(row: MemberView, *, has_answered: bool) -> bool:
    return not row.is_restarting and (has_answered or row.gossip in ("alive", "suspect"))


def _lacks(entry: NodeEntry | None, gained: int, ring_version: bytes) -> int:
    """Return the slots that a member may lack. `gained` are those that the present change of the ring gives it."""
    if entry is None or not entry["views"] or not entry["info"]:
        return gained
    digest = entry["views"]["ring"]["digest"]
    unknown_to_it = 0 if digest and ring_version.hex().endswith(digest) else gained
    if not entry["info"]["slots_pending"]:
        return unknown_to_it
    page = entry["lacking"]
    if page is None or len(page["slots"]) != SLOTS // PART_SLOTS:  # It has only told how many.
        return gained or ALL_SLOTS
    return unknown_to_it | int("".join(page["slots"]), 16)


def slots_by_copies(held: Iterable[int], replicas: int) -> list[int]:
    """Return how many slots are in none of these sets, in one, and so on. The last number includes all with more."""
    at_least = [ALL_SLOTS] + [0] * replicas
    for slots in held:
        for copies in range(replicas, 0, -1):
            at_least[copies] |= at_least[copies - 1] & slots
    return [(these & ~more).bit_count() for these, more in zip(at_least, [*at_least[1:], 0], strict=True)]


async def _slots_by_owner(ring: AnyRing) -> dict[NodeId, int]:
    """Return the slots of each member. This works in slices of about 1 ms, so that the loop does not stall."""
    owned: defaultdict[NodeId, int] = defaultdict(int)
    for start in range(0, SLOTS, PART_SLOTS):
        for slot, owners in enumerate(ring.owners_of_range(range(start, start + PART_SLOTS)), start):
            for owner in owners:
                owned[owner] |= 1 << slot
        await asyncio.sleep(0)
    return dict(owned)
