"""The two phases of Paxos: prepare is a quorum read, and accept is a quorum write (docs/write-protocol.md).

`zephyr.replication.paxos.states` runs them. The fast path saves a round trip. `Prepare.read_locally` asks only this
node's replica, and `FastAccept` has each peer do both phases in one call.

A head without its body counts for neither phase (`zephyr.store.large`), so both wait for owners that are fetching one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, ReadRequest, Version, WriteRequest
from zephyr.protocol.operations import (
    Call,
    Message,
    ReadRecord,
    ReadVersion,
    Refusal,
    Repaired,
    RepairRecord,
    WriteRecord,
    call_of,
)
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.jobs import BODY_PAUSE_S, UNCONFIRMED, JobContext, QuorumJob, refused
from zephyr.replication.paxos.outliers import SLOW_S
from zephyr.replication.placement import ReplicaPlacement
from zephyr.replication.reads import NO_VERSION, QuorumRead
from zephyr.replication.write_states import OwnerState, WriteFacts, WriteStep, owners_in
from zephyr.replication.writes import QuorumWrite
from zephyr.store.large.head import is_head, without_change
from zephyr.store.record import VERSION_BYTES

BODY_PAUSE_MAX_S: Final = 0.1
"""Longest pause before an owner that is fetching a body gets the write again."""
_WRITE_GUESS: Final = int(Operation.WRITE_GUESS)


class Prepare(QuorumRead):
    """Paxos phase 1: a quorum read at which each owner promises to accept no write below the round's ballot."""

    def __init__(
        self,
        context: JobContext,
        request: ReadRequest,
        slot: int,
        deadline_s: float,
        done: Callable[[Any, Outcome, Instant], None] | None = None,
        *,
        ballot: Version,
        replaced: Version = NO_VERSION,
    ) -> None:
        super().__init__(context, request, slot, deadline_s, done)
        self.ballot = ballot
        """The version that the round's record will have."""
        self._replaced = replaced
        """Records up to this version need no repair, because an in-doubt proposal is about to replace them."""
        self.is_local = False
        """Whether only this node's replica was asked."""
        self._local_removal = b""

    def read_locally(self, placement: ReplicaPlacement, now: Instant) -> bool:
        """Ask only this node's replica. Return whether the round can build on its reply until a peer confirms that."""
        replica = self.context.replica
        found = replica.read(ReadRecord(self.request.key, self.ballot), replica.version, now)
        if isinstance(found, Refusal) or not found.is_in_sync:
            return False
        entry, mark = found.entry or b"", found.mark
        if len(mark) > VERSION_BYTES:
            mark, self._local_removal = mark[:VERSION_BYTES], mark[VERSION_BYTES:]
        if is_head(entry) or self.context.store.may_be_evicted(
            mark
        ):  # A read would search all owners for the last copy.
            return False
        self.placement, self.best, self.mark, self.is_local = placement, entry, mark, True
        return True

    def begin(self, now: Instant) -> None:
        """Ask a quorum, also after a local read."""
        if self.is_local:
            self.best, self.mark, self.is_local = b"", NO_VERSION, False
        QuorumRead.begin(self, now)

    def removal(self) -> bytes:
        """After a local read, return the local removal. Such a read counts only if a peer knows nothing newer."""
        return self._local_removal if self.is_local else QuorumRead.removal(self)

    def newest(self) -> Version:
        """Return the highest version that the key is known to have had."""
        return max(self.best[:VERSION_BYTES], self.mark)

    def promisers(self) -> list[NodeId]:
        """Return the owners whose promises count."""
        return [owner for owner, copy in self.copies.items() if copy.counts]

    def question(self, _node_id: NodeId, *, wants_record: bool) -> ReadRecord:
        """Ask for a promise too."""
        key = self.request.key
        return ReadRecord(key, self.ballot) if wants_record else ReadVersion(key, self.ballot)

    def unconfirmed(self, _record: bytes | None) -> Outcome:
        """Fail, because a round must not build on the reply of an owner without its ownership lease."""
        return refused(UNCONFIRMED)

    # --- repairs --------------------------------------------------------------------------------------

    def repair_call(self, _now: Instant) -> RepairRecord:
        """Override promises, because this round's own promise would reject the record."""
        return RepairRecord(self.request.key, self.best)

    def repair_owners(self, now: Instant) -> bool:
        """Remember a new plain write that the round spreads. Reads may return it, whatever becomes of the round."""
        version = self.best[:VERSION_BYTES]
        if version <= self._replaced or not QuorumRead.repair_owners(self, now):
            return False
        if self.is_unsettled(version, now) and not self.is_overtaken():
            self.context.history.note_use(self.best)
        return True

    # --- bodies ---------------------------------------------------------------------------------------

    def counts_when_repaired(self, reply: Message | Refusal) -> bool:
        """Do not count an owner that has got only a head."""
        return not (isinstance(reply, Repaired) and reply.lacks_body)

    def give_up(self, now: Instant) -> None:
        """Start again after a pause, if an owner may have fetched the body by then."""
        if self._awaits_body():
            self.wait(now, self.failed(), BODY_PAUSE_S)
        else:
            QuorumRead.give_up(self, now)

    def await_slow_owners(self, overdue_s: float, now: Instant) -> None:
        """Do not wait long for a silent owner, if another one lacks only the body."""
        if self._awaits_body() and now.monotonic_s >= overdue_s:
            self.give_up(now)
        elif self._awaits_body():
            self.wake_at(overdue_s)

    def _awaits_body(self) -> bool:
        return is_head(self.best) and self.waits().has_unready_owner


