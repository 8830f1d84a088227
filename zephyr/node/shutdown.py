"""A graceful stop: the node hands its data off, or saves it and keeps its place.

| Phase | The node | Until |
|---|---|---|
| RUNNING | serves | it is asked to leave |
| DECIDING | serves, announced as stopping | the shutdown delay is over, and `zephyr.membership.stopping` has decided |
| HANDING_OVER | serves, announced as leaving | the shutdown delay is over, and others have copied its data |
| FINISHING | completes the writes that are under way | `FINISH_S` has passed |
| HOLDING | acknowledges nothing, and saves | at once, or its signal after `zephyr stop --hold` |
| DEREGISTERING | has broadcast its leave | its etcd lease is revoked |
| LINGERING | serves peers that have not heard yet | `LEAVE_LINGER_S` has passed, and its state is saved |
| STOPPED | exits | |

Only a node with a state folder decides. The ring record has the last word: as soon as its absence names this process,
the first three phases give way to FINISHING. A node that could not give up its place, as without etcd, saves too.
Before a node broadcasts its leave, it delivers the messages that it owes (`zephyr.pubsub.farewell`).
"""

from __future__ import annotations

import enum
from math import inf
from typing import Final

from msgspec.structs import replace

from zephyr.config import Settings
from zephyr.membership.stopping import full_stop, lasting_obstacle, plan_stop, stop_objection
from zephyr.node.control import ControlPlane
from zephyr.node.timeline import note
from zephyr.protocol.events import (
    Departure,
    Effect,
    LeaveRequested,
    SaveState,
    StateSaved,
    Stop,
    StopRequested,
)
from zephyr.protocol.model import (
    ClusterView,
    Instant,
    MemberState,
)
from zephyr.pubsub.farewell import Parting
from zephyr.ring.absence import Absence
from zephyr.ring.record import RingRecord
from zephyr.ring.ring import Ring

HAND_OVER_LOOK_S: Final = 0.05
"""Interval at which a node checks whether the others have copied its data, or whether it may keep its place."""
GOODBYE_S: Final = 1.5
"""Time reserved for leaving: to end the lease, and to inform the other nodes."""
LEAVE_LINGER_S: Final = 0.5
"""Time for which a node still serves peers after it has left, until they have learned of it."""
GATHER_S: Final = 0.3
"""Least time before a decision, in which the node hears of others that got their signal at the same moment."""
PATIENCE_SHARE: Final = 0.25
"""Share of the time after the shutdown delay in which a node waits for a chance to keep its place."""
LAST_CHANCE_SHARE: Final = 0.6
"""The same if no member stays that could take its data. The rest of the time is for saving."""
PROPOSE_AGAIN_S: Final = 0.25
ASK_MAX_S: Final = 0.25
"""Longest pause between two questions whether the other members hold their data."""
FINISH_S: Final = 0.25
"""Time in which all members learn of an absence, and the writes that they began before reach their owners."""
ORDER_KEPT_S: Final = 5.0
"""Time for which a node tries to get an operator's full stop into the record."""


class Phase(enum.Enum):
    """The rows of the table above."""

    RUNNING = enum.auto()
    DECIDING = enum.auto()
    HANDING_OVER = enum.auto()
    FINISHING = enum.auto()
    HOLDING = enum.auto()
    DEREGISTERING = enum.auto()
    LINGERING = enum.auto()
    STOPPED = enum.auto()


