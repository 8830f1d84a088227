"""Anti-entropy verifies a slot only as far as enough owners have closed, and have confirmed its values."""

from dataclasses import replace

import pytest

from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, OneSlot, ring_of
from tests.support.replication.replicas import StoreNode, at
from zephyr.protocol.model import FlushMark
from zephyr.protocol.operations.repair import Confirmations, ConfirmValues
from zephyr.protocol.operations.single_keys import RepairRecord
from zephyr.protocol.peer import Operation, Status
from zephyr.protocol.slot_states import unpack_states
from zephyr.replication.closing import LAG_MAX_S
from zephyr.replication.repair.value_check import NEWER_VERSION, NO_VALUE, OLDER_VALUE, SAME_VALUE, UnverifiedSlot
from zephyr.replication.repair.verification import Confirmed, Verification
from zephyr.store.record import VERSION_ZERO, record_version, version_after, version_unix_ms

pytestmark = pytest.mark.smoke


def with_value(**settings):
    cluster = OneSlot(**settings)
    cluster.write(b"value", *IDS)
    cluster.wait(10)
    return cluster


def compare_twice(cluster, node_id):
    """Values are checked one by one only in the second round that finds their slot behind."""
    cluster.wait(100)
    cluster.compare(node_id)
    cluster.compare(node_id)


def test_a_round_verifies_up_to_the_lag_with_one_other_owner():
    cluster = with_value()
    cluster.wait(100)
    cluster.silent.add("n2")
    began_ms = cluster.now.unix_ms
    cluster.compare("n0")
    assert version_unix_ms(cluster["n0"].verified) == began_ms + 1 - 1000 * LAG_MAX_S


@pytest.mark.parametrize(("write_quorum", "silent"), [("quorum", {"n1", "n2"}), ("1", {"n2"})])
def test_the_watermark_stands_still_while_too_few_owners_answer(write_quorum, silent):
    cluster = with_value(write_quorum=write_quorum)
    before, cluster.silent = cluster["n0"].verified, silent
    compare_twice(cluster, "n0")
    assert cluster["n0"].verified == before


def test_values_are_not_checked_round_after_round_while_the_owner_that_can_decide_one_is_silent():
    cluster = with_value()
    cluster.delete_and_forget("n1", "n2")
    cluster.silent.add("n2")
    compare_twice(cluster, "n0")
    asked = []
    cluster.intercept = lambda call, answer: asked.append(call.operation) or answer
    compare_twice(cluster, "n0")
    assert (Operation.CONFIRM in asked, cluster["n0"].value) == (False, b"value")
    cluster.silent.clear()
    compare_twice(cluster, "n0")
    assert cluster["n0"].value is None


def test_the_owners_of_a_round_acknowledge_no_write_below_what_it_verifies():
    cluster = with_value()
    deletion = cluster.stamp(None)
    cluster.wait(100)
    cluster.silent.add("n2")
    cluster.compare("n0")
    assert cluster["n0"].verified > deletion
    assert cluster.deliver(deletion, *IDS) == ["n2"]


def test_an_admitted_value_lowers_the_watermark_to_what_is_known_of_it():
    cluster = OneSlot()
    value = cluster.write(b"value", "n0", "n1")
    cluster.wait(10)
    deletion = cluster.delete_and_forget("n1")
    cluster.wait(100)
    cluster.silent.add("n0")
    cluster.compare("n2")
    assert cluster["n2"].verified > deletion
    cluster.silent.clear()
    assert cluster.call("n2", RepairRecord(KEY, value)).has_changed
    assert cluster.deliver(deletion, "n0") == ["n0"]
    assert cluster.read("n1", "n2") is None


def test_a_slot_is_not_verified_before_the_newer_versions_of_the_other_owner_have_arrived():
    cluster = with_value()
    deletion = cluster.write(None, "n1")
    cluster.wait(100)
    cluster.silent.add("n2")
    cluster.intercept = lambda call, answer: answer if call.operation == Operation.COMPARE_TREE else (Status.BUSY, ())
    cluster.compare("n0")
    assert (cluster["n0"].value, cluster["n0"].verified < deletion) == (b"value", True)
    cluster.intercept = lambda _call, answer: answer
    cluster.compare("n0")
    assert (cluster["n0"].value, cluster["n0"].verified > deletion) == (None, True)


def test_a_value_whose_deletion_is_forgotten_is_dropped_in_the_second_round():
    cluster = with_value()
    cluster.write(b"kept", *IDS, key=OTHER_KEY)
    deletion, node = cluster.delete_and_forget("n1", "n2"), cluster["n0"]
    cluster.wait(100)
    cluster.compare("n0")
    assert (node.value, node.verified < deletion) == (b"value", True)
    cluster.compare("n0")
    assert (node.value, node.verified > deletion, node.reports) == (None, True, [])
    assert node.store.stored(SLOT, OTHER_KEY)


