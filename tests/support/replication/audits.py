"""The loss audit of one node, for tests that give it ring records and the completeness bytes of its sources."""

from msgspec.structs import replace

from tests.support.replication.replicas import StoreNode, at, ring
from zephyr.protocol.model import CLUSTER_VERSION_MAX
from zephyr.ring.absence import Absence, MemberGeneration
from zephyr.ring.record import Place, ReplicationConfig, first_record

SLOT, EPOCH = 0, 1_700_000_000_007


def places(*ids):
    return [Place(node_id, 1.0, "", 0) for node_id in ids]


def first(*ids, replicas=3, version=CLUSTER_VERSION_MAX, founder=0, created_unix_ms=1000):
    members = [replace(place, founder=founder) for place in places(*ids)]
    config = ReplicationConfig(replicas, 64)
    return first_record(created_unix_ms, members, config, "n2", "first", cluster_version=version)


def settled(record):
    return record.advance("n2").advance("n2")


def full_stop(record):
    lives = tuple(MemberGeneration(node_id, EPOCH) for node_id in record.holder_ids)
    return record.with_absence("n2", "full stop", Absence(lives, 300.0))


class Owner:
    """The audit of n1, which follows ring records and judges one slot."""

    def __init__(self, record, *, is_complete=True, slot=SLOT):
        self.slot = slot
        self.node = StoreNode(b"n1".decode())  # An id from the wire is not the same object as a literal.
        self.audit = self.node.rebalancing.audit
        self.copies = self.audit.copies
        self.follow(record)
        if is_complete:
            self.copies.complete([slot], (), at(0).unix_ms)

    def follow(self, *records):
        for record in records:
            replicas, self.record = record.config.replicas, record
            former = record.former and ring(*[place.id for place in record.former.places], replicas=replicas)
            self.audit.ring_changed(record, ring(*record.ids, replicas=replicas), former, EPOCH, at(1))

    def fetch(self, **completeness_bytes):
        """Open the slot, and let these sources send it."""
        self.audit.begin([self.slot], is_hand_over=True)
        for source, completeness_byte in completeness_bytes.items():
            self.audit.take_completeness(source, self.record.version, {self.slot: completeness_byte}, at(1))
        self.audit.end({self.slot})

    def judge(self, unfinished=(), **completeness_bytes):
        self.fetch(**completeness_bytes)
        self.audit.poll(set(unfinished), at(1))
        return self.findings

    def load(self, completeness_bytes):
        self.node.rebalancing.resume([self.slot])
        self.copies.recall(completeness_bytes)

    @property
    def findings(self):
        return [(report.nodes, report.state_of(self.slot)) for report in self.audit.log.reports]
