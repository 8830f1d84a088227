"""Stores and coordinators of single nodes, for tests that join several of them in memory or answer for their peers."""

from dataclasses import replace
from types import SimpleNamespace
from typing import NamedTuple

from tests.support.contexts import node_context
from zephyr.config import Settings
from zephyr.protocol.calls import Services
from zephyr.protocol.events import CompleteRequest, Effect, PeerAnswered, SendPeer
from zephyr.protocol.model import UNANSWERED, UNSENT, Instant, Outcome
from zephyr.protocol.operations.repair import ConfirmValues, Fetch, PullRanges
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.coordinator import Coordinator
from zephyr.replication.repair.pairs import serve_fetch
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.transfer import TransferContext
from zephyr.replication.replica import Replica
from zephyr.ring.ring import Ring, RingMember, build_ring
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_ZERO, HybridLogicalClock, pack_record, record_version
from zephyr.store.store import Store

UNIX_MS = 1_700_000_000_000
SETTINGS = Settings(id="n1", virtual_nodes=64)
RING_ONE, RING_TWO, RING_THREE = (bytes([number] * 16) for number in (1, 2, 3))


def at(second: float) -> Instant:
    return Instant(second, UNIX_MS + int(second * 1000))


def ring(*ids: str, replicas: int = 3):
    return build_ring(tuple(RingMember(node_id) for node_id in ids), replicas, 64)


def majority(owners: int) -> int:
    return owners // 2 + 1


def empty_store(memory: int = 64 << 20, ghosts: int = 1000, tombstone_bytes: int = 1 << 20, node=None) -> Store:
    node = node or node_context(SETTINGS)
    return Store(
        memory_bytes_max=memory, tombstone_bytes_max=tombstone_bytes, tombstone_grace_ms=3_600_000, ghosts_max=ghosts,
        eviction="slru", slot_of=key_slot, ledger=node.ledger, scheduler=node.scheduler,
    )  # fmt: skip


class StoreNode:
    """One node's store and the state of its slots."""

    def __init__(self, node_id: str, memory: int = 64 << 20, ghosts: int = 1000, **store):
        self.id = node_id
        node = node_context(replace(SETTINGS, id=node_id))
        self.store = empty_store(memory, ghosts, node=node, **store)
        self.clock = node.clock
        self.transfers = TransferContext(node, self.store)
        self.rebalancing = Rebalancing(node_id, ring(), self.transfers, write_quorum=majority)

    def serve(self, call: SendPeer, now: Instant | None = None) -> tuple[int, tuple]:
        rebalancing, now = self.rebalancing, now or at(1)
        if call.operation == Operation.FETCH:
            return Status.OK, serve_fetch(self.store, rebalancing.own_slots, Fetch.decode(call.arguments)).encode()
        if call.operation == Operation.CONFIRM:
            return Status.OK, rebalancing.value_check.serve(ConfirmValues.decode(call.arguments), now).encode()
        assert call.operation == Operation.PULL_RANGES
        return Status.OK, rebalancing.serve_ranges(PullRanges.decode(call.arguments), now).encode()

    def poll(self, living, now: Instant) -> list[SendPeer]:
        """Take a step of rebalancing, and check the slots that have arrived."""
        rebalancing = self.rebalancing
        calls = rebalancing.poll(living, now)
        if rebalancing.is_scanning:
            return calls
        rebalancing.checks.poll(living, now, has_time=True)
        while rebalancing.checks.has_slices:
            rebalancing.checks.poll(living, now, has_time=True)
        return calls + rebalancing.value_check.query.poll(living, now, has_time=True)

    def put(self, key: bytes, value: bytes | None, second: float = 0.0) -> bytes:
        version = self.clock.stamp(at(second).unix_ms)
        record = pack_record(version, value or b"", tombstone=value is None)
        assert self.store.apply(key_slot(key), key, record, at(second).unix_ms).applied
        return record

    def take(self, key: bytes, record: bytes) -> None:
        self.store.apply(key_slot(key), key, record, UNIX_MS)

    def value(self, key: bytes) -> bytes | None:
        record = self.store.get(key_slot(key), key, UNIX_MS + 60_000)
        return None if record is None else record[17:]


class Pending(NamedTuple):
    request_id: int
    effects: list[Effect]


