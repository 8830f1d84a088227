"""Takeover: a coordinator asks the witnesses what has become of a forward whose proposer is silent or gone.

    the witnesses                                      the update          and the takeover
    have all fenced it                                 has had no effect   ends as `withdrawn`: it is forwarded again
    are a write quorum of votes for one ballot         was applied         ends as `chosen`, with the reply
    have any other receipt                             may be applied      is `confirming` the highest ballot
    have none, and one is silent or has forgotten      may be applied      waits, or ends as `no-testimony`

A *confirmation* is an update that names a ballot. It succeeds if Paxos has chosen a descendant of that record.
Until the takeover has ended, and after an undecided one, the proposer's own reply still counts.
`zephyr.replication.paxos.transitions` has the states.
"""

from collections.abc import Callable
from typing import Any

from zephyr.protocol.model import NO_RING, Instant, NodeId, Outcome, ReadRequest, UpdateRequest
from zephyr.protocol.operations.message import Message
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.operations.updates import Fence, FenceReply, UpdateOutcome
from zephyr.replication.jobs import QuorumJob
from zephyr.replication.paxos.forward_ids import ID_BYTES
from zephyr.replication.paxos.queue import QueuedUpdate
from zephyr.replication.paxos.transitions import TAKEOVER_TRANSITIONS, TakeoverName
from zephyr.replication.paxos.witness import Witness
from zephyr.updates.codec import unpack_outcome


class Takeover(QuorumJob[ReadRequest]):
    """Decides one forward. Its `phase` and `reply` are the result, and not its outcome."""

    def __init__(
        self, update: QueuedUpdate, proposer: NodeId, witness: Witness, done: Callable[[Any, Outcome, Instant], None]
    ) -> None:
        super().__init__(update.context, ReadRequest(update.request.key), update.slot, update.deadline_s, done)
        self.placement = update.placement
        self.proposer = proposer
        self.phase: TakeoverName = "fencing"
        self.reply: UpdateOutcome | None = None
        """What the proposer would have replied, once that is certain."""
        self._update = update
        self._witness = witness
        self._fence_replies: dict[NodeId, FenceReply] = {}
        self._latest: FenceReply | None = None
        """The receipt with the highest ballot."""

    def start(self, now: Instant) -> None:
        """Send the fence to all witnesses, whatever the ring is by now."""
        fence = Fence(self._update.forward_id)
        for witness in self._update.witnesses:
            if witness == self.context.id:
                self.take(witness, self._witness.serve_fence(fence, NO_RING, now), now)
            else:
                self.ask(witness, call_of(fence), ID_BYTES, now)
        self.wake_at(self.deadline_s)
        self.advance(now)

    def take(self, node_id: NodeId, reply: Message | Refusal, _now: Instant) -> None:
        """Keep what a witness says."""
        if isinstance(reply, FenceReply):
            self._fence_replies[node_id] = reply
            if reply.ballot > (b"" if self._latest is None else self._latest.ballot):
                self._latest = reply

    def on_refusal(self, _node_id: NodeId, _refusal: Refusal, now: Instant) -> None:
        """Go on without that witness."""
        self.advance(now)

    def on_silent(self, _node_id: NodeId, now: Instant) -> None:
        """Go on without that witness, if another has a receipt."""
        self.advance(now)

    def advance(self, now: Instant) -> None:
        """Decide as the table says, or wait for more witnesses."""
        latest, silence = self._latest, self.context.silence
        if latest is None:
            fenced = [fence_reply for fence_reply in self._fence_replies.values() if fence_reply.is_fenced]
            if not self.waiting:
                self._finish("withdrawn" if len(fenced) == len(self._update.witnesses) else "no-testimony", now)
        elif not latest.reply:
            self._finish("long-reply", now)
        elif self._is_quorum(voters := self._voters(latest)):
            self._succeed("chosen", Outcome(version=latest.ballot, answered=self.placement.count(voters)), now)
        elif self.context.peers.are_silent(self.waiting):
            self._confirm(latest, now)
        else:
            silence.watch(self.waiting, now.monotonic_s, now)

    def _voters(self, latest: FenceReply) -> list[NodeId]:
        return [
            witness
            for witness, fence_reply in self._fence_replies.items()
            if fence_reply.ballot == latest.ballot and fence_reply.voted_by == self.placement.version
        ]

    def _is_quorum(self, voters: list[NodeId]) -> bool:
        placement, quorum = self.placement, self._update.request.quorum
        has_second = not placement.second or placement.count_second(voters) >= placement.second_need(quorum)
        return has_second and placement.count(voters) >= placement.write_need(quorum)

    def _confirm(self, latest: FenceReply, now: Instant) -> None:
        self._move_to("confirming")
        self.stop_waiting()
        self.state = "idle"
        quorum = self._update.request.quorum
        request = UpdateRequest(self.request.key, "confirm", quorum=quorum, sent_version=latest.ballot)
        self._update.run_beside(request, self.proposer, self._on_confirmed, now)

    def _on_confirmed(self, confirmation: QueuedUpdate, outcome: Outcome, now: Instant) -> None:
        confirmation.done = None  # The callback would form a cycle.
        if self.outcome is not None:
            return
        if outcome.failure is None:
            self._succeed("confirmed", outcome, now)
        else:
            self._finish("unconfirmed", now)

    def _succeed(self, phase: TakeoverName, write: Outcome, now: Instant) -> None:
        """Complete the receipt's reply. A confirmation may have stored the same value under a new version."""
        assert self._latest is not None
        reply = self.reply = unpack_outcome(self._latest.reply)
        if reply is not None:
            reply.answered = write.answered
            reply.asked = len(self.placement.writers)
            if reply.version == self._latest.ballot:
                reply.version = write.version
        self._finish(phase, now)

    def wake(self, now: Instant) -> None:
        """End at the deadline."""
        self.give_up(now)

    def give_up(self, now: Instant) -> None:
        """End undecided."""
        self._finish("no-testimony" if self.phase == "fencing" else "unconfirmed", now)

    def abandon(self, now: Instant) -> None:
        """End, because the proposer has replied after all."""
        self._finish("answered", now)

    def _finish(self, phase: TakeoverName, now: Instant) -> None:
        self._move_to(phase)
        self.stop_waiting()
        self.end(Outcome(), now)

    def _move_to(self, phase: TakeoverName) -> None:
        assert phase in TAKEOVER_TRANSITIONS[self.phase], f"a takeover that is {self.phase} cannot be {phase}"
        self.phase = phase
