"""Changes of the ring, on whole nodes in virtual time: data follows its owners, and no request fails meanwhile."""

import random
from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.membership import (
    MACHINE_SILENT_S,
    SEEDS,
    empty_cluster,
    read_all,
    ring_of_all,
    rings,
    seeded_cluster,
    values,
    write_all,
)
from zephyr.chaos.sim.nemesis.faults import STOP_S
from zephyr.chaos.sim.scenarios.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.events import TimerFired
from zephyr.protocol.model import FlushRequest, Outcome, ReadRequest, UpdateRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record, record_value


def serve_while(cluster: Simulation, ids: list[str], duration_s: float, keys: list[bytes]) -> list[Outcome]:
    """Read and write through some nodes for a while; return the failed outcomes."""
    asked = []
    for step in range(round(duration_s / 0.02)):
        key = keys[step % len(keys)]
        request = WriteRequest(key, b"later") if step % 4 == 0 else ReadRequest(key)
        asked.append(cluster.submit(ids[step % len(ids)], request))
        cluster.wait(0.02)
    cluster.wait(3)
    outcomes = [cluster.outcome(item) for item in asked]
    return [outcome for outcome in outcomes if outcome.failure or (outcome.record is None and not outcome.version)]


def copies(cluster: Simulation, key: bytes) -> int:
    slot = key_slot(key)
    owners = cluster.node("n1").ring.owners(slot)
    return sum(cluster.node(owner).store.peek(slot, key, 0) is not None for owner in owners)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_seven_nodes_that_join_three_at_once_lose_no_key_and_fail_no_request(seed):
    cluster = empty_cluster(seed=seed)
    keys = [b"key-%d" % number for number in range(1000)]
    cluster.start_nodes(*IDS[:3])
    cluster.wait(4)
    write_all(cluster, b"value", keys)
    joining = ["n4", "n5", "n6", "n7", "n8", "m1", "m2"]
    cluster.start_nodes(*joining)
    assert serve_while(cluster, IDS[:3], 10, keys) == []
    assert all(len(ring) == 10 for ring in rings(cluster).values())
    assert cluster.node("n1").record.step == "settled"
    assert read_all(cluster, "m1", keys) == []
    assert {copies(cluster, key) for key in keys} == {3}
    held = sum(cluster.node(node_id).store.items for node_id in cluster.nodes)
    assert held == 3 * len(keys), "departed slots are dropped"


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_five_of_ten_nodes_that_stop_at_once_hand_over_what_they_hold(seed):
    cluster = empty_cluster(seed=seed)
    ids = [*IDS, "n6", "n7", "n8", "m1", "m2"]
    keys = [b"key-%d" % number for number in range(1000)]
    cluster.start_nodes(*ids)
    cluster.wait(4)
    write_all(cluster, b"value", keys)
    for node_id in ids[5:]:
        cluster.leave(node_id)
    assert serve_while(cluster, IDS, STOP_S, keys) == []
    assert all(cluster.nodes[node_id].stopped == "left the cluster" for node_id in ids[5:])
    assert rings(cluster)["n1"] == IDS
    assert read_all(cluster, "n2", keys) == []
    assert {copies(cluster, key) for key in keys} == {3}


@pytest.mark.nightly
def test_a_newcomer_that_dies_while_it_copies_ends_the_change_and_costs_nothing(cluster):
    keys = [b"key-%d" % number for number in range(300)]
    write_all(cluster, b"value", keys)
    cluster.start("n6")
    cluster.until(lambda: cluster.node("n1").record.step != "settled", poll_s=0.005)
    cluster.crash("n6")
    assert serve_while(cluster, IDS, SETTINGS.evict_after + 3, keys) == []
    assert rings(cluster) == dict.fromkeys(IDS, IDS)
    assert cluster.node("n1").record.step == "settled"
    assert read_all(cluster, "n4", keys) == []


def hold_copying(cluster: Simulation, *ids: str) -> None:
    """Have nodes lose each page of data that they ask for, until `go_on_copying`."""
    for node_id in ids:
        cluster.node(node_id).rebalancing._take_page = lambda *_: None


def go_on_copying(cluster: Simulation, *ids: str) -> None:
    for node_id in ids:
        del cluster.node(node_id).rebalancing._take_page


GROWN_KEYS = [b"key-%d" % number for number in range(100)]


def grown(cluster: Simulation) -> list[str]:
    """Have five nodes join three, and return them: the new members alone own many a slot."""
    cluster.start_nodes(*IDS[:3])
    cluster.wait(4)
    write_all(cluster, b"old", GROWN_KEYS)
    joining = ["n4", "n5", "n6", "n7", "n8"]
    cluster.start_nodes(*joining)
    return joining


