"""Stopping and starting gracefully loses nothing, at any moment. `zephyr.chaos.operate` plays all orders."""

from itertools import product
from math import inf

import pytest

from tests.support.simulation.restarting_cluster import KEY, OTHER, Restarts
from zephyr.node import shutdown
from zephyr.protocol.events import Departure, DrainRequested, EvictionRequested, StopRequested
from zephyr.protocol.model import Failure, FlushRequest, ReadRequest, ScanCursor, ScanRequest
from zephyr.replication.repair import saved_pages
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value

thorough = pytest.mark.thorough
KEYS = [b"key-%d" % number for number in range(40)]


class Stops(Restarts):
    def __init__(self, count=3, **settings):
        super().__init__(count, **{"drain_timeout": 6.0, **settings})

    def begin(self, *node_ids, wait_s=3):
        """Start nodes, and give them time to do all that they can without the others."""
        for node_id in node_ids:
            self.simulation.start(node_id)
        self.wait(wait_s)

    def get(self, key, by="n1"):
        outcome = self.ask(ReadRequest(key), by)
        return outcome.failure or (outcome.record and record_value(outcome.record))

    def set_etcd(self, *, is_up):
        self.simulation.etcd_up = is_up
        self.simulation.break_watches()
        if is_up:
            self.simulation.etcd.restart(self.simulation.now_s)

    def all_copy(self):
        return all(item.node.record and item.node.record.step == "copy" for item in self.simulation.nodes.values())

    def all_have_exited(self):
        return not any(map(self.simulation.is_running, self.simulation.nodes))

    def fill(self):
        for key in KEYS:
            self.write(key, key)

    def assert_all_return(self):
        for node_id in [*self.simulation.nodes]:
            self.simulation.crash(node_id)
        self.simulation.copy_s = 0
        self.start(*self.ids)
        assert [self.get(key) for key in KEYS] == KEYS


def with_a_doubtful_key(value, **settings):
    """Return a cluster that has stopped, and whose n2 has missed the only write or the deletion of a key."""
    cluster = Stops(**settings)
    if value is not None:
        cluster.write(KEY, None, quorum="all")
        cluster.forget_deletions()
    cluster.write_without(["n2"], value)
    cluster.forget_deletions()
    cluster.stop_all()
    return cluster


# --- an owner stays away --------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("value", [b"new", pytest.param(None, marks=thorough)])
def test_two_of_three_serve_what_their_files_decide_and_name_the_third_for_the_rest(value):
    cluster = with_a_doubtful_key(value)
    cluster.begin("n1", "n2")
    assert (cluster.get(OTHER), cluster.get(b"never written")) == (b"old", None)
    failed = cluster.ask(ReadRequest(KEY))
    assert (failed.failure, "n3 is absent" in failed.detail) == (Failure.UNAVAILABLE, True)
    status = cluster.node("n1" if value else "n2").status(cluster.simulation.instant())
    assert (status.state_file.waiting_values, status.state_file.waiting_for) == (1, ("n3",))
    assert status.repair.pending_slots == 0
    cluster.start("n3")
    assert cluster.read(KEY) == value
    assert not any(cluster.node(node_id).store.memory.restored_bytes for node_id in cluster.ids)


@thorough
def test_a_scan_does_not_pass_over_a_waiting_value():
    cluster = with_a_doubtful_key(b"new")
    cluster.begin("n1", "n2")
    cursor, failure = ScanCursor(0, b""), None
    while cursor is not None and failure is None:
        key = cluster.simulation.submit("n1", ScanRequest(b"", 1000, cursor))
        cluster.wait(0.1)
        cursor, failure = cluster.simulation.surveys[key].cursor, cluster.simulation.surveys[key].failure
    assert failure is Failure.UNAVAILABLE


@thorough
def test_a_waiting_value_is_dropped_when_the_absent_owner_loses_its_place():
    cluster = with_a_doubtful_key(None, restart_grace=8.0)
    cluster.begin("n1", "n2", wait_s=12)
    assert (cluster.get(KEY), cluster.get(OTHER)) == (None, b"old")


