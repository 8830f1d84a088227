"""Stopping and starting gracefully loses nothing, at any moment. `zephyr.chaos.operate` plays all orders."""

from itertools import product
from math import inf

import pytest

from tests.support.simulation.restarts import (
    KEY,
    OTHER,
    assert_losses_are_reported,
    forget_deletions,
    is_in_sync,
    read,
    saving_cluster,
    start_and_sync,
    stop_all,
    stop_and_save,
    write,
    write_without,
)
from zephyr.chaos.sim.world.admin import debug_cluster
from zephyr.node import shutdown, stop_times
from zephyr.protocol.events import Departure, DrainRequested, EvictionRequested, StopRequested
from zephyr.protocol.model import Failure, FlushRequest, ReadRequest, ScanCursor, ScanRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value, version_after

KEYS = [b"key-%d" % number for number in range(40)]


def stopping_cluster(count=3, **options):
    return saving_cluster(count, **{"drain_timeout": 6.0, **options})


def begin(cluster, *node_ids, wait_s=3):
    """Start nodes, and give them time to do all that they can without the others."""
    cluster.start_nodes(*node_ids)
    cluster.wait(wait_s)


def get(cluster, key, by="n1"):
    outcome = cluster.ask(by, ReadRequest(key))
    return outcome.failure or (outcome.record and record_value(outcome.record))


def all_copy(cluster):
    return all(item.node.record and item.node.record.step == "copy" for item in cluster.nodes.values())


def all_have_exited(cluster):
    return not any(map(cluster.is_running, cluster.nodes))


def fill(cluster):
    for key in KEYS:
        write(cluster, key, key)


def assert_all_return(cluster):
    for node_id in [*cluster.nodes]:
        cluster.crash(node_id)
    cluster.copy_s = 0
    start_and_sync(cluster, *cluster.hosts)
    assert [get(cluster, key) for key in KEYS] == KEYS


def with_a_doubtful_key(value, **settings):
    """Return a cluster that has stopped, and whose n2 has missed the only write or the deletion of a key."""
    cluster = stopping_cluster(**settings)
    if value is not None:
        write(cluster, KEY, None, quorum="all")
        forget_deletions(cluster)
    write_without(cluster, ["n2"], value)
    forget_deletions(cluster)
    stop_all(cluster)
    return cluster


# --- an owner stays away --------------------------------------------------------------------------------


@pytest.mark.parametrize("value", [b"new", None])
def test_two_of_three_serve_what_both_confirm_and_name_the_third_for_the_rest(value):
    cluster = with_a_doubtful_key(value)
    begin(cluster, "n1", "n2")
    assert (get(cluster, OTHER), get(cluster, b"never written")) == (b"old", None)
    assert get(cluster, KEY) == (value or Failure.UNAVAILABLE), "n2 has forgotten nothing since the new value"
    assert value or "n3 is absent" in cluster.ask("n1", ReadRequest(KEY)).detail
    start_and_sync(cluster, "n3")
    assert read(cluster, KEY) == value


@pytest.mark.parametrize("value", [b"new", pytest.param(None, marks=pytest.mark.nightly)])
def test_at_version_10_a_value_that_only_one_of_two_files_has_waits_for_the_third(value):
    cluster = with_a_doubtful_key(value, version_max=10)
    begin(cluster, "n1", "n2")
    assert (get(cluster, OTHER), get(cluster, b"never written")) == (b"old", None)
    failed = cluster.ask("n1", ReadRequest(KEY))
    assert (failed.failure, "n3 is absent" in failed.detail) == (Failure.UNAVAILABLE, True)
    status = cluster.node("n1" if value else "n2").status(cluster.instant())
    assert (status.state_file.waiting_values, status.state_file.waiting_for) == (1, ("n3",))
    assert status.repair.pending_slots == 0
    start_and_sync(cluster, "n3")
    assert read(cluster, KEY) == value
    assert not any(cluster.node(node_id).store.memory.restored_bytes for node_id in cluster.hosts)


@pytest.mark.nightly
@pytest.mark.parametrize(("version", "value"), [(10, b"new"), (11, None)])
def test_a_scan_does_not_pass_over_a_waiting_value(version, value):
    cluster = with_a_doubtful_key(value, version_max=version)
    begin(cluster, "n1", "n2")
    cursor, failure = ScanCursor(0, b""), None
    while cursor is not None and failure is None:
        key = cluster.submit("n1", ScanRequest(b"", 1000, cursor))
        cluster.wait(0.1)
        cursor, failure = cluster.surveys[key].cursor, cluster.surveys[key].failure
    assert failure is Failure.UNAVAILABLE


