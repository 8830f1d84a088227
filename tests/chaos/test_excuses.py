"""The table of excuses says what the manual says, and no more."""

from itertools import combinations
from typing import get_args

import pytest

from tests.support.manual import anchors
from tools.releases import ROOT
from zephyr.chaos.checks.excuses import (
    EXCEPTIONS,
    UNREPORTED,
    CopyFact,
    Excuse,
    Fact,
    LossFact,
    allows_anything,
    excuse_for,
    facts_of_copies,
    facts_of_unseen_copies,
    has_timed_out,
    needs_report,
)

WITHOUT_A_ROW = {
    "the headings of other sections": {
        "exceptions-to-the-guarantees", "8-atomic-updates", "12-when-one-failure-is-felt", "late-writes",
    },
    "summaries of other sections": {"wrong-answers-without-a-report"},
    "cases that no judge meets": {
        "3-last-write-wins", "11-fresh-near-caches", "13-fresh-copies-in-python", "other-cases-without-protection",
        "a-client-that-gives-up-during-bulk-work",
    },
    "errors, delays and unknown outcomes": {
        "conditions-that-fail-although-the-value-is-the-same", "unknown-outcomes", "delays-of-up-to-a-second",
        "requests-that-wait-for-the-failed-node", "when-a-write-is-late", "how-a-pause-is-counted",
    },
    "updates and messages": {"commands-that-divide-a-transaction", "an-owner-that-crashes-and-returns", "messages"},
    "a case of the row WRONG_CLOCK": {"2-convergence"},
}  # fmt: skip
OF_LOSSES = [*get_args(LossFact), *get_args(CopyFact)]
CASES = [set(facts) for count in range(len(OF_LOSSES) + 1) for facts in combinations(OF_LOSSES, count)]


@pytest.mark.parametrize("excuse", Excuse, ids=lambda excuse: excuse.name)
def test_each_row_names_a_section_of_the_manual(excuse):
    assert excuse.value.anchor in anchors(ROOT / excuse.value.page)


def test_each_section_of_the_exceptions_has_a_row_or_allows_no_wrong_answer():
    with_a_row, without = {excuse.value.anchor for excuse in Excuse}, set().union(*WITHOUT_A_ROW.values())
    sections = anchors(ROOT / EXCEPTIONS)
    assert (sections - with_a_row, with_a_row & without) == (without, set())


def test_each_row_applies_to_its_own_facts_and_each_fact_is_in_a_row():
    assert len(Excuse) == len(Excuse.__members__), "equal rows become aliases"
    for excuse in Excuse:
        assert {excuse_for(anomaly, excuse.value.facts) for anomaly in excuse.value.allows} == {excuse}
    all_facts = {fact for group in get_args(Fact) for fact in get_args(group)}
    assert set().union(*(excuse.value.facts for excuse in Excuse), *UNREPORTED) == all_facts


def test_a_judge_supplies_each_fact():
    modules = [path for path in (ROOT / "zephyr/chaos").rglob("*.py") if path.name != "excuses.py"]
    source = "".join(path.read_text() for path in modules)
    assert [fact for group in get_args(Fact) for fact in get_args(group) if f'"{fact}"' not in source] == []


def test_a_fault_lets_reads_see_a_plain_write_twice_and_excuses_no_stale_value():
    assert excuse_for("stale", ["fault"]) is excuse_for("stale", ["fault", "plain write"]) is None
    assert excuse_for("repeat", ["fault"]) is None
    assert excuse_for("repeat", ["fault", "plain write"]) is Excuse.WRITE_DURING_FAULT


def test_no_copy_is_excused_without_a_fault_or_a_report():
    faults = {*get_args(LossFact), "another copy lost", "second owner lost"}
    for facts in CASES:
        for anomaly in ("miss", "stale"):
            if excuse_for(anomaly, facts):
                assert facts & faults
                assert needs_report(anomaly, facts)


def test_a_stop_excuses_a_stale_value_only_if_it_was_missed_or_an_owner_was_lost():
    for facts in CASES:
        if excuse_for("stale", facts):
            assert "older copy left" in facts
            assert facts & {"owner lost", "stop missed"} or facts >= {"file outdated", "another copy lost"}


def test_what_spares_a_wrong_answer_its_report_spares_no_other_and_excuses_nothing():
    assert (needs_report("miss", ["one replica"]), needs_report("stale", ["one replica"])) == (True, False)
    doubted = ["too few can confirm", "nothing dropped yet"]
    assert (needs_report("miss", doubted), needs_report("stale", doubted)) == (False, True)
    assert [needs_report("miss", [fact]) for fact in doubted] == [True, True]
    assert excuse_for("stale", ["one replica", "deletions forgotten"]) is None
    assert excuse_for("miss", ["nothing dropped yet", "deletions forgotten"]) is None


@pytest.mark.parametrize("owners", range(1, 8))
def test_a_history_promises_nothing_only_once_as_many_owners_are_lost_as_acknowledge_a_write(owners):
    fatal = [lost for lost in range(owners + 1) if allows_anything(facts_of_unseen_copies(lost, owners))]
    assert fatal == list(range(owners // 2 + 1, owners + 1))
    assert facts_of_copies(owners // 2 + 1, owners) == set()


def test_a_drain_timeout_runs_out_only_in_the_time_that_the_manual_gives():
    assert (has_timed_out(2.1), has_timed_out(1.9)) == (False, True)
    assert "within its last two seconds" in " ".join((ROOT / EXCEPTIONS).read_text().split())
