"""What configured a Redis server configures no node, and the user is told what does."""

import json

import pytest

from tests.support.cli.config_command import run, shown
from zephyr.cli.redis_config_hints import EQUIVALENTS
from zephyr.config import SPECS

REDIS_CONF = """\
# maxclients 100
bind 127.0.0.1 -::1
tcp-backlog 511
  MaxMemory\t2gb
requirepass "fish=chips"
user ann on >fish ~* +@all
fish fish
"""
PASSWORDS = {
    "REDIS_PASSWORD": "fish",
    "REDIS_PASSWORD_FILE": "/run/secrets/fish",
    "VALKEY_PASSWORD": "fish",
    "VALKEY_PASSWORD_FILE": "/run/secrets/fish",
    "KEYDB_PASSWORD": "fish",
    "DFLY_requirepass": "fish",
    "REDIS_ARGS": "--save 60 1 --requirepass fish",
    "REDIS_EXTRA_FLAGS": "--requirepass fish",
    "VALKEY_EXTRA_FLAGS": "--requirepass fish",
}


@pytest.fixture
def refusal(capsys, tmp_path):
    def refuse(text, encoding="utf-8"):
        (tmp_path / "settings").write_bytes(text.encode(encoding))
        code, out, err = run(capsys, "config", "show", f"--config={tmp_path}/settings")
        assert (code, out, err.count("\n")) == (64, "", 1)
        return err.partition("/settings: ")[2]

    return refuse


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_a_redis_conf_is_refused_with_our_names_and_without_its_values(encoding, newline, refusal):
    assert refusal(REDIS_CONF.replace("\n", newline), encoding) == (
        'line 2 is written as in a redis.conf, but this file must be TOML, as in memory = "1GiB"; '
        "use host for bind, memory for maxmemory, tokens for requirepass and user\n"
    )


def test_a_redis_conf_without_equivalents_is_named_as_such(refusal):
    assert refusal("daemonize yes").endswith('redis.conf, but this file must be TOML, as in memory = "1GiB"\n')


@pytest.mark.smoke
def test_a_directive_that_was_pasted_into_toml_is_found(refusal):
    error = refusal('replicas = 3\n\nmaxclients 100\nmemory = "1G"')
    assert error.startswith("line 3 ")
    assert error.endswith("use connections-max for maxclients\n")


@pytest.mark.parametrize("text", ["memory 1G", "port = 1G", "port  = 1G", "port : 1", "port\n1", "# port 1\nmemory"])
def test_other_mistakes_are_not_taken_for_a_redis_conf(text, refusal):
    assert "redis.conf" not in refusal(text)


def test_each_equivalent_is_a_setting():
    assert {name.replace("-", "_") for name in EQUIVALENTS.values()} <= {*SPECS, ""}


@pytest.mark.parametrize("variable", PASSWORDS)
def test_the_password_of_a_redis_image_gets_only_a_warning_that_does_not_show_it(variable, capsys, monkeypatch):
    expected = shown(capsys, "--redis=6379")
    monkeypatch.setenv(variable, PASSWORDS[variable])
    code, out, err = run(capsys, "config", "show", "-o", "json", "--redis=6379")
    assert (code, json.loads(out)) == (0, expected)
    assert err == (
        f"zephyr: warning: {variable} is ignored, so clients need no password; "
        "to require one, give --tokens a file from `zephyr token new`\n"
    )


def test_a_node_starts_despite_such_a_password_and_logs_the_warning(capsys, monkeypatch):
    monkeypatch.setattr("zephyr.cli._run", lambda _changed, _settings: 0)
    monkeypatch.setenv("REDIS_PASSWORD", "fish")
    code, _, err = run(capsys, "node", "--log-format=json")
    assert code == 0
    assert json.loads(err)["detail"].startswith("REDIS_PASSWORD is ignored")


def test_the_refusal_of_an_open_redis_port_comes_with_the_warning(capsys, monkeypatch):
    monkeypatch.setenv("REDIS_PASSWORD", "fish")
    warning, error = run(capsys, "node", "--redis=0.0.0.0:6379")[2].splitlines()
    assert "REDIS_PASSWORD is ignored" in warning
    assert "other machines can reach" in error


@pytest.mark.parametrize(
    ("variable", "text", "flags"),
    [("REDIS_PASSWORD", "fish", ["--tokens=tokens"]), ("REDIS_PASSWORD", '""', []), ("REDIS_ARGS", "--save 60 1", [])],
)
def test_there_is_no_warning_with_tokens_or_without_a_password(variable, text, flags, capsys, monkeypatch):
    monkeypatch.setenv(variable, text)
    assert run(capsys, "config", "show", *flags)[::2] == (0, "")
