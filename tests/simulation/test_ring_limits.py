"""What a ring cannot give a node is explained: a place beyond the limit, another replication factor, a first ring."""

from dataclasses import replace

import pytest

from tests.support.simulation.simulated_cluster import IDS, Cluster
from zephyr.protocol.model import ReadRequest, WriteRequest


@pytest.mark.parametrize("settings", [{}, {"etcd": ()}], ids=["etcd", "gossip"])
@pytest.mark.parametrize("founders", [2, 5])
@pytest.mark.thorough
def test_nodes_beyond_the_member_limit_wait_for_a_free_place(monkeypatch, settings, founders):
    for module in ("ring.ring", "membership.founding", "membership.additions", "membership.cluster", "readiness"):
        monkeypatch.setattr(f"zephyr.{module}.MEMBERS_MAX", 3)
    cluster = Cluster(**settings)
    for group in (IDS[:founders], IDS[founders:]):
        for node_id in group:
            cluster.simulation.start(node_id)
        cluster.wait(8)
    assert cluster.ring_of_all() == ["n1", "n2", "n3"]
    assert "limit of 3 members" in cluster.node("n5").readiness()[0]
    assert "limit of 3 members" in cluster.row("n1", "n5").reason
    assert cluster.ask("n5", WriteRequest(b"key", b"value")).failure is None
    cluster.simulation.crash("n2")
    cluster.wait(15)
    assert cluster.ring_of_all() == ["n1", "n3", "n4"]


@pytest.mark.thorough
def test_a_rolling_restart_without_etcd_changes_the_replication_factor():
    cluster = Cluster(etcd=()).started()
    cluster.write_all(b"value")
    cluster.simulation.settings = replace(cluster.simulation.settings, replicas=4)
    for node_id in IDS:
        assert {cluster.node(item).ring.replicas for item in IDS} == {3}
        cluster.restart(node_id)
        cluster.wait(4)
    assert {cluster.node(item).ring.replicas for item in IDS} == {4}
    assert sum(cluster.node(item).store.items for item in IDS) == 4 * len(cluster.keys)


@pytest.mark.thorough
@pytest.mark.parametrize(("settings", "advice"), [({}, "every member"), ({"etcd": ()}, "zephyr upgrade finish")])
def test_a_node_says_once_that_the_ring_has_another_replication_factor(settings, advice):
    cluster = Cluster(**settings)
    cluster.simulation.version_max = 1
    cluster.started()
    cluster.simulation.settings = replace(cluster.simulation.settings, replicas=2)
    cluster.simulation.start("n6")
    cluster.wait(8)
    [line] = [line for line in cluster.simulation.log if "settings-differ" in line]
    assert "n6 note" in line
    assert "--replicas 2" in line
    assert advice in line


def test_a_node_that_reaches_no_etcd_founds_no_ring_and_names_the_way_to_run_without():
    cluster = Cluster()
    cluster.etcd_fails()
    cluster.simulation.start("n1")
    cluster.wait(10)
    assert "--etcd none" in cluster.node("n1").readiness()[0]
    assert "--etcd none" in cluster.ask("n1", ReadRequest(b"key")).detail
    assert "--etcd none" in cluster.node("n1").flush_objection(b"", cluster.simulation.instant()).detail
