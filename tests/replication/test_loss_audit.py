"""A node vouches for a copy only if it has owned it without a break, and only among the owners that it has heard."""

import pytest

from tests.support.replication.audits import SLOT, Owner, first, full_stop, places, settled
from tests.support.replication.replicas import at
from zephyr.replication.loss.completeness import COMPLETE, LACKS_VALUES, PARTIAL, WAS_COMPLETE, pack_completeness

FIRST = first("n1", "n2", "n3")


def without(node_id):
    return settled(FIRST.next("n2", "removed", lost=[node_id]))


def findings_after_a_full_stop(owner):
    """Stop n1 and n2, and start them again with thinned files that have the same completeness bytes."""
    stop, completeness_bytes = full_stop(owner.record), owner.copies.for_file([SLOT])
    owner.follow(stop)
    assert owner.findings == []
    restarted = Owner(stop, is_complete=False)
    restarted.load(completeness_bytes)
    restarted.copies.lower_file_level(SLOT)
    restarted.audit.former_holders.recall(owner.audit.former_holders.gone)
    return restarted.judge(n2=restarted.copies.completeness_byte(SLOT))


@pytest.mark.parametrize(
    ("record", "level"),
    [
        (without("n3"), COMPLETE),
        (without("n1"), PARTIAL),
        (settled(without("n1").next("n2", "joined", put=places("n1"))), LACKS_VALUES),
    ],
    ids=["another is removed", "removed", "removed and added unseen"],
)
def test_the_copies_of_a_removed_node_are_no_longer_complete(record, level):
    owner = Owner(FIRST)
    owner.follow(record)
    assert owner.copies.level(SLOT) == level


@pytest.mark.parametrize(
    ("sent", "replica_count"),
    [({"n3": pack_completeness(COMPLETE, 3)}, 2), ({"n3": pack_completeness(WAS_COMPLETE, 3)}, 3), ({}, 3)],
    ids=["a complete copy", "a thinning copy", "none"],
)
def test_a_hand_over_without_an_owner_lacks_writes_only_if_the_other_copies_may(sent, replica_count):
    owner = Owner(FIRST)
    owner.follow(FIRST.next("n2", "drained", remove=["n3"]))
    owner.judge(**sent)
    owner.follow(settled(owner.record))
    assert (owner.copies.completeness_byte(SLOT), owner.findings) == (pack_completeness(COMPLETE, replica_count), [])


@pytest.mark.parametrize(
    ("stage", "findings"),
    [*[(stage, [(("n3",), "at-risk")]) for stage in ("open", "due", "judged without n2")], ("judged", [])],
)
def test_a_full_stop_that_cuts_a_hand_over_short_has_the_dead_owner_reported_after_the_start(stage, findings):
    owner = Owner(FIRST)
    owner.follow(FIRST.next("n2", "removed", lost=["n3"]))
    owner.audit.begin([SLOT], is_hand_over=True)
    if stage == "judged":
        owner.audit.take_completeness("n2", owner.record.version, {SLOT: pack_completeness(COMPLETE, 3)}, at(1))
    if stage != "open":
        owner.audit.end({SLOT})
    if stage.startswith("judged"):
        owner.audit.poll(set(), at(1))
    assert findings_after_a_full_stop(owner) == findings