def test_a_value_that_a_silent_owner_may_confirm_stays_and_its_slot_is_not_verified():
    cluster = with_value()
    deletion = cluster.delete_and_forget("n1")
    cluster.silent.add("n2")
    compare_twice(cluster, "n0")
    assert Operation.CONFIRM in [operation for _, operation, _ in cluster.calls]
    assert (cluster["n0"].value, cluster["n0"].verified < deletion) == (b"value", True)


def test_a_newer_version_at_one_owner_outweighs_the_confirmation_of_another():
    cluster = with_value()
    deletion, node = cluster.write(None, "n2"), cluster["n0"]
    values = node.rebalancing.value_check
    values.begin({SLOT: UnverifiedSlot(node.verified, record_version(deletion), lambda *_: None)})
    assert cluster.work("n0", lambda: not values.unverified_slots)
    assert (node.value, cluster["n1"].value) == (None, b"value")


def test_a_flush_that_the_other_owners_have_forgotten_removes_the_value_although_no_gap_has_changed():
    cluster = with_value()
    mark = FlushMark(b"", record_version(cluster.stamp(None)), cluster.now.unix_ms + 1000)
    for node_id in "n1", "n2":
        cluster[node_id].store.flush((mark,))
        for unix_ms in [cluster.now.unix_ms] * 20 + [mark.ends_unix_ms]:
            cluster[node_id].store.sweep(unix_ms, 100)
        assert (cluster[node_id].value, cluster[node_id].store.flush_marks) == (None, ())
    compare_twice(cluster, "n0")
    assert cluster["n0"].value is None


def test_the_last_copy_of_an_evicted_value_stays_verified_while_its_holder_misses_no_write():
    cluster = with_value()
    for node_id in "n1", "n2":
        cluster[node_id].store.lose(SLOT, KEY)
    for _ in range(3):
        deletion = cluster.delete_and_forget(*IDS, key=OTHER_KEY)
        compare_twice(cluster, "n0")
    assert (cluster["n0"].value, cluster["n0"].verified > deletion) == (b"value", True)


@pytest.mark.parametrize(
    "reply",
    [(), (b"", b""), (b"\0\0", b""), (b"\0", b"\xc1"), (b"\0", b"\x91\x92\x90\x90"), ("text", 1)],
    ids=["no fields", "too few statements", "too many", "no states", "a short state", "other types"],
)
def test_a_malformed_confirmation_drops_nothing_and_verifies_nothing(reply):
    cluster = with_value()
    deletion = cluster.delete_and_forget("n1", "n2")
    cluster.intercept = lambda call, answer: (Status.OK, reply) if call.operation == Operation.CONFIRM else answer
    compare_twice(cluster, "n0")
    assert Operation.CONFIRM in [operation for _, operation, _ in cluster.calls]
    assert (cluster["n0"].value, cluster["n0"].verified < deletion) == (b"value", True)


def test_an_owner_says_what_it_has_of_each_key_after_it_has_closed():
    cluster = OneSlot()
    store, records = cluster["n0"].store, [cluster.stamp(b"value") for _ in range(3)]
    expected = {b"{slot}nothing": NO_VALUE}
    for record, of_value, of_ghost in zip(
        records, (OLDER_VALUE, SAME_VALUE, NEWER_VERSION), (NO_VALUE, NO_VALUE, NEWER_VERSION), strict=True
    ):
        value_key, ghost_key = b"{slot}value %d" % of_value, b"{slot}ghost %d" % of_value
        cluster.deliver(record, "n0", key=value_key)
        cluster.deliver(record, "n0", key=ghost_key)
        store.lose(SLOT, ghost_key)
        expected |= {value_key: of_value, ghost_key: of_ghost}
    asked = record_version(records[1])
    reply = cluster.call("n0", ConfirmValues(tuple(expected), asked * len(expected), asked))
    assert list(reply.statements) == list(expected.values())
    assert unpack_states(reply.states)[SLOT].closed == asked


@pytest.mark.parametrize("count", [0, 2])
def test_a_question_without_one_version_for_each_key_is_refused(count):
    request = ConfirmValues((KEY,), VERSION_ZERO * count, VERSION_ZERO)
    assert OneSlot(["n0"]).call("n0", request).status == Status.BAD_REQUEST


def test_an_owner_with_another_ring_confirms_nothing():
    cluster, request = OneSlot(["n0"]), ConfirmValues((KEY,), VERSION_ZERO, VERSION_ZERO)
    assert isinstance(cluster.call("n0", request), Confirmations)
    cluster.record = cluster.record.amend("n0", "flushed", cluster.record.admin_commands)
    assert cluster.call("n0", request).status == Status.OTHER_RING


