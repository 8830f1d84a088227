"""The manifest of deploy/kubernetes.yml: valid for Kubernetes, and in agreement with the program."""

import re
from pathlib import Path

import pytest
import yaml

from zephyr import __version__
from zephyr.config import DEFAULTS, SPECS, environment_variable, parse_duration_s, parse_setting

KUBERNETES = "1.37"
DOCUMENTS = list(yaml.safe_load_all((Path(__file__).parents[2] / "deploy/kubernetes.yml").read_text()))


def the(kind, name="zephyr"):
    [found] = [item for item in DOCUMENTS if (item["kind"], item["metadata"]["name"]) == (kind, name)]
    return found


POD = the("StatefulSet")["spec"]["template"]["spec"]
[NODE] = POD["containers"]
SETTINGS = {item["name"]: item["value"] for item in NODE["env"]}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda item: f"{item['kind']} {item['metadata']['name']}")
def test_each_object_fits_the_schema_of_kubernetes(document):
    missing = "KUBERNETES-VALIDATE IS MISSING (`make site` installs it): no schema was compared"
    schemas = pytest.importorskip("kubernetes_validate", reason=missing)
    schemas.validate(document, KUBERNETES, strict=True)


def test_each_variable_is_a_setting_with_a_valid_value():
    names = {environment_variable(name): name for name in SPECS}
    for variable, value in SETTINGS.items():
        parse_setting(names[variable], value)


def test_the_manifest_and_the_chart_name_the_image_of_this_release():
    chart = yaml.safe_load((Path(__file__).parents[2] / "deploy/helm/Chart.yaml").read_text())
    assert NODE["image"].partition(":")[2] == chart["appVersion"] == __version__


def test_no_timer_cuts_a_handoff_short():
    node = yaml.safe_load((Path(__file__).parents[2] / "deploy/docker-compose.yml").read_text())["services"]["node"]
    assert POD["terminationGracePeriodSeconds"] == parse_duration_s(node["stop_grace_period"]) == 600
    assert "ZEPHYR_DRAIN_TIMEOUT" not in SETTINGS | node["environment"]


def test_a_policy_keeps_other_namespaces_from_the_open_ports():
    policy = the("NetworkPolicy", "zephyr")["spec"]
    assert SETTINGS["ZEPHYR_OPEN"] == "on"
    assert policy["podSelector"] == the("StatefulSet")["spec"]["selector"]
    assert {key for rule in policy["ingress"] for source in rule["from"] for key in source} == {"podSelector"}


def test_the_ports_are_those_of_the_node():
    ports = {item["name"]: item["containerPort"] for item in NODE["ports"]}
    expected = {name: int(DEFAULTS[name]) for name in ("http", "peer", "gossip")}
    assert ports == {
        "http": expected["http"],
        "peer": expected["peer"],
        "gossip-udp": expected["gossip"],
        "gossip-tcp": expected["gossip"],
    }
    assert the("Service")["spec"]["ports"][0]["targetPort"] == "http"


def test_the_nodes_find_each_other_by_a_headless_service_that_lists_all_of_them():
    scheme, name, port = SETTINGS["ZEPHYR_JOIN"].split(":")
    service = the("Service", name)["spec"]
    assert (scheme, port) == ("dns", DEFAULTS["gossip"])
    assert service["clusterIP"] == "None"
    assert service["publishNotReadyAddresses"]
    assert service["selector"] == the("StatefulSet")["spec"]["selector"]["matchLabels"]
    assert the("StatefulSet")["spec"]["serviceName"] == name
    assert SETTINGS["ZEPHYR_JOIN_LISTS_ALL"] == "on"


def test_the_compose_service_lists_all_nodes_with_every_overlay():
    deploy = Path(__file__).parents[2] / "deploy"
    node = yaml.safe_load((deploy / "docker-compose.yml").read_text())["services"]["node"]
    assert node["environment"]["ZEPHYR_JOIN"] == f"dns:node:{DEFAULTS['gossip']}"
    assert node["environment"]["ZEPHYR_JOIN_LISTS_ALL"] == "on"
    for overlay in {*deploy.glob("*.yml")} - {deploy / "docker-compose.yml", deploy / "kubernetes.yml"}:
        assert not re.findall(r"ZEPHYR_(?:JOIN|ADVERTISE)|ZEPHYRCACHE_IMAGE|network", overlay.read_text()), overlay


def test_the_probes_ask_for_liveness_and_for_readiness():
    assert NODE["livenessProbe"]["httpGet"]["path"] == "/healthz"
    assert NODE["readinessProbe"]["httpGet"]["path"] == "/readyz"
    assert NODE["startupProbe"]["httpGet"]["path"] == "/healthz"


def test_no_deployment_gives_up_on_a_slow_node_within_a_minute():
    deploy = Path(__file__).parents[2] / "deploy"
    for probe in (NODE["startupProbe"], NODE["livenessProbe"]):
        assert (probe.get("failureThreshold", 3) - 1) * probe["periodSeconds"] >= 60
    compose = yaml.safe_load((deploy / "docker-compose.yml").read_text())["services"]["node"]["healthcheck"]
    image = dict(re.findall(r"--(interval|retries)=(\w+)", (deploy / "Dockerfile").read_text()))
    for check in (compose, image):
        assert (int(check["retries"]) - 1) * parse_duration_s(check["interval"]) >= 60
