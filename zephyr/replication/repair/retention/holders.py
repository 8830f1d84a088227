"""Decides which of this node's copies may be the last ones of their keys, and which are surplus.

All owners of a key rank it alike, so they would all evict it to make room for the copies that healing brings. One rule
prevents that: **a copy is surplus only if an owner before this node in the slot's order was seen to hold it.** The
first holder of a key has nobody before it, so it keeps its copy, whatever the other owners evict and whatever they had
lost earlier. Only owners by the current ring count, and only what they have said since they know that ring.

All owners compute the same order. The earlier owners come first and take turns from slot to slot, so that each keeps
the same share of its entries. New owners come last, so that what they fetch is surplus from the start. Once the ring
has settled, they take turns too. Lists by both orders could rely on each other, so a node scans again before it answers
a surplus scan by the later order.

Likewise, a fetched copy is an *extra* one, unless it comes from a departing owner, and no staying owner was seen to
hold it. One new owner then takes it over as the last copy. `zephyr.store.memory` decides what either kind may
displace.

    stage       meaning                                                       next
    ROOMY       copies take free memory, and nothing is noted                 COUNTING, when a page nearly fills it
    COUNTING    copies wait for the surplus scan                              KNOWN, when the scan is complete
    KNOWN       the store has its surplus copies, and each page adds to them  see `invalidate` and `rest`

Reads can ask for a surplus scan too (`zephyr.replication.repair.retention.read_copies`). The other owners may then
still evict by their policy alone, so that list lasts only for a few writes, and healing makes its own.
"""

from enum import Enum
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import NO_RING, NodeId, RingVersion
from zephyr.protocol.pages import SlotPart
from zephyr.ring.transition import AnyRing
from zephyr.store.record import VERSION_BYTES
from zephyr.store.store import Store

BUCKETS: Final = 4096
"""With a million keys, a bucket of `CopyHolders._elsewhere` takes 2 KB."""


class RetentionStage(Enum):
    """How much a node knows about its surplus copies. The module's docstring has the transitions."""

    ROOMY = 1
    COUNTING = 2
    KNOWN = 3


