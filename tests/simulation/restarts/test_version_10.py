"""At cluster version 10, a node that knows that it has been away checks its values. The upgrade keeps every key."""

import pytest

from tests.support.simulation.forgetting import (
    DELETED,
    FOLDERS,
    KEPT,
    delete_and_forget,
    drop_calls,
    forgetful_cluster,
    found,
    held,
    leave_only_at,
    loss_reports,
    read,
    reported,
    sleep_until_removed,
    until_removed,
    until_settled,
    wake,
    write,
)
from tests.support.simulation.restarts import stop_all, stop_and_save
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.replication.repair.hints import HintedHandoff


@pytest.fixture(autouse=True)
def no_hints(monkeypatch):
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)


def old_cluster(nodes=3, **options):
    return forgetful_cluster(nodes, version_max=10, **options)


def sleep_through_deletions(cluster, *sleepers):
    """The sleepers keep their places, because etcd is down."""
    cluster.switch_etcd(is_up=False)
    for node_id in sleepers:
        cluster.stop(node_id)
    end = drop_calls(cluster, lambda _host, call: call.node_id in sleepers)
    cluster.wait(2)
    delete_and_forget(cluster)
    cluster.wait(2)
    end()


# --- a removal or a pause -------------------------------------------------------------------------------


@pytest.mark.nightly(but=["3-3"])
@pytest.mark.parametrize(("nodes", "replicas"), [(3, 3), (5, 3), (4, 2)])
def test_a_key_that_is_deleted_while_a_node_is_removed_stays_deleted(nodes, replicas):
    cluster = old_cluster(nodes, replicas=replicas)
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    wake(cluster, "n1")
    assert found(cluster, DELETED + KEPT) == KEPT
    assert loss_reports(cluster) == ()


def test_so_does_one_that_is_deleted_while_the_node_is_cut_off():
    cluster = old_cluster()
    cluster.split("n1")
    cluster.cut_etcd("n1")
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    cluster.heal()
    until_settled(cluster)
    assert found(cluster, DELETED + KEPT) == KEPT


def test_a_key_that_is_deleted_during_a_long_pause_stays_deleted_even_before_the_check():
    cluster = old_cluster()
    sleep_through_deletions(cluster, "n1")
    end = drop_calls(cluster, lambda _host, call: call.operation == Operation.CHECK_KEYS)
    cluster.resume("n1")
    cluster.wait(0.3)
    assert held(cluster, "n1", DELETED) == DELETED
    assert found(cluster, DELETED + KEPT, quorum=None) == KEPT
    end()
    cluster.until(lambda: not held(cluster, "n1", DELETED))
    cluster.wait(0.1)
    assert found(cluster, DELETED + KEPT) == KEPT


def test_nodes_that_are_paused_together_keep_all_values_and_report_nothing():
    cluster = old_cluster()
    leave_only_at(cluster, KEPT[:1], "n1")
    for node_id in cluster.hosts:
        cluster.pause(node_id, 2.5)
    cluster.wait(2.6)
    assert found(cluster, KEPT) == KEPT
    assert loss_reports(cluster) == ()


def test_a_value_that_too_few_owners_can_refute_stays_and_its_slot_is_reported():
    cluster = old_cluster()
    leave_only_at(cluster, KEPT[:1], "n1")
    cluster.switch_etcd(is_up=False)
    for node_id in ("n1", "n2"):
        cluster.pause(node_id, 2.5)
    cluster.wait(3.5)
    assert found(cluster, KEPT) == KEPT
    assert reported(cluster, KEPT) == KEPT[:1]


# --- state files ----------------------------------------------------------------------------------------


def test_a_rolling_restart_keeps_all_keys_but_those_that_are_deleted_meanwhile():
    cluster = old_cluster(**FOLDERS)
    for node_id in cluster.hosts:
        stop_and_save(cluster, node_id)
        if node_id == "n1":
            delete_and_forget(cluster)
        cluster.start(node_id)
        until_settled(cluster)
        assert held(cluster, node_id, DELETED + KEPT) == KEPT
    assert loss_reports(cluster) == ()


@pytest.mark.parametrize("gap_s", [0, 3], ids=["together", "staggered"])
def test_a_full_stop_keeps_all_keys_and_a_deletion_that_one_file_has_missed(gap_s):
    cluster = old_cluster(**FOLDERS)
    leave_only_at(cluster, KEPT[:1], "n1", "n3")
    end = drop_calls(cluster, lambda _host, call: call.node_id == "n1" or call.operation == Operation.COMPARE_TREE)
    delete_and_forget(cluster)
    stop_all(cluster)
    end()
    for node_id in cluster.hosts:
        cluster.start(node_id)
        cluster.wait(gap_s)
        if gap_s and node_id == "n2":
            assert found(cluster, KEPT[1:], quorum=None) == KEPT[1:]
            assert all(outcome.failure for outcome in read(cluster, DELETED + KEPT[:1], quorum=None))
    until_settled(cluster)
    cluster.wait(1)
    assert found(cluster, DELETED + KEPT) == KEPT
    assert loss_reports(cluster) == ()


# --- the upgrade ----------------------------------------------------------------------------------------


def test_the_upgrade_keeps_the_last_copies_of_a_full_cache():
    cluster = old_cluster(**FOLDERS)
    stop_all(cluster)
    cluster.version_max = 11
    cluster.start_nodes(*cluster.hosts)
    until_settled(cluster)
    keys = [b"{%d}%d" % (number % 8, number) for number in range(200)]
    for key in keys:
        assert cluster.ask("n1", WriteRequest(key, incompressible(1000))).failure is None
    assert all(cluster.node(host).store.evictions for host in cluster.hosts)
    leave_only_at(cluster, keys[-8:], "n1")
    drop_calls(cluster, lambda _host, call: call.operation == Operation.COMPARE_TREE)
    write(cluster, [b"{%d}other-%d" % (number % 8, number) for number in range(300)], is_deletion=True)
    cluster.wait(INTERVAL_MAX_S / 10)
    before = sorted({key for host in cluster.hosts for key in held(cluster, host, keys)})
    assert set(keys[-8:]) <= set(before)
    cluster.finish_upgrade("n1")
    cluster.until(lambda: all(cluster.node(host).store.watermarks.is_in_force for host in cluster.hosts))
    cluster.wait(1)
    assert found(cluster, before[::-1]) == before[::-1]