def delete(cluster):
    cluster.write(KEY, None)
    cluster.forget_deletions()


def flush(cluster):
    assert cluster.ask(FlushRequest(KEY, cluster.write(b"stamp", None).version, 10.0)).failure is None


def removed_while_waiting(remove):
    cluster = with_a_doubtful_key(b"new")
    cluster.begin("n1", "n2")
    remove(cluster)
    assert cluster.get(KEY) is None
    cluster.stop("n1", "n2")
    cluster.start(*cluster.ids)
    return cluster.read(KEY)


@thorough
@pytest.mark.parametrize("remove", [delete, flush])
def test_a_waiting_value_that_is_removed_is_not_saved_again(remove):
    assert removed_while_waiting(remove) is None


@thorough
def test_it_would_return_if_pages_were_saved_as_they_were_loaded(monkeypatch):
    monkeypatch.setattr(saved_pages.Leftover, "_unrefuted", lambda _self, part: part)
    assert removed_while_waiting(delete) == b"new"


@thorough
def test_an_owner_without_its_file_does_not_stand_in_for_the_absent_one():
    cluster = Stops()
    cluster.write_without(["n2"], b"new")
    cluster.stop_all()
    del cluster.simulation.files["n1"]
    cluster.begin("n1", "n2")
    assert cluster.get(KEY) is Failure.UNAVAILABLE
    cluster.write(b"written meanwhile", b"value")
    cluster.stop("n1", "n2")
    cluster.start(*cluster.ids)
    assert (cluster.read(KEY), cluster.read(b"written meanwhile")) == (b"new", b"value")


@thorough
def test_such_an_owner_keeps_what_is_written_meanwhile_through_any_number_of_restarts():
    cluster = Stops()
    cluster.stop_all()
    del cluster.simulation.files["n1"]
    cluster.begin("n1", "n2")
    cluster.fill()
    for _ in range(2):
        cluster.stop("n1", "n2")
        cluster.begin("n1", "n2")
    cluster.start("n3")
    assert [cluster.get(key) for key in KEYS] == KEYS


def owned_by_the_last_two(cluster):
    return [key for key in KEYS if {"n4", "n5"} <= set(cluster.node("n1").ring.owners(key_slot(key)))]


def without_etcd(count):
    return {"etcd": (), "join": tuple(f"n{number + 1}:79" for number in range(count))}


@thorough
@pytest.mark.parametrize("restarts", [0, 3])
def test_without_etcd_members_that_came_too_late_neither_serve_their_files_nor_turn_the_ring_back(restarts):
    cluster = Stops(5, restart_grace=12.0, **without_etcd(5))
    cluster.fill()
    deleted = owned_by_the_last_two(cluster)
    cluster.stop_all()
    cluster.begin("n1", "n2", "n3", wait_s=18)
    for key in deleted:
        cluster.write(key, None)
    cluster.forget_deletions()
    cluster.stop("n1", "n2", "n3")
    cluster.begin("n4", "n5", wait_s=2)
    for node_id in ["n4", "n5"] * restarts:
        cluster.stop(node_id)
        cluster.begin(node_id, wait_s=2)
    assert cluster.get(deleted[0], "n4") is Failure.UNAVAILABLE
    assert "signal" in cluster.node("n4").stop_objection()
    cluster.start("n1", "n2", "n3")
    assert [cluster.get(key) for key in KEYS] == [None if key in deleted else key for key in KEYS]


@thorough
@pytest.mark.parametrize("is_late", [True, False])
def test_without_etcd_the_only_copy_waits_for_most_members_too(is_late):
    cluster = Stops(replicas=1, restart_grace=6.0, **without_etcd(3))
    cluster.fill()
    own = [key for key in KEYS if cluster.node("n1").ring.owners(key_slot(key)) == ("n3",)]
    cluster.stop_all()
    if is_late:
        cluster.begin("n1", "n2", wait_s=12)
        for key in own:
            cluster.write(key, None)
        cluster.stop("n1", "n2")
    cluster.begin("n3", wait_s=2)
    outcome = cluster.ask(ReadRequest(own[0]), "n3")
    assert (outcome.record, outcome.is_unconfirmed) == (None, True)
    cluster.start("n1", "n2")
    assert [cluster.get(key) for key in KEYS] == [None if is_late and key in own else key for key in KEYS]


