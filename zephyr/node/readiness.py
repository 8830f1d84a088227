"""Readiness: whether load balancers should send clients to this node.

A node is ready if it can serve requests from the cluster's data. It stays ready while it copies data, because after a
death all other nodes copy, and some of them must serve clients meanwhile.

A stricter rule holds for a node that has just started, or that was removed and joined again. It becomes ready when it
has its place in the ring, and every member holds its data. A rolling restart that waits for readiness therefore never
loses a key. The node waits while any member's copying advances, and `STALLED_MAX_S` without progress. It waits without
a limit for its place in the ring, because each node that restarts without one takes its copies away. Only a node that
cannot get a place for now is ready without one: while etcd is unavailable or refuses to write, or while the node is
drained.

A node that is back from a restart also waits until the ring record shows no absence, so that the next machine may stop.
After a full stop, nodes count as ready while others are still away. The first node can serve nothing, but an
orchestrator that starts one node after the other would otherwise never start the rest. The same holds for a node that
waits because etcd may have missed such a stop (`zephyr.membership.startup_wait`, `zephyr.membership.wake`).
"""

from functools import partial
from math import inf
from typing import Final

from zephyr.config import MEMBERS_MAX, SLOTS, Settings
from zephyr.membership.ownership import OwnershipLease
from zephyr.membership.reconciler import Reconciler
from zephyr.membership.turns import wait_factor_for
from zephyr.node.saved_state import SavedState
from zephyr.protocol.model import ClusterView, Instant, NodeId
from zephyr.replication.coordinator import Coordinator
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.restore import Restore

LOOK_AROUND_FIRST_S: Final = 0.05
LOOK_AROUND_MAX_S: Final = 0.5
"""A new node asks the other members whether they have copied their data. The pauses double from the first value to this
one, because copying may take a moment or many minutes. In a large ring, they go on doubling in proportion to its
size."""
STALLED_MAX_S: Final = 30.0
"""A new node waits at most this long while no data is copied anywhere."""
SLOTS_SAMPLED: Final = 64
"""Number of slots in the sample that shows whether the node can serve most keys."""
_ADVICE: Final = "check --gossip-keyring, and the gossip ports of all nodes"


