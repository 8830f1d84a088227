"""A copy that was on its way while its key was deleted stays out, even if the deletion is forgotten by then."""

from itertools import permutations

import pytest

from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, TOMBSTONE_BYTES, OneSlot
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.repair import RestoreCopies
from zephyr.protocol.operations.single_keys import FastAcceptRecord, RepairRecord, WriteRecord
from zephyr.protocol.peer import Operation, Status
from zephyr.store.record import VERSION_ZERO, HybridLogicalClock, pack_record, record_version

LATE_CALLS = {
    "write": WriteRecord,
    "hint": lambda key, record: RepairRecord(key, record, is_hint=True),
    "repair": RepairRecord,
    "restored copy": lambda key, record: RestoreCopies(((key, record),)),
}


@pytest.mark.parametrize("call", LATE_CALLS.values(), ids=list(LATE_CALLS))
def test_a_late_value_enters_only_if_it_is_newer_than_what_is_forgotten(call):
    cluster = OneSlot()
    old = cluster.stamp(b"old")
    cluster.delete_and_forget("n0")
    cluster.call("n0", call(KEY, old))
    assert cluster["n0"].value is None
    cluster.call("n0", call(KEY, cluster.stamp(b"new")))
    assert cluster["n0"].value == b"new"


@pytest.mark.parametrize("call", LATE_CALLS.values(), ids=list(LATE_CALLS))
def test_a_late_value_still_replaces_an_older_one(call):
    cluster = OneSlot()
    cluster.write(b"older", "n0")
    late = cluster.stamp(b"late")
    cluster.delete_and_forget("n0", key=OTHER_KEY)
    cluster.call("n0", call(KEY, late))
    assert cluster["n0"].value == b"late"


def test_a_repair_counts_as_verified_by_its_sender_and_a_hint_does_not():
    cluster = OneSlot()
    old = cluster.stamp(b"old")
    verified = record_version(cluster.delete_and_forget("n0", key=OTHER_KEY))
    assert not cluster.call("n0", RepairRecord(KEY, old, is_hint=True, verified=verified)).has_changed
    assert cluster.call("n0", RepairRecord(KEY, old, verified=verified)).has_changed


def test_a_write_that_was_accepted_before_is_not_acknowledged_again_once_its_deletion_is_forgotten():
    cluster = OneSlot()
    old = cluster.write(b"old", "n0")
    cluster.delete_and_forget("n0")
    assert cluster.deliver(old, "n0") == []


@pytest.mark.parametrize("is_forgotten", [True, False], ids=["forgotten since", "merely missed"])
def test_the_fast_path_of_an_update_needs_a_base_that_the_owner_confirms(is_forgotten):
    cluster = OneSlot()
    base = record_version(cluster.write(b"5", "n0"))
    if is_forgotten:
        cluster.delete_and_forget("n1")
    cluster.wait(1)
    record = pack_record(HybridLogicalClock("n0").stamp_update(cluster.now.unix_ms), b"6")
    reply = cluster.call("n1", FastAcceptRecord(KEY, record, base, VERSION_ZERO))
    assert (reply == Refusal(Status.OTHER_BASE), cluster["n1"].value) == (is_forgotten, None if is_forgotten else b"6")


def test_anti_entropy_does_not_fetch_a_value_whose_deletion_is_forgotten():
    cluster = OneSlot()
    cluster.write(b"old", *IDS)
    cluster.delete_and_forget("n1", "n2")
    cluster.write(b"new", "n0", key=OTHER_KEY)
    cluster.compare("n1")
    assert (cluster["n1"].value, bool(cluster["n1"].store.stored(SLOT, OTHER_KEY))) == (None, True)


@pytest.mark.parametrize("is_new_owner", [True, False], ids=["rebalancing", "anti-entropy"])
def test_a_slow_page_does_not_bring_a_key_that_was_deleted_meanwhile(is_new_owner):
    cluster, deleted = OneSlot(), []
    for key in KEY, OTHER_KEY:
        cluster.write(b"old", "n1", "n2", key=key)

    def delete_meanwhile(call, answer):
        if call.operation == Operation.PULL_RANGES and b"old" in answer[1][0] and not deleted:
            deleted.append(cluster.delete_and_forget(*IDS))
        return answer

    cluster.intercept = delete_meanwhile
    if is_new_owner:
        cluster.restart("n0")
        cluster.check("n0")
        assert cluster["n0"].store.stored(SLOT, OTHER_KEY)
    else:
        cluster.compare("n0")
    assert deleted
    assert cluster["n0"].value is None


def test_a_page_does_not_bring_the_value_whose_deletion_it_pushes_out():
    cluster = OneSlot()
    old, node = cluster.stamp(b"old"), cluster["n0"]
    node.store.discard(SLOT, KEY, record_version(cluster.stamp(None)))
    crowd = [(b"{slot}%d" % number, cluster.stamp(None)) for number in range(TOMBSTONE_BYTES // 20)]
    cluster.call("n0", RestoreCopies((*crowd, (KEY, old))))
    assert (node.value, node.store.ghost(SLOT, KEY)) == (None, None)


@pytest.mark.parametrize("has_room", [True, False], ids=["room", "no room"])
@pytest.mark.parametrize("order", [*permutations(IDS)], ids=", ".join)
def test_a_new_owner_outvotes_a_stale_source_in_any_order(has_room, order):
    cluster, (stale, older, newer) = OneSlot(), order
    cluster[older].store.discard(SLOT, KEY, record_version(cluster.stamp(None)))
    cluster.write(b"old", stale)
    cluster.write(b"kept", *IDS, key=OTHER_KEY)
    cluster[newer].store.discard(SLOT, KEY, record_version(cluster.stamp(None)))
    cluster.change(put=["n3"], remove=["n0"])
    if not has_room:
        cluster["n3"].forget()
    cluster.check("n3")
    assert (cluster["n3"].value, bool(cluster["n3"].store.stored(SLOT, OTHER_KEY))) == (None, True)
    cluster["n3"].store.check_invariants()