@pytest.mark.nightly
@pytest.mark.parametrize("version", [10, 11])
def test_a_waiting_value_is_dropped_when_the_absent_owner_loses_its_place(version):
    cluster = with_a_doubtful_key(None, restart_grace=8.0, version_max=version)
    begin(cluster, "n1", "n2", wait_s=12)
    assert (get(cluster, KEY), get(cluster, OTHER)) == (None, b"old")


def delete(cluster):
    write(cluster, KEY, None)
    forget_deletions(cluster)


def flush(cluster):
    assert cluster.ask("n1", FlushRequest(KEY, write(cluster, b"stamp", None).version, 10.0)).failure is None


@pytest.mark.nightly(but=["10-delete", "11-flush"])
@pytest.mark.parametrize("remove", [delete, flush])
@pytest.mark.parametrize("version", [10, 11])
def test_a_value_that_is_removed_while_an_owner_is_away_stays_removed_after_a_second_stop(version, remove):
    cluster = with_a_doubtful_key(b"new", version_max=version)
    begin(cluster, "n1", "n2")
    remove(cluster)
    assert get(cluster, KEY) is None
    stop_and_save(cluster, "n1", "n2")
    start_and_sync(cluster, *cluster.hosts)
    assert read(cluster, KEY) is None


def test_an_owner_without_its_file_does_not_stand_in_for_the_absent_one():
    cluster = stopping_cluster()
    write_without(cluster, ["n2"], b"new")
    stop_all(cluster)
    del cluster.files["n1"]
    begin(cluster, "n1", "n2")
    assert get(cluster, KEY) is Failure.UNAVAILABLE
    write(cluster, b"written meanwhile", b"value")
    stop_and_save(cluster, "n1", "n2")
    start_and_sync(cluster, *cluster.hosts)
    assert (read(cluster, KEY), read(cluster, b"written meanwhile")) == (b"new", b"value")


@pytest.mark.nightly
def test_such_an_owner_keeps_what_is_written_meanwhile_through_any_number_of_restarts():
    cluster = stopping_cluster()
    stop_all(cluster)
    del cluster.files["n1"]
    begin(cluster, "n1", "n2")
    fill(cluster)
    for _ in range(2):
        stop_and_save(cluster, "n1", "n2")
        begin(cluster, "n1", "n2")
    start_and_sync(cluster, "n3")
    assert [get(cluster, key) for key in KEYS] == KEYS


def owned_by_the_last_two(cluster):
    return [key for key in KEYS if {"n4", "n5"} <= set(cluster.node("n1").ring.owners(key_slot(key)))]


def without_etcd(count):
    return {"etcd": (), "join": tuple(f"n{number + 1}:79" for number in range(count))}


@pytest.mark.nightly
@pytest.mark.parametrize("restarts", [0, 3])
def test_without_etcd_members_that_came_too_late_neither_serve_their_files_nor_turn_the_ring_back(restarts):
    cluster = stopping_cluster(5, **without_etcd(5))
    fill(cluster)
    deleted = owned_by_the_last_two(cluster)
    stop_all(cluster)
    begin(cluster, "n1", "n2", "n3")
    for node_id in ("n4", "n5"):
        cluster.order("n1", EvictionRequested(node_id))
    cluster.until(lambda: cluster.is_serving(["n1", "n2", "n3"]))
    for key in deleted:
        write(cluster, key, None)
    forget_deletions(cluster)
    stop_and_save(cluster, "n1", "n2", "n3")
    begin(cluster, "n4", "n5", wait_s=2)
    for node_id in ["n4", "n5"] * restarts:
        stop_and_save(cluster, node_id)
        begin(cluster, node_id, wait_s=2)
    assert get(cluster, deleted[0], "n4") is Failure.UNAVAILABLE
    assert "signal" in cluster.node("n4").stop_refusal_reason()
    start_and_sync(cluster, "n1", "n2", "n3")
    assert [get(cluster, key) for key in KEYS] == [None if key in deleted else key for key in KEYS]


