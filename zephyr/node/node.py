"""The node: connects the parts of one member, without any I/O.

Each part decides about one subject: gossip, etcd, the ring, replication, and so on. The node passes events to them, and
information between them, and has no policy of its own.

- Control plane: `handle(event, now) -> effects`. One event is one synchronous call, so no caller ever sees a
  half-changed state.
- Data plane: typed methods such as `begin_read`.
- Time: `deadline()` returns the time for the next `TimerFired`.

The node has no socket, clock, task or log. The same class therefore runs in `zephyr.runtime` and in the simulator
`zephyr.chaos.sim.simulator`.

A new ring is built in slices, and takes effect when it is complete. Until then, requests use the previous ring, and
pages show the previous view.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, TypeAlias

from msgspec import ValidationError
from msgspec.structs import replace

from zephyr.config import Settings
from zephyr.etcd.lease import EtcdMembership
from zephyr.gossip.swim import Swim
from zephyr.membership.cluster import Cluster
from zephyr.membership.exchange import Exchange
from zephyr.membership.ownership import Ownership
from zephyr.node.readiness import Readiness
from zephyr.protocol.events import (
    CompleteRequest,
    DatagramReceived,
    DrainRequested,
    Effect,
    EtcdCallFailed,
    EtcdKeysChecked,
    EtcdSnapshotRead,
    EtcdTransactionDone,
    EtcdWatched,
    EtcdWatchEnded,
    Event,
    EvictionRequested,
    LeaseGranted,
    LeaseKeptAlive,
    LeaseRevoked,
    LeaveRequested,
    LoopLagged,
    Note,
    PeerAnswered,
    PeerConnected,
    PeerDisconnected,
    PeerRefused,
    PublishView,
    SeedsResolved,
    SetPeers,
    Started,
    Stop,
    StreamFailed,
    StreamReceived,
    StreamReplied,
    TimerFired,
)
from zephyr.protocol.limits import FLUSHES_MAX, memory_shares
from zephyr.protocol.model import (
    ClusterView,
    Failure,
    FlushRequest,
    Instant,
    Member,
    NodeId,
    Outcome,
    ReadRequest,
    RingVersion,
    ScanRequest,
    TimelineEntry,
    UpdateRequest,
    WriteRequest,
)
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.coordinator import Coordinator
from zephyr.replication.flush_versions import CALL_ID_MIN as FLUSH_CALL_ID_MIN
from zephyr.replication.flush_versions import FlushVersions
from zephyr.replication.repair.anti_entropy import Comparisons
from zephyr.replication.repair.catch_up import CatchUp
from zephyr.replication.repair.departed import DepartedSlots
from zephyr.replication.repair.hints import CALL_ID_MIN as HINTS_CALL_ID_MIN
from zephyr.replication.repair.transfer import CALL_ID_MIN as TRANSFER_CALL_ID_MIN
from zephyr.replication.repair.transfer import TransferContext
from zephyr.replication.requests import Pending
from zephyr.replication.survey import CALL_ID_MIN as SURVEY_CALL_ID_MIN
from zephyr.replication.survey import Survey
from zephyr.replication.updates import encode_outcome
from zephyr.ring.record import ClusterShape, Place, RingRecord, version_of
from zephyr.ring.ring import Ring, RingBuilder, RingMember, build_ring
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import SurvivingRing
from zephyr.store.record import HybridLogicalClock
from zephyr.store.store import Store

TIMELINE_MAX = 1000
"""Limit of entries for /debug/timeline. They cover hours of a calm cluster, or minutes of a stormy one."""
EXPIRY_SLICE_KEYS = 200
"""Number of expired keys that end a slice. Each takes 6 us, or 12 us on a busy machine with far more memory than CPU
cache."""
EXPIRY_PAUSE_S = 0.004
"""Pause between two slices of active expiry while more keys have expired. Some 50,000 keys can expire in a second."""
EXPIRY_PERIOD_S = 1.0
"""Interval of checks for expired entries. Reads never return such an entry, but its memory is needed."""
HAND_OVER_LOOK_S = 0.05
"""Interval at which a leaving node checks whether the others have copied its data."""
GOODBYE_S = 1.5
"""Time reserved for leaving: to end the lease, and to inform the other nodes."""
LEAVE_LINGER_S = 0.5
"""Time for which a node still serves peers after it has left, until they have learned of it."""
ASK_RINGS_S = 0.5
"""Minimum time between two pings to all members about their rings, after a peer used a newer ring."""

Service: TypeAlias = Callable[[tuple[Any, ...], RingVersion, Instant], tuple[int, tuple[Any, ...]] | Pending]
"""(arguments, version of the caller's ring, now) -> (status, payload), or an answer that comes later."""


def _make_store(settings: Settings) -> Store:
    shares = memory_shares(settings)
    return Store(
        memory_bytes_max=shares.store,
        tombstone_bytes_max=shares.tombstones,
        tombstone_grace_ms=round(settings.tombstone_grace * 1000),
        ghosts_max=shares.ghosts_max,
        eviction=settings.eviction,
        slot_of=key_slot,
    )


class Node:
    """One member of the cluster, without its sockets."""

    def __init__(self, settings: Settings, member: Member, rng: random.Random, now: Instant) -> None:
        """Create a node that has not started.

        `member` describes this process, with its bound addresses. Its `epoch` is unix ms at the start.
        """
        self.settings = settings
        self.timeline: deque[TimelineEntry] = deque(maxlen=TIMELINE_MAX)
        self.timeline_first = self.timeline_end = now.unix_ms
        """Numbers of the first entry ever, and of the next one. Two processes with the same id never share a number."""
        self.ring_change_count = 0
        """How often the owners changed."""
        self.store = _make_store(settings)
        self.etcd = EtcdMembership(settings, member, rng, now) if settings.etcd else None
        self.swim = Swim(settings, member, rng)
        self.cluster = Cluster(settings, self.etcd, self.swim)
        self.exchange = Exchange()
        self.ownership = Ownership(settings, self.etcd, self.swim, now)
        self.ring: Ring = build_ring((), settings.replicas, settings.virtual_nodes)
        self.clock = HybridLogicalClock(settings.id)
        self.catch_up = CatchUp(
            settings.id, self.ring, TransferContext(self.store, self.clock), value_max=settings.value_max
        )
        self.comparisons = Comparisons(settings.id, self.catch_up, now)
        self.departed = DepartedSlots(settings.id, self.store)
        self.coordinator = Coordinator(
            settings, self.ring, self.store, self.clock, self.catch_up.is_in_sync, phi=self._phi_of
        )
        self.coordinator.replica.no_ring_detail = self.cluster.no_ring_detail
        self.hints = self.coordinator.hints
        self.ready = Readiness(
            settings,
            self.swim,
            self.cluster,
            self.ownership,
            catch_up=self.catch_up,
            coordinator=self.coordinator,
            now=now,
        )
        self.survey = Survey(settings, self.coordinator.replica, self.exchange.ask)
        self._flushes = FlushVersions(settings.id, self.coordinator.replica, self.cluster.proposer.orders.has_exited)
        self.begin_read = self.coordinator.begin_read
        self.begin_write = self.coordinator.begin_write
        self.begin_update = self.coordinator.begin_update
        self.begin_all = self.coordinator.begin_all
        self._connected: dict[NodeId, bool] = {}
        self._living: dict[NodeId, bool] = {}
        self._routable: dict[NodeId, bool] = {}
        self._record: RingRecord | None = None
        self._record_next: RingRecord | None = None
        """The records of the current ring, and of the ring that is being built."""
        self._peers: tuple[Member, ...] = ()
        self._building: list[RingBuilder] = []
        """The builders of the next ring and, while the ring changes, of the previous one."""
        self._view_next: ClusterView | None = None
        self._witness_changes_seen = (-1, -1)
        self._connections_changed = False
        self._expire_at_s = now.monotonic_s + EXPIRY_PERIOD_S
        self._goodbye_s = self._leave_asked_s = self._stop_at_s = inf
        """Monotonic seconds of the goodbye, of the request to leave, and of the end."""
        self._stopped, self._shown_count, self._pinged_all_s = False, 0, -inf
        self._received_records: list[RingRecord] = []
        """Records that peers have sent since the last event."""
        self.view, _, _ = self.cluster.reconcile(self._connected, now, is_asking=True)
        self._handlers = self._table_of_handlers()
        self._services = self._table_of_services()

    def _table_of_handlers(self) -> dict[type, Callable[[Any, Instant], list[Effect]]]:
        handlers: dict[type, Callable[[Any, Instant], list[Effect]]] = {
            Started: self._on_started,
            TimerFired: lambda _event, now: self.swim.poll(now),
            LeaveRequested: self._on_leave_requested,
            EvictionRequested: self._on_eviction_requested,
            DrainRequested: self._on_drain_requested,
            PeerConnected: self._on_peer_connected,
            PeerDisconnected: self._on_peer_disconnected,
            PeerAnswered: self._on_peer_answered,
        }
        handlers |= dict.fromkeys(
            (DatagramReceived, StreamReceived, StreamReplied, StreamFailed, SeedsResolved, LoopLagged, PeerRefused),
            self.swim.handle,
        )
        if self.etcd is not None:
            handlers |= {
                EtcdSnapshotRead: self.etcd.on_snapshot,
                EtcdKeysChecked: self.etcd.on_checked,
                EtcdWatched: self.etcd.on_watched,
                EtcdWatchEnded: self.etcd.on_watch_ended,
                LeaseGranted: self.etcd.on_granted,
                LeaseKeptAlive: self.etcd.on_kept_alive,
                LeaseRevoked: lambda _event, now: self.etcd.on_revoked(now) if self.etcd is not None else [],
                EtcdTransactionDone: self.etcd.on_transacted,
                EtcdCallFailed: self.etcd.on_failed,
            }
        return handlers

    # --- state for other modules --------------------------------------------------------------------

    @property
    def member(self) -> Member:
        """The description of this process for other members."""
        return self.swim.member

    @property
    def record(self) -> RingRecord | None:
        """The record of the current ring. `view` and `ring` belong to the same record."""
        return self._record

    def readiness(self) -> tuple[str, ...]:
        """Return the unmet conditions for clients' requests. Empty if the node is ready."""
        missing = "leaving the cluster" if self._goodbye_s < inf else self.ready.missing(self.view)
        return (missing,) if missing else ()

    def eviction_objection(self, node_id: NodeId) -> str:
        """Return the reason why this node cannot propose to evict a member. Empty if it can."""
        return self.cluster.eviction_objection(node_id)

    def drain_objection(self, node_id: NodeId, *, is_drained: bool) -> str:
        """Return the reason why this node cannot propose to drain a member, or to end that. Empty if it can."""
        return self.cluster.drain_objection(node_id, is_drained=is_drained)

    def flush_objection(self, prefix: bytes, now: Instant) -> Outcome | None:
        """Return the failure if keys cannot be removed by prefix from here. None if they can."""
        if len(self._flushes) >= FLUSHES_MAX:
            return Outcome(Failure.OVERLOADED, f"{FLUSHES_MAX} flushes are under way at this node")
        return self.cluster.flush_objection(prefix, now)

    @property
    def is_drained(self) -> bool:
        """Whether an operator drained this node, and it now owns nothing."""
        record, own = self._record, self.settings.id
        return record is not None and own in record.orders.drained and record.owner_place(own) is None

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two events, for tests and the simulator."""
        self.coordinator.check_invariants()
        assert self.store.hint_bytes == self.hints.pending_bytes
        self.swim.check_invariants()
        routed = [row.member.id for row in self.view.members if row.routable and row.gossip in ("dead", "left")]
        assert not routed, f"sent requests, and called dead: {routed}"

    def deadline(self) -> float:
        """Return the monotonic second at which `TimerFired` is due; -inf for now."""
        if self._building or self.coordinator.newer_rings or self._received_records:
            return -inf
        return min(
            inf if self.etcd is None else self.etcd.deadline(),
            self.swim.deadline(),
            self.cluster.deadline(),
            self.cluster.proposer.orders.deadline(),
            self.ownership.deadline(),
            self.ready.deadline(),
            self.catch_up.deadline(),
            self.comparisons.deadline(),
            self.departed.deadline(),
            self.coordinator.deadline(),
            self.hints.deadline(),
            self.survey.deadline(),
            self._flushes.deadline(),
            self._expire_at_s,
            inf if self._stopped else self._stop_at_s if self.swim.is_leaving else self._goodbye_s,
        )

    # --- control plane ------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Handle one event, and return the effects to carry out, in order."""
        if self.ownership.was_paused(now) and self.etcd is not None:
            self.etcd.verify(now)
        effects = self._handlers[type(event)](event, now)
        effects += self._see_rings(now)
        if self.etcd is not None:
            effects += self.etcd.announce(self.swim.member, now, self.swim.duplicates.silent_lives)
            effects += self.etcd.poll(now)
        effects += self._order_flushes(now)
        effects += self._reconcile(now)
        effects += self._build(now)
        effects += self._confirm(now)
        effects += self.cluster.proposer.orders.poll(self.cluster.record, now)
        effects += self.coordinator.poll(now)
        self.departed.poll(self.ring)
        effects += self._fetch_missing(now)
        effects += self.ready.poll(self.view, now)
        effects += self.hints.poll(self.ring, self._routable, now)
        effects += self.survey.poll(now)
        self._expire(now)
        effects += self._stop(now)
        for effect in effects:
            if type(effect) is Note:
                self.timeline.append(effect.entry)
                self.timeline_end += 1
        return effects

    def _on_started(self, _event: Started, now: Instant) -> list[Effect]:
        effects = self.swim.start(now)
        if self.etcd is not None:
            effects += self.etcd.start(now)
        return effects

    def _on_leave_requested(self, event: LeaveRequested, now: Instant) -> list[Effect]:
        """Announce that this node leaves. It serves for a while, and any member removes it from the ring."""
        self._leave_asked_s = min(self._leave_asked_s, now.monotonic_s)
        self._goodbye_s = min(self._goodbye_s, now.monotonic_s + event.serve_s)
        return self.swim.update(replace(self.swim.member, state="leaving"), now)

    def _on_eviction_requested(self, event: EvictionRequested, _now: Instant) -> list[Effect]:
        if not self.cluster.eviction_objection(event.node_id):
            self.cluster.proposer.order_removal(event.node_id)
        return []

    def _on_drain_requested(self, event: DrainRequested, _now: Instant) -> list[Effect]:
        if not self.cluster.drain_objection(event.node_id, is_drained=event.is_drained):
            self.cluster.proposer.orders.drain(event.node_id, is_drained=event.is_drained)
            self.cluster.proposer.hurry()
        return []

    def _on_peer_connected(self, event: PeerConnected, now: Instant) -> list[Effect]:
        node_id = event.member.id
        effects = self.swim.handle(event, now)
        self.exchange.ask(node_id)
        if self._connected.get(node_id) is False:  # Both sides may have missed writes while they were disconnected.
            self.comparisons.hurry([node_id], now)
        if self._connected.get(node_id) is not True:
            self._connected[node_id] = self._connections_changed = True
            effects.append(self._note(now, "peer-connected", node_id, f"epoch {event.member.epoch}"))
        return effects

    def _on_peer_disconnected(self, event: PeerDisconnected, now: Instant) -> list[Effect]:
        effects = self.swim.handle(event, now)
        if self._connected.get(event.node_id) is False:
            return effects
        self._connected[event.node_id] = False
        self._connections_changed = True
        return [*effects, self._note(now, "peer-disconnected", event.node_id, event.reason)]

    def _phi_of(self, node_id: NodeId, now: Instant) -> float:
        record = self.swim.table.members.get(node_id)
        return self.swim.phi(record, now) if record is not None else 0.0

    def _on_peer_answered(self, event: PeerAnswered, now: Instant) -> list[Effect]:
        if event.call_id >= HINTS_CALL_ID_MIN:
            self.hints.on_answered(event, self.ring, now)
        elif event.call_id >= SURVEY_CALL_ID_MIN:
            return self.survey.on_answered(event, now)
        elif event.call_id >= TRANSFER_CALL_ID_MIN:  # Each of them ignores the calls of the other.
            self.comparisons.on_answered(event, now)
            self.catch_up.on_answered(event, now)
        elif event.call_id >= FLUSH_CALL_ID_MIN:
            self._flushes.on_answered(event, now)
        else:
            return self._learn(self.exchange.on_answered(event), now)
        return []

    # --- the ring -------------------------------------------------------------------------------------

    def _learn(self, record: RingRecord | None, now: Instant) -> list[Effect]:
        """Use a newer record, and find out soon whether etcd has it."""
        effects = self.cluster.learn(record, now)
        if record is None or not effects:
            return []
        self._flush(record, now)
        if self.etcd is not None and self.etcd.record is not record:
            self.etcd.request_check(now)
        return effects

    def _see_rings(self, now: Instant) -> list[Effect]:
        """Ask peers for their record if they have shown a newer ring."""
        coordinator = self.coordinator
        effects = self._learn(self.etcd.record, now) if self.etcd is not None else []
        for told in self._received_records:
            effects += self._learn(told, now)
        self._received_records.clear()
        for node_id in coordinator.newer_rings:
            self.exchange.ask(node_id)
        coordinator.newer_rings.clear()
        if self._shown_count != self.swim.ring_report_count:
            self._shown_count = self.swim.ring_report_count
            version = version_of(self.cluster.record)
            for record in self.swim.table.live:
                if record.ring_version > version:
                    self.exchange.ask(record.member.id)
        if coordinator.replica.is_behind and now.monotonic_s >= self._pinged_all_s + ASK_RINGS_S:
            coordinator.replica.is_behind, self._pinged_all_s = False, now.monotonic_s
            effects += self.swim.ping_all(now)
        return effects + self.exchange.poll(self._connected, now)

    def _propose(self, record: RingRecord | None, now: Instant) -> list[Effect]:
        """Send the next record to etcd, which accepts or refuses it. Without etcd, the record is valid at once."""
        if record is None:
            return []
        if self.etcd is not None:
            return self.etcd.propose(record, now)
        peers = [node_id for node_id, is_up in self._connected.items() if is_up]
        return [*self._learn(record, now), *self.exchange.tell(record, peers, now)]

    def _confirm(self, now: Instant) -> list[Effect]:
        """Update the time until which this node is confirmed as an owner, and start the requests that waited for it."""
        effects = self.ownership.update(self.cluster.record, now)
        if self.ownership.must_refetch and self._record is self.cluster.record:
            self.catch_up.refetch(now)
            self.ownership.refetched()
            self.ready.restart()
            effects += self.ownership.update(self.cluster.record, now)
        return effects + self.coordinator.confirm(self.ownership.until_s, now)

    def _fetch_missing(self, now: Instant) -> list[Effect]:
        """Fetch the data that this node lacks as an owner from the other owners, and compare the rest with theirs."""
        effects: list[Effect] = []
        if not self.catch_up.is_done:
            effects = self.catch_up.poll(self._living, now)
            if self.catch_up.is_done:
                text = f"{self.catch_up.transfers.records_taken} records fetched since the start"
                effects.append(self._note(now, "in-sync", "", text, source="repair"))
        effects += self.comparisons.poll(self._living, now)
        self.coordinator.is_all_in_sync = self.catch_up.is_done
        self.swim.is_copying = not self.catch_up.is_done or self.comparisons.is_awaited
        return effects

    def _reconcile(self, now: Instant) -> list[Effect]:
        """Compute a new view after a witness reported a change, or when a deadline of a member has passed."""
        changes = (self.swim.change_count, self.etcd.change_count if self.etcd is not None else 0)
        unchanged = changes == self._witness_changes_seen and not self._connections_changed
        if unchanged and now.monotonic_s < self.cluster.deadline():
            return []
        effects: list[Effect] = []
        if self.etcd is not None and changes[1] != self._witness_changes_seen[1]:
            effects += self.swim.introduce([item.member for item in self.etcd.registrations.values()], now)
        self._witness_changes_seen = changes
        self._connections_changed = False
        view, proposed, notes = self.cluster.reconcile(self._connected, now, is_asking=self.exchange.is_asking)
        effects += notes
        effects += self._propose(proposed, now)
        if version_of(self.cluster.record) != view.version:
            return effects  # Without etcd, this node's own proposal is valid at once, and the next call uses it.
        effects += self._set_peers(view)
        self.coordinator.routes.update(view)
        self._routable = {row.member.id: True for row in view.members if row.routable}
        self._living = {row.member.id: True for row in view.members if row.gossip not in ("dead", "left")}
        record = self.cluster.record
        if record is None or record is self._record:
            self._building, self._view_next = [], None
            return [*effects, *self._publish(view)]
        if self._view_next is None or self._view_next.version != view.version or not self._building:
            self._building = [_builder(record.places, record.shape)]
            if record.former is not None:
                self._building.append(_builder(record.former.places, record.former.shape))
        self._record_next, self._view_next = record, view
        return effects

    def _set_peers(self, view: ClusterView) -> list[Effect]:
        peers = tuple(
            row.member
            for row in view.members
            if row.member.id != self.settings.id
            and row.member.peer
            and (row.in_ring or row.gossip not in ("dead", "left"))
        )
        if peers == self._peers:
            return []
        self._peers = peers
        self._connected = {peer.id: self._connected[peer.id] for peer in peers if peer.id in self._connected}
        return [SetPeers(peers)]

    def _build(self, now: Instant) -> list[Effect]:
        """Build one slice of the next ring, and use the ring when it is complete.

        The ring also waits until all slots were examined for the last change.
        """
        rings: list[Ring] = []
        for builder in self._building:
            ring = builder.step()
            if ring is None or not ring.fill():
                return []
            rings.append(ring)
        view, record = self._view_next, self._record_next
        if view is None or record is None or not self.catch_up.is_ready_for(rings[0]):
            return []
        is_handed_over = self._record is not None and self._record.is_handing_over(self.settings.id)
        self._building, self._view_next, self._record = [], None, record
        ring, before = rings[0], None
        if record.former is not None:
            before = SurvivingRing(rings[1], record.former.lost, ring) if record.former.lost else rings[1]
            is_smaller = ring.owners_per_slot < rings[1].owners_per_slot
            if is_smaller and record.step == "copy" and not ring.has_owners_of(self.ring):
                self.comparisons.wait_for({member.id for item in rings for member in item.members}, now)
        effects: list[Effect] = []
        if not ring.has_owners_of(self.ring):
            self.ring_change_count += 1
            effects.append(self._note(now, "ring-changed", "", f"owners: {', '.join(view.owners)}", source="ring"))
        self.ring = ring
        is_settled = record.step == "settled"
        self.departed.ring_changed(ring, is_settled=is_settled, is_emptied=is_handed_over and self.is_drained)
        self.catch_up.ring_changed(ring, view.version, now, before)
        effects += self._publish(view)
        # Use the ring before any request starts, because peers expect requests by this ring.
        if record.step == "copy" and before is not None:
            self.coordinator.use(before, view.version, ring)
        else:
            self.coordinator.use(ring, view.version, before)
        effects += self._confirm(now)
        return effects + self.coordinator.restart(now)

    def _publish(self, view: ClusterView) -> list[Effect]:
        if view == self.view:
            return []
        self.view = view
        self.swim.ring_version = view.version
        return [PublishView(view)]

    def _order_flushes(self, now: Instant) -> list[Effect]:
        """Pass the flushes that have their final version on to the ring record."""
        final, effects = self._flushes.poll(now)
        for request_id, request in final.items():
            objection = self.cluster.flush_objection(request.prefix, now)
            if objection is not None:
                effects.append(CompleteRequest(request_id, objection))
            else:
                self.cluster.proposer.orders.flush(request_id, request, now)
                self.cluster.proposer.hurry()
        return effects

    def _flush(self, record: RingRecord, now: Instant) -> None:
        """Hide the entries that the flush marks of a new record remove, and give later writes higher versions.

        This cannot wait for the new ring, because the record already confirms this node as an owner.
        """
        marks = tuple(mark for mark in record.orders.flushes if mark.ends_unix_ms > now.unix_ms)
        for mark in marks:
            self.clock.observe(mark.version, now.unix_ms)
        if marks:
            self.store.flush(marks)
            self._expire_at_s = now.monotonic_s

    def _expire(self, now: Instant) -> None:
        """Remove one slice of flushed and expired entries."""
        if now.monotonic_s < self._expire_at_s:
            return
        unix_ms = self.clock.now_unix_ms(now.unix_ms)
        more = self.store.sweep(unix_ms, EXPIRY_SLICE_KEYS)
        more = more or self.store.expire(unix_ms, EXPIRY_SLICE_KEYS) >= EXPIRY_SLICE_KEYS
        self._expire_at_s = now.monotonic_s + (EXPIRY_PAUSE_S if more else EXPIRY_PERIOD_S)

    def _stop(self, now: Instant) -> list[Effect]:
        """Leave when the time has come, and end the process a moment later."""
        effects: list[Effect] = []
        if now.monotonic_s >= self._goodbye_s and not self.swim.is_leaving:
            if self._hands_over(now):
                self._goodbye_s = now.monotonic_s + HAND_OVER_LOOK_S
                return []
            effects = self.swim.leave(now)
            if self.etcd is not None:
                effects += self.etcd.leave(now)
        if self.swim.is_leaving and self._stop_at_s == inf and (self.etcd is None or self.etcd.left):
            self._stop_at_s = now.monotonic_s + LEAVE_LINGER_S
        if now.monotonic_s < self._stop_at_s or self._stopped:
            return effects
        self._stopped = True
        return [*effects, Stop(0, "left the cluster")]

    def _hands_over(self, now: Instant) -> bool:
        """Return whether the others copy this node's data, or will do so soon. `drain_timeout` limits this time."""
        record, own = self.cluster.record, self.settings.id
        if record is None or now.monotonic_s >= self._leave_asked_s + self.settings.drain_timeout - GOODBYE_S:
            return False
        others = [row for row in self.view.members if row.in_ring and row.member.id != own and row.gossip == "alive"]
        stay = any(row.member.state != "leaving" for row in others)
        is_possible = self.etcd is None or self.etcd.reachable
        return stay and record.owner_place(own) is not None and (is_possible or record.place(own) is None)

    def _note(self, now: Instant, kind: str, member: NodeId, detail: str, source: Any = "node") -> Note:
        return Note(TimelineEntry(now.unix_ms, kind, member, source, detail))

    # --- data plane ---------------------------------------------------------------------------------

    begin_read: Callable[[ReadRequest, Instant], Outcome | Pending]
    """Read a key for a client. Return the outcome at once, or the calls to send first."""
    begin_write: Callable[[WriteRequest, Instant], Outcome | Pending]
    """Write or delete a key for a client."""
    begin_update: Callable[[UpdateRequest, Instant], Outcome | Pending]
    """Make a change for a client that depends on the current record."""
    begin_all: Callable[[Sequence[ReadRequest | WriteRequest], Instant], tuple[list[Outcome | Pending], list[Effect]]]
    """Start many requests together. Return the outcome or the state of each, and the calls for all."""

    def begin_scan(self, request: ScanRequest, now: Instant) -> Pending:
        """List a page of keys for a client. The result is a `CompleteSurvey`."""
        return self.survey.begin_scan(request, lambda node_id: node_id in self._routable, now)

    def begin_explain(self, key: bytes, now: Instant) -> Pending:
        """Ask all members for their state of a key. The result is a `CompleteSurvey`."""
        return self.survey.begin_explain(key, lambda node_id: node_id in self._living, now)

    def begin_flush(self, request: FlushRequest, now: Instant) -> Outcome | Pending:
        """Remove all keys with a prefix. The request ends when no owner can answer with one of them."""
        return self.flush_objection(request.prefix, now) or Pending(self._flushes.begin(request, now), [])

    def serve_peer(
        self, operation: int, arguments: tuple[Any, ...], version: RingVersion, now: Instant
    ) -> tuple[int, tuple[Any, ...]] | Pending:
        """Answer a peer's request with (status, payload), or later with a `CompleteRequest` (`encode_outcome`)."""
        serve = self._services.get(operation)
        if serve is None:
            return self.coordinator.replica.serve(operation, arguments, version, now)
        try:
            return serve(arguments, version, now)
        except ValidationError as error:
            return Status.BAD_REQUEST, (str(error),)

    def _serve_update(
        self, arguments: tuple[Any, ...], version: RingVersion, now: Instant
    ) -> tuple[int, tuple[Any, ...]] | Pending:
        result = self.coordinator.begin_forwarded(arguments, version, now)
        return (Status.OK, encode_outcome(result)) if isinstance(result, Outcome) else result

    def _table_of_services(self) -> dict[int, Service]:
        """Return the operations that are not on a single key of the replica."""
        services: dict[int, Service] = {
            Operation.PULL: lambda arguments, _version, _now: self.catch_up.serve(arguments),
            Operation.FETCH: lambda keys, _version, _now: self.catch_up.transfers.serve_fetch(keys),
            Operation.COMPARE: lambda arguments, _version, now: self.comparisons.serve(arguments, now),
            Operation.LIST: self.survey.serve_list,
            Operation.EXPLAIN: self.survey.serve_explain,
            Operation.KEEP: lambda arguments, _version, now: self.coordinator.replica.serve_keep(arguments, now),
            Operation.UPDATE: self._serve_update,
            Operation.RING: self._serve_ring,
        }
        return services

    def _serve_ring(
        self, arguments: tuple[Any, ...], version: RingVersion, _now: Instant
    ) -> tuple[int, tuple[Any, ...]]:
        answer, told = self.exchange.serve(arguments, version, self.cluster.record)
        if told is not None:
            self._received_records.append(told)
        return answer

    def peer_replied(self, call_id: int, status: int, payload: tuple[Any, ...], now: Instant) -> list[Effect]:
        """Handle the answer to a `SendPeer`."""
        return self.coordinator.replied(call_id, status, payload, now)

    def peer_failed(self, call_id: int, reason: str, now: Instant, *, sent: bool) -> list[Effect]:
        """Handle a `SendPeer` without an answer. `sent` says that the peer may have received it."""
        return self.coordinator.failed(call_id, reason, now, sent=sent)


def _builder(places: Sequence[Place], shape: ClusterShape) -> RingBuilder:
    members = [RingMember(place.id, place.weight, place.zone) for place in places]
    return RingBuilder(members, shape.replicas, shape.virtual_nodes)
