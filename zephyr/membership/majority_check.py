"""Finds out whether this node is outvoted (`zephyr.membership.votes`), by pinging the members while one is silent.

A healthy cluster sends nothing for this. The check runs from any of these moments until enough members have answered:

- a member has missed a ping, has lost its connection, or owes a reply to a request;
- this process has started, or was paused.

It also runs for as long as gossip does not hear a member that is not accounted for. In a large ring, such a member only
starts it once. There, the rounds of all nodes would cost too much, and the many probes soon show a further cut.

The check works in rounds. A round succeeds once the members that have answered since its beginning leave this node not
outvoted. That result holds for `--confirm-max` from the beginning of the round, and the next round begins after half of
that time. The node counts as outvoted whenever the check runs and no result holds. Only the first round after a quiet
time has `GRACE_S`, so that one lost packet makes no request wait.

No timer ends the state, and load does not suspend it: a node that is too busy to read its answers is outvoted.
"""

from math import inf
from typing import Final, NamedTuple

from zephyr.config import Settings
from zephyr.gossip.swim import Swim
from zephyr.membership.accounting import MemberAccounting
from zephyr.membership.majority import SPARE_MEMBERS
from zephyr.membership.progress import RingProgress
from zephyr.membership.votes import Votes, is_outvoted, votes_of, voting_groups
from zephyr.protocol.events import Effect
from zephyr.protocol.model import NO_RING, Instant, NodeId, RingVersion
from zephyr.ring.record import RingRecord

GRACE_S: Final = 0.4
"""A cut is noticed within a probe interval and a probe's timeout, which leaves so much of two seconds."""
SMALL_RING_MAX: Final = 16
RETRY_FIRST_S: Final = 0.1
"""Pause before the second try of a round. It doubles with each try, up to half of `--confirm-max`."""


class Outvoted(NamedTuple):
    """What an outvoted node tells operators."""

    missing: tuple[NodeId, ...]
    """The members of the ring that it cannot account for."""
    since_s: float
    """In monotonic seconds."""

    def __str__(self) -> str:
        """Describe it in one sentence."""
        return (
            f"this node is outvoted, because {', '.join(self.missing)} may be serving beyond a partition: "
            "if they are really down, start them or run zephyr evict --silent"
        )


