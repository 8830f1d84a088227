"""A node that has missed deletions brings no old value back, and drops no more than it must."""

from itertools import count, islice

import pytest

from tests.support.simulation.cluster import node_ids
from tests.support.simulation.forgetting import (
    DELETED,
    ELSEWHERE,
    KEPT,
    SOLE,
    delete_and_forget,
    drop_calls,
    forgetful_cluster,
    found,
    held,
    leave_only_at,
    reported,
    sleep_until_removed,
    until_removed,
    until_settled,
    wake,
    write,
)
from tests.support.simulation.restarts import evict_silent, forget_deletions, start_and_sync, stop_and_save
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX
from zephyr.protocol.loss_report import slot_set
from zephyr.protocol.model import ReadRequest, ScanCursor, ScanRequest
from zephyr.protocol.peer import Operation
from zephyr.redis.requests import request_for
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record, record_value


def drops_at(cluster, node_id):
    """Return a list that gets each key that the node drops from now on, because too few owners confirm it."""
    store, dropped = cluster.node(node_id).store, []
    drop = store.drop_unconfirmed
    store.drop_unconfirmed = lambda slot, key, version: drop(slot, key, version) and not dropped.append(key)
    return dropped


def assert_misses_are_reported(cluster, keys):
    misses = sorted(set(keys) - set(found(cluster, keys)))
    assert reported(cluster, misses) == misses


# --- a node that was removed during its pause -----------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
@pytest.mark.parametrize(("nodes", "replicas"), [(3, 3), (5, 3), (2, 2), (4, 2), (5, 5)])
def test_deleted_keys_stay_deleted_and_no_other_value_is_dropped(nodes, replicas, has_etcd):
    cluster = forgetful_cluster(nodes, replicas=replicas, has_etcd=has_etcd)
    if (nodes, has_etcd) == (2, False):  # The half with the lowest id would go on.
        cluster.stop("n1")
        evict_silent(cluster, "n2")
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    dropped = drops_at(cluster, "n1")
    wake(cluster, "n1")
    assert set(dropped) <= set(DELETED)
    assert found(cluster, DELETED + KEPT) == KEPT
    assert any("n1 note values-dropped" in line for line in cluster.log)


def test_a_sole_copy_goes_only_in_a_slot_where_a_version_from_the_pause_was_forgotten():
    cluster = forgetful_cluster()
    delete_and_forget(cluster, [b"{%b}older" % ELSEWHERE])
    watermarks, slot = cluster.node("n1").store.watermarks, key_slot(ELSEWHERE)
    cluster.until(lambda: watermarks.verified[slot] > watermarks.forgotten(slot))
    leave_only_at(cluster, [SOLE, ELSEWHERE], "n1")
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    assert cluster.node("n2").store.watermarks.forgotten(slot) > cluster.node("n1").store.stored(slot, ELSEWHERE)
    wake(cluster, "n1")
    assert found(cluster, [SOLE, ELSEWHERE]) == [ELSEWHERE]


@pytest.mark.nightly(but=["etcd-3-late"])
@pytest.mark.parametrize("corrects_after_s", [0.0, 1.0], ids=["at once", "late"])
@pytest.mark.parametrize("replicas", [2, 3])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
def test_a_node_whose_clocks_stood_still_brings_no_deleted_value_back(has_etcd, replicas, corrects_after_s):
    cluster = forgetful_cluster(has_etcd=has_etcd, replicas=replicas)
    cluster.suspend("n1", corrects_after_s)
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    cluster.wait(10)
    wake(cluster, "n1")
    cluster.wait(corrects_after_s)
    assert found(cluster, DELETED + KEPT) == KEPT


def test_a_value_that_is_written_again_during_the_check_is_not_dropped():
    cluster = forgetful_cluster()
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    node, key, send = cluster.node("n1"), DELETED[0], cluster._send

    def write_again(caller, call):
        if call.operation == Operation.CONFIRM and key in call.arguments[0]:
            now_ms = cluster.instant().unix_ms
            node.store.apply(key_slot(key), key, pack_record(node.clock.stamp(now_ms + 1000), b"new"), now_ms)
        send(caller, call)

    cluster._send = write_again
    dropped = drops_at(cluster, "n1")
    wake(cluster, "n1")
    assert set(dropped) == set(DELETED[1:])