@pytest.mark.nightly
@pytest.mark.parametrize("is_late", [True, False])
def test_without_etcd_the_only_copy_waits_for_most_members_too(is_late):
    cluster = stopping_cluster(replicas=1, **without_etcd(3))
    fill(cluster)
    own = [key for key in KEYS if cluster.node("n1").ring.owners(key_slot(key)) == ("n3",)]
    stop_all(cluster)
    if is_late:
        begin(cluster, "n1", "n2")
        cluster.order("n1", EvictionRequested("n3"))
        cluster.until(lambda: cluster.is_serving(["n1", "n2"]))
        for key in own:
            write(cluster, key, None)
        stop_and_save(cluster, "n1", "n2")
    begin(cluster, "n3", wait_s=2)
    outcome = cluster.ask("n3", ReadRequest(own[0]))
    assert (outcome.record, outcome.is_unconfirmed) == (None, True)
    start_and_sync(cluster, "n1", "n2")
    assert [get(cluster, key) for key in KEYS] == [None if is_late and key in own else key for key in KEYS]


def after_unrecorded_stops_beside_an_owner_that_has_forgotten(version):
    cluster = stopping_cluster(5, version_max=version)
    fill(cluster)
    keys = owned_by_the_last_two(cluster)
    cluster.switch_etcd(is_up=False)
    stop_and_save(cluster, "n4")
    stop_and_save(cluster, "n5")
    for node_id, key in product(["n1", "n2", "n3"], keys):  # As if it had missed the write, and forgotten newer ones.
        store = cluster.node(node_id).store
        store.drop_slot(key_slot(key))
        store.watermarks.forget(key_slot(key), version_after(cluster.instant().unix_ms))
    start_and_sync(cluster, "n4", "n5")
    cluster.until(
        lambda: (
            not any(cluster.node(host).status(cluster.instant()).state_file.waiting_values for host in cluster.hosts)
        )
    )
    return cluster, keys


def test_two_files_of_unrecorded_stops_confirm_each_other():
    cluster, keys = after_unrecorded_stops_beside_an_owner_that_has_forgotten(11)
    assert [read(cluster, key) for key in keys] == keys != []


def test_at_version_10_they_do_not_outvote_an_owner_that_stayed_up():
    cluster, keys = after_unrecorded_stops_beside_an_owner_that_has_forgotten(10)
    assert {read(cluster, key) for key in keys} == {None}
    cluster.switch_etcd(is_up=True)
    assert_losses_are_reported(cluster, keys)  # Nobody can tell them from writes that the owner has missed.


# --- a second stop --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "stops",
    [[("n1", "n2")], pytest.param([("n1",), ("n2",), ("n1", "n2")], marks=pytest.mark.nightly)],
    ids=["both", "in turn"],
)
def test_restarts_while_an_owner_is_away_lose_nothing(stops):
    cluster = with_a_doubtful_key(b"new")
    begin(cluster, "n1", "n2")
    write(cluster, OTHER, b"since")
    for node_ids in stops:
        stop_and_save(cluster, *node_ids)
        begin(cluster, *node_ids)
    assert get(cluster, OTHER) == b"since"
    start_and_sync(cluster, "n3")
    assert (read(cluster, KEY), read(cluster, OTHER)) == (b"new", b"since")


@pytest.mark.nightly
def test_files_of_release_0_3_outlast_restarts_of_others_and_serve_by_majority(monkeypatch):
    cluster = stopping_cluster()
    fill(cluster)
    with monkeypatch.context() as release:
        release.setattr(shutdown, "Departure", lambda *fields: Departure(*fields[:-1]))
        stop_all(cluster)
    begin(cluster, "n1")
    stop = cluster.node("n1").full_stop.stop
    stop_and_save(cluster, "n1")
    begin(cluster, "n1", "n2")
    assert cluster.node("n1").full_stop.stop != stop
    assert [get(cluster, key) for key in [*KEYS, b"never written"]] == [*KEYS, None]


@pytest.mark.nightly
def test_an_operator_stops_those_that_are_back():
    cluster = with_a_doubtful_key(b"new")
    begin(cluster, "n1", "n2")
    assert not cluster.node("n1").are_all_stopping
    assert not cluster.node("n1").stop_refusal_reason()
    cluster.order("n1", StopRequested())
    cluster.until(lambda: cluster.node("n1").are_all_stopping)
    stop_and_save(cluster, "n1", "n2")
    start_and_sync(cluster, *cluster.hosts)
    assert read(cluster, KEY) == b"new"


@pytest.mark.parametrize(
    "end", [stop_and_save, pytest.param(lambda *_: None, marks=pytest.mark.nightly)], ids=["signal", "kill"]
)
def test_a_node_that_gets_no_ring_leaves_its_file_as_it_is(end):
    cluster = stopping_cluster()
    fill(cluster)
    stop_all(cluster)
    files = dict(cluster.files)
    cluster.switch_etcd(is_up=False)
    begin(cluster, *cluster.hosts)
    end(cluster, *cluster.hosts)
    assert cluster.files == files
    cluster.switch_etcd(is_up=True)
    assert_all_return(cluster)


