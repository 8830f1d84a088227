"""A smaller ring or a restart improves neither the completeness level of a copy nor its replica count."""

import pytest

from tests.support.replication.audits import SLOT, Owner, first, full_stop, places
from tests.support.replication.replicas import at, ring
from zephyr.config import SLOTS
from zephyr.replication.loss.completeness import COMPLETE, EMPTY, LACKS_VALUES, PARTIAL, SAVED, pack_completeness


@pytest.mark.parametrize(
    ("own", "other", "is_intact"),
    [
        ((COMPLETE, 3), (COMPLETE, 3), True),
        ((COMPLETE, 3), (SAVED, 3), False),
        ((LACKS_VALUES, 2), (SAVED, 3), False),
        ((LACKS_VALUES, 2), (SAVED, 2), True),
        ((COMPLETE, 2), (SAVED, 3), True),
        ((COMPLETE, 3), (SAVED, 2), False),
        ((COMPLETE, 2), (EMPTY, 3), True),
    ],
)
def test_owners_that_a_spread_implies_and_the_ring_lacks_count_as_empty(own, other, is_intact):
    owner = Owner(first("n1", "n2"), is_complete=False)
    owner.load(bytes([pack_completeness(*own)]))
    assert (owner.judge(n2=pack_completeness(*other)) == []) == is_intact
    assert owner.copies.completeness_byte(SLOT) == pack_completeness(COMPLETE, 2), "one loss is reported once"


def test_a_full_stop_during_a_hand_over_reports_nothing_and_keeps_the_spread():
    owner = Owner(first("n1", "n2", "n3"))
    owner.follow(owner.record.next("n2", "removed", lost=["n3"]))
    owner.audit.begin([SLOT], is_hand_over=True)
    owner.follow(full_stop(owner.record))
    assert (owner.findings, owner.audit.former_holders.gone) == ([], ("n3",))
    assert owner.copies.for_file([SLOT]) == bytes([pack_completeness(COMPLETE, 3)])


def test_a_larger_ring_raises_the_spread_once_the_smaller_one_takes_no_writes():
    owner = Owner(first("n1", "n2"))
    owner.follow(owner.record.next("n2", "joined", put=places("n3")))
    assert owner.copies.replica_count(SLOT) == 2
    owner.follow(owner.record.advance("n2").advance("n2"))
    assert owner.copies.replica_count(SLOT) == 3


@pytest.mark.parametrize("end", ["comparison", "turnover"])
def test_a_hand_over_that_has_not_heard_an_owner_keeps_the_spread_for_a_while(end, monkeypatch):
    owner = Owner(first("n1", "n2", "n3"))
    owner.follow(owner.record.next("n1", "removed", lost=["n3"]))
    assert owner.judge() == []
    owner.follow(owner.record.advance("n1").advance("n1"))
    assert (owner.copies.completeness_byte(SLOT), owner.audit.to_compare) == (pack_completeness(COMPLETE, 3), {"n2"})
    if end == "comparison":
        owner.copies.caught_up_with("n2")
    else:
        monkeypatch.setattr(type(owner.node.store), "evictions", 1)
    assert owner.copies.completeness_byte(SLOT) == pack_completeness(COMPLETE, 2)


def test_a_removed_node_keeps_its_grade_only_in_the_ring_that_it_has_left():
    owner = Owner(first("n1", "n2", "n3"))
    removed = owner.record.next("n2", "removed", lost=["n1"])
    owner.follow(removed)
    assert owner.copies.level(SLOT) == LACKS_VALUES
    owner.follow(removed.advance("n2"))
    assert owner.copies.level(SLOT) == PARTIAL


def test_a_ring_that_shrinks_without_a_hand_over_has_its_slots_judged():
    owner = Owner(first("n1", "n2", "n3"))
    rebalancing = owner.node.rebalancing
    for record in (owner.record, owner.record.next("n1", "taken over", lost=["n1", "n2", "n3"], put=places("n1"))):
        owner.follow(record)
        rebalancing.ring_changed(ring(*record.ids), record.version, at(1))
        while rebalancing.is_scanning:
            rebalancing.poll((), at(1))
    assert SLOT in owner.audit.unjudged


@pytest.mark.parametrize(("is_gone", "findings"), [(False, []), (True, [(("n1", "n2"), "at-risk")])])
def test_a_source_that_goes_before_a_large_collection_has_arrived_counts_as_empty(is_gone, findings):
    owner = Owner(first("n1", "n2"), is_complete=False)
    owner.judge([SLOT], n2=pack_completeness(COMPLETE, 2))
    if is_gone:
        owner.follow(owner.record.next("n1", "removed", lost=["n2"]))
    owner.audit.resume()
    owner.audit.poll(set(), at(2))
    assert owner.findings == findings


def test_a_slot_that_no_audit_has_judged_is_not_saved_as_complete():
    owner = Owner(first("n1", "n2", "n3"))
    completeness_bytes = owner.copies.for_file([SLOT, SLOT + 1])
    assert (len(completeness_bytes), completeness_bytes[:2]) == (
        SLOTS,
        bytes([pack_completeness(COMPLETE, 3), pack_completeness(PARTIAL, 3)]),
    )
    restarted = Owner(first("n1", "n2"), is_complete=False)
    restarted.node.rebalancing.resume([SLOT + 1])
    restarted.load(completeness_bytes)
    assert restarted.audit.for_page([SLOT, SLOT + 1]) == completeness_bytes[:2]


def test_a_value_that_the_check_drops_lowers_the_saved_grade_of_its_slot_alone():
    owner = Owner(first("n1", "n2", "n3"), is_complete=False)
    owner.node.rebalancing.resume([SLOT + 1])
    owner.load(bytes([pack_completeness(COMPLETE, 3)]))
    owner.copies.lower_file_level(SLOT)
    assert owner.copies.for_file([SLOT, SLOT + 1])[:2] == bytes(
        [pack_completeness(LACKS_VALUES, 3), pack_completeness(COMPLETE, 3)]
    )


def test_a_node_that_has_left_copies_out_saves_no_slot_as_complete():
    owner = Owner(first("n1", "n2", "n3"))
    owner.copies.leave_out(["n2"])
    assert owner.copies.for_file([SLOT]) == bytes([pack_completeness(LACKS_VALUES, 3)])


def test_a_file_without_proofs_is_complete_in_the_present_ring():
    owner = Owner(first("n1", "n2"), is_complete=False)
    owner.load(b"")
    assert owner.copies.completeness_byte(SLOT) == pack_completeness(COMPLETE, 2)