class Accept(QuorumWrite):
    """Paxos phase 2: a quorum write of the round's proposed record, under its ballot.

    It makes one attempt, because the record depends on what the round has read. Where a plain write would make
    another, it ends with `Failure.CONFLICT`.
    """

    def __init__(
        self,
        context: JobContext,
        request: WriteRequest,
        slot: int,
        deadline_s: float,
        done: Callable[[Any, Outcome, Instant], None] | None = None,
        *,
        record: bytes,
    ) -> None:
        super().__init__(context, request, slot, deadline_s, done)
        self.record = record
        self.awaits_ring = False
        """Whether the cause of a conflict was the ring, and not another round."""
        self._pause_s = BODY_PAUSE_S / 2

    def take_failure(self, owner: NodeId, status: int, reason: str) -> None:
        """Do not give up on an owner that lacks only the body."""
        QuorumWrite.take_failure(self, owner, status, reason)
        if status == Status.NO_BODY and is_head(self.record):
            self.states[owner] = OwnerState.FETCHING

    def take_step(self, step: WriteStep, facts: WriteFacts, now: Instant) -> None:
        """Report a conflict, and set the timer for the owners that are fetching."""
        if step is WriteStep.CONFLICT:
            self.end(self.failed(Failure.CONFLICT, "conflict with a concurrent write"), now)
        elif step is WriteStep.WAIT and self.has_problems and OwnerState.FETCHING in self.states.values():
            self.state = "asking" if self.waiting else "idle"
            self.wake_at(min(self.due_s, now.monotonic_s + self._pause_s))
        else:
            QuorumWrite.take_step(self, step, facts, now)

    def on_unsettled_ring(self, now: Instant, fallback: Outcome | None = None) -> None:
        """Report a conflict, because the owners of the next ring have promised nothing."""
        self.end_attempt()
        self.awaits_ring = True
        detail = "the key's owners are changing" if fallback is None else fallback.detail
        self.end(self.failed(Failure.CONFLICT, detail), now)

    def wake(self, now: Instant) -> None:
        """Ask the owners again that were fetching the body."""
        fetching, key = owners_in(OwnerState.FETCHING, self.states), self.request.key
        if not fetching or self.state == "tail":
            super().wake(now)
        elif now.monotonic_s >= self.deadline_s:
            self.fail(self.failed(Failure.UNKNOWN, f"{self.progress()}; {fetching[0]} is catching up"), now)
        else:
            self.state, self._pause_s = "asking", min(2 * self._pause_s, BODY_PAUSE_MAX_S)
            head = without_change(self.record)  # They have the delta, which may be megabytes.
            for owner in fetching:
                self.states[owner] = OwnerState.ASKED
                if owner == self.context.id:
                    self.store_here(now)
                else:
                    self.ask(owner, call_of(WriteRecord(key, head)), len(key) + len(head), now)
            self.advance(now)


