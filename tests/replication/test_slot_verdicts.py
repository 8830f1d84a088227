"""The verdicts of the checks of slots and of values, on evidence that the test makes up."""

from math import inf
from types import SimpleNamespace

import pytest

from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, OneSlot
from tests.support.replication.replicas import StoreNode, at
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.operations.repair import Confirmations, ConfirmValues
from zephyr.protocol.peer import Operation, Status
from zephyr.protocol.slot_states import IN_SYNC, RESUMED, UNTRUSTED, SlotState, pack_states
from zephyr.replication.repair.own_slots import OwnSlots
from zephyr.replication.repair.slot_check import RETRY_S, SlotChecks
from zephyr.replication.repair.value_check import (
    NEWER_VERSION,
    NO_VALUE,
    OLDER_VALUE,
    SAME_VALUE,
    UnverifiedSlot,
    ValueCheck,
)
from zephyr.ring.ring import RingMember
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_ZERO, pack_record, version_after

pytestmark = pytest.mark.smoke


FAR_KEY = b"{far}key"
FAR_SLOT = key_slot(FAR_KEY)
BEGAN_S = 900


def version(second):
    """Return the lowest version of a moment."""
    return version_after(at(second).unix_ms - 1)


def state(sync_state=IN_SYNC, *, forgotten=0, verified=0, closed=800):
    return SlotState(sync_state, 0, version(forgotten), version(verified), version(closed))


class Checker:
    """The checks of n0, which began to fetch at `BEGAN_S`. The test speaks for the other owners and for the audit."""

    def __init__(self, sync_state=UNTRUSTED, *, owners=IDS, lost=(), replicas=(3, 3), slots=(SLOT,), began_s=BEGAN_S):
        node = StoreNode("n0")
        self.store, self.transfers, self.watermarks = node.store, node.transfers, node.store.watermarks
        self.second, self.sync_state = 1000.0, sync_state
        self.passed, self.emptied, self.reported = [], [], []
        audit = SimpleNamespace(
            holders=SimpleNamespace(
                owners=lambda _slot: owners, replicas=replicas[0], members=[*map(RingMember, (*owners, "stranger"))]
            ),
            ring=SimpleNamespace(replicas=replicas[1]),
            lost=lost,
            note_emptied=lambda slots, has_dropped: self.emptied.extend(slots),
            report_unconfirmed=lambda _slots, missing, _now: self.reported.extend(missing),
        )
        self.own_slots = OwnSlots(self.store, lambda _slot: sync_state)
        self.values = ValueCheck(self.transfers, self.own_slots, audit, lambda _slot: sorted({*owners} - {"n0"}))
        self.checks = SlotChecks(
            self.transfers, self.own_slots, audit, self.values,
            on_passed=self.passed.extend, on_too_few=lambda _node_ids, _slots: None,
        )  # fmt: skip
        self.checks.owners_changed(at(began_s))
        self.begin(*slots)

    def begin(self, *slots):
        self.checks.begin([*slots], is_trusted=self.sync_state != UNTRUSTED, is_in_sync=self.sync_state == IN_SYNC)

    def hold(self, second, key=KEY):
        record = pack_record(version(second), b"value")
        assert self.store.apply(key_slot(key), key, record, at(self.second).unix_ms).applied

    def take_page(self, source, said, known_s=100, key=KEY):
        """Note a page with a value, which its source knows to be current up to the value's own version."""
        slot = key_slot(key)
        if not self.store.stored(slot, key):
            self.hold(known_s, key)
            self.watermarks.lowest_admitted.pop(slot, None)  # Pages have their own account.
        self.checks.take_values(source, {slot: said}, {slot: version(known_s)})

    def judge(self, *slots, **sent):
        """Let sources complete some slots with these states. Return whether all of them pass without a question."""
        slots = slots or (SLOT,)
        for source, said in sent.items():
            self.checks.take_slots(source, dict.fromkeys(slots, said))
        self.checks.end({*slots})
        self.checks.poll(IDS, at(self.second), has_time=True)
        return {*slots} <= {*self.passed}

    def answer(self, **replies):
        """Let owners reply to all questions with a statement and a state. Return the keys that were asked about."""
        asked = set()
        for _ in range(2):
            for call in self.values.query.poll(replies, at(self.second), has_time=True):
                keys, (statement, said) = ConfirmValues.decode(call.arguments).keys, replies[call.node_id]
                reply = Confirmations(bytes([statement]) * len(keys), pack_states([(said, [SLOT, FAR_SLOT])]))
                self.transfers.calls.on_answered(PeerAnswered(call.call_id, Status.OK, reply.encode()), at(self.second))
                asked.update(keys)
        return asked

    def has(self, key=KEY):
        return self.store.stored(key_slot(key), key) is not None


