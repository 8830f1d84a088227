"""Anti-entropy: two owners of a slot find the records that differ, and each fetches those that it lacks.

Replicas can differ in spite of hints: the coordinator of a write may have stopped, or its hints were dropped or
expired. Each node therefore compares its slots regularly with those of every other owner. Two owners first exchange one
digest for each slot. For slots with different digests, `zephyr.replication.repair.transfer` then lists the versions and
fetches the newer records. A node fetches only records that it lacks itself, because the other owner runs the same
comparison.

The store computes a digest only for a comparison, so writes have no cost for it.

The work is paced: one stretch of slots at a time, with pauses. A round covers all members, and the next round starts at
least `ROUND_S` later. A member that was unreachable for a moment is compared at once, with short pauses.

A change of the ring waits for one kind of comparison: if slots get fewer owners than before, the remaining owners
compare with all former ones. Otherwise, a write that only one of them has would be lost with that owner, although the
change was complete. Only such a comparison may evict: it is the last chance for a hot key that the others have dropped.

A slot with more than `LARGE_KEYS` entries always counts as different, because its digest would block the node for too
long. Its versions are listed page by page instead.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable
from math import inf
from typing import Final

from msgspec import ValidationError

from zephyr.config import SLOTS
from zephyr.protocol.events import Effect, PeerAnswered
from zephyr.protocol.model import Instant, NodeId
from zephyr.protocol.operations import Compare, Differences, Refusal
from zephyr.protocol.peer import Status
from zephyr.replication.repair.catch_up import CatchUp
from zephyr.replication.repair.slot_pages import pack_slots, unpack_slots
from zephyr.replication.repair.transfer import CALL_TIMEOUT_S, RETRY_S, Transfer

ROUND_S: Final = 60.0
"""Time from the start of one round to the start of the next."""
PAUSE_S: Final = 0.25
"""Maximum pause between two steps of a round. With `STRETCH_KEYS`, the steps use well under 1 % of a core."""
PAUSE_MIN_S: Final = 0.05
"""Minimum pause between two steps. It applies to nodes with so many entries that a round would exceed `ROUND_S`, and
costs a few per cent of a core."""
TRIES_MAX: Final = 10
"""Limit of failed calls in an awaited comparison. The connection with a living member may be broken."""
HURRY_PAUSE_S: Final = 0.005
"""Pause between two steps with a member that was unreachable."""
STRETCH_SLOTS: Final = 2048
"""Limit of slots in one step."""
STRETCH_KEYS: Final = 2000
"""Number of entries that ends a step. They take 1 to 2 ms on either side."""
LARGE_KEYS: Final = 2000

_SLOT: Final = struct.Struct(">HQ")


class Comparisons:
    """The comparisons of one node with the other owners of its slots, one member at a time."""

    def __init__(self, node_id: NodeId, catch_up: CatchUp, now: Instant) -> None:
        self._id = node_id
        self._catch_up = catch_up
        self._store = catch_up.transfers.store
        self.counts = {"same": 0, "different": 0}
        """Slots compared since the start, by result."""
        self._asked_count = 0
        """Number of digests in the last request."""
        self._members: dict[NodeId, bool] = {}
        """Members of this round that are still to be compared, in order -> whether without long pauses."""
        self._awaited: dict[NodeId, int] = {}
        """Members whose comparison a change of the ring waits for -> number of tries that are left."""
        self._cursor = 0
        """First slot of the next step with the current member."""
        self._transfer = Transfer(catch_up.transfers, catch_up.owns, is_refetch=False, holders=catch_up.holders)
        """The slots to fetch from the current member."""
        self._call_id = 0
        self._due_s = self._round_s = now.monotonic_s + ROUND_S

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return inf if self._is_paused else self._due_s

    @property
    def _is_paused(self) -> bool:
        return not self._catch_up.is_done or self._catch_up.census.is_running

    @property
    def is_awaited(self) -> bool:
        """Whether a change of the ring must wait, because a comparison of `wait_for` is not complete."""
        return bool(self._awaited)

    def wait_for(self, node_ids: Iterable[NodeId], now: Instant, departing: Container[NodeId] = ()) -> None:
        """Compare with these members at once, and let the change of the ring wait for it.

        The `departing` ones come last, when it is known which of their records are last copies.
        """
        ordered = sorted(node_ids, key=lambda node_id: (node_id in departing, node_id))
        self._awaited = {node_id: TRIES_MAX for node_id in ordered if node_id != self._id}
        self.hurry(self._awaited, now)

    def hurry(self, node_ids: Iterable[NodeId], now: Instant) -> None:
        """Compare with these members at once, because either side may have missed writes. The others follow."""
        first = dict.fromkeys(node_ids, True)
        self._members = first | self._members | first
        self._begin_member(now)

    def poll(self, living: Container[NodeId], now: Instant) -> list[Effect]:
        """Take the next step, if it is due."""
        if self._call_id and now.monotonic_s >= self._due_s:
            self._has_failed(now)  # The last call timed out.
        if now.monotonic_s < self._due_s or self._is_paused:
            return []
        if not self._members and now.monotonic_s >= self._round_s:
            self._round_s = now.monotonic_s + ROUND_S
            self._members = {member.id: False for member in self._catch_up.ring.members if member.id != self._id}
            self._begin_member(now)
        while self._members:
            node_id = next(iter(self._members))
            if node_id in living and (self._cursor < SLOTS or self._transfer.slots):
                return self._step(node_id, now)
            self._end_member(now)
        self._due_s = self._round_s
        return []

    # --- one member after another -------------------------------------------------------------------------

    def _begin_member(self, now: Instant) -> None:
        self._cursor, self._call_id, self._due_s = 0, 0, now.monotonic_s
        self._transfer.slots.clear()
        self._transfer.restart()

    def _end_member(self, now: Instant) -> None:
        node_id = next(iter(self._members))
        del self._members[node_id]
        self._awaited.pop(node_id, None)
        self._begin_member(now)

    def _has_failed(self, now: Instant, *, is_busy: bool = False) -> None:
        """Start an awaited comparison again. Otherwise, continue with the next member until the next round.

        A member that `is_busy` has answered, and can compare later.
        """
        node_id = next(iter(self._members))
        tries = self._awaited.get(node_id, 0) - (not is_busy)
        if tries <= 0:
            self._end_member(now)
            return
        self._awaited[node_id] = tries
        self._begin_member(now)
        self._due_s = now.monotonic_s + RETRY_S

    def _step(self, node_id: NodeId, now: Instant) -> list[Effect]:
        """Fetch the slots known to differ. Without any, compare the next stretch of slots."""
        self._transfer.source, self._transfer.is_refetch = node_id, node_id in self._awaited
        request = self._transfer.request() if self._transfer.slots else self._next_stretch(node_id, now)
        call = self._catch_up.transfers.calls.open(node_id, request, now.monotonic_s + CALL_TIMEOUT_S, self.on_answered)
        self._call_id, self._due_s = call.call_id, call.deadline_s
        return [call]

    def _next_stretch(self, node_id: NodeId, now: Instant) -> Compare:
        """Return the request for the next stretch of slots, with the digests of this node."""
        first, keys, digests = self._cursor, 0, []
        unix_ms = self._catch_up.transfers.clock.now_unix_ms(now.unix_ms)
        self._cursor = min(first + STRETCH_SLOTS, SLOTS)
        for slot in self._store.occupied_slots(first, self._cursor):
            if keys >= STRETCH_KEYS:
                self._cursor = slot
                break
            if self._catch_up.shares(slot, node_id):
                size = self._store.size(slot)
                is_large = size > LARGE_KEYS
                keys += 0 if is_large else size
                digests.append(_SLOT.pack(slot, 0 if is_large else self._store.slot_digest_v1(slot, unix_ms)))
        self._asked_count = len(digests)
        return Compare(self._id, first, self._cursor, b"".join(digests))

    def on_answered(self, event: PeerAnswered, now: Instant) -> None:
        """Record the slots that differ, or store the records that this node lacked."""
        if event.call_id != self._call_id:
            return
        if event.status != Status.OK:
            self._has_failed(now, is_busy=event.status == Status.UNCONFIRMED)
            return
        try:
            if self._transfer.slots:
                if self._transfer.take(event, now):
                    self._transfer.complete()
            else:
                differing = unpack_slots(Differences.decode(event.payload).slots)
                self._transfer.slots.update(dict.fromkeys(differing))
                self.counts["different"] += len(differing)
                self.counts["same"] += max(0, self._asked_count - len(differing))
        except ValidationError:
            self._has_failed(now)
            return
        self._catch_up.transfers.progress += self.is_awaited
        is_hurried = next(iter(self._members.values())) or self._transfer.lacking
        steps = self._catch_up.ring.replicas * self._store.items / STRETCH_KEYS
        pause_s = HURRY_PAUSE_S if is_hurried else max(PAUSE_MIN_S, min(PAUSE_S, ROUND_S / (steps + 1)))
        self._call_id, self._due_s = 0, now.monotonic_s + pause_s

    # --- answers to peers -----------------------------------------------------------------------------

    def serve(self, request: Compare, now: Instant) -> Differences | Refusal:
        """Answer a peer with the slots that differ. Raises ValidationError."""
        caller, first, end, packed = request.caller, request.first, request.end, request.digests
        if not first < end <= first + STRETCH_SLOTS or len(packed) % _SLOT.size:
            raise ValidationError("slots and digests")
        if not self._catch_up.is_done:
            return Refusal(Status.UNCONFIRMED, ("still catching up",))
        theirs = dict(_SLOT.iter_unpack(packed))
        unix_ms = self._catch_up.transfers.clock.now_unix_ms(now.unix_ms)
        differing, keys = [], 0
        for slot in sorted({*self._store.occupied_slots(first, end), *theirs}):
            if not first <= slot < end or not self._catch_up.shares(slot, caller):
                continue
            size = self._store.size(slot)
            is_looked_at = size <= LARGE_KEYS and keys < 2 * STRETCH_KEYS
            keys += size if is_looked_at else 0
            if not is_looked_at or self._store.slot_digest_v1(slot, unix_ms) != theirs.get(slot, 0):
                differing.append(slot)
        return Differences(pack_slots(differing))
