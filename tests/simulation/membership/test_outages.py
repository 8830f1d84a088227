"""Outages of etcd and of the network, on whole nodes in virtual time: the ring and its data survive them."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.membership import (
    KEYS,
    MACHINE_SILENT_S,
    SEEDS,
    ask_slowly,
    authorities,
    change_counts,
    empty_cluster,
    logged,
    member_row,
    read_all,
    ring_of_all,
    rings,
    seeded_cluster,
    values,
    write_all,
)
from tests.support.simulation.restarts import evict_silent
from zephyr.api.commands import CUT_OFF_S
from zephyr.chaos.sim.nemesis.faults import STOP_S
from zephyr.chaos.sim.scenarios.cluster_scenarios import SETTINGS
from zephyr.protocol.model import Failure, ReadRequest, WriteRequest

# --- etcd lost something ------------------------------------------------------------------------------


def test_leases_that_all_end_at_once_change_no_ring(cluster):
    changes_before = change_counts(cluster)
    cluster.etcd.revoke_all()
    cluster.wait(5)
    assert set(authorities(cluster).values()) == {"both"}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
@pytest.mark.parametrize("is_away", [True, False])
def test_a_wiped_etcd_gets_the_ring_back(cluster, is_away):
    changes_before = change_counts(cluster)
    if is_away:
        cluster.switch_etcd(is_up=False)
        cluster.wait(20)
    cluster.break_watches()
    cluster.etcd.wipe()
    cluster.switch_etcd(is_up=True)
    cluster.wait(5)
    assert b"/zephyrcache/ring" in cluster.etcd.pairs
    assert set(authorities(cluster).values()) == {"both"}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_a_wiped_etcd_that_only_one_member_reaches_changes_no_ring(cluster):
    changes_before = change_counts(cluster)
    cluster.switch_etcd(is_up=False)
    cluster.wait(20)
    cluster.etcd.wipe()
    cluster.cut_etcd(*IDS[1:])
    cluster.switch_etcd(is_up=True)
    cluster.wait(15)
    assert change_counts(cluster) == changes_before
    cluster.switch_etcd(is_up=False)
    cluster.wait(15)
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_removed_members_that_are_the_first_to_reach_a_wiped_etcd_serve_nothing_old(cluster):
    keys = [b"key-%d" % number for number in range(100)]
    write_all(cluster, b"old", keys)
    cluster.split("n4", "n5")
    cluster.cut_etcd("n4", "n5")
    cluster.wait(25)
    write_all(cluster, b"new", keys)
    cluster.switch_etcd(is_up=False)
    cluster.wait(3)
    cluster.etcd.wipe()
    cluster.cut_etcd(*IDS[:3])
    cluster.switch_etcd(is_up=True)
    cluster.at(cluster.now_s + 3, cluster.cut_from_etcd.clear)
    for _ in range(4):
        assert values(cluster, "n4", keys) == set()
    cluster.heal()
    cluster.wait(20)
    assert ring_of_all(cluster) == IDS
    assert values(cluster, "n4", keys) == {b"new"}


def test_the_older_cluster_wins_over_a_ring_that_began_in_the_wiped_etcd(cluster):
    changes_before = change_counts(cluster)
    cluster.switch_etcd(is_up=False)
    cluster.wait(5)
    cluster.etcd.wipe()
    cluster.cut_etcd(*IDS)
    cluster.switch_etcd(is_up=True)
    for node_id in ("n6", "n7"):
        for other in IDS:
            cluster.cut(node_id, other)
        cluster.start(node_id)
    cluster.wait(5)
    assert rings(cluster)["n6"] == ["n6", "n7"]
    cluster.heal()
    cluster.wait(15)
    assert set(map(tuple, rings(cluster).values())) == {(*IDS, "n6", "n7")}
    assert change_counts(cluster)["n1"] == changes_before["n1"] + 1


@pytest.mark.nightly
def test_an_etcd_that_refuses_to_write_changes_nothing_and_a_restarted_member_keeps_its_place(cluster):
    cluster.etcd.is_read_only = True
    write_all(cluster, b"value")
    cluster.crash("n3")
    cluster.wait(3)
    cluster.start("n3")
    cluster.wait(15)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    assert cluster.node("n3").readiness() == ()
    assert "refuses to write" in cluster.node("n3").view.etcd.reason
    assert read_all(cluster, "n3") == []
    cluster.etcd.is_read_only = False
    cluster.wait(3)
    assert cluster.node("n3").etcd.registered


# --- etcd cannot be reached ---------------------------------------------------------------------------


def test_when_nobody_reaches_etcd_the_ring_stands_and_no_request_fails(cluster):
    changes_before = change_counts(cluster)
    cluster.switch_etcd(is_up=False)
    for number in range(60):
        cluster.wait(0.5)
        key = b"key-%d" % number
        assert ask_slowly(cluster, IDS[number % 5], WriteRequest(key, b"v")).failure is None
        outcome = ask_slowly(cluster, IDS[(number + 1) % 5], ReadRequest(key, quorum="1"))
        assert not outcome.is_unconfirmed
    assert set(authorities(cluster).values()) == {"gossip"}
    cluster.switch_etcd(is_up=True)
    cluster.wait(5)
    assert set(authorities(cluster).values()) == {"both"}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
@pytest.mark.parametrize("period_s", [1.0, 3.0, 6.0])
def test_an_etcd_that_comes_and_goes_changes_no_ring(cluster, period_s):
    changes_before = change_counts(cluster)
    for _ in range(20):
        cluster.switch_etcd(is_up=False)
        cluster.wait(period_s)
        cluster.switch_etcd(is_up=True)
        cluster.wait(period_s)
        assert set(map(tuple, rings(cluster).values())) == {tuple(IDS)}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_a_node_that_joins_while_etcd_is_unavailable_coordinates_and_owns_data_when_it_is_back(cluster):
    changes_before = change_counts(cluster)
    cluster.switch_etcd(is_up=False)
    cluster.wait(10)
    cluster.start("n6")
    cluster.wait(5)
    assert rings(cluster)["n6"] == IDS
    assert cluster.node("n6").readiness() == ()
    assert cluster.ask("n6", WriteRequest(b"key", b"value"), wait_s=3).failure is None
    assert cluster.ask("n6", ReadRequest(b"key"), wait_s=3).record is not None
    row = member_row(cluster, "n1", "n6")
    assert (row.in_ring, row.routable, row.verdict) == (False, True, "unconfirmed")
    cluster.switch_etcd(is_up=True)
    cluster.wait(5)
    assert set(map(tuple, rings(cluster).values())) == {(*IDS, "n6")}
    assert change_counts(cluster)["n1"] == changes_before["n1"] + 1


@pytest.mark.nightly
def test_a_member_that_dies_while_etcd_is_unavailable_keeps_its_place_until_etcd_is_back(cluster):
    cluster.switch_etcd(is_up=False)
    cluster.wait(5)
    cluster.crash("n4")
    cluster.wait(60)
    assert rings(cluster)["n1"] == IDS
    assert not member_row(cluster, "n1", "n4").routable
    assert cluster.ask("n1", WriteRequest(b"key", b"value"), wait_s=3).failure is None
    cluster.switch_etcd(is_up=True)
    cluster.wait(5)
    assert set(map(tuple, rings(cluster).values())) == {("n1", "n2", "n3", "n5")}


@pytest.mark.nightly
@pytest.mark.parametrize("is_orderly", [True, False])
def test_a_rolling_restart_without_etcd_and_seeds_loses_nothing(is_orderly):
    cluster = empty_cluster()
    cluster.settings = replace(cluster.settings, join=())
    keys = [b"key-%d" % number for number in range(100)]
    cluster.start_nodes(*IDS)
    cluster.wait(4)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    write_all(cluster, b"value", keys)
    cluster.switch_etcd(is_up=False)
    cluster.wait(5)
    for node_id in IDS:
        if is_orderly:
            cluster.leave(node_id)
            cluster.wait(STOP_S)
            assert cluster.nodes[node_id].stopped == "left the cluster"
        cluster.crash(node_id)
        cluster.wait(1)
        cluster.start(node_id)
        began_s = cluster.now_s
        while cluster.node(node_id).readiness():
            cluster.wait(0.1)
            assert cluster.now_s < began_s + 10
        assert rings(cluster) == dict.fromkeys(IDS, IDS)
        assert read_all(cluster, node_id, keys) == []


def test_nodes_that_start_without_etcd_make_no_cluster_of_their_own():
    cluster = empty_cluster()
    cluster.switch_etcd(is_up=False)
    cluster.start_nodes(*IDS)
    cluster.wait(120)
    assert set(map(tuple, rings(cluster).values())) == {()}
    [reason] = cluster.node("n1").readiness()
    assert "etcd cannot be reached" in reason
    cluster.switch_etcd(is_up=True)
    cluster.wait(5)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


@pytest.mark.nightly
def test_a_node_that_starts_without_etcd_takes_the_ring_from_its_peers_however_late_it_reaches_them(cluster):
    cluster.crash("n3")
    cluster.switch_etcd(is_up=False)
    cluster.wait(3)
    cluster.start("n3")
    cluster.split("n3")
    cluster.wait(5)
    cluster.heal()
    cluster.wait(10)
    assert rings(cluster)["n3"] == IDS
    assert authorities(cluster)["n3"] == "gossip"


@pytest.mark.parametrize("restarted", [["n1"], ["n1", "n2"]])
def test_nodes_that_restart_without_etcd_get_the_ring_from_their_seeds_even_if_they_meet_each_other_first(
    cluster, restarted
):
    cluster.switch_etcd(is_up=False)
    for node_id in restarted:
        cluster.crash(node_id)
    cluster.wait(1)
    cluster.start_nodes(*restarted)
    cluster.until(lambda: rings(cluster) == dict.fromkeys(IDS, IDS), within_s=5)


# --- the network is cut -------------------------------------------------------------------------------


def test_a_minority_without_etcd_refuses_strict_requests_and_marks_others(cluster):
    write_all(cluster, b"value")
    cluster.split("n4", "n5")
    cluster.cut_etcd("n4", "n5")
    cluster.wait(MACHINE_SILENT_S + SETTINGS.lease_ttl)
    assert rings(cluster)["n4"] == IDS
    assert authorities(cluster)["n4"] == "none"
    assert cluster.node("n4").readiness()
    assert rings(cluster)["n1"] == ["n1", "n2", "n3"]
    assert cluster.node("n4").unconfirmed_s(cluster.instant("n4")) > CUT_OFF_S
    assert cluster.node("n1").unconfirmed_s(cluster.instant("n1")) == 0
    for key in KEYS:
        assert ask_slowly(cluster, "n4", WriteRequest(key, b"v")).failure is Failure.UNAVAILABLE
        outcome = ask_slowly(cluster, "n4", ReadRequest(key, quorum="1"))
        assert outcome.is_unconfirmed or outcome.failure is Failure.UNAVAILABLE
    cluster.heal()
    cluster.wait(15)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


def test_a_node_that_was_alone_removes_nobody_when_it_hears_the_others_again(cluster):
    changes_before = change_counts(cluster)
    for node_id in IDS:
        for other in IDS:
            if node_id != other:
                cluster.cuts[node_id, other] = True
    cluster.wait(60)  # By now each node calls all others dead: a node that hears no member waits longer.
    cluster.heal()
    cluster.wait(15)
    assert change_counts(cluster) == changes_before, "members that a lonely node called dead may well live"
    assert set(authorities(cluster).values()) == {"both"}


@pytest.mark.nightly
def test_of_two_halves_that_both_reach_etcd_one_wins_and_the_other_joins_again(cluster):
    cluster.crash("n5")
    cluster.wait(SETTINGS.evict_after + 3)
    assert rings(cluster) == dict.fromkeys(IDS[:4], IDS[:4])
    cluster.split("n3", "n4")
    cluster.wait(MACHINE_SILENT_S + 2 * SETTINGS.evict_after + 5)  # One may be removed after the other.
    winners = rings(cluster)["n1"]
    assert winners in (["n1", "n2"], ["n3", "n4"])
    assert rings(cluster) == dict.fromkeys(IDS[:4], winners)
    assert cluster.ask(winners[0], WriteRequest(b"key", b"value"), wait_s=3).failure is None
    cluster.heal()
    cluster.wait(15)
    assert rings(cluster) == dict.fromkeys(IDS[:4], IDS[:4])
    assert cluster.ask("n1", ReadRequest(b"key"), wait_s=3).record is not None


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_members_that_were_removed_while_they_lived_bring_their_copies_along(seed):
    cluster = seeded_cluster(seed=seed)
    keys = [b"key-%d" % number for number in range(100)]
    cluster.split("n4", "n5")
    cluster.cut_etcd("n1", "n2", "n3")
    evict_silent(cluster, "n4")
    cluster.wait(MACHINE_SILENT_S + SETTINGS.lease_ttl)
    assert rings(cluster)["n4"] == ["n4", "n5"]
    assert rings(cluster)["n1"] == IDS
    written = []
    for key in keys:
        outcome = cluster.ask("n1", WriteRequest(key, b"new"), wait_s=0.05)
        written += [key] if outcome.failure is None else []
    assert len(written) > 50, "the majority serves keys of which it has two owners"
    cluster.heal()
    cluster.wait(15)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    assert read_all(cluster, "n5", written) == []


@pytest.mark.nightly
def test_a_node_that_reaches_etcd_and_hears_nobody_is_not_ready(cluster):
    cluster.split("n3")
    cluster.wait(8)
    assert authorities(cluster)["n3"] == "none"
    assert "none of the other members can be heard: check --gossip-keyring" in cluster.node("n3").readiness()[0]
    cluster.wait(MACHINE_SILENT_S)
    assert logged(cluster, "n3 note ring-proposed") == 0
    cluster.heal()
    cluster.wait(12)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


@pytest.mark.nightly
def test_blocked_udp_at_all_changes_no_ring_and_the_dead_leave_it(cluster):
    changes_before = change_counts(cluster)
    cluster.udp_blocked = dict.fromkeys(IDS, True)
    cluster.wait(60)
    assert set(authorities(cluster).values()) == {"etcd"}
    assert change_counts(cluster) == changes_before
    cluster.crash("n5")
    cluster.wait(SETTINGS.lease_ttl + 3)
    assert set(map(tuple, rings(cluster).values())) == {("n1", "n2", "n3", "n4")}
    cluster.udp_blocked.clear()
    cluster.wait(30)
    assert set(authorities(cluster).values()) == {"both"}


@pytest.mark.nightly
def test_blocked_udp_at_one_node_changes_no_ring(cluster):
    changes_before = change_counts(cluster)
    cluster.udp_blocked = {"n2": True}
    cluster.wait(60)
    assert authorities(cluster) == {**dict.fromkeys(IDS, "both"), "n2": "etcd"}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_an_outage_of_etcd_where_udp_is_blocked_stops_nobody(cluster):
    cluster.udp_blocked = dict.fromkeys(IDS, True)
    cluster.wait(60)
    cluster.switch_etcd(is_up=False)
    cluster.wait(SETTINGS.lease_ttl + 2)
    for _ in range(100):
        cluster.wait(0.1)
        assert all(cluster.node(node_id).ownership.until_s > cluster.now_s for node_id in IDS)