@pytest.mark.nightly
def test_nodes_that_stop_one_by_one_without_etcd_lose_nothing():
    cluster = stopping_cluster()
    fill(cluster)
    cluster.switch_etcd(is_up=False)
    for node_id in cluster.hosts:
        stop_and_save(cluster, node_id)
    cluster.switch_etcd(is_up=True)
    assert_all_return(cluster)


def with_a_stop_that_etcd_and_n1_have_missed(*, is_n1_recorded, **settings):
    cluster = stopping_cluster(**settings)
    fill(cluster)
    cluster.switch_etcd(is_up=is_n1_recorded)
    stop_and_save(cluster, "n1")
    cluster.switch_etcd(is_up=False)
    stop_and_save(cluster, *cluster.hosts[1:])
    cluster.switch_etcd(is_up=True)
    begin(cluster, "n1", wait_s=25)
    return cluster


@pytest.mark.nightly
@pytest.mark.parametrize("is_n1_recorded", [True, False])
def test_machines_that_shut_down_one_by_one_with_etcd_may_start_in_that_order(is_n1_recorded):
    cluster = with_a_stop_that_etcd_and_n1_have_missed(is_n1_recorded=is_n1_recorded)
    start_and_sync(cluster, "n2", "n3")
    assert [get(cluster, key) for key in KEYS] == KEYS


@pytest.mark.nightly
@pytest.mark.parametrize("waited_s", [0, 40], ids=["within the grace time", "after it"])
def test_a_minority_waits_for_members_that_may_have_saved_until_an_eviction(waited_s):
    cluster = with_a_stop_that_etcd_and_n1_have_missed(is_n1_recorded=True, restart_grace=30.0 if waited_s else 300.0)
    cluster.wait(waited_s)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")
    cluster.order("n1", EvictionRequested("n2"))
    cluster.until(lambda: cluster.node("n1").record.ids == ("n1",))


@pytest.mark.nightly
def test_a_drained_node_outwaits_a_full_stop_of_any_length():
    cluster = stopping_cluster(4, restart_grace=8.0)
    fill(cluster)
    drain(cluster)
    cluster.until(lambda: cluster.node("n4").is_drained)
    stop_and_save(cluster, "n1", "n2", "n3")
    cluster.wait(25)
    begin(cluster, "n1", "n2", "n3")
    assert [get(cluster, key) for key in KEYS] == KEYS


# --- a stop while the ring changes ----------------------------------------------------------------------


def death(cluster):
    cluster.crash("n4")


def join(cluster):
    cluster.start("n5")


def drain(cluster):
    cluster.order("n1", DrainRequested("n4", is_drained=True))


def by_signal(cluster):
    for node_id in cluster.nodes:
        cluster.leave(node_id)


def by_order(cluster):
    assert not cluster.node("n2").stop_refusal_reason()
    cluster.order("n2", StopRequested())


@pytest.mark.nightly
@pytest.mark.parametrize("stop", [by_signal, by_order])
@pytest.mark.parametrize("change", [death, join, drain])
def test_a_full_stop_during_a_slow_ring_change_loses_nothing(change, stop):
    cluster = stopping_cluster(4)
    fill(cluster)
    cluster.copy_s = 30.0
    change(cluster)
    cluster.until(lambda: all_copy(cluster))
    stop(cluster)
    cluster.until(lambda: all_have_exited(cluster))
    assert_all_return(cluster)


@pytest.mark.nightly
def test_a_join_begins_again_although_etcd_has_missed_the_stop():
    cluster = stopping_cluster(4)
    fill(cluster)
    cluster.copy_s = 30.0
    join(cluster)
    cluster.until(lambda: all_copy(cluster))
    cluster.switch_etcd(is_up=False)
    by_signal(cluster)
    cluster.until(lambda: all_have_exited(cluster))
    cluster.switch_etcd(is_up=True)
    assert_all_return(cluster)
    assert list(cluster.node("n5").record.ids) == cluster.hosts