def test_a_value_that_one_other_owner_has_is_not_dropped():
    cluster = forgetful_cluster()
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    leave_only_at(cluster, [SOLE], "n1", "n3")
    dropped = drops_at(cluster, "n1")
    wake(cluster, "n1")
    assert set(dropped) == set(DELETED)


@pytest.mark.parametrize("keeps_place", [True, False], ids=["same place", "new place"])
def test_an_owner_that_has_restarted_meanwhile_confirms_what_it_would_have_before(keeps_place):
    cluster = forgetful_cluster(shutdown_delay=0.1)
    leave_only_at(cluster, [ELSEWHERE], "n1")
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    if not keeps_place:
        cluster.leave("n2")
        cluster.until(lambda: not cluster.is_running("n2"))
    cluster.restart("n2")
    cluster.wait(0.1)
    until_removed(cluster, "n1")
    wake(cluster, "n1")
    assert found(cluster, [ELSEWHERE, *DELETED, *KEPT]) == [ELSEWHERE, *KEPT]


@pytest.mark.nightly
def test_owners_that_were_removed_in_turn_pass_on_what_they_have_forgotten():
    cluster = forgetful_cluster()
    leave_only_at(cluster, [SOLE], "n1")
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    for node_id, other in (("n2", "n3"), ("n3", "n2")):
        cluster.stop(node_id)
        cluster.until(lambda other=other: cluster.is_serving([other]))
        cluster.resume(node_id)
        cluster.until(lambda: cluster.is_serving(["n2", "n3"]) and cluster.node("n2").record.step == "settled")
    wake(cluster, "n1")
    assert found(cluster, [SOLE, *DELETED, *KEPT]) == KEPT


def test_a_slot_whose_owners_were_all_removed_stays_empty_and_reported_when_they_return():
    cluster = forgetful_cluster(5, replicas=2, memory=1 << 20)
    ring, names = cluster.node("n1").ring, (b"key-%d" % number for number in range(400))
    keys = [key for key in names if {*ring.owners(key_slot(key))} == {"n1", "n2"}]
    write(cluster, keys, quorum="all")
    sleep_until_removed(cluster, "n1", "n2")
    cluster.restart("n3")
    cluster.wait(1)
    until_removed(cluster, "n1", "n2")
    cluster.resume("n1")
    cluster.wait(3)
    wake(cluster, "n2")
    assert found(cluster, keys) == []
    assert reported(cluster, keys) == keys != []


def test_hints_from_before_the_pause_bring_no_deleted_value_to_a_restarted_owner():
    cluster = forgetful_cluster()
    cluster.tcp_stalled = {"n3": True}
    write(cluster, DELETED, by="n1")
    cluster.wait(2.5)
    assert cluster.node("n1").hints.pending
    cluster.stop("n1")
    cluster.tcp_stalled = {}
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    cluster.restart("n3")
    cluster.wait(1)
    wake(cluster, "n1")
    cluster.until(lambda: not cluster.node("n1").hints.pending)
    assert found(cluster, DELETED) == []


@pytest.mark.parametrize("lost", [(), ("n2", "n3")], ids=["no loss", "two owners lost"])
def test_a_slot_that_has_gone_to_new_nodes_gets_no_deleted_value_back(lost):
    cluster, keys = forgetful_cluster(), [b"key-%d" % number for number in range(100)]
    write(cluster, keys, quorum="all")
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster, keys)
    cluster.start_nodes("n4", "n5", "n6")
    until_removed(cluster, "n1")
    for node_id in lost:
        cluster.crash(node_id)
    cluster.until(lambda: not set(lost) & set(cluster.node("n4").record.ids))
    cluster.resume("n1")
    until_removed(cluster, *lost)
    assert found(cluster, keys + KEPT) == KEPT


def test_deletions_that_are_forgotten_while_the_node_catches_up_stay_deleted():
    cluster = forgetful_cluster()
    sleep_until_removed(cluster, "n1")
    write(cluster, DELETED, is_deletion=True)
    end = drop_calls(cluster, lambda _host, call: call.operation == Operation.PULL_RANGES)
    cluster.resume("n1")
    cluster.until(lambda: cluster.node("n1").rebalancing.checks.open)
    forget_deletions(cluster, "n2")
    end()
    until_settled(cluster)
    assert found(cluster, DELETED + KEPT) == KEPT


