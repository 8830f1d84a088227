"""The next step of a write, for every combination of its owners' states and of the facts.

The properties speak of quorums as sets of owners, and use none of the helpers of the function that they judge.
"""

from collections import Counter
from dataclasses import dataclass
from functools import cache
from itertools import combinations, combinations_with_replacement, permutations, product

import pytest

from zephyr.config import Settings
from zephyr.replication.paxos.proposal import Proposal, Recovery
from zephyr.replication.placement import ReplicaPlacement
from zephyr.replication.replica import confirms_base
from zephyr.replication.write_states import (
    RESTAMPS_AGAINST_ROUND_MAX,
    RESTAMPS_MAX,
    OwnerState,
    WriteFacts,
    WriteStep,
    is_unseen,
    next_step,
)

ASKED, STORED, NEWER_WRITE, NEWER_ROUND = (
    OwnerState[name] for name in ("ASKED", "STORED", "NEWER_WRITE", "NEWER_ROUND")
)
YES = {STORED, NEWER_WRITE, OwnerState.FALLBACK_STORED}
PERHAPS = {ASKED, OwnerState.DEFERRED, OwnerState.FETCHING, OwnerState.DISAGREES, OwnerState.FALLBACK_ASKED}
FAILED = {OwnerState.MISSED, OwnerState.EXCLUDED}
NEW_VERSION = {WriteStep.RESTAMP, WriteStep.RESTAMP_BLINDLY, WriteStep.HAND_OVER}
BY_COUNTING = {WriteStep.DONE, WriteStep.WAIT, WriteStep.AWAIT_RING, WriteStep.FAIL}
FIRST = ("a", "b", "c")

FLAGS = ("can_hand_over", "is_informed", "has_same_owners", "has_stray_copies", "may_wait")
OF_PLAIN_WRITES = [
    dict(zip(FLAGS, flags, strict=True), is_plain=True, restamps=restamps)
    for flags in product((False, True), repeat=len(FLAGS))
    for restamps in (RESTAMPS_MAX - 1, RESTAMPS_MAX, RESTAMPS_AGAINST_ROUND_MAX)
]
FACTS = [
    *[WriteFacts(**fields) for fields in ({}, *OF_PLAIN_WRITES)],
    *[
        WriteFacts(**fields, **trouble)
        for fields in ({}, OF_PLAIN_WRITES[0], OF_PLAIN_WRITES[-1])
        for trouble in ({"is_late": True}, {"ring_may_help": False})
    ],
]


@cache
def quorums(group, size):
    return [frozenset(quorum) for quorum in combinations(group, size)]


@dataclass
class Answers:
    """What the states of the owners imply, whatever the facts are."""

    states: dict
    placement: ReplicaPlacement
    need: int

    def __post_init__(self):
        groups = [group for group in (self.placement.owners, self.placement.second) if group]
        self.present = set(self.states.values())
        yes, hoped = self.those(YES), self.those(YES | PERHAPS)
        self.has_quorums = all(any(quorum <= yes for quorum in quorums(group, self.need)) for group in groups)
        self.may_get_quorum = [any(quorum <= hoped for quorum in quorums(group, self.need)) for group in groups]
        majorities = [majority for group in groups for majority in quorums(group, 2)]
        reads = [quorum for group in groups for quorum in quorums(group, self.placement.default_read_need)]
        self.is_hidden = all(majority & self.those({NEWER_WRITE}) for majority in majorities)
        """Whether every majority has an owner at which a newer plain write came first."""
        self.is_found_by_any_round = all(quorum & yes for quorum in reads)
        self.is_in_every_majority = all(majority & self.those({STORED}) for majority in majorities)
        self.is_readable = any(majority <= self.those({STORED}) for majority in quorums(FIRST, 2))

    def those(self, wanted):
        return {owner for owner, state in self.states.items() if state in wanted}

    def step(self, facts):
        return next_step(self.states, self.placement, self.need, self.need if self.placement.second else 0, facts)


def check_quorums(answers, facts, step):
    meets_nothing = NEWER_ROUND not in answers.present and not (facts.is_plain and NEWER_WRITE in answers.present)
    if meets_nothing:
        assert step in BY_COUNTING, "a write without competition takes one round trip"
    if step in BY_COUNTING:
        assert (step is WriteStep.DONE) == answers.has_quorums, "it succeeds with a quorum of each group"
        assert (step in (WriteStep.DONE, WriteStep.WAIT)) == all(answers.may_get_quorum), (
            "it gives up only without a chance"
        )
        is_ring_to_blame = answers.may_get_quorum == [True, False] and facts.ring_may_help
        assert (step is WriteStep.AWAIT_RING) == is_ring_to_blame, "only the second group can go away"
    if step is WriteStep.WAIT:
        assert answers.present & PERHAPS, "it waits for somebody"
    assert (step is WriteStep.TIME_OUT) == (facts.is_late and not meets_nothing), "nothing is sent after the deadline"


