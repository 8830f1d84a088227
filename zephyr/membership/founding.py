"""Makes a ring where no member is left to propose one. These two rules are not in the policy's table.

- *First ring.* If no member knows a record, the present nodes make the first ring after `FIRST_RING_WAIT_S`. They also
  do so when every member has left the ring. A node whose state file has the record of a full stop proposes that one,
  and so does a node whose folder has kept a record (`zephyr.membership.kept_ring`). With any other file, it waits for
  the grace time, because a new cluster would invalidate the state files of the other members. Without etcd, a
  node founds a cluster only when most of its seeds answer, because the others may have one beyond a partition.
- *Takeover.* If no member of the ring is registered or heard for `absent_max_s`, all nodes were replaced. The present
  nodes then take over, unless they are outvoted or a member is still only suspected. A drained node waits for the end
  of a full stop, which may last longer than any grace time. A former member that still hands its data off is copied,
  and not given up. If it takes over itself, it keeps its place.
  An operator's eviction of any member makes the takeover happen at once, unless the record has a full stop.
"""

import random
from collections.abc import Mapping
from math import inf

from msgspec.structs import replace

from zephyr.config import MEMBERS_MAX, Settings
from zephyr.etcd.lease import EtcdMembership, absent_max_s
from zephyr.gossip.discovery import DEAD_PING_INTERVAL_S
from zephyr.gossip.swim import Swim
from zephyr.membership.liveness import MemberLiveness
from zephyr.membership.machines import new_place
from zephyr.membership.majority_check import MajorityCheck
from zephyr.membership.progress import RingProgress
from zephyr.membership.removals import leaving_ids
from zephyr.membership.turns import ANSWER_S, TURN_MAX_S, ProposalTurns, wait_factor_for
from zephyr.protocol.identity import CLUSTER_ID_BYTES
from zephyr.protocol.model import NO_RING, Instant, Member, NodeId
from zephyr.ring.record import Place, ReplicationConfig, RingRecord, first_record

FIRST_RING_WAIT_S = 2.0
"""Time that the nodes of a new cluster have to appear before the first ring is made."""
SAVED_RING_WAIT_S = 1.5
"""The same for a node that has saved a ring. That node must propose before nodes without a saved ring do."""
OLD_RING_WAIT_S = DEAD_PING_INTERVAL_S + 1.0
"""The same for a node that hears nobody, and whose saved ring has a version that it does not speak. If that cluster
still runs, it must reach the node before this uses up its state file (`zephyr.membership.old_clusters`)."""