@pytest.mark.nightly
def test_reads_and_writes_go_on_while_new_members_copy_for_long():
    cluster = empty_cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    assert serve_while(cluster, [*IDS[:3], "n8"], 5, GROWN_KEYS) == []
    write_all(cluster, b"new", GROWN_KEYS)
    assert values(cluster, "n2", GROWN_KEYS) == values(cluster, "n8", GROWN_KEYS) == {b"new"}
    assert cluster.node("n1").record.step == "copy"
    go_on_copying(cluster, *joining)
    cluster.wait(5)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2", GROWN_KEYS) == {b"new"}


@pytest.mark.nightly
def test_a_change_waits_for_members_that_died_in_it_and_joined_again():
    cluster = empty_cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(2)
    back = joining[:4]
    for node_id in back:
        cluster.crash(node_id)
    cluster.wait(2)
    assert {*back} & {*cluster.node("n1").record.ids} == set()
    cluster.start_nodes(*back)
    hold_copying(cluster, *back)
    cluster.wait(3)
    assert {*back} < {*cluster.node("n1").record.ids}
    go_on_copying(cluster, "n8")
    cluster.wait(5)
    assert cluster.node("n1").record.step == "copy"
    go_on_copying(cluster, *back)
    cluster.wait(8)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2", GROWN_KEYS) == {b"old"}


@pytest.mark.nightly
def test_former_members_that_are_cut_off_while_data_is_copied_serve_nothing_old():
    """Those with etcd end the change and write. Nobody on the other side may confirm the ring that it still has."""
    cluster = empty_cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(3)
    assert cluster.node("n1").record.step == "copy"
    cluster.split(*IDS[:3])
    cluster.cut_etcd(*IDS[:3])
    go_on_copying(cluster, *joining)
    cluster.wait(MACHINE_SILENT_S)
    assert values(cluster, "n1", GROWN_KEYS) == set()


@pytest.mark.nightly
def test_former_owners_serve_at_once_when_all_new_members_die_while_they_copy():
    cluster = empty_cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(3)
    hold_copying(cluster, *IDS[:3])  # They have all data, so they need nothing from each other.
    for node_id in joining:
        cluster.crash(node_id)
    cluster.wait(MACHINE_SILENT_S)
    assert cluster.node("n1").record.ids == tuple(IDS[:3])
    assert values(cluster, "n1", GROWN_KEYS) == {b"old"}
    assert all(cluster.node(node_id).rebalancing.is_done for node_id in IDS[:3])


@pytest.mark.nightly
def test_the_last_two_owners_compare_their_copies_before_the_change_is_settled():
    """One of them missed a write, and the node that could have told it died. No other node replaces the dead one."""
    cluster = empty_cluster()
    keys = [b"key-%d" % number for number in range(200)]
    cluster.start_nodes(*IDS[:3])
    cluster.wait(4)
    write_all(cluster, b"old", keys)
    record = pack_record(cluster.node("n1").clock.stamp(cluster.instant("n1").unix_ms), b"new")
    for key in keys:
        cluster.node("n2").store.apply(key_slot(key), key, record, 0)
    cluster.crash("n1")
    cluster.until(
        lambda: len(cluster.node("n3").record.ids) != 3 and cluster.node("n3").record.step == "settled", poll_s=0.1
    )
    cluster.crash("n2")
    stored = [cluster.node("n3").store.peek(key_slot(key), key, 0) for key in keys]
    assert {record_value(item) for item in stored} == {b"new"}


