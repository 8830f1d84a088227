"""Members with a state folder keep their places while they restart: alone, or all together.

These tests are about membership. Their files have a header and no entries.
"""

from dataclasses import replace

import pytest

from tests.support.simulation.simulated_cluster import IDS, Cluster, values
from zephyr.chaos.sim.simulator import Simulation
from zephyr.protocol.events import Started, StateFound, StateSaved, StopRequested
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Failure, WriteRequest
from zephyr.ring.absence import UNRECORDED
from zephyr.ring.slots import key_slot

THREE = IDS[:3]
DELAY_S = 2.0
GRACE_S = 20.0
thorough = pytest.mark.thorough


class Headers(Simulation):
    """A world whose disks keep the header of each state file."""

    def __init__(self, seed, *, settings):
        super().__init__(seed, settings=settings)
        self.headers = {}
        self.own_settings = {}
        self.save_s = 0.1

    def settings_of(self, node_id):
        return replace(super().settings_of(node_id), **self.own_settings.get(node_id, {}))

    def _save(self, simulated, effect):
        assert effect.departure.node_id not in self.headers
        self.headers[effect.departure.node_id] = effect.departure
        self.at(self.now_s + self.save_s, lambda: self._handle(simulated, StateSaved()))

    def _handle(self, simulated, event):
        super()._handle(simulated, event)
        if isinstance(event, Started) and simulated.node.settings.id in self.headers:
            super()._handle(simulated, StateFound(self.headers.pop(simulated.node.settings.id)))


class Saving(Cluster):
    """Nodes with state folders, and some keys."""

    def __init__(self, ids=THREE, seed=1, own_settings=(), version_max=CLUSTER_VERSION_MAX, **changes):
        times = {"shutdown_delay": DELAY_S, "drain_timeout": 20.0, "restart_grace": GRACE_S}
        super().__init__(seed, **{"state_dir": "state", **times, **changes})
        self.simulation = Headers(seed, settings=self.simulation.settings)
        self.simulation.tick_etcd(0.5, 600)
        self.simulation.own_settings, self.simulation.version_max = dict(own_settings), version_max
        self.headers = self.simulation.headers
        self.start(*ids)
        self.until(lambda: self.ready() == list(ids) and self.ring_of_all() == list(ids))
        self.write_all(b"old")
        self.places = self.node(ids[0]).record.places

    def until(self, condition, within_s=15.0):
        for _ in range(round(within_s / 0.05)):
            if condition():
                return
            self.wait(0.05)
        raise AssertionError("\n".join(self.simulation.log[-40:]))

    def start(self, *node_ids):
        for node_id in node_ids:
            self.simulation.start(node_id)

    def signal(self, *node_ids):
        for node_id in node_ids:
            self.simulation.leave(node_id)

    def exits(self, *node_ids):
        """Wait until these nodes have exited, and return their reasons."""
        self.until(lambda: all(self.simulation.nodes[item].stopped for item in node_ids), 25)
        reasons = {self.simulation.nodes[item].stopped for item in node_ids}
        for node_id in node_ids:
            self.simulation.crash(node_id)
        return reasons

    def stop(self, *node_ids):
        self.signal(*node_ids)
        return self.exits(*node_ids)

    def request_stop(self, by="n1", *, hold=False):
        assert not self.node(by).stop_objection()
        self.simulation._handle(self.simulation.nodes[by], StopRequested(hold))

    def ready(self):
        return sorted(item for item in self.simulation.nodes if not self.node(item).readiness())

    def restarting(self, observer="n1"):
        return [row.member.id for row in self.node(observer).view.members if row.is_restarting]

    def outlooks(self):
        return {self.node(item).warm_restart.validity.kind for item in self.simulation.nodes}

    def settles(self, ids, within_s=15.0):
        def is_settled():
            records = [self.node(item).record for item in ids]
            is_calm = all(item and item.step == "settled" and not item.absence for item in records)
            return is_calm and all(list(item.ids) == ids for item in records) and set(ids) <= set(self.ready())

        self.until(is_settled, within_s)

    def kept_places(self):
        return all(self.node(item).record.places == self.places for item in self.simulation.nodes)

    def wipe_etcd(self):
        self.simulation.etcd.wipe()


RESTART, LEAVE = {"stopped for a restart"}, {"left the cluster"}
ONE_MACHINE = {"n4": {"machine": "m"}, "n5": {"machine": "m"}}


# --- one machine ----------------------------------------------------------------------------------------


