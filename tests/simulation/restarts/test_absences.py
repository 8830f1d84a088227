"""Members with a state folder keep their places while they restart: alone, or all together.

These tests are about membership. Their files have a header and no entries.
"""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS, gossip_seeds
from tests.support.simulation.membership import ask_slowly, empty_cluster, logged, ring_of_all, values, write_all
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.events import EvictionRequested, Started, StateFound, StateRoomChanged, StateSaved, StopRequested
from zephyr.protocol.model import Failure, WriteRequest
from zephyr.ring.absence import UNRECORDED
from zephyr.ring.slots import key_slot

THREE = IDS[:3]
DELAY_S = 2.0
GRACE_S = 20.0


class HeaderDisks(Simulation):
    """A world whose disks keep the header of each state file."""

    def __init__(self, seed, *, settings):
        super().__init__(seed, settings=settings)
        self.headers = {}
        self.own_settings = {}
        self.save_s = 0.1
        self.places = ()
        """The places of the first complete ring."""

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


def saving_headers(ids=THREE, own_settings=(), **options):
    """Return nodes with state folders, and some keys."""
    times = {"shutdown_delay": DELAY_S, "drain_timeout": 20.0, "restart_grace": GRACE_S}
    seeds = {} if options.get("etcd", True) else {"join": gossip_seeds(len(ids))}
    cluster = empty_cluster(kind=HeaderDisks, **{"state_dir": "state", **times, **seeds, **options})
    cluster.poll_s = 0.05
    cluster.wait_max_s = 15
    cluster.own_settings = dict(own_settings)
    cluster.start_nodes(*ids)
    cluster.until(lambda: ready(cluster) == list(ids) and ring_of_all(cluster) == list(ids))
    write_all(cluster, b"old")
    cluster.places = cluster.node(ids[0]).record.places
    return cluster


def etcd_fails(cluster):
    cluster.switch_etcd(is_up=False)


def signal(cluster, *node_ids):
    for node_id in node_ids:
        cluster.leave(node_id)


def exits(cluster, *node_ids):
    """Wait until these nodes have exited, and return their reasons."""
    cluster.until(lambda: all(cluster.nodes[item].stopped for item in node_ids), 25)
    reasons = {cluster.nodes[item].stopped for item in node_ids}
    for node_id in node_ids:
        cluster.crash(node_id)
    return reasons


def stop(cluster, *node_ids):
    signal(cluster, *node_ids)
    return exits(cluster, *node_ids)


def request_stop(cluster, by="n1", *, hold=False):
    assert not cluster.node(by).stop_refusal_reason()
    cluster.order(by, StopRequested(hold))


def ready(cluster):
    return sorted(item for item in cluster.nodes if not cluster.node(item).readiness())


def restarting(cluster, observer="n1"):
    return [row.member.id for row in cluster.node(observer).view.members if row.is_restarting]


def outlooks(cluster):
    return {cluster.node(item).warm_restart.validity.kind for item in cluster.nodes}


def settles(cluster, ids, within_s=15.0):
    def is_settled():
        records = [cluster.node(item).record for item in ids]
        is_calm = all(item and item.step == "settled" and not item.absence for item in records)
        return is_calm and all(list(item.ids) == ids for item in records) and set(ids) <= set(ready(cluster))

    cluster.until(is_settled, within_s)


def kept_places(cluster):
    return all(cluster.node(item).record.places == cluster.places for item in cluster.nodes)


def wipe_etcd(cluster):
    cluster.etcd.wipe()


RESTART, LEAVE = {"stopped for a restart"}, {"left the cluster"}
ONE_MACHINE = {"n4": {"machine": "m"}, "n5": {"machine": "m"}}