@thorough
def test_files_of_unrecorded_stops_do_not_outvote_an_owner_that_stayed_up():
    cluster = Stops(5)
    cluster.fill()
    deleted = owned_by_the_last_two(cluster)
    cluster.set_etcd(is_up=False)
    cluster.stop("n4")
    cluster.stop("n5")
    for node_id, key in product(["n1", "n2", "n3"], deleted):  # As after a deletion with w=1 that is forgotten.
        cluster.node(node_id).store.drop_slot(key_slot(key))
    cluster.begin("n4", "n5", wait_s=5)
    assert {cluster.read(key) for key in deleted} == {None}


# --- a second stop --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "stops", [[("n1", "n2")], pytest.param([("n1",), ("n2",), ("n1", "n2")], marks=thorough)], ids=["both", "in turn"]
)
def test_restarts_while_an_owner_is_away_lose_nothing(stops):
    cluster = with_a_doubtful_key(b"new")
    cluster.begin("n1", "n2")
    cluster.write(OTHER, b"since")
    for node_ids in stops:
        cluster.stop(*node_ids)
        cluster.begin(*node_ids)
    assert cluster.get(OTHER) == b"since"
    cluster.start("n3")
    assert (cluster.read(KEY), cluster.read(OTHER)) == (b"new", b"since")


@thorough
@pytest.mark.parametrize("version", [3, 4])
def test_files_of_release_0_3_outlast_restarts_of_others_and_serve_by_majority(version, monkeypatch):
    monkeypatch.setattr(Stops, "version_max", version)
    cluster = Stops()
    cluster.fill()
    with monkeypatch.context() as release:
        release.setattr(shutdown, "Departure", lambda *fields: Departure(*fields[:-1]))
        cluster.stop_all()
    cluster.begin("n1")
    stop = cluster.node("n1").full_stop.stop
    cluster.stop("n1")
    cluster.begin("n1", "n2")
    assert (cluster.node("n1").full_stop.stop == stop) == (version == 3)
    assert [cluster.get(key) for key in [*KEYS, b"never written"]] == [*KEYS, None]


@thorough
def test_an_operator_stops_those_that_are_back():
    cluster = with_a_doubtful_key(b"new")
    cluster.begin("n1", "n2")
    assert not cluster.node("n1").are_all_stopping
    assert not cluster.node("n1").stop_objection()
    cluster.simulation._handle(cluster.simulation.nodes["n1"], StopRequested())
    cluster.until(lambda: cluster.node("n1").are_all_stopping)
    cluster.stop("n1", "n2")
    cluster.start(*cluster.ids)
    assert cluster.read(KEY) == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("end", [Stops.stop, pytest.param(lambda *_: None, marks=thorough)], ids=["signal", "kill"])
def test_a_node_that_gets_no_ring_leaves_its_file_as_it_is(end):
    cluster = Stops()
    cluster.fill()
    cluster.stop_all()
    files = dict(cluster.simulation.files)
    cluster.set_etcd(is_up=False)
    cluster.begin(*cluster.ids)
    end(cluster, *cluster.ids)
    assert cluster.simulation.files == files
    cluster.set_etcd(is_up=True)
    cluster.assert_all_return()


@thorough
def test_nodes_that_stop_one_by_one_without_etcd_lose_nothing():
    cluster = Stops()
    cluster.fill()
    cluster.set_etcd(is_up=False)
    for node_id in cluster.ids:
        cluster.stop(node_id)
    cluster.set_etcd(is_up=True)
    cluster.assert_all_return()


