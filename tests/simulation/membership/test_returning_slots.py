"""A slot may return to a node that has got no writes for it meanwhile. Nothing that the node had before may count."""

from itertools import count

import pytest

from tests.support.simulation.cluster import node_ids
from tests.support.simulation.restarts import read, saving_cluster, write
from zephyr.protocol.model import WriteRequest
from zephyr.ring.ring import RingMember, build_ring
from zephyr.ring.slots import key_slot


def key_that_the_last_joiner_takes_from_the_first(cluster):
    config = cluster.node("n1").record.config
    four, five = (build_ring(list(map(RingMember, node_ids(n))), config.replicas, config.virtual_nodes) for n in (4, 5))
    keys = (b"key-%d" % number for number in count())
    return next(key for key in keys if "n4" in four.owners(key_slot(key)) and "n4" not in five.owners(key_slot(key)))


@pytest.mark.parametrize("end", ["leave", "crash"])
def test_a_key_stays_deleted_if_a_second_join_takes_its_slot_from_the_first_and_is_undone(end):
    cluster = saving_cluster(3)
    key = key_that_the_last_joiner_takes_from_the_first(cluster)
    write(cluster, key, b"old", quorum="all")
    cluster.copy_s = 1.0
    cluster.start_nodes("n4")
    cluster.until(lambda: cluster.is_running("n4") and cluster.node("n4").store.stored(key_slot(key), key))
    cluster.start_nodes("n5")
    cluster.until(lambda: not cluster.node("n4").rebalancing.owns(key_slot(key)))
    write(cluster, key, None)
    for number in range(400):
        cluster.submit("n1", WriteRequest(b"many/%d" % number, None))
    cluster.wait(0.2)
    assert cluster.node("n4").record.step == "copy"
    getattr(cluster, end)("n5")
    cluster.copy_s = 0.0
    cluster.until(lambda: cluster.node("n1").record.step == "settled" and "n5" not in cluster.node("n1").record.ids)
    cluster.wait(2)
    assert not read(cluster, key)