FORGETFUL = state(forgotten=500)
DENIAL = NO_VALUE, FORGETFUL
"""The reply of an owner that lacks a value from before second 500, and may have forgotten its deletion."""


def unverified_keys(sync_state=UNTRUSTED, **options):
    """Return a checker that asks about an admitted value, because both sources have forgotten newer ones."""
    checker = Checker(sync_state, **options)
    checker.hold(100)
    assert not checker.judge(n1=FORGETFUL, n2=FORGETFUL)
    return checker


@pytest.mark.parametrize(("forgotten_s", "is_at_once"), [(99, True), (100, True), (100.001, False)])
def test_a_slot_passes_at_once_if_no_voter_has_forgotten_more_than_the_others_have_verified(forgotten_s, is_at_once):
    checker = Checker()
    checker.take_page("n1", FORGETFUL)
    assert checker.judge(n1=FORGETFUL, n2=state(forgotten=forgotten_s)) is is_at_once
    assert checker.transfers.progress == is_at_once


def test_more_confirmations_than_needed_are_enough():
    checker = Checker(owners=("n1", "n2", "n3"))
    checker.take_page("n1", state())
    assert checker.judge(n1=state(), n2=state(), n3=state())


@pytest.mark.parametrize(("first", "is_at_once"), [(IN_SYNC, True), (RESUMED, False), (UNTRUSTED, False)])
def test_a_source_does_not_confirm_what_it_has_sent_before_its_own_check(first, is_at_once):
    checker = Checker()
    checker.take_page("n1", state(first, forgotten=500))
    assert checker.judge(n1=FORGETFUL, n2=state()) is is_at_once


@pytest.mark.parametrize("is_sent_twice", [False, True])
def test_a_source_does_not_confirm_what_it_has_sent_before_it_forgot_more(is_sent_twice):
    """The last of two owners has deleted the value since. In a ring of two, nobody would ever object to it again."""
    checker = Checker(owners=("n1", "n2"), lost=("n2",))
    checker.take_page("n1", state(forgotten=400))
    if is_sent_twice:
        checker.checks.take_slots("n1", {SLOT: state(forgotten=400)})
    checker.take_page("n1", FORGETFUL, key=OTHER_KEY, known_s=600)
    assert not checker.judge(n1=FORGETFUL)
    checker.answer(n1=DENIAL)
    assert (checker.passed, checker.has(), checker.has(OTHER_KEY)) == ([SLOT], False, True)


def test_a_slot_is_verified_only_as_far_as_a_source_had_closed_at_its_first_page():
    checker = Checker()
    for closed_s in 700, 750:
        checker.take_page("n1", state(closed=closed_s))
    assert checker.judge(n1=state(), n2=state())
    assert checker.watermarks.verified[SLOT] == version(700)


@pytest.mark.parametrize(("forgotten_s", "verified_s"), [(BEGAN_S, 930), (BEGAN_S + 0.001, BEGAN_S)])
def test_a_slot_is_verified_beyond_its_beginning_unless_the_voters_have_forgotten_later_writes(forgotten_s, verified_s):
    checker, said = Checker(), state(forgotten=forgotten_s, closed=930)
    assert checker.judge(n1=said, n2=said)
    assert checker.watermarks.verified[SLOT] == version(verified_s)


