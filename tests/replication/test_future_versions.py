"""A new owner whose clock is behind skips the records from its future. Their slots have then not arrived in full."""

import pytest

from tests.support.replication.replicas import StoreNode, at, ring
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import CLUSTER_VERSION_MAX
from zephyr.replication.loss.completeness import COMPLETE
from zephyr.replication.repair.sources import CLOCK_WAIT_S
from zephyr.ring.record import Place, ReplicationConfig, first_record
from zephyr.ring.slots import key_slot

KEY, EPOCH = b"key", 7
SLOT = key_slot(KEY)


class Restart:
    """n1 starts empty at second 1, and fetches from the other owners, which have founded the cluster."""

    def __init__(self, *ids):
        places = [Place(node_id, 1.0, "", 0) for node_id in ids]
        record = first_record(
            1000, places, ReplicationConfig(3, 64), "n2", "first", cluster_version=CLUSTER_VERSION_MAX
        )
        self.nodes = {node_id: StoreNode(node_id) for node_id in ids}
        self.new = self.nodes["n1"]
        self.second = 1.0
        for node in self.nodes.values():
            node.rebalancing.audit.ring_changed(record, ring(*ids), None, EPOCH, at(1))
            node.rebalancing.ring_changed(ring(*ids), record.version, at(1))
            if node is not self.new:
                node.rebalancing.audit.copies.complete(ring(*ids).slots_of(node.id), (), at(0).unix_ms)

    def fetch(self, until_s):
        """Return whether rebalancing has ended by this second."""
        rebalancing = self.new.rebalancing
        while self.second < until_s and not rebalancing.is_done:
            self.second += 0.01
            for call in self.new.poll(self.nodes, at(self.second)):
                answer = PeerAnswered(call.call_id, *self.nodes[call.node_id].serve(call, at(self.second)))
                self.new.transfers.calls.on_answered(answer, at(self.second))
        return rebalancing.is_done

    def reported(self):
        audit = self.new.rebalancing.audit
        while audit.has_work:
            audit.poll(set(), at(self.second))
        assert audit.copies.level(SLOT) == COMPLETE
        return [report.affected for report in audit.log.reports]


@pytest.mark.parametrize("is_ghost", [False, True])
def test_a_slot_is_fetched_again_until_the_clock_has_caught_up(is_ghost):
    cluster = Restart("n1", "n2")
    source = cluster.nodes["n2"]
    source.put(KEY, b"value", 4)
    if is_ghost:
        source.store.lose(SLOT, KEY)
    assert not cluster.fetch(3)
    assert not cluster.new.rebalancing.is_whole(SLOT)
    assert cluster.fetch(5)
    assert cluster.new.store.stored(SLOT, KEY) == source.store.stored(SLOT, KEY)
    assert bool(cluster.new.store.ghost(SLOT, KEY)) == is_ghost
    assert cluster.reported() == []


@pytest.mark.smoke
def test_a_clock_that_stays_behind_holds_nothing_up_for_long_and_the_slot_is_reported():
    cluster = Restart("n1", "n2")
    cluster.nodes["n2"].put(KEY, b"value", 3600)
    assert not cluster.fetch(1 + CLOCK_WAIT_S)
    assert cluster.fetch(3 + CLOCK_WAIT_S)
    assert cluster.new.store.stored(SLOT, KEY) is None
    assert cluster.reported() == [1 << SLOT]


def test_a_record_from_one_wrong_clock_is_no_loss_if_the_other_sources_have_every_write():
    cluster = Restart("n1", "n2", "n3")
    cluster.new.rebalancing.resume([SLOT])
    cluster.nodes["n2"].put(KEY, b"value", 3600)
    assert cluster.fetch(3 + CLOCK_WAIT_S)
    assert cluster.reported() == []
