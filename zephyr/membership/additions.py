"""Decides when the members that the policy wants to add get their places.

Nodes that start together join in one change. Before it, the proposer pings all members, and half of the ring must
answer, so that a minority does not add members that the majority has just removed.
"""

from collections.abc import Mapping
from math import inf

from zephyr.config import MEMBERS_MAX
from zephyr.etcd.lease import EtcdMembership
from zephyr.gossip.swim import Swim
from zephyr.membership.liveness import MemberLiveness
from zephyr.membership.policy import Proposal
from zephyr.membership.progress import RingProgress
from zephyr.membership.turns import ANSWER_S, ASK_AGAIN_S, ProposalTurns, wait_factor_for
from zephyr.protocol.events import Effect
from zephyr.protocol.model import Instant, Member, NodeId
from zephyr.ring.record import RingRecord

JOIN_PAUSE_S = 0.3
"""New members are added when no other one has appeared for this long, so that nodes that start together join in one
change. Members that return do not wait, because no others are expected with them."""
JOIN_WAIT_MAX_S = 3.5
"""Limit of the time that a new member waits for others, and until this node has tried to connect to it."""
assert JOIN_PAUSE_S < JOIN_WAIT_MAX_S


class MemberAdditions:
    """Collects newcomers, and runs the ping round before they are added."""

    def __init__(
        self, own_id: NodeId, etcd: EtcdMembership | None, swim: Swim, progress: RingProgress,
        *, liveness: MemberLiveness, turns: ProposalTurns,
    ) -> None:  # fmt: skip
        self._own_id = own_id
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._liveness = liveness
        self._turns = turns
        self._newcomers_s: dict[NodeId, float] = {}
        """Members that should be added -> monotonic second at which they appeared."""
        self._former: frozenset[NodeId] = frozenset()
        """Members that gossip knows and that already had a place in a ring."""
        self._asked_s = -inf
        """Time of the last ping round to all members before an addition."""

    @property
    def is_waiting(self) -> bool:
        """Whether the last poll found members to add."""
        return bool(self._newcomers_s)

    def on_record(self, record: RingRecord) -> None:
        """Remember the members of a new record, which need not wait for others if they return."""
        self._former = self._former.union(record.ids).intersection(self._swim.statuses())

    def poll(
        self,
        record: RingRecord,
        proposals: Mapping[NodeId, Proposal],
        present: Mapping[NodeId, Member],
        connected: Mapping[NodeId, bool],
        now: Instant,
    ) -> tuple[list[Member], list[Effect]]:
        """Return the members to add now, and the ping round to send before an addition.

        New members wait while others are about to appear, and while this node tries to connect to them. An owner that
        nobody can reach would take the quorum from its keys.
        """
        newcomers = [item for item, proposal in proposals.items() if proposal == "add" and item in present]
        newcomers = newcomers[: MEMBERS_MAX - len(record.places)]
        self._newcomers_s = {item: self._newcomers_s.get(item, now.monotonic_s) for item in newcomers}
        if not newcomers:
            self._asked_s = -inf
            return [], []
        first_s, last_s = min(self._newcomers_s.values()), max(self._newcomers_s.values())
        scale = wait_factor_for(len(record.places))
        pause_s = 0.0 if self._former.issuperset(newcomers) else JOIN_PAUSE_S * scale
        wait_s = JOIN_WAIT_MAX_S * scale
        is_complete = all(item in connected for item in newcomers)
        is_complete = is_complete and not (pause_s and self._is_any_arriving(record, now.monotonic_s - wait_s))
        due_s = min(first_s + wait_s, last_s + pause_s if is_complete else inf)
        # The longer wait of a large ring must not mean more ping rounds, or more members that send them.
        if self._turns.stands_by(record.ids, first_s + wait_s - JOIN_WAIT_MAX_S, now):
            return [], []
        if self._turns.wait_until(due_s - JOIN_WAIT_MAX_S, now):
            return [], []
        effects: list[Effect] = []
        if not self._turns.wait_until(self._asked_s + ASK_AGAIN_S, now):
            self._asked_s = now.monotonic_s
            effects = self._progress.ask_now(now)
        if self._turns.wait_until(due_s, now):
            return [], effects
        if self._liveness.has_half_answered(record, self._asked_s) and not self._may_be_over(record, now):
            return [present[item] for item in newcomers], effects
        self._turns.schedule_ack_check(self._asked_s, now)
        return [], effects

    def _may_be_over(self, record: RingRecord, now: Instant) -> bool:
        """Return whether acks that are still in flight may end the copying. An addition would begin it again."""
        progress, asked_s = self._progress, self._asked_s
        if record.step != "copy" or progress.own.is_copying:
            return False
        others = {*record.ids, *record.holder_ids} - {self._own_id}
        awaited = [progress.report(item) for item in progress.lagging(others, record.version, must_have_copied=True)]
        is_open = bool(awaited) and all(report.asked_s < asked_s for report in awaited)
        return is_open and self._turns.wait_until(asked_s + ANSWER_S, now)

    def _is_any_arriving(self, record: RingRecord, since_s: float) -> bool:
        """Return whether a further node is about to join: only etcd knows it, or gossip has met it since that time."""
        statuses = self._swim.statuses()
        arriving = [item for item, status in statuses.items() if status.is_live and status.generation_since_s > since_s]
        arriving += [] if self._etcd is None else [item for item in self._etcd.registrations if item not in statuses]
        return any(record.place(item) is None and item not in self._newcomers_s for item in arriving)
