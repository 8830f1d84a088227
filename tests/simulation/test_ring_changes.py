"""Changes of the ring, on whole nodes in virtual time: data follows its owners, and no request fails meanwhile."""

import random
from dataclasses import replace

import pytest

from tests.support.simulation.simulated_cluster import IDS, MACHINE_SILENT_S, SEEDS, Cluster, values
from zephyr.chaos.sim.cluster_scenarios import SETTINGS
from zephyr.protocol.events import TimerFired
from zephyr.protocol.model import FlushRequest, Outcome, ReadRequest, UpdateRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record, record_value


def serve_while(cluster: Cluster, ids: list[str], duration_s: float) -> list[Outcome]:
    """Read and write through some nodes for a while; return the failed outcomes."""
    asked = []
    for step in range(round(duration_s / 0.02)):
        key = cluster.keys[step % len(cluster.keys)]
        request = WriteRequest(key, b"later") if step % 4 == 0 else ReadRequest(key)
        asked.append(cluster.simulation.submit(ids[step % len(ids)], request))
        cluster.wait(0.02)
    cluster.wait(3)
    outcomes = [item if isinstance(item, Outcome) else cluster.simulation.outcomes[item] for item in asked]
    return [outcome for outcome in outcomes if outcome.failure or (outcome.record is None and not outcome.version)]


def copies(cluster: Cluster, key: bytes) -> int:
    slot = key_slot(key)
    owners = cluster.node("n1").ring.owners(slot)
    return sum(cluster.node(owner).store.peek(slot, key, 0) is not None for owner in owners)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", SEEDS)
def test_seven_nodes_that_join_three_at_once_lose_no_key_and_fail_no_request(seed):
    cluster = Cluster(seed)
    cluster.keys = [b"key-%d" % number for number in range(1000)]
    for node_id in IDS[:3]:
        cluster.simulation.start(node_id)
    cluster.wait(4)
    cluster.write_all(b"value")
    joining = ["n4", "n5", "n6", "n7", "n8", "m1", "m2"]
    for node_id in joining:
        cluster.simulation.start(node_id)
    assert serve_while(cluster, IDS[:3], 10) == []
    assert all(len(ring) == 10 for ring in cluster.rings().values())
    assert cluster.node("n1").record.step == "settled"
    assert cluster.read_all("m1") == []
    assert {copies(cluster, key) for key in cluster.keys} == {3}
    held = sum(cluster.node(node_id).store.items for node_id in cluster.simulation.nodes)
    assert held == 3 * len(cluster.keys), "departed slots are dropped"


@pytest.mark.thorough
@pytest.mark.parametrize("seed", SEEDS)
def test_five_of_ten_nodes_that_stop_at_once_hand_over_what_they_hold(seed):
    cluster = Cluster(seed)
    ids = [*IDS, "n6", "n7", "n8", "m1", "m2"]
    cluster.keys = [b"key-%d" % number for number in range(1000)]
    for node_id in ids:
        cluster.simulation.start(node_id)
    cluster.wait(4)
    cluster.write_all(b"value")
    for node_id in ids[5:]:
        cluster.simulation.leave(node_id)
    assert serve_while(cluster, IDS, SETTINGS.drain_timeout) == []
    assert all(cluster.simulation.nodes[node_id].stopped == "left the cluster" for node_id in ids[5:])
    assert cluster.rings()["n1"] == IDS
    assert cluster.read_all("n2") == []
    assert {copies(cluster, key) for key in cluster.keys} == {3}


@pytest.mark.thorough
def test_a_newcomer_that_dies_while_it_copies_ends_the_change_and_costs_nothing(cluster):
    cluster.keys = [b"key-%d" % number for number in range(300)]
    cluster.write_all(b"value")
    cluster.simulation.start("n6")
    while cluster.node("n1").record.step == "settled":
        cluster.wait(0.005)
    cluster.simulation.crash("n6")
    assert serve_while(cluster, IDS, SETTINGS.evict_after + 3) == []
    assert cluster.rings() == dict.fromkeys(IDS, IDS)
    assert cluster.node("n1").record.step == "settled"
    assert cluster.read_all("n4") == []


def hold_copying(cluster: Cluster, *ids: str) -> None:
    """Have nodes lose each page of data that they ask for, until `go_on_copying`."""
    for node_id in ids:
        cluster.node(node_id).rebalancing._take_page = lambda *_: None


def go_on_copying(cluster: Cluster, *ids: str) -> None:
    for node_id in ids:
        del cluster.node(node_id).rebalancing._take_page


