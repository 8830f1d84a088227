"""No flag, variable or file leads `zephyr dev` to another node, or to its state."""

import json

import click
import pytest

from zephyr.cli import health, main
from zephyr.cli.dev import dev, dev_settings
from zephyr.config import SPECS, environment_variable, flag, parse_setting
from zephyr.errors import ConfigError

HARMLESS = """
    host http request_timeout memory eviction compression tombstone_grace hint_window virtual_nodes weight zone
    lease_ttl evict_after unknown_timeout confirm_max value_max collection_max packed_max connections_max idle_timeout
    tokens tls_cert tls_key tls_mode allowed_hosts shutdown_delay drain_timeout redis redis_open redis_cluster_port
    redis_cluster redis_standalone redis_slot_map redis_sentinel_port redis_sentinel_names redis_scripts redis_deadline
    log_format log_level redis_hello_version tracking_max_age slowlog_threshold slowlog_size slowlog_length
    otlp_endpoint open published_at keep_databases
"""
"""A new setting fails the tests below until it is listed here, or fixed in `zephyr.cli.dev`."""
OTHERS = [name for name in ("config", *SPECS) if name not in HARMLESS.split()]


def settings_of(*flags):
    return dev_settings(dev.make_context("dev", [*flags]))


def test_the_defaults_are_one_small_node_on_loopback(capsys):
    settings = settings_of()
    assert (settings.http, settings.redis) == ("127.0.0.1:8080", "127.0.0.1:6379")
    assert (settings.etcd, settings.join, settings.state_dir) == ((), (), "")
    assert (settings.memory, settings.log_format) == (128 << 20, "console")
    assert settings.allowed_hosts == ("localhost", "host.docker.internal", "host.containers.internal", "*.")
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("name", OTHERS)
def test_a_variable_of_a_real_node_is_ignored_and_named_without_its_value(name, monkeypatch, capsys):
    usual = settings_of()
    monkeypatch.setenv(environment_variable(name), "inherited")
    assert settings_of() == usual
    assert capsys.readouterr().err.endswith(f"ignores {environment_variable(name)}\n")


@pytest.mark.parametrize("name", [name for name in OTHERS if name != "advertise"])
def test_a_flag_of_a_real_node_is_refused(name):
    with pytest.raises(click.UsageError, match=f"{flag(name)} needs `zephyr node`"):
        settings_of(f"{flag(name)}=1")


@pytest.mark.parametrize("flags", ["--host=::", "--host=0.0.0.0", "--advertise=cache", "--advertise=http=cache:80"])
def test_only_the_ports_of_clients_leave_loopback_and_only_on_request(flags):
    with pytest.raises(ConfigError, match="set --tokens, or --open"):
        settings_of(flags, "--redis-open")
    settings = settings_of(flags, "--open")
    assert [name for name in settings.listeners if settings.is_reachable(name)] == ["http", "redis"]
    assert settings.allowed_hosts == ("*",)


def test_no_other_node_can_take_the_name_of_its_cluster():
    with pytest.raises(ConfigError, match="no node can join"):
        parse_setting("cluster", settings_of().cluster)


def test_other_settings_come_from_flags_and_variables_as_usual(monkeypatch, capsys):
    for name, text in {"MEMORY": "1GiB", "HTTP": "9000", "LOG_FORMAT": "json", "ETCD": "inherited"}.items():
        monkeypatch.setenv(f"ZEPHYR_{name}", text)
    settings = settings_of("--http=9001", "--redis=none", "--allowed-hosts=*")
    assert (settings.memory, settings.http, settings.redis) == (1 << 30, "127.0.0.1:9001", "")
    assert settings.allowed_hosts == ("*",)
    assert "ZEPHYR_ETCD" in json.loads(capsys.readouterr().err)["detail"]


def test_the_help_lists_only_what_can_be_set(capsys):
    assert main(["dev", "--help"]) == 0
    lines = capsys.readouterr().out.replace("  -h, --help", "  --help").splitlines()  # Click keeps the first form.
    listed = {line.split()[0] for line in lines if line.startswith("  --")}
    assert listed == {*map(flag, HARMLESS.split()), "--advertise", "--help"}


def test_the_health_check_of_a_container_reads_the_settings_in_the_same_way(tmp_path, monkeypatch):
    monkeypatch.setattr(health, "FIRST_PROCESS", tmp_path / "cmdline")
    health.FIRST_PROCESS.write_text("python\0/bin/zephyr\0dev\0--http=9001\0")
    monkeypatch.setenv("ZEPHYR_CONFIG", str(tmp_path / "missing"))
    assert health.settings_here([]).http == "127.0.0.1:9001"