class Readiness:
    """Evaluates the conditions that a node must meet before clients are sent to it."""

    def __init__(
        self,
        settings: Settings,
        reconciler: Reconciler,
        ownership: OwnershipLease,
        *,
        rebalancing: Rebalancing,
        restore: Restore,
        saved: SavedState,
        coordinator: Coordinator,
        now: Instant,
    ) -> None:
        self._settings = settings
        self._reconciler = reconciler
        self._ownership = ownership
        self._rebalancing = rebalancing
        self._restore = restore
        self._saved = saved
        self._coordinator = coordinator
        self._has_settled = False
        """Whether every member has held its data once since this node started, or since it joined the ring again."""
        self._due_s = inf
        self._progress: tuple[int, ...] = ()
        self._progress_s = self._event_s = now.monotonic_s
        """Monotonic seconds of the last progress in copying, and of the last event."""

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return self._due_s

    def restart(self) -> None:
        """Apply the rule for new nodes again, because this node must refetch its data."""
        self._has_settled = False

    def poll(self, view: ClusterView, now: Instant) -> None:
        """After a start, find out when all members hold their data."""
        self._event_s, self._due_s = now.monotonic_s, inf
        if self._has_settled:
            return
        if self._waits_for_others(view, now):
            awaited = partial(self._copying, view)
            pause_max_s = LOOK_AROUND_MAX_S * wait_factor_for(len(view.owners))
            self._reconciler.progress.watch("readiness", None, LOOK_AROUND_FIRST_S, pause_max_s, now, awaited=awaited)
        else:
            self._reconciler.progress.unwatch("readiness")

    def _waits_for_others(self, view: ClusterView, now: Instant) -> bool:
        if not view.owners or _awaits_place(self._settings.id, view) or self._awaits_starts():
            self._progress_s = now.monotonic_s
            return False
        copying = self._copying(view)
        reported = [self._reconciler.progress.report(node_id).copied for node_id in copying]
        copied = self._rebalancing.transfers.progress + self._coordinator.body_fetcher.pages_taken
        progress = (copied, self._rebalancing.unsent, *reported)
        if progress != self._progress:
            self._progress, self._progress_s = progress, now.monotonic_s
        is_stalled = now.monotonic_s >= self._progress_s + STALLED_MAX_S
        has_data = self._rebalancing.is_done and not self._rebalancing.awaits_bodies
        if (has_data and not copying and not self._awaits_return(view)) or is_stalled:
            self._has_settled = True
            return False
        self._due_s = self._progress_s + STALLED_MAX_S
        return self._rebalancing.is_done

    def missing(self, view: ClusterView) -> str:
        """Return the first unmet condition. Empty if the node is ready."""
        if not view.owners:
            return f"no ring is known yet: {self._reconciler.why_no_ring()}"
        if self._awaits_starts():
            return ""
        outvoted = self._reconciler.majority.outvoted if self._event_s >= self._ownership.until_s else None
        others = (row for row in view.members if row.member.id != self._settings.id)
        do_others_run = any(row.in_ring and row.etcd == "registered" for row in others)
        if self._reconciler.is_isolated and (outvoted is None or do_others_run):
            return f"none of the other members can be heard: {_ADVICE}"
        if outvoted is not None:
            is_shut_out = do_others_run and _awaits_place(self._settings.id, view)
            return self._why_unsettled(view) if is_shut_out else str(outvoted)
        if self._coordinator.skew.is_off:
            return f"this node's clock is {abs(self._coordinator.skew.ms)} ms from its peers'"
        served = self._slots_served()
        if 2 * served < SLOTS_SAMPLED:
            return f"too few owners can be reached: about {100 * served // SLOTS_SAMPLED} % of the keys can be served"
        if not self._has_settled:
            return self._why_unsettled(view)
        return "removing the state file" if self._saved.holds_back(self._reconciler.record) else ""

    def _why_unsettled(self, view: ClusterView) -> str:
        if _awaits_place(self._settings.id, view):
            return _why_no_place(self._reconciler.swim.member.peer, view)
        if self._restore.is_loading:
            return f"loading the state file: {self._restore.pages_left} pages are left"
        if not self._rebalancing.is_done:
            return f"copying data: {self._rebalancing.pending} slots must still be fetched from other nodes"
        if self._rebalancing.awaits_bodies:
            return f"copying data: {len(self._rebalancing.missing_bodies())} large collections must still be fetched"
        if self._awaits_return(view) and self._reconciler.absences.away:
            return f"waiting for the restart of {', '.join(sorted(self._reconciler.absences.away))}"
        return f"waiting until {', '.join(self._copying(view)) or 'the other nodes'} have copied their data"

    def _awaits_starts(self) -> bool:
        """Return whether members are still away after a full stop, or after one that etcd may have missed."""
        record = self._reconciler.record
        if self._reconciler.announced_wait is not None:
            return True
        return record is not None and record.full_stop is not None and bool(self._reconciler.absences.away)

    def _awaits_return(self, view: ClusterView) -> bool:
        """Return whether the ring record has an absence, and etcd is able to end it."""
        record = self._reconciler.record
        return record is not None and record.absence is not None and not view.etcd.reason

    def _slots_served(self) -> int:
        """Return how many of the sampled slots have enough reachable owners for the default quorums."""
        settings, unreachable = self._settings, self._coordinator.routes.placements.unreachable
        ring = self._coordinator.replica.ring
        is_owner = self._event_s < self._ownership.until_s
        if is_owner and not unreachable:
            return SLOTS_SAMPLED
        served = 0
        for slot in range(0, SLOTS, SLOTS // SLOTS_SAMPLED):
            owners = ring.owners(slot)
            need = max(settings.quorum(item, len(owners)) for item in (settings.read_quorum, settings.write_quorum))
            reached = sum(is_owner if item == settings.id else item not in unreachable for item in owners)
            served += reached >= need
        return served

    def _copying(self, view: ClusterView) -> list[NodeId]:
        """Return the live members of the ring that have not yet reported that they hold all their data."""
        return self._reconciler.progress.lagging(view.owners, view.version, must_have_copied=True)


def _awaits_place(node_id: NodeId, view: ClusterView) -> bool:
    """Return whether this node joins the ring with one of its next changes."""
    own = next(row for row in view.members if row.member.id == node_id)
    is_refused = own.verdict == "unregistered" and view.etcd.reason
    return not own.in_ring and own.verdict in ("pending", "unregistered") and not is_refused


def _why_no_place(peer: str, view: ClusterView) -> str:
    if len(view.owners) >= MEMBERS_MAX:
        return f"waiting for a place in the ring, which has reached its limit of {MEMBERS_MAX} members"
    if any(row.in_ring and row.gossip in ("alive", "suspect") for row in view.members):
        return f"waiting for a place in the ring: its members add this node when they can connect to it at {peer}"
    return (
        f"gossip hears no member of the ring ({', '.join(view.owners[:3])}), so this node gets no place in it: "
        f"{_ADVICE}"
    )
