"""When the audit judges a slot, what it reports, and whom it names."""

import pytest

from tests.support.replication.audits import EPOCH, SLOT, Owner, first, full_stop, places, settled
from tests.support.replication.replicas import at, ring
from zephyr.config import MEMBERS_MAX, SLOTS
from zephyr.protocol.loss_report import LossReport, slot_set
from zephyr.protocol.model import CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN
from zephyr.replication.loss.audit import SLICE_SLOTS
from zephyr.replication.loss.completeness import (
    COMPLETE,
    EMPTY,
    LACKS_VALUES,
    PARTIAL,
    SAVED,
    WAS_COMPLETE,
    pack_completeness,
)
from zephyr.replication.loss.former_holders import FormerHolders
from zephyr.ring.slots import key_slot
from zephyr.store.record import version_after

THREE = first("n1", "n2", "n3")
FOUR = first("n1", "n2", "n3", "n4")
UNFINISHED = first("n1", "n2", "n3", version=CLUSTER_VERSION_MIN)
UPGRADED = UNFINISHED.upgrade("n2", CLUSTER_VERSION_MAX)


def slot_where(wanted, *rings):
    """Return a slot whose owners in each of these rings satisfy a condition."""
    built = [ring(*ids) for ids in rings]
    return next(slot for slot in range(SLOTS) if wanted(*[item.owners(slot) for item in built]))


def takeover(record, *ids):
    return record.next("n1", "taken over", lost=record.ids, put=places(*ids))


# --- the ring -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("founder", "level"), [(EPOCH - 1, EMPTY), (int(str(EPOCH)), COMPLETE), (EPOCH + 1, EMPTY)])
def test_only_the_process_that_has_founded_a_cluster_starts_complete(founder, level):
    owner = Owner(first("n1", "n2", founder=founder), is_complete=False)
    assert owner.copies.completeness_byte(SLOT) == pack_completeness(level, 2)
    owner.copies.forget([SLOT])
    owner.follow(owner.record.next("n2", "joined", put=places("n3")))
    assert owner.copies.level(SLOT) == EMPTY


@pytest.mark.parametrize(("before", "after", "level"), [(1, 2, EMPTY), (2, 1, EMPTY), (1, 1, COMPLETE)])
def test_the_copies_of_another_cluster_count_for_nothing(before, after, level):
    owner = Owner(first("n1", "n2", created_unix_ms=before))
    owner.follow(first("n1", "n2", created_unix_ms=after))
    assert owner.copies.level(SLOT) == level


@pytest.mark.parametrize("is_seen", [False, True])
def test_a_node_that_was_removed_and_added_between_two_records_has_missed_writes(is_seen):
    owner = Owner(UPGRADED)
    removed = owner.record.next("n2", "removed", lost=["n1"])
    owner.follow(*[removed] * is_seen, removed.next("n2", "joined", put=places("n1")))
    assert owner.copies.level(SLOT) == LACKS_VALUES


@pytest.mark.parametrize("record", [THREE, UPGRADED], ids=["first", "second"])
def test_a_node_that_gets_a_new_place_in_the_very_next_record_has_missed_nothing(record):
    owner = Owner(record)
    owner.follow(takeover(owner.record, "n1"))
    assert owner.copies.completeness_byte(SLOT) == pack_completeness(COMPLETE, 3)


def test_a_draining_node_keeps_its_grades_until_it_has_handed_its_slots_over():
    owner, drained = Owner(THREE), THREE.next("n2", "drained", remove=["n1"])
    owner.follow(drained, drained.advance("n2"))
    assert owner.copies.completeness_byte(SLOT) == pack_completeness(COMPLETE, 3)
    owner.follow(settled(drained))
    assert owner.copies.level(SLOT) == EMPTY


def test_a_slot_that_has_gone_to_a_new_member_is_empty_and_needs_no_result():
    slot = slot_where(lambda owners: "n1" not in owners, FOUR.ids)
    owner, joined = Owner(THREE, slot=slot), THREE.next("n2", "joined", put=places("n4"))
    owner.fetch()
    owner.follow(joined)
    assert (owner.copies.level(slot), owner.audit.unjudged) == (COMPLETE, {slot})
    owner.follow(settled(joined))
    assert (owner.copies.level(slot), owner.audit.unjudged) == (EMPTY, set())