# --- one machine ----------------------------------------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.parametrize("etcd", [("etcd:2379",), ()])
def test_a_node_keeps_its_place_and_nobody_calls_it_dead(etcd):
    cluster = saving_headers(etcd=etcd)
    assert stop(cluster, "n3") == RESTART
    cluster.wait(12)
    assert restarting(cluster) == ["n3"]
    assert ready(cluster) == ["n1", "n2"]
    write_all(cluster, b"new")
    cluster.start("n3")
    settles(cluster, THREE, 5)
    assert cluster.node("n3").warm_restart.validity.kind == "single"
    assert kept_places(cluster)
    assert values(cluster, "n3") == {b"new"}
    assert not logged(cluster, "member-suspected") + logged(cluster, "member-dead")


@pytest.mark.nightly
def test_a_node_that_saves_only_coordinates_and_exits_afterwards():
    cluster = saving_headers()
    cluster.save_s = 20
    signal(cluster, "n3")
    cluster.until(lambda: cluster.headers)
    node, now = cluster.node("n3"), cluster.instant()
    assert node.coordinator.replica.refusal(key_slot(b"key"), node.view.version, now) is not None
    assert ask_slowly(cluster, "n3", WriteRequest(b"key", b"late")).failure is None
    assert ask_slowly(cluster, "n3", WriteRequest(b"key", b"later", quorum="all")).failure is Failure.UNAVAILABLE
    assert node.store.peek(key_slot(b"key"), b"key", 0) is None
    assert values(cluster, "n3") == {b"old"}
    assert not cluster.nodes["n3"].stopped
    assert exits(cluster, "n3") == RESTART


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.nightly)])
def test_in_a_rollout_each_node_may_stop_as_soon_as_the_last_one_is_ready(seed):
    cluster = saving_headers(seed=seed, shutdown_delay=0.0)
    cluster.copy_s = 0.02
    for node_id in THREE:
        assert stop(cluster, node_id) == RESTART
        cluster.start(node_id)
        cluster.until(lambda: ready(cluster) == THREE)
    assert kept_places(cluster)
    assert values(cluster, "n1") == {b"old"}


@pytest.mark.nightly
def test_a_node_may_return_at_another_address_with_a_clock_that_was_set_back():
    cluster = saving_headers()
    cluster.clock_offsets_ms["n3"] = 20_000
    cluster.restart("n3")
    cluster.clock_offsets_ms.clear()
    cluster.wait(1)
    settles(cluster, THREE)
    assert stop(cluster, "n3") == RESTART
    cluster.start("n3", host="elsewhere")
    cluster.until(lambda: ready(cluster) == ["elsewhere", "n1", "n2"] and not cluster.node("n1").record.absence)
    assert kept_places(cluster)


def test_an_absence_lasts_until_every_member_has_heard_of_the_return():
    cluster = saving_headers(etcd=())
    stop(cluster, "n1")
    cluster.stop("n3")
    cluster.start("n1")
    cluster.wait(1.5)
    assert not restarting(cluster, "n2")
    assert cluster.node("n1").record.absence
    cluster.resume("n3")
    settles(cluster, THREE)
    assert kept_places(cluster)


def test_a_node_that_stays_away_is_removed_after_the_grace_time_and_a_newcomer_waits_for_that():
    cluster = saving_headers()
    stop(cluster, "n3")
    cluster.start("n4")
    cluster.wait(GRACE_S - 3)
    assert ring_of_all(cluster) == THREE
    settles(cluster, ["n1", "n2", "n4"], 6)
    assert values(cluster, "n4") == {b"old"}


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("cause", "staying"),
    [
        (lambda cluster: cluster.crash("n3"), ["n1", "n2"]),
        (lambda cluster: cluster.drain("n3", by="n1"), ["n1", "n2"]),
        (lambda cluster: cluster.drain("n4", by="n1"), THREE),
        (lambda cluster: cluster.order("n1", EvictionRequested("n4")), THREE),
    ],
    ids=["death", "drain of another", "drain", "eviction"],
)
def test_any_other_departure_ends_the_absence_at_once(cause, staying):
    cluster = saving_headers(IDS[:4])
    stop(cluster, "n4")
    cause(cluster)
    cluster.until(lambda: "n4" not in cluster.node("n1").record.ids, 1.5)
    settles(cluster, staying)
    assert values(cluster, "n1") == {b"old"}


