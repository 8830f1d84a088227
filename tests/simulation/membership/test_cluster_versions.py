"""Upgrades on whole nodes in virtual time: when the cluster version rises, and that it stays."""

import itertools
import json
import random
from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS, gossip_seeds
from tests.support.simulation.membership import (
    empty_cluster,
    logged,
    read_all,
    ring_of_all,
    rings,
    seeded_cluster,
    write_all,
)
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.events import TransactKey
from zephyr.protocol.model import CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN

NEWEST = CLUSTER_VERSION_MAX
OLD = CLUSTER_VERSION_MIN
RING = b"/zephyrcache/ring"
with_and_without_etcd = pytest.mark.parametrize("settings", [{}, {"etcd": ()}], ids=["etcd", "gossip"])


def rolled(ids=IDS, seed=1, **settings) -> Simulation:
    """Return a cluster of an old version with data, in which these members have been upgraded."""
    cluster = seeded_cluster(seed=seed, version_max=OLD, **settings)
    write_all(cluster, b"value")
    cluster.version_max = NEWEST
    for node_id in ids:
        cluster.restart(node_id)
        cluster.wait(3)
    return cluster


def status(cluster, node_id="n1"):
    return cluster.node(node_id).status(cluster.instant()).upgrade


def versions(cluster) -> set[int]:
    return {item.node.swim.identity.version for item in cluster.nodes.values() if not item.stopped}


def stored(cluster) -> dict:
    return json.loads(cluster.etcd.pairs[RING].value)


def store(cluster, record: dict) -> None:
    etcd, now_s = cluster.etcd, cluster.now_s
    put = TransactKey("ring", RING, json.dumps(record).encode(), 0, etcd.pairs[RING].mod_revision)
    etcd.execute("operator", put, now_s, now_s, print)


@with_and_without_etcd
@pytest.mark.parametrize("lowest", [OLD, NEWEST])
def test_a_new_cluster_starts_at_the_highest_version_that_all_founders_know(settings, lowest):
    cluster = empty_cluster(**settings)
    cluster.start("n1")
    cluster.version_max = lowest
    cluster.start("n2")
    cluster.wait(4)
    assert ring_of_all(cluster) == ["n1", "n2"]
    assert versions(cluster) == {lowest}


@pytest.mark.nightly
@with_and_without_etcd
def test_the_version_rises_only_on_request_and_when_every_member_is_alive_and_upgraded(settings):
    cluster = rolled(IDS[:4], **settings)
    cluster.finish_upgrade("n1")
    cluster.wait(11)
    assert status(cluster).obstacles == (f"n5 knows only version {OLD}: upgrade it",)
    cluster.crash("n5")
    cluster.wait(1)
    assert status(cluster).obstacles == ("n5 is not alive: gossip says dead",)
    cluster.start("n5")
    cluster.wait(3)
    assert (status(cluster).state, versions(cluster)) == ("ready", {OLD})
    for node_id in ("n2", "n4"):
        cluster.finish_upgrade(node_id)
    cluster.wait(0.5)
    assert (status(cluster, "n2").state, versions(cluster)) == ("finished", {NEWEST})
    assert len({status(cluster, node_id).cluster_id for node_id in IDS}) == 1
    assert read_all(cluster, "n3") == []


@pytest.mark.nightly
@with_and_without_etcd
def test_an_old_node_in_a_finished_cluster_exits_and_changes_no_ring(settings):
    cluster = seeded_cluster(**settings)
    record = cluster.node("n1").record
    cluster.version_max = OLD
    cluster.start("n6")
    cluster.wait(3)
    assert f"cluster version {NEWEST}" in cluster.nodes["n6"].stopped
    assert cluster.node("n1").record == record


def test_a_record_of_the_old_version_with_a_higher_number_does_not_undo_the_upgrade():
    cluster = rolled()
    backup = stored(cluster)
    cluster.finish_upgrade("n1")
    cluster.wait(1)
    store(cluster, {**backup, "number": 50})
    cluster.restart("n2")
    cluster.wait(4)
    assert versions(cluster) == {NEWEST}
    assert (stored(cluster)["cluster_version"], stored(cluster)["number"]) == (NEWEST, 51)
    assert not logged(cluster, "n1 note ring-record  number 50"), "a running member never uses it, even briefly"


@pytest.mark.nightly
@pytest.mark.parametrize("upgraded", [[], IDS[1:]], ids=["first", "last"])
def test_a_seed_that_founds_a_ring_during_the_upgrade_rejoins_and_does_not_finish_it(upgraded):
    cluster = rolled(upgraded, etcd=())
    cluster.settings = replace(cluster.settings, join=())
    cluster.restart("n1")
    cluster.split("n1")
    cluster.wait(10)
    assert status(cluster).cluster_version == NEWEST
    cluster.heal()
    cluster.wait(12)
    assert (ring_of_all(cluster), versions(cluster)) == (IDS, {OLD})
    assert read_all(cluster, "n1") == []


