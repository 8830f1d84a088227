"""What a ring cannot give a node is explained: a place beyond the limit, another replication factor, a first ring."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.membership import (
    KEYS,
    ask_slowly,
    empty_cluster,
    member_row,
    ring_of_all,
    seeded_cluster,
    write_all,
)
from zephyr.protocol.model import ReadRequest, WriteRequest


@pytest.mark.nightly(but=["2-etcd"])
@pytest.mark.parametrize("settings", [{}, {"etcd": ()}], ids=["etcd", "gossip"])
@pytest.mark.parametrize("founders", [2, 5])
def test_nodes_beyond_the_member_limit_wait_for_a_free_place(monkeypatch, settings, founders):
    for module in (
        "ring.ring",
        "membership.founding",
        "membership.additions",
        "membership.reconciler",
        "node.readiness",
    ):
        monkeypatch.setattr(f"zephyr.{module}.MEMBERS_MAX", 3)
    cluster = empty_cluster(**settings)
    for group in (IDS[:founders], IDS[founders:]):
        cluster.start_nodes(*group)
        cluster.wait(8)
    assert ring_of_all(cluster) == ["n1", "n2", "n3"]
    assert "limit of 3 members" in cluster.node("n5").readiness()[0]
    assert "limit of 3 members" in member_row(cluster, "n1", "n5").reason
    assert ask_slowly(cluster, "n5", WriteRequest(b"key", b"value")).failure is None
    cluster.crash("n2")
    cluster.wait(15)
    assert ring_of_all(cluster) == ["n1", "n3", "n4"]


@pytest.mark.nightly
def test_a_rolling_restart_without_etcd_changes_the_replication_factor():
    cluster = seeded_cluster(etcd=())
    write_all(cluster, b"value")
    cluster.settings = replace(cluster.settings, replicas=4)
    for node_id in IDS:
        assert {cluster.node(item).ring.replicas for item in IDS} == {3}
        cluster.restart(node_id)
        cluster.wait(4)
    assert {cluster.node(item).ring.replicas for item in IDS} == {4}
    assert sum(cluster.node(item).store.items for item in IDS) == 4 * len(KEYS)


@pytest.mark.nightly
@pytest.mark.parametrize("settings", [{}, {"etcd": ()}], ids=["etcd", "gossip"])
def test_a_node_says_once_that_the_ring_has_another_replication_factor(settings):
    cluster = seeded_cluster(**settings)
    cluster.settings = replace(cluster.settings, replicas=2)
    cluster.start("n6")
    cluster.wait(8)
    [line] = [line for line in cluster.log if "settings-differ" in line]
    assert "n6 note" in line
    assert "--replicas 2" in line
    assert "every member" in line


def test_a_node_that_reaches_no_etcd_founds_no_ring_and_names_the_way_to_run_without():
    cluster = empty_cluster()
    cluster.switch_etcd(is_up=False)
    cluster.start("n1")
    cluster.wait(10)
    assert "--etcd none" in cluster.node("n1").readiness()[0]
    assert "--etcd none" in cluster.ask("n1", ReadRequest(b"key")).detail
    assert "--etcd none" in cluster.node("n1").flush_refusal_reason(b"", cluster.instant()).detail