def test_a_joiner_takes_its_spread_from_the_new_ring_alone():
    owner = Owner(first("n2"), is_complete=False)
    assert owner.copies.replica_count(SLOT) == 0
    owner.follow(owner.record.next("n2", "joined", put=places("n1")))
    assert owner.copies.replica_count(SLOT) == 2


def test_a_member_that_was_lost_and_joins_again_owns_nothing_by_the_former_ring():
    owner = Owner(first("n1", "n2"))
    removed = owner.record.next("n2", "removed", lost=["n1"])
    owner.follow(removed, removed.next("n2", "joined", put=places("n1", "n3")))
    assert owner.copies.replica_count(SLOT) == 3


def test_a_draining_node_takes_its_spread_from_the_former_ring():
    owner = Owner(THREE.next("n2", "drained", remove=["n1"]), is_complete=False)
    assert owner.copies.replica_count(SLOT) == 3


def test_a_ring_without_members_does_not_hide_who_had_the_data():
    owner = Owner(first("n2", "n3"), is_complete=False)
    empty = owner.record.next("n2", "left", lost=["n2", "n3"])
    owner.follow(empty, empty.next("n1", "joined", put=places("n1")))
    assert owner.judge() == [(("n2", "n3"), "lost")]


# --- the way of a slot --------------------------------------------------------------------------------------


def test_a_slot_has_its_result_only_after_its_last_source_and_its_last_body():
    audit = Owner(THREE, is_complete=False).audit
    steps = [
        lambda: audit.begin([SLOT], is_hand_over=False),
        lambda: audit.end({SLOT}),
        lambda: audit.poll({SLOT, SLOT + 1}, at(1)),
        audit.resume,
        lambda: audit.poll({SLOT + 1}, at(1)),
        lambda: audit.begin([SLOT], is_hand_over=False),
    ]
    states = []
    for step in steps:
        step()
        states.append(
            (audit.wants_completeness, audit.has_work, audit.unjudged, audit.is_idle, bool(audit.log.reports))
        )
    is_open, due = (True, False, {SLOT}, False, False), (False, True, {SLOT}, False, False)
    deferred, complete = (False, False, {SLOT}, False, False), (False, False, set(), True, True)
    assert states == [is_open, due, deferred, due, complete, complete]


def test_each_slice_judges_a_bounded_number_of_slots():
    audit, slots = Owner(THREE, is_complete=False).audit, range(2 * SLICE_SLOTS + 1)
    audit.begin(list(slots), is_hand_over=False)
    audit.end(set(slots))
    audit.poll(set(slots), at(1))
    audit.poll(set(slots), at(1))
    audit.resume()
    audit.poll(set(), at(1))
    assert len(audit.unjudged) == SLICE_SLOTS + 1


@pytest.mark.parametrize("unfinished", [(), [SLOT]], ids=["due", "deferred"])
def test_a_slot_that_is_opened_again_forgets_what_its_sources_have_said(unfinished):
    owner, other = Owner(first("n1", "n2"), is_complete=False), SLOT + 1
    owner.audit.begin([other], is_hand_over=False)
    owner.audit.take_completeness("n2", owner.record.version, {other: COMPLETE}, at(1))
    owner.fetch(n2=COMPLETE)
    if unfinished:
        owner.audit.poll(set(unfinished), at(1))
    owner.audit.begin([SLOT], is_hand_over=False)
    owner.audit.resume()
    assert not owner.audit.has_work
    owner.audit.end({SLOT, other})
    owner.audit.poll(set(), at(1))
    assert [report.affected for report in owner.audit.log.reports] == [slot_set([SLOT])]


