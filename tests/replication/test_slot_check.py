"""A fetched slot counts only after its previous owners have confirmed all that it holds."""

import pytest
from msgspec import ValidationError

from tests.support.replication.audits import full_stop
from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, OneSlot
from tests.support.replication.replicas import empty_store
from zephyr.membership.warm_restart import StateFileValidity
from zephyr.protocol.model import UNSENT, FlushMark
from zephyr.protocol.operations.repair import CompareTree, PullRanges, TreeDigests
from zephyr.protocol.operations.single_keys import RepairRecord
from zephyr.protocol.peer import Operation, Status
from zephyr.protocol.slot_states import IN_SYNC, RESUMED, UNTRUSTED
from zephyr.replication.closing import LAG_MAX_S
from zephyr.replication.repair.own_slots import LATE_WRITES_MAX, OwnSlots
from zephyr.replication.repair.slot_check import RETRY_S
from zephyr.replication.repair.value_query import LEFT_OUT_S
from zephyr.ring.record import AdminCommands
from zephyr.store.record import record_version, version_after, version_unix_ms

pytestmark = pytest.mark.smoke


def with_value(*ids, **settings):
    cluster = OneSlot(**settings)
    cluster.write(b"value", *ids or cluster.nodes)
    cluster.wait(10)
    return cluster


def sync_state(node):
    return node.rebalancing.own_slots.state(SLOT).sync_state


def questions(cluster):
    return [node_id for node_id, operation, _ in cluster.calls if operation == Operation.CONFIRM]


# --- enough previous owners -------------------------------------------------------------------------


def test_a_restarted_owner_is_untrusted_until_its_check_which_usually_costs_no_question():
    cluster = with_value()
    node = cluster.restart("n0")
    assert sync_state(node) == UNTRUSTED
    cluster.check("n0")
    assert (sync_state(node), node.value, node.reports, questions(cluster)) == (IN_SYNC, b"value", [], [])


def test_a_check_verifies_only_up_to_the_lag():
    cluster = with_value()
    node, began_ms = cluster.restart("n0"), cluster.now.unix_ms
    cluster.check("n0")
    assert began_ms <= version_unix_ms(node.verified) + 1000 * LAG_MAX_S <= cluster.now.unix_ms + 1


def test_a_new_owner_inherits_what_the_previous_ones_have_forgotten():
    cluster = with_value()
    deletion = cluster.write(None, "n1", "n2")
    cluster["n1"].forget()
    cluster.restart("n2")
    cluster.check("n2")
    assert cluster["n2"].forgotten == record_version(deletion)
    assert cluster.read("n0", "n2") is None


def test_it_inherits_no_more_than_enough_owners_have_forgotten():
    cluster = OneSlot()
    deletions = [cluster.delete_and_forget(node_id) for node_id in IDS]
    cluster.change(put=["n3"], remove=["n0"])
    cluster.check("n3")
    assert cluster["n3"].forgotten == record_version(deletions[1])


def test_values_in_doubt_are_kept_or_dropped_one_by_one():
    cluster = with_value()
    cluster.write(b"kept", *IDS, key=OTHER_KEY)
    cluster.delete_and_forget("n1", "n2")
    cluster.change(put=["n3"], remove=["n0"])
    cluster.check("n3")
    node = cluster["n3"]
    assert (node.value, bool(node.store.stored(SLOT, OTHER_KEY)), node.reports) == (None, True, [])


@pytest.mark.parametrize("past", ["outdated file", "removal"])
def test_the_own_values_of_a_returning_node_are_only_candidates(past):
    cluster = with_value()
    file = cluster.save("n0")
    if past == "removal":
        cluster.change(lost=["n0"])
        cluster.settle()
    cluster.delete_and_forget("n1", "n2")
    if past == "removal":
        cluster.silent.clear()
        cluster.change(put=["n0"])
    else:
        cluster.restart("n0", file, StateFileValidity("single"))
    assert (cluster["n0"].value, sync_state(cluster["n0"])) == (b"value", UNTRUSTED)
    cluster.check("n0")
    assert cluster["n0"].value is None