@thorough
@pytest.mark.parametrize("etcd", [("etcd:2379",), ()])
def test_a_node_keeps_its_place_and_nobody_calls_it_dead(etcd):
    cluster = Saving(etcd=etcd)
    assert cluster.stop("n3") == RESTART
    cluster.wait(12)
    assert cluster.restarting() == ["n3"]
    assert cluster.ready() == ["n1", "n2"]
    cluster.write_all(b"new")
    cluster.start("n3")
    cluster.settles(THREE, 5)
    assert cluster.node("n3").warm_restart.validity.kind == "single"
    assert cluster.kept_places()
    assert values(cluster, "n3") == {b"new"}
    assert not cluster.log("member-suspected") + cluster.log("member-dead")


@thorough
def test_a_node_that_saves_only_coordinates_and_exits_afterwards():
    cluster = Saving()
    cluster.simulation.save_s = 20
    cluster.signal("n3")
    cluster.until(lambda: cluster.headers)
    node, now = cluster.node("n3"), cluster.simulation.instant()
    assert node.coordinator.replica.refusal(key_slot(b"key"), node.view.version, now) is not None
    assert cluster.ask("n3", WriteRequest(b"key", b"late")).failure is None
    assert cluster.ask("n3", WriteRequest(b"key", b"later", quorum="all")).failure is Failure.UNAVAILABLE
    assert node.store.peek(key_slot(b"key"), b"key", 0) is None
    assert values(cluster, "n3") == {b"old"}
    assert not cluster.simulation.nodes["n3"].stopped
    assert cluster.exits("n3") == RESTART


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=thorough)])
def test_in_a_rollout_each_node_may_stop_as_soon_as_the_last_one_is_ready(seed):
    cluster = Saving(seed=seed, shutdown_delay=0.0)
    cluster.simulation.copy_s = 0.02
    for node_id in THREE:
        assert cluster.stop(node_id) == RESTART
        cluster.start(node_id)
        cluster.until(lambda: cluster.ready() == THREE)
    assert cluster.kept_places()
    assert values(cluster, "n1") == {b"old"}


@thorough
def test_a_node_may_return_at_another_address_with_a_clock_that_was_set_back():
    cluster = Saving()
    cluster.simulation.clock_offsets_ms["n3"] = 20_000
    cluster.restart("n3")
    cluster.simulation.clock_offsets_ms.clear()
    cluster.wait(1)
    cluster.settles(THREE)
    assert cluster.stop("n3") == RESTART
    cluster.simulation.start("n3", host="elsewhere")
    cluster.until(lambda: cluster.ready() == ["elsewhere", "n1", "n2"] and not cluster.node("n1").record.absence)
    assert cluster.kept_places()


@pytest.mark.slow
def test_an_absence_lasts_until_every_member_has_heard_of_the_return():
    cluster = Saving(etcd=())
    cluster.stop("n1")
    cluster.simulation.stop("n3")
    cluster.start("n1")
    cluster.wait(1.5)
    assert not cluster.restarting("n2")
    assert cluster.node("n1").record.absence
    cluster.simulation.resume("n3")
    cluster.settles(THREE)
    assert cluster.kept_places()


@pytest.mark.thorough
def test_a_node_that_stays_away_is_removed_after_the_grace_time_and_a_newcomer_waits_for_that():
    cluster = Saving()
    cluster.stop("n3")
    cluster.start("n4")
    cluster.wait(GRACE_S - 3)
    assert cluster.ring_of_all() == THREE
    cluster.settles(["n1", "n2", "n4"], 6)
    assert values(cluster, "n4") == {b"old"}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("cause", "staying"),
    [
        (lambda cluster: cluster.simulation.crash("n3"), ["n1", "n2"]),
        (lambda cluster: cluster.drain("n3"), ["n1", "n2"]),
        (lambda cluster: cluster.drain("n4"), THREE),
        (lambda cluster: cluster.evict("n4"), THREE),
    ],
    ids=["death", "drain of another", "drain", "eviction"],
)
def test_any_other_departure_ends_the_absence_at_once(cause, staying):
    cluster = Saving(IDS[:4])
    cluster.stop("n4")
    cause(cluster)
    cluster.until(lambda: "n4" not in cluster.node("n1").record.ids, 1.5)
    cluster.settles(staying)
    assert values(cluster, "n1") == {b"old"}


@pytest.mark.thorough
@pytest.mark.parametrize("pause_s", [0, 5, *(pytest.param(item, marks=thorough) for item in (1, DELAY_S + 0.01))])
def test_a_scale_down_from_five_to_three_loses_no_key(pause_s):
    cluster = Saving(IDS)
    cluster.keys = [b"key-%d" % number for number in range(60)]
    cluster.write_all(b"new")
    cluster.signal("n5")
    cluster.wait(pause_s)
    cluster.signal("n4")
    cluster.exits("n4", "n5")
    cluster.settles(THREE, GRACE_S + 2)  # The second one may keep its place if the first has finished by then.
    assert values(cluster, "n1") == {b"new"}
    assert all(cluster.node(item).store.peek(key_slot(key), key, 0) for item in THREE for key in cluster.keys)


