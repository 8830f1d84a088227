"""A graceful leave.

| Phase | The node | Until |
|---|---|---|
| RUNNING | serves | it is asked to leave |
| HANDING_OVER | serves, announced as leaving | the shutdown delay is over, and others have copied its data |
| DEREGISTERING | has broadcast its leave | its etcd lease is revoked |
| LINGERING | serves peers that have not heard yet | `LEAVE_LINGER_S` has passed |
| STOPPED | exits | |
"""

from __future__ import annotations

import enum
from math import inf
from typing import Final

from msgspec.structs import replace

from zephyr.config import Settings
from zephyr.node.control import ControlPlane
from zephyr.protocol.events import (
    Effect,
    LeaveRequested,
    Stop,
)
from zephyr.protocol.model import (
    ClusterView,
    Instant,
)

HAND_OVER_LOOK_S: Final = 0.05
"""Interval at which a leaving node checks whether the others have copied its data."""
GOODBYE_S: Final = 1.5
"""Time reserved for leaving: to end the lease, and to inform the other nodes."""
LEAVE_LINGER_S: Final = 0.5
"""Time for which a node still serves peers after it has left, until they have learned of it."""


class Phase(enum.Enum):
    """The rows of the table above."""

    RUNNING = enum.auto()
    HANDING_OVER = enum.auto()
    DEREGISTERING = enum.auto()
    LINGERING = enum.auto()
    STOPPED = enum.auto()


class Shutdown:
    """Takes a node through the phases of leaving."""

    def __init__(self, settings: Settings, control: ControlPlane) -> None:
        self._settings = settings
        self._control = control
        self._phase = Phase.RUNNING
        self._due_s = inf
        self._hand_over_until_s = inf

    @property
    def has_begun(self) -> bool:
        """Whether the node was asked to leave."""
        return self._phase is not Phase.RUNNING

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return self._due_s

    def begin(self, event: LeaveRequested, now: Instant) -> list[Effect]:
        """Announce the leave, so that the other members remove this node from the ring."""
        if self._phase is Phase.RUNNING:
            self._phase = Phase.HANDING_OVER
            self._hand_over_until_s = now.monotonic_s + self._settings.drain_timeout - GOODBYE_S
        if self._phase is Phase.HANDING_OVER:
            self._due_s = min(self._due_s, now.monotonic_s + event.serve_s)
        swim = self._control.swim
        return swim.update(replace(swim.member, state="leaving"), now)

    def poll(self, view: ClusterView, now: Instant) -> list[Effect]:
        """Advance through the phases that are over."""
        etcd = self._control.etcd
        effects: list[Effect] = []
        if self._phase is Phase.HANDING_OVER and now.monotonic_s >= self._due_s:
            if now.monotonic_s < self._hand_over_until_s and self._is_being_copied(view):
                self._due_s = now.monotonic_s + HAND_OVER_LOOK_S
                return []
            self._phase, self._due_s = Phase.DEREGISTERING, inf
            effects += self._control.swim.leave(now)
            effects += etcd.leave(now) if etcd is not None else []
        if self._phase is Phase.DEREGISTERING and (etcd is None or etcd.left):
            self._phase, self._due_s = Phase.LINGERING, now.monotonic_s + LEAVE_LINGER_S
        if self._phase is Phase.LINGERING and now.monotonic_s >= self._due_s:
            self._phase, self._due_s = Phase.STOPPED, inf
            effects.append(Stop(0, "left the cluster"))
        return effects

    def _is_being_copied(self, view: ClusterView) -> bool:
        """Return whether other members are copying this node's data, or will do so soon."""
        record, etcd, own = self._control.cluster.record, self._control.etcd, self._settings.id
        if record is None:
            return False
        others = [row for row in view.members if row.in_ring and row.member.id != own and row.gossip == "alive"]
        stay = any(row.member.state != "leaving" for row in others)
        is_possible = etcd is None or etcd.reachable
        return stay and record.owner_place(own) is not None and (is_possible or record.place(own) is None)
