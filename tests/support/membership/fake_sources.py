"""Fakes of the two membership sources, gossip and etcd, with states that a test sets."""

from math import inf

from zephyr.config import Settings
from zephyr.gossip.table import MemberStatus
from zephyr.membership.progress import ProgressReport, RingProgress
from zephyr.protocol.model import Instant, Member, NodeId, Registration, RingVersion
from zephyr.ring.record import Place, ReplicationConfig, RingRecord, first_record, version_of

SETTINGS = Settings(id="n1", lease_ttl=10.0, evict_after=5.0, unknown_timeout=30.0, confirm_max=3.0)
SHAPE = ReplicationConfig(SETTINGS.replicas, SETTINGS.virtual_nodes)


def at(second: float) -> Instant:
    return Instant(second, 1_000_000 + round(second * 1000))


def member(node_id: NodeId, **changes: object) -> Member:
    return Member(node_id, "h:1", "h:2", "h:3", 1, **changes)


def ring(*ids: NodeId, created: int = 1000) -> RingRecord:
    places = [Place(node_id, 1.0, "", 0) for node_id in ids]
    return first_record(created, places, SHAPE, "n1", "the first ring")


class Gossip:
    """Stands for `Swim`: its states of the other members."""

    def __init__(self, *ids: NodeId) -> None:
        self.member, self.is_leaving, self.is_id_contested = member("n1"), False, False
        self.slowness = 1
        self.progress, self.on_report = RingProgress(self), lambda _node_id: None
        self.asked: list[set[NodeId]] = []
        """The live members that each question went to."""
        self.rolls: list[tuple[NodeId, ...]] = []
        """The silent members that each question to all members included."""
        self.members: dict[NodeId, MemberStatus] = {}
        self.status, self.statuses = self.members.get, self.members.copy
        for node_id in ids:
            self.says(node_id, "alive")

    def says(self, node_id: NodeId, state: str, *, heard_s: float = 0.0) -> None:
        self.members[node_id] = MemberStatus(member(node_id), 0, 0.0)
        self.change(node_id, state=state, heard_s=heard_s, generation_since_s=-inf)

    def set_ack_payload(self, payload: bytes) -> None:
        self.ack_payload = payload

    def change(self, node_id: NodeId, **fields: object) -> None:
        for name, value in fields.items():
            setattr(self.members[node_id], name, value)

    @property
    def size(self) -> int:
        return 1 + sum(map(self.is_live, self.members))

    def is_live(self, node_id: NodeId) -> bool:
        return node_id in self.members and self.members[node_id].is_live

    def answer(self, second: float, *ids: NodeId) -> None:
        for node_id in ids:
            self.change(node_id, heard_s=second, payload_s=second)

    def show(self, record: RingRecord, second: float, *ids: NodeId) -> None:
        for node_id in ids:
            self.change(node_id, payload=ProgressReport(record.version).encode(), payload_s=second)
            self.on_report(node_id)

    def copies(self, node_id: NodeId = "", *, is_copying: bool = True) -> None:
        """Set whether a member copies data; by default this node."""
        if node_id in self.members:
            self.change(node_id, payload=self.progress.report(node_id)._replace(is_copying=is_copying).encode())
        else:
            self.progress.publish(self.progress.own.ring_version, is_copying=is_copying)

    def ping_all(self, _now: Instant, *, silent: tuple[NodeId, ...] = (), among=None) -> list[object]:
        self.asked.append({item for item in self.members if self.is_live(item) and (among is None or item in among)})
        self.rolls.append(tuple(silent))
        return []


class Etcd:
    """Stands for `EtcdMembership`: its record and registrations."""

    def __init__(self, record: RingRecord | None, *ids: NodeId) -> None:
        self.record, self.reachable, self.verified_sent_s = record, True, 0.0
        config = (SHAPE.replicas, SHAPE.virtual_nodes)
        self.registrations = {node_id: Registration(member(node_id), 1, 1, config) for node_id in ids}

    def explain(self) -> str:
        return "" if self.reachable else "etcd cannot be reached from here"

    @property
    def ring_version(self) -> RingVersion:
        return version_of(self.record)