@pytest.mark.nightly
def test_pages_of_many_long_keys_and_large_collections_are_compared(monkeypatch):
    cluster = forgetful_cluster(memory=3 << 20, packed_max=1, redis="6379")
    crowded = [b"{one slot}%d" % number for number in range(2 * PAGE_KEYS_MAX)]
    long = [b"{one slot}%d" % number + b"k" * 16000 for number in range(50)]
    hashes = [b"hash-%d" % number for number in range(4)]
    write(cluster, crowded + long, quorum="all")
    for key in hashes:
        assert not cluster.ask("n2", request_for(key, [[b"hset", key, b"a", b"1", b"b", b"2"]], 1 << 20)).failure
    cluster.wait(1)
    sizes, send = [], cluster._send

    def measure(caller, call):
        if call.operation == Operation.CONFIRM:
            sizes.append(sum(map(len, call.arguments[0])))
        send(caller, call)

    monkeypatch.setattr(cluster, "_send", measure)
    sleep_until_removed(cluster, "n1")
    everything = crowded + long + hashes
    write(cluster, everything[::2], is_deletion=True)
    write(cluster, [b"many/%d" % number for number in range(3500)], is_deletion=True)
    wake(cluster, "n1")
    store = cluster.node("n1").store
    assert [key for key in everything if store.values.get(key_slot(key), key)] == everything[1::2]
    assert PAGE_BYTES_MAX / 2 < max(sizes) < PAGE_BYTES_MAX + len(long[-1])
    store.check_invariants()


def test_a_node_keeps_all_its_values_with_one_replica():
    cluster = forgetful_cluster(replicas=1)
    own = [key for key in DELETED if "n1" in cluster.node("n1").ring.owners(key_slot(key))]
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    wake(cluster, "n1")
    assert found(cluster, DELETED) == own != []


# --- a node that finds no owner from before its pause ---------------------------------------------------


def replace_in_turn(cluster, *hosts):
    """Restart nodes without state folders, while n1 is away."""
    for node_id in hosts:
        cluster.leave(node_id)
        cluster.until(lambda node_id=node_id: not cluster.is_running(node_id))
        cluster.restart(node_id)
        cluster.wait(0.1)
        until_removed(cluster, "n1")


def away_during_a_rolling_restart(**options):
    cluster = forgetful_cluster(shutdown_delay=0.1, **options)
    leave_only_at(cluster, [ELSEWHERE], "n1")
    sleep_until_removed(cluster, "n1")
    delete_and_forget(cluster)
    replace_in_turn(cluster, "n2", "n3")
    return cluster


@pytest.mark.nightly(but=["etcd"])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
def test_the_successors_of_the_owners_refute_deleted_values_and_confirm_sole_copies(has_etcd):
    cluster = away_during_a_rolling_restart(has_etcd=has_etcd)
    wake(cluster, "n1")
    assert found(cluster, [ELSEWHERE, *DELETED, *KEPT]) == [ELSEWHERE, *KEPT]


def test_a_node_that_joins_beside_the_returning_one_gets_no_value_in_doubt():
    cluster = away_during_a_rolling_restart()
    cluster.copy_s = 1.0
    cluster.resume("n1")
    cluster.until(lambda: cluster.node("n1").rebalancing.checks.open)
    cluster.restart("n3")
    cluster.wait(0.1)
    until_settled(cluster)
    assert found(cluster, DELETED + KEPT) == KEPT


def test_a_node_that_wakes_after_a_takeover_brings_no_older_value_back():
    cluster = forgetful_cluster()
    sleep_until_removed(cluster, "n1")
    write(cluster, DELETED, is_deletion=True)
    cluster.crash("n2")
    cluster.crash("n3")
    cluster.start("n4")
    evict_silent(cluster, "n4")
    until_settled(cluster, "n4")
    cluster.resume("n1")
    until_settled(cluster, "n1", "n4")
    assert found(cluster, DELETED) == []
    assert_misses_are_reported(cluster, KEPT)