@pytest.mark.nightly
@pytest.mark.parametrize(
    "pause_s", [0, 5, *(pytest.param(item, marks=pytest.mark.nightly) for item in (1, DELAY_S + 0.01))]
)
def test_a_scale_down_from_five_to_three_loses_no_key(pause_s):
    cluster = saving_headers(IDS)
    keys = [b"key-%d" % number for number in range(60)]
    write_all(cluster, b"new", keys)
    signal(cluster, "n5")
    cluster.wait(pause_s)
    signal(cluster, "n4")
    exits(cluster, "n4", "n5")
    settles(cluster, THREE, GRACE_S + 2)  # The second one may keep its place if the first has finished by then.
    assert values(cluster, "n1", keys) == {b"new"}
    assert all(cluster.node(item).store.peek(key_slot(key), key, 0) for item in THREE for key in keys)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"replicas": 2}, "would lack a quorum"),
        ({"write_quorum": "all"}, "would lack a quorum"),
    ],
)
def test_a_node_that_cannot_be_spared_hands_off(changes, reason):
    cluster = saving_headers(**changes)
    assert stop(cluster, "n3") == LEAVE
    assert logged(cluster, reason) == 1
    assert not cluster.headers
    settles(cluster, ["n1", "n2"], 1)
    assert values(cluster, "n1") == {b"old"}


@pytest.mark.nightly
def test_a_node_waits_for_one_that_still_copies_and_then_hands_off():
    cluster = saving_headers()
    cluster.copy_s = 1.5
    cluster.restart("n2")
    signal(cluster, "n3")
    cluster.until(lambda: logged(cluster, "handing-off"))
    assert logged(cluster, "n2 is copying data") == 1


@pytest.mark.nightly
def test_a_drained_node_leaves_for_good():
    cluster = saving_headers(IDS[:4])
    cluster.drain("n4", by="n1")
    settles(cluster, THREE)
    assert stop(cluster, "n4") == LEAVE
    assert not cluster.headers


@pytest.mark.nightly
def test_processes_of_one_machine_hand_off_if_they_share_slots():
    cluster = saving_headers(IDS, own_settings=ONE_MACHINE)
    assert stop(cluster, "n4", "n5") == LEAVE
    assert logged(cluster, "would lack a quorum")


@pytest.mark.nightly
def test_processes_of_one_machine_go_together_and_are_ready_together():
    zones = {item: {"zone": item} for item in THREE} | {item: {"machine": "m", "zone": "m"} for item in ONE_MACHINE}
    cluster = saving_headers(IDS, own_settings=zones)
    assert stop(cluster, "n4", "n5") == RESTART
    assert restarting(cluster) == ["n4", "n5"]
    cluster.start("n4")
    cluster.wait(3)
    assert cluster.node("n4").readiness() == ("waiting for the restart of n5",)
    cluster.start("n5")
    settles(cluster, IDS, 3)
    assert kept_places(cluster)


def test_without_etcd_at_the_signal_a_node_saves_and_the_ring_stands():
    cluster = saving_headers()
    cluster.switch_etcd(is_up=False)
    assert stop(cluster, "n3") == LEAVE
    assert cluster.headers["n3"].stop == ""
    cluster.start("n3")
    settles(cluster, THREE)
    assert cluster.node("n3").warm_restart.validity.stop == UNRECORDED
    assert kept_places(cluster)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", [etcd_fails, wipe_etcd])
def test_a_node_returns_although_etcd_has_failed_meanwhile(fault):
    cluster = saving_headers()
    stop(cluster, "n3")
    fault(cluster)
    cluster.wait(12)
    cluster.start("n3")
    cluster.until(lambda: ready(cluster) == THREE and not restarting(cluster))
    assert values(cluster, "n3") == {b"old"}
    cluster.switch_etcd(is_up=True)
    settles(cluster, THREE)
    assert kept_places(cluster)