@thorough
@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"replicas": 2}, "would lack a quorum"),
        ({"write_quorum": "all"}, "would lack a quorum"),
        ({"version_max": 2}, "needs cluster version 3"),
    ],
)
def test_a_node_that_cannot_be_spared_hands_off(changes, reason):
    cluster = Saving(**changes)
    assert cluster.stop("n3") == LEAVE
    assert cluster.log(reason) == 1
    assert not cluster.headers
    cluster.settles(["n1", "n2"], 1)
    assert values(cluster, "n1") == {b"old"}


@thorough
def test_a_node_waits_for_one_that_still_copies_and_then_hands_off():
    cluster = Saving()
    cluster.simulation.copy_s = 1.5
    cluster.restart("n2")
    cluster.signal("n3")
    cluster.until(lambda: cluster.log("handing-off"))
    assert cluster.log("n2 is copying data") == 1


@thorough
def test_a_drained_node_leaves_for_good():
    cluster = Saving(IDS[:4])
    cluster.drain("n4")
    cluster.settles(THREE)
    assert cluster.stop("n4") == LEAVE
    assert not cluster.headers


@thorough
def test_processes_of_one_machine_hand_off_if_they_share_slots():
    cluster = Saving(IDS, own_settings=ONE_MACHINE)
    assert cluster.stop("n4", "n5") == LEAVE
    assert cluster.log("would lack a quorum")


@pytest.mark.thorough
def test_processes_of_one_machine_go_together_and_are_ready_together():
    zones = {item: {"zone": item} for item in THREE} | {item: {"machine": "m", "zone": "m"} for item in ONE_MACHINE}
    cluster = Saving(IDS, own_settings=zones)
    assert cluster.stop("n4", "n5") == RESTART
    assert cluster.restarting() == ["n4", "n5"]
    cluster.start("n4")
    cluster.wait(3)
    assert cluster.node("n4").readiness() == ("waiting for the restart of n5",)
    cluster.start("n5")
    cluster.settles(IDS, 3)
    assert cluster.kept_places()


@pytest.mark.slow
def test_without_etcd_at_the_signal_a_node_saves_and_the_ring_stands():
    cluster = Saving()
    cluster.etcd_fails()
    assert cluster.stop("n3") == LEAVE
    assert cluster.headers["n3"].stop == ""
    cluster.start("n3")
    cluster.settles(THREE)
    assert cluster.node("n3").warm_restart.validity.stop == UNRECORDED
    assert cluster.kept_places()


@pytest.mark.parametrize("fault", [Saving.etcd_fails, Saving.wipe_etcd])
@thorough
def test_a_node_returns_although_etcd_has_failed_meanwhile(fault):
    cluster = Saving()
    cluster.stop("n3")
    fault(cluster)
    cluster.wait(12)
    cluster.start("n3")
    cluster.until(lambda: cluster.ready() == THREE and not cluster.restarting())
    assert values(cluster, "n3") == {b"old"}
    cluster.etcd_returns()
    cluster.settles(THREE)
    assert cluster.kept_places()


# --- all members ----------------------------------------------------------------------------------------


def start_in_order(cluster, ids, pause_s=0.0):
    for node_id in ids:
        cluster.start(node_id)
        cluster.until(lambda: node_id in cluster.ready(), 6)  # noqa: B023
        cluster.wait(pause_s)


@pytest.mark.slow
@pytest.mark.parametrize("ids", [IDS[:1], IDS[:2], THREE, pytest.param(IDS, marks=thorough)], ids=len)
@pytest.mark.parametrize("etcd", [("etcd:2379",), ()], ids=["etcd", "none"])
def test_signals_within_the_delay_make_a_full_stop_and_ordered_starts_end_it(ids, etcd):
    cluster = Saving(ids, etcd=etcd)
    for node_id in ids:
        cluster.signal(node_id)
        cluster.wait(DELAY_S / len(ids))
    assert cluster.exits(*ids) == RESTART
    assert len({(header.stop, header.cluster_id) for header in cluster.headers.values()}) == 1
    cluster.wait(3 * GRACE_S)
    start_in_order(cluster, ids, 0.6 * GRACE_S)
    cluster.settles(ids)
    assert cluster.outlooks() == {"full"}
    assert cluster.kept_places()
    assert not cluster.log("member-dead")


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=thorough) for seed in (2, 3))])
def test_the_owners_of_a_busy_key_stop_with_the_same_version(seed):
    cluster = Saving(seed=seed, shutdown_delay=0.0)
    stores = [cluster.node(item).store for item in THREE]
    cluster.signal(*THREE)
    cluster.wait(0.28)
    for number in range(150):
        cluster.simulation.submit(THREE[number % 3], WriteRequest(b"busy", b"%d" % number))
        cluster.wait(0.0005)
    cluster.exits(*THREE)
    held = {store.peek(key_slot(b"busy"), b"busy", 0) for store in stores}
    assert len(held) == 1
    assert None not in held


