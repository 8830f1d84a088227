"""A node vouches for a copy only if it has owned it without a break."""

import pytest

from tests.support.replication.replicas import StoreNode, at, ring
from zephyr.replication.loss.grades import COMPLETE, THINNED
from zephyr.ring.record import Place, ReplicationConfig, first_record

PLACES = [Place(node_id, 1.0, "", 0) for node_id in ("n1", "n2", "n3")]
FIRST = first_record(1000, PLACES, ReplicationConfig(3, 64), "n2", "first")
SLOT, EPOCH = 0, 7


def settled(record):
    return record.advance("n2").advance("n2")


def without(node_id):
    return settled(FIRST.next("n2", "removed", lost=[node_id]))


@pytest.mark.parametrize(
    ("record", "grade"),
    [
        (without("n3"), COMPLETE),
        (without("n1"), THINNED),
        (settled(without("n1").next("n2", "joined", put=PLACES[:1])), THINNED),
    ],
    ids=["another is removed", "removed", "removed and added unseen"],
)
def test_the_copies_of_a_removed_node_are_no_longer_complete(record, grade):
    audit = StoreNode("n1").rebalancing.audit
    audit.ring_changed(FIRST, ring(*FIRST.ids), None, EPOCH, at(0))
    audit.copies.complete([SLOT], (), at(0).unix_ms)
    audit.ring_changed(record, ring(*record.ids), None, EPOCH, at(1))
    assert audit.copies.grade(SLOT) == grade
