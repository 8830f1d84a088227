"""The variables that Kubernetes and Docker make for a service are no settings, although some have a setting's name."""

import pytest

from tests.support.cli.config_command import run, shown
from zephyr.cli.environment import NAMES
from zephyr.config import environment_variable


def link(prefix: str, host: str, protocol: str) -> dict[str, str]:
    url = f"{protocol}://[{host}]:7000" if ":" in host else f"{protocol}://{host}:7000"
    port = f"{prefix}_PORT_7000_{protocol.upper()}"
    return {f"{prefix}_PORT": url, port: url, f"{port}_PROTO": protocol, f"{port}_PORT": "7000", f"{port}_ADDR": host}


def kubernetes(prefix: str, host: str = "10.96.0.7", protocol: str = "tcp") -> dict[str, str]:
    own = {"SERVICE_HOST": host, "SERVICE_PORT": "7000", "SERVICE_PORT_REDIS": "7000"}
    return link(prefix, host, protocol) | {f"{prefix}_{name}": value for name, value in own.items()}


def docker_without_ports(prefix: str) -> dict[str, str]:
    return {f"{prefix}_NAME": f"/node/{prefix.lower().replace('_', '-')}", f"{prefix}_ENV_ZEPHYR_URL": "http://other"}


def docker(prefix: str) -> dict[str, str]:
    port_range = {f"{prefix}_PORT_7000_TCP_START": "tcp://172.17.0.2:7000", f"{prefix}_PORT_7000_TCP_PORT_END": "7002"}
    return link(prefix, "172.17.0.2", "tcp") | port_range | docker_without_ports(prefix)


MAKERS = {
    "kubernetes": kubernetes,
    "kubernetes with IPv6": lambda prefix: kubernetes(prefix, "fd00::7"),
    "kubernetes with UDP": lambda prefix: kubernetes(prefix, protocol="udp"),
    "kubernetes with SCTP": lambda prefix: kubernetes(prefix, protocol="sctp"),
    "docker": docker,
    "docker without ports": docker_without_ports,
}
OURS = {environment_variable(name) for name in NAMES}
PREFIXES = {variable.rsplit("_", cut)[0] for variable in OURS for cut in range(variable.count("_") + 1)}
"""Of all services that are named like one of our variables, or like its beginning."""
COLLISIONS = sorted(
    {(variable, prefix) for prefix in PREFIXES for variable in OURS & {*kubernetes(prefix), *docker(prefix)}}
)


@pytest.fixture
def export(monkeypatch):
    def set_all(variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)

    return set_all


def test_only_these_settings_can_collide_with_a_service():
    """`is_service_link` must tell a new one from the service's variable."""
    assert [variable for variable, _ in COLLISIONS] == ["ZEPHYR_REDIS_CLUSTER_PORT", "ZEPHYR_REDIS_SENTINEL_PORT"]


@pytest.mark.parametrize("maker", MAKERS)
def test_no_service_changes_a_setting_or_causes_a_warning(maker, capsys, export):
    expected = shown(capsys, "--redis=6379", "--redis-open")
    for prefix in PREFIXES:
        export(MAKERS[maker](prefix))
    assert shown(capsys, "--redis=6379", "--redis-open") == expected


@pytest.mark.parametrize(("variable", "prefix"), COLLISIONS)
@pytest.mark.parametrize("maker", [kubernetes, docker, docker_without_ports])
@pytest.mark.parametrize("text", ["7000", "127.0.0.1:7000", "tcp://127.0.0.1:7000"])
def test_a_setting_that_replaces_the_variable_of_a_service_is_read(variable, prefix, maker, text, *, capsys, export):
    export(maker(prefix) | {variable: text})
    values = {row["from"]: row["value"] for row in shown(capsys, "--redis=6379").values()}
    assert values[variable] == "127.0.0.1:7000"


@pytest.mark.parametrize(("variable", "prefix"), COLLISIONS)
def test_a_tcp_address_without_companions_of_its_own_name_is_read(variable, prefix, capsys, export):
    other = kubernetes(f"{prefix}_2", "127.0.0.2")
    export(other | {variable: other[f"{prefix}_2_PORT"]})
    values = {row["from"]: row["value"] for row in shown(capsys, "--redis=6379").values()}
    assert values[variable] == "127.0.0.2:7000"


def test_a_service_does_not_hide_the_setting_in_a_file(capsys, export, tmp_path):
    (tmp_path / "node.toml").write_text("redis = 6379\nredis-sentinel-port = 26379")
    export(kubernetes("ZEPHYR_REDIS_SENTINEL"))
    row = shown(capsys, f"--config={tmp_path}/node.toml")["redis-sentinel-port"]
    assert (row["value"], row["source"]) == ("127.0.0.1:26379", "file")


def test_a_setting_may_be_given_the_address_of_a_service(capsys, export):
    service = kubernetes("ZEPHYR_ETCD")
    export(service | {"ZEPHYR_ETCD": service["ZEPHYR_ETCD_PORT"]})
    assert shown(capsys)["etcd"]["value"] == "10.96.0.7:7000"


@pytest.mark.parametrize(("variable", "value"), [("NAME", "n1"), ("NAME", "/n1"), ("PORT", "8080"), ("ENV_X", "1")])
def test_a_mistaken_variable_gets_its_warning_beside_a_service(variable, value, capsys, export):
    export(kubernetes("ZEPHYR") | {f"ZEPHYR_{variable}": value})
    [warning] = run(capsys, "config", "show")[2].splitlines()
    assert f"unknown variable ZEPHYR_{variable} is ignored" in warning