class CopyHolders:
    """Tracks which entries other owners hold, and gives the store the list of surplus copies to evict."""

    def __init__(self, node_id: NodeId, store: Store, ring: AnyRing) -> None:
        self.stage = RetentionStage.ROOMY
        self.scan_number = 0
        """Rises whenever a surplus scan must begin."""
        self.version = NO_RING
        """Version of the first ring with the current owners, in their current order."""
        self._id = node_id
        self._store = store
        self._ring = ring
        self._before: AnyRing | None = None
        self._has_former_order = False
        """Whether the ring has settled since the list began."""
        self._surplus = store.memory.new_surplus()
        """The list that pages add to. The store gets it when the surplus scan is complete."""
        self._elsewhere: dict[int, bytes] = {}
        """The entries of inherited slots that staying owners hold: hashes of key and version, 8 bytes each."""

    def ring_changed(self, ring: AnyRing, version: RingVersion, before: AnyRing | None, *, is_new: bool) -> None:
        """Follow a step of the ring. `is_new` says that the owners have changed."""
        if before is None and self._before is not None:
            self.version, self._has_former_order = version, True
        self._ring, self._before = ring, before
        self._store.memory.keep_headroom(is_needed=len(ring.owners(0)) > 1)
        if is_new or before is None:
            self._elsewhere = {}
        if is_new:
            self.version = version
            self.invalidate()

    def answer_scan(self) -> None:
        """Prepare for another owner to rely on this node's copies."""
        if self._has_former_order:
            self.invalidate()

    def invalidate(self) -> None:
        """Forget what other owners hold, because they may have lost it.

        A store that depends on its surplus copies needs a new surplus scan. Until then, writes still evict the old
        ones, which are the best guess.
        """
        if self._store.is_nearly_full and self._has_surplus() and not self._is_for_reads:
            self._begin_scan()
        else:
            self._forget()

    def rest(self) -> None:
        """Leave eviction to the policy again once the surplus copies have gone. Call this while nothing is fetched."""
        if self.stage is RetentionStage.KNOWN and not self._has_surplus():
            self._forget()

    def count_for_reads(self, *, is_copying: bool) -> bool:
        """Begin a surplus scan, unless surplus copies are known or healing has its own. Return whether one began."""
        is_healing = is_copying and not self._is_for_reads
        if self.stage is not RetentionStage.ROOMY and (is_healing or self._has_current_surplus()):
            return False
        self._begin_scan()
        self._surplus.write_bytes_max = self._store.memory.headroom_bytes
        return True

    @property
    def _is_for_reads(self) -> bool:
        return self._surplus.write_bytes_max is not None

    def _forget(self) -> None:
        memory = self._store.memory
        self.stage, self._surplus, memory.surplus = RetentionStage.ROOMY, memory.new_surplus(), None
        self._has_former_order = False

    def _has_surplus(self) -> bool:
        surplus = self._store.memory.surplus
        return surplus is not None and surplus.front() is not None

    def _has_current_surplus(self) -> bool:
        """A list lacks all that was written since its scan. So one that is down to keys in use may hide better ones."""
        memory = self._store.memory
        has_aged = self._surplus.written_bytes > memory.headroom_bytes
        return memory.evicts_surplus_next() if has_aged else self._has_surplus()

    def _begin_scan(self) -> None:
        self.stage, self._surplus = RetentionStage.COUNTING, self._store.memory.new_surplus()
        self.scan_number += 1
        self._has_former_order = False

    def end_scan(self) -> None:
        """Let the store evict the surplus copies that were found."""
        self._surplus.fix_cold()
        self.stage, self._store.memory.surplus = RetentionStage.KNOWN, self._surplus

    def admits(self, parts: list[SlotPart]) -> bool:
        """Return whether a page of copies may be stored now. Otherwise, it must be fetched again after the scan."""
        entries = [part.entries for part in parts if part.entries]
        if entries and self._is_for_reads:
            self._forget()
        if self.stage is RetentionStage.ROOMY and entries and not self._store.memory.has_ample_room(entries):
            self._begin_scan()
        return self.stage is not RetentionStage.COUNTING

    def see(self, source: NodeId, version: RingVersion, parts: list[SlotPart]) -> None:
        """Note the entries that a member holds. `version` is that of its ring."""
        if self.stage is RetentionStage.ROOMY or version < self.version:
            return
        for part in parts:
            slot, versions = part.slot, {key: found[:VERSION_BYTES] for key, found in part.entries.items()}
            if source in self.owners_ahead(slot):
                self._surplus.add(slot, versions, is_third=self.is_third(slot))
            if self.stays(source, slot) and self._takes_over(slot):
                for item in versions.items():
                    bucket, code = _hashed(item)
                    if code not in self._elsewhere.setdefault(bucket, b""):
                        self._elsewhere[bucket] += code

    def is_extra(self, source: NodeId, slot: int, key: Key, found: bytes) -> bool:
        """Return whether a key keeps this record or version without a copy here."""
        if self.stays(source, slot) or not self._takes_over(slot):
            return True
        bucket, code = _hashed((key, found[:VERSION_BYTES]))
        return code in self._elsewhere.get(bucket, b"")

    def is_third(self, slot: int) -> bool:
        """Return whether a slot has two or more owners before this node."""
        return len(self.owners_ahead(slot)) > 1

    def stays(self, node_id: NodeId, slot: int) -> bool:
        """Return whether a member owns a slot by the current ring."""
        return node_id in self._ring.owners(slot)

    def owners_ahead(self, slot: int) -> list[NodeId]:
        """Return the owners before this node in the order of a slot; none if this node is no owner."""
        owners = self._ring.owners(slot)
        former = owners if self._before is None else self._before.owners(slot)
        earlier = [owner for owner in owners if owner in former]
        first = slot % len(earlier) if earlier else 0
        order = earlier[first:] + earlier[:first] + [owner for owner in owners if owner not in former]
        return order[: order.index(self._id)] if self._id in order else []

    def _takes_over(self, slot: int) -> bool:
        """Return whether an owner departs from a slot, and this node is its first new owner, or else its first one."""
        owners, former = self._ring.owners(slot), () if self._before is None else self._before.owners(slot)
        if all(owner in owners for owner in former):
            return False
        return self._id == next((owner for owner in owners if owner not in former), owners[0] if owners else "")


def _hashed(entry: tuple[Key, bytes]) -> tuple[int, bytes]:
    """Return the bucket and the hash of a key with a version. The hash differs between runs, but no result does."""
    code = hash(entry)
    return code % BUCKETS, code.to_bytes(8, signed=True)
