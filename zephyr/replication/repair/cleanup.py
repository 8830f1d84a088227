"""Cleanup: drops the slots that this node no longer owns, like Cassandra's `nodetool cleanup`, but automatically.

After a change of the ring, the new owners copy the slots from the previous ones
(`zephyr.replication.repair.rebalancing`). The previous owner keeps those slots until the change is settled
(`zephyr.ring.record`), because every new owner has then confirmed that it holds the data. Then the node drops them in
slices.

While the ring changes, a node also drops the slots that it owns in neither ring, as after a second join. It gets no
writes for them, so they would bring deleted keys back if a further change returned them. It keeps such a slot only if
most of its previous owners are lost: that is reported, and an old copy may then be the last.

Two cases differ:

- A node that was removed from the ring drops nothing while it is out. It may have been cut off, and hold the last
  copies of writes from its side of a partition. It brings them along when it joins again, as far as the other
  owners confirm them (`zephyr.replication.repair.slot_check`).
- A node that an operator drained drops all its data. It followed each step of the change, so the new owners have their
  copies.
"""

from collections import deque
from collections.abc import Collection
from math import inf
from typing import Final

from zephyr.protocol.model import NodeId
from zephyr.ring.ring import Ring
from zephyr.store.store import Store

SLICE_KEYS: Final = 500
"""Limit of keys that one slice drops. They take well under 5 ms."""
SLICE_SLOTS: Final = 1024
"""Limit of slots that one slice examines."""


class SlotCleanup:
    """Drops the slots that this node no longer owns, in time slices, once the ring has settled."""

    def __init__(self, node_id: NodeId, store: Store) -> None:
        self._id = node_id
        self._store = store
        self._unseen: deque[int] = deque()
        """Slots that were not examined since the last record."""
        self._former: Ring | None = None
        self._lost: frozenset[NodeId] = frozenset()
        """While the ring changes: the previous one, and its lost members."""
        self._is_emptied = False
        """Whether this node was drained, so the other nodes have all its data."""

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work; -inf for now."""
        return -inf if self._unseen else inf

    def ring_changed(
        self, ring: Ring, former: Ring | None = None, lost: Collection[NodeId] = (), *, is_emptied: bool = False
    ) -> None:
        """Examine all held slots, if this node is a member or was drained. A settled ring has no `former` one.

        `is_emptied` says that this change was the last step of draining this node.
        """
        is_member = any(member.id == self._id for member in ring.members)
        self._is_emptied = is_emptied or (self._is_emptied and not is_member)
        self._former, self._lost = former, frozenset(lost)
        has_copies = is_member or self._is_emptied
        self._unseen = deque(self._store.occupied_slots() if has_copies else ())

    def poll(self, ring: Ring) -> list[int]:
        """Examine the next slots, and drop those that this node does not own. Return the ones that are gone."""
        dropped: list[int] = []
        keys = slots = 0
        while self._unseen and keys < SLICE_KEYS and slots < SLICE_SLOTS:
            slot = self._unseen[0]
            slots += 1
            is_unowned = self._id not in ring.owners(slot) and not self._is_needed_by_former(slot)
            if is_unowned:
                keys += self._store.drop_slot(slot, SLICE_KEYS - keys)
            if keys < SLICE_KEYS:  # At the limit, a part of a large slot may remain.
                self._unseen.popleft()
                if is_unowned:
                    dropped.append(slot)
        return dropped

    def _is_needed_by_former(self, slot: int) -> bool:
        if self._former is None:
            return False
        owners = self._former.owners(slot)
        return not owners or self._id in owners or 2 * len(self._lost.intersection(owners)) > len(owners)