def grown(cluster: Cluster) -> list[str]:
    """Have five nodes join three, and return them: the new members alone own many a slot."""
    cluster.keys = [b"key-%d" % number for number in range(100)]
    for node_id in IDS[:3]:
        cluster.simulation.start(node_id)
    cluster.wait(4)
    cluster.write_all(b"old")
    joining = ["n4", "n5", "n6", "n7", "n8"]
    for node_id in joining:
        cluster.simulation.start(node_id)
    return joining


@pytest.mark.thorough
def test_reads_and_writes_go_on_while_new_members_copy_for_long():
    cluster = Cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    assert serve_while(cluster, [*IDS[:3], "n8"], 5) == []
    cluster.write_all(b"new")
    assert values(cluster, "n2") == values(cluster, "n8") == {b"new"}
    assert cluster.node("n1").record.step == "copy"
    go_on_copying(cluster, *joining)
    cluster.wait(5)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2") == {b"new"}


@pytest.mark.thorough
def test_a_change_waits_for_members_that_died_in_it_and_joined_again():
    cluster = Cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(2)
    back = joining[:4]
    for node_id in back:
        cluster.simulation.crash(node_id)
    cluster.wait(2)
    assert {*back} & {*cluster.node("n1").record.ids} == set()
    for node_id in back:
        cluster.simulation.start(node_id)
    hold_copying(cluster, *back)
    cluster.wait(3)
    assert {*back} < {*cluster.node("n1").record.ids}
    go_on_copying(cluster, "n8")
    cluster.wait(5)
    assert cluster.node("n1").record.step == "copy"
    go_on_copying(cluster, *back)
    cluster.wait(8)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2") == {b"old"}


@pytest.mark.thorough
def test_former_members_that_are_cut_off_while_data_is_copied_serve_nothing_old():
    """Those with etcd end the change and write. Nobody on the other side may confirm the ring that it still has."""
    cluster = Cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(3)
    assert cluster.node("n1").record.step == "copy"
    cluster.split(*IDS[:3])
    cluster.cut_from_etcd(*IDS[:3])
    go_on_copying(cluster, *joining)
    cluster.wait(MACHINE_SILENT_S)
    assert values(cluster, "n1") == set()


@pytest.mark.thorough
def test_former_owners_serve_at_once_when_all_new_members_die_while_they_copy():
    cluster = Cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(3)
    hold_copying(cluster, *IDS[:3])  # They have all data, so they need nothing from each other.
    for node_id in joining:
        cluster.simulation.crash(node_id)
    cluster.wait(MACHINE_SILENT_S)
    assert cluster.node("n1").record.ids == tuple(IDS[:3])
    assert values(cluster, "n1") == {b"old"}
    assert all(cluster.node(node_id).rebalancing.is_done for node_id in IDS[:3])


@pytest.mark.thorough
def test_the_last_two_owners_compare_their_copies_before_the_change_is_settled():
    """One of them missed a write, and the node that could have told it died. No other node replaces the dead one."""
    cluster = Cluster()
    cluster.keys = [b"key-%d" % number for number in range(200)]
    for node_id in IDS[:3]:
        cluster.simulation.start(node_id)
    cluster.wait(4)
    cluster.write_all(b"old")
    record = pack_record(cluster.node("n1").clock.stamp(cluster.simulation.instant("n1").unix_ms), b"new")
    for key in cluster.keys:
        cluster.node("n2").store.apply(key_slot(key), key, record, 0)
    cluster.simulation.crash("n1")
    while len(cluster.node("n3").record.ids) == 3 or cluster.node("n3").record.step != "settled":
        cluster.wait(0.1)
    cluster.simulation.crash("n2")
    stored = [cluster.node("n3").store.peek(key_slot(key), key, 0) for key in cluster.keys]
    assert {record_value(item) for item in stored} == {b"new"}


