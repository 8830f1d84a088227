"""Two owners stop and save while etcd is down, and the third one keeps running."""

import pytest

from tests.support.simulation.cluster import gossip_seeds
from tests.support.simulation.restarts import read, saving_cluster, stop_and_save, write
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record

KEYS = [b"key-%d" % number for number in range(30)]


def with_writes_that_n1_lacks():
    cluster = saving_cluster(lease_ttl=3.0, drain_timeout=6.0, evict_after=1.0, join=gossip_seeds(3))
    for key in KEYS:
        write(cluster, key, key, quorum="all")
    cluster.switch_etcd(is_up=False)
    cluster.until(cluster.node("n1").reconciler.refusal_reason)
    for key in KEYS:  # As if their hints had been lost.
        cluster.node("n1").store.drop_slot(key_slot(key))
    return cluster


def bring_back(cluster, first):
    if first == "etcd":
        cluster.switch_etcd(is_up=True)
        cluster.until(lambda: cluster.is_serving(["n1"]))
    cluster.start_nodes("n2", "n3")
    cluster.wait(5)
    cluster.switch_etcd(is_up=True)
    cluster.until(lambda: cluster.is_serving(cluster.hosts))


@pytest.mark.nightly(but=["etcd"])
@pytest.mark.parametrize("first", ["nodes", "etcd"])
def test_the_owner_that_stays_fetches_what_it_lacks_before_the_others_exit(first):
    cluster = with_writes_that_n1_lacks()
    stop_and_save(cluster, "n2", "n3")
    bring_back(cluster, first)
    assert [read(cluster, key) for key in KEYS] == KEYS


def stopped_before_n1_could_fetch():
    cluster = with_writes_that_n1_lacks()
    cluster.tcp_stalled = {"n1": True}
    stop_and_save(cluster, "n2", "n3")
    cluster.tcp_stalled = {}
    return cluster


def test_an_owner_that_has_forgotten_no_later_deletion_vetoes_no_saved_value():
    cluster = stopped_before_n1_could_fetch()
    bring_back(cluster, "nodes")
    assert [read(cluster, key) for key in KEYS] == KEYS


def test_a_key_that_was_deleted_at_the_third_owner_meanwhile_stays_deleted():
    cluster = stopped_before_n1_could_fetch()
    replica, now = cluster.node("n1").coordinator.replica, cluster.instant()
    replica.repair(KEYS[0], pack_record(replica.clock.stamp(now.unix_ms), b"", tombstone=True), now)
    bring_back(cluster, "nodes")
    assert [read(cluster, key) for key in KEYS] == [None, *KEYS[1:]]