class FastAccept(Accept):
    """The accept of the fast path. This node and any peer that confirms its base value form the prepare quorum.

    Until a peer confirms, this node does not store the record. So nobody has it if all peers refuse.
    """

    def __init__(
        self, read: Prepare, request: WriteRequest, done: Callable[[Any, Outcome, Instant], None], record: bytes
    ) -> None:
        super().__init__(read.context, request, read.slot, read.deadline_s, done, record=record)
        self.is_confirmed = False
        """Whether a peer has stored the record."""
        self._base = read.best[:VERSION_BYTES]
        self._mark = read.mark

    def call(self) -> Call:
        """Return `FastAcceptRecord`."""
        return _WRITE_GUESS, (self.request.key, self.record, self._base, self._mark)

    def facts(self, now: Instant) -> WriteFacts:
        """Say that only this node was read."""
        facts = QuorumWrite.facts(self, now)
        facts.is_fast_path = True
        return facts

    def on_refusal(self, node_id: NodeId, refusal: Refusal, now: Instant) -> None:
        """Despite another ring, keep waiting for the last peer, whose reply tells whether anyone has the record."""
        if self.states[node_id] is OwnerState.DISAGREES:
            self.advance(now)
        else:
            QuorumJob.on_refusal(self, node_id, refusal, now)

    def take(self, node_id: NodeId, reply: Message | Refusal, now: Instant) -> None:
        """Record a reply. An owner that disagrees after the round has ended gets the record too."""
        if isinstance(reply, Refusal) and self._is_disagreement(reply):
            if reply.status == Status.OTHER_RING:
                self.context.note_other_ring(node_id, reply, now)
            self.note(node_id, OwnerState.DISAGREES)
            if self.state == "tail":
                self._insist(now)
        else:
            QuorumWrite.take(self, node_id, reply, now)
            self.is_confirmed = self.is_confirmed or self.states[node_id] is OwnerState.STORED

    def take_step(self, step: WriteStep, facts: WriteFacts, now: Instant) -> None:
        """Resend a confirmed record unconditionally. Until then, keep checking whether the last peer is suspected."""
        if step is WriteStep.INSIST:
            self._insist(now)
            self.advance(now)
        elif step is WriteStep.WAIT and self.has_problems and not self.is_confirmed:
            self.wake_at(min(self.due_s, now.monotonic_s + SLOW_S))
        else:
            Accept.take_step(self, step, facts, now)

    def _is_disagreement(self, refusal: Refusal) -> bool:
        return refusal.status == Status.OTHER_BASE or (refusal.status == Status.OTHER_RING and not self.is_confirmed)

    def _insist(self, now: Instant) -> None:
        for owner in owners_in(OwnerState.DISAGREES, self.states):
            self.states[owner] = OwnerState.ASKED
            self.ask(owner, QuorumWrite.call(self), len(self.request.key) + len(self.record), now)

    def wake(self, now: Instant) -> None:
        """Go on waiting for a peer that is only late. The fast path is closed until it answers."""
        self.context.latencies.note_overdue(self.waiting)
        if self.state != "asking" or now.monotonic_s >= self.deadline_s:
            Accept.wake(self, now)
        elif not self.is_confirmed and all(self.context.routes.is_suspected(owner) for owner in self.waiting):
            self.end(self.failed(Failure.CONFLICT, "the owners have different records"), now)
        else:
            self.advance(now)