@pytest.mark.thorough
@pytest.mark.parametrize(("before", "after"), [(3, 1), (5, 2)])
def test_fewer_replicas_keep_the_writes_that_the_remaining_owners_missed(before, after):
    cluster = Cluster(replicas=before).started()
    cluster.keys = [b"key-%d" % number for number in range(300)]
    cluster.write_all(b"old")
    cluster.simulation.settings = replace(cluster.simulation.settings, replicas=after)
    for node_id in IDS[:4]:
        cluster.simulation.crash(node_id)
        cluster.wait(1)
        cluster.simulation.start(node_id)
        cluster.wait(4)
    for node_id in IDS[: before // 2]:  # The write has its quorum without them, and its coordinator ends.
        cluster.simulation.cuts["n5", node_id] = True
    asked = {key: cluster.simulation.submit("n5", WriteRequest(key, b"new")) for key in cluster.keys}
    cluster.wait(1)
    cluster.keys = [key for key, item in asked.items() if cluster.simulation.outcomes[item].failure is None]
    assert len(cluster.keys) > 100
    cluster.simulation.crash("n5")
    cluster.heal()
    cluster.simulation.start("n5")
    cluster.wait(15)
    assert cluster.node("n1").ring.replicas == after
    assert values(cluster, "n1") == {b"new"}


@pytest.mark.thorough
def test_another_number_of_virtual_nodes_loses_no_key(cluster):
    cluster.keys = [b"key-%d" % number for number in range(300)]
    cluster.write_all(b"value")
    simulation = cluster.simulation
    simulation.settings = replace(simulation.settings, virtual_nodes=2 * simulation.settings.virtual_nodes)
    for node_id in IDS:
        simulation.crash(node_id)
        simulation.start(node_id)
        cluster.wait(4)
    cluster.wait(4)
    assert cluster.node("n1").record.config.virtual_nodes == simulation.settings.virtual_nodes
    assert cluster.read_all("n1") == []


@pytest.mark.thorough
def test_dead_members_that_an_operator_drains_leave_the_ring(cluster):
    for node_id in ("n3", "n4", "n5"):
        cluster.simulation.crash(node_id)
    cluster.wait(1)
    for node_id in ("n3", "n4", "n5"):
        cluster.drain(node_id)
    cluster.wait(4 * SETTINGS.lease_ttl)
    assert cluster.node("n1").record.ids == ("n1", "n2")


@pytest.mark.thorough
def test_a_write_whose_calls_leave_after_the_ring_changed_reaches_the_new_owners():
    cluster = Cluster()
    grown(cluster)
    late = cluster.node("n8")
    cluster.wait(0.01)
    learn = late.cluster.learn
    late.cluster.learn = lambda record, now: learn(record, now) if record is None or "n4" not in record.ids else []
    cluster.wait(3)  # Meanwhile the others copy most slots.
    late.cluster.learn = learn
    before = late.view.version
    asked = [cluster.simulation.submit("n8", WriteRequest(key, b"new")) for key in cluster.keys]
    while late.view.version == before:  # All of this happens in one turn of the event loop.
        cluster.simulation._handle(cluster.simulation.nodes["n8"], TimerFired())
    cluster.wait(8)
    assert all(cluster.simulation.outcomes[request_id].failure is None for request_id in asked)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2") == {b"new"}


@pytest.mark.thorough
def test_an_outage_of_etcd_while_data_is_copied_fails_no_request_and_the_change_goes_on_afterwards(cluster):
    cluster.keys = [b"key-%d" % number for number in range(100)]
    cluster.write_all(b"value")
    cluster.simulation.start("n6")
    hold_copying(cluster, "n6")
    cluster.wait(2)
    cluster.etcd_fails()
    go_on_copying(cluster, "n6")
    assert serve_while(cluster, [*IDS, "n6"], 2 * SETTINGS.lease_ttl) == []
    assert cluster.node("n1").record.step == "copy"
    cluster.etcd_returns()
    cluster.wait(8)
    assert {cluster.node(node_id).record.step for node_id in cluster.simulation.nodes} == {"settled"}
    assert cluster.read_all("n6") == []


@pytest.mark.slow
def test_one_copy_of_each_key_is_enough_for_joins_and_leaves_to_lose_nothing():
    cluster = Cluster(replicas=1)
    cluster.keys = [b"key-%d" % number for number in range(300)]
    for node_id in IDS[:2]:
        cluster.simulation.start(node_id)
    cluster.wait(4)
    cluster.write_all(b"value")
    for node_id in IDS[2:]:
        cluster.simulation.start(node_id)
    assert serve_while(cluster, IDS[:2], 5) == []
    for node_id in IDS[:2]:
        cluster.simulation.leave(node_id)
    assert serve_while(cluster, IDS[2:], SETTINGS.drain_timeout) == []
    assert cluster.rings()["n3"] == IDS[2:]
    assert cluster.read_all("n3") == []


@pytest.mark.thorough
@pytest.mark.parametrize("is_killed", [False, True])
def test_two_members_that_end_before_their_data_is_copied_stop_no_request(cluster, is_killed):
    cluster.keys = [b"key-%d" % number for number in range(200)]
    cluster.write_all(b"value")
    hold_copying(cluster, "n1", "n2", "n3")
    for node_id in ("n4", "n5"):
        cluster.simulation.leave(node_id)
    cluster.wait(3 if is_killed else SETTINGS.drain_timeout + 1)
    if is_killed:
        cluster.simulation.crash("n4")
        cluster.simulation.crash("n5")
        cluster.wait(3)
    assert cluster.node("n1").record.step == "copy"
    assert serve_while(cluster, IDS[:3], 5) == []
    go_on_copying(cluster, "n1", "n2", "n3")
    cluster.wait(8)
    assert cluster.node("n1").record.step == "settled"
    assert cluster.read_all("n1") == []


@pytest.mark.thorough
def test_new_members_get_the_writes_that_come_after_they_copied_a_slot():
    cluster = Cluster()
    grown(cluster)
    hold_copying(cluster, "n8")
    cluster.wait(5)
    assert cluster.node("n4").rebalancing.is_done
    assert cluster.node("n1").record.step == "copy"
    cluster.write_all(b"new")
    go_on_copying(cluster, "n8")
    cluster.wait(5)
    assert cluster.node("n1").record.step == "settled"
    assert values(cluster, "n2") == {b"new"}


@pytest.mark.thorough
def test_members_that_learn_late_of_a_step_read_what_the_others_write():
    cluster = Cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    cluster.wait(3)
    assert {cluster.node(node_id).record.step for node_id in cluster.simulation.nodes} == {"copy"}
    for node_id in IDS[:3]:
        cluster.node(node_id).cluster.learn = lambda _record, _now: []
    go_on_copying(cluster, *joining)
    cluster.wait(5)
    assert [cluster.node(node_id).record.step == "copy" for node_id in ("n1", "n4")] == [True, False]
    asked = [cluster.simulation.submit("n4", WriteRequest(key, b"new")) for key in cluster.keys]
    cluster.wait(3)
    assert not any(cluster.simulation.outcomes[item].failure for item in asked if not isinstance(item, Outcome))
    assert values(cluster, "n1") == {b"new"}
    for node_id in IDS[:3]:
        del cluster.node(node_id).cluster.learn
    cluster.wait(8)
    assert {cluster.node(node_id).record.step for node_id in cluster.simulation.nodes} == {"settled"}
    assert values(cluster, "n1") == {b"new"}


@pytest.mark.thorough
def test_restarted_members_do_not_answer_for_keys_that_they_have_still_to_copy(cluster):
    cluster.keys = [b"key-%d" % number for number in range(100)]
    cluster.write_all(b"value")
    for node_id in ("n1", "n2"):
        cluster.simulation.crash(node_id)
        cluster.simulation.start(node_id)
    hold_copying(cluster, "n1", "n2")
    cluster.wait(2)
    assert values(cluster, "n4") == {b"value"}
    go_on_copying(cluster, "n1", "n2")
    cluster.wait(5)
    assert cluster.read_all("n4") == []


@pytest.mark.thorough
def test_new_members_that_all_die_while_they_copy_fail_no_request():
    cluster = Cluster()
    joining = grown(cluster)
    hold_copying(cluster, *joining)
    assert serve_while(cluster, IDS[:3], 2) == []
    for node_id in joining:
        cluster.simulation.crash(node_id)
    assert serve_while(cluster, IDS[:3], SETTINGS.evict_after + 3) == []
    assert cluster.rings()["n1"] == IDS[:3]
    assert cluster.read_all("n2") == []


@pytest.mark.thorough
def test_a_member_that_refuses_every_write_does_not_hold_up_a_change(cluster):
    cluster.simulation.clock_offsets_ms["n5"] = -800
    cluster.wait(3)
    cluster.keys = [b"key-%d" % number for number in range(300)]
    cluster.simulation.start("n6")
    for step in range(400):
        cluster.simulation.submit(IDS[step % 4], WriteRequest(cluster.keys[step % 300], b"new"))
        cluster.wait(0.02)
    record = cluster.node("n1").record
    assert (record.step, record.ids) == ("settled", (*IDS, "n6"))


@pytest.mark.thorough
def test_no_counter_fails_or_loses_a_step_while_the_ring_changes(cluster):
    asked, rng = [], random.Random(1)
    cluster.simulation.start("n6")
    for step in range(300):
        if step % 100 == 50:
            stamp = cluster.ask("n1", WriteRequest(b"other\0", None))
            cluster.simulation.submit("n1", FlushRequest(b"other", stamp.version, 10.0))
        for _ in range(3):
            request = UpdateRequest(b"counter-%d" % rng.randrange(200), "increment", (), b"", b"", None, 1, None, 2.0)
            asked.append(cluster.simulation.submit(rng.choice(IDS), request))
        cluster.wait(0.01)
    cluster.wait(5)
    outcomes = [item if isinstance(item, Outcome) else cluster.simulation.outcomes[item] for item in asked]
    assert [outcome for outcome in outcomes if outcome.failure] == []
    assert cluster.ring_of_all() == [*IDS, "n6"]
    counters = [cluster.ask("n2", ReadRequest(b"counter-%d" % number)).record for number in range(200)]
    assert sum(int(record_value(record)) for record in counters if record) == len(asked)
