"""Settings that are valid but probably mistaken get a warning, and keep their meaning."""

import json

import pytest

from tests.support.cli.config_command import run, shown
from zephyr.config import FILE_SETTINGS
from zephyr.text.address_settings import REDIS_LISTENERS


def doubted(capsys, *arguments):
    """Return the values by setting, and the only warning."""
    code, out, err = run(capsys, "config", "show", "-o", "json", *arguments)
    assert (code, err.count("\n")) == (0, 1), err
    return {name: row["value"] for name, row in json.loads(out).items()}, err


@pytest.mark.parametrize(
    ("name", "text", "value", "says"),
    [
        *[("state-dir", word, word, "is not a switch") for word in ("true", "On", "yes", "1")],
        *[("state-dir", path, path, "not expanded") for path in ("$HOME/z", "/a/${USER}", "/a/$(POD)", "%TEMP%/z")],
        ("otlp-endpoint", "http://collector/${TENANT}", "http://collector/${TENANT}", "not expanded"),
        ("slowlog-threshold", "100", "100s", "100 means seconds, not microseconds"),
        ("slowlog-threshold", "'1_000' # as in Redis", "1000s", "write 1000us"),
    ],
)
def test_a_doubtful_value_gets_a_warning_that_names_its_source(name, text, value, says, *, capsys, monkeypatch):
    variable = "ZEPHYR_" + name.upper().replace("-", "_")
    monkeypatch.setenv(variable, text)
    values, warning = doubted(capsys)
    assert values[name] == value
    assert warning.startswith(f"zephyr: warning: --{name} (from {variable}): ")
    assert says in warning


@pytest.mark.parametrize("name", sorted(FILE_SETTINGS))
def test_a_variable_in_the_path_of_any_file_gets_a_warning_that_does_not_repeat_it(name, capsys):
    _, _, err = run(capsys, "config", "show", "--" + name.replace("_", "-"), "$HOME/fish")
    assert "not expanded" in err
    assert "fish" not in err


@pytest.mark.parametrize("name", [name.replace("_", "-") for name in REDIS_LISTENERS if name != "redis"])
@pytest.mark.parametrize(("host", "own"), [("127.0.0.1", "0.0.0.0"), ("0.0.0.0", "127.0.0.1")])
def test_a_redis_port_with_another_reach_than_its_sibling_gets_a_warning(name, host, own, capsys):
    values, warning = doubted(capsys, "--open", "--host", host, "--redis", f"{own}:6379", f"--{name}", "7000")
    assert values[name] == f"{host}:7000"
    assert f"--{name}: a bare port uses --host, not the host in --redis, so it listens at {host}:7000" in warning


@pytest.mark.parametrize(
    "arguments",
    [
        "--state-dir ./true",
        "--state-dir ~/z",
        "--state-dir /share$/z",
        "--etcd-user app --etcd-password pa$word",
        "--slowlog-threshold 100s",
        "--slowlog-threshold 0.05",
        "--slowlog-threshold 0",
        "--redis 6379 --redis-cluster-port 7379",
        "--redis localhost:6379 --redis-cluster-port 7379",
        "--open --host :: --redis 0.0.0.0:6379 --redis-cluster-port 7379",
        "--open --redis 0.0.0.0:6379 --redis-cluster-port 127.0.0.1:7379",
    ],
)
def test_a_clear_setting_gets_no_warning(arguments, capsys):
    assert run(capsys, "config", "show", *arguments.split())[::2] == (0, "")


@pytest.mark.parametrize(("text", "value"), [('"off"', "1h"), ("false", "1h"), ("-1", "1h"), ("0", "0ms")])
def test_the_slow_logs_threshold_can_be_turned_off_but_zero_logs_all(text, value, capsys, tmp_path):
    (tmp_path / "z.toml").write_text(f"slowlog-threshold = {text}")
    assert shown(capsys, "--config", str(tmp_path / "z.toml"))["slowlog-threshold"]["value"] == value


def test_the_refusal_of_the_threshold_of_redis_names_the_unit(capsys):
    code, _, err = run(capsys, "config", "show", "--slowlog-threshold", "10000")
    assert code == 64
    assert "a number without a unit is in seconds" in err