class MajorityCheck:
    """Runs the rounds of pings, and knows until when this node is certainly not outvoted."""

    def __init__(
        self, settings: Settings, swim: Swim, progress: RingProgress, accounting: MemberAccounting, *, has_etcd: bool
    ) -> None:
        self.until_s = -inf
        """The monotonic second from which this node is outvoted. Infinite while the check does not run."""
        self.succeeded_s = -inf
        """The beginning of the last round that has succeeded."""
        self.is_outvoted = False
        """As of the last `update`."""
        self._own_id = settings.id
        self._has_etcd = has_etcd
        self._valid_s = settings.confirm_max
        self._swim = swim
        self._progress = progress
        self._accounting = accounting
        self._record: RingRecord | None = None
        self._groups: list[Votes] = []
        self._former: Votes = {}
        """The ring before a change that has lost members. Empty without such a change."""
        self._lost: tuple[NodeId, ...] = ()
        self._lost_version = NO_RING
        """The first record that this node has seen with those losses."""
        self._answered_s: dict[NodeId, float] = {}
        """When each member was last asked, if it has answered."""
        self._rings: dict[NodeId, RingVersion] = {}
        self._unproven: set[NodeId] = set()
        self._alarm_s = inf
        """A round that began at this time or later must succeed. Infinite before the first round."""
        self._grace_until_s = -inf
        self._round_s = inf
        """The beginning of the open round; infinite without one."""
        self._tries = 0
        self._try_s = inf
        self._due_s = inf
        self._counted: tuple[object, ...] = ()
        """What the last count of the open round rested on. Empty after a new answer."""
        self._outvoted_s = inf
        self._is_small = True
        self._missing: frozenset[NodeId] = frozenset()
        """The missing members for which the check has been started, under this record."""

    @property
    def outvoted(self) -> Outvoted | None:
        """The state for operators, once gossip too has ceased to hear members. A busy node has short lapses."""
        record = self._record
        if record is None or not self.is_outvoted:
            return None
        missing = self._accounting.missing.intersection((*record.ids, *record.voters))
        return Outvoted(tuple(sorted(missing)), self._outvoted_s) if missing else None

    def deadline(self) -> float:
        """Return the monotonic second at which `update` or `poll` has work."""
        return min(self._due_s, self._try_s)

    # --- what starts the check --------------------------------------------------------------------------

    def on_silence(self, now: Instant) -> None:
        """Check the majority, because some member has failed to answer."""
        if self._record is not None:
            self._alarm_s, self._due_s = now.monotonic_s, -inf

    def on_pause(self) -> None:
        """Trust no earlier answer, because the others may have gone on without this node."""
        self.until_s = self.succeeded_s = self._grace_until_s = -inf
        self._alarm_s = self._round_s = self._try_s = inf

    def on_report(self, node_id: NodeId) -> None:
        """Count a member's new ack.

        Without etcd, a member with a newer ring may have removed this node. Its ack counts once this node has it too.
        """
        report, record = self._progress.report(node_id), self._record
        if record is None or (not self._has_etcd and report.ring_version > record.version):
            return
        self._answered_s[node_id], self._rings[node_id], self._counted = report.asked_s, report.ring_version, ()
        if report.is_unproven:
            self._unproven.add(node_id)
        else:
            self._unproven.discard(node_id)

    # --- rounds -----------------------------------------------------------------------------------------

    def update(self, record: RingRecord | None, now: Instant) -> None:
        """Compute `until_s` from the newest record. Each event calls this, so it costs little in a healthy cluster."""
        if record is None:
            return
        if record is not self._record:
            self._follow(record)
        at_s, missing = now.monotonic_s, self._accounting.missing
        if missing is not self._missing:
            if not self._is_small and not missing <= self._missing:
                self._alarm_s = at_s
            self._missing = missing
        if self._is_running():
            if self.until_s == inf:
                self._grace_until_s = at_s + GRACE_S
            self._run_round(at_s)
        if self._is_running():
            self.until_s = max(self._grace_until_s, self.succeeded_s + self._valid_s)
            next_round_s = self.succeeded_s + self._valid_s / 2 if self._round_s == inf else inf
            self._due_s = min(next_round_s, self.until_s if at_s < self.until_s else inf)
        else:
            self.until_s = self._due_s = self._round_s = self._try_s = inf
        self.is_outvoted = at_s >= self.until_s
        self._outvoted_s = min(self._outvoted_s, at_s) if self.is_outvoted else inf

    def _is_running(self) -> bool:
        return self.succeeded_s < self._alarm_s or (self._is_small and bool(self._missing))

    def _run_round(self, at_s: float) -> None:
        self._alarm_s = min(self._alarm_s, at_s)
        self._count()
        if self._round_s == inf and at_s >= self.succeeded_s + self._valid_s / 2:
            self._round_s = self._try_s = at_s
            self._tries, self._counted = 0, ()
            self._count()

    def _count(self) -> None:
        basis = self._accounting.gone, self._record, self._progress.own.is_unproven
        if self._round_s != inf and basis != self._counted:
            self._counted = basis
            if self.has_enough_answers(self._round_s):
                self.succeeded_s, self._round_s, self._try_s = self._round_s, inf, inf

    def poll(self, now: Instant) -> list[Effect]:
        """Ping members for the open round. The first try asks no more than are likely to be needed.

        Later tries also use TCP for members of which no packet has arrived, because blocked UDP is no partition. A node
        that lags leaves that out, since it would only add to its load.
        """
        if now.monotonic_s < self._try_s:
            return []
        slowness, awaited = self._swim.slowness, self.awaited()
        pause_s = RETRY_FIRST_S * slowness * 2 ** min(self._tries, 16)
        self._try_s, self._tries = now.monotonic_s + min(pause_s, self._valid_s / 2), self._tries + 1
        if self._tries == 1:
            return self._swim.ping_all(now, among=self._first_choice(awaited))
        statuses = self._swim.statuses()
        unheard = [item for item in awaited if statuses[item].heard_s < self._round_s and slowness <= 1]
        return self._swim.ping_all(now, silent=unheard, among=set(awaited).difference(unheard))

    def awaited(self) -> list[NodeId]:
        """Return the live members that have not answered in this round, those that answered last time first."""
        answered_s, own_id = self._answered_s, self._own_id
        members = {item for votes in self._groups for item in votes if self._swim.is_live(item)}
        awaited = [item for item in members if answered_s.get(item, -inf) < self._round_s]
        unaccounted = self._accounting.missing | self._accounting.gone
        # Each node begins after its own id, so that not all ask the same members.
        return sorted(awaited, key=lambda item: (item in unaccounted, item < own_id, item))

    def _first_choice(self, awaited: list[NodeId]) -> set[NodeId]:
        """Return the first of these members that have half of the votes of each group, and a few more."""
        chosen: set[NodeId] = set()
        for votes in self._groups:
            members = [item for item in awaited if item in votes]
            lacking, count = sum(votes.values()) / 2 - votes.get(self._own_id, 0), 0
            while lacking >= 0 and count < len(members):
                lacking, count = lacking - votes[members[count]], count + 1
            chosen.update(members[: count + SPARE_MEMBERS])
        return chosen

    # --- the count --------------------------------------------------------------------------------------

    def has_enough_answers(self, since_s: float) -> bool:
        """Return whether this node is not outvoted, if only the acks to pings since this monotonic second count."""
        answered = {item for item, asked_s in self._answered_s.items() if asked_s >= since_s} | {self._own_id}
        unproven = self._unproven | {self._own_id} if self._progress.own.is_unproven else self._unproven
        present, accounted = answered - unproven, answered | self._accounting.gone
        # With etcd, this node knows the newest record. Without it, the new members may know that they vote now.
        for votes in self._groups[:1] if self._has_etcd else self._groups:
            if is_outvoted(votes, present, votes.keys() - accounted, has_etcd=self._has_etcd):
                return False
        return not self._may_former_ring_serve(present, accounted)

    def _may_former_ring_serve(self, present: set[NodeId], accounted: set[NodeId]) -> bool:
        """Return whether the members that the last change has removed may serve with others that do not know of it."""
        missing = self._former.keys() - accounted
        aware = {item for item in missing if self._rings.get(item, NO_RING) >= self._lost_version}
        if (missing - aware).issubset(self._lost):
            return False
        return is_outvoted(self._former, present | aware, missing - aware, has_etcd=self._has_etcd)

    def _follow(self, record: RingRecord) -> None:
        self._record, self._groups, former = record, voting_groups(record), record.former
        self._is_small, self._missing = len(record.places) <= SMALL_RING_MAX, frozenset()
        lost = () if former is None else former.lost
        if lost != self._lost:
            self._lost, self._lost_version = lost, record.version
        self._former = votes_of(former.places, record) if former is not None and lost else {}
        members = {item for votes in (*self._groups, self._former) for item in votes}
        self._answered_s = {item: at_s for item, at_s in self._answered_s.items() if item in members}
        self._rings = {item: version for item, version in self._rings.items() if item in members}
        self._unproven &= members
        for node_id in members:
            self.on_report(node_id)
