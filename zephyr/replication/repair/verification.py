"""Anti-entropy raises the version up to which slots are verified (`zephyr.store.watermarks`).

Each comparison first closes the other owner (`zephyr.replication.closing`). That owner then confirms all values of a
range in any of these cases:

- It holds the same entries.
- The gap between the writes that the two have seen is the same as when it last confirmed the range
  (`zephyr.replication.repair.merkle`). This node has then seen each write that the owner has acknowledged since.
- This node has fetched all its newer entries and ghosts, and it has forgotten nothing newer than this node has
  verified.

A slot is verified once enough owners have confirmed it, so the watermark simply stands still on a node that is absent.
If the owners have forgotten too much, its values are checked one by one (`zephyr.replication.repair.value_check`). That
waits for a second round, because a write that was on its way changes the gap only for a moment.
"""

from collections.abc import Collection

from zephyr.protocol.model import Instant, NodeId, Version
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.transfer import TransferContext
from zephyr.replication.repair.value_check import UnverifiedSlot
from zephyr.ring.ring import Owners
from zephyr.ring.transition import AnyRing
from zephyr.store.record import VERSION_ZERO


class Confirmed:
    """The result of a comparison: a member has confirmed all shared slots but some, up to a version."""

    def __init__(self, closed: Version, forgotten_everywhere: Version, unconfirmed: Collection[int]) -> None:
        self.closed = closed
        self.forgotten_everywhere = forgotten_everywhere
        """The member may have forgotten a flush up to here, which changes no gap."""
        self.unconfirmed = unconfirmed


class Verification:
    """Counts the confirmations of a round of anti-entropy, and verifies the slots that have enough."""

    def __init__(self, transfers: TransferContext, rebalancing: Rebalancing) -> None:
        self._transfers = transfers
        self._id = transfers.settings.id
        self._watermarks = transfers.store.watermarks
        self._rebalancing = rebalancing
        self._ring: AnyRing | None = None
        self._groups: dict[Owners, list[int]] = {}
        """This node's slots in that ring, by their owners."""
        self._confirmed: dict[NodeId, Confirmed] = {}
        self._behind: set[int] = set()
        """The slots in which an owner of this round has forgotten more than this node has verified."""
        self._was_behind: set[int] = set()
        """Those that the last round has not verified."""
        self._undecided: set[int] = set()
        """The slots with a value that only a silent owner can decide. They wait for a round in which all answer."""

    def begin_round(self) -> None:
        """Forget the confirmations so far, and with them the values that were admitted since."""
        watermarks, checks = self._watermarks, self._rebalancing.checks
        self._confirmed, self._behind = {}, set()
        watermarks.lowest_admitted = {
            slot: version
            for slot, version in watermarks.lowest_admitted.items()
            if slot in checks.open or slot in self._rebalancing.value_check.unverified_slots
        }

    def ring_changed(self, now: Instant) -> None:
        """Verify what needs no other owner, before slots get more. No confirmation by the last ring counts."""
        self._verify(None, now)
        self._confirmed = {}

    def note_behind(self, slots: Collection[int]) -> None:
        """Note that a member has forgotten more of these slots than this node has verified."""
        self._behind.update(slots)

    def take(self, node_id: NodeId, confirmed: Confirmed, now: Instant) -> None:
        """Count a member's confirmation."""
        self._transfers.closing.close(confirmed.closed, now)
        self._confirmed[node_id] = confirmed
        self._verify(node_id, now)

    def _verify(self, node_id: NodeId | None, now: Instant) -> None:
        """Verify the slots of one other owner, or those that this node confirms alone."""
        rebalancing, watermarks = self._rebalancing, self._watermarks
        ring = rebalancing.holding_ring
        if watermarks.closed == VERSION_ZERO or rebalancing.is_scanning:
            return
        need = self._transfers.settings.confirmations(ring.owners_per_slot)
        limit = self._transfers.closing.proposal(now)
        wider = rebalancing.audit.replicated_beyond(ring.owners_per_slot, ring.slots_of(self._id))
        for owners, slots in self._groups_of(ring).items() if node_id is not None or need == 1 else ():
            if node_id is None or node_id in owners:
                others = [self._confirmed[owner] for owner in owners if owner in self._confirmed]
                usual = [slot for slot in slots if slot not in wider] if wider else slots
                wide = [slot for slot in slots if slot in wider] if wider else []
                self._verify_alike(usual, others, min(need, len(owners)) - 1, limit)
                self._verify_alike(wide, others, len(owners) - 1, limit)

    def _groups_of(self, ring: AnyRing) -> dict[Owners, list[int]]:
        if ring is not self._ring:
            self._ring, self._groups = ring, {}
            for slot in ring.slots_of(self._id):
                self._groups.setdefault(ring.owners(slot), []).append(slot)
        return self._groups

    def _verify_alike(self, slots: list[int], others: list[Confirmed], need: int, limit: Version) -> None:
        """Verify those of some slots with the same owners that `need` of the `others` have confirmed."""
        watermarks, checking = self._watermarks, self._rebalancing.checks.open
        if len(others) < need or not slots:
            return
        closed = min([other.closed for other in others]) if need else limit
        if need and any(other.unconfirmed or other.forgotten_everywhere > VERSION_ZERO for other in others):
            slots = [slot for slot in slots if sum([self._confirms(other, slot) for other in others]) >= need]
        slots = [slot for slot in slots if slot not in checking] if checking else slots
        watermarks.verify(slots, closed)
        if self._behind or self._was_behind:
            self._behind.difference_update(slots)
            self._was_behind.difference_update(slots)

    def _confirms(self, other: Confirmed, slot: int) -> bool:
        if other.forgotten_everywhere > self._watermarks.verified[slot]:
            self._behind.add(slot)
            return False
        return slot not in other.unconfirmed

    def end_round(self, now: Instant) -> bool:
        """Check the values of the slots that are behind for the second time. Return whether any are for the first."""
        rebalancing, watermarks = self._rebalancing, self._watermarks
        busy, below = (
            rebalancing.checks.open | rebalancing.value_check.unverified_slots.keys(),
            self._transfers.closing.proposal(now),
        )
        behind = {slot for slot in self._behind - busy if rebalancing.is_whole(slot)}
        heard, ring = {self._id, *self._confirmed}, rebalancing.holding_ring
        self._undecided = {slot for slot in self._undecided & behind if not heard.issuperset(ring.owners(slot))}
        behind -= self._undecided
        watermarks.watch_admissions(below)
        rebalancing.value_check.begin(
            {
                slot: UnverifiedSlot(watermarks.verified[slot], below, self._on_checked)
                for slot in sorted(behind & self._was_behind)
            }
        )
        self._was_behind, self._behind = behind - self._was_behind, set()
        return len(self._was_behind) > 0

    def _on_checked(self, slot: int, unverified: UnverifiedSlot, _now: Instant) -> None:
        if unverified.is_decided:
            self._watermarks.verify([slot], unverified.closed)
        else:
            self._undecided.add(slot)
