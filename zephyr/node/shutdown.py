"""Graceful shutdown: the node hands its data off, or saves it and keeps its place for a warm restart.

`zephyr.membership.restarts` has the table of states. This module says which of its events hold for the process, by the
tables of `zephyr.membership.stop_policy`, and executes the decisions. Before a node broadcasts its leave, it delivers
its pending pub/sub messages (`zephyr.pubsub.shutdown`). It exits with an error if it leaves data behind.
"""

from collections.abc import Iterator
from functools import partial
from math import inf
from typing import Final

from msgspec.structs import replace

from zephyr.config import STALL_MAX_S, Settings
from zephyr.errors import EXIT_DATA_LOST
from zephyr.membership.restarts import Decision, Event, State, rows_of
from zephyr.membership.stop_policy import HandoffFact, WayOutFacts, way_out_rule_for
from zephyr.membership.stopping import (
    LAST_CHANCE_SHARE,
    StopPlan,
    are_all_stopping,
    full_stop,
    has_handoff_target,
    no_place,
    plan_stop,
    running_members,
    stop_refusal_reason,
)
from zephyr.membership.turns import wait_factor_for
from zephyr.node.control import ControlPlane
from zephyr.node.left_behind import remaining_members, slots_left_behind
from zephyr.node.ring_installer import RingInstaller
from zephyr.node.stop_times import StopTimes
from zephyr.node.timeline import note
from zephyr.protocol.events import (
    Departure,
    Effect,
    LeaveRequested,
    SaveState,
    StateRoomChanged,
    StateSaved,
    Stop,
    StopRequested,
)
from zephyr.protocol.model import NO_RING, Instant, MemberState, NodeId
from zephyr.pubsub.shutdown import PubSubShutdown
from zephyr.replication.repair.restore import Restore
from zephyr.ring.absence import Absence
from zephyr.ring.record import RingRecord, version_of
from zephyr.store.store import Store

HAND_OVER_LOOK_S: Final = 0.05
"""Interval at which a node checks whether other members have copied its data, or whether it may keep its place."""
LEAVE_LINGER_S: Final = 0.5
"""Time for which a node still serves peers after it has left, until they have learned of it."""
VACATE_MAX_S: Final = 5.0
"""Further time in which it tries to give up its place, if all members leave. A place that stays looks like a crash."""
ETCD_SHARE: Final = 0.15
"""Share of the time after the shutdown delay for which a node tries to get a record into etcd."""
PROPOSE_AGAIN_S: Final = 0.25
ASK_MAX_S: Final = 0.25
"""Longest pause between two ping rounds that check whether the other members hold their data."""
QUIET_S: Final = 2.0
"""After this long without news of its handoff, a node pings the new owners. A large cluster probes each one seldom."""
FINISH_S: Final = 0.25
"""Time in which all members learn of a planned stop, and the writes that they began before reach their owners."""
ORDER_KEPT_S: Final = 5.0
"""Time for which a node tries to get an operator's full stop into the ring record."""
_PLANNING: Final = ("running", "deciding", "handing off")
"""The states whose events depend on the other members."""