class RingFounder:
    """Proposes a ring of the present nodes: the first one, or one that replaces a deserted ring."""

    def __init__(
        self, settings: Settings, etcd: EtcdMembership | None, swim: Swim, progress: RingProgress, rng: random.Random,
        *, liveness: MemberLiveness, turns: ProposalTurns, majority: MajorityCheck,
    ) -> None:  # fmt: skip
        self.saved: RingRecord | None = None
        """The record that the state folder has kept, or that of the full stop that the state file is from."""
        self.expects_others = False
        """Whether there is neither, but a state file that shows other members."""
        self._settings = settings
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._rng = rng
        self._liveness = liveness
        self._turns = turns
        self._majority = majority
        self._without_ring_s = inf
        """Time since which this node knows no record with members."""
        self._founders: set[NodeId] = set()
        """The nodes that have been present since then."""
        self._deserted_s = inf
        """Time since which no member of the ring is registered or heard, or has changed the record."""
        self._deserted_version = NO_RING

    def on_state_file(self, full_stop: RingRecord | None, *, expects_others: bool) -> None:
        """Take note of the stop that this node's state file is from."""
        self.saved = full_stop
        self.expects_others = expects_others

    def on_kept_ring(self, record: RingRecord) -> None:
        """Resume this ring. The wait after a start then protects the absent members, also from new nodes."""
        self.saved, self.expects_others = record, False

    def cancel_first_ring(self) -> None:
        """End the wait for founders, because a ring exists."""
        self._without_ring_s = inf
        self._founders.clear()
        self._progress.unwatch("founding")

    def cancel_takeover(self) -> None:
        """End the wait for a takeover, because this node is in the ring."""
        self._deserted_s = inf

    def make_first_ring(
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
        wait_s = self._first_wait_s(saved)
        if self.expects_others and record is None:
            wait_s = max(wait_s, self._settings.restart_grace)
        if saved is not None or not self._turns.stands_by(present, self._without_ring_s + wait_s - TURN_MAX_S / 2, now):
            # A member may learn of a ring after this node has connected to it.
            self._progress.watch("founding", None, FIRST_RING_WAIT_S * 0.4, inf, now)
        else:
            self._progress.unwatch("founding")
        if self._turns.wait_until(self._without_ring_s + wait_s, now):
            return None
        if is_asking:
            self._turns.wake_at(now.monotonic_s + ANSWER_S)
            return None
        if record is None and self.awaits_seeds:
            return None
        if not self._turns.try_take(present if saved is None else (), now):
            return None
        if saved is not None:
            return saved
        return self._ring_of(present, record, now)

    @property
    def awaits_seeds(self) -> bool:
        """Whether this node would found a cluster without etcd, and too few of its seeds answer."""
        return self._etcd is None and self.saved is None and not self._swim.seeds.do_most_answer()

    def _first_wait_s(self, saved: RingRecord | None) -> float:
        """Return for how long other nodes may appear before the first ring."""
        if self._settings.is_solitary:  # No other node can appear, and none can have saved its ring.
            return 0.0
        appeared = max(self._swim.size, 0 if self._etcd is None else len(self._etcd.registrations))
        if saved is None:
            return FIRST_RING_WAIT_S * wait_factor_for(appeared)
        is_old = saved.cluster_version < self._swim.member.version_min
        return OLD_RING_WAIT_S if is_old and appeared == 1 else SAVED_RING_WAIT_S

    def _ring_of(self, present: Mapping[NodeId, Member], record: RingRecord | None, now: Instant) -> RingRecord:
        """Return the record that follows one without members, or else that of a new cluster."""
        places = _first_places(present)
        own = self._settings.id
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

    def may_take_over_now(self, record: RingRecord) -> bool:
        """Return whether an operator can end the wait. In a recorded full stop, the files are known to exist."""
        return record.full_stop is None and self._is_deserted(record)

    def _is_deserted(self, record: RingRecord) -> bool:
        registrations = self._etcd.registrations if self._etcd is not None else {}
        return not any(item in registrations or self._liveness.is_heard(item) for item in record.ids)

    def take_over(
        self, record: RingRecord, present: Mapping[NodeId, Member], now: Instant, *, is_ordered: bool = False
    ) -> RingRecord | None:
        """Replace a ring that has no members left. This node is not in it. An operator's order ends the wait."""
        is_waiting = record.full_stop is not None and self._settings.id in record.admin_commands.drained
        if not self._is_deserted(record) or is_waiting or self._settings.id not in present:
            self._deserted_s = inf
            return None
        if record.version != self._deserted_version and record.by in record.ids:
            self._deserted_s = inf  # A member has made this record, even if this node has yet to hear it.
        self._deserted_s, self._deserted_version = min(self._deserted_s, now.monotonic_s), record.version
        wait_s = max(absent_max_s(self._settings), 0 if record.absence is None else record.absence.grace)
        is_due = is_ordered and self.may_take_over_now(record)
        may_run = self._majority.is_outvoted or any(self._swim.is_live(item) for item in record.ids)
        is_early = not is_due and (self._turns.wait_until(self._deserted_s + wait_s, now) or may_run)
        if is_early or not self._turns.try_take(present, now):
            return None
        places = _first_places(present)
        why = "no member of the ring is left; the present nodes take over"
        handing_off = [item for item in leaving_ids(record) if item not in present and self._liveness.is_heard(item)]
        gone = (*record.ids, *[item for item in leaving_ids(record) if item not in handing_off and item not in present])
        return record.next(self._settings.id, why, put=places, lost=gone, config=self._own_config)

    @property
    def _own_config(self) -> ReplicationConfig:
        return ReplicationConfig(self._settings.replicas, self._settings.virtual_nodes)


def _first_places(present: Mapping[NodeId, Member]) -> list[Place]:
    """Return the places of a new ring, for as many nodes as a ring can have."""
    return [new_place(member) for member in present.values()][:MEMBERS_MAX]