def test_what_the_voters_have_forgotten_shortens_the_lag():
    checker = Checker()
    checker.judge(n1=state(forgotten=980), n2=state(forgotten=980))
    assert checker.transfers.closing.proposal(at(1000)) == version(990.001)


def test_a_resumed_slot_passes_with_one_other_owner_and_waits_without_any():
    checker = Checker(RESUMED)
    assert not checker.judge()
    assert (checker.judge(n1=state(RESUMED)), checker.emptied) == (True, [])


def test_a_single_owner_verifies_as_far_as_it_has_closed_itself():
    checker = Checker(RESUMED, owners=("n0",))
    checker.watermarks.close(version(700))
    assert (checker.judge(), checker.watermarks.verified[SLOT]) == (True, version(700))


def test_a_slot_without_voters_has_forgotten_up_to_its_beginning_and_is_not_verified():
    checker = Checker(lost=("n1", "n2"))
    checker.watermarks.close(version(700))
    assert (checker.judge(), checker.emptied) == (True, [SLOT])
    assert (checker.watermarks.forgotten(SLOT), checker.watermarks.verified[SLOT]) == (version(BEGAN_S), VERSION_ZERO)


@pytest.mark.parametrize(("replicas", "emptied"), [((1, 1), []), ((1, 2), [SLOT]), ((2, 1), [SLOT])], ids=str)
def test_a_slot_without_voters_is_spared_only_if_both_rings_have_one_replica(replicas, emptied):
    checker = Checker(owners=("n1",), lost=("n1",), replicas=replicas)
    assert (checker.judge(), checker.emptied) == (True, emptied)


@pytest.mark.parametrize(
    ("sync_states", "is_kept"),
    [([IN_SYNC], True), ([RESUMED], False), ([IN_SYNC, IN_SYNC], False)],
    ids=["one in sync", "one resumed", "two"],
)
def test_the_pages_of_lost_sources_stay_only_if_they_are_from_a_single_one_in_sync(sync_states, is_kept):
    checker = Checker(lost=("n1", "n2"))
    for source, sync_state in zip(IDS[1:], sync_states, strict=False):
        checker.take_page(source, state(sync_state))
    checker.judge()
    checker.answer()
    assert (checker.passed, checker.has(), checker.emptied) == ([SLOT], is_kept, [] if is_kept else [SLOT])


def test_an_emptied_slot_keeps_only_those_older_values_that_were_written_here_during_its_fetch():
    checker = Checker(lost=("n1", "n2"))
    checker.hold(100, OTHER_KEY)
    checker.hold(101)
    checker.own_slots.note_late_write(version(101))
    checker.judge()
    checker.answer()
    assert (checker.emptied, checker.has(), checker.has(OTHER_KEY)) == ([SLOT], True, False)


def test_a_late_write_needs_its_confirmations_in_a_slot_that_has_voters():
    checker = unverified_keys()
    checker.own_slots.note_late_write(version(100))
    checker.answer(n1=DENIAL, n2=DENIAL)
    assert (checker.passed, checker.has()) == ([SLOT], False)


def test_values_that_have_passed_by_the_gate_are_checked_by_what_their_own_slot_has_forgotten():
    checker = Checker(slots=(SLOT, FAR_SLOT))
    for key, forgotten_s in (KEY, 50), (FAR_KEY, 500):
        checker.take_page("n1", state(), key=key)
        checker.watermarks.forget(key_slot(key), version(forgotten_s))
        checker.transfers.past_gate.add(key_slot(key))
    checker.judge(SLOT, FAR_SLOT, n1=state(), n2=state())
    assert checker.answer(n1=(SAME_VALUE, state())) == {FAR_KEY}


