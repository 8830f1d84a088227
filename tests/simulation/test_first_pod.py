"""Kubernetes creates a pod only when all earlier ones are ready, so the first must become ready without the others."""

import pytest

from tests.support.simulation.simulated_cluster import IDS, Cluster

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize(
    ("first", "others", "etcd"),
    [
        ("survives", "stop", "stays"),
        ("survives", "crash", "returns empty"),
        ("is replaced", "stop", "returns"),
        ("is replaced", "crash", "returns empty"),
        ("was drained", "crash", "stays"),
        ("had left", "stop", "stays"),
    ],
)
def test_the_first_node_becomes_ready_when_all_others_are_gone(first, others, etcd):
    cluster = Cluster().started()
    simulation = cluster.simulation
    if first == "was drained":
        cluster.drain("n1")
    elif first == "had left":
        simulation.leave("n1")
    cluster.wait(15)
    if etcd != "stays":
        cluster.etcd_fails()
    for node_id in IDS[1:]:
        getattr(simulation, others)(node_id)
    host = "n1"
    if first != "survives":
        if host in simulation.nodes:
            simulation.crash(host)
        host = "n8"  # A new pod has another address.
        simulation.start("n1", host)
    cluster.wait(5)
    if etcd == "returns empty":
        simulation.etcd.wipe()
    if etcd != "stays":
        cluster.etcd_returns()
    cluster.wait(90)
    assert cluster.node(host).view.owners == ("n1",)
    assert cluster.node(host).readiness() == ()
