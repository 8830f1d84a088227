"""Faults of simulated machines have the symptoms of real ones, and health hears only whom its node can reach."""

import pytest

from tests.support.simulation.cluster import node_ids, start_cluster
from zephyr.chaos.sim.world.admin import cluster_health, debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.protocol.model import WriteRequest

IDS = node_ids(3)
FAULTS = {  # The fault, whether n1 keeps its connection to n3, and whether it gets the documents of n3.
    "cut off": (lambda cluster: cluster.split("n3"), False, False),
    "can only send": (lambda cluster: cluster.deafen("n3"), False, False),
    "one link": (lambda cluster: cluster.cut("n1", "n3"), False, True),
    "no UDP": (lambda cluster: cluster.udp_blocked.update(n3=True), True, True),
    "no TCP": (lambda cluster: cluster.tcp_blocked.update(n3=True), False, False),
    "paused": (lambda cluster: cluster.stop("n3"), True, False),
    "hung": (lambda cluster: cluster.hang("n3"), False, False),
    "stutters": (lambda cluster: cluster.stutter("n3", 0.4, 1.0), True, True),
    "crash loop": (lambda cluster: cluster.crash_loop("n3", 3.0, 2.0), False, False),
    "election": (lambda cluster: cluster.elect_etcd_leader(), True, True),
}


@pytest.fixture
def cluster():
    return start_cluster(kind=MachineSimulation)


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_has_its_symptoms_until_it_is_repaired(cluster, name):
    make, is_connected, answers = FAULTS[name]
    make(cluster)
    cluster.wait(6.1)
    assert ("n3" in cluster.nodes["n1"].connected) == is_connected
    assert ("n3" in cluster_health(cluster, "n1")["answered"]) == answers
    cluster.repair()
    cluster.until(lambda: cluster.is_serving(IDS) and cluster_health(cluster, "n1")["healthy"], poll_s=1.0)


def test_loss_delays_calls_and_loses_none(cluster):
    cluster.host_loss["n3"] = 0.15
    began_s = cluster.now_s
    assert not any(cluster.ask("n3", WriteRequest(b"key", b"value")).failure for _ in range(50))
    assert cluster.now_s - began_s > 0.6


def test_an_exit_behind_a_cut_is_not_seen(cluster):
    cluster.cut("n1", "n3")
    cluster.crash("n3")
    assert ["n3" in cluster.nodes[host].connected for host in ("n1", "n2")] == [True, False]


def test_a_look_does_not_change_the_run(cluster):
    other = start_cluster(kind=MachineSimulation)
    cluster.host_loss["n3"] = other.host_loss["n3"] = 0.15
    assert [node["id"] for node in debug_cluster(cluster, "n1")["nodes"]] == IDS
    cluster.wait(5.0)
    other.wait(5.0)
    assert (cluster.log, cluster.rng.random()) == (other.log, other.rng.random())


def test_a_node_that_can_only_send_leaves_the_ring_like_a_silent_one():
    cluster = start_cluster(5, kind=MachineSimulation)
    cluster.wait(3.0)
    cluster.deafen("n5")
    cluster.until(lambda: "n5" not in cluster.node("n1").view.owners, within_s=15.0, poll_s=0.5)
