"""n1 has missed deletions, and too few owners confirm its old values. Each test needs one part of that rule.

No hint and no anti-entropy helps here, because either would hide a missing part.
"""

import asyncio

import pytest

from tests.support.simulation.forgetting import (
    DELETED,
    FOLDERS,
    KEPT,
    SOLE,
    delete_and_forget,
    drop_calls,
    forgetful_cluster,
    found,
    held,
    loss_reports,
    read,
    reported,
    sleep_until_removed,
    until_removed,
    until_settled,
    wake,
    write,
)
from tests.support.simulation.listed_keys import all_keys, through
from tests.support.simulation.restarts import stop_all, stop_and_save
from zephyr.api import keyspace
from zephyr.protocol.model import Condition, Failure, InspectRequest, UpdateRequest
from zephyr.protocol.peer import Operation
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.ring.slots import key_slot


@pytest.fixture(autouse=True)
def no_hints(monkeypatch):
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)


def unrepaired_cluster(nodes=3, **options):
    cluster = forgetful_cluster(nodes, **options)
    drop_calls(cluster, lambda _host, call: call.operation == Operation.COMPARE_TREE)
    return cluster


def without_n1(cluster):
    """Let no write reach n1. Return a function that ends this."""
    return drop_calls(cluster, lambda _host, call: call.node_id == "n1")


def behind_forgotten_deletions(**options):
    cluster = unrepaired_cluster(**options)
    end = without_n1(cluster)
    delete_and_forget(cluster)
    end()
    assert held(cluster, "n1", DELETED) == DELETED
    return cluster


def found_without(cluster, silent, keys=DELETED + KEPT):
    """Return the keys that hit through n1 while one owner does not answer. The read of a doubtful value may fail."""
    drop_calls(cluster, lambda _host, call: call.node_id == silent)
    return [key for key, outcome in zip(keys, read(cluster, keys, quorum="quorum"), strict=True) if outcome.record]


def answer_to(cluster, request):
    ticket = cluster.submit("n1", request)
    cluster.until(lambda: ticket in cluster.surveys)
    return cluster.surveys[ticket]


# --- a fault that nobody notices ------------------------------------------------------------------------


def pause(cluster):
    """The sockets of a paused node are soon full, so most writes never reach it."""
    cluster.stop("n1")
    end = without_n1(cluster)
    return lambda: (end(), cluster.resume("n1"))


def cut(cluster):
    cluster.split("n1")
    return cluster.heal


@pytest.mark.parametrize("fault", [pause, cut])
@pytest.mark.smoke
def test_no_request_sees_a_key_that_was_deleted_with_many_others_during_a_short_fault(fault):
    cluster = unrepaired_cluster(lease_ttl=10.0)
    ring = cluster.node("n1").record
    end = fault(cluster)
    delete_and_forget(cluster)
    cluster.wait(1)
    end()
    cluster.wait(0.6)
    assert (cluster.node("n1").record, held(cluster, "n1", DELETED)) == (ring, DELETED)

    assert asyncio.run(all_keys(*through(cluster, "n1"), keyspace.Selection(0, b"deleted"))) == []
    assert asyncio.run(keyspace.count_keys(*through(cluster, "n1"), keyspace.Selection(0, b""))) == len(KEPT) + 2
    facts = answer_to(cluster, InspectRequest(0, (DELETED[0], KEPT[0]))).values
    assert [item is not None for item in facts] == [False, True]
    exists = (Condition(is_match=True, versions=()),)
    for key, node_id in zip(DELETED[1:], cluster.hosts * 2, strict=False):
        assert cluster.ask(node_id, UpdateRequest(key, "put", exists, b"new")).failure is Failure.PRECONDITION
    for node_id in cluster.hosts:
        assert found(cluster, DELETED + KEPT, node_id, quorum=None) == KEPT


# --- an owner restarts ----------------------------------------------------------------------------------