class Shutdown:
    """Takes a node through the phases of leaving."""

    def __init__(self, settings: Settings, control: ControlPlane, parting: Parting) -> None:
        self._settings = settings
        self._control = control
        self._parting = parting
        self._served_until_s = -inf
        self._phase = Phase.RUNNING
        self._due_s = inf
        self._signal_s = inf
        self._delay_until_s = inf
        self._hand_over_until_s = inf
        self._proposed_s = -inf
        self._order: StopRequested | None = None
        self._order_until_s = -inf
        self._stopped_by: RingRecord | None = None
        """The record whose absence named this process."""
        self._is_saving = False

    @property
    def has_begun(self) -> bool:
        """Whether the node was asked to leave."""
        return self._phase is not Phase.RUNNING

    @property
    def is_finishing_writes(self) -> bool:
        """Whether a full stop has begun, and this node must still accept the writes that began before it.

        If the owners stopped one by one, each could end with another version of a busy key, and none would count.
        """
        absence = self._own_absence()
        return absence is not None and absence.is_full_stop and not self._control.ownership.is_retired

    def unreadiness(self) -> str | None:
        """Return why the stop makes this node unready, or an empty text if it counts as ready. None while it runs.

        A node that holds is ready, because Kubernetes does not scale a set down while its pods are unready.
        """
        if self._phase is Phase.RUNNING:
            return None
        if self._is_held():
            return ""
        return "leaving the cluster" if self._stopped_by is None and self._phase is not Phase.DECIDING else "stopping"

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return self._due_s

    def begin(self, event: LeaveRequested, now: Instant) -> list[Effect]:
        """Announce the stop. Unless this node may keep its place, the other members then remove it from the ring."""
        if self._signal_s == inf:
            self._signal_s, self._served_until_s = now.monotonic_s, now.monotonic_s + event.serve_s
        effects: list[Effect] = []
        if self._phase is Phase.RUNNING:
            self._due_s, self._order = inf, None
            self._hand_over_until_s = now.monotonic_s + self._settings.drain_timeout - GOODBYE_S
            if not self._settings.state_dir:
                self._phase, effects = Phase.HANDING_OVER, self._announce("leaving", now)
            elif obstacle := lasting_obstacle(self._control.cluster.record, self._settings.id):
                effects = self._hand_over(obstacle, now)
            else:
                self._phase, effects = Phase.DECIDING, self._announce("stopping", now)
                self._control.cluster.progress.watch("stop", None, HAND_OVER_LOOK_S, ASK_MAX_S, now)
        if self._phase is Phase.HANDING_OVER:
            self._due_s = min(self._due_s, now.monotonic_s + event.serve_s)
        elif self._phase is Phase.DECIDING and self._delay_until_s == inf:
            self._due_s = self._delay_until_s = now.monotonic_s + max(event.serve_s, GATHER_S)
        return effects

    def order_stop(self, event: StopRequested, now: Instant) -> list[Effect]:
        """Begin to propose a full stop."""
        if self._phase is Phase.RUNNING:
            self._order, self._order_until_s, self._due_s = event, now.monotonic_s + ORDER_KEPT_S, now.monotonic_s
        return []

    def on_saved(self, event: StateSaved, now: Instant) -> list[Effect]:
        """Take note that nothing is left to do before the exit."""
        self._is_saving = False
        return [note(now, "state-saved", self._settings.id, event.error or "complete")]

    def poll(self, view: ClusterView, ring: Ring, now: Instant) -> list[Effect]:
        """Advance through the phases that are over."""
        control, effects = self._control, self._poll_serving(view, ring, now)
        etcd = control.etcd
        if self._phase is Phase.FINISHING and now.monotonic_s >= self._due_s:
            self._due_s = now.monotonic_s + HAND_OVER_LOOK_S
            # A script needs this node as an owner to end well. In a full stop, no owner is left for it anyway.
            if self.is_finishing_writes or self._has_parted(now):
                self._phase, self._due_s = Phase.HOLDING, inf
                effects += self._retire(self._stopped_by, now)
        if self._phase is Phase.HOLDING and not self._is_held() and self._has_parted(now):
            effects += self._deregister(now)
        if self._phase is Phase.DEREGISTERING and (etcd is None or etcd.left):
            self._phase, self._due_s = Phase.LINGERING, now.monotonic_s + LEAVE_LINGER_S
        if self._phase is Phase.LINGERING and (now.monotonic_s >= self._due_s or self._due_s == inf):
            self._due_s = inf
            if not self._is_saving:
                self._phase = Phase.STOPPED
                effects.append(Stop(0, "left the cluster" if self._stopped_by is None else "stopped for a restart"))
        return effects

    def _poll_serving(self, view: ClusterView, ring: Ring, now: Instant) -> list[Effect]:
        """Advance through the first three phases."""
        phase, cluster = self._phase, self._control.cluster
        if phase is not Phase.RUNNING and phase is not Phase.DECIDING and phase is not Phase.HANDING_OVER:
            return []
        if self._own_absence() is not None:
            self._phase, self._due_s, self._stopped_by = Phase.FINISHING, now.monotonic_s + FINISH_S, cluster.record
            cluster.progress.unwatch("stop")
            return []
        if now.monotonic_s < self._due_s:
            return []
        self._due_s = now.monotonic_s + HAND_OVER_LOOK_S
        if phase is Phase.RUNNING:
            return self._follow_order(view, now)
        if phase is Phase.DECIDING:
            return self._decide(view, ring, now)
        if now.monotonic_s < self._hand_over_until_s and self._is_being_copied(view):
            return []
        if not self._has_parted(now):
            return []
        effects, record = self._deregister(now), cluster.record
        if self._settings.state_dir and not lasting_obstacle(record, self._settings.id):
            effects += self._retire(record, now)
        return effects

    # --- keeping the place ------------------------------------------------------------------------------

    def _own_absence(self) -> Absence | None:
        record = self._control.cluster.record
        absence = None if record is None else record.absence
        return absence if absence is not None and absence.stops(self._control.swim.member) else None

    def _is_held(self) -> bool:
        absence = self._own_absence()
        return absence is not None and absence.hold and self._signal_s == inf

    def _follow_order(self, view: ClusterView, now: Instant) -> list[Effect]:
        cluster, order = self._control.cluster, self._order
        if order is None or cluster.record is None or now.monotonic_s >= self._order_until_s:
            self._order, self._due_s = None, inf
            return []
        if stop_objection(cluster, view, force=order.force):
            return []
        return self._propose(full_stop(cluster.record, view, self._settings, "by an operator", hold=order.hold), now)

    def _decide(self, view: ClusterView, ring: Ring, now: Instant) -> list[Effect]:
        cluster = self._control.cluster
        plan = plan_stop(cluster, view, ring, self._signal_s)
        record, serving = plan.record, [row for row in view.members if row.member.state == "serving"]
        has_heir = any(row.in_ring and row.gossip == "alive" and not row.is_restarting for row in serving)
        share = PATIENCE_SHARE if has_heir or record is not None else LAST_CHANCE_SHARE
        is_late = now.monotonic_s >= self._delay_until_s + share * (self._hand_over_until_s - self._delay_until_s)
        if record is None:
            return [] if plan.may_pass and not is_late else self._hand_over(plan.obstacle, now)
        if plan.obstacle and not is_late:
            return []
        if record.full_stop is not None and (is_late or cluster.objection()):
            return self._control.impose(record, now)  # No member stays that could want another record.
        return self._hand_over("etcd did not accept the record", now) if is_late else self._propose(record, now)

    def _propose(self, record: RingRecord, now: Instant) -> list[Effect]:
        if now.monotonic_s < self._proposed_s + PROPOSE_AGAIN_S:
            return []
        self._proposed_s = now.monotonic_s
        return self._control.amend(record, now)

    def _retire(self, record: RingRecord | None, now: Instant) -> list[Effect]:
        """Stop acting as an owner for good, and save. `record` is the one under which this node stops."""
        assert record is not None
        self._control.ownership.retire()
        self._control.cluster.proposer.hurry()  # The ring of a full stop has waited for this.
        if not self._settings.state_dir:
            return []
        self._is_saving = True
        stop = record.absence.stop if record.absence is not None and record is self._stopped_by else ""
        return [SaveState(Departure(self._settings.id, record.cluster_id, stop, record.text, now.unix_ms))]

    # --- leaving ----------------------------------------------------------------------------------------

    def _announce(self, state: MemberState, now: Instant) -> list[Effect]:
        swim = self._control.swim
        return swim.update(replace(swim.member, state=state), now)

    def _hand_over(self, obstacle: str, now: Instant) -> list[Effect]:
        self._phase = Phase.HANDING_OVER
        self._control.cluster.progress.unwatch("stop")
        detail = f"this node cannot keep its place: {obstacle}"
        return [note(now, "handing-off", self._settings.id, detail), *self._announce("leaving", now)]

    def _has_parted(self, now: Instant) -> bool:
        """Have the hub say farewell. Return whether it is done, or has run out of time."""
        exit_s = min(self._signal_s, now.monotonic_s) + self._settings.drain_timeout
        return self._parting.finish(self._served_until_s, exit_s - 2 * LEAVE_LINGER_S, now.monotonic_s)

    def _deregister(self, now: Instant) -> list[Effect]:
        self._phase, self._due_s = Phase.DEREGISTERING, inf
        etcd = self._control.etcd
        return self._control.swim.leave(now) + (etcd.leave(now) if etcd is not None else [])

    def _is_being_copied(self, view: ClusterView) -> bool:
        """Return whether other members are copying this node's data, or will do so soon."""
        record, etcd, own = self._control.cluster.record, self._control.etcd, self._settings.id
        if record is None or record.full_stop is not None:
            return False
        others = [row for row in view.members if row.in_ring and row.member.id != own and row.gossip == "alive"]
        stay = any(row.member.state != "leaving" and not row.is_restarting for row in others)
        is_possible = etcd is None or etcd.reachable
        return stay and record.owner_place(own) is not None and (is_possible or record.place(own) is None)