@pytest.mark.nightly
def test_an_older_cluster_takes_the_higher_version_of_one_that_joins_it():
    cluster = rolled(etcd=(), join=gossip_seeds(6))
    cluster.settings = replace(cluster.settings, join=("n6:79",))
    cluster.start("n6")
    cluster.start("n7")
    cluster.split("n6", "n7")
    cluster.wait(10)
    assert versions(cluster) == {OLD, NEWEST}
    cluster.heal()
    cluster.wait(45)
    assert (ring_of_all(cluster), versions(cluster)) == ([*IDS, "n6", "n7"], {NEWEST})


def test_a_merge_raises_the_version_no_higher_than_that_of_either_cluster():
    cluster = rolled(etcd=(), join=gossip_seeds(6))
    cluster.settings = replace(cluster.settings, join=("n6:79",))
    cluster.start("n6")
    cluster.version_max = OLD
    cluster.start("n7")
    cluster.split("n6", "n7")
    cluster.wait(10)
    assert versions(cluster) == {OLD}
    cluster.heal()
    cluster.wait(45)
    assert (ring_of_all(cluster), versions(cluster)) == ([*IDS, "n6", "n7"], {OLD})


@pytest.mark.nightly
def test_an_old_node_that_was_cut_off_during_the_upgrade_exits_when_it_returns():
    cluster = rolled(IDS[:4], etcd=())
    cluster.split("n5")
    cluster.wait(25)
    cluster.finish_upgrade("n1")
    cluster.wait(1)
    cluster.heal()
    cluster.wait(20)
    assert cluster.nodes["n5"].stopped
    assert (rings(cluster)["n1"], versions(cluster)) == (IDS[:4], {NEWEST})


@pytest.mark.nightly
@pytest.mark.parametrize("news", [{"step": "verify"}, {"cluster_version": NEWEST + 1, "members": {}}])
def test_a_record_of_a_newer_release_freezes_the_ring_and_is_never_replaced(cluster, news):
    write_all(cluster, b"value")
    newer = {**stored(cluster), "number": 6, **news}
    store(cluster, newer)
    cluster.start("n6")
    cluster.wait(8)
    assert stored(cluster) == newer
    assert "upgrade this node" in cluster.nodes["n6"].stopped
    assert "upgrade this node" in cluster.node("n1").view.etcd.reason
    assert read_all(cluster, "n1") == []


# --- finish, with a fault at any moment -------------------------------------------------------------------


def roll_back(cluster, victim):
    cluster.version_max = OLD
    cluster.restart(victim)
    cluster.version_max = NEWEST


def wipe_etcd(cluster, _victim):
    cluster.switch_etcd(is_up=False)
    cluster.etcd.wipe()
    cluster.switch_etcd(is_up=True)


FAULTS = {
    "kill": lambda cluster, victim: cluster.crash(victim),
    "restart": Simulation.restart,
    "leave": lambda cluster, victim: cluster.leave(victim),
    "pause": lambda cluster, victim: cluster.pause(victim, 7),
    "partition": Simulation.split,
    "rollback": roll_back,
    "etcd-cut": Simulation.cut_etcd,
    "etcd-down": lambda cluster, _victim: cluster.switch_etcd(is_up=False),
    "etcd-wiped": wipe_etcd,
}
CASES = [
    case for case in itertools.product(FAULTS, (True, False), range(6)) if case[1] or not case[0].startswith("etcd")
]


@pytest.mark.nightly
@pytest.mark.parametrize(("fault", "has_etcd", "seed"), CASES)
def test_a_fault_around_finish_loses_no_key_and_lowers_no_version(fault, has_etcd, seed):
    rng = random.Random(f"{fault}/{has_etcd}/{seed}")
    cluster = rolled(seed=seed, **({} if has_etcd else {"etcd": ()}))
    victim = rng.choice(["n2", "n3"])
    finish_s = cluster.now_s + 1
    cluster.at(finish_s, lambda: "n2" in cluster.nodes and cluster.finish_upgrade("n2"))
    cluster.at(finish_s + rng.uniform(-1, 1) * rng.choice([0.003, 0.015, 1]), lambda: FAULTS[fault](cluster, victim))
    highest = {}

    def watch(duration_s):
        for _ in range(duration_s * 20):
            cluster.wait(0.05)
            for life in cluster.nodes.values():
                assert life.node.swim.identity.version >= highest.get(life.address, life.node.member.version_min)
                highest[life.address] = life.node.swim.identity.version

    watch(rng.choice([10, 20]))
    cluster.heal()
    if not cluster.etcd_up:  # Otherwise, its watches would end without a word, and only gossip would tell.
        cluster.switch_etcd(is_up=True)
    if fault in ("leave", "rollback"):
        cluster.crash(victim)
    if victim not in cluster.nodes:
        cluster.start(victim)
    watch(20)
    assert len(versions(cluster)) == 1
    cluster.finish_upgrade("n1")
    watch(1)
    assert not [life.stopped for life in cluster.nodes.values() if life.stopped]
    assert (ring_of_all(cluster), versions(cluster)) == (IDS, {NEWEST})
    assert read_all(cluster, victim) == []