def test_an_owner_that_has_restarted_empty_confirms_nothing_before_its_check():
    cluster = behind_forgotten_deletions()
    drop_calls(cluster, lambda _host, call: call.node_id == "n3")
    cluster.restart("n2")
    cluster.wait(1)
    assert {outcome.record for outcome in read(cluster, DELETED, quorum="quorum")} == {None}


def test_an_owner_that_has_restarted_empty_inherits_what_the_others_have_forgotten():
    cluster = behind_forgotten_deletions()
    cluster.restart("n2")
    until_settled(cluster)
    assert held(cluster, "n2", DELETED + KEPT) == KEPT
    assert found_without(cluster, "n3") == KEPT


def test_a_state_file_keeps_what_its_node_has_forgotten():
    cluster = behind_forgotten_deletions(**FOLDERS)
    stop_and_save(cluster, "n2")
    cluster.start("n2")
    until_settled(cluster)
    assert held(cluster, "n1", DELETED) == DELETED
    assert found_without(cluster, "n3") == KEPT


def test_the_values_of_an_outdated_file_count_only_if_the_other_owners_confirm_them():
    cluster = unrepaired_cluster(**FOLDERS, restart_grace=1.0)
    stop_and_save(cluster, "n1")
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    cluster.start("n1")
    until_settled(cluster)
    assert held(cluster, "n1", DELETED + KEPT) == KEPT


# --- the ring changes -----------------------------------------------------------------------------------


@pytest.mark.smoke
def test_the_values_of_a_removed_node_count_only_if_the_other_owners_confirm_them():
    cluster = unrepaired_cluster()
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    wake(cluster, "n1")
    assert held(cluster, "n1", DELETED + KEPT) == KEPT


def test_a_new_owner_takes_no_value_that_only_the_owner_which_is_behind_confirms():
    cluster = behind_forgotten_deletions()
    cluster.start("n4")
    until_settled(cluster)
    owned = [key for key in DELETED + KEPT if cluster.node("n4").rebalancing.owns(key_slot(key))]
    assert held(cluster, "n4", owned) == [key for key in owned if key in KEPT] != owned
    assert set(found_without(cluster, "n3")) == set(KEPT)


def test_an_owner_that_remains_alone_drops_what_those_that_hand_over_do_not_confirm():
    cluster = behind_forgotten_deletions(shutdown_delay=0.1)
    cluster.leave("n2")
    cluster.leave("n3")
    until_settled(cluster, "n1")
    assert found(cluster, DELETED + KEPT) == KEPT
    assert loss_reports(cluster) == ()


# --- two owners are lost --------------------------------------------------------------------------------


@pytest.mark.smoke
def test_an_owner_that_decides_alone_keeps_its_values_and_reports_when_the_others_were_last_heard():
    cluster = unrepaired_cluster()
    lost_ms = cluster.instant().unix_ms
    cluster.crash("n2")
    cluster.crash("n3")
    cluster.wait(2)
    cluster.start_nodes("n2", "n3")
    until_settled(cluster)
    assert found(cluster, KEPT) == reported(cluster, KEPT) == KEPT
    for node_id in cluster.hosts:
        [report] = loss_reports(cluster, node_id)
        assert (report.nodes, report.lost) == (("n2", "n3"), 0)
        assert lost_ms - 2000 < report.heard_unix_ms <= lost_ms


@pytest.mark.parametrize("last", [("n1",), ("n2", "n3")], ids=["the file is checked last", "it is checked first"])
def test_a_file_that_has_passed_no_check_does_not_decide_alone(last):
    cluster = unrepaired_cluster(**FOLDERS)
    stop_and_save(cluster, "n1")
    write(cluster, DELETED, is_deletion=True)
    end = drop_calls(cluster, lambda host, call: host in last and call.operation == Operation.PULL_RANGES)
    cluster.restart("n2", "n3")
    cluster.start("n1")
    first = [cluster.node(host) for host in cluster.hosts if host not in last]
    cluster.until(lambda: all(node.record and node.rebalancing.is_done for node in first))
    end()
    until_settled(cluster)
    for node_id in cluster.hosts:
        assert held(cluster, node_id, DELETED) == []
    assert found(cluster, DELETED) == []
    assert reported(cluster, DELETED) == DELETED