def test_a_node_that_has_evicted_makes_the_other_owners_compare_each_slot_that_it_inherits():
    def digest_after_check(began_s, evictions):
        checker = Checker(began_s=began_s)
        checker.store.memory.evictions = evictions
        checker.take_page("n1", state())
        before = checker.store.tree.slots[SLOT].seen
        assert checker.judge(n1=state(), n2=state())
        return checker.store.tree.slots[SLOT].seen - before

    assert digest_after_check(BEGAN_S, 0) == 0
    assert len({0, digest_after_check(BEGAN_S, 1), digest_after_check(BEGAN_S + 1, 1)}) == 3


def test_a_slot_is_judged_only_in_a_turn_that_has_time():
    checker = Checker(lost=("n1", "n2"))
    checker.checks.end({SLOT})
    checker.checks.poll(IDS, at(1000), has_time=False)
    assert (checker.passed, checker.checks.has_slices) == ([], True)


def test_a_slot_with_an_undecided_value_is_judged_again_after_a_pause():
    checker = unverified_keys()
    checker.answer()
    assert checker.checks.deadline() == checker.second + RETRY_S
    checker.checks.poll(IDS, at(checker.second + RETRY_S), has_time=False)
    assert checker.checks.has_slices


@pytest.mark.parametrize(
    ("sync_state", "dead", "waits"),
    [(UNTRUSTED, "n2", True), (UNTRUSTED, "stranger", False), (IN_SYNC, "n2", True)],
    ids=["an owner", "another member", "in a hand-over"],
)
def test_a_slot_is_not_judged_again_and_again_while_an_owner_is_dead(sync_state, dead, waits):
    checker, living = unverified_keys(sync_state), {*IDS, "stranger"} - {dead}
    for _ in range(2):
        checker.checks.poll(living, at(checker.second), has_time=True)
        checker.answer(n1=DENIAL)
        checker.second += RETRY_S
        checker.checks.poll(living, at(checker.second), has_time=False)
    assert checker.checks.has_slices is not waits
    assert checker.checks.deadline() == (checker.second + RETRY_S if waits else inf)
    checker.checks.poll({*living, dead}, at(checker.second + RETRY_S), has_time=False)
    assert checker.checks.has_slices


def test_a_hand_over_keeps_no_value_in_doubt_by_its_own_vote_when_the_other_owners_fall_silent():
    cluster = OneSlot()
    cluster.write(b"value", *IDS)
    cluster.wait(10)
    cluster.delete_and_forget("n1", "n2")
    cluster.wait(100)
    cluster.change(remove=("n2",))
    cluster.intercept = lambda call, answer: (Status.OVERLOADED, ()) if call.operation == Operation.CONFIRM else answer
    assert not cluster.try_check("n0", 5000)
    cluster.intercept = lambda _call, answer: answer
    assert cluster.try_check("n0", 5000)
    assert (cluster["n0"].value, cluster["n0"].reports) == (None, [])


def test_a_hand_over_drops_no_value_for_the_silence_of_an_owner_that_gossip_still_calls_alive():
    checker = unverified_keys(IN_SYNC)
    for _ in range(20):
        checker.answer(n1=DENIAL)
        checker.second += RETRY_S
        assert (checker.judge(), checker.has()) == (False, True)
    checker.answer(n1=DENIAL, n2=DENIAL)
    assert (checker.passed, checker.has()) == ([SLOT], False)


def test_a_slot_is_reported_if_an_owner_is_lost_after_its_pages_and_leaves_too_few_for_a_value():
    checker = unverified_keys(IN_SYNC, lost=("n1", "n2"))
    checker.answer()
    assert (checker.passed, checker.has(), sorted(checker.reported)) == ([SLOT], True, ["n1", "n2"])


def test_a_slot_that_is_fetched_anew_counts_no_vote_from_before():
    checker = Checker(slots=(SLOT, FAR_SLOT))
    checker.checks.take_slots("n1", {SLOT: state()})
    checker.checks.remove({SLOT})
    checker.begin(SLOT)
    assert (checker.judge(), checker.emptied) == (True, [SLOT])