def test_removed_nodes_that_take_a_dead_ring_over_confirm_nothing_for_each_other():
    cluster, keys = forgetful_cluster(5), [b"key-%d" % number for number in range(30)]
    write(cluster, keys, quorum="all")
    sleep_until_removed(cluster, "n1", "n2")
    write(cluster, keys, by="n3", is_deletion=True)
    for node_id in ("n3", "n4", "n5"):
        cluster.crash(node_id)
    cluster.wait(5)
    for node_id in ("n1", "n2"):
        cluster.resume(node_id)
    cluster.until(lambda: cluster.is_serving(["n1", "n2"]))
    cluster.wait(2)
    assert found(cluster, keys) == []
    assert reported(cluster, keys) == keys


def test_two_nodes_that_return_together_do_not_confirm_each_other():
    cluster = forgetful_cluster(4)
    sleep_until_removed(cluster, "n1")
    cluster.stop("n4")
    until_removed(cluster, "n1", "n4")
    delete_and_forget(cluster)
    end = drop_calls(cluster, lambda _host, call: call.operation == Operation.PULL_RANGES)
    cluster.resume("n1")
    cluster.resume("n4")
    cluster.until(lambda: all(len(cluster.node(node_id).ring.members) == 4 for node_id in cluster.hosts))
    end()
    until_settled(cluster)
    assert found(cluster, DELETED + KEPT) == KEPT


def test_an_owner_that_gave_a_slot_away_and_got_it_back_has_forgotten_there():
    cluster = forgetful_cluster(shutdown_delay=0.1, replicas=2, memory=1 << 20)
    keys = [b"key-%d" % number for number in range(60)]
    write(cluster, keys, quorum="all")
    sleep_until_removed(cluster, "n1")
    cluster.start_nodes("n4", "n5")
    until_removed(cluster, "n1")
    write(cluster, keys, is_deletion=True)
    write(cluster, [b"many/%d" % number for number in range(3000)], is_deletion=True)
    for node_id in ("n4", "n5"):
        cluster.leave(node_id)
        cluster.until(lambda node_id=node_id: not cluster.is_running(node_id))
    cluster.resume("n1")
    cluster.until(lambda: cluster.is_serving(node_ids(3)) and cluster.node("n1").record.step == "settled")
    assert found(cluster, keys) == []


def keys_after_a_split(restarted, pause_s, **options):
    """Return the keys that are left when the larger side has lost a split in which the other has evicted it."""
    cluster = forgetful_cluster(5, has_etcd=False, shutdown_delay=0.1, memory=1 << 20, **options)
    winners, losers = ("n1", "n2"), ("n3", "n4", "n5")
    older, newer = ([b"%b-%d" % (age, number) for number in range(60)] for age in (b"older", b"newer"))
    write(cluster, older, quorum="all")
    cluster.split(*winners)
    evict_silent(cluster, "n1")
    cluster.until(lambda: cluster.is_serving(winners) and cluster.is_serving(losers))
    cluster.wait(4)
    write(cluster, newer, by="n3")
    for node_id in ("n5", *restarted, *restarted):  # The ring with more changes wins.
        cluster.leave(node_id)
        cluster.until(lambda node_id=node_id: not cluster.is_running(node_id))
        cluster.restart(node_id)
        cluster.until(lambda: cluster.is_serving(winners) and cluster.is_serving(losers))
        cluster.wait(1)
    assert cluster.node("n1").record.version > cluster.node("n3").record.version
    for node_id in losers if pause_s else ():
        cluster.pause(node_id, pause_s)
    cluster.heal()
    cluster.wait(2.1)
    until_settled(cluster)
    assert_misses_are_reported(cluster, older)
    return found(cluster, newer)


@pytest.mark.nightly(but=["2-restarted0-2"])
@pytest.mark.parametrize(("restarted", "replicas"), [(["n1"], 2), (["n1", "n2"], 3)])
@pytest.mark.parametrize("pause_s", [0, 2])
def test_the_side_that_loses_a_split_keeps_the_keys_that_it_has_written_since(pause_s, restarted, replicas):
    assert len(keys_after_a_split(restarted, pause_s, replicas=replicas)) >= (60 if replicas == 3 else 41)


