"""Membership of the ring, on whole nodes in virtual time: nodes that join, leave, die, restart or are drained."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS, LISTED
from tests.support.simulation.membership import (
    PROCESS_GONE_S,
    authorities,
    change_counts,
    empty_cluster,
    logged,
    member_row,
    read_all,
    ring_of_all,
    rings,
    seeded_cluster,
    write_all,
)
from zephyr.chaos.sim.nemesis.faults import STOP_S
from zephyr.chaos.sim.scenarios.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.etcd.lease import absent_max_s
from zephyr.etcd.registration import encode_registration
from zephyr.protocol.events import EvictionRequested, KeyChange, KeyValue, LeaveRequested, StreamFailed
from zephyr.protocol.model import Member, ReadRequest, WriteRequest

# --- registered ---------------------------------------------------------------------------------------


@pytest.mark.nightly
def test_registered_and_alive_is_an_owner_and_all_agree(cluster):
    changes_before = change_counts(cluster)
    cluster.wait(20)
    assert set(authorities(cluster).values()) == {"both"}
    assert {row.verdict for node_id in IDS for row in cluster.node(node_id).view.members} == {"agree"}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_a_suspected_member_is_an_owner_and_is_sent_requests(cluster):
    changes_before = change_counts(cluster)
    cluster.pause("n3", 6.0)
    for _ in range(60):
        cluster.wait(0.1)
        row = member_row(cluster, "n1", "n3")
        if row.gossip == "suspect":
            assert (row.in_ring, row.routable, row.verdict) == (True, True, "gossip-first")
            break
    else:
        pytest.fail("it was never suspected")
    cluster.wait(5)
    assert member_row(cluster, "n1", "n3").verdict == "agree"
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_a_registered_node_that_nobody_hears_is_not_added(cluster):
    changes_before = change_counts(cluster)
    stranger = Member("n9", "n9:80", "n9:79", "n9:99", 1)
    etcd, first = cluster.etcd, cluster.node("n1")
    etcd.revision += 1
    key, text = first.etcd.mirror.keyspace.member("n9"), encode_registration(stranger, (3, 16))
    etcd.pairs[key] = KeyValue(key, text, etcd.revision, 0)
    etcd._publish((KeyChange(key, text, etcd.revision, 0),))
    cluster.wait(SETTINGS.unknown_timeout + 3)
    row = member_row(cluster, "n1", "n9")
    assert (row.gossip, row.etcd, row.in_ring) == ("unknown", "registered", False)
    assert change_counts(cluster) == changes_before


def test_a_dead_member_is_sent_nothing_and_leaves_the_ring(cluster):
    cluster.crash("n2")
    cluster.wait(PROCESS_GONE_S)
    row = member_row(cluster, "n4", "n2")
    assert (row.gossip, row.etcd, row.in_ring, row.routable) == ("dead", "registered", True, False)
    cluster.wait(SETTINGS.evict_after + 0.5)
    assert set(map(tuple, rings(cluster).values())) == {("n1", "n3", "n4", "n5")}


@pytest.mark.nightly
def test_a_member_that_leaves_without_reaching_etcd_is_removed_at_once(cluster):
    cluster.cut_etcd("n2")
    cluster.wait(3)
    cluster.leave("n2")
    cluster.wait(1)
    assert rings(cluster)["n1"] == ["n1", "n3", "n4", "n5"]


@pytest.mark.nightly
def test_a_leaving_node_serves_until_its_shutdown_delay_is_over(cluster):
    cluster.leave("n2")
    cluster.wait(SETTINGS.shutdown_delay - 3.5)
    assert cluster.node("n2").readiness() == ("leaving the cluster",)
    assert rings(cluster)["n2"] == ["n1", "n3", "n4", "n5"]
    assert cluster.ask("n2", WriteRequest(b"key", b"value"), wait_s=3).failure is None
    assert not cluster.nodes["n2"].stopped
    cluster.wait(2)
    assert cluster.nodes["n2"].stopped == "left the cluster"


@pytest.mark.nightly
def test_a_node_that_hears_nobody_does_not_remove_the_next_generation_of_a_member_that_left(cluster):
    changes_before = change_counts(cluster)
    cluster.leave("n2")
    cluster.wait(0.5)
    assert rings(cluster)["n1"] == ["n1", "n3", "n4", "n5"]
    cluster.split("n1")
    cluster.crash("n2")
    cluster.start("n2")
    cluster.wait(1)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    assert change_counts(cluster)["n1"] == changes_before["n1"] + 2, "n2 left and joined again"


@pytest.mark.nightly
def test_an_operator_removes_a_member_and_it_joins_again(cluster):
    assert cluster.node("n1").eviction_refusal_reason("n3") == ""
    assert cluster.node("n1").eviction_refusal_reason("n7") == "n7 is not in the ring"
    cluster.order("n1", EvictionRequested("n3"))
    cluster.wait(2)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    record = cluster.node("n1").record
    assert logged(cluster, "n3 removed (copy)")
    assert (record.why, record.step) == ("n3 joined", "settled")
    assert record.place("n3").since == record.place("n1").since, "it was back before its data was copied"


@pytest.mark.nightly
def test_nodes_that_start_together_are_added_in_one_change(cluster):
    changes_before = change_counts(cluster)
    for node_id in ("n6", "n7", "n8"):
        cluster.start(node_id)
        cluster.wait(0.1)
    cluster.wait(2)
    assert rings(cluster)["n1"] == [*IDS, "n6", "n7", "n8"]
    assert change_counts(cluster)["n1"] == changes_before["n1"] + 1


@pytest.mark.nightly
@pytest.mark.parametrize(("count", "left"), [(14, 8), (24, 13)])
def test_many_members_that_die_together_are_removed_in_a_few_changes(count, left):
    cluster = empty_cluster(gossip_profile="local")
    ids = [f"m{number:03}" for number in range(count)]
    cluster.start_nodes(*ids)
    cluster.wait(6)
    assert len(rings(cluster)[ids[0]]) == len(ids)
    for node_id in ids[left:]:
        cluster.crash(node_id)
    changes = change_counts(cluster)[ids[0]]
    cluster.wait(SETTINGS.evict_after + 3)
    assert rings(cluster)[ids[0]] == ids[:left]
    assert change_counts(cluster)[ids[0]] <= changes + 4


# --- not registered -----------------------------------------------------------------------------------


@pytest.mark.nightly
def test_a_member_whose_registration_is_lost_registers_again_and_keeps_its_place(cluster):
    changes_before = change_counts(cluster)
    cluster.etcd.delete(cluster.node("n1").etcd.mirror.keyspace.member("n3"))
    cluster.wait(5)
    assert set(authorities(cluster).values()) == {"both"}
    assert change_counts(cluster) == changes_before


def test_a_member_that_cannot_register_keeps_its_place(cluster):
    changes_before = change_counts(cluster)
    cluster.cut_etcd("n3")
    cluster.wait(SETTINGS.lease_ttl + 3)
    row = member_row(cluster, "n1", "n3")
    assert (row.gossip, row.etcd, row.in_ring, row.routable) == ("alive", "absent", True, True)
    assert row.verdict == "unregistered"
    assert cluster.node("n3").view.authority == "gossip"
    assert cluster.node("n3").readiness() == ()
    assert cluster.ask("n3", WriteRequest(b"key", b"value"), wait_s=3).failure is None
    cluster.heal()
    cluster.wait(5)
    assert set(authorities(cluster).values()) == {"both"}
    assert change_counts(cluster) == changes_before


@pytest.mark.nightly
def test_a_node_cut_from_etcd_alone_learns_from_its_peers_that_a_member_was_removed(cluster):
    cluster.cut_etcd("n3")
    cluster.wait(10)
    cluster.crash("n5")
    cluster.wait(SETTINGS.evict_after + 2)
    assert set(map(tuple, rings(cluster).values())) == {("n1", "n2", "n3", "n4")}


def test_a_minority_removes_a_majority_whose_processes_have_exited(cluster):
    for node_id in IDS[2:]:
        cluster.crash(node_id)
    cluster.wait(PROCESS_GONE_S + SETTINGS.evict_after)
    assert rings(cluster) == dict.fromkeys(IDS[:2], IDS[:2])
    assert cluster.ask("n1", WriteRequest(b"key", b"value"), wait_s=3).failure is None


@pytest.mark.nightly
def test_a_removed_member_is_forgotten_in_time():
    cluster = seeded_cluster(dead_memory=30.0)
    cluster.crash("n2")
    cluster.wait(SETTINGS.lease_ttl + 3)
    row = member_row(cluster, "n1", "n2")
    assert (row.gossip, row.etcd, row.verdict, row.routable) == ("dead", "absent", "agree", False)
    cluster.wait(60)
    assert [item.member.id for item in cluster.node("n1").view.members] == ["n1", "n3", "n4", "n5"]


# --- the lifecycle of a cluster -----------------------------------------------------------------------


@pytest.mark.nightly
def test_a_restart_is_no_change_of_the_ring(cluster):
    keys = [b"key-%d" % number for number in range(100)]
    write_all(cluster, b"value", keys)
    for node_id in IDS:
        cluster.crash(node_id)
        cluster.wait(2)
        cluster.start(node_id)
        cluster.until(lambda node_id=node_id: not cluster.node(node_id).readiness(), poll_s=0.1)
    assert all(change_counts(cluster)[node_id] == 1 for node_id in IDS)
    assert read_all(cluster, "n2", keys) == []


def hear_only_each_other(cluster: Simulation, *ids: str) -> None:
    """Let all gossip vanish between these nodes and the others, as it does where the gossip keys differ."""
    send_packet, open_stream = cluster._send_packet, cluster._open_stream

    def send_packet_within(sender, receiver, messages, source):
        if (sender.host in ids) == (receiver in ids):
            send_packet(sender, receiver, messages, source)

    def open_stream_within(sender, effect):
        if (sender.host in ids) == (effect.address.partition(":")[0] in ids):
            open_stream(sender, effect)
        else:
            cluster.at(
                cluster.now_s + effect.timeout_s, cluster._handle, sender, StreamFailed(effect.stream_id, "silent")
            )

    cluster._send_packet, cluster._open_stream = send_packet_within, open_stream_within


@pytest.mark.nightly
def test_a_restarted_node_that_gets_no_place_in_the_ring_is_not_ready():
    cluster = empty_cluster()
    cluster.start_nodes(*IDS[:3])
    cluster.wait(4)
    cluster.leave("n1")
    cluster.wait(STOP_S)
    hear_only_each_other(cluster, "n1")
    cluster.start("n1")
    cluster.wait(120)
    assert ring_of_all(cluster) == ["n2", "n3"]
    [reason] = cluster.node("n1").readiness()
    assert reason.startswith("gossip hears no member of the ring (n2, n3), so this node gets no place in it")
    del cluster._send_packet, cluster._open_stream
    cluster.wait(30)
    assert ring_of_all(cluster) == IDS[:3]
    assert cluster.node("n1").readiness() == ()


@pytest.mark.nightly
def test_a_new_node_is_ready_when_it_is_in_the_ring_and_not_before(cluster):
    cluster.start("n6")
    cluster.until(lambda: not cluster.node("n6").readiness(), poll_s=0.01)
    assert "n6" in cluster.node("n6").view.owners


@pytest.mark.nightly
def test_a_cluster_that_stopped_as_a_whole_is_back_when_its_nodes_are(cluster):
    for node_id in IDS:
        cluster.crash(node_id)
    cluster.wait(5 * SETTINGS.lease_ttl)
    cluster.start_nodes(*IDS)
    cluster.wait(1.5)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    assert all(cluster.node(node_id).readiness() == () for node_id in IDS)


@pytest.mark.nightly
def test_a_node_that_restarts_keeps_members_that_are_cut_off_from_etcd(cluster):
    cluster.settings = replace(cluster.settings, join=())
    cluster.cut_etcd(*IDS[1:])
    cluster.wait(2 * SETTINGS.lease_ttl)
    cluster.crash("n1")
    cluster.start("n1")
    cluster.wait(3 * absent_max_s(SETTINGS))
    assert ring_of_all(cluster) == IDS


@pytest.mark.nightly
def test_members_that_do_not_come_back_after_a_stop_are_removed_if_they_are_not_listed():
    cluster = seeded_cluster(**LISTED)
    for node_id in IDS:
        cluster.crash(node_id)
    cluster.wait(3 * SETTINGS.lease_ttl)
    cluster.start_nodes(*IDS[:2])
    cluster.wait(absent_max_s(SETTINGS) - 2)
    assert rings(cluster)["n1"] == IDS
    cluster.wait(4)
    assert rings(cluster) == dict.fromkeys(IDS[:2], IDS[:2])


def test_nodes_with_new_names_take_over_a_ring_whose_members_are_no_longer_listed(cluster):
    for node_id in IDS:
        cluster.crash(node_id)
    cluster.wait(3 * SETTINGS.lease_ttl)
    strangers = ["m1", "m2", "m3"]
    cluster.settings = replace(cluster.settings, **LISTED)
    cluster.start_nodes(*strangers)
    cluster.wait(absent_max_s(SETTINGS) + 3)
    assert rings(cluster) == dict.fromkeys(strangers, strangers)
    assert cluster.node("m2").readiness() == ()


@pytest.mark.nightly
def test_a_cluster_restarts_at_once_after_all_its_members_left(cluster):
    for node_id in IDS:
        cluster.leave(node_id)
    cluster.wait(SETTINGS.shutdown_delay - 1)
    assert cluster.ask("n3", ReadRequest(b"key"), wait_s=3).failure is None, "the last members serve until they end"
    cluster.wait(STOP_S)
    assert all(cluster.nodes[node_id].stopped == "left the cluster" for node_id in IDS)
    cluster.start("m1")
    cluster.wait(3)
    assert rings(cluster)["m1"] == ["m1"]


@pytest.mark.nightly
def test_replicas_change_when_every_member_wants_so(cluster):
    cluster.settings = replace(cluster.settings, replicas=2)
    for node_id in IDS:
        assert cluster.node("n1").ring.replicas == 3
        cluster.crash(node_id)
        cluster.wait(1)
        cluster.start(node_id)
        cluster.wait(3)
    assert {cluster.node(node_id).ring.replicas for node_id in IDS} == {2}


# --- two nodes ----------------------------------------------------------------------------------------


def test_of_two_nodes_the_other_serves_again_about_a_second_after_a_process_ended():
    cluster = empty_cluster()
    cluster.start_nodes(*IDS[:2])
    cluster.wait(4)
    write_all(cluster, b"value")
    cluster.crash("n1")
    cluster.wait(1)
    assert rings(cluster) == {"n2": ["n2"]}
    assert cluster.ask("n2", WriteRequest(b"key", b"value")).failure is None
    assert read_all(cluster, "n2") == []


# --- without etcd -------------------------------------------------------------------------------------


@pytest.mark.nightly
def test_without_etcd_the_first_node_of_an_ordered_start_becomes_ready_by_itself():
    cluster = empty_cluster(etcd=(), **LISTED)
    cluster.start("n1")
    cluster.wait(3)
    assert cluster.node("n1").readiness() == ()
    for node_id in IDS[1:]:
        cluster.start(node_id)
        cluster.wait(3)
        assert cluster.node(node_id).readiness() == ()
    assert rings(cluster) == dict.fromkeys(IDS, IDS)


def test_without_etcd_nodes_that_start_together_make_one_ring():
    cluster = empty_cluster(etcd=())
    cluster.start_nodes(*IDS)
    cluster.wait(4)
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    assert len({cluster.node(node_id).view.version for node_id in IDS}) == 1


# --- drained members ----------------------------------------------------------------------------------


def test_a_drained_member_hands_its_data_over_and_goes_on_to_coordinate(cluster):
    write_all(cluster, b"new")
    cluster.drain("n4", by="n2")
    cluster.wait(5)
    assert ring_of_all(cluster) == ["n1", "n2", "n3", "n5"]
    assert cluster.node("n4").is_drained
    assert cluster.node("n4").store.items == 0
    assert cluster.node("n4").readiness() == ()
    assert read_all(cluster, "n4") == []
    assert "drained by an operator" in member_row(cluster, "n1", "n4").reason
    assert member_row(cluster, "n1", "n4").verdict == "agree"


@pytest.mark.nightly
def test_a_drained_member_stays_out_when_it_restarts_until_an_operator_ends_that(cluster):
    cluster.drain("n4", by="n1")
    cluster.wait(5)
    cluster.crash("n4")
    cluster.wait(PROCESS_GONE_S)
    cluster.start("n4")
    cluster.wait(20)
    assert ring_of_all(cluster) == ["n1", "n2", "n3", "n5"]
    cluster.drain("n4", by="n4", is_drained=False)
    cluster.wait(5)
    assert ring_of_all(cluster) == IDS


@pytest.mark.nightly
def test_without_etcd_a_member_is_drained_too():
    cluster = empty_cluster(etcd=())
    cluster.start_nodes(*IDS)
    cluster.wait(6)
    write_all(cluster, b"new")
    cluster.drain("n4", by="n1")
    cluster.wait(8)
    assert ring_of_all(cluster) == ["n1", "n2", "n3", "n5"]
    assert cluster.node("n4").store.items == 0
    assert read_all(cluster, "n4") == []


@pytest.mark.nightly
def test_the_last_member_that_owns_data_cannot_be_drained(cluster):
    for node_id in IDS[1:]:
        cluster.drain(node_id, by="n1")
        cluster.wait(5)
    assert ring_of_all(cluster) == ["n1"]
    assert "the only member" in cluster.node("n2").drain_refusal_reason("n1", is_drained=True)
    cluster.drain("n1", by="n1")
    cluster.wait(5)
    assert ring_of_all(cluster) == ["n1"]


@pytest.mark.nightly
def test_a_drained_member_owns_data_again_when_nobody_else_is_left(cluster):
    write_all(cluster, b"new")
    cluster.drain("n5", by="n1")
    cluster.wait(5)
    for node_id in IDS[:4]:
        cluster.crash(node_id)
    cluster.wait(60)
    assert ring_of_all(cluster) == ["n5"]
    cluster.start("n1")
    cluster.wait(10)
    assert ring_of_all(cluster) == ["n1"], "the order counts again"


@pytest.mark.nightly
def test_a_member_that_leaves_hands_its_data_to_a_drained_one_when_nobody_else_is_left(cluster):
    write_all(cluster, b"new")
    for node_id in IDS[1:]:
        cluster.drain(node_id, by="n1")
    cluster.wait(8)
    assert ring_of_all(cluster) == ["n1"]
    cluster.order("n1", LeaveRequested(1.0))
    cluster.wait(30)
    assert "n1" not in cluster.node("n2").view.owners
    assert read_all(cluster, "n2") == []


@pytest.mark.nightly
def test_the_last_owner_may_die_while_the_others_are_being_drained(cluster):
    write_all(cluster, b"new")
    for node_id in IDS[1:]:
        cluster.drain(node_id, by="n1")
    cluster.until(lambda: cluster.node("n1").record.step == "switch", poll_s=0.002)
    cluster.crash("n1")
    cluster.wait(SETTINGS.unknown_timeout + 20)
    assert cluster.node("n2").record.ids == tuple(IDS[1:])
    assert read_all(cluster, "n2") == []


@pytest.mark.nightly
def test_a_new_node_joins_although_the_first_members_cannot_propose_it(cluster):
    cluster.cut_etcd("n1", "n2")
    cluster.wait(SETTINGS.lease_ttl)
    cluster.start("n6")
    cluster.wait(10)
    assert cluster.node("n3").view.owners == (*IDS, "n6")


@pytest.mark.nightly
def test_a_change_ends_although_no_member_hears_all_others(cluster):
    for one, other in (("n1", "n2"), ("n3", "n4")):
        cluster.cut(one, other)
    cluster.crash("n5")
    cluster.wait(SETTINGS.evict_after + 15)
    assert ring_of_all(cluster) == IDS[:4]
    assert {cluster.node(node_id).record.step for node_id in IDS[:4]} == {"settled"}


@pytest.mark.nightly
def test_a_node_that_restarts_is_ready_soon_although_one_member_does_not_hear_it(cluster):
    cluster.cut("n1", "n2")
    cluster.crash("n1")
    cluster.start("n1")
    cluster.wait(10)
    assert not cluster.node("n1").readiness()