# --- all members ----------------------------------------------------------------------------------------


def start_in_order(cluster, ids, pause_s=0.0):
    for node_id in ids:
        cluster.start(node_id)
        cluster.until(lambda: node_id in ready(cluster), 6)  # noqa: B023
        cluster.wait(pause_s)


@pytest.mark.parametrize("ids", [IDS[:1], IDS[:2], THREE, pytest.param(IDS, marks=pytest.mark.nightly)], ids=len)
@pytest.mark.parametrize("etcd", [("etcd:2379",), ()], ids=["etcd", "none"])
def test_signals_within_the_delay_make_a_full_stop_and_ordered_starts_end_it(ids, etcd):
    cluster = saving_headers(ids, etcd=etcd)
    for node_id in ids:
        signal(cluster, node_id)
        cluster.wait(DELAY_S / len(ids))
    assert exits(cluster, *ids) == RESTART
    assert len({(header.stop, header.cluster_id) for header in cluster.headers.values()}) == 1
    cluster.wait(3 * GRACE_S)
    start_in_order(cluster, ids, 0.6 * GRACE_S)
    settles(cluster, ids)
    assert outlooks(cluster) == {"full"}
    assert kept_places(cluster)
    assert not logged(cluster, "member-dead")


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in (2, 3))])
def test_the_owners_of_a_busy_key_stop_with_the_same_version(seed):
    cluster = saving_headers(seed=seed, shutdown_delay=0.0)
    stores = [cluster.node(item).store for item in THREE]
    signal(cluster, *THREE)
    cluster.wait(0.28)
    for number in range(150):
        cluster.submit(THREE[number % 3], WriteRequest(b"busy", b"%d" % number))
        cluster.wait(0.0005)
    exits(cluster, *THREE)
    held = {store.peek(key_slot(b"busy"), b"busy", 0) for store in stores}
    assert len(held) == 1
    assert None not in held


@pytest.mark.nightly
@pytest.mark.parametrize("is_wiped", [False, True])
def test_a_full_stop_needs_etcd_neither_at_the_signal_nor_its_data_at_the_start(is_wiped):
    cluster = saving_headers()
    cluster_id = cluster.node("n1").record.cluster_id
    cluster.switch_etcd(is_up=False)
    assert stop(cluster, *THREE) == RESTART
    cluster.switch_etcd(is_up=True)
    cluster.wait(15)
    if is_wiped:
        wipe_etcd(cluster)
    start_in_order(cluster, THREE, 12)
    settles(cluster, THREE)
    assert outlooks(cluster) == {"full"}
    assert cluster.node("n1").record.cluster_id == cluster_id
    assert kept_places(cluster)


def test_a_file_does_not_take_over_another_cluster():
    cluster = saving_headers()
    stop(cluster, *THREE)
    wipe_etcd(cluster)
    cluster.start("n4")
    settles(cluster, ["n4"])
    cluster.start("n1")
    settles(cluster, ["n1", "n4"])
    assert "from cluster id" in cluster.node("n1").warm_restart.validity.reason


@pytest.mark.nightly
def test_a_node_that_never_returns_holds_the_others_up_for_the_grace_time():
    cluster = saving_headers()
    stop(cluster, *THREE)
    start_in_order(cluster, ["n1", "n2"])
    cluster.wait(GRACE_S - 2)
    assert restarting(cluster) == ["n3"]
    settles(cluster, ["n1", "n2"], 6)
    cluster.start("n3")
    settles(cluster, THREE)
    assert cluster.node("n3").warm_restart.validity.kind == "single"


@pytest.mark.nightly
def test_a_crash_during_the_starts_does_not_end_a_full_stop():
    cluster = saving_headers()
    stop(cluster, *THREE)
    start_in_order(cluster, ["n1", "n2"], 2)
    cluster.crash("n1")
    cluster.wait(12)
    cluster.start_nodes("n1", "n3")
    settles(cluster, THREE)
    assert cluster.node("n3").warm_restart.validity.kind == "full"
    assert kept_places(cluster)