def test_what_a_source_says_of_a_slot_that_is_not_open_is_ignored():
    owner = Owner(first("n1", "n2"), is_complete=False)
    owner.fetch()
    owner.audit.take_completeness("n2", owner.record.version, {SLOT: COMPLETE}, at(1))
    owner.audit.poll(set(), at(1))
    assert owner.findings == [(("n1", "n2"), "lost")]


@pytest.mark.parametrize(("sent", "level"), [(EMPTY, EMPTY), (SAVED, EMPTY), (PARTIAL, PARTIAL), (COMPLETE, PARTIAL)])
def test_neither_an_empty_source_nor_an_unconfirmed_file_brings_data(sent, level):
    owner = Owner(THREE, is_complete=False)
    owner.fetch(n2=pack_completeness(sent, 3))
    assert owner.copies.level(SLOT) == level


@pytest.mark.parametrize("change", [{"put": places("n4")}, {"lost": ["n2"]}], ids=["this node learns", "it is removed"])
def test_no_slot_is_judged_while_a_source_has_a_newer_ring(change):
    owner = Owner(THREE, is_complete=False)
    newer = THREE.next("n3", "changed", **change)
    owner.fetch()
    owner.audit.take_completeness("n2", (settled(newer) if "lost" in change else newer).version, {}, at(1))
    assert not owner.audit.has_work
    owner.follow(newer)
    assert owner.audit.has_work


def test_a_slot_that_leaves_this_node_is_left_to_its_new_owners_unless_it_stays_after_all():
    owner = Owner(UNFINISHED, is_complete=False)
    owner.follow(UNFINISHED.next("n2", "drained", remove=["n1"]))
    assert (owner.judge(), owner.audit.is_idle, owner.copies.level(SLOT)) == ([], False, EMPTY)
    owner.follow(owner.record.upgrade("n2", CLUSTER_VERSION_MAX))
    assert not owner.audit.has_work, "the rings are the same"
    owner.follow(full_stop(owner.record))
    owner.audit.poll(set(), at(1))
    assert owner.findings == [(("n1", "n2", "n3"), "lost")]


def test_a_slot_that_was_left_to_others_has_a_result_if_it_is_fetched_again():
    owner = Owner(THREE, is_complete=False)
    owner.follow(THREE.next("n2", "drained", remove=["n1"]))
    owner.judge()
    assert (owner.judge(n2=COMPLETE, n3=COMPLETE), owner.audit.is_idle) == ([], True)


# --- verdicts -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("is_complete", "findings"), [(True, []), (False, [(("n1",), "at-risk")])])
def test_copies_that_were_left_out_cause_a_loss_only_at_a_later_restart(is_complete, findings):
    owner = Owner(THREE, is_complete=is_complete)
    assert owner.judge(n2=WAS_COMPLETE, n3=WAS_COMPLETE if not is_complete else EMPTY) == findings


def test_intact_slots_and_those_that_leave_hide_no_loss_in_the_same_slice():
    joined, slots = THREE.next("n2", "joined", put=places("n4")), range(0, SLOTS, 17)
    owner = Owner(THREE, is_complete=False)
    owner.follow(joined)
    owner.audit.begin(list(slots), is_hand_over=False)
    for source in ("n2", "n3"):
        owner.audit.take_completeness(source, joined.version, dict.fromkeys(slots[::2], COMPLETE), at(1))
    owner.audit.end(set(slots))
    owner.audit.poll(set(), at(1))
    staying = [slot for slot in slots[1::2] if "n1" in ring(*joined.ids).owners(slot)]
    assert [report.affected for report in owner.audit.log.reports] == [slot_set(staying)]


def test_a_slot_is_not_lost_if_most_owners_have_it_in_their_files():
    owner = Owner(first("n0", "n1", "n2"), is_complete=False)
    assert owner.judge(n0=SAVED, n2=SAVED) == [(("n1",), "at-risk")]


def test_copies_with_different_spreads_count_together_among_the_owners_of_the_wider():
    owner = Owner(THREE)
    assert owner.judge(n2=pack_completeness(COMPLETE, 4), n3=pack_completeness(LACKS_VALUES, 5)) == []