def with_a_stop_that_etcd_and_n1_have_missed(*, is_n1_recorded, **settings):
    cluster = Stops(**settings)
    cluster.fill()
    cluster.set_etcd(is_up=is_n1_recorded)
    cluster.stop("n1")
    cluster.set_etcd(is_up=False)
    cluster.stop(*cluster.ids[1:])
    cluster.set_etcd(is_up=True)
    cluster.begin("n1", wait_s=25)
    return cluster


@thorough
@pytest.mark.parametrize("is_n1_recorded", [True, False])
def test_machines_that_shut_down_one_by_one_with_etcd_may_start_in_that_order(is_n1_recorded):
    cluster = with_a_stop_that_etcd_and_n1_have_missed(is_n1_recorded=is_n1_recorded)
    cluster.start("n2", "n3")
    assert [cluster.get(key) for key in KEYS] == KEYS


@thorough
@pytest.mark.parametrize("is_evicted", [True, False], ids=["eviction", "grace"])
def test_the_wait_for_members_that_may_have_saved_ends(is_evicted):
    cluster = with_a_stop_that_etcd_and_n1_have_missed(is_n1_recorded=True, restart_grace=300.0 if is_evicted else 30.0)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")
    if is_evicted:
        cluster.simulation._handle(cluster.simulation.nodes["n1"], EvictionRequested("n2"))
    cluster.until(lambda: cluster.node("n1").record.ids == ("n1",))


@thorough
def test_a_drained_node_outwaits_a_full_stop_of_any_length():
    cluster = Stops(4, restart_grace=8.0)
    cluster.fill()
    drain(cluster)
    cluster.until(lambda: cluster.node("n4").is_drained)
    cluster.stop("n1", "n2", "n3")
    cluster.wait(25)
    cluster.begin("n1", "n2", "n3")
    assert [cluster.get(key) for key in KEYS] == KEYS


# --- a stop while the ring changes ----------------------------------------------------------------------


def death(cluster):
    cluster.simulation.crash("n4")


def join(cluster):
    cluster.ids.append("n5")
    cluster.simulation.start("n5")


def drain(cluster):
    cluster.simulation._handle(cluster.simulation.nodes["n1"], DrainRequested("n4", is_drained=True))


def by_signal(cluster):
    for node_id in cluster.simulation.nodes:
        cluster.simulation.leave(node_id)


def by_order(cluster):
    assert not cluster.node("n2").stop_objection()
    cluster.simulation._handle(cluster.simulation.nodes["n2"], StopRequested())


@thorough
@pytest.mark.parametrize("stop", [by_signal, by_order])
@pytest.mark.parametrize("change", [death, join, drain])
def test_a_full_stop_during_a_slow_ring_change_loses_nothing(change, stop):
    cluster = Stops(4)
    cluster.fill()
    cluster.simulation.copy_s = 30.0
    change(cluster)
    cluster.until(cluster.all_copy)
    stop(cluster)
    cluster.until(cluster.all_have_exited)
    cluster.assert_all_return()


@thorough
def test_a_join_begins_again_although_etcd_has_missed_the_stop():
    cluster = Stops(4)
    cluster.fill()
    cluster.simulation.copy_s = 30.0
    join(cluster)
    cluster.until(cluster.all_copy)
    cluster.set_etcd(is_up=False)
    by_signal(cluster)
    cluster.until(cluster.all_have_exited)
    cluster.set_etcd(is_up=True)
    cluster.assert_all_return()
    assert list(cluster.node("n5").record.ids) == cluster.ids


@thorough
def test_a_node_that_still_fetches_saves_what_it_has_acknowledged_itself():
    cluster = Stops()
    cluster.simulation.copy_s = 30.0
    cluster.simulation.crash("n1")
    cluster.simulation.start("n1")
    cluster.until(lambda: cluster.node("n1").ownership.until_s > cluster.simulation.now_s)
    cluster.wait(0.1)
    cluster.write_without(["n3"], b"new", by="n2")
    cluster.stop_all()
    cluster.simulation.copy_s = 0
    cluster.start(*cluster.ids)
    assert cluster.read(KEY) == b"new"


