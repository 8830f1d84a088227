"""Which runs `python -m zephyr.chaos.simulate` plays, and what it says about those that fail."""

import shlex
import sys
from collections import Counter
from datetime import UTC, date, datetime, timedelta

import pytest

from zephyr.chaos import simulate
from zephyr.chaos.checks.verdicts import Report
from zephyr.chaos.scenarios import SCENARIOS, SEEDS_EACH_NIGHT_MAX, SERVED_TOO_LITTLE, first_seed_of
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result
from zephyr.chaos.sim.scenarios.message_scenarios import MessagesRun


@pytest.fixture
def command(monkeypatch):
    """Return a function that runs the command, whose runs all fail at once. It returns those runs."""
    played = []

    def play_all(runs):
        played.extend(runs)
        return [Result(case, failure="broken") for case in runs]

    def run(*arguments):
        played.clear()
        monkeypatch.setattr(sys, "argv", ["simulate", *arguments])
        assert simulate.main() == 1
        return list(played)

    monkeypatch.setattr(simulate, "play_all", play_all)
    monkeypatch.setattr(simulate, "tables", lambda _: [])
    monkeypatch.setattr(simulate, "replay", lambda case, **_: played.append(case) or 1)
    return run


@pytest.mark.smoke
def test_each_commit_gets_the_same_seeds_of_every_scenario(command):
    assert {case.scenario for case in command("--tier", "ci") if case.seed == 1} == set(SCENARIOS)


def test_the_two_builds_share_the_scenarios_of_a_tier(command):
    on_wheel, on_source = (command("--tier", "ci", "--build", build) for build in ("wheel", "source"))
    assert Counter(on_wheel + on_source) == Counter(command("--tier", "ci"))
    assert {case.scenario for case in on_source} == {"growth"}


def test_the_seeds_of_a_night_are_made_of_its_date(command):
    before = datetime.now(UTC).date()
    runs = command("--tier", "nightly")
    first = min(case.seed for case in runs)
    assert first in {first_seed_of(before), first_seed_of(datetime.now(UTC).date())}
    assert {case.scenario for case in runs if case.seed == first} == set(SCENARIOS)
    assert max(case.seed for case in runs) < first + SEEDS_EACH_NIGHT_MAX


def test_no_two_nights_share_a_seed():
    days = [date(2027, 1, 1) + timedelta(days) for days in range(800)]
    assert all(first_seed_of(day + timedelta(1)) - first_seed_of(day) >= SEEDS_EACH_NIGHT_MAX for day in days)


def test_an_earlier_night_can_be_repeated_for_one_scenario(command):
    runs = command("--tier", "nightly", "--scenario", "mixed", "--first-seed", "2612310001")
    assert [(case.scenario, case.seed - 2612310001) for case in runs] == [("mixed", number) for number in range(100)]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_command_that_a_failure_prints_replays_that_run(command, capsys, scenario):
    failed = command("--tier", "nightly", "--scenario", scenario, "--seeds", "2")[-1]
    printed = shlex.split(capsys.readouterr().out.rpartition("replay: ")[2].splitlines()[0])
    assert printed[:3] == ["python", "-m", "zephyr.chaos.simulate"]
    assert command(*printed[3:]) == [failed]


def test_the_replay_of_a_run_that_served_too_little_fails_as_the_run_did(monkeypatch, capsys):
    monkeypatch.setattr(MessagesRun, "run", lambda _: Report([], operations=100, served=0))
    case = Case("messages", nodes=2)
    assert simulate.play(case).failure == SERVED_TOO_LITTLE
    assert simulate.replay(case, log=False) == 1
    assert f"{SERVED_TOO_LITTLE}: 0 of 100 operations" in capsys.readouterr().err


@pytest.mark.parametrize("arguments", ["--seeds 0", "--seeds many", "--first-seed -1", "--tier quick", "--nodes 3,x"])
def test_a_bad_argument_is_refused(command, capsys, arguments):
    with pytest.raises(SystemExit, match="2"):
        command(*arguments.split())
    assert "error: " in capsys.readouterr().err
