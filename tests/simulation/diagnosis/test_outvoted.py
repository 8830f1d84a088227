"""An outvoted node says so, and `zephyr evict --silent` lets it go on."""

import pytest

from tests.support.simulation.cluster import gossip_seeds, start_cluster
from zephyr.chaos.sim.world.admin import cluster_health, scrape
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.protocol.events import SilentEvictionRequested
from zephyr.protocol.model import WriteRequest

CASES = {
    "etcd": (3, {}, ["n1"]),
    "no etcd": (3, {"etcd": (), "join": gossip_seeds(3)}, ["n3"]),
    "a new node": (3, {}, ["n4"]),
    "two of five": (5, {}, ["n4", "n5"]),
    "two of five, no etcd": (5, {"etcd": (), "join": gossip_seeds(5)}, ["n4", "n5"]),
    "one of seven": (7, {}, ["n7"]),
    "two new nodes": (3, {}, ["n5", "n4"]),
}
"""The size of the ring, its settings, and the nodes that run after a power cut. The first of them is asked."""


@pytest.mark.nightly(but=["one of seven", "no etcd", "a new node"])
@pytest.mark.parametrize("case", CASES)
def test_after_a_power_cut_one_finding_names_the_step_that_heals(case):
    size, settings, left = CASES[case]
    cluster, host = start_cluster(size, kind=MachineSimulation, **settings), left[0]
    absent = sorted(cluster.nodes.keys() - left)
    for member in absent:
        cluster.hang(member)
    cluster.start_nodes(*[item for item in left if item not in cluster.nodes])
    cluster.wait(15)
    health = cluster_health(cluster, host)
    [found] = health["findings"]
    assert (found["code"], found["may_take_writes"], health["requests"]) == ("outvoted", absent, "fail")
    assert (health["healthy"], scrape(cluster, host)["zephyr_outvoted"]) == (False, 1)
    assert "outvoted" in cluster.node(host).readiness()[0]
    assert cluster.node(host).reconciler.silent_members() == absent
    assert cluster.node(host).reconciler.any_eviction_refusal_reason() == ""

    cluster.order(host, SilentEvictionRequested())
    cluster.until(lambda: cluster.is_serving(sorted(left)), 3)
    assert all(cluster.ask(item, WriteRequest(b"key", b"value")).failure is None for item in left)
    assert scrape(cluster, host)["zephyr_outvoted"] == 0


def test_a_node_that_starts_a_moment_before_the_others_raises_no_alarm():
    cluster = start_cluster(3, kind=MachineSimulation)
    for host in ("n1", "n2", "n3"):
        cluster.crash(host)
    cluster.start("n1")
    cluster.until(lambda: cluster.is_running("n1") and cluster.node("n1").reconciler.majority.outvoted is not None)
    cluster.wait(1)
    assert scrape(cluster, "n1")["zephyr_outvoted"] == 0
    assert not any(found["may_take_writes"] for found in cluster_health(cluster, "n1")["findings"])
    cluster.start_nodes("n2", "n3")
    cluster.wait(4)
    assert not [line for line in cluster.log if " note outvoted " in line]