# --- a node that has kept its place ---------------------------------------------------------------------


def sleep_through_deletions_without_etcd(cluster):
    cluster.switch_etcd(is_up=False)
    cluster.stop("n1")
    end = drop_calls(cluster, lambda _host, call: call.node_id == "n1")  # Nothing waits in its sockets.
    cluster.wait(2)
    delete_and_forget(cluster)
    cluster.wait(2)
    end()


def test_a_node_that_has_kept_its_place_returns_no_deleted_value_even_in_its_first_reads():
    cluster = forgetful_cluster(hint_window=0.5)
    leave_only_at(cluster, [SOLE], "n1", "n3")
    sleep_through_deletions_without_etcd(cluster)
    cluster.resume("n1")
    cluster.wait(0.3)
    assert held(cluster, "n1", DELETED) == DELETED
    assert found(cluster, [SOLE, *DELETED, *KEPT], quorum=None) == [SOLE, *KEPT]


@pytest.mark.parametrize("is_n3_silent", [False, True], ids=["all answer", "one is silent"])
def test_a_node_that_has_kept_its_place_drops_only_what_all_other_owners_lack(is_n3_silent):
    cluster = forgetful_cluster(hint_window=0.5)
    leave_only_at(cluster, [SOLE], "n1", "n3")
    sleep_through_deletions_without_etcd(cluster)
    if is_n3_silent:
        cluster.stop("n3")
    cluster.resume("n1")
    cluster.wait(1.5 * INTERVAL_MAX_S)
    assert held(cluster, "n1", [*DELETED, SOLE]) == [*DELETED * is_n3_silent, SOLE]


@pytest.mark.nightly(but=["deletions"])
@pytest.mark.parametrize("has_deletions", [True, False], ids=["deletions", "none"])
def test_a_node_that_has_kept_its_place_reports_what_only_a_crashed_owner_could_have_decided(has_deletions):
    cluster = forgetful_cluster(hint_window=0.5)
    cluster.switch_etcd(is_up=False)
    cluster.stop("n1")
    cluster.wait(2)
    delete_and_forget(cluster, DELETED if has_deletions else [])
    cluster.restart("n3")
    cluster.wait(2)
    wake(cluster, "n1")
    cluster.wait(1)
    assert found(cluster, KEPT) == KEPT
    expected = [(("n3",), slot_set(map(key_slot, DELETED)), 0)] * has_deletions
    for node_id in cluster.hosts:
        reports = cluster.node(node_id).status(cluster.instant(node_id)).data_loss.reports
        assert [(report.nodes, report.at_risk, report.lost) for report in reports] == expected


@pytest.mark.smoke
def test_a_write_is_reported_that_one_owner_has_missed_before_it_forgot_and_that_another_has_died_with():
    cluster, key = forgetful_cluster(), b"{%b}missed" % DELETED[0]
    drop_calls(cluster, lambda _host, call: call.operation in (Operation.COMPARE_TREE, Operation.REPAIR))
    end = drop_calls(cluster, lambda _host, call: call.node_id == "n2")
    write(cluster, [key], by="n3")
    end()
    delete_and_forget(cluster)
    cluster.crash("n3")
    until_removed(cluster, "n3")
    assert found(cluster, [key, *DELETED, *KEPT]) == KEPT
    assert reported(cluster, [key, *KEPT]) == [key]


@pytest.mark.nightly
def test_a_member_that_has_forgotten_nothing_speaks_only_for_its_own_slots():
    cluster = forgetful_cluster(5, hint_window=0.5)
    ring, tags = cluster.node("n1").ring, (b"{%d}" % number for number in count())
    tag = next(tag for tag in tags if {"n1", "n2"} <= {*ring.owners(key_slot(tag))})
    keys = [tag + key for key in DELETED]
    write(cluster, keys, quorum="all")
    cluster.switch_etcd(is_up=False)
    cluster.pause("n1", 9)
    cluster.wait(6)
    write(cluster, keys + [tag + b"%d" % number for number in range(300)], is_deletion=True)
    cluster.wait(6)
    assert found(cluster, keys) == []


