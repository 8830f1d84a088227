"""At cluster version 10, a node that knows that it was away checks its values, and answers the checks of others."""

import pytest

from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, OneSlot
from zephyr.protocol.operations import AskForgotten, CheckKeys, CompareTree, Fetch, ReadRecord, Vouch
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.repair.merkle import ROOT
from zephyr.store.record import VERSION_ZERO, record_version
from zephyr.version_10 import replies


def with_missed_deletion():
    cluster = OneSlot(version=10)
    for key in KEY, OTHER_KEY:
        cluster.write(b"value", *IDS, key=key)
    cluster.wait(10)
    cluster.delete_and_forget("n1", "n2")
    cluster.wait(10)
    return cluster


def pause(cluster, node_id):
    cluster[node_id].repair.stale_values.on_pause(cluster.now.unix_ms - 15_000, cluster.now)


def test_no_call_and_no_reply_has_a_field_that_release_0_10_would_refuse():
    cluster, answers = with_missed_deletion(), []
    cluster.intercept = lambda call, answer: answers.append((call.operation, call.arguments, answer[1])) or answer
    cluster.restart("n1")
    cluster.check("n1")
    cluster.compare("n0")
    assert {Operation.PULL_RANGES, Operation.COMPARE_TREE} <= {operation for operation, _, _ in answers}
    lengths_max = {Operation.PULL_RANGES: (5, 7), Operation.FETCH: (1, 3), Operation.COMPARE_TREE: (2, 1)}
    for operation, arguments, payload in answers:
        assert not any(arguments[lengths_max[operation][0] :] + payload[lengths_max[operation][1] :])
    assert cluster.call("n2", ReadRecord(KEY)).mark == cluster.call("n2", ReadRecord(OTHER_KEY)).mark == VERSION_ZERO


@pytest.mark.parametrize("away", ["pause", "removal", "restart"])
def test_a_key_that_was_deleted_while_a_node_was_away_stays_deleted(away):
    cluster = with_missed_deletion()
    if away == "pause":
        pause(cluster, "n0")
    elif away == "removal":
        cluster.change(lost=["n0"])
        cluster.settle()
        cluster.silent.clear()
        cluster.change(put=["n0"])
    else:
        cluster.restart("n0", cluster.save("n0"))
    assert cluster.read("n0", "n1") is None
    assert cluster.call("n0", Fetch((KEY,))).status == Status.UNCONFIRMED
    cluster.check("n0")
    assert (cluster["n0"].value, bool(cluster["n0"].store.stored(SLOT, OTHER_KEY))) == (None, True)
    assert cluster.call("n0", CompareTree("n1", (ROOT,))).children


def test_a_value_waits_for_a_silent_owner_and_the_rest_of_its_slot_does_not():
    cluster = with_missed_deletion()
    cluster.silent.add("n2")
    pause(cluster, "n0")
    assert not cluster.try_check("n0")
    assert [cluster.call("n0", ReadRecord(key)).is_in_sync for key in (KEY, OTHER_KEY)] == [False, True]
    assert cluster["n0"].value == b"value"


def test_a_value_stays_and_is_reported_if_too_few_owners_have_run_meanwhile():
    cluster = with_missed_deletion()
    for node_id in "n0", "n1":
        pause(cluster, node_id)
    cluster.check("n0")
    assert (cluster["n0"].value, cluster["n0"].reports) == (b"value", ["at-risk"])


def test_the_statements_keep_the_numbers_that_release_0_10_reads():
    cluster = with_missed_deletion()
    old = cluster.stamp(b"value")
    cluster.write(None, "n1", key=b"{slot}deleted")
    keys = (KEY, OTHER_KEY, b"{slot}deleted")
    assert list(cluster.call("n1", CheckKeys(keys, record_version(old) * 3)).statements) == [2, 1, 3]
    assert list(cluster.call("n1", Vouch(keys, record_version(old) * 3, "")).statements) == [0, 2, 3]
    cluster.restart("n1")
    assert list(cluster.call("n1", CheckKeys(keys[:1], record_version(old))).statements) == [5]
    assert (replies.UNSURE, replies.DOUBTED, replies.IN_FILE, replies.STAYED_WITHOUT) == (0, 4, 1, 4)


def test_a_member_has_forgotten_where_it_dropped_a_ghost_since_and_everywhere_if_it_started_later():
    cluster = with_missed_deletion()

    def forgotten(ago_s):
        slots = cluster.call("n1", AskForgotten(cluster.now.unix_ms - 1000 * ago_s, False, "pause")).slots
        return [bool(int.from_bytes(slots, "little") >> slot & 1) for slot in (SLOT, 0)]

    assert [forgotten(ago_s) for ago_s in (5, 15, 500)] == [[False, False], [True, False], [True, True]]


def test_a_caller_with_an_older_ring_learns_of_the_newer_one():
    cluster = OneSlot(["n0"], version=10)
    older = cluster.record
    cluster.use(older.amend("n0", "flushed", older.admin_commands))
    cluster.record = older
    for request in CheckKeys((), b""), Vouch((), b"", ""), AskForgotten(0, False, "pause"):
        assert cluster.call("n0", request).status == Status.OTHER_RING


def test_a_key_that_was_deleted_during_a_removal_stays_deleted_if_the_upgrade_is_finished_meanwhile():
    cluster = OneSlot(version=10)
    cluster.write(b"value", *cluster.nodes)
    removed = cluster.nodes.pop("n0")
    cluster.change(lost=("n0",))
    for node_id in "n1", "n2":
        cluster.check(node_id)
    cluster.settle()
    cluster.delete_and_forget("n1", "n2")
    cluster.wait(100)
    cluster.use(cluster.record.upgrade("n1", 11))
    cluster.wait(100)
    cluster.silent.clear()
    cluster.nodes["n0"] = removed
    removed.follow(cluster.record, cluster.now)
    removed.finish_scan(cluster.now)
    cluster.change(put=("n0",))
    cluster.check("n0")
    cluster.settle()
    assert (removed.value, cluster.read("n1", "n0")) == (None, None)
