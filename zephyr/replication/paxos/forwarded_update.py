"""The coordinator's side of a forward: it ends with the owner's reply, or with a takeover.

the forward is when                                                   the update waits for
open           it has been sent                                       the owner
overdue        the owner is silent                                    the owner or the takeover, whichever decides
lost           the owner is gone, or cannot tell the outcome itself   the takeover. Undecided, it ends as unknown
closed         its fate is known. A reply to it is now ignored        nothing, or its next forward
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from zephyr.protocol.model import NO_RING, Instant, NodeId, Outcome, RingVersion, UpdateRequest
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import JobContext, QuorumJob, refused
from zephyr.replication.paxos import bypass
from zephyr.replication.paxos.forward_ids import ForwardIds
from zephyr.replication.paxos.queue import QueuedUpdate
from zephyr.replication.paxos.takeover import Takeover
from zephyr.replication.paxos.witness import Witness

REFUSED_FORWARDS_MAX: Final = 2
"""After the witnesses have refused so many forwards that nobody has fenced, the update goes without an id."""


class ForwardContext:
    """What all forwards of one coordinator share."""

    def __init__(self, node_id: NodeId, witness: Witness) -> None:
        self.ids = ForwardIds(node_id)
        self.witness = witness
        self.takeovers: Counter[str] = Counter()
        """The number of takeovers, by their result."""


class ForwardedUpdate(QueuedUpdate):
    """The part of an update that follows its forwards.

    Only the coordinator does that. An owner that delegates a forward to a later owner keeps no state for it.
    """

    def __init__(
        self,
        context: JobContext,
        request: UpdateRequest,
        slot: int,
        deadline_s: float,
        done: Callable[[Any, Outcome, Instant], None] | None,
        *,
        forwards: ForwardContext,
        forwarded_by_ring: RingVersion,
    ) -> None:
        super().__init__(context, request, slot, deadline_s, done)
        self.forwarded_by_ring = forwarded_by_ring
        """The ring by which a peer chose this node. Only a newer ring sends the update elsewhere."""
        self.passed_over: tuple[NodeId, ...] = ()
        """Owners that have declined the update, or are known to be silent."""
        self._forwards = forwards
        self._takeover: Takeover | None = None
        """The takeover of the current forward, also if it has ended undecided."""
        self.lost: Outcome | None = None
        """The outcome of an undecided takeover, once the owner can no longer reply."""
        self._refused_forwards = 0

    def open_forward(self, owner: NodeId, now: Instant) -> None:
        """Give the forward to an owner its witnesses and its id, if it could be taken over."""
        if self.forwarded_by_ring == NO_RING and self._refused_forwards < REFUSED_FORWARDS_MAX:
            self.witnesses = bypass.witnesses_of(self, owner)
            self.forward_id = self._forwards.ids.next(now) if self.witnesses else b""

    def repeat_forward(self, refusal: Outcome, now: Instant) -> None:
        """Make a new forward, because the owner is sure that no witness has accepted this one."""
        if self._takeover is None:
            self._refused_forwards += 1
        self.close_forward(now)
        if self.forwarded_by_ring == NO_RING and now.monotonic_s < self.deadline_s:
            self.start(now)
        else:
            self.end(refusal, now)

    def on_refusal(self, node_id: NodeId, refusal: Refusal, now: Instant) -> None:
        """Close a forward that the owner has refused for its ring, before the wait for that ring."""
        if refusal.status == Status.OTHER_RING:
            self.close_forward(now)
        QuorumJob.on_refusal(self, node_id, refusal, now)

    def on_silent(self, node_id: NodeId, now: Instant) -> None:
        """Take the update from a silent owner, if new updates bypass that owner too."""
        if self._may_take_over(now) and bypass.is_worth_a_takeover(self, node_id, now) and self.try_leaving(node_id):
            self._take_over(node_id, now)

    def _may_take_over(self, now: Instant) -> bool:
        is_own_forward = bool(self.forward_id) and self.forwarded_by_ring == NO_RING
        is_open = self._takeover is None and now.monotonic_s < self.deadline_s
        return is_own_forward and is_open

    def _take_over(self, owner: NodeId, now: Instant) -> None:
        self._takeover = Takeover(self, owner, self._forwards.witness, self._on_taken_over)
        self._takeover.start(now)

    def lose_forward(self, owner: NodeId, unknown: Outcome, now: Instant) -> None:
        """Handle that the owner will never tell the outcome. The witnesses may still know it."""
        self.stop_waiting()
        self.state = "idle"
        self.lost = unknown
        self.wake_at(self.deadline_s)
        if self._takeover is not None and self._takeover.outcome is not None and self._takeover.reply is None:
            self._takeover = None  # They may know more by now.
        if self._may_take_over(now):
            self._take_over(owner, now)
        elif self._takeover is None or self._takeover.outcome is not None:
            self.end(unknown, now)

    def _on_taken_over(self, takeover: Takeover, _outcome: Outcome, now: Instant) -> None:
        takeover.done = None  # The callback would form a cycle.
        self._forwards.takeovers[takeover.phase] += 1
        if takeover is not self._takeover:
            return
        if takeover.reply is not None:
            self.stop_waiting()
            self.take(takeover.proposer, takeover.reply, now)
            self.advance(now)
        elif takeover.phase == "withdrawn":
            if self.lost is not None:
                self.passed_over += (takeover.proposer,)
            self.close_forward(now)
            self.wait(now, refused(f"{takeover.proposer} did not answer, and no time was left for another owner"), 0.0)
            self.start(now)
        elif self.lost is not None:
            self.end(self.lost, now)

    def close_forward(self, now: Instant) -> None:
        """Forget this coordinator's forward, whose fate is known."""
        if self.forwarded_by_ring == NO_RING:
            self.forward_id = b""
            self.lost = None
            self._drop_takeover(now)

    def _drop_takeover(self, now: Instant) -> None:
        takeover, self._takeover = self._takeover, None
        if takeover is not None and takeover.outcome is None:
            if self.forward_id:
                takeover.give_up(now)
            else:
                takeover.abandon(now)

    def retire(self, now: Instant) -> None:
        """End the takeover too."""
        self._drop_takeover(now)
        QuorumJob.retire(self, now)