def test_a_slot_waits_for_an_owner_that_does_not_answer_about_its_values():
    cluster = with_value("n0", "n2")
    cluster.delete_and_forget(*IDS, key=OTHER_KEY)
    node = cluster.restart("n1")
    cluster.intercept = lambda call, answer: (
        (Status.OVERLOADED, ()) if (call.node_id, call.operation) == ("n2", Operation.CONFIRM) else answer
    )
    for _ in range(8):
        assert not cluster.try_check("n1", steps=4)
        cluster.wait(RETRY_S)
    assert (sync_state(node), node.value) == (UNTRUSTED, b"value")
    cluster.intercept = lambda _call, answer: answer
    cluster.wait(LEFT_OUT_S)
    cluster.work("n1", lambda: cluster.wait(RETRY_S) or sync_state(node) == IN_SYNC)
    assert (sync_state(node), node.value) == (IN_SYNC, b"value")


# --- closing ----------------------------------------------------------------------------------------


def test_a_check_closes_the_sources_at_what_this_node_has_forgotten():
    cluster = with_value()
    cluster.restart("n1")
    deletion = cluster.delete_and_forget("n1")
    cluster.check("n1")
    assert cluster["n1"].value == b"value"
    assert cluster.deliver(deletion, "n0", "n2") == []


@pytest.mark.parametrize("is_trusted", [True, False], ids=["in sync", "untrusted"])
def test_a_check_closes_each_source_at_the_start_of_the_process(is_trusted):
    cluster = with_value()
    if not is_trusted:
        cluster.restart("n2")
    deletion = cluster.write(None, "n1")
    cluster.restart("n1")
    cluster.check("n1")
    assert cluster.deliver(deletion, "n0", "n2") == []


def test_a_restarted_process_acknowledges_no_write_from_before_its_start():
    cluster = with_value()
    deletion = cluster.stamp(None)
    cluster.restart("n1")
    assert cluster.deliver(deletion, "n1") == []
    assert cluster.deliver(cluster.stamp(b"later"), "n1") == ["n1"]
    cluster.check("n1")
    assert cluster.deliver(deletion, "n1", key=OTHER_KEY) == []


def test_a_new_member_acknowledges_a_write_that_was_under_way_at_its_start():
    cluster = with_value()
    deletion = cluster.stamp(None)
    cluster.change(put=["n3"], remove=["n0"])
    assert cluster.deliver(deletion, "n3") == ["n3"]


# --- too few previous owners ------------------------------------------------------------------------


def test_the_last_owner_in_sync_decides_alone_and_the_slot_is_reported():
    cluster = with_value()
    for node_id in "n1", "n2":
        cluster.restart(node_id)
    cluster.check("n1")
    assert (cluster["n1"].value, cluster["n1"].reports) == (b"value", ["at-risk"])


def test_an_owner_that_is_not_in_sync_does_not_empty_the_slot_by_what_it_has_forgotten():
    cluster = with_value()
    cluster.restart("n1")
    cluster.delete_and_forget("n0", "n1", key=OTHER_KEY)
    cluster.restart("n2")
    for node_id in "n2", "n1":
        cluster.check(node_id)
        assert cluster[node_id].value == b"value"


@pytest.mark.parametrize("first", IDS)
def test_a_resumed_copy_does_not_decide_alone(first):
    cluster = with_value()
    file = cluster.save("n0")
    cluster.write(None, "n1", "n2")
    for node_id in "n1", "n2":
        cluster.restart(node_id)
    assert sync_state(cluster.restart("n0", file)) == RESUMED
    for node_id in first, *IDS:
        cluster.check(node_id)
    assert [cluster[node_id].value for node_id in IDS] == [None] * 3
    assert cluster[first].reports == ["lost"]


def test_a_copy_from_a_recorded_full_stop_does():
    cluster = with_value()
    cluster.record = full_stop(cluster.record)
    file = cluster.save("n0")
    for node_id in "n1", "n2":
        cluster.restart(node_id)
    cluster.restart("n0", file, StateFileValidity("full", stop="5f0e3a1c9b7d2468", last=cluster.record))
    cluster.check("n1")
    assert cluster["n1"].value == b"value"


@pytest.mark.parametrize("first", IDS)
def test_an_emptied_slot_keeps_what_its_owners_have_acknowledged_before_the_last_one_restarted(first):
    cluster = with_value()
    for node_id in "n0", "n1":
        cluster.restart(node_id)
    cluster.write(b"later", "n0", "n1")
    cluster.wait(2)
    cluster.restart("n2")
    for node_id in first, *IDS:
        cluster.check(node_id)
    assert [cluster[node_id].value for node_id in IDS] == [b"later"] * 3


def test_an_emptied_slot_has_forgotten_all_before_its_fetch_and_keeps_later_writes():
    cluster = with_value()
    old = cluster.stamp(b"old")
    for node_id in IDS:
        cluster.restart(node_id)
    cluster.write(b"later", "n0", "n1")
    cluster.check("n0")
    assert (cluster["n0"].value, cluster["n0"].forgotten > old) == (b"later", True)


