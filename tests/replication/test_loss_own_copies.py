"""What a node says of its own copies, as they are filled, thinned, given away, saved and loaded."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.support.replication.replicas import ring
from zephyr.config import SLOTS
from zephyr.protocol.loss_report import LossReport, slot_set
from zephyr.replication.loss.completeness import COMPLETE, EMPTY, LACKS_VALUES, PARTIAL, WAS_COMPLETE, pack_completeness
from zephyr.replication.loss.own_copies import OwnCopies
from zephyr.store.record import version_after
from zephyr.store.watermarks import Watermarks

SLOT, OTHER, LAST = 1, 2, SLOTS - 1
TURNOVER = 13
"""The count of evictions at which the store of these tests has evicted its three entries twice more."""


@pytest.fixture
def store():
    store = SimpleNamespace(evictions=7, items=3, slots=[])
    store.occupied_slots = lambda: store.slots
    return store


@pytest.fixture
def resumed():
    return set()


@pytest.fixture
def copies(store, resumed):
    return OwnCopies(b"n2".decode(), store, resumed)  # An id from the wire is not the same object as a literal.


def lost(*slots, first_ms=1000, last_ms=2000):
    return LossReport(first_ms, last_ms, ("n3",), slot_set(slots), slot_set(slots))


def test_data_makes_a_copy_partial_and_only_a_result_makes_it_complete(copies):
    levels = [(copies.level(LAST), copies.is_audited(LAST))]
    for step in (copies.receive, copies.complete, copies.receive):
        step([LAST], (), 0)
        levels.append((copies.level(LAST), copies.is_audited(LAST)))
    assert levels == [(EMPTY, False), (PARTIAL, False), (COMPLETE, True), (COMPLETE, True)]
    copies.interrupt()
    assert (copies.level(LAST), copies.is_audited(LAST)) == (LACKS_VALUES, False)


def test_a_file_counts_as_complete_where_it_has_lost_nothing(copies, resumed):
    resumed.update([SLOT, OTHER, LAST])
    copies.lower_file_level(OTHER)
    copies.complete([LAST], (), 0)
    assert [copies.level(slot) for slot in (0, SLOT, OTHER, LAST)] == [EMPTY, COMPLETE, LACKS_VALUES, COMPLETE]
    copies.interrupt()
    assert [copies.level(slot) for slot in (0, SLOT, OTHER, LAST)] == [EMPTY, COMPLETE, LACKS_VALUES, LACKS_VALUES]
    assert copies.for_file([SLOT, LAST])[SLOT :: LAST - SLOT] == bytes([COMPLETE, LACKS_VALUES])


def test_a_result_replaces_the_grade_from_the_file(copies, resumed):
    resumed.add(SLOT)
    copies.recall(bytes([pack_completeness(PARTIAL, 0)]))
    assert copies.for_file([SLOT]) == bytes([PARTIAL])
    copies.complete([SLOT], (), 0)
    assert (copies.level(SLOT), copies.for_file([SLOT])) == (COMPLETE, bytes([COMPLETE]))


def test_a_file_without_whole_slots_has_no_proofs(copies):
    assert copies.for_file([]) == b""


@pytest.mark.parametrize("count", [1, SLOTS])
def test_a_file_gives_no_grade_above_complete_and_narrows_no_spread(copies, resumed, count):
    resumed.add(LAST)
    copies.widen(3)
    copies.recall(bytes([pack_completeness(7, 2)]) * count)
    assert copies.for_file([LAST]) == bytes([pack_completeness(COMPLETE, 3)])
    copies.recall(bytes([pack_completeness(LACKS_VALUES, 4)]) * count)
    assert copies.for_file([LAST]) == bytes([pack_completeness(LACKS_VALUES, 4)])


@pytest.mark.parametrize("count", [0, 2, SLOTS - 1, SLOTS + 1])
def test_proofs_of_another_length_are_ignored(copies, resumed, count):
    resumed.add(0)
    copies.recall(bytes([pack_completeness(PARTIAL, 4)]) * count)
    assert copies.for_file([0]) == bytes([COMPLETE])


@pytest.mark.parametrize(
    ("evictions", "level"), [(7, WAS_COMPLETE), (TURNOVER, WAS_COMPLETE), (TURNOVER + 1, COMPLETE)]
)
def test_copies_that_were_left_out_are_missed_until_the_store_has_turned_over_twice(copies, store, evictions, level):
    copies.complete([SLOT], (), 0)
    copies.leave_out(["n1"])
    store.evictions = evictions
    assert (copies.level(SLOT), copies.level(OTHER)) == (level, EMPTY)


@pytest.mark.parametrize("last", ["n1", "n3"])
def test_they_are_missed_until_each_other_member_was_compared(copies, last):
    copies.complete([SLOT], (), 0)
    copies.leave_out(["n1", "n2"])
    copies.leave_out(["n3"])
    copies.caught_up_with("n3" if last == "n1" else "n1")
    assert copies.level(SLOT) == WAS_COMPLETE
    copies.caught_up_with(last)
    assert copies.level(SLOT) == COMPLETE


@pytest.mark.parametrize("last", ["n1", "n3"])
def test_after_a_change_of_the_ring_they_may_be_with_any_member(copies, last):
    copies.complete([SLOT], (), 0)
    copies.owners_changed(ring("n1", "n2", "n4"))
    assert copies.level(SLOT) == COMPLETE
    copies.leave_out(["n4"])
    copies.owners_changed(ring("n1", "n2", "n3"))
    copies.leave_out([])
    copies.caught_up_with("n3" if last == "n1" else "n1")
    assert copies.level(SLOT) == LACKS_VALUES
    copies.caught_up_with(last)
    assert copies.level(SLOT) == COMPLETE
    copies.leave_out(["n1"])
    assert copies.level(SLOT) == WAS_COMPLETE


@pytest.mark.parametrize(("evictions", "replica_count"), [(7, 3), (TURNOVER, 3), (TURNOVER + 1, 2)])
def test_an_unheard_owner_keeps_only_its_slots_wide(copies, store, evictions, replica_count):
    copies.complete([SLOT, OTHER], (), 0)
    copies.widen(2)
    copies.await_comparison([SLOT], ["n1"], 3)
    store.evictions = evictions
    assert (copies.replica_count(SLOT), copies.replica_count(OTHER)) == (replica_count, 2)
    assert copies.replicated_beyond(2, [SLOT, OTHER]) == ({SLOT} if replica_count == 3 else set())


def test_unheard_owners_add_up_until_all_were_compared(copies):
    copies.await_comparison([SLOT], ["n1"], 4)
    copies.await_comparison([OTHER], ["n3"], 3)
    copies.caught_up_with("n3")
    assert (copies.replica_count(SLOT), copies.replica_count(OTHER)) == (4, 4)
    copies.narrow([OTHER], 2)
    assert (copies.replica_count(SLOT), copies.replica_count(OTHER)) == (4, 2)
    copies.caught_up_with("n1")
    copies.await_comparison([LAST], ["n3"], 1)
    assert (copies.replica_count(SLOT), copies.replica_count(LAST)) == (0, 1)


def test_only_slots_with_data_and_a_wider_spread_need_a_hand_over(copies):
    copies.widen(3)
    copies.receive([SLOT, OTHER, LAST], (), 0)
    copies.narrow([OTHER], 2)
    copies.narrow([LAST], 1)
    assert [copies.replicated_beyond(count, [0, SLOT, OTHER, LAST]) for count in (2, 3)] == [{SLOT}, set()]


def test_a_slot_that_returns_is_partial_if_the_store_still_has_it(copies, store):
    slots = [0, SLOT, OTHER, 3, LAST]
    store.slots = [0, SLOT, OTHER, LAST]  # Slot 0 has only writes since this node became its owner.
    copies.complete([SLOT, OTHER, 3, LAST], (), 0)
    copies.keep_only({LAST})
    copies.keep_only({LAST})
    assert [copies.level(slot) for slot in slots] == [EMPTY, EMPTY, EMPTY, EMPTY, COMPLETE]
    copies.forget([OTHER])
    copies.keep_only(set(slots))
    assert [copies.level(slot) for slot in slots] == [EMPTY, PARTIAL, EMPTY, EMPTY, COMPLETE]


def test_writes_alone_give_an_owned_slot_no_grade(copies, store):
    store.slots = [SLOT]
    for _ in range(2):
        copies.keep_only({SLOT})
    assert copies.level(SLOT) == EMPTY


def test_an_owned_slot_keeps_its_grade_without_any_entry(copies):
    copies.complete([SLOT], (), 0)
    copies.keep_only({SLOT})
    assert copies.level(SLOT) == COMPLETE


@pytest.mark.parametrize(("since_ms", "has_survived"), [(999, True), (1500, True), (2000, True), (2001, False)])
def test_a_copy_has_survived_a_loss_if_it_had_data_by_then(copies, since_ms, has_survived):
    copies.receive([0, LAST], (), since_ms)
    copies.complete([0], (), 5000)
    assert copies.survivors_of(lost(0, OTHER)) == slot_set([0] if has_survived else [])


@pytest.mark.parametrize(("unix_ms", "slots"), [(999, [SLOT, LAST]), (1000, [LAST]), (2000, []), (2001, [])])
def test_a_copy_has_begun_with_its_first_data(copies, unix_ms, slots):
    copies.receive([SLOT], (), 1000)
    copies.complete([SLOT, LAST], (), 2000)
    assert copies.begun_after(unix_ms) == slot_set(slots)


def test_a_copy_that_was_made_after_a_known_loss_has_not_survived_it(copies):
    older, report = lost(3, first_ms=10, last_ms=20), lost(SLOT, OTHER, first_ms=2000)
    copies.receive([SLOT, LAST], (older, older, report), 500)
    copies.receive([OTHER], (older, older, report), 500)
    assert copies.survivors_of(report) == 0
    assert copies.survivors_of(lost(SLOT, LAST, first_ms=1500)) == slot_set([LAST]), "it was not known to be lost"
    assert copies.survivors_of(lost(SLOT, first_ms=2001, last_ms=2001)) == slot_set([SLOT]), "that is a later loss"
    copies.forget([SLOT])
    copies.receive([SLOT], (report,), 500)
    assert copies.survivors_of(report) == 0


def test_a_copy_of_a_survivor_has_survived_too(copies):
    """A later finding voids `survived`. If the first survivor has restarted by then, only this copy can restore it."""
    copies.receive([SLOT, OTHER], (replace(lost(SLOT, OTHER), survived=slot_set([SLOT])),), 2500)
    assert copies.survivors_of(lost(SLOT, OTHER, last_ms=3000)) == slot_set([SLOT])


def test_only_an_audited_copy_remembers_a_time_up_to_which_it_has_not_forgotten(copies, store):
    store.watermarks = Watermarks()
    store.watermarks.forget(OTHER, version_after(999))
    copies.receive([0], (), 0)
    copies.complete([OTHER, LAST], (), 0)
    assert [copies.remembering(unix_ms) for unix_ms in (0, 1000, 1001)] == [0, 1 << LAST, slot_set([OTHER, LAST])]
