"""The settings of commit b9bd823 are still accepted."""

import json
from pathlib import Path

import pytest

from tests.support.cli.scripted_node import refused, run
from zephyr.compat.settings import IGNORED, OLD_SETTINGS
from zephyr.config import environment_variable, flag

FIRST_RELEASE_FILE = str(Path(__file__).with_name("b9bd823.toml"))


@pytest.fixture
def show(capfdbinary):
    def show(*flags):
        code, out, err = run(capfdbinary, "config", "show", "-o", "json", *flags)
        assert code == 0, err
        return json.loads(out), err.splitlines()

    return show


@pytest.fixture(params=["flag", "environment", "file"])
def flags_for(request, monkeypatch, tmp_path):
    """Return a function that sets a setting in one of its sources, and returns the flags that this takes."""

    def give(name, number):
        if request.param == "environment":
            monkeypatch.setenv(environment_variable(name), str(number))
            return ()
        (path := tmp_path / "node.toml").write_text(f"{name} = {number}")
        return (flag(name), str(number)) if request.param == "flag" else ("--config", str(path))

    return give


@pytest.mark.parametrize("name", IGNORED)
def test_a_setting_without_a_successor_changes_nothing_and_gets_one_warning(name, flags_for, show):
    defaults, _ = show()
    settings, [warning] = show(*flags_for(name, 100))
    assert settings == defaults
    assert flag(name) in warning


def test_a_renamed_setting_applies_unless_its_successor_is_set(flags_for, show):
    flags = flags_for("gossip_evict_after", 42)
    settings, [warning] = show(*flags)
    assert settings["evict-after"]["value"] == "42s"
    assert settings["evict-after"]["source"] != "default"
    assert "--evict-after" in warning
    settings, [warning] = show(*flags, "--evict-after", "7s")
    assert settings["evict-after"]["value"] == "7s"
    assert "ignored" in warning


def test_an_error_names_the_old_flag_that_was_used(capfdbinary):
    assert "--gossip-evict-after" in refused(run(capfdbinary, "config", "show", "--gossip-evict-after", "soon"), 64)


def test_a_file_with_every_setting_of_the_first_release_is_read(show):
    settings, warnings = show("--config", FIRST_RELEASE_FILE)
    assert (settings["drain-timeout"]["value"], len(warnings)) == ("10s", len(OLD_SETTINGS))


def test_a_short_drain_timeout_needs_no_shutdown_delay(show):
    assert show("--drain-timeout", "4s")[0]["shutdown-delay"]["value"] == "2s"


def test_old_names_are_hidden_from_the_help(capfdbinary):
    text = run(capfdbinary, "node", "--help")[1].decode()
    assert not [name for name in OLD_SETTINGS if flag(name) in text]
    assert b"release" not in run(capfdbinary, "views", "--help")[1]