def test_only_writes_from_before_the_fetch_are_late_and_their_number_is_bounded():
    own_slots = OwnSlots(empty_store())
    own_slots.began = version_after(LATE_WRITES_MAX + 1)
    for unix_ms in range(LATE_WRITES_MAX + 2, -1, -1):
        own_slots.note_late_write(version_after(unix_ms))
    assert (len(own_slots.late_writes), max(own_slots.late_writes)) == (LATE_WRITES_MAX, version_after(LATE_WRITES_MAX))


# --- hand-overs and changes that replace each other -------------------------------------------------


def test_a_hand_over_drops_a_value_that_the_leaving_owners_do_not_confirm():
    cluster = with_value()
    cluster.delete_and_forget("n1", "n2")
    cluster.change(remove=["n1", "n2"])
    cluster.check("n0")
    cluster.settle()
    assert cluster.read("n0") is None


def test_a_hand_over_takes_no_copy_that_only_one_owner_confirms():
    cluster = with_value()
    cluster.delete_and_forget("n0", "n1")
    cluster.change(remove=["n1", "n2"])
    cluster.check("n0")
    assert cluster["n0"].value is None


def test_a_hand_over_takes_a_confirmed_copy_after_it_has_closed_its_owners_at_what_is_forgotten():
    cluster = with_value()
    deletion = cluster.delete_and_forget("n0")
    cluster.change(remove=["n1", "n2"])
    cluster.check("n0")
    assert cluster["n0"].value == b"value"
    assert cluster.deliver(deletion, "n1", "n2") == []


def test_after_a_ring_has_shrunk_without_a_hand_over_the_former_owners_still_count():
    cluster = with_value()
    cluster.delete_and_forget("n1", "n2")
    cluster.change(remove=["n2"])
    cluster.settle()
    cluster.check("n0")
    assert cluster["n0"].value is None


def test_a_new_owner_fetches_again_if_the_next_ring_is_replaced():
    cluster = with_value()
    cluster.change(put=["n3"], remove=["n0"])
    cluster.check("n3")
    cluster.write(None, "n1", "n2")
    cluster.change(put=["n0"], lost=["n1"])
    cluster.check("n3")
    cluster.settle()
    assert cluster.read("n0", "n3") is None


# --- state files ------------------------------------------------------------------------------------


def test_a_current_file_keeps_all_three_watermarks():
    cluster = with_value()
    late = cluster.stamp(b"late")
    cluster.wait(100)
    cluster.compare("n1")
    cluster.delete_and_forget("n1", key=OTHER_KEY)
    before = cluster["n1"].rebalancing.own_slots.state(SLOT)
    after = cluster.restart("n1", cluster.save("n1")).rebalancing.own_slots.state(SLOT)
    assert min(before.forgotten, before.verified, before.closed) > late
    assert (after.forgotten, after.verified, after.closed) == (before.forgotten, before.verified, before.closed)


