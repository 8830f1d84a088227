"""A current state file does not age, and no timer gives up the files of a full stop that a slot depends on."""

import pytest

from tests.support.simulation.cluster import ETCD_END_S, ETCD_TICK_S
from tests.support.simulation.forgetting import loss_reports, until_removed, until_settled
from tests.support.simulation.restarts import (
    KEY,
    OTHER,
    read,
    restore_reports,
    saving_cluster,
    start_and_sync,
    stop_all,
    stop_and_save,
    write,
)
from zephyr.protocol.events import EvictionRequested
from zephyr.protocol.model import CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, FlushRequest, ReadRequest
from zephyr.store.flush_marks import FlushMarks

GRACE_S = 3.0
SHORT_TIMERS = {"restart_grace": GRACE_S, "lease_ttl": 3.0, "evict_after": 1.0}


def stay_down_for_two_hours(cluster):
    cluster.wait(7200)
    cluster.tick_etcd(ETCD_TICK_S, cluster.now_s + ETCD_END_S)


@pytest.mark.parametrize("version", [CLUSTER_VERSION_MIN, CLUSTER_VERSION_MAX])
def test_all_keys_but_the_flushed_ones_survive_a_full_stop_of_two_hours(version, monkeypatch):
    cluster = saving_cluster(version_max=version)
    monkeypatch.setattr(FlushMarks, "sweep", lambda *_: None)  # In a large store, the sweep outlasts the stop.
    assert cluster.ask("n1", FlushRequest(KEY, write(cluster, b"stamp", None).version, 10.0)).failure is None
    stop_all(cluster)
    monkeypatch.undo()
    stay_down_for_two_hours(cluster)
    cluster.version_max = CLUSTER_VERSION_MAX
    start_and_sync(cluster, *cluster.hosts)
    assert cluster.node("n1").swim.identity.version == version
    assert (read(cluster, KEY), read(cluster, OTHER)) == (None, b"old")
    assert loss_reports(cluster) == ()


def test_a_file_that_is_not_current_ages():
    cluster = saving_cluster(**SHORT_TIMERS, tombstone_grace=2.0)
    stop_and_save(cluster, "n3")
    until_removed(cluster, "n3")
    start_and_sync(cluster, "n3")
    [report] = restore_reports(cluster)
    assert "--tombstone-grace" in report


def with_one_of_three_back():
    cluster = saving_cluster(**SHORT_TIMERS)
    stop_all(cluster)
    cluster.start("n1")
    cluster.wait(4 * GRACE_S)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")
    assert cluster.ask("n1", ReadRequest(KEY)).failure is not None
    return cluster


def test_the_grace_time_removes_a_member_only_once_each_slot_has_enough_owners_back():
    cluster = with_one_of_three_back()
    cluster.start("n2")
    until_removed(cluster, "n3")
    assert (read(cluster, KEY), loss_reports(cluster)) == (b"old", ())


def test_after_an_eviction_the_only_file_of_a_full_stop_decides_alone():
    cluster = with_one_of_three_back()
    for node_id in ("n2", "n3"):
        cluster.order("n1", EvictionRequested(node_id))
    until_settled(cluster, "n1")
    assert read(cluster, KEY) == b"old"
    assert [(report.nodes, report.lost) for report in loss_reports(cluster)] == [(("n2", "n3"), 0)]


def test_new_ids_take_over_from_a_full_stop_after_the_grace_time():
    cluster = saving_cluster(**SHORT_TIMERS)
    stop_all(cluster)
    cluster.start_nodes("n4", "n5")
    until_settled(cluster, "n4", "n5")
    write(cluster, KEY, b"new", "n4")
    assert cluster.ask("n4", ReadRequest(OTHER)).record is None
    assert [bool(report.lost) for report in loss_reports(cluster, "n4")] == [True]
