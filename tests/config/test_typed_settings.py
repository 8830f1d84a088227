"""Settings as people type them in flags, variables and files."""

import base64
import json
import os
import textwrap

import pytest

from tests.support.cli.config_command import run, shown
from zephyr.cli.health import settings_here
from zephyr.config import environment_variable, flag, validated
from zephyr.errors import ConfigError
from zephyr.protocol.keyring import Keyring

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
    monkeypatch.setenv("ZEPHYR_OPEN", "on")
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


@pytest.fixture
def elsewhere(tmp_path, monkeypatch):
    """Work in another folder than that of the settings file."""
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    return tmp_path / "elsewhere"


def test_a_relative_path_leads_beside_the_settings_file_only_if_the_working_directory_lacks_it(toml, elsewhere):
    config, beside = toml('tokens = "tokens"'), elsewhere.parent / "tokens"
    assert settings_here([config]).tokens == "tokens", "an error names the path as it was written"
    beside.touch()
    assert settings_here([config]).tokens == str(beside)
    assert os.path.samefile(settings_here(["--config=../node.toml"]).tokens, beside)  # noqa: PTH121
    (elsewhere / "tokens").mkdir()
    assert settings_here([config]).tokens == str(beside)
    (elsewhere / "tokens").rmdir()
    (elsewhere / "tokens").touch()
    assert settings_here([config]).tokens == "tokens"


def test_flags_variables_and_the_state_folder_never_lead_beside_the_settings_file(toml, elsewhere, monkeypatch):
    for name in ("tokens", "keyring"):
        (elsewhere.parent / name).touch()
    (elsewhere.parent / "state").mkdir()
    monkeypatch.setenv("ZEPHYR_GOSSIP_KEYRING", "keyring")
    settings = settings_here([toml('state-dir = "state"'), "--tokens=tokens"])
    assert (settings.tokens, settings.gossip_keyring, settings.state_dir) == ("tokens", "keyring", "state")
    assert not settings.tls_cert


def test_a_name_that_toml_takes_for_a_number_keeps_its_spelling(toml):
    settings = settings_here([toml("id = 7 # seven\nzone = 1.10\ncluster = 2026-01-31")])
    assert (settings.id, settings.zone, settings.cluster) == ("7", "1.10", "2026-01-31")


def test_a_switch_in_a_file_may_be_a_boolean(toml):
    settings = settings_here([toml("redis = 6379\nredis-cluster = true\nredis-scripts = false")])
    assert (settings.redis_cluster, settings.redis_scripts) == ("on", "off")
    assert not settings_here([toml("redis = false")]).redis


def test_a_file_has_tables_booleans_and_keys_in_any_case(toml):
    text = 'REPLICAS = 5.0\netcd = false\nlease-ttl = 2e1\nadvertise = {http = "h:1"}\n[log]\nlevel = "debug"'
    settings = settings_here([toml(text)])
    assert (settings.replicas, settings.etcd, settings.lease_ttl) == (5, (), 20)
    assert (settings.mapped, settings.log_level) == ({"http": "h:1"}, "debug")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("memroy = 1", "did you mean 'memory'?"),
        ("requirepass = 'x'", "did you mean 'tokens'?"),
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
     ("ZEPHYR_ETCD_ENDPOINTS", "ETCD"), ("ZEPHYR_ETCD_PASS", "ETCD_PASSWORD"), ("ZEPHYR_SEEDS", "JOIN"),
     ("ZEPHYR_PASSWORD", "TOKENS"), ("ZEPHYR_REDIS_PASSWORD", "TOKENS"), ("ZEPHYR_MAXMEMORY_POLICY", "EVICTION")],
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


@pytest.mark.parametrize("name", ["join", "etcd"])
def test_a_repeated_list_flag_keeps_the_last_and_warns(name, capsys):
    code, out, err = run(capsys, "config", "show", "-o", "json", f"--{name}=a:1", f"--{name}", "b:1")
    assert (code, json.loads(out)[name]["value"]) == (0, "b:1")
    assert f"--{name} A,B" in err


def test_a_node_warns_of_a_repeated_flag_in_the_format_of_its_log(capsys, monkeypatch):
    monkeypatch.setattr("zephyr.cli._run", lambda _changed, _settings: 0)
    err = run(capsys, "node", "--log-format=json", "--join=1", "--join=2")[2]
    assert "--join A,B" in json.loads(err)["detail"]


@pytest.mark.smoke
def test_a_setting_under_the_package_name_gets_a_warning_but_a_build_variable_does_not(capsys, monkeypatch):
    for name in ("MEMORY", "COMPILED", "IMAGE", "KEYS"):
        monkeypatch.setenv(f"ZEPHYRCACHE_{name}", "1")
    [warning] = run(capsys, "config", "show")[2].splitlines()
    assert "did you mean ZEPHYR_MEMORY?" in warning


def test_a_toml_list_may_hold_ports(capsys, toml):
    assert shown(capsys, toml("join = [7946, 7947]"))["join"]["value"] == "127.0.0.1:7946,127.0.0.1:7947"


@pytest.mark.parametrize("password", ["s3c/ret", "s3c?ret", "s3c#ret", "s3c\\ret", "s3c[ret", "12/s3c", "a@s3c/ret"])
def test_a_collector_password_that_would_be_read_as_a_host_is_refused(password, capsys):
    code, _, err = run(capsys, "config", "show", f"--otlp-endpoint=http://u:{password}@127.0.0.1:9400")
    assert code == 64
    assert "s3c" not in err


def test_a_gossip_key_may_be_quoted():
    key = bytes(range(32))
    assert Keyring.parse(f'"{base64.b64encode(key).decode()}"').keys == (key,)


def test_a_hexadecimal_gossip_key_is_named_as_such():
    with pytest.raises(ConfigError, match="hexadecimal"):
        Keyring.parse(bytes(range(32)).hex())