class Shutdown:
    """Drives the shutdown state machine from `running` to `stopped`."""

    def __init__(
        self,
        settings: Settings,
        control: ControlPlane,
        rings: RingInstaller,
        pubsub: PubSubShutdown,
        store: Store,
        *,
        restore: Restore,
    ) -> None:
        self._restore = restore
        self.state: State = "running"
        self._settings = settings
        self._control = control
        self._reconciler = control.reconciler
        self._rings = rings
        self._pubsub = pubsub
        self._store = store
        self._due_s = inf
        self._state_ends_s = -inf
        """The earliest end of the states `finishing` and `lingering`."""
        self._times: StopTimes | None = None
        """None before the signal."""
        self._version_at_signal = NO_RING
        self._command: StopRequested | None = None
        self._command_until_s = -inf
        self._plan: StopPlan | None = None
        """The plan that the current `poll` has computed. None between polls."""
        self._proposing_s = inf
        self._proposed_s = -inf
        """When this node first and last proposed the record of its plan."""
        self._record: RingRecord | None = None
        self._is_dropped = False
        """Whether a full stop has taken back the place that this node was getting. The node stops with the members."""
        self._is_recorded = self._is_saving = False
        self._shortage = ""
        """Why the state folder could not take the file."""
        self._loss: str | None = None
        """What this node leaves behind, for operators. None until it has left without saving, or has saved."""

    @property
    def has_begun(self) -> bool:
        """Whether the node was asked to leave."""
        return self.state != "running"

    @property
    def is_finishing_writes(self) -> bool:
        """Whether a full stop has begun, and this node must still accept the writes that began before it.

        If the owners stopped one by one, each could save a different version of a busy key. After the restart, none of
        those versions would have enough owners to confirm it.
        """
        absence = self._own_absence()
        return absence is not None and absence.is_full_stop and not self._control.ownership.is_retired

    def unreadiness(self) -> str | None:
        """Return why the stop makes this node unready, or an empty text if it counts as ready. None while it runs.

        A node that is held, and so waits for its signal after saving, is ready, because Kubernetes does not scale a set
        down while its pods are unready.
        """
        if self.state == "running":
            return None
        if self._is_held():
            return ""
        return "stopping" if self._is_recorded or self.state == "deciding" else "leaving the cluster"

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return self._due_s

    @property
    def exit_s(self) -> float:
        """The monotonic second at which the process must end with `overdue_stop`. A save has its own limit."""
        times = self._times
        return inf if times is None or (self._is_saving and not times.is_limited) else times.exit_s

    def overdue_stop(self) -> Stop:
        """Return how the process ends if it has not reached `stopped` in time."""
        return self._stop("the shutdown ran out of time")

    def begin(self, event: LeaveRequested, now: Instant) -> list[Effect]:
        """Take note of the signal."""
        if self._times is None:
            self._times = StopTimes(now.monotonic_s, event.serve_s, self._settings)
            self._version_at_signal = version_of(self._reconciler.record)
            self._due_s = self._times.delay_until_s if self.state == "running" else self._due_s
        return self._follow_table(now)

    def request_stop(self, event: StopRequested, now: Instant) -> list[Effect]:
        """Begin to propose a full stop."""
        if self.state == "running":
            self._command, self._command_until_s, self._due_s = event, now.monotonic_s + ORDER_KEPT_S, now.monotonic_s
        return []

    def on_room_changed(self, event: StateRoomChanged, _now: Instant) -> list[Effect]:
        """Take note of whether the file would fit."""
        self._shortage = event.shortage
        return []

    def on_saved(self, event: StateSaved, now: Instant) -> list[Effect]:
        """Note that the save has ended, and how many keys it lacks. Those make the node exit with an error."""
        unsaved = self._store.items - round(self._store.items * event.saved_share)
        self._is_saving = False
        self._loss = f"its state file lacks about {unsaved} keys: {event.error}" if unsaved else ""
        self._follow_progress(now)
        return [note(now, "state-saved", self._settings.id, event.error or "complete")]

    def poll(self, now: Instant) -> list[Effect]:
        """Compute a new stop plan if that is due, and apply the transitions whose events hold."""
        known, record, own = self._record, self._reconciler.record, self._settings.id
        if record is not None and record is not known:
            had_place, self._record = known is not None and known.place(own) is not None, record
            self._is_dropped |= had_place and record.place(own) is None and self._is_stopping_now(record.full_stop)
        elif self.state == "running" and self._command is None:
            return []
        if now.monotonic_s >= self._due_s and self.state in _PLANNING:
            self._due_s = now.monotonic_s + HAND_OVER_LOOK_S
            self._follow_progress(now)
            self._plan = self._make_plan(now)
        elif self.state == "retiring":
            self._follow_progress(now)
        return self._follow_table(now)

    def _follow_progress(self, now: Instant) -> None:
        """The stop advances when the ring changes, when a member copies or loads data, and when the save ends."""
        record, progress = self._reconciler.record, self._reconciler.progress
        if self._times is not None and record is not None:
            reports = [progress.own, *[progress.report(node_id) for node_id in record.ids]]
            copied = [report.copied for report in reports if report.is_copying]
            self._times.follow((record.places, record.step, copied, self._loss), now.monotonic_s)

    def _is_stopping_now(self, stop: Absence | None) -> bool:
        """Return whether a full stop names a process that still runs. Otherwise it is from before this node's start.

        A rumour proves nothing: a member that has slept through the stop still calls the old processes alive.
        """
        heard = [item for item in self._control.swim.statuses().values() if item.is_live and item.heard_s > -inf]
        return stop is not None and any(stop.stops(item.member) for item in heard)

    def _make_plan(self, now: Instant) -> StopPlan | None:
        reconciler, view, command = self._reconciler, self._rings.view, self._command
        if self._times is not None:
            ring, signal_s = self._rings.ring, self._times.signal_s
            plan = plan_stop(reconciler, view, ring, signal_s, self._shortage) if self._can_save() else StopPlan()
            self._proposing_s = self._proposing_s if plan.record is not None else inf
            return plan
        if command is None or now.monotonic_s >= self._command_until_s or are_all_stopping(reconciler, view):
            self._command, self._due_s = None, inf
        elif not stop_refusal_reason(reconciler, view, force=command.force):
            return StopPlan(
                full_stop(reconciler, view, running_members(reconciler, view), "by an operator", hold=command.hold)
            )
        return None

    def _follow_table(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        while (row := next((item for item in rows_of(self.state) if self._holds(item.event, now)), None)) is not None:
            effects += self._execute(row.decision, now)
            self.state, self._plan = row.following, None
        self._plan = None
        self._watch_members(now)
        if self.state not in _PLANNING:
            is_waiting = self.state == "finishing" or (self.state == "holding" and not self._is_held())
            is_waiting = is_waiting or self._is_vacating(now)
            self._due_s = now.monotonic_s + HAND_OVER_LOOK_S if is_waiting else inf
            self._due_s = self._state_ends_s if now.monotonic_s < self._state_ends_s else self._due_s
        return effects

    def _watch_members(self, now: Instant) -> None:
        progress, record, times = self._reconciler.progress, self._reconciler.record, self._times
        is_quiet = times is not None and now.monotonic_s >= times.advanced_s + QUIET_S
        if self.state == "deciding":
            progress.watch("stop", None, HAND_OVER_LOOK_S, ASK_MAX_S, now, awaited=self._awaited)
        elif self.state == "handing off" and record is not None and is_quiet:
            copying = partial(progress.lagging, record.ids, record.version, must_have_copied=True)
            progress.watch("stop", record.version, QUIET_S, QUIET_S, now, awaited=copying)
        else:
            progress.unwatch("stop")

    def _awaited(self) -> list[NodeId]:
        """Return the members to ask. One that stops too need only say once that it holds its data."""
        progress, signal_s = self._reconciler.progress, inf if self._times is None else self._times.signal_s
        return [
            node_id
            for node_id, status in self._control.swim.statuses().items()
            if status.member.state != "stopping" or status.payload_s < signal_s or not progress.has_copied(node_id)
        ]

    # --- events -----------------------------------------------------------------------------------------

    def _holds(self, event: Event, now: Instant) -> bool:
        control, plan, times = self._control, self._plan, self._times
        match event:
            case "stop recorded":
                return self._is_dropped or self._own_absence() is not None
            case "signal, no place to keep":
                return times is not None and (not self._settings.state_dir or bool(self._lasting_obstacle()))
            case "signal":
                return times is not None
            case "stop ordered":
                return plan is not None
            case "writes finished":
                # `_finish_pubsub` also waits for running scripts, which may publish and need this node as an owner.
                # In a full stop, no owner is left for them anyway.
                return now.monotonic_s >= self._state_ends_s and (self.is_finishing_writes or self._finish_pubsub(now))
            case "store complete":
                return self._rings.record is self._reconciler.record and not self._restore.is_loading
            case "not held":
                return not self._is_held() and self._finish_pubsub(now)
            case "lease ended":
                return control.etcd is None or control.etcd.left
            case "saved":
                return not self._is_saving and now.monotonic_s >= self._state_ends_s and not self._is_vacating(now)
        is_way_out = plan is not None and times is not None and event == self._way_out(plan, times, now)
        return is_way_out and (event in ("may keep place", "must hand off") or self._finish_pubsub(now))

    def _finish_pubsub(self, now: Instant) -> bool:
        """Advance the pub/sub shutdown. Return whether it is done, or has run out of time."""
        times = self._times
        exit_s = now.monotonic_s + min(self._settings.drain_timeout, STALL_MAX_S) if times is None else times.exit_s
        served_until_s = -inf if times is None else times.served_until_s
        return self._pubsub.finish(served_until_s, exit_s - 2 * LEAVE_LINGER_S, now.monotonic_s)

    def _way_out(self, plan: StopPlan, times: StopTimes, now: Instant) -> Event | None:
        """Return how a node that has received its signal can stop. None while it waits."""
        record, now_s = self._reconciler.record, now.monotonic_s
        unsaved_bytes = 0 if plan.record is None else self._store.bytes_used
        is_late = times.is_past(LAST_CHANCE_SHARE, now_s)
        has_record = plan.record is not None and not (plan.needs_etcd and self._is_etcd_failing(now))
        may_wait = bool(plan.obstacle) and not times.is_past(plan.wait_limit, now_s, unsaved_bytes)
        has_place = record is not None and record.place(self._settings.id) is not None
        facts = WayOutFacts(
            "deciding" if self.state == "deciding" else "handing off",
            "has a record" if has_record else "no record",
            "may wait" if may_wait else "has waited",
            self._handoff_fact(),
            "being copied" if self._is_being_copied() else "not being copied",
            "in the ring" if has_place else "out of the ring",
            "out of time" if times.is_past(1.0, now_s) else "late" if is_late else "early",
        )
        return way_out_rule_for(facts).event

    def _handoff_fact(self) -> HandoffFact:
        reconciler = self._reconciler
        if not self._can_save() or no_place(reconciler.record, self._settings.id):
            return "cannot save"
        if not has_handoff_target(reconciler, self._rings.view):
            return "stranded"
        if not reconciler.refusal_reason():
            return "can hand off"
        if self._rings.ring.owners_per_slot > 1:
            return "stranded"
        is_ring_moving = version_of(reconciler.record) != self._version_at_signal  # Then the others reach etcd.
        return "can hand off" if is_ring_moving else "must try to hand off"

    def _can_save(self) -> bool:
        return bool(self._settings.state_dir)

    def _lasting_obstacle(self) -> str:
        """Return why a node with a state folder hands its data off from the signal on.

        A node with a state file does not do so merely for lack of a ring, because it may yet learn one.
        """
        record, own = self._reconciler.record, self._settings.id
        if record is None and self._control.warm_restart.validity.kind == "unknown":
            return ""
        is_drained = record is not None and own in record.admin_commands.drained
        return no_place(record, own) or ("an operator drains it" if is_drained else "")

    def _is_etcd_failing(self, now: Instant) -> bool:
        """Return whether etcd cannot be reached, or has not accepted this node's record in time."""
        wait_s = inf if self._times is None else max(2 * PROPOSE_AGAIN_S, self._times.span_s(ETCD_SHARE))
        return bool(self._reconciler.refusal_reason()) or now.monotonic_s >= self._proposing_s + wait_s

    def _is_vacating(self, now: Instant) -> bool:
        """Return whether this node has left without saving, and can still take its place out of the record in etcd."""
        record, times = self._reconciler.record, self._times
        if (
            self.state != "lingering"
            or self._can_save()
            or self._control.etcd is None
            or self._reconciler.refusal_reason()
        ):
            return False
        if record is None or times is None or record.absence is not None or record.place(self._settings.id) is None:
            return False
        return now.monotonic_s < min(self._state_ends_s + VACATE_MAX_S, times.exit_s - LEAVE_LINGER_S)

    def _own_absence(self) -> Absence | None:
        record = self._reconciler.record
        absence = None if record is None else record.absence
        return absence if absence is not None and absence.stops(self._control.swim.member) else None

    def _is_held(self) -> bool:
        record = self._reconciler.record
        absence = record.absence if self._is_dropped and record is not None else self._own_absence()
        return absence is not None and absence.hold and self._times is None

    def _is_being_copied(self) -> bool:
        """Return whether other members are copying this node's data, or will do so soon.

        Drained nodes count, because a drain is suspended when no other member serves. They join after the current step.
        A handoff cannot begin without etcd, but a node that would otherwise lose keys waits for it.
        """
        record, etcd, own = self._reconciler.record, self._control.etcd, self._settings.id
        if record is None or record.full_stop is not None:
            return False
        drained = record.admin_commands.drained
        rows = [row for row in self._rings.view.members if row.in_ring or row.member.id in drained]
        others = [row for row in rows if row.member.id != own and row.gossip == "alive"]
        stay = any(row.member.state != "leaving" and not row.is_restarting for row in others)
        if not stay or record.owner_place(own) is None:
            return False
        is_possible = etcd is None or etcd.reachable or record.place(own) is None
        return is_possible or (not self._can_save() and any(self._left_behind()))

    # --- decisions --------------------------------------------------------------------------------------

    def _execute(self, decision: Decision, now: Instant) -> list[Effect]:
        control = self._control
        match decision:
            case "announce stop":
                return self._announce("stopping", now)
            case "announce leave":
                return self._explain("handing-off", "this node cannot keep its place", now) + self._announce(
                    "leaving", now
                )
            case "propose":
                return self._propose(now)
            case "finish writes":
                self._is_recorded, self._state_ends_s = True, now.monotonic_s + FINISH_S
                control.swim.keeps_generation = True
            case "retire":
                control.ownership.retire()
                self._reconciler.proposer.retire()
                lead = "the ring record does not show this stop"
                return [] if self._is_recorded else self._explain("saving-unrecorded", lead, now)
            case "save":
                return self._save(now)
            case "leave":
                self._loss = self._loss if self._is_saving else self._known_loss()
                return control.swim.leave(now) + (control.etcd.leave(now) if control.etcd is not None else [])
            case "linger":
                self._state_ends_s = now.monotonic_s + LEAVE_LINGER_S
            case "exit":
                return [self._stop("stopped for a restart" if self._is_recorded else "left the cluster")]
        return []

    def _stop(self, reason: str) -> Stop:
        loss = self._known_loss()
        return Stop(EXIT_DATA_LOST, f"{reason}, and {loss}") if loss else Stop(0, reason)

    def _known_loss(self) -> str:
        """Return what this node leaves behind if it exits now. Without a state folder, the last nodes owe nothing."""
        record, items = self._rings.record, self._store.items
        if self._loss is not None or record is None or not items:
            return self._loss or ""
        should_save = self._can_save() or bool(self._control.swim.member.extension("cannot_save"))
        is_last = not self._remaining(record) and not no_place(record, self._settings.id)
        if self._is_saving or (should_save and is_last):
            return f"up to {items} keys were not saved"
        count = sum(self._left_behind())
        return f"the remaining members lack up to {count} keys that it could not hand off" if count else ""

    def _remaining(self, record: RingRecord) -> set[NodeId]:
        return set() if record.full_stop is not None else remaining_members(self._reconciler, record, self._rings.view)

    def _left_behind(self) -> Iterator[int]:
        rings, record = self._rings, self._rings.record
        if record is None or not (remaining := self._remaining(record)):
            return iter(())
        return slots_left_behind(self._reconciler, record, remaining, self._store, read=rings.read_ring, new=rings.ring)

    def _announce(self, state: MemberState, now: Instant) -> list[Effect]:
        swim = self._control.swim
        return swim.update(replace(swim.member, state=state), now)

    def _explain(self, kind: str, lead: str, now: Instant) -> list[Effect]:
        """Note why a node with a state folder has no record that keeps its place."""
        if not self._can_save():
            return []
        plan, reconciler = self._plan, self._reconciler
        obstacle = self._lasting_obstacle() if plan is None else plan.obstacle if plan.record is None else ""
        obstacle = obstacle or reconciler.refusal_reason() or "etcd did not accept the record"
        return [note(now, kind, self._settings.id, f"{lead}: {obstacle}")]

    def _propose(self, now: Instant) -> list[Effect]:
        plan = self._plan
        assert plan is not None
        assert plan.record is not None
        if not plan.needs_etcd and self._is_etcd_failing(now):
            return self._control.impose(plan.record, now)
        if now.monotonic_s < self._proposed_s + PROPOSE_AGAIN_S * wait_factor_for(len(plan.record.places)):
            return []
        self._proposing_s, self._proposed_s = min(self._proposing_s, now.monotonic_s), now.monotonic_s
        return self._control.amend(plan.record, now)

    def _save(self, now: Instant) -> list[Effect]:
        record, member = self._rings.record, self._control.swim.member
        if record is None or not self._can_save() or no_place(record, member.id):
            return []
        absence = record.full_stop or self._own_absence()
        self._is_saving, stop = True, "" if absence is None else absence.stop
        return [SaveState(Departure(member.id, record.cluster_id, stop, record.text, now.unix_ms, member.epoch))]
