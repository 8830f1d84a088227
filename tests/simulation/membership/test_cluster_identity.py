"""Clusters with the same name and node ids on one network stay apart, unless an operator joins them."""

from collections import ChainMap
from dataclasses import replace

import pytest

from tests.support.simulation.membership import (
    KEYS,
    ask_slowly,
    empty_cluster,
    logged,
    read_all,
    ring_of_all,
    rings,
    write_all,
)
from zephyr.chaos.sim.world.etcd_model import EtcdModel
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.store.record import record_value

IDS = ["n1", "n2", "n3"]


class EtcdOfEach:
    """An etcd for each of two clusters, behind the interface of one."""

    def __init__(self):
        self.models = {"a": EtcdModel(), "b": EtcdModel()}
        self.side_of = {}
        self.watchers = ChainMap(*(model.watchers for model in self.models.values()))

    def execute(self, host, *arguments):
        return self.models[self.side_of[host]].execute(host, *arguments)

    def expire(self, now_s):
        for model in self.models.values():
            model.expire(now_s)


def neighbours(order="ab", **settings):
    """Return the clusters a and b, each with the nodes n1 to n3. The key `side` has the cluster's letter."""
    cluster = empty_cluster(**settings)
    cluster.etcd = EtcdOfEach()
    for side in order:
        for number, node_id in enumerate(IDS, 1):
            start_in(cluster, side, node_id, f"{side}{number}")
        cluster.wait(5)
        assert ask_slowly(cluster, f"{side}1", WriteRequest(b"side", side.encode())).failure is None
    return cluster


def start_in(cluster, side, node_id, host, *, has_seed=True):
    cluster.etcd.side_of[host] = side
    cluster.settings = replace(cluster.settings, join=(f"{side}1:79",) if has_seed else ())
    cluster.start(node_id, host)


def reuse_address(cluster, *, has_seed=True):
    cluster.crash("a3")
    cluster.crash("b3")
    start_in(cluster, "b", "n3", "a3", has_seed=has_seed)


def side_at(cluster, host):
    return record_value(ask_slowly(cluster, host, ReadRequest(b"side")).record).decode()


def stopped_hosts(cluster):
    return [host for host, life in cluster.nodes.items() if life.stopped]


@pytest.mark.nightly
@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.parametrize("etcd", ["up", "down", "none"])
def test_a_node_at_a_foreign_address_joins_its_own_cluster(etcd, order):
    both = neighbours(order, **({"etcd": ()} if etcd == "none" else {}))
    if etcd == "down":
        both.cut_from_etcd["a3"] = True
    reuse_address(both)
    both.wait(12)
    both.heal()
    start_in(both, "a", "n3", "a4")
    both.wait(15)
    assert stopped_hosts(both) == []
    assert ring_of_all(both) == IDS
    assert [side_at(both, host) for host in ("a1", "a4", "b1", "a3")] == ["a", "a", "b", "b"]


@pytest.mark.nightly(but=["ab"])
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_seeds_get_their_time_to_answer_also_after_a_slow_start(order):
    both = neighbours(order, etcd=())
    both.load_s = 1.5
    reuse_address(both)
    both.wait(12)
    assert [side_at(both, host) for host in ("a1", "b1", "a3")] == ["a", "b", "b"]


@pytest.mark.nightly(but=["ab"])
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_a_node_that_believed_a_stranger_exits_when_it_reads_etcd(order):
    both = neighbours(order)
    both.cut_from_etcd["a3"] = True
    reuse_address(both, has_seed=False)
    both.wait(15)
    assert side_at(both, "a3") == "a"
    both.heal()
    both.wait(10)
    assert stopped_hosts(both) == ["a3"]
    assert [side_at(both, host) for host in ("a1", "b1")] == ["a", "b"]


@pytest.mark.nightly
@pytest.mark.parametrize("joiner", ["older", "younger"])
def test_one_seed_joins_two_clusters_without_etcd_under_the_older_id(joiner):
    cluster = empty_cluster(etcd=())
    ids = [f"n{number}" for number in range(1, 7)]
    cluster.cuts = {(one, other): True for one in ids for other in ids if (one in IDS) != (other in IDS)}
    bridge = {"n3": ("n6:79",)} if joiner == "older" else {"n6": ("n3:79",)}
    for group in (ids[:3], ids[3:]):
        for node_id in group:
            cluster.settings = replace(cluster.settings, join=(f"{group[0]}:79", *bridge.get(node_id, ())))
            cluster.start(node_id)
        cluster.wait(10)
    write_all(cluster, b"value")
    older = cluster.node("n1").record.cluster_id
    assert cluster.node("n4").record.cluster_id != older
    cluster.heal()
    cluster.wait(110)
    assert ring_of_all(cluster) == ids
    assert {cluster.node(node_id).swim.identity.ids for node_id in ids} == {(older,)}
    assert read_all(cluster, "n5") == []


@pytest.mark.nightly
@pytest.mark.parametrize("late_s", [0, 4, 14])
def test_the_survivor_brings_back_id_and_data_when_etcd_and_two_of_three_nodes_restart(late_s):
    cluster = empty_cluster()
    cluster.start_nodes(*IDS)
    cluster.wait(4)
    write_all(cluster, b"value")
    before = cluster.node("n1").record.cluster_id
    cluster.switch_etcd(is_up=False)
    cluster.etcd.wipe()
    cluster.cut_etcd("n1")
    cluster.switch_etcd(is_up=True)
    cluster.restart("n2", "n3")
    cluster.wait(late_s)
    assert bool(rings(cluster)["n2"]) == (late_s > 10), "the restarted nodes wait for a lease before they found a ring"
    cluster.heal()
    cluster.wait(20)
    assert ring_of_all(cluster) == IDS
    assert {cluster.node(node_id).record.cluster_id for node_id in IDS} == {before}
    assert [cluster.node(node_id).store.items for node_id in IDS] == [len(KEYS)] * 3


def test_the_record_of_an_older_foreign_cluster_is_refused_counted_and_reported_once():
    both = neighbours()
    node, now = both.node("b1"), both.instant()
    own = node.record
    for _ in range(2):
        node.serve_peer(Operation.RING, (both.node("a1").record.text,), own.version, now)
    both.wait(1)
    assert (node.record, node.status(now).foreign_records, logged(both, "foreign-record")) == (own, 2, 1)


@pytest.mark.nightly
@pytest.mark.parametrize("down_s", [1, 4, 18])
def test_a_restarted_seed_without_seeds_is_found_before_it_founds_a_ring(down_s):
    cluster = empty_cluster(etcd=())
    cluster.start_nodes(*IDS[:2])
    cluster.wait(4)
    cluster.crash("n1")
    cluster.wait(down_s)
    cluster.settings = replace(cluster.settings, join=())
    cluster.start("n1")
    cluster.wait(6)
    assert ring_of_all(cluster) == IDS[:2]
    assert (
        logged(cluster, "n1 note ring-changed  owners: n1")
        == logged(cluster, "n1 note ring-changed  owners: n1, n2")
        > 0
    )
