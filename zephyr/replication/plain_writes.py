"""Plain writes: those that depend on nothing, and take one round trip unless something competes with them.

An owner turns a write down if it has a newer record, or has promised a higher version to a round. The write may still
have to be repeated under a higher version, because the other one may have ended before it began. But a repeated write
takes effect twice if anyone has seen its first copy. Two rules let the coordinator find out:

- A read returns a new plain write only once a majority has accepted it (`zephyr.replication.reads`), and an owner
  acknowledges a write that it has accepted before (`zephyr.replication.history`).
- A round leaves promises at a majority, and the owners remember what it built on.

    the owners answer                         so the write
    a majority has accepted it                has succeeded; whatever is newer came later
    a majority had a newer plain write        was never seen, and is repeated above that one
    none has it                               likewise
    anything else                             is *contested*, and goes to the round of its key

An owner that has turned the write down never counts as an acknowledgement, because it still has the older record. It is
repaired if no round can have missed the write. If one can, because it reads one owner or the other group of a changing
ring, the write is contested too.

The round applies the write unless an earlier round has built on it (`zephyr.replication.updates.lineage`). It cannot
tell what reads have seen. So if an owner is silent, they may see the write twice.

Before cluster version 3, and without a majority, a write is simply repeated.
"""

from __future__ import annotations

from typing import Final

from zephyr.protocol.model import Instant, Outcome, UpdateRequest, WriteRequest
from zephyr.protocol.operations import Recall, RepairRecord, call_of
from zephyr.replication.jobs import Job
from zephyr.replication.placement import NOWHERE, Placement
from zephyr.replication.updates.dispatch import Update, Updates
from zephyr.replication.updates.fitness import SLOW_S
from zephyr.replication.writes import DEFEATS_MAX, Setbacks, Write, new_version, outbid
from zephyr.store.record import pack_record

RESTAMPS_MAX: Final = 3
"""Limit of repetitions. Beyond it, a write goes to a round; or counts as overwritten, if it cannot."""


class PlainWrite(Write):
    """A client's write or deletion. It is `idle` while a round has it."""

    def __init__(self, updates: Updates, request: WriteRequest, slot: int, deadline_s: float) -> None:
        super().__init__(updates.context, request, slot, deadline_s)
        self._updates = updates
        self._stamped_by: Placement = NOWHERE
        """The placement at the time at which the record got its version."""
        self._restamps = 0
        self._is_informed = False
        """Whether the version is above all that a majority had when the write began. Newer ones then came later."""
        self._is_patient = True

    def stamp(self, now: Instant) -> bytes:
        """Return the record under a new version."""
        request, self._stamped_by = self.request, self.placement
        version = new_version(self.context, self.placement, now)
        if request.value is None:
            return pack_record(version, b"", tombstone=True)
        expires_unix_ms = 0 if request.ttl_ms is None else self.context.clock.now_unix_ms(now.unix_ms) + request.ttl_ms
        return pack_record(version, request.value, expires_unix_ms, request.content_type)

    def overtaken_here(self, now: Instant) -> bool:
        """Repeat the write, which nobody has yet."""
        return self._restamps < RESTAMPS_MAX and self._restamp(now)

    def overtaken(self, setbacks: Setbacks, now: Instant) -> bool:
        """Follow the table of this module."""
        placement = self.placement
        if placement.is_majority(self.acknowledged if self._is_informed else setbacks.holders(self.acknowledged)):
            if not setbacks.refused_by:
                return False
            if placement.is_joint_majority(self.acknowledged) and placement.default_read_need >= placement.majority:
                self._override(setbacks, now)
                return False
        has_quorum = len(placement.reachable) >= max(placement.majority, placement.default_read_need)
        if self.request.is_sloppy or not has_quorum or not self.context.calls.supports(Recall):
            if setbacks.refused_by and self._restamps < DEFEATS_MAX:
                outbid(self.context, self._restamps, now)
            return self._restamps < (DEFEATS_MAX if setbacks.refused_by else RESTAMPS_MAX) and self._restamp(now)
        is_outdated = placement.has_writers_of(self._stamped_by) and placement.is_joint_majority(setbacks.ahead)
        is_unseen = is_outdated or not (self.waiting or setbacks.written or setbacks.holders(self.acknowledged))
        if is_unseen and self._restamps < RESTAMPS_MAX:
            self._is_informed = self._is_informed or is_outdated
            return self._restamp(now)
        if not is_unseen and self._is_worth_waiting():
            self.wake_at(min(self.due_s, now.monotonic_s + min(SLOW_S, (self.deadline_s - now.monotonic_s) / 2)))
        else:
            self._hand_over(now, is_unseen=is_unseen)
        return True

    def _override(self, setbacks: Setbacks, now: Instant) -> None:
        """Repair the owners that have turned the write down. The rounds that hold their promises find it elsewhere."""
        replica, request = self.context.replica, RepairRecord(self.request.key, self.record)
        owners, setbacks.refused_by, setbacks.is_overtaken = setbacks.refused_by, [], bool(setbacks.ahead)
        for owner in owners:
            setbacks.missed.remove(owner)
            if owner == self.context.id:
                self.take(owner, replica.serve_repair(request, replica.version, now), now)
            else:
                self.ask(owner, call_of(request), len(self.request.key) + len(self.record), now)

    def _is_worth_waiting(self) -> bool:
        routes = self.context.routes
        may_answer = self._is_patient and not all(routes.is_suspected(owner) for owner in self.waiting)
        return may_answer and self.placement.is_majority(self.hoped())

    def _restamp(self, now: Instant) -> bool:
        self._restamps += 1
        self.abandon_version()
        self.send(now)
        return True

    def wake(self, now: Instant) -> None:
        """Stop waiting for a silent owner."""
        if self.state == "asking" and now.monotonic_s < self.deadline_s:
            self._is_patient = False
            self.advance(now)
        elif self.state == "idle":
            self.fail(self.timed_out(), now)
        else:
            super().wake(now)

    def _hand_over(self, now: Instant, *, is_unseen: bool) -> None:
        write, silent = self.request, () if self._is_patient else tuple(self.waiting)
        request = UpdateRequest(write.key, "delete" if write.value is None else "put", (), write.value or b"")
        request.content_type, request.ttl_ms = write.content_type, write.ttl_ms
        request.quorum, request.trace = write.quorum, write.trace
        request.sent_version = b"" if is_unseen else self.version
        self.abandon_version()
        self.state = "idle"
        self.wake_at(self.deadline_s)
        update = Update(self.context, request, self.slot, self.deadline_s, self._on_updated, updates=self._updates)
        update.passed_over = silent
        update.start(now)

    def _on_updated(self, update: Job[UpdateRequest], outcome: Outcome, now: Instant) -> None:
        update.done = None  # The callback would form a cycle.
        if self.outcome is not None:
            return
        if outcome.failure is None:
            outcome.existed = self.existed  # The round may have found this write itself.
            self.end(outcome, now)
        else:
            self.fail(outcome, now)