@pytest.mark.nightly
def test_a_node_that_still_fetches_saves_what_it_has_acknowledged_itself():
    cluster = stopping_cluster()
    cluster.copy_s = 30.0
    cluster.crash("n1")
    cluster.start("n1")
    cluster.until(lambda: cluster.node("n1").ownership.until_s > cluster.now_s)
    cluster.wait(0.1)
    write_without(cluster, ["n3"], b"new", by="n2")
    stop_all(cluster)
    cluster.copy_s = 0
    start_and_sync(cluster, *cluster.hosts)
    assert read(cluster, KEY) == b"new"


@pytest.mark.nightly
def test_without_etcd_a_node_that_was_away_at_the_full_stop_may_start_first():
    cluster = stopping_cluster(**without_etcd(3))
    fill(cluster)
    stop_and_save(cluster, "n1")
    stop_and_save(cluster, "n2", "n3")
    begin(cluster, "n1", wait_s=30)
    assert get(cluster, KEYS[0]) is Failure.UNAVAILABLE
    assert debug_cluster(cluster, "n1")["findings"][0]["code"] == "members-awaited"
    start_and_sync(cluster, "n2", "n3")
    assert [get(cluster, key) for key in KEYS] == KEYS


@pytest.mark.nightly
def test_a_member_that_is_being_drained_takes_the_data_of_those_that_stop():
    cluster = stopping_cluster(drain_timeout=20.0)
    fill(cluster)
    cluster.copy_s = 30.0
    cluster.order("n1", DrainRequested("n1", is_drained=True))
    cluster.until(lambda: all_copy(cluster))
    write_without(cluster, ["n1"], None, by="n2")
    for node_id in "n2", "n3":
        cluster.leave(node_id)
        cluster.node(node_id).hints.poll = lambda *_: []
        cluster.node(node_id).hints.deadline = lambda: inf
    cluster.wait(13)
    cluster.copy_s, cluster.tcp_stalled = 0, {}
    cluster.until(lambda: cluster.node("n1").record.ids == ("n1",) and cluster.node("n1").record.step == "settled")
    assert [get(cluster, key) for key in [KEY, *KEYS]] == [None, *KEYS]


@pytest.mark.nightly
def test_a_node_does_not_wait_for_a_ring_change_in_the_time_that_it_needs_to_save(monkeypatch):
    monkeypatch.setattr(stop_times, "SAVED_BYTES_PER_S", 1)
    cluster = stopping_cluster(4, drain_timeout=55.0)
    cluster.copy_s = 30.0
    death(cluster)
    cluster.until(lambda: all_copy(cluster))
    by_signal(cluster)
    cluster.wait(3)
    assert all_have_exited(cluster)


@pytest.mark.nightly
def test_a_node_is_not_ready_while_a_slow_disk_keeps_it_from_serving(monkeypatch):
    monkeypatch.setattr("zephyr.chaos.sim.world.simulator.SPEND_S", 20.0)
    cluster = stopping_cluster()
    write(cluster, KEY, b"new")
    stop_all(cluster)
    begin(cluster, *cluster.hosts, wait_s=15)
    assert get(cluster, KEY) == Failure.UNAVAILABLE
    assert {cluster.node(node_id).readiness() for node_id in cluster.hosts} == {("removing the state file",)}
    cluster.wait(10)
    assert ({cluster.node(node_id).readiness() for node_id in cluster.hosts}, get(cluster, KEY)) == ({()}, b"new")


def drain_n4(cluster, *, is_barred):
    cluster.order("n1", DrainRequested("n4", is_drained=is_barred))


def switch_etcd_off(cluster, *, is_barred):
    cluster.switch_etcd(is_up=not is_barred)


@pytest.mark.nightly
@pytest.mark.parametrize("bar", [drain_n4, switch_etcd_off])
def test_a_node_that_can_get_no_place_is_ready_with_its_file_on_the_disk(monkeypatch, bar):
    monkeypatch.setattr("zephyr.chaos.sim.world.simulator.SPEND_S", 6.0)
    cluster = stopping_cluster(4, restart_grace=1.0)
    stop_and_save(cluster, "n4")
    cluster.until(lambda: "n4" not in cluster.node("n1").record.ids and cluster.node("n1").record.step == "settled")
    bar(cluster, is_barred=True)
    begin(cluster, "n4", wait_s=8)
    assert "n4" in cluster.files
    assert (cluster.node("n4").readiness(), get(cluster, KEY, by="n4")) == ((), b"old")
    bar(cluster, is_barred=False)
    cluster.until(lambda: "n4" in cluster.node("n4").record.ids)
    cluster.wait(3)
    assert cluster.node("n4").readiness() == ("removing the state file",)
    cluster.until(lambda: is_in_sync(cluster))
    assert "n4" not in cluster.files
