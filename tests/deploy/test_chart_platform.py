"""The chart's values for a platform's rules: labels, placement, probes and the Service."""

import json
import re

import pytest
import yaml

from tests.support.deploy.chart import AZURE_PATH, PLATFORM, environment_of, notes, pod_of, render
from tests.support.deploy.local_deployment import DEPLOY, run

pytestmark = pytest.mark.kubernetes

NODES, ETCD, TEST = "StatefulSet/zephyr", "Deployment/zephyr-etcd", "Pod/zephyr-test"
PROBES = ("startupProbe", "livenessProbe", "readinessProbe")
VALUES = yaml.safe_load(PLATFORM)


@pytest.fixture(scope="module")
def objects():
    return render(f"{PLATFORM}persistence: {{enabled: true}}\nmonitoring: {{enabled: true}}")


def paths_to(key, item, path=""):
    """Yield the path of each map that has this key."""
    children = item.items() if isinstance(item, dict) else enumerate(item) if isinstance(item, list) else ()
    for name, child in children:
        if name == key:
            yield path
        yield from paths_to(key, child, f"{path}/{name}")


def test_labels_reach_objects_and_pods_but_no_selector_and_no_claim(objects):
    templates = {f"/{name}/spec/template/metadata/labels" for name in (NODES, ETCD)}
    assert set(paths_to("team", objects)) == templates | {f"/{name}/metadata/labels" for name in objects}
    assert set(paths_to("cost-center", objects)) == templates | {f"/{TEST}/metadata/labels"}
    assert objects[TEST]["metadata"]["labels"]["cost-center"] == "1234"


def test_nothing_that_selects_nodes_or_etcd_takes_the_pod_of_helm_test(objects):
    for name in (NODES, ETCD):
        assert (
            not objects[name]["spec"]["selector"]["matchLabels"].items() <= objects[TEST]["metadata"]["labels"].items()
        )


@pytest.mark.parametrize("name", [NODES, ETCD, TEST])
def test_all_pods_get_the_priority_the_account_and_the_machines(objects, name):
    pod = pod_of(objects[name])
    assert (pod["priorityClassName"], pod["affinity"]["nodeAffinity"]) == (
        "important",
        VALUES["affinity"]["nodeAffinity"],
    )
    assert objects[f"ServiceAccount/{pod['serviceAccountName']}"]["metadata"]["annotations"] == {"role": "cache"}
    assert pod["automountServiceAccountToken"] is False


def test_an_existing_account_is_only_named():
    objects = render("serviceAccount: {name: ours}")
    assert pod_of(objects[NODES])["serviceAccountName"] == "ours"
    assert not [name for name in objects if name.startswith("ServiceAccount")]


def test_only_the_nodes_are_kept_apart_and_spread(objects):
    pod, selector = pod_of(objects[NODES]), objects[NODES]["spec"]["selector"]
    assert pod["affinity"]["podAntiAffinity"] == pod_of(render()[NODES])["affinity"]["podAntiAffinity"]
    assert pod["topologySpreadConstraints"] == [VALUES["topologySpreadConstraints"][0] | {"labelSelector": selector}]
    own = {"labelSelector": {"matchLabels": {"a": "b"}}, "topologyKey": "kubernetes.io/hostname"}
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [own]}}
    strict = render(json.dumps({"affinity": affinity, "topologySpreadConstraints": [own]}))
    assert (pod_of(strict[NODES])["affinity"], pod_of(strict[NODES])["topologySpreadConstraints"]) == (affinity, [own])
    assert strict[ETCD] == render()[ETCD]


def test_the_nodes_get_the_digest_and_the_extra_variables_and_volumes(objects):
    pod, environment = pod_of(objects[NODES]), environment_of(objects[NODES])
    for name in (NODES, TEST):
        assert pod_of(objects[name])["containers"][0]["image"] == f"zephyrcache@{VALUES['image']['digest']}"
    assert (environment["WORKERS"], environment["POD"]) == ("1000000", VALUES["extraEnv"][1]["valueFrom"])
    assert VALUES["extraVolumes"][0] in pod["volumes"]
    assert VALUES["extraVolumeMounts"][0] in pod["containers"][0]["volumeMounts"]


def timings_of(workload):
    [container] = pod_of(workload)["containers"]
    return {name: {key: value for key, value in container[name].items() if key != "httpGet"} for name in PROBES}


def test_the_values_the_templates_the_manifest_and_the_manual_agree_on_the_probes():
    timings = timings_of(render()[NODES])
    without_values = render(json.dumps(dict.fromkeys(PROBES) | {"etcd": {"readinessProbe": None}}))
    assert (timings_of(without_values[NODES]), without_values[ETCD]) == (timings, render()[ETCD])
    manifest = yaml.safe_load_all((DEPLOY / "kubernetes.yml").read_text())
    assert [timings_of(item) for item in manifest if item["kind"] == "StatefulSet"] == [timings]


