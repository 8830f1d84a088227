"""Decides which change of the ring record this member proposes, and when.

The policy (`zephyr.membership.policy`) says for each member whether it should be added or removed. The `RingProposer`
combines these changes into the next record.

**Turns.** There is no elected leader: any member may propose a record. The one with the lowest id goes first, and each
further member a little later. Two proposals do no harm, because etcd's compare-and-swap accepts one and refuses the
other. Without etcd, a member uses its own proposal at once, and sends it to its peers. In a large ring, most members
share the last turn. They send no pings before that turn, because the change is usually over by then.

**Ping rounds.** Before a silent member is removed, the proposer pings all members once more, the silent one included.
The silent member keeps its place if it answers. If the policy requires half of the ring, half of its members must have
answered this very round. Otherwise, the proposer may be the one that is cut off. The same round comes before members
are added, so that a minority does not add members that the majority has just removed.

**Steps.** A change of the ring has several steps (`zephyr.ring.record`). The proposer ends a step when all members have
reached it. They report their ring, and whether they still have to copy data, in each gossip ack. A new owner that dies
during a change is removed before the change goes on.

**Absences.** While members restart, the only change is the end of their absence (`zephyr.membership.absences`).

**Whole rings.** Three rules are not in the policy's table:

- *First ring.* If no member knows a record, the present nodes make the first ring after `FIRST_RING_WAIT_S`. They also
  do so when every member has left the ring. A node whose state file has the record of a full stop proposes that one.
  With any other file, it waits for the grace time, because a new cluster would invalidate the state files of the other
  members.
- *Takeover.* If no member of the ring is registered or heard for `absent_max_s`, all nodes were replaced. The present
  nodes then take over. A drained node waits for the end of a full stop, which may last longer than any grace time.
- *Lost record.* If etcd has lost the record or has an older one, it was wiped, or restored from a backup. A member that
  hears half of the ring then writes the record again.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from functools import partial
from math import inf

from msgspec.structs import replace

from zephyr.config import MEMBERS_MAX, Settings
from zephyr.etcd.lease import EtcdMembership, absent_max_s
from zephyr.gossip.swim import Swim
from zephyr.membership.absences import AbsenceTracker
from zephyr.membership.admin_commands import PendingAdminCommands
from zephyr.membership.policy import Proposal
from zephyr.membership.progress import RingProgress
from zephyr.membership.replication_config import agreed_config
from zephyr.protocol.events import Effect
from zephyr.protocol.identity import CLUSTER_ID_BYTES
from zephyr.protocol.model import NO_RING, Instant, Member, NodeId
from zephyr.ring.record import Place, ReplicationConfig, RingRecord, first_record

FIRST_RING_WAIT_S = 2.0
"""Time that the nodes of a new cluster have to appear before the first ring is made."""
SAVED_RING_WAIT_S = 1.5
"""The same for a node that has saved a ring. That node must propose before nodes without a saved ring do."""
JOIN_PAUSE_S = 0.3
"""New members are added when no other one has appeared for this long, so that nodes that start together join in one
change. Members that return do not wait, because no others are expected with them."""
JOIN_WAIT_MAX_S = 3.5
"""Limit of the time that a new member waits for others, and until this node has tried to connect to it."""
JOIN_SCALE_MEMBERS = 16
"""Above this size of the cluster, both times and `FIRST_RING_WAIT_S` grow with it: a change costs each member work, and
joining takes longer."""
ANSWER_S = 0.2
"""Time that members have to answer the ping round before a removal."""
LOOK_FIRST_S = 0.005
"""Time until the acks of a ping round are first checked, if no member has to be waited for. Later checks back off."""
ASK_AGAIN_S = 1.0
"""Pause between two such ping rounds while too few members answer."""
TURN_S = 0.5
TURN_MAX_S = 5.0
"""Delay before a member proposes the same change as the members with lower ids: `TURN_S` for each of them, at most
`TURN_MAX_S`."""
STEP_ASK_S = 0.25
"""Interval at which the first member in turn asks all members which step they have reached. Each further member asks
more rarely."""
SWITCH_MAX_S = 30.0
"""Limit of the wait for a live member that does not learn of a step. The change then goes on, because the other members
refuse the requests of such a member."""
RETRY_S = 2.0
"""Pause between two proposals of one member when the first had no effect."""
assert ANSWER_S < ASK_AGAIN_S < RETRY_S
assert JOIN_PAUSE_S < JOIN_WAIT_MAX_S


class RingProposer:
    """Combines the wanted changes into the next ring record, and waits for this node's turn to propose it.

    The caller passes in the changes that the policy wants, and publishes the record that `poll` returns.
    """

    def __init__(
        self, settings: Settings, etcd: EtcdMembership | None, swim: Swim, progress: RingProgress, rng: random.Random,
        *, absences: AbsenceTracker | None = None,
    ) -> None:  # fmt: skip
        self.saved: RingRecord | None = None
        """The record of the full stop that this node's state file is from."""
        self.expects_others = False
        """Whether that file is from another stop, and shows other members."""
        self._absences = absences or AbsenceTracker(settings.id, progress)
        self._rng = rng
        self._settings = settings
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._due_s = inf
        self._newcomers_s: dict[NodeId, float] = {}
        """Members that should be added -> monotonic second at which they appeared."""
        self._former: frozenset[NodeId] = frozenset()
        """Members that gossip knows and that already had a place in a ring."""
        self._addition_asked_s = -inf
        """Time of the last ping round to all members before an addition."""
        self._removal_asked_s = -inf
        """Time of the last ping round to all members before a removal."""
        self._asked_about: frozenset[NodeId] = frozenset()
        """Silent members that this ping round was about."""
        self._silent_s = inf
        """Time since which there are silent members to remove."""
        self._asked_by_half = False
        """Whether this node heard half of the ring when it asked. If not, a network that works again now may have lost
        the ping round."""
        self._wanted_s = inf
        """Time since which there is something to propose."""
        self._proposed_s = -inf
        self._base = b""
        """Version of the record that these times belong to."""
        self._step_since_s = -inf
        """Time at which this node learned of the step."""
        self._without_ring_s = inf
        """Time since which this node knows no record with members."""
        self._founders: set[NodeId] = set()
        """The nodes that have been present since then."""
        self._deserted_s = inf
        """Time since which no member of the ring is registered or heard."""
        self._evictions: dict[NodeId, None] = {}
        """Members that an operator wants to remove."""
        self.admin_commands = PendingAdminCommands(settings, etcd, swim, progress)
        """Pending drains and flushes. Call `hurry` after adding one."""

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` may have something to propose."""
        return self._due_s

    def is_ordered(self, node_id: NodeId) -> bool:
        """Return whether an operator wants to remove this member."""
        return node_id in self._evictions

    def rest(self) -> None:
        """Propose nothing, because this node cannot reach etcd."""
        self._due_s = self._wanted_s = inf
        self._progress.unwatch("step")
        self._progress.unwatch("founding")
        self._progress.unwatch("absence")

    def request_removal(self, node_id: NodeId) -> None:
        """Remove a member whatever the membership sources say. A member that is running joins again."""
        self._evictions[node_id] = None
        self.hurry()

    def hurry(self) -> None:
        """Make the next `poll` due at once."""
        self._due_s = -inf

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
        self._due_s = inf
        if record is None or not record.places:
            self._progress.unwatch("step")
            return self._begin(record, present, now, is_asking=is_asking), []
        self._without_ring_s = inf
        self._founders.clear()
        self._progress.unwatch("founding")
        self._start_from(record, now)
        self._forget_copying(record, now)
        amended = upgraded or self.admin_commands.next_record(record, now)
        if amended is not None and self._is_my_turn((), now):  # No other member has this admin command.
            return amended, []
        if record.place(self._settings.id) is None:
            return self._take_over(record, present, now), []
        self._deserted_s = inf
        hears_half = 2 * sum(map(self._is_heard, record.voters)) >= len(record.voters)
        if record.absence is not None:
            return self._during_absence(record, now, hears_half=hears_half or record.absence.is_full_stop), []
        is_over = record.step != "settled" and self._is_step_over(record, now)
        if is_over and self._is_my_turn(record.ids, now):
            return record.advance(self._settings.id), []
        if record.step == "switch":  # This step ends soon, and other changes wait for it.
            return None, []
        removed, lost, effects = self._removed(record, proposals, now, hears_half=hears_half)
        leaving = [*removed, *_leaving(record)]
        lost += [item for item in leaving if item not in lost and self._has_ended(item)]
        removed = [item for item in removed if item not in lost]
        is_open = hears_half and not _has_sole_copies(record)
        changed = self._changed(record, present) if is_open else []
        joined, pings = self._joined(record, proposals, present, connected, now) if is_open else ([], [])
        effects += pings
        config = agreed_config(record, self._etcd, present) if is_open else record.config
        is_lost = hears_half and self._etcd is not None and self._etcd.ring_version < record.version
        if not (removed or lost or joined or changed or config != record.config or is_lost):
            if self._silent_s == inf and not self._newcomers_s and not is_over:
                self._wanted_s = inf
            return None, effects
        if not self._is_my_turn(record.ids, now):
            return None, effects
        why = _reasons(record, [*removed, *lost], joined, [place.id for place in changed], config)
        above = self._number_in_etcd
        put = [*changed, *map(_new_place, joined)]
        following = record.next(self._settings.id, why, put=put, remove=removed, lost=lost, config=config, above=above)
        return following, effects

    def _start_from(self, record: RingRecord, now: Instant) -> None:
        """Forget the times that belong to an earlier record."""
        if record.version != self._base:
            self._base, self._wanted_s, self._proposed_s = record.version, inf, -inf
            self._step_since_s = now.monotonic_s
            self._progress.unwatch("step")
            self._evictions = {item: None for item in self._evictions if record.place(item) is not None}
            self._former = self._former.union(record.ids).intersection(self._swim.statuses())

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

    def _during_absence(self, record: RingRecord, now: Instant, *, hears_half: bool) -> RingRecord | None:
        """End the absence when it is time, and restore a record that etcd has lost."""
        absences, own, away = self._absences, self._settings.id, sorted(self._absences.away)
        is_overdue = not self._before(absences.until_s, now)
        is_over = is_overdue or absences.is_cut_short or bool(self._evictions)
        is_over = is_over or absences.are_all_back(record, now, rarity=self._rarity(record))
        is_lost = self._etcd is not None and self._etcd.ring_version < record.version
        if not ((hears_half or is_overdue) if is_lost else is_over):
            self._wanted_s = inf
            if not away:
                self._schedule_ack_check(self._progress.asked_s, now)
            return None
        if not self._is_my_turn([item for item in record.ids if item not in away], now):
            return None
        if is_over and away:
            return record.next(
                own, f"{', '.join(away)} removed while restarting", lost=away, above=self._number_in_etcd
            )
        if is_lost:
            return record.next(own, "etcd had lost this record", above=self._number_in_etcd)
        return record.with_absence(own, "every member is back", None)

    # --- the ring as a whole ----------------------------------------------------------------------------

    def _begin(
        self, record: RingRecord | None, present: Mapping[NodeId, Member], now: Instant, *, is_asking: bool
    ) -> RingRecord | None:
        """Make the first ring of the nodes that are present, once they had time to appear."""
        if self._settings.id not in present:
            self._without_ring_s = inf
            return None
        self._without_ring_s = min(self._without_ring_s, now.monotonic_s)
        saved = self._saved_record() if record is None else None
        if self._settings.state_dir and record is None and saved is None and not self._founders.issuperset(present):
            self._founders.update(present)
            self._without_ring_s = now.monotonic_s  # A newcomer may have saved a ring, and needs its own wait.
        appeared = max(self._swim.size, 0 if self._etcd is None else len(self._etcd.registrations))
        wait_s = FIRST_RING_WAIT_S * patience_for(appeared) if saved is None else SAVED_RING_WAIT_S
        if self.expects_others and record is None:
            wait_s = max(wait_s, self._settings.restart_grace)
        if saved is not None or not self._stands_by(present, self._without_ring_s + wait_s - TURN_MAX_S / 2, now):
            # A member may learn of a ring after this node has connected to it.
            self._progress.watch("founding", None, FIRST_RING_WAIT_S * 0.4, inf, now)
        else:
            self._progress.unwatch("founding")
        if self._before(self._without_ring_s + wait_s, now):
            return None
        if is_asking:
            self._due_s = now.monotonic_s + ANSWER_S
            return None
        if not self._is_my_turn(present if saved is None else (), now):
            return None
        if saved is not None:
            return saved
        places, own = _first_places(present), self._settings.id
        if record is not None:
            return record.next(
                own, "every member had left; the present nodes make a new ring", put=places, config=self._own_config
            )
        why = "no node knew a ring; the present nodes make the first one"
        registered = [] if self._etcd is None else [item.member for item in self._etcd.registrations.values()]
        founders = [replace(place, founder=present[place.id].epoch) for place in places]
        return first_record(
            now.unix_ms, founders, self._own_config, own, why,
            cluster_version=min(member.version_max for member in (*present.values(), *registered)),
            cluster_id=self._rng.randbytes(CLUSTER_ID_BYTES).hex(),
        )  # fmt: skip

    def _saved_record(self) -> RingRecord | None:
        """Return the saved record, unless members of another cluster are registered: it would replace their ring."""
        registrations = () if self._etcd is None else self._etcd.registrations.values()
        if self.saved is None or any(item.cluster_id not in ("", self.saved.cluster_id) for item in registrations):
            return None
        return self.saved

    def _take_over(self, record: RingRecord, present: Mapping[NodeId, Member], now: Instant) -> RingRecord | None:
        """Replace a ring that has no members left. This node is not in that ring."""
        registrations = self._etcd.registrations if self._etcd is not None else {}
        is_deserted = not any(item in registrations or self._is_heard(item) for item in record.ids)
        is_waiting = record.full_stop is not None and self._settings.id in record.admin_commands.drained
        if not is_deserted or is_waiting or self._settings.id not in present:
            self._deserted_s = inf
            return None
        self._deserted_s = min(self._deserted_s, now.monotonic_s)
        wait_s = max(absent_max_s(self._settings), 0 if record.absence is None else record.absence.grace)
        if self._before(self._deserted_s + wait_s, now) or not self._is_my_turn(present, now):
            return None
        places = _first_places(present)
        why = "no member of the ring is left; the present nodes take over"
        gone = (*record.ids, *_leaving(record))
        return record.next(self._settings.id, why, put=places, lost=gone, config=self._own_config)

    def _is_step_over(self, record: RingRecord, now: Instant) -> bool:
        """Return whether all members have completed a step of the change. If not, keep asking them."""
        progress, own = self._progress, self._settings.id
        former = record.former.places if record.former is not None else ()
        lost = record.former.lost if record.former is not None else ()
        is_copy = record.step == "copy"
        # A member that was lost and has joined again copies its data like any other.
        others = sorted(({place.id for place in former}.difference(lost) | {*record.ids}) - {own})
        awaited = partial(progress.lagging, others, record.version, must_have_copied=is_copy)
        waits = progress.own.ring_version != record.version or (is_copy and progress.own.is_copying) or bool(awaited())
        # The step does not wait for the dead. But a dead new owner is removed first, and never read.
        waits |= is_copy and not all(self._swim.is_live(item) for item in record.ids if item != own)
        if not waits or (not is_copy and not self._before(self._step_since_s + SWITCH_MAX_S, now)):
            progress.unwatch("step")
            return True
        if self._stands_by(record.ids, self._step_since_s, now):
            return False
        pause_s = STEP_ASK_S * self._rarity(record)
        progress.watch("step", record.version, pause_s, pause_s, now, awaited=awaited)
        self._schedule_ack_check(progress.asked_s if self._before(progress.deadline(), now) else now.monotonic_s, now)
        return False

    # --- members to add and remove ----------------------------------------------------------------------

    def _removed(
        self, record: RingRecord, proposals: Mapping[NodeId, Proposal], now: Instant, *, hears_half: bool
    ) -> tuple[list[NodeId], list[NodeId], list[Effect]]:
        """Return the members that leave, the dead ones to remove now, and the ping round to send before a removal."""
        willing = [item for item in record.ids if proposals.get(item) == "let go" or item in self._evictions]
        if not any(self._is_heard(item) for item in record.ids if item not in willing):
            willing = [item for item in willing if self._has_ended(item)]  # Nobody stays, so each serves until exit.
        silent = [item for item in record.ids if proposals.get(item) in ("remove", "remove by any")]
        silent += [item for item in _leaving(record) if self._is_silent(item, now)]
        if not silent:
            self._removal_asked_s, self._asked_about, self._silent_s = -inf, frozenset(), inf
            return willing, [], []
        self._wanted_s = min(self._wanted_s, now.monotonic_s)
        self._silent_s = min(self._silent_s, now.monotonic_s)
        if self._stands_by(record.ids, self._silent_s, now):
            return willing, [], []
        has_half = self._asked_by_half and self._has_half_answered(record, self._removal_asked_s)
        is_open = not has_half or not self._asked_about.issuperset(silent)
        if is_open and not self._before(self._removal_asked_s + ASK_AGAIN_S, now):
            self._removal_asked_s, self._asked_about, self._asked_by_half = (
                now.monotonic_s,
                frozenset(silent),
                hears_half,
            )
            self._before(now.monotonic_s + ANSWER_S, now)
            return willing, [], self._progress.ask_now(now, silent=silent)
        if self._before(self._removal_asked_s + ANSWER_S, now):
            return willing, [], []
        still = [
            item for item in silent if item in self._asked_about and not self._has_answered(item, self._removal_asked_s)
        ]
        return willing, [item for item in still if has_half or proposals.get(item) == "remove by any"], []

    def _joined(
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
            self._addition_asked_s = -inf
            return [], []
        first_s, last_s = min(self._newcomers_s.values()), max(self._newcomers_s.values())
        scale = patience_for(len(record.places))
        pause_s, wait_s = 0.0 if self._former.issuperset(newcomers) else JOIN_PAUSE_S * scale, JOIN_WAIT_MAX_S * scale
        is_complete = all(item in connected for item in newcomers)
        is_complete = is_complete and not (pause_s and self._is_any_arriving(record, now.monotonic_s - wait_s))
        due_s = min(first_s + wait_s, last_s + pause_s if is_complete else inf)
        # The longer wait of a large ring must not mean more ping rounds, or more members that send them.
        if self._stands_by(record.ids, first_s + wait_s - JOIN_WAIT_MAX_S, now):
            return [], []
        if self._before(due_s - JOIN_WAIT_MAX_S, now):
            return [], []
        effects: list[Effect] = []
        if not self._before(self._addition_asked_s + ASK_AGAIN_S, now):
            self._addition_asked_s, effects = now.monotonic_s, self._progress.ask_now(now)
        if self._before(due_s, now):
            return [], effects
        if self._has_half_answered(record, self._addition_asked_s) and not self._may_be_over(record, now):
            return [present[item] for item in newcomers], effects
        self._schedule_ack_check(self._addition_asked_s, now)
        return [], effects

    def _may_be_over(self, record: RingRecord, now: Instant) -> bool:
        """Return whether acks that are still in flight may end the copying. An addition would begin it again."""
        progress, asked_s = self._progress, self._addition_asked_s
        if record.step != "copy" or progress.own.is_copying:
            return False
        others = {*record.ids, *record.holder_ids} - {self._settings.id}
        awaited = [progress.report(item) for item in progress.lagging(others, record.version, must_have_copied=True)]
        is_open = bool(awaited) and all(report.asked_s < asked_s for report in awaited)
        return is_open and self._before(asked_s + ANSWER_S, now)

    def _is_any_arriving(self, record: RingRecord, since_s: float) -> bool:
        """Return whether a further node is about to join: only etcd knows it, or gossip has met it since that time."""
        statuses = self._swim.statuses()
        arriving = [item for item, status in statuses.items() if status.is_live and status.generation_since_s > since_s]
        arriving += [] if self._etcd is None else [item for item in self._etcd.registrations if item not in statuses]
        return any(record.place(item) is None and item not in self._newcomers_s for item in arriving)

    def _changed(self, record: RingRecord, present: Mapping[NodeId, Member]) -> list[Place]:
        """Return new places for the members with a changed weight or zone."""
        places = []
        for place in record.places:
            member = present.get(place.id)
            if member is not None and (member.weight, member.zone) != (place.weight, place.zone):
                places.append(replace(place, weight=member.weight, zone=member.zone))
        return places

    # --- settings that all nodes share ------------------------------------------------------------------

    @property
    def _own_config(self) -> ReplicationConfig:
        return ReplicationConfig(self._settings.replicas, self._settings.virtual_nodes)

    # --- heard members, and their turns -----------------------------------------------------------------

    def _is_heard(self, node_id: NodeId) -> bool:
        record = self._swim.status(node_id)
        return node_id == self._settings.id or (record is not None and record.state == "alive")

    def _has_ended(self, node_id: NodeId) -> bool:
        """Return whether a leaving member has certainly stopped serving. An operator's eviction vouches for that."""
        if node_id == self._settings.id:
            return self._swim.is_leaving
        record = self._swim.status(node_id)
        if record is None or record.is_live:
            return False
        return record.has_ended or node_id in self._evictions

    def _is_silent(self, node_id: NodeId, now: Instant) -> bool:
        """Return whether a member that leaves has been dead for `evict_after`. It may still serve others."""
        record = self._swim.status(node_id)
        if record is None or record.state != "dead" or self._has_ended(node_id):
            return False
        return not self._before(record.since_s + self._settings.evict_after, now)

    def _has_answered(self, node_id: NodeId, asked_s: float) -> bool:
        record = self._swim.status(node_id)
        return node_id == self._settings.id or (record is not None and record.heard_s >= asked_s)

    def _has_half_answered(self, record: RingRecord, asked_s: float) -> bool:
        return 2 * sum(self._has_answered(item, asked_s) for item in record.voters) >= len(record.voters)

    def _schedule_ack_check(self, asked_s: float, now: Instant) -> None:
        """Check for acks again when the time since the ping round has doubled. Most acks take less than 1 ms."""
        self._before(now.monotonic_s + max(LOOK_FIRST_S, now.monotonic_s - asked_s), now)

    def _members_ahead(self, ids: Iterable[NodeId]) -> int:
        """Return the number of members whose turn comes before this one's."""
        return sum(item < self._settings.id and self._is_heard(item) for item in ids)

    def _rarity(self, record: RingRecord) -> int:
        """Return the factor by which this member pings less often than the first member in turn."""
        return 1 + 4 * self._members_ahead(record.ids)

    def _stands_by(self, ids: Iterable[NodeId], since_s: float, now: Instant) -> bool:
        """Return whether this member leaves the ping rounds about a change to members with earlier turns, for now."""
        is_last = not self._is_initiator and self._members_ahead(ids) * TURN_S >= TURN_MAX_S
        return is_last and self._before(since_s + TURN_MAX_S, now)

    @property
    def _is_initiator(self) -> bool:
        return bool(self._evictions or self.admin_commands or self._swim.member.state == "leaving")

    def _is_my_turn(self, ids: Iterable[NodeId], now: Instant) -> bool:
        """Return whether it is this member's turn to propose the wanted change."""
        self._wanted_s = min(self._wanted_s, now.monotonic_s)
        before = 0 if self._is_initiator else self._members_ahead(ids)
        turn_s = self._wanted_s + min(before * TURN_S, TURN_MAX_S)
        if self._before(max(turn_s, self._proposed_s + RETRY_S), now):
            return False
        self._proposed_s = now.monotonic_s
        self._before(now.monotonic_s + RETRY_S, now)
        return True

    def _before(self, at_s: float, now: Instant) -> bool:
        """Return whether a time lies ahead. If so, `deadline` considers it."""
        if now.monotonic_s >= at_s:
            return False
        self._due_s = min(self._due_s, at_s)
        return True


def patience_for(member_count: int) -> float:
    """Return the factor by which the waits for other members grow in a cluster of this size."""
    return max(1.0, member_count / JOIN_SCALE_MEMBERS)


def _new_place(member: Member) -> Place:
    return Place(member.id, member.weight, member.zone, 0)


def _first_places(present: Mapping[NodeId, Member]) -> list[Place]:
    """Return the places of a new ring, for as many nodes as a ring can have."""
    return [_new_place(member) for member in present.values()][:MEMBERS_MAX]


def _leaving(record: RingRecord) -> list[NodeId]:
    """Return the members that this change removes from the ring while their data is still being copied."""
    if record.former is None:
        return []
    ids = (place.id for place in record.former.places)
    return [item for item in ids if record.place(item) is None and item not in record.former.lost]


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
    parts += [f"weight or zone of {', '.join(changed)} changed"] if changed else []
    parts += [f"{after.replicas} replicas, {after.virtual_nodes} virtual nodes"] if record.config != after else []
    return "; ".join(parts) or "etcd had lost this record"