def test_a_slot_that_is_fetched_anew_is_not_in_doubt_by_an_earlier_page():
    checker = Checker(slots=(SLOT, FAR_SLOT))
    checker.checks.take_values("n1", {}, {SLOT: version(100)})
    checker.checks.remove({SLOT})
    checker.begin(SLOT)
    assert checker.judge(n1=FORGETFUL, n2=FORGETFUL)


def test_a_slot_that_is_given_up_during_the_check_of_its_values_can_be_fetched_anew():
    checker = unverified_keys(slots=(SLOT, FAR_SLOT))
    checker.checks.remove({SLOT})
    assert checker.answer(n1=DENIAL, n2=DENIAL) == set()
    checker.begin(SLOT)
    checker.judge(n1=FORGETFUL, n2=FORGETFUL)
    assert (checker.answer(n1=DENIAL, n2=DENIAL), checker.passed) == ({KEY}, [SLOT])


def test_giving_up_one_slot_leaves_the_check_of_another_running():
    checker = unverified_keys(slots=(SLOT, FAR_SLOT))
    checker.checks.remove({FAR_SLOT})
    assert (checker.answer(n1=DENIAL, n2=DENIAL), checker.passed) == ({KEY}, [SLOT])


def check_value(checker, held_s=100, **replies):
    """Check a value in a slot that is unverified below second 500. Return whether that is decided."""
    unverified = UnverifiedSlot(VERSION_ZERO, version(500), lambda *_: None)
    checker.hold(held_s)
    checker.own_slots.note_late_write(version(held_s))
    checker.values.begin({SLOT: unverified})
    checker.answer(**replies)
    assert not checker.values.unverified_slots
    return unverified.is_decided


@pytest.mark.parametrize(
    ("sync_state", "lost", "replies", "is_kept"),
    [
        (IN_SYNC, (), {"n1": (SAME_VALUE, FORGETFUL)}, True),
        (UNTRUSTED, ("n2",), {"n1": (SAME_VALUE, FORGETFUL)}, True),
        (IN_SYNC, (), {"n1": DENIAL, "n2": (SAME_VALUE, state(UNTRUSTED, verified=500))}, True),
        (IN_SYNC, (), {"n1": DENIAL, "n2": (OLDER_VALUE, state(UNTRUSTED, verified=500))}, False),
    ],
    ids=["enough beside a silent owner", "the last in sync", "verified by a holder", "another value was verified"],
)
def test_a_value_stays_if_its_voters_confirm_it_as_far_as_its_holders_have_verified(sync_state, lost, replies, is_kept):
    checker = Checker(sync_state, lost=lost, slots=())
    assert (check_value(checker, **replies), checker.has(), checker.transfers.progress) == (True, is_kept, 1)


def test_a_value_that_is_as_new_as_the_doubt_needs_no_confirmation():
    checker = Checker(IN_SYNC, slots=())
    denial = NO_VALUE, state(forgotten=600)
    assert (check_value(checker, 500, n1=denial, n2=denial), checker.has()) == (True, True)


@pytest.mark.parametrize(
    ("sync_state", "statement", "evictions", "expected"),
    [
        (IN_SYNC, NO_VALUE, 0, (1, ["n2"])),
        (IN_SYNC, NO_VALUE, 1, (1, [])),
        (IN_SYNC, NEWER_VERSION, 0, (0, [])),
        (UNTRUSTED, NO_VALUE, 0, (1, [])),
    ],
    ids=["a voter had it", "the cache evicts", "it is outdated", "it was only a candidate"],
)
def test_a_dropped_value_is_reported_if_it_may_be_a_write_that_a_lost_owner_had(
    sync_state, statement, evictions, expected
):
    checker = Checker(sync_state, lost=("n2",), slots=())
    checker.store.memory.evictions = evictions
    assert (check_value(checker, n1=(statement, FORGETFUL)), checker.has()) == (True, False)
    assert (checker.values.dropped_count, checker.reported) == expected