# --- the confirmations of a round ---------------------------------------------------------------------


def version(second):
    return version_after(at(second).unix_ms)


class Rounds:
    """The verification of n0, which has closed at second 900. The test plays its comparisons."""

    def __init__(self, **settings):
        node, ring = StoreNode("n0"), ring_of(IDS, 3)
        node.transfers.settings = replace(node.transfers.settings, **settings)
        self.rebalancing, self.watermarks = node.rebalancing, node.store.watermarks
        self.rebalancing.holding_ring, self.rebalancing.rings = ring, (ring,)
        self.watermarks.close(version(900))
        self.verification = Verification(node.transfers, node.rebalancing)

    def confirm(self, node_id, closed_s, forgotten_everywhere=VERSION_ZERO):
        """Return how far the slot is verified after a member's confirmation."""
        self.verification.take(node_id, Confirmed(version(closed_s), forgotten_everywhere, ()), at(1000))
        return self.watermarks.verified[SLOT]

    def find_behind(self, *confirming):
        """Play a round that finds the slot behind. Return whether another is due, and whether a check has begun."""
        self.verification.begin_round()
        self.verification.note_behind([SLOT])
        for node_id in confirming:
            self.confirm(node_id, 800)
        return self.verification.end_round(at(1000)), SLOT in self.rebalancing.value_check.unverified_slots

    def begin_fetch(self):
        self.rebalancing.checks.begin([SLOT], is_trusted=True, is_in_sync=True)

    def begin_value_check(self):
        self.rebalancing.value_check.begin({SLOT: UnverifiedSlot(VERSION_ZERO, version(900), lambda *_: None)})


def test_a_slot_is_verified_as_far_as_all_that_confirm_it_have_closed():
    rounds = Rounds()
    assert rounds.confirm("n1", 700) == version(700)
    assert rounds.confirm("n2", 800, forgotten_everywhere=version(700)) == version(700)
    assert rounds.confirm("n1", 850) == version(800)


def test_an_owner_that_has_forgotten_a_flush_confirms_only_slots_that_are_verified_up_to_it():
    rounds = Rounds()
    rounds.confirm("n1", 700)
    assert rounds.confirm("n1", 800, forgotten_everywhere=version(701)) == version(700)
    assert rounds.confirm("n1", 800, forgotten_everywhere=version(700)) == version(800)


def test_a_slot_whose_writes_may_lie_among_more_owners_needs_all_that_remain():
    rounds = Rounds()
    rounds.rebalancing.audit.copies.complete([SLOT], (), 0)
    rounds.rebalancing.audit.copies.widen(len(IDS) + 1)
    assert [rounds.confirm(node_id, 800) for node_id in ("n1", "n2")] == [VERSION_ZERO, version(800)]


@pytest.mark.parametrize(
    ("write_quorum", "expected"), [("all", version(900)), ("quorum", VERSION_ZERO)], ids=["all", "quorum"]
)
def test_before_a_new_ring_a_node_verifies_alone_only_if_no_write_could_miss_it(write_quorum, expected):
    rounds = Rounds(write_quorum=write_quorum)
    rounds.verification.ring_changed(at(1000))
    assert rounds.watermarks.verified[SLOT] == expected


def test_no_round_verifies_a_slot_that_is_being_fetched_or_may_be_soon():
    fetching, scanning = Rounds(), Rounds()
    fetching.begin_fetch()
    scanning.rebalancing.refetch(at(1000))
    assert fetching.confirm("n1", 800) == scanning.confirm("n1", 800) == VERSION_ZERO


@pytest.mark.parametrize("begin", [Rounds.begin_fetch, Rounds.begin_value_check])
def test_a_value_that_came_during_a_check_limits_it_also_after_a_new_round_has_begun(begin):
    rounds = Rounds()
    begin(rounds)
    assert rounds.watermarks.admit(SLOT, version(100))
    rounds.verification.begin_round()
    rounds.watermarks.verify([SLOT], version(900))
    assert rounds.watermarks.verified[SLOT] == version(100)


def test_a_slot_that_is_behind_hurries_one_more_round_and_is_then_checked():
    rounds = Rounds()
    assert [rounds.find_behind() for _ in range(3)] == [(True, False), (False, True), (False, True)]


def test_a_slot_is_not_behind_if_another_owner_confirms_it_or_it_is_being_fetched():
    rounds = Rounds()
    assert rounds.find_behind("n2") == (False, False)
    rounds.begin_fetch()
    assert rounds.find_behind() == (False, False)
