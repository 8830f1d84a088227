"""Remembers which owners have died, arrived and returned, as evidence for `zephyr.diagnosis` alone.

A view tells only the present, in which an owner that was killed and a drained member that was killed look alike. So
this node follows each member through its views:

    what it sees                                         what that means
    a live member has a place, or has restarted          it is needed
    it announces a stop, or loses its place while alive  it is released: a leave, a drain or an eviction
    a needed member is dead                              a death, dated by its last packet
    a member that was not known before gets a place      an arrival, dated by its first appearance
    a dead member is alive                               a return

A member is forgotten when the view no longer lists it, which bounds this memory. A restart clears it.
"""

from math import inf
from typing import Final

from zephyr.documents.views import Change, Return
from zephyr.etcd.lease import EtcdMembership
from zephyr.gossip.swim import Swim
from zephyr.protocol.model import ClusterView, MemberView, NodeId

CHANGES_MAX: Final = 128
"""Limit of the deaths and arrivals that are reported. The oldest go first, so a death never lacks a later arrival."""
VERDICTS_MAX: Final = 8
RESTART_MAX_S: Final = 300.0
"""A released member that is back within this time has only restarted, and takes nobody else's place."""


class _History:
    """What this node has seen of one member. Times are monotonic seconds."""

    def __init__(self, epoch: int, arrived_s: float) -> None:
        self.epoch = epoch
        self.arrived_s = arrived_s
        """-inf for a member that was there before this node."""
        self.has_owned = False
        self.is_owner = False
        self.released_s = inf
        """Infinite while the member is needed."""
        self.dead_s = inf
        """The time of gossip's verdict, while that holds."""
        self.verdicts_s: tuple[float, ...] = ()
        """The latest verdicts after which it has returned. A long pause changes its epoch, just as a restart does."""
        self.partition_ended_s = -inf

    @property
    def is_missed(self) -> bool:
        """Whether the member is dead, although it was needed."""
        return self.has_owned and self.released_s == inf and self.dead_s != inf


class MemberChanges:
    """Follows the views of one node, and reports the deaths, arrivals and returns in them."""

    def __init__(self, swim: Swim, etcd: EtcdMembership | None) -> None:
        self._swim = swim
        self._etcd = etcd
        self._histories: dict[NodeId, _History] = {}
        self._has_seen_ring = False

    def follow(self, view: ClusterView, now_s: float) -> None:
        """Take note of a new view."""
        histories: dict[NodeId, _History] = {}
        for row in view.members:
            history = self._histories.get(row.member.id)
            if history is None:
                history = _History(row.member.epoch, now_s if self._has_seen_ring else -inf)
            self._follow_need(history, row, now_s)
            self._follow_process(history, row, now_s)
            histories[row.member.id] = history
        self._histories = histories
        self._has_seen_ring = self._has_seen_ring or bool(view.owners)

    def _follow_need(self, history: _History, row: MemberView, now_s: float) -> None:
        is_alive = row.gossip == "alive"
        is_stopping = row.gossip == "left" or row.member.state != "serving" or row.is_restarting
        if is_stopping or (is_alive and history.is_owner and not row.in_ring and history.dead_s == inf):
            history.released_s = min(history.released_s, now_s)
        elif is_alive and (row.in_ring or row.member.epoch != history.epoch):
            if now_s - history.released_s > RESTART_MAX_S and self._has_death_since(history.released_s):
                history.arrived_s = now_s
            history.released_s = inf
        history.is_owner = row.in_ring
        history.has_owned = history.has_owned or row.in_ring

    def _has_death_since(self, since_s: float) -> bool:
        return any(history.is_missed and history.dead_s > since_s for history in self._histories.values())

    def _follow_process(self, history: _History, row: MemberView, now_s: float) -> None:
        if row.gossip == "unknown":  # A new process has registered, and may never be heard.
            return
        history.epoch = row.member.epoch
        if row.gossip == "dead":
            history.dead_s = min(history.dead_s, now_s)
        elif history.dead_s != inf:
            if self._etcd is not None and self._etcd.renewed_after_s(row.member.id) > history.dead_s:
                history.partition_ended_s = now_s
            history.verdicts_s = (*history.verdicts_s, history.dead_s)[-VERDICTS_MAX:]
            history.dead_s = inf

    def changes(self, now_s: float, stopped_s: float = inf) -> list[Change]:
        """Return the members that are missed, and those that have arrived since the first death, or since a stop."""
        events: list[tuple[float, NodeId, bool]] = []
        for node_id, history in self._histories.items():
            status = self._swim.status(node_id)
            if history.is_missed and status is not None and status.heard_s > -inf:  # Hearsay has no date.
                events.append((status.heard_s, node_id, True))
            if history.has_owned:
                events.append((history.arrived_s, node_id, False))
        events.sort()
        changes: list[Change] = []
        for at_s, member, is_death in events[-CHANGES_MAX:]:
            if is_death or changes or at_s > stopped_s:
                changes.append({"id": member, "name": member, "is_death": is_death, "age_s": round(now_s - at_s, 3)})
        return changes

    def returns(self, now_s: float) -> list[Return]:
        """Return the members that have come back after gossip had declared them dead."""
        returns: list[Return] = []
        for node_id, history in self._histories.items():
            if history.verdicts_s:
                ages_s = [round(now_s - at_s, 3) for at_s in history.verdicts_s]
                ended_s = None if history.partition_ended_s == -inf else round(now_s - history.partition_ended_s, 3)
                returns.append({"id": node_id, "verdict_ages_s": ages_s, "partition_ended_s": ended_s})
        return returns
