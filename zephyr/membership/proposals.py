"""Decides which change of the ring record this member proposes, and when.

The policy (`zephyr.membership.policy`) says for each member whether it should be added or removed. The `RingProposer`
combines these changes into the next record. Each of its parts, which are modules of this package, has its own waits:

    founding    the first ring, and the takeover of a deserted one
    additions   the members to add
    removals    the members to remove
    turns       which member proposes first

**Steps.** A change of the ring has several steps (`zephyr.ring.record`). The proposer ends a step when all members have
reached it. They report their ring, and whether they still have to copy data, in each gossip ack. A new owner that dies
during a change is removed before the change goes on. An outvoted member ends no step, because that changes the voters.

**Absences.** While members restart, the only change is the end of their absence (`zephyr.membership.absences`).

**Lost record.** If etcd has lost the record or has an older one, it was wiped, or restored from a backup. A member that
hears half of the ring then writes the record again.
"""

import random
from collections.abc import Mapping
from functools import partial
from math import inf

from msgspec.structs import replace

from zephyr.config import Settings
from zephyr.etcd.lease import EtcdMembership
from zephyr.gossip.swim import Swim
from zephyr.membership.absences import AbsenceTracker
from zephyr.membership.additions import MemberAdditions
from zephyr.membership.admin_commands import PendingAdminCommands
from zephyr.membership.founding import RingFounder
from zephyr.membership.liveness import MemberLiveness
from zephyr.membership.machines import new_place
from zephyr.membership.majority_check import MajorityCheck
from zephyr.membership.policy import Proposal
from zephyr.membership.progress import RingProgress
from zephyr.membership.removals import MemberRemovals
from zephyr.membership.replication_config import agreed_config
from zephyr.membership.turns import ProposalTurns
from zephyr.protocol.events import Effect
from zephyr.protocol.model import NO_RING, Instant, Member, NodeId
from zephyr.ring.record import Place, ReplicationConfig, RingRecord
from zephyr.version_10 import partitions

STEP_ASK_S = 0.25
"""Interval at which the first member in turn asks all members which step they have reached. Each further member asks
more rarely."""
SWITCH_MAX_S = 30.0
"""Limit of the wait for a live member that does not learn of a step. The change then goes on, because the other members
refuse the requests of such a member. The last member to leave does not wait at all: it would exit before it could give
up its place, and the next nodes would have to take the ring over."""


