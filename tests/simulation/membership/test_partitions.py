"""Partitions and deaths that nobody sees, on whole nodes: only one side serves, and ordinary work waits for nobody."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import LISTED, gossip_seeds, node_ids, start_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.protocol.events import SilentEvictionRequested
from zephyr.protocol.model import WriteRequest

FAST = {"virtual_nodes": 8, "lease_ttl": 3.0, "evict_after": 1.0, "unknown_timeout": 4.0, "gossip_profile": "local"}
KEYS = [b"key-%d" % number for number in range(12)]


class Machines(MachineSimulation):
    """An id such as a-2 is a process of the machine a."""

    def __init__(self, seed, *, settings):
        super().__init__(seed, settings=settings)
        self.process_counts = {}

    def settings_of(self, node_id):
        machine, _, number = node_id.partition("-")
        own = {"machine": machine, "zone": machine, "machine_processes": self.process_counts[machine]} if number else {}
        return replace(super().settings_of(node_id), **own)

    def start_machine(self, name, count):
        self.process_counts[name] = count
        ids = [f"{name}-{number + 1}" for number in range(count)] if count > 1 else [name]
        self.start_nodes(*ids)
        return ids

    def lose_power(self, *hosts):
        for host in hosts:
            self.cut(host, *(other for other in self.hosts if other != host))
        for host in hosts:
            self.crash(host)


def cluster_of(count, *, has_etcd=True, seed=1, **settings):
    sources = {} if has_etcd else {"etcd": (), "join": gossip_seeds(count)}
    cluster = start_cluster(count, seed=seed, kind=Machines, **{**FAST, **sources, **settings})
    cluster.poll_s = 0.1
    cluster.wait(1.5)
    return cluster


def writable(cluster, host):
    tickets = [cluster.submit(host, WriteRequest(key, b"value")) for key in KEYS]
    return {key for key, ticket in zip(KEYS, tickets, strict=True) if cluster.finish(ticket).failure is None}


def heals(cluster, ids, within_s=20):
    cluster.until(lambda: cluster.is_serving(ids), within_s)
    assert writable(cluster, ids[0]) == set(KEYS)


@pytest.mark.nightly(but=["etcd with the minority", "no etcd"])
@pytest.mark.parametrize("case", ["etcd with the minority", "etcd with both", "no etcd"])
def test_only_the_majority_serves_in_a_long_partition(case):
    cluster = cluster_of(3, has_etcd=case != "no etcd")
    cluster.split("n1")
    cluster.cut_etcd(*["n2", "n3"] * (case == "etcd with the minority"))
    cluster.wait(20)
    assert (writable(cluster, "n1"), writable(cluster, "n2")) == (set(), set(KEYS))
    assert "n2" in cluster.node("n1").record.ids
    assert "outvoted" in cluster.node("n1").flush_refusal_reason(b"key", cluster.instant()).detail
    cluster.heal()
    heals(cluster, node_ids(3))


@pytest.mark.nightly(but=["5-1"])
@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("count", [5, 7, 11, 21])
def test_a_minority_beside_etcd_acknowledges_no_write_from_two_seconds_after_the_cut(count, seed):
    cluster = cluster_of(count, seed=seed, lease_ttl=10.0, evict_after=5.0, gossip_profile="lan")
    cluster.wait(seed / 5)
    minority = node_ids(count)[: count // 2]
    cluster.split(*minority)
    cluster.cut_etcd(*node_ids(count)[count // 2 :])
    tickets = []
    for step in range(30):
        tickets += [(step / 10, cluster.submit("n1", WriteRequest(key, b"v", quorum="1"))) for key in KEYS[:4]]
        cluster.wait(0.1)
    acknowledged = [second for second, ticket in tickets if cluster.finish(ticket).failure is None]
    assert 0 <= max(acknowledged) < 2


@pytest.mark.nightly(but=["etcd"])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "gossip"])
def test_after_most_machines_lose_power_the_rest_waits_for_an_eviction(has_etcd):
    cluster = cluster_of(3, has_etcd=has_etcd)
    cluster.lose_power("n1", "n2")
    cluster.wait(20)
    assert writable(cluster, "n3") == set()
    assert "zephyr evict --silent" in cluster.node("n3").readiness()[0] or cluster.node("n3").reconciler.is_isolated
    cluster.order("n3", SilentEvictionRequested())
    heals(cluster, ["n3"], 2)


@pytest.mark.nightly(but=["gossip-seen"])
@pytest.mark.parametrize("exits", ["seen", "unlisted"])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "gossip"])
def test_killing_all_but_one_node_heals_without_a_person(has_etcd, exits):
    cluster = cluster_of(4, has_etcd=has_etcd, **(LISTED if exits == "unlisted" else {}))
    for host in node_ids(3):
        cluster.crash(host) if exits == "seen" else cluster.lose_power(host)
    heals(cluster, ["n4"], 3 if exits == "seen" else 40)


@pytest.mark.nightly
def test_the_list_does_not_give_up_members_that_run_beyond_a_cut():
    cluster = cluster_of(3, **LISTED)
    cluster.split("n1")
    cluster.cut_etcd("n2", "n3")
    cluster.wait(20)
    assert (writable(cluster, "n1"), cluster.node("n1").record.ids) == (set(), ("n1", "n2", "n3"))


@pytest.mark.nightly(but=["etcd"])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "gossip"])
def test_a_member_that_restarts_beyond_the_cut_does_not_count_for_both_sides(has_etcd):
    cluster = cluster_of(3, has_etcd=has_etcd, join=gossip_seeds(3))
    cluster.crash("n2")
    cluster.wait(0.1)
    cluster.cut("n1", "n2", "n3")
    cluster.cut_etcd("n2", "n3")
    cluster.start("n2")
    cluster.wait(15)
    assert (writable(cluster, "n1"), writable(cluster, "n3")) == (set(KEYS), set())


@pytest.mark.nightly
def test_a_new_node_beside_etcd_does_not_take_over_the_ring_of_members_that_have_lost_it():
    cluster = cluster_of(3)
    cluster.cut_etcd(*node_ids(3))
    cluster.wait(5)
    cluster.start("n4")
    cluster.wait(20)
    assert cluster.node("n4").record.ids == tuple(node_ids(3))
    assert writable(cluster, "n1") == set(KEYS)


@pytest.mark.nightly
@pytest.mark.parametrize(("has_etcd", "survivor", "goes_on"), [
    (True, "n1", True), (True, "n2", True), (False, "n1", True), (False, "n2", False),
])  # fmt: skip
def test_one_of_two_nodes_goes_on_unless_only_the_lowest_id_can_break_the_tie(has_etcd, survivor, goes_on):
    cluster = cluster_of(2, has_etcd=has_etcd)
    cluster.lose_power(*{"n1", "n2"} - {survivor})
    cluster.wait(15)
    assert writable(cluster, survivor) == (set(KEYS) if goes_on else set())


@pytest.mark.nightly(but=["True"])
@pytest.mark.parametrize("has_etcd", [True, False])
def test_a_machine_with_few_processes_heals_the_loss_of_one_with_many(has_etcd):
    cluster = cluster_of(0, **({} if has_etcd else {"etcd": (), "join": ("a:79",)}))
    small, large = cluster.start_machine("a", 1), cluster.start_machine("b", 3)
    heals(cluster, small + large)
    cluster.lose_power(*large)
    heals(cluster, small, 40)


@pytest.mark.nightly
@pytest.mark.parametrize(("before", "after"), [(4, 1), (1, 3), (5, 2)])
def test_a_killed_machine_heals_when_it_starts_with_another_number_of_processes(before, after):
    cluster = cluster_of(0)
    ids = cluster.start_machine("a", before)
    heals(cluster, ids)
    for host in ids:
        cluster.crash(host)
    heals(cluster, cluster.start_machine("a", after))


@pytest.mark.nightly
def test_an_outvoted_machine_with_most_processes_records_no_stop_of_the_others():
    cluster = cluster_of(0, state_dir="state", restart_grace=5.0, shutdown_delay=0.2, drain_timeout=4.0)
    ids = [*cluster.start_machine("a", 1), *cluster.start_machine("b", 1), *cluster.start_machine("c", 3)]
    heals(cluster, ids)
    cluster.split(*ids[2:])
    cluster.cut_etcd("a", "b")
    cluster.until(lambda: not any(map(cluster.node("c-1").swim.is_live, "ab")))
    for host in ids[2:]:
        cluster.leave(host)
    cluster.until(lambda: not any(map(cluster.is_running, ids[2:])))
    cluster.restart(*ids[2:])
    cluster.wait(15)
    assert writable(cluster, "c-1") == set()


def test_an_outvoted_node_does_not_take_the_votes_of_members_that_it_was_told_to_drain():
    cluster = cluster_of(3)
    cluster.split("n1")
    cluster.cut_etcd("n2", "n3")
    cluster.wait(2)
    for node_id in ("n2", "n3"):
        cluster.drain(node_id, by="n1")
    cluster.wait(25)
    assert (cluster.node("n1").record.voters, writable(cluster, "n1")) == (("n1", "n2", "n3"), set())


@pytest.mark.nightly
def test_new_nodes_that_wait_for_a_ring_of_crashed_ones_name_the_step():
    cluster = cluster_of(3)
    cluster.lose_power(*node_ids(3))
    cluster.start_nodes("m1", "m2")
    cluster.wait(10)
    assert "zephyr evict --silent" in cluster.node("m1").readiness()[0]


def test_without_etcd_a_cluster_is_founded_once_most_seeds_answer():
    cluster = cluster_of(0, etcd=(), join=gossip_seeds(5))
    cluster.start_nodes("n1", "n2")
    cluster.wait(10)
    assert "most of the seeds" in cluster.node("n1").readiness()[0]
    cluster.start("n5")
    heals(cluster, ["n1", "n2", "n5"], 5)


@pytest.mark.nightly
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "gossip"])
def test_blocked_udp_outvotes_nobody(has_etcd):
    cluster = cluster_of(5, has_etcd=has_etcd, gossip_profile="lan")
    cluster.udp_blocked["n1"] = True
    for _ in range(100):
        cluster.wait(0.1)
        assert not cluster.node("n1").reconciler.majority.is_outvoted
