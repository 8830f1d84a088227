"""Properties of the table of stopping and restoring, on all its paths."""

from pathlib import Path
from typing import get_args

from zephyr.membership.restarts import RESTARTS, Decision, Event, State, rows_of


def paths(state, seen=()):
    """Yield the rows of each way from a state to an end, without loops."""
    if not rows_of(state):
        yield ()
    for row in rows_of(state):
        if row.following not in (*seen, state):
            yield from ((row, *rest) for rest in paths(row.following, (*seen, state)))


def test_the_table_uses_each_word_and_has_one_row_for_each_event_of_a_state():
    assert {row.state for row in RESTARTS} | {"stopped", "used"} == set(get_args(State))
    assert {row.event for row in RESTARTS} == set(get_args(Event))
    assert {row.decision for row in RESTARTS} == set(get_args(Decision))
    assert len({row[:2] for row in RESTARTS}) == len(RESTARTS)


def test_each_state_is_on_a_way_to_its_end():
    ways = {"stopped": [*paths("running")], "used": [*paths("found")]}
    assert all(path[-1].following == end for end in ways for path in ways[end])
    assert {row.state for end in ways for path in ways[end] for row in path} == {row.state for row in RESTARTS}


def test_a_process_either_hands_off_or_retires_and_saves_before_it_leaves():
    for path in paths("running"):
        decisions = [row.decision for row in path]
        assert decisions[-3:] == ["leave", "linger", "exit"]
        assert (path[-3].event == "handed off") != (decisions[-5:-3] == ["retire", "save"])


def test_the_record_has_the_last_word_while_a_node_serves():
    assert {rows_of(state)[0].event for state in ("running", "deciding", "handing off")} == {"stop recorded"}


def test_the_diagram_of_the_manual_has_each_change_of_state():
    manual = (Path(__file__).parents[2] / "docs/internals/restarts.md").read_text()
    drawn = {line.strip() for line in manual.splitlines() if " --> " in line and "[*]" not in line}
    names = [(row.state.replace(" ", "_"), row.following.replace(" ", "_"), row.event) for row in RESTARTS]
    assert drawn == {f"{state} --> {following}: {event}" for state, following, event in names if state != following}