class RingProposer:
    """Combines the wanted changes into the next ring record, and waits for this node's turn to propose it.

    The caller passes in the changes that the policy wants, and publishes the record that `poll` returns.
    """

    def __init__(
        self, settings: Settings, etcd: EtcdMembership | None, swim: Swim, progress: RingProgress, rng: random.Random,
        *, absences: AbsenceTracker, majority: MajorityCheck,
    ) -> None:  # fmt: skip
        self._own_id = settings.id
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._absences = absences
        self._majority = majority
        self._liveness = liveness = MemberLiveness(settings.id, swim)
        self._turns = turns = ProposalTurns(settings.id, liveness, self._is_initiator)
        self._founder = RingFounder(
            settings, etcd, swim, progress, rng, liveness=liveness, turns=turns, majority=majority
        )
        self._additions = MemberAdditions(settings.id, etcd, swim, progress, liveness=liveness, turns=turns)
        self._removals = MemberRemovals(settings, swim, progress, liveness=liveness, turns=turns, majority=majority)
        self._base = b""
        """Version of the record that all waits belong to."""
        self._step_since_s = -inf
        """Time at which this node learned of the step."""
        self.admin_commands = PendingAdminCommands(settings, etcd, swim, progress, majority)
        """Pending drains and flushes. Call `hurry` after adding one."""
        self.is_retired = False
        """Whether this node saves its data. It proposes nothing then, because a new ring would outdate its file."""

    @property
    def saved(self) -> RingRecord | None:
        """The record that this node proposes in place of a new cluster's."""
        return self._founder.saved

    @property
    def expects_others(self) -> bool:
        """Whether it has none, but a state file that shows other members."""
        return self._founder.expects_others

    @property
    def awaits_seeds(self) -> bool:
        """Whether this node would found a cluster without etcd, and too few of its seeds answer."""
        return self._founder.awaits_seeds

    @property
    def has_evictions(self) -> bool:
        """Whether an operator wants to remove any member."""
        return bool(self._removals.evictions)

    def on_state_file(self, full_stop: RingRecord | None, *, expects_others: bool) -> None:
        """Take note of the stop that this node's state file is from, which decides the first ring."""
        self._founder.on_state_file(full_stop, expects_others=expects_others)

    def on_kept_ring(self, record: RingRecord) -> None:
        """Take note of the record that the state folder has kept, which then is the first ring."""
        self._founder.on_kept_ring(record)

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` may have something to propose."""
        return self._turns.due_s

    def is_ordered(self, node_id: NodeId) -> bool:
        """Return whether an operator wants to remove this member."""
        return node_id in self._removals.evictions

    def may_take_over_now(self, record: RingRecord) -> bool:
        """Return whether an eviction would make this node replace the ring, because no member of it is left."""
        return self._founder.may_take_over_now(record)

    def rest(self) -> None:
        """Propose nothing, because this node cannot reach etcd, or must wait."""
        self._turns.clear_deadline()
        self._turns.withdraw()
        self._progress.unwatch("step")
        self._progress.unwatch("founding")
        self._progress.unwatch("absence")

    def request_removal(self, node_id: NodeId, *, is_down: bool = False) -> None:
        """Remove a member whatever the membership sources say. A member that is running joins again."""
        self._removals.evict(node_id, is_down=is_down)
        self.hurry()

    def hurry(self) -> None:
        """Make the next `poll` due at once."""
        self._turns.wake_at(-inf)

    def retire(self) -> None:
        """Note that this node begins to save. The ring of a full stop has waited for that, so look at it at once."""
        self.is_retired = True
        self.hurry()

    def poll(
        self,
        record: RingRecord | None,
        proposals: Mapping[NodeId, Proposal],
        present: Mapping[NodeId, Member],
        connected: Mapping[NodeId, bool],
        now: Instant,
        *,
        is_asking: bool,
        upgraded: RingRecord | None = None,
    ) -> tuple[RingRecord | None, list[Effect]]:
        """Return the next record to propose, or None, and the messages to send.

        - `record` is the newest record that this node knows.
        - `proposals` has the policy's proposal for each member.
        - `present` has the members that may be in a ring, this one included. They are registered and heard.
        - `connected` has the members to which this node has tried to connect.
        - `is_asking` is true while a peer has not yet answered which record it knows.
        - `upgraded` is the next record if this node finishes an upgrade.
        """
        self._turns.clear_deadline()
        if record is None or not record.places:
            self._progress.unwatch("step")
            return self._founder.make_first_ring(record, present, now, is_asking=is_asking), []
        self._founder.cancel_first_ring()
        self._start_from(record, now)
        self._forget_copying(record, now)
        amended = upgraded or self.admin_commands.next_record(record, now)
        if amended is not None and self._turns.try_take((), now):  # No other member has this admin command.
            return amended, []
        if record.place(self._own_id) is None:
            return self._founder.take_over(record, present, now, is_ordered=bool(self._removals.evictions)), []
        self._founder.cancel_takeover()
        hears_half = self._liveness.hears_half(record) and not self._majority.is_outvoted
        if record.absence is not None:
            return self._during_absence(record, now, hears_half=hears_half or record.absence.is_full_stop), []
        is_over = record.step != "settled" and not self._majority.is_outvoted and self._is_step_over(record, now)
        if is_over and self._turns.try_take(record.ids, now):
            return record.advance(self._own_id), []
        if record.step == "switch":  # This step ends soon, and other changes wait for it.
            return None, []
        removed, lost, effects = self._removals.poll(record, proposals, now)
        is_open = hears_half and not _has_sole_copies(record)
        changed = _changed_places(record, present) if is_open else []
        joined, pings = self._additions.poll(record, proposals, present, connected, now) if is_open else ([], [])
        effects += pings
        config = agreed_config(record, self._etcd, present) if is_open else record.config
        is_lost = hears_half and self._has_etcd_lost(record)
        if not (removed or lost or joined or changed or config != record.config or is_lost):
            if not (self._removals.is_waiting or self._additions.is_waiting or is_over):
                self._turns.withdraw()
            return None, effects
        if not self._turns.try_take(record.ids, now):
            return None, effects
        why = _reasons(record, [*removed, *lost], joined, [place.id for place in changed], config)
        above = self._number_in_etcd
        put = [*changed, *map(new_place, joined)]
        following = record.next(self._own_id, why, put=put, remove=removed, lost=lost, config=config, above=above)
        return following, effects

    def _start_from(self, record: RingRecord, now: Instant) -> None:
        """Forget the times that belong to an earlier record."""
        if record.version != self._base:
            self._base = record.version
            self._step_since_s = now.monotonic_s
            self._progress.unwatch("step")
            self._turns.reset()
            self._removals.on_record(record)
            self._additions.on_record(record)

    def _forget_copying(self, record: RingRecord, now: Instant) -> None:
        """After a change, ping the members that last reported copying, once. The next probe may be minutes away."""
        if record.step == "settled":
            self._progress.watch("settled", record.version, inf, inf, now, awaited=partial(self._still_copying, record))

    def _still_copying(self, record: RingRecord) -> list[NodeId]:
        if self._progress.own.ring_version == NO_RING:  # A node that starts asks them anyway, to become ready.
            return []
        return [item for item in record.ids if self._swim.is_live(item) and not self._progress.has_copied(item)]

    @property
    def _number_in_etcd(self) -> int:
        return self._etcd.record.number if self._etcd is not None and self._etcd.record is not None else 0

    def _has_etcd_lost(self, record: RingRecord) -> bool:
        return self._etcd is not None and self._etcd.ring_version < record.version

    def _during_absence(self, record: RingRecord, now: Instant, *, hears_half: bool) -> RingRecord | None:
        """End the absence when it is time, and restore a record that etcd has lost."""
        absences, own, away = self._absences, self._own_id, sorted(self._absences.away)
        is_overdue = not self._turns.wait_until(absences.until_s, now)
        has_ended = (is_overdue and absences.may_expire) or absences.is_cut_short
        is_over = (has_ended and not self._majority.is_outvoted) or self.has_evictions
        is_over = is_over or absences.are_all_back(record, now, pause_factor=self._turns.pause_factor(record))
        is_lost = self._has_etcd_lost(record)
        if not ((hears_half or is_overdue) if is_lost else is_over):
            self._turns.withdraw()
            if not away:
                self._turns.schedule_ack_check(self._progress.asked_s, now)
            return None
        if not self._turns.try_take([item for item in record.ids if item not in away], now):
            return None
        if is_over and away:
            return record.next(
                own, f"{', '.join(away)} removed while restarting", lost=away, above=self._number_in_etcd
            )
        if is_lost:
            return record.next(own, "etcd had lost this record", above=self._number_in_etcd)
        return record.with_absence(own, "every member is back", None)

    def _is_step_over(self, record: RingRecord, now: Instant) -> bool:
        """Return whether all members have completed a step of the change. If not, keep asking them."""
        progress, own = self._progress, self._own_id
        former = record.former.places if record.former is not None else ()
        lost = record.former.lost if record.former is not None else ()
        is_copy = record.step == "copy"
        # A member that was lost and has joined again copies its data like any other.
        others = sorted(({place.id for place in former}.difference(lost) | {*record.ids}) - {own})
        awaited = partial(progress.lagging, others, record.version, must_have_copied=is_copy)
        waits = progress.own.ring_version != record.version or (is_copy and progress.own.is_copying) or bool(awaited())
        # The step does not wait for the dead. But a dead new owner is removed first, and never read.
        waits |= is_copy and not all(self._swim.is_live(item) for item in record.ids if item != own)
        limit_s = 0.0 if self._removals.is_last_to_leave(record) else SWITCH_MAX_S
        if not waits or (not is_copy and not self._turns.wait_until(self._step_since_s + limit_s, now)):
            progress.unwatch("step")
            return True
        if self._turns.stands_by(record.ids, self._step_since_s, now):
            return False
        pause_s = STEP_ASK_S * self._turns.pause_factor(record)
        progress.watch("step", record.version, pause_s, pause_s, now, awaited=awaited)
        self._turns.schedule_ack_check(
            progress.asked_s if self._turns.wait_until(progress.deadline(), now) else now.monotonic_s, now
        )
        return False

    def _is_initiator(self) -> bool:
        return bool(self._removals.evictions or self.admin_commands or self._swim.member.state == "leaving")


def _changed_places(record: RingRecord, present: Mapping[NodeId, Member]) -> list[Place]:
    """Return new places for the members with a changed weight, zone or machine."""
    pairs = [(place, new_place(present[place.id])) for place in record.places if place.id in present]
    if partitions.applies_to(record):
        pairs = [(place, replace(new, supervised=place.supervised)) for place, new in pairs]
    wanted = [(place, replace(new, since=place.since, founder=place.founder)) for place, new in pairs]
    return [new for place, new in wanted if new != place]


def _has_sole_copies(record: RingRecord) -> bool:
    """Return whether all former owners of a key may be lost during this change.

    The new owners then have the only copies of what was written since. If further members took their place before the
    change is over, nobody would copy that data from them.
    """
    if record.former is None:
        return False
    places, config, lost = record.former
    return sum(place.id in lost for place in places) >= min(config.replicas, len(places))


def _reasons(
    record: RingRecord, gone: list[NodeId], joined: list[Member], changed: list[NodeId], after: ReplicationConfig
) -> str:
    """Describe the changes in one sentence for operators."""
    removed = [item for item in gone if record.place(item) is not None]
    ended = [item for item in gone if record.place(item) is None]
    parts = [f"{', '.join(removed)} removed"] if removed else []
    parts += [f"{', '.join(ended)} ended before its data was copied"] if ended else []
    parts += [f"{', '.join(member.id for member in joined)} joined"] if joined else []
    parts += [f"weight, zone or machine of {', '.join(changed)} changed"] if changed else []
    parts += [f"{after.replicas} replicas, {after.virtual_nodes} virtual nodes"] if record.config != after else []
    return "; ".join(parts) or "etcd had lost this record"
