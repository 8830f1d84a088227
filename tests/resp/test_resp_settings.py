"""The settings and the manual of the Redis port."""

import re
from pathlib import Path

import pytest

from zephyr.api.resp.table import TABLE
from zephyr.config import Settings, parse_setting, validated
from zephyr.errors import ConfigError
from zephyr.runtime.supervisor import members_of


def settings(**texts):
    return validated(Settings(id="n", **{name: parse_setting(name, text) for name, text in texts.items()}))


@pytest.mark.parametrize("text", ["6379", ":6379", "127.0.0.1", "redis://127.0.0.1:6379/0", "on", "True", '"6379"'])
def test_the_port_is_read_in_its_usual_spellings(text):
    assert settings(redis=text).redis == "127.0.0.1:6379"


@pytest.mark.parametrize("text", ["", "none", "off", "False"])
def test_the_port_can_be_turned_off(text):
    assert "redis" not in settings(redis=text).listeners


@pytest.mark.parametrize("texts", [{"redis": "0.0.0.0:6379"}, {"redis": "6379", "host": "::"}])
def test_a_port_beyond_loopback_must_be_locked_or_declared_open(texts):
    with pytest.raises(ConfigError, match="set --tokens, or --redis-open"):
        settings(**texts)
    assert settings(**texts, redis_open="true").redis
    assert settings(**texts, tokens="tokens", gossip_keyring="keys").redis


def test_the_manual_names_every_command():
    named = re.findall(rb"[A-Z]+", (Path(__file__).parents[2] / "docs/redis.md").read_bytes())
    assert {word.upper() for name, spec in TABLE.items() for word in (name, *spec.subcommands)} - {*named} == {b"HELP"}


def test_settings_that_cannot_work_are_refused():
    with pytest.raises(ConfigError, match="needs a port in --redis"):
        settings(redis_cluster="yes")
    with pytest.raises(ConfigError, match="3 from --http and --redis on"):
        members_of(settings(redis="8082", processes="2"))
