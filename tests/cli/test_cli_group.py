"""The list of commands, and names that are not on it."""

import pytest
from stand_in import refused, run

from zephyr.cli import zephyr
from zephyr.cli.group import NAMES_ELSEWHERE


@pytest.mark.parametrize(("typed", "meant"), [("set", "put"), ("KEYS", "scan"), ("status", "health")])
def test_a_command_of_another_program_gets_the_name_of_ours(typed, meant, capfdbinary):
    assert f"Did you mean '{meant}'?" in refused(run(capfdbinary, typed, "a", "b"), 64)
    assert {*NAMES_ELSEWHERE.values()} <= zephyr.commands.keys()


def test_the_help_cuts_no_description_short(capfdbinary):
    commands = run(capfdbinary, "--help")[1].decode().partition("Commands:")[2]
    assert "..." not in commands
    assert "wait until no member serves them." in " ".join(commands.split())
