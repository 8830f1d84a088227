"""The tables that decide a stop, for every combination of their facts."""

import itertools
from typing import get_args, get_type_hints

import pytest

from zephyr.membership.restarts import rows_of
from zephyr.membership.stop_policy import (
    STOP_PLANS,
    WAYS_OUT,
    StopFacts,
    WayOutFacts,
    plan_rule_for,
    way_out_rule_for,
)


def columns(kind):
    return [get_args(hint) for hint in get_type_hints(kind).values()]


@pytest.fixture(scope="module")
def plans():
    return {facts: plan_rule_for(facts) for facts in map(StopFacts._make, itertools.product(*columns(StopFacts)))}


@pytest.fixture(scope="module")
def ways():
    combinations = map(WayOutFacts._make, itertools.product(*columns(WayOutFacts)))
    return {facts: way_out_rule_for(facts).event for facts in combinations}


@pytest.mark.parametrize("kind", [StopFacts, WayOutFacts])
def test_each_fact_belongs_to_one_column(kind):
    facts = list(itertools.chain(*columns(kind)))
    assert len(facts) == len(set(facts))


def test_no_rule_is_hidden_by_those_before_it(plans, ways):
    assert set(plans.values()) == set(STOP_PLANS)
    assert set(map(way_out_rule_for, ways)) == set(WAYS_OUT)


@pytest.mark.smoke
def test_a_machine_keeps_its_place_only_if_nothing_at_all_is_wrong(plans):
    assert {facts._replace(data="data rests") for facts, rule in plans.items() if rule.record == "absence"} == {
        StopFacts()
    }


@pytest.mark.smoke
def test_a_stop_is_imposed_only_if_no_member_stays_that_could_want_another_record(plans):
    imposing = {facts.staying for facts, rule in plans.items() if rule.record and not rule.needs_etcd}
    assert imposing == {"nobody stays", "a silent minority stays"}


def test_a_node_with_a_place_has_a_full_stop_whenever_nobody_stays(plans):
    for facts, rule in plans.items():
        may_propose = facts.ring in ("ring changes", "ring settled") and facts.last_stop != "last stop must stand"
        if not may_propose or facts.own == "no place":
            assert not rule.record, facts
        elif facts.staying == "nobody stays":
            assert (rule.record, rule.needs_etcd) == ("full stop", False), facts
            assert rule.wait_limit == {"data at stake": "long", "data moves": "short", "data rests": "none"}[facts.data]


def test_a_node_waits_long_before_it_stops_without_silent_members():
    assert plan_rule_for(StopFacts(staying="a silent minority stays")).wait_limit == "long"


def test_each_rule_that_refuses_or_waits_says_why():
    for rule in STOP_PLANS:
        assert bool(rule.obstacle) == (not rule.record or rule.wait_limit != "none"), rule
        assert rule.obstacle.format_map(StopFacts()._asdict()) or rule.record


def test_each_way_out_is_a_transition_of_its_state(ways):
    for facts, event in ways.items():
        assert event is None or event in {row.event for row in rows_of(facts.state)}, facts


def test_a_node_keeps_its_place_exactly_if_it_has_a_record_and_no_reason_to_wait(ways):
    for facts, event in ways.items():
        assert (event == "may keep place") == (facts.record == "has a record" and facts.wait == "has waited"), facts


def test_a_node_that_is_out_of_time_does_not_wait(ways):
    assert all(event for facts, event in ways.items() if facts.time == "out of time" and facts.wait == "has waited")


def test_a_node_that_can_save_never_exits_unsaved_from_the_ring(ways):
    for facts, event in ways.items():
        if event == "handed off" and facts.handoff != "cannot save":
            assert (facts.place, facts.time) == ("out of the ring", "out of time"), facts


def test_a_node_with_the_only_copies_saves_only_when_no_handoff_has_begun_in_time(ways):
    saving = [facts for facts, event in ways.items() if event == "nobody to hand off to"]
    moments = {(facts.time, facts.copying) for facts in saving if facts.handoff == "must try to hand off"}
    assert {moment for moment in moments if moment[0] != "out of time"} == {("late", "not being copied")}


def test_a_node_begins_no_handoff_that_nobody_can_receive(ways):
    assert "must hand off" not in {event for facts, event in ways.items() if facts.handoff == "stranded"}


def test_a_stranded_node_saves_while_there_is_time_for_that(ways):
    for facts, event in ways.items():
        if (facts.record, facts.wait, facts.handoff) == ("no record", "has waited", "stranded"):
            is_copied = (facts.state, facts.copying, facts.time) == ("handing off", "being copied", "early")
            assert event == (None if is_copied else "nobody to hand off to"), facts


def test_a_node_does_not_exit_early_while_its_data_is_being_copied(ways):
    copied = {event for facts, event in ways.items() if facts.copying == "being copied" and facts.time != "out of time"}
    assert "handed off" not in copied