class Driven(Coordinator):
    """A coordinator whose turn ends after each call, which returns the effects."""

    def __init__(self, node):
        self.store, self.clock = empty_store(node.settings.memory, node=node), node.clock
        super().__init__(
            node,
            self.store,
            Replica(node, ring(), self.store, lambda _: True),
            phi=lambda _node_id, _now: 0.0,
            is_healing=lambda: False,
            is_restoring=lambda: False,
            no_ring_detail=lambda: "this node has no ring yet",
        )
        self.hints, self.latencies, self.services = self.replica.hints, self.routes.latencies, Services()
        self.register(self.services)
        self.serve = self.services.serve

    def begin(self, request, now: Instant) -> Outcome | Pending:
        result, effects = self.submit(request, now), self.end_turn(now)
        if isinstance(result, Outcome):
            return Pending(0, [*effects, CompleteRequest(0, result)]) if effects else result
        return Pending(result, effects)

    def begin_all(self, requests, now: Instant) -> tuple[list[Outcome | int], list[SendPeer]]:
        return [self.submit(request, now) for request in requests], sends(self.end_turn(now))

    def replied(self, call_id: int, status: int, payload: tuple, now: Instant) -> list[Effect]:
        return self.context.calls.on_answered(PeerAnswered(call_id, status, payload), now) + self.end_turn(now)

    def failed(self, call_id: int, reason: str, now: Instant, *, sent: bool) -> list[Effect]:
        return self.replied(call_id, UNANSWERED if sent else UNSENT, (reason,), now)

    def restarted(self, now: Instant) -> list[Effect]:
        self.restart(now)
        return self.end_turn(now)

    def confirmed(self, until_s: float, now: Instant) -> list[Effect]:
        self.confirm(until_s, now)
        return self.end_turn(now)


def use_ring(coordinator: Coordinator, ring: Ring, now: Instant, version: bytes = RING_ONE) -> list[Effect]:
    """Change the ring."""
    coordinator.use(ring, version)
    return coordinator.restarted(now)


def build(*ids: str, replicas: int = 3, **settings: object) -> Driven:
    """Return the coordinator of n1, with an empty store and a ring of these members."""
    changed = replace(SETTINGS, replicas=replicas, **settings)
    coordinator = Driven(node_context(changed))
    use_ring(coordinator, ring(*ids, replicas=replicas), at(0))
    return coordinator


def sends(effects) -> list[SendPeer]:
    return [effect for effect in effects if isinstance(effect, SendPeer)]


def without_pings(effects) -> list[Effect]:
    """Leave out the calls by which a node finds out whether a slow peer is silent."""
    return [effect for effect in effects if not (isinstance(effect, SendPeer) and effect.operation == Operation.BUSY)]


def completed(effects) -> Outcome:
    [outcome] = [effect.outcome for effect in effects if isinstance(effect, CompleteRequest)]
    return outcome


def key_owned_by(coordinator: Coordinator, wanted) -> bytes:
    for number in range(100_000):
        key = b"key-%d" % number
        if wanted(coordinator.replica.ring.owners(key_slot(key))):
            return key
    raise AssertionError("no such key")


def record_at(second: float, value: bytes = b"v", node_id: str = "n2") -> bytes:
    return pack_record(HybridLogicalClock(node_id).stamp(UNIX_MS + int(second * 1000)), value)


def acknowledged(*, existed: bool = False, newest: bytes = VERSION_ZERO, applied: bool = True) -> tuple[object, ...]:
    """The payload of a reply to a write."""
    return applied, existed, newest, UNIX_MS


def found(record: bytes | None, *, is_in_sync: bool = True, mark: bytes = VERSION_ZERO) -> tuple[object, ...]:
    """The payload of a reply to a read of a record."""
    return record, is_in_sync, mark


def version_found(record: bytes | None, *, is_in_sync: bool = True, mark: bytes = VERSION_ZERO) -> tuple[object, ...]:
    """The payload of a reply to a read of a version."""
    return record_version(record) if record else b"", is_in_sync, mark


def route(coordinator, unreachable=(), suspects=()):
    """Give the coordinator a view in which these members are unreachable or suspected."""
    rows = [
        SimpleNamespace(
            member=SimpleNamespace(id=node_id),
            is_restarting=False,
            routable=node_id not in unreachable,
            in_ring=True,
            gossip="suspect" if node_id in suspects else "alive",
        )
        for node_id in ("n1", "n2", "n3", "n4", "n5", *unreachable)
    ]
    coordinator.routes.update(SimpleNamespace(members=rows))