@pytest.mark.nightly
def test_other_nodes_take_over_only_after_the_grace_time():
    cluster = saving_headers()
    stop(cluster, *THREE)
    cluster.start("n4")
    cluster.wait(GRACE_S - 2)
    assert ring_of_all(cluster) == THREE
    settles(cluster, ["n4"], 5)


@pytest.mark.nightly
@pytest.mark.parametrize("goes", [stop, lambda cluster, node_id: cluster.crash(node_id)])
def test_a_full_stop_includes_a_member_that_has_gone_before(goes):
    cluster = saving_headers(evict_after=10.0)
    goes(cluster, "n3")
    assert stop(cluster, "n1", "n2") == RESTART
    start_in_order(cluster, THREE)
    settles(cluster, THREE)
    assert [cluster.node(item).warm_restart.validity.kind == "full" for item in THREE] == [True, True, False]
    assert kept_places(cluster)


def test_a_full_stop_waits_until_a_silent_machine_is_removed():
    cluster = saving_headers(IDS[:4], drain_timeout=35.0)
    cluster.split("n4")
    cluster.cut_etcd("n4")
    assert stop(cluster, *THREE) == RESTART
    assert len({header.stop for header in cluster.headers.values()}) == 1


@pytest.mark.nightly
def test_a_node_that_is_cut_off_does_not_stop_the_others():
    cluster = saving_headers()
    cluster.split("n3")
    cluster.wait(5)
    stop(cluster, "n3")
    settles(cluster, ["n1", "n2"])


def test_an_operator_stops_all_members():
    cluster = saving_headers()
    request_stop(cluster)
    assert exits(cluster, *THREE) == RESTART
    assert sorted(cluster.headers) == THREE


@pytest.mark.nightly
def test_members_that_hold_may_be_replaced_one_by_one_however_long_it_takes():
    cluster = saving_headers()
    request_stop(cluster, hold=True)
    cluster.wait(2)
    assert sorted(cluster.headers) == THREE
    assert ready(cluster) == THREE
    for node_id in THREE:
        assert stop(cluster, node_id) == RESTART
        start_in_order(cluster, [node_id], GRACE_S + 2)
    settles(cluster, THREE)
    assert outlooks(cluster) == {"full"}
    assert kept_places(cluster)


def test_an_operator_cannot_stop_members_that_would_lose_their_data():
    cluster = saving_headers(own_settings={"n2": {"state_dir": ""}})
    assert cluster.node("n1").stop_refusal_reason() == "without --state-dir, the data of n2 would be lost"
    cluster.order("n1", StopRequested())
    cluster.wait(6)
    assert ready(cluster) == THREE


# --- a state folder without room ------------------------------------------------------------------------


def test_a_node_whose_file_would_not_fit_hands_off_while_others_stay():
    cluster = saving_headers()
    cluster.order("n3", StateRoomChanged("its disk is full"))
    assert stop(cluster, "n3") == LEAVE
    assert not cluster.headers
    assert cluster.node("n1").record.ids == ("n1", "n2")
    assert logged(cluster, "cannot keep its place: its disk is full")


def test_a_node_keeps_its_place_again_once_its_file_would_fit():
    cluster = saving_headers()
    cluster.order("n3", StateRoomChanged("its disk is full"))
    cluster.order("n3", StateRoomChanged(""))
    assert stop(cluster, "n3") == RESTART


@pytest.mark.parametrize("gap_s", [0.0, DELAY_S + 0.2], ids=["together", "during its handoff"])
def test_a_node_whose_file_would_not_fit_saves_what_it_can_if_nobody_stays(gap_s):
    cluster = saving_headers()
    cluster.copy_s = 1.0
    cluster.order("n3", StateRoomChanged("its disk is full"))
    signal(cluster, "n3")
    cluster.wait(gap_s)
    signal(cluster, "n1", "n2")
    assert exits(cluster, *THREE) == RESTART
    assert sorted(cluster.headers) == THREE