@pytest.mark.thorough
@pytest.mark.parametrize("is_wiped", [False, True])
def test_a_full_stop_needs_etcd_neither_at_the_signal_nor_its_data_at_the_start(is_wiped):
    cluster = Saving()
    cluster_id = cluster.node("n1").record.cluster_id
    cluster.etcd_fails()
    assert cluster.stop(*THREE) == RESTART
    cluster.etcd_returns()
    cluster.wait(15)
    if is_wiped:
        cluster.wipe_etcd()
    start_in_order(cluster, THREE, 12)
    cluster.settles(THREE)
    assert cluster.outlooks() == {"full"}
    assert cluster.node("n1").record.cluster_id == cluster_id
    assert cluster.kept_places()


@thorough
def test_a_file_does_not_take_over_another_cluster():
    cluster = Saving()
    cluster.stop(*THREE)
    cluster.wipe_etcd()
    cluster.start("n4")
    cluster.settles(["n4"])
    cluster.start("n1")
    cluster.settles(["n1", "n4"])
    assert "from cluster id" in cluster.node("n1").warm_restart.validity.reason


@pytest.mark.thorough
def test_a_node_that_never_returns_holds_the_others_up_for_the_grace_time():
    cluster = Saving()
    cluster.stop(*THREE)
    start_in_order(cluster, ["n1", "n2"])
    cluster.wait(GRACE_S - 2)
    assert cluster.restarting() == ["n3"]
    cluster.settles(["n1", "n2"], 6)
    cluster.start("n3")
    cluster.settles(THREE)
    assert cluster.node("n3").warm_restart.validity.kind == "single"


@thorough
def test_a_crash_during_the_starts_does_not_end_a_full_stop():
    cluster = Saving()
    cluster.stop(*THREE)
    start_in_order(cluster, ["n1", "n2"], 2)
    cluster.simulation.crash("n1")
    cluster.wait(12)
    cluster.start("n1", "n3")
    cluster.settles(THREE)
    assert cluster.node("n3").warm_restart.validity.kind == "full"
    assert cluster.kept_places()


@thorough
def test_other_nodes_take_over_only_after_the_grace_time():
    cluster = Saving()
    cluster.stop(*THREE)
    cluster.start("n4")
    cluster.wait(GRACE_S - 2)
    assert cluster.ring_of_all() == THREE
    cluster.settles(["n4"], 5)


@pytest.mark.parametrize("goes", [Saving.stop, lambda cluster, node_id: cluster.simulation.crash(node_id)])
@thorough
def test_a_full_stop_includes_a_member_that_has_gone_before(goes):
    cluster = Saving(evict_after=10.0)
    goes(cluster, "n3")
    assert cluster.stop("n1", "n2") == RESTART
    start_in_order(cluster, THREE)
    cluster.settles(THREE)
    assert [cluster.node(item).warm_restart.validity.kind == "full" for item in THREE] == [True, True, False]
    assert cluster.kept_places()


@thorough
def test_a_full_stop_waits_until_a_silent_machine_is_removed():
    cluster = Saving(IDS[:4], drain_timeout=35.0)
    cluster.split("n4")
    cluster.cut_from_etcd("n4")
    assert cluster.stop(*THREE) == RESTART
    assert len({header.stop for header in cluster.headers.values()}) == 1


@thorough
def test_a_node_that_is_cut_off_does_not_stop_the_others():
    cluster = Saving()
    cluster.split("n3")
    cluster.wait(5)
    cluster.stop("n3")
    cluster.settles(["n1", "n2"])


@pytest.mark.slow
def test_an_operator_stops_all_members():
    cluster = Saving()
    cluster.request_stop()
    assert cluster.exits(*THREE) == RESTART
    assert sorted(cluster.headers) == THREE


@pytest.mark.thorough
def test_members_that_hold_may_be_replaced_one_by_one_however_long_it_takes():
    cluster = Saving()
    cluster.request_stop(hold=True)
    cluster.wait(2)
    assert sorted(cluster.headers) == THREE
    assert cluster.ready() == THREE
    for node_id in THREE:
        assert cluster.stop(node_id) == RESTART
        start_in_order(cluster, [node_id], GRACE_S + 2)
    cluster.settles(THREE)
    assert cluster.outlooks() == {"full"}
    assert cluster.kept_places()


def test_an_operator_cannot_stop_members_that_would_lose_their_data():
    cluster = Saving(own_settings={"n2": {"state_dir": ""}})
    assert cluster.node("n1").stop_objection() == "without --state-dir, the data of n2 would be lost"
    cluster.simulation._handle(cluster.simulation.nodes["n1"], StopRequested())
    cluster.wait(6)
    assert cluster.ready() == THREE
