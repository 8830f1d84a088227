"""Without etcd, a node resumes the ring that its state folder has kept, and founds no other."""

import pytest

from tests.support.simulation.cluster import gossip_seeds
from tests.support.simulation.restarts import (
    KEY,
    assert_losses_are_reported,
    forget_deletions,
    read,
    saving_cluster,
    stop_and_save,
    write,
)
from zephyr.chaos.sim.world.admin import cluster_health
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.protocol.events import EvictionRequested, SilentEvictionRequested
from zephyr.protocol.model import WriteRequest

GRACE_S = 20.0


def cluster_without_etcd(count=3, **options):
    options = {"lease_ttl": 3.0, "evict_after": 1.0, "restart_grace": GRACE_S, "virtual_nodes": 8, **options}
    return saving_cluster(count, etcd=(), join=gossip_seeds(count), **options)


def crash_all(cluster):
    """Return the last record."""
    record = cluster.node("n1").record
    for host in list(cluster.nodes):
        cluster.crash(host)
    return record


def takes_writes(cluster):
    return cluster.ask("n1", WriteRequest(KEY, b"new")).failure is None


def test_a_node_that_stopped_before_the_others_founds_no_cluster_with_a_new_node():
    cluster = cluster_without_etcd()
    stop_and_save(cluster, "n3")
    stop_and_save(cluster, "n1", "n2")
    cluster.start_nodes("n3", "n4")
    cluster.wait(GRACE_S / 2)
    assert cluster.node("n4").record.ids == ("n1", "n2", "n3")
    cluster.start_nodes("n1", "n2")
    cluster.until(lambda: cluster.is_serving(cluster.hosts))
    assert read(cluster, KEY) == b"old"


@pytest.mark.parametrize(("count", "returning"), [(1, ["n1"]), (3, ["n1", "n2"])], ids=["alone", "most"])
def test_after_a_crash_of_all_the_nodes_that_account_for_the_rest_go_on_and_report_the_loss(count, returning):
    cluster = cluster_without_etcd(count)
    before = crash_all(cluster)
    cluster.start_nodes(*returning)
    if count > 1:
        cluster.wait(6)
        assert not takes_writes(cluster), "n3 may have seen both exit, and be serving alone"
        cluster.order("n1", SilentEvictionRequested())
    cluster.until(lambda: cluster.is_serving(returning) and len(cluster.node("n1").record.ids) == len(returning), 10)
    assert cluster.node("n1").record.cluster_id == before.cluster_id
    assert_losses_are_reported(cluster, [KEY])
    assert takes_writes(cluster)


def test_after_a_crash_of_all_a_minority_waits_and_says_so():
    cluster = cluster_without_etcd(kind=MachineSimulation)
    crash_all(cluster)
    cluster.start("n1")
    cluster.wait(6)
    assert not takes_writes(cluster)
    assert any("note waiting-for-members n1 this node waits for n2, n3" in line for line in cluster.log)
    assert cluster_health(cluster, "n1")["lead"]["code"] == "members-awaited"
    cluster.wait(GRACE_S)
    assert not takes_writes(cluster)
    assert cluster_health(cluster, "n1")["lead"]["code"] == "outvoted"
    cluster.order("n1", SilentEvictionRequested())
    cluster.until(lambda: cluster.node("n1").record.voters == ("n1",), 6)
    cluster.until(lambda: takes_writes(cluster), 3)


def test_a_node_that_resumes_an_outdated_ring_alone_restores_no_sole_copy():
    cluster = cluster_without_etcd(replicas=1, drain_timeout=4.0, evict_after=60.0)
    keys = [b"key-%d" % number for number in range(20)]
    for key in keys:
        write(cluster, key, b"old")
    cluster.split("n3")
    cluster.until(lambda: not any(map(cluster.node("n3").swim.is_live, ("n1", "n2"))))
    stop_and_save(cluster, "n3")  # Nobody can take its data.
    cluster.order("n1", EvictionRequested("n3"))
    cluster.until(lambda: cluster.node("n1").record.voters == ("n1", "n2") and cluster.is_serving(["n1", "n2"]))
    for key in keys:
        write(cluster, key, None)
    for _ in range(4):
        forget_deletions(cluster)
    cluster.start("n3")
    cluster.wait(4)
    assert cluster.node("n3").record.ids == ("n1", "n2", "n3")
    cluster.heal()
    cluster.until(lambda: cluster.node("n1").record.voters == ("n1", "n2", "n3") and cluster.is_serving(cluster.hosts))
    assert {read(cluster, key) for key in keys} == {None}