@pytest.mark.nightly(but=["no etcd"])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
def test_nodes_that_are_paused_together_serve_at_once_although_they_have_forgotten_between_two_pauses(has_etcd):
    cluster = forgetful_cluster(has_etcd=has_etcd)
    for is_last in (False, True):
        for node_id in cluster.hosts:
            cluster.pause(node_id, 2)
        cluster.wait(2.0001)
        scan, began_s = cluster.submit("n1", ScanRequest(b"", 1000, ScanCursor(0, b""))), cluster.now_s
        assert found(cluster, KEPT, quorum=None) == KEPT
        assert has_etcd or cluster.now_s - began_s < 0.1
        cluster.until(lambda scan=scan: scan in cluster.surveys)
        assert cluster.surveys[scan].failure is None
        if not is_last:
            delete_and_forget(cluster)
            cluster.wait(1)


@pytest.mark.nightly
def test_owners_that_have_restarted_meanwhile_fetch_no_deleted_value():
    cluster = forgetful_cluster(state_dir="state", shutdown_delay=0.3, drain_timeout=6.0)
    sleep_through_deletions_without_etcd(cluster)
    stop_and_save(cluster, "n2", "n3")
    cluster.switch_etcd(is_up=True)
    cluster.resume("n1")
    cluster.wait(5)
    start_and_sync(cluster, "n2", "n3")
    assert found(cluster, DELETED + KEPT) == KEPT


# --- a node that was cut off ----------------------------------------------------------------------------


def heal(cluster):
    cluster.heal()
    cluster.wait(0.1)
    until_settled(cluster)


@pytest.mark.nightly(but=["without etcd"])
@pytest.mark.parametrize("reaches_etcd", [False, True], ids=["without etcd", "with etcd"])
def test_a_node_that_was_cut_off_keeps_what_it_has_written_since_and_no_deleted_value(reaches_etcd):
    cluster = forgetful_cluster()
    cluster.split("n1")
    cluster.cut_etcd(*["n1"] * (not reaches_etcd))
    node, now_ms = cluster.node("n1"), cluster.instant().unix_ms
    node.store.apply(key_slot(ELSEWHERE), ELSEWHERE, pack_record(node.clock.stamp(now_ms), b"during the cut"), now_ms)
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    heal(cluster)
    assert found(cluster, DELETED + KEPT) == KEPT
    assert record_value(cluster.ask("n2", ReadRequest(ELSEWHERE, "all")).record) == b"during the cut"


@pytest.mark.nightly
def test_a_pause_during_a_cut_brings_no_deleted_value_back():
    cluster = forgetful_cluster()
    cluster.split("n1")
    cluster.cut_etcd("n1")
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    cluster.wait(2)
    cluster.pause("n1", 2)
    cluster.wait(3)
    heal(cluster)
    assert found(cluster, DELETED + KEPT) == KEPT


@pytest.mark.nightly
@pytest.mark.parametrize("nodes", [4, 10])
def test_nor_does_a_cut_that_follows_the_silence_of_another_member(nodes):
    cluster = forgetful_cluster(nodes)
    cluster.switch_etcd(is_up=False)
    cluster.split("n4")
    cluster.wait(8)
    write(cluster, DELETED)
    cluster.wait(5)
    cluster.heal()
    cluster.switch_etcd(is_up=True)
    cluster.wait(1.5)
    cluster.split("n1")
    cluster.cut_etcd("n1")
    until_removed(cluster, "n1")
    delete_and_forget(cluster)
    heal(cluster)
    assert found(cluster, DELETED) == []


def test_the_eviction_of_a_running_majority_loses_keys_only_in_slots_that_are_reported():
    cluster = forgetful_cluster(5)
    ring, majority = cluster.node("n1").ring, node_ids(3)
    names = (b"key-%d" % number for number in count())
    keys = [*islice((key for key in names if len({*ring.owners(key_slot(key))} - {*majority}) == 1), 8)]
    write(cluster, keys, quorum="all")
    leave_only_at(cluster, keys, *majority)
    cluster.wait(2)
    cluster.split(*majority)
    cluster.cut_etcd(*majority)
    evict_silent(cluster, "n4")
    until_removed(cluster, *majority)
    delete_and_forget(cluster, [b"{%b}other" % key for key in keys], by="n4")
    heal(cluster)
    assert_misses_are_reported(cluster, keys + KEPT)
