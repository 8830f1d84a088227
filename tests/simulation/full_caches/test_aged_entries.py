"""In a full cluster, sessions that wait unread outlast pages that were used once, long before."""

import pytest

from tests.support.simulation.large_hash import block
from tests.support.simulation.restarts import saving_cluster, start_and_sync, stop_and_save
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot

VALUE = incompressible(12_000)
ROOM = 60
"""Number of pages that fit into one node."""


def write_string(key):
    return WriteRequest(key, VALUE)


def write_hash(key):
    return block([b"hset", key, b"body", VALUE])


def write_large_hash(key):
    return block([b"hset", key, b"head", VALUE, b"body", VALUE])


KINDS = {
    "string, read": (write_string, ReadRequest),
    "hash, read": (write_hash, lambda key: block([b"hget", key, b"body"])),
    "large hash, updated": (write_large_hash, lambda key: block([b"hincrby", key, b"views", b"1"])),
}


@pytest.mark.nightly(but=["string, read-n2"])
@pytest.mark.parametrize(
    ("kind", "restarted"),
    [("string, read", "n2"), ("hash, read", "n1 n2 n3"), ("large hash, updated", "")],
)
def test_waiting_sessions_keep_all_their_copies(kind, restarted):
    cluster, (write, use) = saving_cluster(3, redis="6379", memory=1 << 20), KINDS[kind]
    for number in range(ROOM + 10):
        for request in write(b"page-%d" % number), use(b"page-%d" % number):
            cluster.submit("n1", request)
            cluster.wait(0.02)
    cluster.wait(5)
    stop_and_save(cluster, *restarted.split())
    start_and_sync(cluster, *restarted.split())
    stores = [cluster.node(node_id).store for node_id in cluster.hosts]
    assert all(store.is_nearly_full for store in stores)

    sessions = [b"session-%d" % number for number in range(10)]
    for key in sessions:
        cluster.ask("n1", block([b"hset", key, b"user", b"anna"]))
    for number in range(ROOM // 2):
        cluster.ask("n1", write_string(b"crawled-%d" % number))
    cluster.wait(0.1)
    assert [sum(bool(store.stored(key_slot(key), key)) for key in sessions) for store in stores] == [10, 10, 10]