def test_a_new_owner_is_no_restarted_one():
    owner = Owner(first("n2", "n3", "n4"), is_complete=False)
    owner.follow(owner.record.next("n2", "replaced", lost=["n4"], put=places("n1")))
    assert owner.judge(n2=WAS_COMPLETE, n3=WAS_COMPLETE) == []


def test_a_slot_is_not_lost_if_another_new_owner_has_sent_some_of_it():
    owner = Owner(first("n2", "n3", "n4"), is_complete=False)
    owner.follow(owner.record.next("n2", "replaced", lost=["n3", "n4"], put=places("n1", "n5")))
    assert owner.judge(n2=EMPTY, n5=PARTIAL) == [(("n2", "n3", "n4"), "at-risk")]


def test_a_report_names_the_owners_without_a_whole_copy():
    owner = Owner(THREE, is_complete=False)
    assert owner.judge(n2=SAVED, n3=PARTIAL) == [(("n1", "n3"), "at-risk")]


def test_a_whole_copy_of_each_owner_in_a_smaller_ring_does_not_speak_for_those_that_are_gone():
    owner = Owner(first("n1"), is_complete=False)
    owner.load(bytes([pack_completeness(COMPLETE, 3)]))
    owner.audit.former_holders.recall(["n2", "n3"])
    assert owner.judge() == [(("n2", "n3"), "at-risk")]
    owner.copies.forget([SLOT])
    owner.node.rebalancing.resumed.clear()
    owner.audit.log.reports = ()
    assert owner.judge() == [(("n1",), "lost")], "that loss is settled"


def test_the_spread_of_a_partial_copy_does_not_count():
    owner = Owner(first("n1", "n2"))
    owner.audit.former_holders.recall(["n3"])
    owner.copies.interrupt()
    assert owner.judge(n2=pack_completeness(PARTIAL, 3)) == [(("n2",), "at-risk")]


def test_a_copy_with_a_wider_spread_proves_nothing_alone_and_needs_a_hand_over():
    owner = Owner(first("n1", "n2"), is_complete=False)
    assert owner.judge(n2=pack_completeness(COMPLETE, 3)) == [(("n1",), "at-risk")]
    owner.copies.widen(3)
    assert owner.audit.replicated_beyond(2, [SLOT]) == {SLOT}


@pytest.mark.parametrize(
    ("replica_count", "quorum", "unheard"), [(3, 2, set()), (4, 3, set()), (5, 3, {"n2"}), (3, 1, {"n2"})]
)
def test_an_unheard_owner_is_compared_later_if_the_others_may_lack_a_write(replica_count, quorum, unheard):
    owner = Owner(THREE)
    owner.audit._write_quorum = lambda _owners: quorum
    owner.copies.widen(replica_count)
    owner.follow(THREE.next("n1", "drained", remove=["n3"]))
    assert owner.judge(n3=pack_completeness(COMPLETE, replica_count)) == []
    assert (owner.copies.replica_count(SLOT), owner.audit.to_compare) == (replica_count if unheard else 2, set())
    owner.follow(settled(owner.record))
    assert owner.audit.to_compare == unheard


def test_so_is_one_beside_which_no_other_owner_has_sent_anything():
    owner = Owner(first("n1", "n2", "n3", "n4", "n5", replicas=5))
    owner.follow(owner.record.next("n1", "removed", lost=["n4", "n5"]))
    assert owner.judge() == []
    owner.follow(settled(owner.record))
    assert owner.audit.to_compare == {"n2", "n3"}


@pytest.mark.parametrize("joiners", [["n4"], ["n4", "n5"]])
def test_but_not_if_the_slot_keeps_as_many_owners(joiners):
    owner = Owner(first("n1", "n2", "n3", replicas=4))
    owner.follow(owner.record.next("n1", "removed", lost=["n3"]))
    owner.judge()
    owner.follow(settled(owner.record.next("n1", "joined", put=places(*joiners))))
    assert owner.audit.to_compare == set()