def check_round(answers, facts, step):
    assert step in BY_COUNTING | {WriteStep.CONFLICT, WriteStep.TIME_OUT}, "a round's record never gets another version"
    is_beaten = NEWER_ROUND in answers.present and not answers.has_quorums and not facts.is_late
    assert (step is WriteStep.CONFLICT) == is_beaten, "a round yields to a newer round at once, and to nothing else"


def check_at_most_once(answers, facts, step):
    is_nowhere = not answers.present & {STORED, ASKED} and not facts.has_stray_copies
    is_invisible = is_nowhere or (answers.is_hidden and facts.has_same_owners)
    if step is WriteStep.RESTAMP:
        assert is_invisible, "a write that somebody may see gets no second version"
    if step is WriteStep.HAND_OVER:
        assert is_unseen(answers.states, answers.placement, facts) == is_invisible, "the round is told if it must look"
    if step is WriteStep.RESTAMP_BLINDLY:
        assert not facts.can_hand_over, "a round is better than a guess"
    if answers.is_in_every_majority and answers.is_found_by_any_round:
        assert step not in NEW_VERSION, "a write that everybody finds keeps its version"


def check_at_least_once(answers, facts, step):
    if step is WriteStep.REPAIR:
        assert NEWER_ROUND in answers.present
        assert answers.is_found_by_any_round, "no promise is overridden whose round can have missed the write"
    if step is WriteStep.DONE and (facts.can_hand_over or facts.restamps < RESTAMPS_MAX):
        assert NEWER_ROUND not in answers.present, "no round undoes an acknowledged write"
        is_overwritten = NEWER_WRITE in answers.present and not answers.is_readable
        assert not is_overwritten or facts.is_informed, "a write that had ended before does not win over this one"
    if step is WriteStep.DONE and NEWER_ROUND in answers.present:
        assert facts.restamps >= RESTAMPS_AGAINST_ROUND_MAX


def check_progress(answers, facts, step):
    assert step is not WriteStep.CONFLICT
    if step in (WriteStep.RESTAMP, WriteStep.RESTAMP_BLINDLY):
        is_against_round = step is WriteStep.RESTAMP_BLINDLY and NEWER_ROUND in answers.present
        assert facts.restamps < (RESTAMPS_AGAINST_ROUND_MAX if is_against_round else RESTAMPS_MAX), (
            "attempts are bounded"
        )
    if step is WriteStep.WAIT_BRIEFLY:
        assert facts.may_wait
    if step is WriteStep.HAND_OVER:
        assert facts.can_hand_over
    if facts.can_hand_over and not answers.present & FAILED:
        assert step not in (WriteStep.FAIL, WriteStep.AWAIT_RING), "competition alone fails no write"


def combinations_of_states(second):
    """Leave out those that only swap two owners of the same groups, which the last test shows to be equal."""
    kinds = [[*{*FIRST} & {*second}], [*{*FIRST} - {*second}], [*{*second} - {*FIRST}]]
    owners = [owner for kind in kinds for owner in sorted(kind)]
    for parts in product(*[combinations_with_replacement(OwnerState, len(kind)) for kind in kinds]):
        yield dict(zip(owners, [state for part in parts for state in part], strict=True))


def placement_of(second=(), read_need=2):
    return ReplicaPlacement(Settings(), b"", FIRST, second, read_majority=2, default_read_need=read_need)


def nightly(*values):
    return pytest.param(*values, marks=pytest.mark.nightly)


@pytest.mark.parametrize(
    ("second", "need", "read_need"),
    [
        ((), 2, 2), nightly((), 1, 2), nightly((), 3, 2), nightly((), 3, 1), nightly((), 1, 3),
        nightly(("a", "b", "d"), 2, 2),
    ],
)  # fmt: skip
def test_every_step_keeps_the_rules(second, need, read_need):
    placement, steps = placement_of(second, read_need), Counter()
    for states in combinations_of_states(second):
        answers = Answers(states, placement, need)
        for facts in FACTS:
            step = answers.step(facts)
            steps[step] += 1
            try:
                check_quorums(answers, facts, step)
                if not facts.is_plain:
                    check_round(answers, facts, step)
                else:
                    check_at_most_once(answers, facts, step)
                    check_at_least_once(answers, facts, step)
                    check_progress(answers, facts, step)
            except AssertionError as error:
                error.add_note(f"{step} for {states} and {vars(facts)}")
                raise
    impossible = {WriteStep.AWAIT_RING: not second, WriteStep.REPAIR: read_need == 1, WriteStep.INSIST: True}
    assert {*steps} == {step for step in WriteStep if not impossible.get(step)}


