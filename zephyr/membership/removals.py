"""Decides when members lose their places: those that leave or are evicted, and those that are silent.

Before a silent member is removed, the proposer pings all members once more, the silent one included. The silent member
keeps its place until the next round if it acks. Its other packets do not count, because it may be able only to send.
The answers to this very round must show that the proposer is not outvoted (`zephyr.membership.votes`). Otherwise, it
may be the one that is cut off.
"""

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from zephyr.config import Settings
from zephyr.gossip.swim import Swim
from zephyr.membership.liveness import MemberLiveness
from zephyr.membership.majority_check import MajorityCheck
from zephyr.membership.policy import Proposal
from zephyr.membership.progress import RingProgress
from zephyr.membership.turns import ANSWER_S, ASK_AGAIN_S, ProposalTurns
from zephyr.protocol.events import Effect
from zephyr.protocol.model import Instant, NodeId
from zephyr.ring.record import RingRecord


class _PingRound(NamedTuple):
    """A ping round to all members before a removal."""

    asked_s: float
    silent: frozenset[NodeId]
    """The members that it is about."""
    was_outvoted: bool
    """Whether this node was outvoted when it asked. If so, a network that works again now may have lost the round."""


_NO_ROUND = _PingRound(-inf, frozenset(), was_outvoted=True)


class MemberRemovals:
    """Holds an operator's evictions, and runs the ping round before silent members are removed."""

    def __init__(
        self, settings: Settings, swim: Swim, progress: RingProgress,
        *, liveness: MemberLiveness, turns: ProposalTurns, majority: MajorityCheck,
    ) -> None:  # fmt: skip
        self.evictions: set[NodeId] = set()
        """Members that an operator wants to remove."""
        self._down: set[NodeId] = set()
        """Those of them that the operator knows to be down, even if gossip has no verdict yet."""
        self._settings = settings
        self._swim = swim
        self._progress = progress
        self._liveness = liveness
        self._turns = turns
        self._majority = majority
        self._round = _NO_ROUND
        self._silent_s = inf
        """Time since which there are silent members to remove."""

    @property
    def is_waiting(self) -> bool:
        """Whether the last poll found silent members to remove."""
        return self._silent_s != inf

    def evict(self, node_id: NodeId, *, is_down: bool = False) -> None:
        """Remove a member whatever the membership sources say."""
        self.evictions.add(node_id)
        if is_down:
            self._down.add(node_id)

    def on_record(self, record: RingRecord) -> None:
        """Forget the evictions that a new record has carried out."""
        self.evictions.intersection_update(record.ids)
        self._down &= self.evictions

    def poll(
        self, record: RingRecord, proposals: Mapping[NodeId, Proposal], now: Instant
    ) -> tuple[list[NodeId], list[NodeId], list[Effect]]:
        """Return the members to remove that can hand over their data, those that are lost, and the pings to send."""
        removed, lost, pings = self._removed(record, proposals, now)
        lost += [item for item in (*removed, *leaving_ids(record)) if item not in lost and self._has_ended(item)]
        removed = [item for item in removed if item not in lost]
        return removed, [item for item in lost if item in self.evictions or not self._may_share_stop(item)], pings

    def is_last_to_leave(self, record: RingRecord) -> bool:
        """Return whether this node has left without saving, and no member of either ring stays that has the data."""
        if self._settings.state_dir or not all(map(self._has_ended, record.ids)):
            return False
        former = [self._swim.status(item) for item in leaving_ids(record) if not self._has_ended(item)]
        return all(status is not None and status.member.state == "leaving" for status in former)

    def _may_share_stop(self, node_id: NodeId) -> bool:
        """Return whether a member may have saved in a full stop of which this node, stopping too, has not heard yet.

        Only a member that goes on serving knows that there is no such stop, so the removal is left to those.
        """
        own, status = self._swim.member, self._swim.status(node_id)
        if own.state == "serving" or not self._settings.state_dir:
            return False
        if status is None:
            return node_id == own.id
        has_stopped = status.state == "left" or (status.has_ended and status.member.state != "serving")
        return has_stopped and bool(status.member.extension("saves"))

    def _removed(
        self, record: RingRecord, proposals: Mapping[NodeId, Proposal], now: Instant
    ) -> tuple[list[NodeId], list[NodeId], list[Effect]]:
        """Return the members that leave, the dead ones to remove now, and the ping round to send before a removal."""
        willing = [item for item in record.ids if proposals.get(item) == "let go" or item in self.evictions]
        if not any(self._liveness.is_heard(item) for item in record.ids if item not in willing):
            willing = [item for item in willing if self._has_ended(item)]  # Nobody stays, so each serves until exit.
        silent = [item for item in record.ids if proposals.get(item) == "remove"]
        silent += [item for item in leaving_ids(record) if self._is_silent(item, now)]
        if not silent:
            self._round = _NO_ROUND
            self._silent_s = inf
            return willing, [], []
        self._turns.want(now)
        self._silent_s = min(self._silent_s, now.monotonic_s)
        if self._turns.stands_by(record.ids, self._silent_s, now):
            return willing, [], []
        last = self._round
        may_remove = not last.was_outvoted and self._majority.has_enough_answers(last.asked_s)
        still = [item for item in silent if item in last.silent and not self._liveness.has_acked(item, last.asked_s)]
        needs_another_round = not may_remove or not last.silent.issuperset(silent) or not still
        if needs_another_round and not self._turns.wait_until(last.asked_s + ASK_AGAIN_S, now):
            self._round = _PingRound(now.monotonic_s, frozenset(silent), self._majority.is_outvoted)
            self._turns.wait_until(now.monotonic_s + ANSWER_S, now)
            return willing, [], self._progress.ask_now(now, silent=silent)
        if self._turns.wait_until(last.asked_s + ANSWER_S, now):
            return willing, [], []
        return willing, still if may_remove else [], []

    def _has_ended(self, node_id: NodeId) -> bool:
        """Return whether a leaving member has certainly stopped serving. An operator's eviction confirms that."""
        if node_id == self._settings.id:
            return self._swim.is_leaving
        record = self._swim.status(node_id)
        if record is None or node_id in self._down:
            return node_id in self.evictions
        return not record.is_live and (record.has_ended or node_id in self.evictions)

    def _is_silent(self, node_id: NodeId, now: Instant) -> bool:
        """Return whether a member that leaves has been dead for `evict_after`. It may still serve others."""
        record = self._swim.status(node_id)
        if record is None or record.state != "dead" or self._has_ended(node_id):
            return False
        return not self._turns.wait_until(record.since_s + self._settings.evict_after, now)


def leaving_ids(record: RingRecord) -> list[NodeId]:
    """Return the members that this change removes from the ring while their data is still being copied."""
    if record.former is None:
        return []
    ids = (place.id for place in record.former.places)
    return [item for item in ids if record.place(item) is None and item not in record.former.lost]
