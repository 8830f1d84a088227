"""No port is open to other machines unless a setting says so."""

import pytest

from tests.support.cli.config_command import run, shown
from zephyr.config import Settings, validated
from zephyr.errors import ConfigError
from zephyr.exposure import LOCAL_HOSTS, exposures
from zephyr.runtime.cluster_keys import read_keyring

KEY = "A" * 43 + "="
REFUSED = {
    "--host 0.0.0.0": "--http: other machines can reach 0.0.0.0:8080; set --tokens and --gossip-keyring, or --open",
    "--advertise cache.test": "set --tokens and --gossip-keyring, or --open",
    "--http 10.0.0.1:80": "set --tokens, or --open (ZEPHYR_OPEN=on)",
    "--peer 10.0.0.1:1": "--peer: other machines can reach 10.0.0.1:1; set --gossip-keyring, or --open",
    "--gossip 10.0.0.1:1": "--gossip: other machines can reach 10.0.0.1:1; set --gossip-keyring, or --open",
    "--host :: --gossip-keyring keys": "set --tokens, or --open",
    "--host :: --redis 6379 --redis-open": "--http: other machines can reach",
    "--redis 0.0.0.0:6379": "--redis: other machines can reach 0.0.0.0:6379; set --tokens, or --redis-open or --open",
    "--redis 127.0.0.1:6379 --redis-cluster-port 0.0.0.0:7379": "--redis-cluster-port: other machines can reach",
    "--redis 127.0.0.1:6379 --redis-sentinel-port 0.0.0.0:26379": "--redis-sentinel-port: other machines can reach",
    "--host :: --published-at 0.0.0.0": "add locked.yml, or set OPEN=on",
}


@pytest.mark.parametrize(("flags", "words"), REFUSED.items())
def test_a_port_beyond_loopback_needs_its_secret_or_a_setting(flags, words, capsys):
    for command in (["node"], ["config", "show"]):
        code, _, err = run(capsys, *command, *flags.split())
        assert (code, words in err) == (64, True), err
    for way in (["--open"], ["--tokens=tokens", "--gossip-keyring=keys"]):
        assert run(capsys, "config", "show", *flags.split(), *way)[0] == 0


def test_the_redis_ports_can_be_opened_alone(capsys):
    assert shown(capsys, "--redis=0.0.0.0:6379", "--redis-open")


@pytest.mark.parametrize("flags", ["--host=0.0.0.0", "--peer=10.0.0.1:1", "--host=:: --published-at=127.0.0.1"])
def test_not_even_open_permits_tokens_without_a_keyring(flags, capsys):
    code, _, err = run(capsys, "config", "show", "--open", "--tokens=tokens", *flags.split())
    assert (code, "anyone could bypass them" in err) == (64, True)


def test_a_keyring_that_accepts_plaintext_protects_nothing(tmp_path):
    def keyring(**values):
        return read_keyring(validated(Settings(id="n1", gossip_keyring=str(tmp_path / "keys"), **values)))

    (tmp_path / "keys").write_text(f"{KEY}\nplaintext")
    assert keyring(tokens="tokens", http="0.0.0.0:1")
    assert keyring(host="0.0.0.0", open="on")
    with pytest.raises(ConfigError, match="--open"):
        keyring(host="0.0.0.0")
    with pytest.raises(ConfigError, match="bypass"):
        keyring(host="0.0.0.0", open="on", tokens="tokens")


@pytest.mark.parametrize(
    ("flags", "hosts"),
    [
        ("", ",".join(LOCAL_HOSTS)),
        ("--open", ",".join(LOCAL_HOSTS)),
        ("--host=:: --published-at=127.0.0.1", ",".join(LOCAL_HOSTS)),
        ("--tokens=tokens", "*"),
        ("--host=:: --open", "*"),
        ("--allowed-hosts=*", "*"),
    ],
)
def test_a_node_that_only_loopback_protects_accepts_only_local_names(flags, hosts, capsys):
    assert shown(capsys, *flags.split())["allowed-hosts"]["value"] == hosts


@pytest.mark.parametrize(
    ("values", "missing"),
    [
        ({}, []),
        ({"host": "0.0.0.0"}, ["--tokens", "keyring"]),
        ({"host": "0.0.0.0", "published_at": "127.0.0.1"}, []),
        ({"redis": "0.0.0.0:1", "redis_open": "on"}, ["--tokens"]),
        ({"http": "0.0.0.0:1", "tokens": "t"}, ["--tls-cert"]),
        ({"http": "0.0.0.0:1", "tokens": "t", "tls_cert": "c", "tls_key": "k"}, []),
    ],
)
def test_a_node_that_others_can_reach_says_what_is_missing(values, missing):
    assert [line.split()[-1] for line in exposures(validated(Settings(id="n1", **values)), "no keyring")] == missing


def test_the_standalone_port_yields_to_the_former_cluster_flag(capsys):
    assert shown(capsys, "--redis=6379")["redis-standalone"]["value"] == "on"
    assert shown(capsys, "--redis=6379", "--redis-cluster")["redis-standalone"]["value"] == "off"


def test_the_long_name_of_a_machine_is_a_zone_of_its_own(capsys):
    zones = {shown(capsys, "--zone", "m" * 200 + end)["zone"]["value"] for end in "ab"}
    assert list(map(len, zones)) == [64, 64]