def with_a_file_from_before_deletions():
    """n2 and n3 are gone with the deletions, and n1 has loaded its file, but passes no check."""
    cluster = unrepaired_cluster(**FOLDERS)
    stop_and_save(cluster, "n1")
    write(cluster, DELETED, is_deletion=True)
    end = drop_calls(cluster, lambda _host, call: call.operation == Operation.PULL_RANGES)
    cluster.crash("n2")
    cluster.crash("n3")
    cluster.start("n1")
    cluster.until(lambda: cluster.node("n1").rebalancing.resumed)
    return cluster, end


def test_an_unrecorded_stop_after_a_restart_is_no_full_stop():
    cluster, end = with_a_file_from_before_deletions()
    stop_and_save(cluster, "n1")
    end()
    cluster.start_nodes("n1", "n2", "n3")
    until_settled(cluster)
    assert (found(cluster, DELETED), reported(cluster, DELETED)) == ([], DELETED)


def test_a_full_stop_does_not_stand_in_for_the_check_of_a_file():
    cluster, end = with_a_file_from_before_deletions()
    cluster.start_nodes("n2", "n3")
    nodes = [cluster.node(host) for host in cluster.hosts]
    cluster.until(lambda: all(node.record and not node.record.absence for node in nodes))
    stop_all(cluster)
    end()
    cluster.start_nodes("n1", "n2", "n3")
    until_settled(cluster)
    assert (found(cluster, DELETED), reported(cluster, DELETED)) == ([], DELETED)


@pytest.mark.parametrize("stopping", [["n2"], ["n2", "n3", "n4"]], ids=["a single stop", "a full stop"])
def test_a_state_file_tells_a_removed_owner_of_its_removal_while_etcd_is_down(stopping):
    cluster = unrepaired_cluster(4, **FOLDERS)
    cluster.split("n1")
    cluster.cut_etcd("n1")
    until_removed(cluster, "n1")
    stop_and_save(cluster, *stopping)
    for node_id in sorted(cluster.nodes.keys() - {"n1"}):
        cluster.crash(node_id)
    cluster.switch_etcd(is_up=False)
    cluster.heal()
    cluster.start("n2")
    cluster.until(lambda: cluster.node("n2").record)
    assert cluster.node("n2").record.ids == ("n2", "n3", "n4")
    cluster.until(lambda: cluster.node("n1").record.ids == ("n2", "n3", "n4"))


@pytest.mark.parametrize("has_forgotten", [True, False])
def test_the_last_file_of_a_full_stop_decides_alone_unless_the_others_have_forgotten_later_writes(has_forgotten):
    cluster = unrepaired_cluster(**FOLDERS)
    stop_all(cluster)
    del cluster.files["n2"], cluster.files["n3"]
    cluster.start_nodes("n2", "n3")
    cluster.wait(1)
    if has_forgotten:
        delete_and_forget(cluster)
    else:
        write(cluster, DELETED, is_deletion=True)
    cluster.start("n1")
    until_settled(cluster)
    assert [held(cluster, node_id, DELETED) for node_id in cluster.hosts] == [[], [], []]
    assert found(cluster, [*KEPT, SOLE]) == KEPT + [SOLE] * (not has_forgotten)
    assert reported(cluster, [SOLE]) == [SOLE]


def test_the_last_file_of_a_full_stop_keeps_its_values_if_it_was_back_for_all_writes():
    cluster = unrepaired_cluster(**FOLDERS)
    stop_all(cluster)
    del cluster.files["n2"], cluster.files["n3"]
    cluster.start("n2")
    cluster.wait(1)
    cluster.start("n1")
    cluster.wait(1)
    delete_and_forget(cluster)
    cluster.start("n3")
    until_settled(cluster)
    assert found(cluster, [*DELETED, *KEPT, SOLE]) == [*KEPT, SOLE]