@thorough
def test_without_etcd_a_node_that_was_away_at_the_full_stop_may_start_first():
    cluster = Stops(**without_etcd(3))
    cluster.fill()
    cluster.stop("n1")
    cluster.stop("n2", "n3")
    cluster.begin("n1", wait_s=10)
    assert "its state file names" in cluster.node("n1").readiness()[0]
    cluster.start("n2", "n3")
    assert [cluster.get(key) for key in KEYS] == KEYS


@thorough
def test_a_member_that_is_being_drained_takes_the_data_of_those_that_stop():
    cluster = Stops(drain_timeout=20.0)
    cluster.fill()
    cluster.simulation.copy_s = 30.0
    cluster.simulation._handle(cluster.simulation.nodes["n1"], DrainRequested("n1", is_drained=True))
    cluster.until(cluster.all_copy)
    cluster.write_without(["n1"], None, by="n2")
    for node_id in "n2", "n3":
        cluster.simulation.leave(node_id)
        cluster.node(node_id).hints.poll = lambda *_: []
        cluster.node(node_id).hints.deadline = lambda: inf
    cluster.wait(13)
    cluster.simulation.copy_s, cluster.simulation.tcp_stalled = 0, {}
    cluster.until(lambda: cluster.node("n1").record.ids == ("n1",) and cluster.node("n1").record.step == "settled")
    assert [cluster.get(key) for key in [KEY, *KEYS]] == [None, *KEYS]


@thorough
def test_a_node_does_not_wait_for_a_ring_change_in_the_time_that_it_needs_to_save(monkeypatch):
    monkeypatch.setattr(shutdown, "SAVED_BYTES_PER_S", 1)
    cluster = Stops(4, drain_timeout=55.0)
    cluster.simulation.copy_s = 30.0
    death(cluster)
    cluster.until(cluster.all_copy)
    by_signal(cluster)
    cluster.wait(3)
    assert cluster.all_have_exited()


@thorough
def test_a_node_is_not_ready_while_a_slow_disk_keeps_it_from_serving(monkeypatch):
    monkeypatch.setattr("zephyr.chaos.sim.simulator.SPEND_S", 20.0)
    cluster = Stops()
    cluster.write(KEY, b"new")
    cluster.stop_all()
    cluster.begin(*cluster.ids, wait_s=15)
    assert cluster.get(KEY) == Failure.UNAVAILABLE
    assert {cluster.node(node_id).readiness() for node_id in cluster.ids} == {("removing the state file",)}
    cluster.wait(10)
    assert ({cluster.node(node_id).readiness() for node_id in cluster.ids}, cluster.get(KEY)) == ({()}, b"new")


def drain_n4(cluster, *, is_barred):
    cluster.simulation._handle(cluster.simulation.nodes["n1"], DrainRequested("n4", is_drained=is_barred))


def switch_etcd_off(cluster, *, is_barred):
    cluster.set_etcd(is_up=not is_barred)


@thorough
@pytest.mark.parametrize("bar", [drain_n4, switch_etcd_off])
def test_a_node_that_can_get_no_place_is_ready_with_its_file_on_the_disk(monkeypatch, bar):
    monkeypatch.setattr("zephyr.chaos.sim.simulator.SPEND_S", 6.0)
    cluster = Stops(4, restart_grace=1.0)
    cluster.stop("n4")
    cluster.until(lambda: "n4" not in cluster.node("n1").record.ids and cluster.node("n1").record.step == "settled")
    bar(cluster, is_barred=True)
    cluster.begin("n4", wait_s=8)
    assert "n4" in cluster.simulation.files
    assert (cluster.node("n4").readiness(), cluster.get(KEY, by="n4")) == ((), b"old")
    bar(cluster, is_barred=False)
    cluster.until(lambda: "n4" in cluster.node("n4").record.ids)
    cluster.wait(3)
    assert cluster.node("n4").readiness() == ("removing the state file",)
    cluster.until(cluster.is_in_sync)
    assert "n4" not in cluster.simulation.files
