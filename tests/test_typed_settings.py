"""Settings as people type them in flags, variables and files."""

from __future__ import annotations

import base64
import json
import os
import textwrap

import pytest
from test_config import run, shown

from zephyr.cli.health import settings_here
from zephyr.config import environment_variable, flag, validated
from zephyr.errors import ConfigError
from zephyr.gossip.wire import Keyring

READ = {
    "memory": {"1G": "1GiB", '"512Mi" # half': "512MiB"},
    "replicas": {"'5'": "5", "5.0": "5"},
    "log_level": {"INFO": "info", "warn": "warning", "fatal": "error"},
    "log_format": {"Text": "console"},
    "read_quorum": {"ALL": "all", "one": "1"},
    "cluster": {'"Blue"': "Blue"},
    "host": {"*": "::", '"[::1]"': "::1"},
    "http": {":9090": "127.0.0.1:9090", "*:1": "[::]:1", "0.0.0.0": "0.0.0.0:8080", "http://h:1/": "h:1"},
    "gossip": {"[::1]": "[::1]:7946", "1/udp": "127.0.0.1:1"},
    "advertise": {"http://h/": "h", "HTTP = http://h:1, peer=h:2,": "http=h:1,peer=h:2"},
    "etcd": {
        "http://etcd:2379/": "etcd:2379", "a, b:1,": "a:2379,b:1", "https://a b": "https://a:2379,https://b:2379",
        ":1": "127.0.0.1:1", "::1": "[::1]:2379", "None": "none", "off": "none", '["a:1"]': "a:1", "off:1": "off:1",
    },
    "join": {
        "a b": "a:7946,b:7946", "dns:a,SRV:_b._udp.c": "dns:a:7946,srv:_b._udp.c", "dns:///a:1": "dns:a:1",
        "DNS:1": "DNS:1", "udp://a:1": "a:1", "[]": "none",
    },
    "gossip_keyring": {'"/a #1/keys"': "/a #1/keys", "~/keys": "/home/ann/keys"},
    "otlp_endpoint": {"h:4318": "http://h:4318", "https://ann:fish@h/v1": "https://********@h/v1", "none": ""},
}  # fmt: skip


@pytest.fixture(autouse=True)
def own_environment(monkeypatch):
    for variable in [variable for variable in os.environ if variable.upper().startswith("ZEPHYR")]:
        monkeypatch.delenv(variable)
    monkeypatch.setenv("HOME", "/home/ann")


@pytest.fixture
def toml(tmp_path):
    def write(text, encoding="utf-8"):
        (tmp_path / "node.toml").write_bytes(text.encode(encoding, "surrogateescape"))
        return f"--config={tmp_path}/node.toml"

    return write


@pytest.mark.parametrize(("name", "text"), [(name, text) for name in READ for text in READ[name]])
def test_each_source_reads_the_same_spellings(name, text, capsys, monkeypatch, toml):
    results = [shown(capsys, flag(name), text), shown(capsys, toml(f"{name} = {json.dumps(text)}"))]
    monkeypatch.setenv(environment_variable(name), text + "\r")
    results.append(shown(capsys))
    assert {result[name.replace("_", "-")]["value"] for result in results} == {READ[name][text]}


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (["--etcd", "https://a,http://b"], "http:// is plain text"),
        (["--etcd", "http://a", "--etcd-ca", "ca.pem"], "http:// is plain text"),
        (["--etcd", "http://a", "--etcd-cert", "c", "--etcd-key", "k"], "http:// is plain text"),
        (["--etcd", "unixs://a:1"], "http:// or https://"),
        (["--etcd", "https://ann:fish,fish@a:1"], "--etcd-user"),
        (["--etcd", "10.0.0.1 2379"], "each port after its host"),
        (["--etcd", "a,none"], "--etcd"),
        (["--etcd", "true"], "--etcd"),
        (["--etcd", ","], "--etcd"),
        (["--etcd", "0"], "--etcd"),
        (["--http", "https://h:1"], "scheme"),
        (["--http", "8080:80"], "one port"),
        (["--http", "808o"], "--http"),
        (["--join", "fd00::1:7946"], "brackets"),
        (["--join", "ann:fish@h:1"], "--join"),
        (["--hint-window", "5M"], "minutes or months"),
        (["--otlp-endpoint", "grpc://ann:fish fish@h"], "--otlp-endpoint"),
        (["--log-level", "http://ann:fish@h"], "--log-level"),
        (["http://ann:fish@h"], "extra argument"),
    ],
)
def test_an_unclear_setting_is_refused_without_its_password(arguments, says, capsys):
    code, _, err = run(capsys, "config", "show", *arguments)
    assert code == 64
    assert says in err
    assert "fish" not in err


@pytest.mark.parametrize(
    ("flags", "is_tls"),
    [("a", False), ("http://a", False), ("HTTPS://a", True), ("a --etcd-cert c --etcd-key k", True)],
)
def test_https_or_a_certificate_turns_tls_to_etcd_on(flags, is_tls):
    settings = settings_here(["--etcd", *flags.split()])
    assert (settings.etcd, settings.etcd_tls) == (("a:2379",), is_tls)
    assert validated(settings) == settings, "--processes validates each member's settings again"