@pytest.mark.parametrize("probe", PROBES)
def test_a_value_changes_one_timing_of_one_probe(probe):
    expected, chosen = timings_of(render()[NODES]), {"initialDelaySeconds": 0, "failureThreshold": 77}
    expected[probe] |= chosen
    assert timings_of(render(json.dumps({probe: chosen}))[NODES]) == expected


def test_only_the_service_for_clients_reaches_beyond_the_cluster(objects):
    types = {name: item["spec"].get("type") for name, item in objects.items() if item["kind"] == "Service"}
    assert types == {"Service/zephyr": "LoadBalancer", "Service/zephyr-nodes": None, "Service/zephyr-etcd": None}
    assert objects["Service/zephyr"]["metadata"]["annotations"] == {"internal": "true", AZURE_PATH: "/readyz"}


def service_with(**values):
    return render(json.dumps({"service": values}))["Service/zephyr"]


def test_only_a_load_balancer_gets_the_path_for_azures_probe_and_the_users_own_wins():
    assert "annotations" not in service_with(type="NodePort")["metadata"]
    own = {AZURE_PATH: "/healthz"}
    assert service_with(type="LoadBalancer", annotations=own)["metadata"]["annotations"] == own


def test_the_services_options_stay_unset_until_they_are_chosen():
    expected = service_with(type="LoadBalancer")["spec"]
    assert expected.keys() == {"type", "selector", "ports"}
    assert not list(paths_to("nodePort", expected))
    chosen = {"externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["10.20.0.0/16"]}
    http, redis, _cluster = expected["ports"]
    http["nodePort"] = 30080
    assert service_with(type="LoadBalancer", nodePort=30080, **chosen)["spec"] == expected | chosen
    redis["nodePort"] = 30379
    assert service_with(type="LoadBalancer", nodePort={"http": 30080, "redis": 30379})["spec"] == expected


UNQUOTED = """
commonLabels: {release: 1.10, quoted: "1.10"}
podLabels: {account: 0471}
podAnnotations: {scrape: no}
nodeSelector: {spot: true, pool: 7}
extraEnv: [{name: MODE, value: 0755}, {name: QUOTED, value: "0755"}, {name: EMPTY}]
service: {annotations: {timeout: 4000000}}
serviceAccount: {create: true, annotations: {project: 12}}
etcd: {podAnnotations: {backup: off}}
monitoring: {enabled: true, labels: {shard: 0}}
"""


def test_unquoted_numbers_and_booleans_become_texts_and_the_notes_show_each_result():
    objects = render(UNQUOTED)
    for name in (NODES, ETCD, TEST):
        assert pod_of(objects[name])["nodeSelector"] == {"spot": "true", "pool": "7"}
    warning = notes(UNQUOTED)[1].partition("WARNING: YAML")[2]
    assert dict(re.findall(r'^  (\S+): "(.*)"$', warning, re.MULTILINE)) == {
        "commonLabels.release": "1.1",
        "podLabels.account": "313",
        "podAnnotations.scrape": "false",
        "nodeSelector.spot": "true",
        "nodeSelector.pool": "7",
        "extraEnv.MODE": "493",
        "service.annotations.timeout": "4000000",
        "serviceAccount.annotations.project": "12",
        "etcd.podAnnotations.backup": "false",
        "monitoring.labels.shard": "0",
    }
    assert "WARNING" not in notes('podLabels: {account: "0471", gone: null}')[1]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("", []),
        ("service: {type: NodePort}", ["ipBlock", "tls.existingSecret"]),
        ("{service: {type: NodePort}, tls: {existingSecret: own}, networkPolicy: {enabled: false}}", ["in own must"]),
        ("{service: {type: LoadBalancer, allowPlaintext: true}, tls: {enabled: false}}", ["ipBlock", "in the clear"]),
    ],
)
def test_the_notes_say_what_clients_beyond_the_cluster_need(values, expected):
    assert re.findall(r"ipBlock|tls\.existingSecret|in own must|in the clear", notes(values)[1]) == expected


@pytest.mark.parametrize(
    ("domain", "version", "warns"),
    [("zone", "1.34.3-gke.1", True), ("zone", "1.35.0-eks-1", False), ("machine", "1.34.3", False)],
)
def test_a_zone_that_kubernetes_cannot_supply_gets_a_warning(domain, version, warns):
    text = run("helm", "template", DEPLOY / "helm", f"--set=failureDomain={domain}", f"--kube-version={version}")
    assert ("WARNING: failureDomain" in text) == warns