@pytest.mark.parametrize("need", [2, 3])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_guess_is_given_up_only_after_the_last_answer_and_is_an_ordinary_write_once_it_is_stored(need, is_late):
    for states in combinations_of_states(()):
        answers = Answers(states, placement_of(), need)
        step = answers.step(WriteFacts(is_fast_path=True, is_late=is_late))
        if STORED not in answers.present:
            assert step is (WriteStep.WAIT if ASKED in answers.present else WriteStep.CONFLICT)
        elif OwnerState.DISAGREES in answers.present:
            assert step is WriteStep.INSIST
        else:
            assert step is answers.step(WriteFacts(is_late=is_late))


@pytest.mark.parametrize("second", [(), nightly(("a", "b", "d"))])
def test_an_abstaining_proposer_waits_for_each_asked_peer_and_insists_only_after_an_acknowledgement(second):
    for states in combinations_of_states(second):
        answers = Answers(states, placement_of(second), 2)
        is_any_left_out, usual = OwnerState.DISAGREES in answers.present, answers.step(WriteFacts())
        if answers.present & YES:
            assert answers.step(WriteFacts(is_confirmed=True)) is (WriteStep.INSIST if is_any_left_out else usual)
        elif answers.present & {ASKED, OwnerState.FETCHING}:
            assert answers.step(WriteFacts(is_abstaining=True)) is WriteStep.WAIT
        else:
            assert answers.step(WriteFacts(is_abstaining=True)) is (WriteStep.CONFLICT if is_any_left_out else usual)


def test_an_owner_confirms_a_guess_exactly_if_a_read_of_both_would_find_the_same():
    def read(*replicas):
        found, mark = max(found for found, _ in replicas), max(mark for _, mark in replicas)
        return (found, b"") if found and found >= mark else (b"", mark)

    versions = [b"1", b"2", b"3"]
    replicas = [(b"", b"0"), *[(version, b"0") for version in versions], *[(b"", version) for version in versions]]
    for own, other in product(replicas, repeat=2):
        assert confirms_base(*other, *own) == (read(own, other) == read(own)), (own, other)


def test_an_unconfirmed_proposal_is_written_again_only_over_what_it_has_built_on():
    base, ballots = b"2", [b"4"]
    for found, mark in product([b"", *[b"%d" % number for number in range(1, 6)]], [b"", b"1", b"5"]):
        proposal = Proposal(base, b"", [], ballots)
        proposal.is_unconfirmed = True
        is_untouched = found in ballots or (found == base and mark < ballots[0])
        expected = Recovery.WRITE_AGAIN if is_untouched else Recovery.INQUIRE
        assert proposal.recovery(found, mark, ran_alone=True) is expected


def test_the_order_of_owners_and_of_answers_does_not_matter():
    placement, facts = placement_of(), WriteFacts(is_plain=True, can_hand_over=True, may_wait=True)
    for states in combinations_with_replacement(OwnerState, 3):
        orders = product(permutations(FIRST), permutations(states))
        steps = {next_step(dict(zip(*order, strict=True)), placement, 2, 0, facts) for order in orders}
        assert len(steps) == 1


@pytest.mark.parametrize("ran_alone", [False, True])
def test_a_recovering_round_neither_repeats_its_updates_nor_undoes_what_came_later(ran_alone):
    base, ballots = b"2", [b"4", b"6"]
    for found, mark in product([b"", *[b"%d" % number for number in range(1, 8)]], [b"", b"1", b"3", b"5", b"7"]):
        step = Proposal(base, b"", [], ballots).recovery(found, mark, ran_alone=ran_alone)
        is_untouched = found in ballots or (found == base and mark < ballots[0])
        assert (step is Recovery.INQUIRE) == (not is_untouched and not ran_alone)
        if step is Recovery.WRITE_AGAIN and found not in ballots:
            assert max(found, mark) < ballots[-1], "nothing newer is overwritten"
        if step is Recovery.SUCCEED:
            assert found > ballots[-1], "only a newer record makes the write needless"
        if step is Recovery.WRITE_TOMBSTONE:
            assert mark > ballots[-1] > found
