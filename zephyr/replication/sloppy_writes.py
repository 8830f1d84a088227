"""Sloppy quorums, as in Dynamo: a live non-owner may act as the fallback for an owner that has missed a write.

The fallback keeps the record as a hint (`zephyr.replication.repair.hints`), and that counts as the owner's
acknowledgement. Unlike in Dynamo, only a write that asks for it is sloppy, and reads never ask a fallback.
"""

from typing import Final

from zephyr.protocol.model import Failure, Instant, NodeId, WriteRequest
from zephyr.protocol.operations.message import Message
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.single_keys import KeepHint
from zephyr.replication.jobs import FAILURES
from zephyr.replication.paxos.dispatch import UpdateDispatcher
from zephyr.replication.placement import ReplicaPlacement
from zephyr.replication.plain_writes import PlainWrite
from zephyr.replication.write_states import OwnerState, States, WriteFacts, WriteStep

_BY_QUORUMS: Final = (WriteStep.DONE, WriteStep.WAIT, WriteStep.AWAIT_RING, WriteStep.FAIL)
"""The steps that follow from counting acknowledgements. Only these steps rely on fallbacks."""


class SloppyWrite(PlainWrite):
    """A plain write whose quorum may include fallbacks."""

    def __init__(self, updates: UpdateDispatcher, request: WriteRequest, slot: int, deadline_s: float) -> None:
        super().__init__(updates, request, slot, deadline_s)
        self._candidates: list[NodeId] | None = None
        """The fallbacks that this attempt has not chosen yet, in order of preference. None until one is needed."""
        self._chosen: dict[NodeId, NodeId] = {}
        """Fallback that has not answered -> its owner."""

    def fallback_count(self, placement: ReplicaPlacement) -> int:
        """Count the live nodes that are no owners."""
        return len(self.context.routes.fallbacks(placement.owners, 0))

    def take_failure(self, owner: NodeId, status: int, reason: str) -> None:
        """Choose a fallback for an owner that has missed the write."""
        PlainWrite.take_failure(self, owner, status, reason)
        if self.states[owner] is OwnerState.MISSED:
            self._choose_fallback(owner)

    def _choose_fallback(self, owner: NodeId) -> None:
        if self._candidates is None:
            self._candidates = self.context.routes.fallbacks(self.placement.writers, self.slot)
        self.states[owner] = OwnerState.FALLBACK_ASKED if self._candidates else OwnerState.MISSED
        if self._candidates:
            self._chosen[self._candidates.pop(0)] = owner

    def take_step(self, step: WriteStep, facts: WriteFacts, now: Instant) -> None:
        """Call the fallbacks that were chosen since the last step."""
        if step in _BY_QUORUMS:
            for fallback, owner in self._chosen.items():
                if fallback not in self.waiting:
                    self.ask_alone(fallback, KeepHint(owner, self.request.key, self.record), now)
        PlainWrite.take_step(self, step, facts, now)

    def take(self, node_id: NodeId, reply: Message | Refusal, now: Instant) -> None:
        """Record the reply of a fallback as the state of its owner."""
        owner = self._chosen.pop(node_id, None)
        if owner is None:
            PlainWrite.take(self, node_id, reply, now)
        elif isinstance(reply, Refusal):
            self.reason = reply.describe(node_id)
            if FAILURES.get(reply.status) is Failure.UNKNOWN:
                self.stray_copies |= {owner}
            self._choose_fallback(owner)
        else:
            self.states[owner] = OwnerState.FALLBACK_STORED

    def end_attempt(self) -> None:
        """Count the owner of a silent fallback as one that may get the record."""
        self.stray_copies |= {owner for fallback, owner in self._chosen.items() if fallback in self.waiting}
        PlainWrite.end_attempt(self)

    def reset(self, states: States) -> None:
        """Forget the fallbacks too."""
        PlainWrite.reset(self, states)
        self._candidates, self._chosen = None, {}
