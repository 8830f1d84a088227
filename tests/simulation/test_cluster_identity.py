"""Clusters with the same name and node ids on one network stay apart, unless an operator joins them."""

from collections import ChainMap
from dataclasses import replace

import pytest

from tests.support.simulation.simulated_cluster import Cluster
from zephyr.chaos.sim.etcd_model import EtcdModel
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.store.record import record_value

pytestmark = pytest.mark.thorough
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


class Neighbours(Cluster):
    """The clusters a and b, each with the nodes n1 to n3. The key `side` has the cluster's letter."""

    def __init__(self, order="ab", **settings):
        super().__init__(**settings)
        self.simulation.etcd = EtcdOfEach()
        for side in order:
            for number, node_id in enumerate(IDS, 1):
                self.start(side, node_id, f"{side}{number}")
            self.wait(5)
            assert self.ask(f"{side}1", WriteRequest(b"side", side.encode())).failure is None

    def start(self, side, node_id, host, *, has_seed=True):
        self.simulation.etcd.side_of[host] = side
        self.simulation.settings = replace(self.simulation.settings, join=(f"{side}1:79",) if has_seed else ())
        self.simulation.start(node_id, host)

    def reuse_address(self, *, has_seed=True):
        self.simulation.crash("a3")
        self.simulation.crash("b3")
        self.start("b", "n3", "a3", has_seed=has_seed)

    def side(self, host):
        return record_value(self.ask(host, ReadRequest(b"side")).record).decode()

    def stopped(self):
        return [host for host, life in self.simulation.nodes.items() if life.stopped]


@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.parametrize("etcd", ["up", "down", "none"])
def test_a_node_at_a_foreign_address_joins_its_own_cluster(etcd, order):
    both = Neighbours(order, **({"etcd": ()} if etcd == "none" else {}))
    if etcd == "down":
        both.simulation.cut_from_etcd["a3"] = True
    both.reuse_address()
    both.wait(12)
    both.heal()
    both.start("a", "n3", "a4")
    both.wait(15)
    assert both.stopped() == []
    assert both.ring_of_all() == IDS
    assert [both.side(host) for host in ("a1", "a4", "b1", "a3")] == ["a", "a", "b", "b"]


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_a_node_that_believed_a_stranger_exits_when_it_reads_etcd(order):
    both = Neighbours(order)
    both.simulation.cut_from_etcd["a3"] = True
    both.reuse_address(has_seed=False)
    both.wait(15)
    assert both.side("a3") == "a"
    both.heal()
    both.wait(10)
    assert both.stopped() == ["a3"]
    assert [both.side(host) for host in ("a1", "b1")] == ["a", "b"]


@pytest.mark.parametrize("joiner", ["older", "younger"])
def test_one_seed_joins_two_clusters_without_etcd_under_the_older_id(joiner):
    cluster = Cluster(etcd=())
    simulation, ids = cluster.simulation, [f"n{number}" for number in range(1, 7)]
    simulation.cuts = {(one, other): True for one in ids for other in ids if (one in IDS) != (other in IDS)}
    bridge = {"n3": ("n6:79",)} if joiner == "older" else {"n6": ("n3:79",)}
    for group in (ids[:3], ids[3:]):
        for node_id in group:
            simulation.settings = replace(simulation.settings, join=(f"{group[0]}:79", *bridge.get(node_id, ())))
            simulation.start(node_id)
        cluster.wait(10)
    cluster.write_all(b"value")
    older = cluster.node("n1").record.cluster_id
    assert cluster.node("n4").record.cluster_id != older
    cluster.heal()
    cluster.wait(110)
    assert cluster.ring_of_all() == ids
    assert {cluster.node(node_id).swim.identity.ids for node_id in ids} == {(older,)}
    assert cluster.read_all("n5") == []


@pytest.mark.parametrize("late_s", [0, 4, 14])
def test_the_survivor_brings_back_id_and_data_when_etcd_and_two_of_three_nodes_restart(late_s):
    cluster = Cluster()
    for node_id in IDS:
        cluster.simulation.start(node_id)
    cluster.wait(4)
    cluster.write_all(b"value")
    before = cluster.node("n1").record.cluster_id
    cluster.etcd_fails()
    cluster.simulation.etcd.wipe()
    cluster.cut_from_etcd("n1")
    cluster.etcd_returns()
    cluster.restart("n2", "n3")
    cluster.wait(late_s)
    assert bool(cluster.rings()["n2"]) == (late_s > 10), "the restarted nodes wait for a lease before they found a ring"
    cluster.heal()
    cluster.wait(20)
    assert cluster.ring_of_all() == IDS
    assert {cluster.node(node_id).record.cluster_id for node_id in IDS} == {before}
    assert [cluster.node(node_id).store.items for node_id in IDS] == [len(cluster.keys)] * 3


def test_the_record_of_an_older_foreign_cluster_is_refused_counted_and_reported_once():
    both = Neighbours()
    node, now = both.node("b1"), both.simulation.instant()
    own = node.record
    for _ in range(2):
        node.serve_peer(Operation.RING, (both.node("a1").record.text,), own.version, now)
    both.wait(1)
    assert (node.record, node.status(now).foreign_records, both.log("foreign-record")) == (own, 2, 1)


@pytest.mark.parametrize("down_s", [1, 4, 18])
def test_a_restarted_seed_without_seeds_is_found_before_it_founds_a_ring(down_s):
    cluster = Cluster(etcd=())
    simulation = cluster.simulation
    for node_id in IDS[:2]:
        simulation.start(node_id)
    cluster.wait(4)
    simulation.crash("n1")
    cluster.wait(down_s)
    simulation.settings = replace(simulation.settings, join=())
    simulation.start("n1")
    cluster.wait(6)
    assert cluster.ring_of_all() == IDS[:2]
    assert cluster.log("n1 note ring-changed  owners: n1") == cluster.log("n1 note ring-changed  owners: n1, n2") > 0
