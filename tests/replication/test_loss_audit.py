"""A node vouches for a copy only if it has owned it without a break. The grades here have no spreads."""

import pytest

from tests.support.replication.replicas import StoreNode, at, ring
from zephyr.protocol.features import SPREADS
from zephyr.replication.loss.grades import COMPLETE, THINNED, THINNING
from zephyr.ring.absence import Absence, MemberGeneration
from zephyr.ring.record import Place, ReplicationConfig, first_record

PLACES = [Place(node_id, 1.0, "", 0) for node_id in ("n1", "n2", "n3")]
FIRST = first_record(1000, PLACES, ReplicationConfig(3, 64), "n2", "first", cluster_version=SPREADS - 1)
SLOT, EPOCH = 0, 7


def settled(record):
    return record.advance("n2").advance("n2")


def without(node_id):
    return settled(FIRST.next("n2", "removed", lost=[node_id]))


@pytest.mark.parametrize(
    ("record", "grade"),
    [
        (without("n3"), COMPLETE),
        (without("n1"), THINNED),
        (settled(without("n1").next("n2", "joined", put=PLACES[:1])), THINNED),
    ],
    ids=["another is removed", "removed", "removed and added unseen"],
)
def test_the_copies_of_a_removed_node_are_no_longer_complete(record, grade):
    audit = StoreNode("n1").rebalancing.audit
    audit.ring_changed(FIRST, ring(*FIRST.ids), None, EPOCH, at(0))
    audit.copies.complete([SLOT], (), at(0).unix_ms)
    audit.ring_changed(record, ring(*record.ids), None, EPOCH, at(1))
    assert audit.copies.grade(SLOT) == grade


@pytest.mark.parametrize(
    ("sent", "grade"),
    [({"n3": COMPLETE}, COMPLETE), ({"n3": THINNING}, THINNING), ({}, THINNING)],
    ids=["a complete copy", "a thinning copy", "none"],
)
def test_a_hand_over_without_an_owner_lacks_writes_only_if_the_other_copies_may(sent, grade):
    audit, copying = StoreNode("n1").rebalancing.audit, FIRST.next("n2", "drained", remove=["n3"])
    audit.ring_changed(FIRST, ring(*FIRST.ids), None, EPOCH, at(0))
    audit.copies.complete([SLOT], (), at(0).unix_ms)
    audit.ring_changed(copying, ring(*copying.ids), ring(*FIRST.ids), EPOCH, at(1))
    audit.begin([SLOT], is_hand_over=True)
    for source, sent_grade in sent.items():
        audit.take_grades(source, copying.version, {SLOT: sent_grade}, at(1))
    audit.end({SLOT})
    audit.poll(set(), at(1))
    audit.ring_changed(settled(copying), ring(*copying.ids), None, EPOCH, at(2))
    assert (audit.copies.grade(SLOT), audit.log.reports) == (grade, ())


@pytest.mark.parametrize(
    ("change", "sent", "named"),
    [({"lost": ["n3"]}, [], [("n3",)]), ({"lost": ["n3"]}, ["n2"], []), ({"remove": ["n3"]}, [], [])],
    ids=["after a death", "after a death, all fetched", "in a drain"],
)
@pytest.mark.parametrize("ended", [set(), {SLOT}], ids=["open", "due"])
def test_a_full_stop_that_cuts_a_hand_over_short_reports_the_dead_owner(change, sent, named, ended):
    audit, copying = StoreNode("n1").rebalancing.audit, FIRST.next("n2", "removed", **change)
    audit.ring_changed(FIRST, ring(*FIRST.ids), None, EPOCH, at(0))
    audit.copies.complete([SLOT], (), at(0).unix_ms)
    audit.ring_changed(copying, ring(*copying.ids), ring(*FIRST.ids), EPOCH, at(1))
    audit.begin([SLOT], is_hand_over=True)
    for source in sent:
        audit.take_grades(source, copying.version, {SLOT: COMPLETE}, at(1))
    audit.end(ended)
    lives = tuple(MemberGeneration(node_id, EPOCH) for node_id in copying.holder_ids)
    stop = copying.with_absence("n2", "full stop", Absence(lives, 300.0))
    audit.ring_changed(stop, ring(*stop.ids), None, EPOCH, at(2))
    assert [report.nodes for report in audit.log.reports] == named


def test_a_full_stop_reports_the_slots_that_a_hand_over_has_judged_without_hearing_an_owner():
    audit, copying = StoreNode("n1").rebalancing.audit, FIRST.next("n1", "removed", lost=["n3"])
    audit.ring_changed(FIRST, ring(*FIRST.ids), None, EPOCH, at(0))
    audit.copies.complete([SLOT], (), at(0).unix_ms)
    audit.ring_changed(copying, ring(*copying.ids), ring(*FIRST.ids), EPOCH, at(1))
    audit.begin([SLOT], is_hand_over=True)
    audit.end({SLOT})
    audit.poll(set(), at(1))
    assert (audit.is_idle, audit.log.reports) == (True, ()), "n2 counts as complete"
    lives = tuple(MemberGeneration(node_id, EPOCH) for node_id in copying.holder_ids)
    stop = copying.with_absence("n2", "full stop", Absence(lives, 300.0))
    audit.ring_changed(stop, ring(*stop.ids), None, EPOCH, at(2))
    assert [(report.nodes, report.state_of(SLOT)) for report in audit.log.reports] == [(("n3",), "at-risk")]