def test_a_slot_of_a_damaged_file_has_forgotten_everything_before_it_was_saved():
    cluster = with_value()
    deletion = cluster.write(None, "n1", "n2")
    for number in range(3):
        cluster.write(bytes(200_000), "n1", key=b"{slot}%d" % number)
    file = cluster.save("n1")
    node = cluster.restart("n1", file[: len(file) * 3 // 4])
    assert (0 < node.store.items < 3, sync_state(node), node.forgotten > deletion) == (True, RESUMED, True)


def test_what_a_thinned_file_leaves_out_is_forgotten():
    cluster = with_value()
    deletion = cluster.write(None, "n1", "n2")
    for number in range(100):
        cluster.write(bytes(20_000), "n1", key=b"{slot}%d" % number)
    node = cluster.restart("n1", cluster.save("n1"), memory=1 << 20)
    assert (node.store.stored(SLOT, KEY), node.store.ghost(SLOT, KEY), sync_state(node)) == (None, None, RESUMED)
    assert deletion < node.forgotten < version_after(cluster.now.unix_ms - 200), "the newest writes are loaded"


def test_a_flush_whose_mark_has_ended_since_the_file_was_saved_is_forgotten():
    cluster = with_value()
    mark = FlushMark(b"", record_version(cluster.stamp(None)), cluster.now.unix_ms + 1000)
    cluster.use(cluster.record.amend("n0", "flushed", AdminCommands(flushes=(mark,))))
    cluster["n1"].store.flush((mark,))
    file = cluster.save("n1")
    cluster.wait(7200)
    node = cluster.restart("n1", file)
    assert (node.store.stored(SLOT, KEY), node.forgotten) == (None, mark.version)


def test_a_value_that_was_written_during_the_fetch_is_not_verified_beyond_its_forgotten_deletion():
    cluster = OneSlot()
    cluster.restart("n0")
    cluster.wait(1)
    cluster.write(b"value", *IDS)
    cluster.wait(1)
    cluster.delete_and_forget("n1", "n2")
    cluster.wait(LAG_MAX_S + 10)
    cluster.check("n0")
    assert cluster.read("n1", "n0") is None


def test_a_later_ring_does_not_make_an_emptied_slot_drop_what_was_written_since_the_restart():
    cluster = OneSlot()
    cluster.silent.add("n2")
    cluster.restart("n0")
    cluster.restart("n1")
    cluster.wait(1)
    for writer, reader, key in ("n1", "n0", OTHER_KEY), ("n0", "n1", OTHER_KEY + b"2"):
        cluster.write(b"other", writer, key=key)
        assert not cluster.try_check(reader)
    cluster.write(b"value", "n0", "n1")
    cluster.wait(5)
    cluster.change(lost=("n2",))
    for node_id in ["n0", "n1"] * 60:
        cluster.try_check(node_id, 1)
    cluster.settle()
    assert cluster.read("n0", "n1") == b"value"


@pytest.mark.parametrize("how", ["removed", "restarted"])
def test_a_source_that_was_still_empty_is_asked_again_if_the_last_earlier_owner_is_lost(how):
    cluster = with_value()
    cluster.change(put=("n3", "n4"), lost=("n1", "n2"))
    cluster.silent.add("n0")
    assert not cluster.try_check("n4")
    cluster.silent.discard("n0")
    cluster.check("n3")
    if how == "removed":
        cluster.change(put=("n5",), lost=("n0",))
    else:
        cluster.restart("n0")
        cluster["n4"].rebalancing.on_restart_of_peer(cluster.now)
    cluster.check("n4")
    assert cluster["n4"].value == b"value"


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (CompareTree, ("n0", (0,), bytes(15))),
        (PullRanges, (bytes(20), b"", True, False, False, b"1")),
        (RepairRecord, (KEY, b"", False, bytes(8))),
        (TreeDigests, ((b"",), bytes(16), bytes(16), b"1")),
    ],
)
def test_a_part_of_a_version_is_refused(kind, fields):
    with pytest.raises(ValidationError, match="not a version"):
        kind.decode(fields)


def test_a_hand_over_waits_for_departing_owners_that_are_silent_but_not_lost():
    cluster = with_value()
    cluster.write(b"newer", "n1", "n2")
    cluster.silent.update({"n1", "n2"})
    cluster.change(remove=("n1", "n2"))
    assert not cluster.try_check("n0", 2000)
    cluster.silent.clear()
    assert cluster.try_check("n0", 2000)
    assert (cluster["n0"].value, cluster["n0"].reports) == (b"newer", [])


@pytest.mark.parametrize("is_departing_owner_empty", [False, True])
def test_a_hand_over_goes_on_without_a_silent_owner_only_if_enough_others_answer(is_departing_owner_empty):
    cluster = with_value()
    if is_departing_owner_empty:
        cluster.delete_and_forget("n1", "n2")
        cluster.restart("n2")
    cluster.silent.add("n1")
    cluster.change(remove=("n2",))
    assert cluster.try_check("n0", 2000) is not is_departing_owner_empty
    cluster.silent.clear()
    assert cluster.try_check("n0", 2000)
    assert cluster["n0"].value == (None if is_departing_owner_empty else b"value")


def test_a_hand_over_keeps_no_value_in_doubt_if_the_departing_owner_is_out_of_reach():
    cluster = with_value()
    cluster.delete_and_forget("n1", "n2")
    cluster.intercept = lambda call, answer: (UNSENT, ("out of reach",)) if call.node_id == "n2" else answer
    cluster.change(remove=("n2",))
    assert not cluster.try_check("n0", 2000)
    cluster.change(lost=("n2",))
    for node_id in "n0", "n1":
        repair = cluster[node_id].repair
        assert cluster.work(node_id, lambda repair=repair: cluster.wait(RETRY_S) or not repair.is_copying)
    cluster.settle()
    assert cluster.read("n0", "n1") is None