def test_an_owner_that_was_unheard_in_an_earlier_hand_over_is_not_compared_again():
    owner = Owner(THREE)
    owner.follow(THREE.next("n1", "removed", lost=["n3"]))
    owner.judge()
    owner.judge(n2=COMPLETE)
    owner.follow(settled(owner.record))
    assert owner.audit.to_compare == set()


def test_an_owner_that_was_lost_and_has_joined_again_does_not_count_as_one_that_stays():
    owner, removed = Owner(THREE), THREE.next("n1", "removed", lost=["n2", "n3"])
    owner.follow(removed.next("n1", "joined", put=places("n2")))
    assert owner.judge() == [(("n2", "n3"), "at-risk")]


def test_nor_does_one_that_leaves():
    owner = Owner(THREE)
    owner.follow(THREE.next("n1", "removed", lost=["n2"], remove=["n3"]))
    assert owner.judge() == [(("n2", "n3"), "at-risk")]


@pytest.mark.parametrize("is_removed_first", [False, True])
def test_a_departed_source_counts_as_empty_only_where_a_body_is_missing(is_removed_first):
    owner, slots = Owner(first("n1", "n2"), is_complete=False), {SLOT, SLOT + 1}
    removed = owner.record.next("n1", "removed", lost=["n2"])
    owner.audit.begin(list(slots), is_hand_over=False)
    owner.audit.take_completeness("n2", owner.record.version, dict.fromkeys(slots, COMPLETE), at(1))
    owner.audit.end({SLOT})
    owner.follow(*[removed] * is_removed_first)
    owner.audit.poll({SLOT}, at(1))
    owner.follow(*[removed] * (not is_removed_first))
    owner.audit.end({SLOT + 1})
    owner.audit.resume()
    owner.audit.poll(set(), at(1))
    assert [report.affected for report in owner.audit.log.reports] == [1 << SLOT]


# --- takeovers and stops ------------------------------------------------------------------------------------


def test_a_new_node_that_takes_a_ring_over_names_its_former_members():
    owner = Owner(first("n2", "n3"), is_complete=False)
    owner.follow(takeover(owner.record, "n1"))
    assert owner.judge() == [(("n2", "n3"), "lost")]
    owner.copies.forget([SLOT])
    owner.audit.log.reports = ()
    assert owner.judge() == [(("n1",), "lost")], "it is now an owner like any other"


def test_a_takeover_opens_no_slots_by_itself():
    owner = Owner(first("n1", "n2"))
    drained = owner.record.next("n2", "drained", remove=["n1"])
    owner.follow(drained, full_stop(drained).next("n2", "drained", remove=["n1"]))
    owner.follow(owner.record.next("n1", "taken over", lost=["n1", "n2"], put=places("n1")))
    assert not owner.audit.has_work


def test_the_members_that_remain_after_a_full_stop_are_named_like_any_owner():
    owner = Owner(THREE, is_complete=False)
    owner.follow(full_stop(THREE.next("n1", "removed", lost=["n3"])))
    assert owner.judge() == [(("n1", "n2"), "lost")]


@pytest.mark.parametrize(("is_judged", "gone"), [(True, ("n2",)), (False, ("n2", "n3"))])
@pytest.mark.parametrize("is_fetching", [False, True])
def test_members_that_are_gone_are_named_until_an_audit_has_missed_them(is_judged, gone, is_fetching):
    owner = Owner(THREE, is_complete=not is_fetching)
    owner.follow(full_stop(THREE.next("n1", "removed", lost=["n3"])))
    owner.fetch(n2=COMPLETE) if is_fetching else None
    if is_judged:
        owner.judge(n2=COMPLETE)
    owner.follow(full_stop(owner.record.next("n1", "removed", lost=["n2"])))
    assert owner.audit.former_holders.gone == gone


def test_no_more_members_are_remembered_than_a_report_can_name():
    holders, many = FormerHolders(), {f"m{number:03}" for number in range(MEMBERS_MAX + 1)}
    holders.recall(many)
    assert holders.gone == tuple(sorted(many))[:MEMBERS_MAX]
    holders.follow(THREE, THREE, {"n1", "n9"}, is_audited=False)
    assert holders.gone == tuple(sorted(many))[:MEMBERS_MAX]


