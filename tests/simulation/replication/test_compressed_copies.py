"""All copies of a compressed value have the same bytes, and none enters a cluster below version 6."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.membership import ask_slowly, ring_of_all, seeded_cluster
from zephyr.chaos.values import json_like
from zephyr.protocol.model import ReadRequest, UpdateRequest, WriteRequest
from zephyr.replication.repair.anti_entropy import ROUND_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_is_compressed, record_value
from zephyr.store.store import Store

VALUE = json_like(2000)
KEYS = [b"page-%d" % number for number in range(30)]


def write(cluster, node_id, keys=KEYS):
    for number, key in enumerate(keys):
        request = WriteRequest(key, VALUE) if number % 2 else UpdateRequest(key, "put", value=VALUE)
        assert ask_slowly(cluster, node_id, request).failure is None


def copies(cluster, key):
    found = [item.node.store.stored(key_slot(key), key) for item in cluster.nodes.values()]
    return [record for record in found if record]


def test_nodes_that_do_not_compress_or_allow_less_copy_and_serve_the_same_bytes():
    cluster = seeded_cluster()
    cluster.pause("n5", 1)
    write(cluster, "n1")
    before = {key: copies(cluster, key)[0] for key in KEYS}
    cluster.settings = replace(cluster.settings, compression="off", value_max=1024)
    for node_id in IDS:
        cluster.wait(5)
        cluster.restart(node_id)
    cluster.wait(5)
    for key, record in before.items():
        assert record_is_compressed(record)
        assert copies(cluster, key) == [record] * 3
        assert ask_slowly(cluster, "n2", UpdateRequest(key, "expire", ttl_ms=10**6)).failure is None
        assert record_value(ask_slowly(cluster, "n2", ReadRequest(key)).record) == VALUE


@pytest.mark.nightly(but=["5"])
@pytest.mark.parametrize("version", [1, 2, 3, 5])
def test_nodes_that_join_an_older_cluster_bring_it_no_compressed_record(monkeypatch, version):
    cluster = seeded_cluster(version_max=version, etcd=())
    write(cluster, "n1", [b"old-1", b"old-2"])
    assert not any(map(record_is_compressed, copies(cluster, b"old-1") + copies(cluster, b"old-2")))
    cluster.version_max = 6
    for node_id in IDS:
        cluster.restart(node_id)
        cluster.wait(3)
    cluster.start("n6")
    cluster.split("n6")
    cluster.wait(20)
    write(cluster, "n6")
    assert cluster.node("n6").store.values.saved_bytes
    apply, entered = Store.apply, []

    def watched(store, slot, key, record, *arguments, **options):
        entered.append(record)
        return apply(store, slot, key, record, *arguments, **options)

    monkeypatch.setattr(Store, "apply", watched)
    cluster.heal()
    for step in range(int(ROUND_S) * 4):
        cluster.submit(["n1", "n6"][step // len(KEYS) % 2], ReadRequest(KEYS[step % len(KEYS)], quorum="all"))
        cluster.wait(0.25)
    assert (ring_of_all(cluster), cluster.node("n6").record.cluster_version) == ([*IDS, "n6"], version)
    assert not any(map(record_is_compressed, entered))
    assert not any(item.node.store.values.saved_bytes for item in cluster.nodes.values())