@pytest.mark.parametrize("password", ['"fish"', "''", "fish # chips", "~"])
def test_a_password_is_taken_as_it_is(password, monkeypatch):
    monkeypatch.setenv("ZEPHYR_ETCD_PASSWORD", password)
    settings = settings_here(["--etcd-user", "ann", "--otlp-endpoint", "http://ann:fish@h"])
    assert settings.etcd_password == password
    assert "fish" not in repr(settings)


@pytest.mark.parametrize("text", ["", '""', "\r"])
def test_an_empty_variable_is_not_set(text, capsys, monkeypatch, toml):
    for name in ("etcd", "replicas", "config"):
        monkeypatch.setenv(environment_variable(name), text)
    assert shown(capsys)["etcd"]["source"] == "default"
    assert shown(capsys, toml("replicas = 5"))["replicas"]["value"] == "5"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_a_file_of_a_windows_editor_is_read(encoding, capsys, toml):
    assert shown(capsys, toml("# Z\u00fcrich\r\nreplicas = 5\r\n", encoding))["replicas"]["value"] == "5"


def test_a_name_that_toml_takes_for_a_number_keeps_its_spelling(toml):
    settings = settings_here([toml("id = 7 # seven\nzone = 1.10\ncluster = 2026-01-31")])
    assert (settings.id, settings.zone, settings.cluster) == ("7", "1.10", "2026-01-31")


def test_a_file_has_tables_booleans_and_keys_in_any_case(toml):
    text = 'REPLICAS = 5.0\netcd = false\nlease-ttl = 2e1\nadvertise = {http = "h:1"}\n[log]\nlevel = "debug"'
    settings = settings_here([toml(text)])
    assert (settings.replicas, settings.etcd, settings.lease_ttl) == (5, (), 20)
    assert (settings.mapped, settings.log_level) == ({"http": "h:1"}, "debug")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("memroy = 1", "did you mean 'memory'?"),
        ("memory = 1G", "quotes"),
        ("replicas =\u00a03", "no-break spaces"),
        ("replicas = 10\nid = 1_0", "quotes"),
        ('etcd-password = "\udce9"', "UTF-8"),
        pytest.param("a = " + "[" * 5000, "nested", id="deep array"),
        pytest.param("a." * 5000 + "a = 1", "dots", id="deep key"),
    ],
)
def test_an_error_in_a_file_says_what_to_do(text, says, capsys, toml):
    code, _, err = run(capsys, "config", "show", toml(text))
    assert code == 64
    assert says in err


@pytest.mark.parametrize(
    ("variable", "meant"),
    [("ZEPHYR_MEMROY", "MEMORY"), ("zephyr_memory", "MEMORY"), ("ZEPHYR_HTTP_PORT", "HTTP"), ("ZEPHYR_NODE_ID", "ID"),
     ("ZEPHYR_ETCD_ENDPOINTS", "ETCD"), ("ZEPHYR_ETCD_PASS", "ETCD_PASSWORD"), ("ZEPHYR_SEEDS", "JOIN")],
)  # fmt: skip
def test_an_unknown_variable_gets_a_warning_with_the_likely_name(variable, meant, capsys, monkeypatch):
    monkeypatch.setenv(variable, "fish")
    code, _, err = run(capsys, "config", "show")
    assert (code, err) == (
        0,
        f"zephyr: warning: unknown variable {variable} is ignored; did you mean ZEPHYR_{meant}?\n",
    )


def test_the_variables_of_clients_and_of_kubernetes_get_no_warning(capsys, monkeypatch):
    for name in ("URL", "PORT", "ETCD_PORT", "SERVICE_HOST", "ETCD_SERVICE_PORT_CLIENT", "PORT_8080_TCP_ADDR"):
        monkeypatch.setenv(f"ZEPHYR_{name}", "tcp://10.0.0.1:1" if name.endswith("PORT") else "1")
    assert run(capsys, "config", "show")[2] == ""


KEYS = (bytes(range(224, 256)), bytes(range(32)))


@pytest.mark.parametrize(
    "written",
    [
        lambda key: f"\ufeff# Schl\u00fcssel\r\n{key}",
        lambda key: f"{key}  # since May",
        lambda key: key.replace("+", "-").replace("/", "_").rstrip("="),
        lambda key: textwrap.fill(key, 20),
        lambda key: textwrap.fill(key, 43),
    ],
)
def test_a_key_file_is_read_as_tools_and_editors_write_it(written):
    assert Keyring.parse("\n".join(written(base64.b64encode(key).decode()) for key in KEYS)).keys == KEYS


def test_a_key_that_was_cut_short_does_not_borrow_from_the_next():
    key = base64.b64encode(KEYS[0]).decode()
    with pytest.raises(ConfigError, match="line 1: a key of 15 bytes"):
        Keyring.parse(f"{key[:20]}\n{key}")