@pytest.mark.nightly
@pytest.mark.parametrize(("before", "after"), [(3, 1), (5, 2)])
def test_fewer_replicas_keep_the_writes_that_the_remaining_owners_missed(before, after):
    cluster = seeded_cluster(replicas=before)
    keys = [b"key-%d" % number for number in range(300)]
    write_all(cluster, b"old", keys)
    cluster.settings = replace(cluster.settings, replicas=after)
    for node_id in IDS[:4]:
        cluster.crash(node_id)
        cluster.wait(1)
        cluster.start(node_id)
        cluster.wait(4)
    for node_id in IDS[: before // 2]:  # The write has its quorum without them, and its coordinator ends.
        cluster.cuts["n5", node_id] = True
    asked = {key: cluster.submit("n5", WriteRequest(key, b"new")) for key in keys}
    cluster.wait(1)
    keys = [key for key, item in asked.items() if cluster.outcomes[item].failure is None]
    assert len(keys) > 100
    cluster.crash("n5")
    cluster.heal()
    cluster.start("n5")
    cluster.wait(15)
    assert cluster.node("n1").ring.replicas == after
    assert values(cluster, "n1", keys) == {b"new"}


@pytest.mark.nightly
def test_another_number_of_virtual_nodes_loses_no_key(cluster):
    keys = [b"key-%d" % number for number in range(300)]
    write_all(cluster, b"value", keys)
    cluster.settings = replace(cluster.settings, virtual_nodes=2 * cluster.settings.virtual_nodes)
    for node_id in IDS:
        cluster.crash(node_id)
        cluster.start(node_id)
        cluster.wait(4)
    cluster.wait(4)
    assert cluster.node("n1").record.config.virtual_nodes == cluster.settings.virtual_nodes
    assert read_all(cluster, "n1", keys) == []


@pytest.mark.nightly
def test_dead_members_that_an_operator_drains_leave_the_ring(cluster):
    for node_id in ("n3", "n4", "n5"):
        cluster.crash(node_id)
    cluster.wait(1)
    for node_id in ("n3", "n4", "n5"):
        cluster.drain(node_id, by="n1")
    cluster.wait(4 * SETTINGS.lease_ttl)
    assert cluster.node("n1").record.ids == ("n1", "n2")


@pytest.mark.nightly
def test_a_write_whose_calls_leave_after_the_ring_changed_reaches_the_new_owners():
    cluster = empty_cluster()
    grown(cluster)
    late = cluster.node("n8")
    cluster.wait(0.01)
    learn = late.reconciler.learn
    late.reconciler.learn = lambda record, now: learn(record, now) if record is None or "n4" not in record.ids else []
    cluster.wait(3)  # Meanwhile the others copy most slots.
    late.reconciler.learn = learn
    before = late.view.version
    asked = [cluster.submit("n8", WriteRequest(key, b"new")) for key in GROWN_KEYS]
    while late.view.version == before:  # All of this happens in one turn of the event loop.
        cluster.order("n8", TimerFired())
    cluster.wait(8)
    assert all(cluster.outcomes[request_id].failure is None for request_id in asked)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2", GROWN_KEYS) == {b"new"}


@pytest.mark.nightly
def test_an_outage_of_etcd_while_data_is_copied_fails_no_request_and_the_change_goes_on_afterwards(cluster):
    keys = [b"key-%d" % number for number in range(100)]
    write_all(cluster, b"value", keys)
    cluster.start("n6")
    hold_copying(cluster, "n6")
    cluster.wait(2)
    cluster.switch_etcd(is_up=False)
    go_on_copying(cluster, "n6")
    assert serve_while(cluster, [*IDS, "n6"], 2 * SETTINGS.lease_ttl, keys) == []
    assert cluster.node("n1").record.step == "copy"
    cluster.switch_etcd(is_up=True)
    cluster.wait(8)
    assert {cluster.node(node_id).record.step for node_id in cluster.nodes} == {"settled"}
    assert read_all(cluster, "n6", keys) == []


def test_one_copy_of_each_key_is_enough_for_joins_and_leaves_to_lose_nothing():
    cluster = empty_cluster(replicas=1)
    keys = [b"key-%d" % number for number in range(300)]
    cluster.start_nodes(*IDS[:2])
    cluster.wait(4)
    write_all(cluster, b"value", keys)
    cluster.start_nodes(*IDS[2:])
    assert serve_while(cluster, IDS[:2], 5, keys) == []
    for node_id in IDS[:2]:
        cluster.leave(node_id)
    assert serve_while(cluster, IDS[2:], STOP_S, keys) == []
    assert rings(cluster)["n3"] == IDS[2:]
    assert read_all(cluster, "n3", keys) == []


@pytest.mark.nightly
@pytest.mark.parametrize("is_killed", [False, True])
def test_two_members_that_end_before_their_data_is_copied_stop_no_request(cluster, is_killed):
    keys = [b"key-%d" % number for number in range(200)]
    write_all(cluster, b"value", keys)
    hold_copying(cluster, "n1", "n2", "n3")
    for node_id in ("n4", "n5"):
        cluster.leave(node_id)
    cluster.wait(3 if is_killed else STOP_S + 1)
    if is_killed:
        cluster.crash("n4")
        cluster.crash("n5")
        cluster.wait(3)
    assert cluster.node("n1").record.step == "copy"
    assert serve_while(cluster, IDS[:3], 5, keys) == []
    go_on_copying(cluster, "n1", "n2", "n3")
    cluster.wait(8)
    assert cluster.node("n1").record.step == "settled"
    assert read_all(cluster, "n1", keys) == []


def test_new_members_get_the_writes_that_come_after_they_copied_a_slot():
    cluster = empty_cluster()
    grown(cluster)
    hold_copying(cluster, "n8")
    cluster.wait(5)
    assert cluster.node("n4").rebalancing.is_done
    assert cluster.node("n1").record.step == "copy"
    write_all(cluster, b"new", GROWN_KEYS)
    go_on_copying(cluster, "n8")
    cluster.wait(5)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2", GROWN_KEYS) == {b"new"}


def test_members_that_learn_late_of_a_step_read_what_the_others_write():
    cluster = empty_cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(3)
    assert {cluster.node(node_id).record.step for node_id in cluster.nodes} == {"copy"}
    for node_id in IDS[:3]:
        cluster.node(node_id).reconciler.learn = lambda _record, _now: []
    go_on_copying(cluster, *joining)
    cluster.wait(5)
    assert [cluster.node(node_id).record.step == "copy" for node_id in ("n1", "n4")] == [True, False]
    asked = [cluster.submit("n4", WriteRequest(key, b"new")) for key in GROWN_KEYS]
    cluster.wait(3)
    assert not any(cluster.outcomes[item].failure for item in asked if not isinstance(item, Outcome))
    assert values(cluster, "n1", GROWN_KEYS) == {b"new"}
    for node_id in IDS[:3]:
        del cluster.node(node_id).reconciler.learn
    cluster.wait(8)
    assert {cluster.node(node_id).record.step for node_id in cluster.nodes} == {"settled"}
    assert values(cluster, "n1", GROWN_KEYS) == {b"new"}


def test_restarted_members_do_not_answer_for_keys_that_they_have_still_to_copy(cluster):
    keys = [b"key-%d" % number for number in range(100)]
    write_all(cluster, b"value", keys)
    for node_id in ("n1", "n2"):
        cluster.crash(node_id)
        cluster.start(node_id)
    hold_copying(cluster, "n1", "n2")
    cluster.wait(2)
    assert values(cluster, "n4", keys) == {b"value"}
    go_on_copying(cluster, "n1", "n2")
    cluster.wait(5)
    assert read_all(cluster, "n4", keys) == []


@pytest.mark.nightly
def test_new_members_that_all_die_while_they_copy_fail_no_request():
    cluster = empty_cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    assert serve_while(cluster, IDS[:3], 2, GROWN_KEYS) == []
    for node_id in joining:
        cluster.crash(node_id)
    assert serve_while(cluster, IDS[:3], SETTINGS.evict_after + 3, GROWN_KEYS) == []
    assert rings(cluster)["n1"] == IDS[:3]
    assert read_all(cluster, "n2", GROWN_KEYS) == []


@pytest.mark.nightly
def test_a_member_that_refuses_every_write_does_not_hold_up_a_change(cluster):
    cluster.clock_offsets_ms["n5"] = -800
    cluster.wait(3)
    keys = [b"key-%d" % number for number in range(300)]
    cluster.start("n6")
    for step in range(400):
        cluster.submit(IDS[step % 4], WriteRequest(keys[step % 300], b"new"))
        cluster.wait(0.02)
    record = cluster.node("n1").record
    assert (record.step, record.ids) == ("settled", (*IDS, "n6"))


@pytest.mark.nightly
def test_no_counter_fails_or_loses_a_step_while_the_ring_changes(cluster):
    asked, rng = [], random.Random(1)
    cluster.start("n6")
    for step in range(300):
        if step % 100 == 50:
            stamp = cluster.ask("n1", WriteRequest(b"other\0", None), wait_s=3)
            cluster.submit("n1", FlushRequest(b"other", stamp.version, 10.0))
        for _ in range(3):
            request = UpdateRequest(b"counter-%d" % rng.randrange(200), "increment", (), b"", b"", None, 1, None, 2.0)
            asked.append(cluster.submit(rng.choice(IDS), request))
        cluster.wait(0.01)
    cluster.wait(5)
    outcomes = [cluster.outcome(item) for item in asked]
    assert [outcome for outcome in outcomes if outcome.failure] == []
    assert ring_of_all(cluster) == [*IDS, "n6"]
    counters = [cluster.ask("n2", ReadRequest(b"counter-%d" % number), wait_s=3).record for number in range(200)]
    assert sum(int(record_value(record)) for record in counters if record) == len(asked)