# --- reports ------------------------------------------------------------------------------------------------


def test_findings_with_the_same_cause_are_one_report_however_long_healing_takes():
    audit = Owner(THREE, is_complete=False).audit
    audit.begin([0, 1, 2], is_hand_over=False)
    audit.take_completeness("n3", THREE.version, {0: SAVED, 1: SAVED}, at(1))
    for slot in range(3):
        audit.end({slot})
        audit.poll(set(), at(100 * slot))
    assert [(report.last_unix_ms, report.nodes, report.affected) for report in audit.log.reports] == [
        (at(0).unix_ms, ("n1", "n2"), slot_set([0, 1])),
        (at(200).unix_ms, ("n1", "n2", "n3"), slot_set([2])),
    ]


def test_a_dropped_value_that_a_lost_owner_may_have_had_puts_its_slot_at_risk():
    owner = Owner(THREE)
    owner.audit.report_unconfirmed([owner.slot], {"n2"}, at(1))
    assert owner.findings == [(("n2",), "at-risk")]


def test_a_node_that_still_has_a_slot_corrects_the_report_of_its_loss():
    owner, lost = Owner(THREE), slot_set([SLOT, SLOT + 1])
    owner.audit.correct_reports(at(1), keeps_values=True)
    owner.audit.log.add([LossReport(at(1).unix_ms, at(1).unix_ms, ("n1",), lost, lost)], at(1))
    owner.audit.correct_reports(at(1), keeps_values=True)
    assert [(report.at_risk, report.lost) for report in owner.audit.log.reports] == [(1 << SLOT, 2 << SLOT)]
    owner.copies.receive([2], (), at(0).unix_ms)
    owner.audit.log.add([LossReport(at(1).unix_ms, at(1).unix_ms, ("n1",), 1 << 2, 1 << 2)], at(1))
    owner.audit.correct_reports(at(1), keeps_values=True)
    assert [report.at_risk for report in owner.audit.log.reports] == [slot_set([SLOT, 2])]


def test_so_does_one_to_which_the_slot_returns_with_its_data():
    owner, drained = Owner(THREE, slot=(slot := key_slot(b"key"))), THREE.next("n2", "drained", remove=["n1"])
    owner.node.put(b"key", b"value")
    owner.follow(drained, drained.advance("n2"), settled(drained))
    owner.audit.log.add([LossReport(at(1).unix_ms, at(1).unix_ms, ("n2", "n3"), 1 << slot, 1 << slot)], at(1))
    owner.audit.correct_reports(at(1), keeps_values=True)
    assert owner.findings == [(("n2", "n3"), "lost")]
    owner.follow(owner.record.next("n2", "joined", put=places("n1")))
    owner.audit.correct_reports(at(1), keeps_values=True)
    assert owner.findings == [(("n2", "n3"), "at-risk")]


@pytest.mark.parametrize(
    ("forgotten_s", "heard_ms", "state"),
    [(0.499, at(0.5).unix_ms, "at-risk"), (0.5, at(0.5).unix_ms, "lost"), (0.499, 0, "lost")],
    ids=["remembers", "was emptied", "undated"],
)
def test_a_checked_copy_has_survived_only_if_it_remembers_the_time_before_the_loss(forgotten_s, heard_ms, state):
    owner, lost = Owner(THREE), slot_set([SLOT])
    owner.node.store.watermarks.forget(SLOT, version_after(at(forgotten_s).unix_ms - 1))
    owner.audit.log.add([LossReport(at(1).unix_ms, at(1).unix_ms, ("n2",), lost, lost, 0, heard_ms)], at(1))
    owner.audit.begin([SLOT], is_hand_over=True)
    owner.audit.correct_reports(at(1), keeps_values=False)
    assert owner.findings == [(("n2",), "lost")], "its check may yet empty it"
    owner.audit.end({SLOT})
    owner.audit.poll(set(), at(1))
    owner.audit.correct_reports(at(1), keeps_values=False)
    assert owner.findings == [(("n2",), state)]
