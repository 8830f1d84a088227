"""Nodes with an older ring, in virtual time: after a pause or a cut they serve nothing old, and lose no write."""

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.membership import (
    KEYS,
    MACHINE_SILENT_S,
    SEEDS,
    member_row,
    rings,
    seeded_cluster,
    stale_reads,
    write_all,
)
from zephyr.chaos.sim.scenarios.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.events import EvictionRequested
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot


@pytest.mark.nightly
def test_a_node_that_was_paused_serves_nothing_before_its_ring_is_confirmed():
    cluster = seeded_cluster()
    write_all(cluster, b"old")
    cluster.pause("n3", 30.0)
    resumes_s = cluster.nodes["n3"].resumes_s
    cluster.wait(20)
    assert rings(cluster)["n1"] == ["n1", "n2", "n4", "n5"]
    write_all(cluster, b"new")
    # Its own clients ask at the very moment it goes on, before anything else reached it.
    cluster.run_until(resumes_s - 1e-6)
    assert any("n3" in cluster.node("n3").ring.owners(key_slot(key)) for key in KEYS)
    assert stale_reads(cluster, "n3", 3.0) == 0
    cluster.wait(10)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


def test_a_node_that_was_paused_compares_with_etcd_before_it_trusts_its_lease():
    cluster = seeded_cluster(lease_ttl=17.0)
    write_all(cluster, b"old")
    cluster.until(lambda: cluster.node("n3").etcd.verified_sent_s >= cluster.now_s - 0.1, poll_s=0.05)
    cluster.pause("n3", 8.7)  # For more than half of its lease, which lives on.
    resumes_s = cluster.nodes["n3"].resumes_s
    cluster.nodes["n3"].etcd_line_s = resumes_s + 2.0  # Its watch is late.
    cluster.until(lambda: member_row(cluster, "n1", "n3").gossip == "dead", poll_s=0.05)
    cluster.order("n1", EvictionRequested("n3"))  # An operator does not wait for `--evict-after`.
    cluster.wait(1)
    assert rings(cluster)["n1"] == ["n1", "n2", "n4", "n5"]
    assert cluster.node("n1").record.step == "settled"
    write_all(cluster, b"new")
    assert cluster.now_s < resumes_s
    cluster.run_until(resumes_s)
    assert stale_reads(cluster, "n3", 3.0) == 0
    cluster.wait(2)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


def remove_while_cut_off(cluster: Simulation) -> None:
    """Cut n3 off until the others remove it, and then write new values. n3 has the old ones."""
    write_all(cluster, b"old")
    cluster.split("n3")
    cluster.cut_etcd("n3")
    cluster.wait(MACHINE_SILENT_S + SETTINGS.evict_after)
    assert rings(cluster)["n1"] == ["n1", "n2", "n4", "n5"]
    write_all(cluster, b"new")


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_a_node_that_was_removed_while_it_was_cut_off_serves_nothing_old(seed):
    cluster = seeded_cluster(seed=seed)
    remove_while_cut_off(cluster)
    cluster.heal()
    assert stale_reads(cluster, "n3", 6.0) == 0
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


def test_a_long_lease_confirms_no_node_that_is_cut_off():
    cluster = seeded_cluster(lease_ttl=25.0)
    remove_while_cut_off(cluster)
    assert stale_reads(cluster, "n3", 1.0) == 0


def test_a_long_lease_does_not_confirm_one_of_two_nodes_that_is_cut_off():
    """Neither of two halves is outvoted, so only the age of its comparison with etcd fences n2."""
    cluster = seeded_cluster(2, lease_ttl=25.0)
    write_all(cluster, b"old")
    cluster.split("n2")
    cluster.cut_etcd("n2")
    cluster.until(lambda: cluster.node("n1").record.voters == ("n1",))
    write_all(cluster, b"new")
    assert stale_reads(cluster, "n2", 1.0) == 0


def test_a_node_that_missed_its_own_removal_and_return_refetches_its_data():
    cluster = seeded_cluster(lease_ttl=60.0)  # It stays registered.
    remove_while_cut_off(cluster)
    node = cluster.node("n3")
    node.exchange.ask = lambda _node_id: None
    cluster.cuts.clear()
    cluster.until(lambda: "n3" in rings(cluster)["n1"], poll_s=0.1)
    assert node.view.number == 1, "it has seen neither change"
    cluster.heal()
    cluster.until(lambda: node.view.number != 1, poll_s=0.001)
    assert stale_reads(cluster, "n3", 3.0) == 0
    assert node.record.step == "settled"


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_a_write_that_one_owner_missed_survives_when_the_other_two_are_replaced_at_once(seed):
    ids = [*IDS, "n6", "n7", "n8"]
    cluster = seeded_cluster(seed=seed)
    keys = [b"key-%d" % number for number in range(100)]
    for other in IDS[:2] + IDS[3:]:  # It is heard, and no record reaches it.
        cluster.cuts[other, "n3"] = True
    write_all(cluster, b"new", keys)
    cluster.start_nodes(*ids[5:])
    cluster.wait(2)
    assert set(map(tuple, rings(cluster).values())) >= {tuple(ids)}
    asked = [cluster.submit("n6", ReadRequest(key)) for key in keys]
    cluster.wait(3)
    outcomes = [cluster.outcome(item) for item in asked]
    found = [outcome.record is not None for outcome in outcomes if outcome.failure is None]
    assert found == [True] * len(found)
    assert len(found) > 80


def test_a_write_by_an_older_ring_reaches_every_owner_of_the_newer_one(cluster):
    keys = [b"key-%d" % number for number in range(200)]
    exchange = cluster.node("n1").exchange
    exchange.ask = lambda _node_id: None
    cluster.cut_etcd("n1")
    cluster.start("n6")
    cluster.wait(4)
    assert (rings(cluster)["n1"], rings(cluster)["n2"]) == (IDS, [*IDS, "n6"])
    del exchange.ask
    write_all(cluster, b"value", keys)
    newcomer = cluster.node("n6")
    for key in keys:
        slot = key_slot(key)
        held = newcomer.store.peek(slot, key, cluster.instant("n6").unix_ms)
        assert (held is not None) == ("n6" in newcomer.ring.owners(slot))


@pytest.mark.nightly
def test_a_write_that_waited_until_its_node_was_an_owner_again_goes_to_the_owners_of_the_new_ring(cluster):
    node = cluster.node("n3")
    node.exchange.ask = lambda _node_id: None
    cluster.cut_etcd("n3")
    cluster.order("n1", EvictionRequested("n3"))
    cluster.start("n6")
    cluster.wait(6)
    assert (rings(cluster)["n3"], rings(cluster)["n1"]) == (IDS, [*IDS, "n6"])
    cluster.heal()
    asked = {}
    while node.view.number == 1:
        for _ in range(20):
            key = b"new-%d" % len(asked)
            asked[key] = cluster.submit("n3", WriteRequest(key, b"value"))
        cluster.wait(0.05)
    cluster.wait(3)
    outcomes = {key: cluster.outcome(item) for key, item in asked.items()}
    written = [key for key, outcome in outcomes.items() if outcome.failure is None]
    assert len(written) > 20
    newcomer = cluster.node("n6")
    owned = [key for key in written if "n6" in newcomer.ring.owners(key_slot(key))]
    assert [key for key in owned if newcomer.store.peek(key_slot(key), key, 0) is None] == []
