"""What the Helm chart renders, and real nodes with exactly those settings and secrets."""

import contextlib
import json
import re
import shutil
import ssl
import sys
from pathlib import Path

import pytest
import redis
import yaml

from tests.support.cli.scripted_node import StandIn
from tests.support.deploy.chart import environment_of, mount, notes, pod_of, render, secret
from tests.support.deploy.local_deployment import DEPLOY, CommandFailedError, Processes, handshake, run
from tests.support.waiting import block_until
from zephyr.config import parse_setting

pytestmark = pytest.mark.kubernetes


def run_helm_test(objects, root, port):
    """Run the command of the test's pod with only its own secrets, against a port of this machine."""
    pod = objects["Pod/zephyr-test"]
    mount(objects, pod, root)
    _python, *arguments, folder = pod_of(pod)["containers"][0]["command"]
    url = environment_of(pod)["ZEPHYR_URL"].replace("zephyr.shop.svc:8080", f"127.0.0.1:{port}")
    return run(sys.executable, *arguments, root / folder[1:], ZEPHYR_URL=url)


@pytest.mark.parametrize(
    ("roles", "answers", "complaint"),
    [
        ("{}", [(200, b""), (200, b"another")], "did not return the value"),
        ("{}", [(403, {"detail": "not for you"})], "not for you"),
        ("{admin: null, app: read}", [], "no token has the role write"),
    ],
)
def test_helm_test_fails_unless_its_value_comes_back(tmp_path, roles, answers, complaint):
    objects = render(f"{{tls: {{enabled: false}}, tokens: {{roles: {roles}}}}}")
    with contextlib.closing(StandIn()) as node:
        for status, body in answers:
            node.will_answer(status, body, ETag='"1"')
        with pytest.raises(CommandFailedError, match=complaint):
            run_helm_test(objects, tmp_path, node.server.server_port)
    for *_, headers in node.requests:
        assert headers["Authorization"] == f"Bearer {secret(objects, 'zephyr-tokens', 'app')}"


def test_the_rendered_pods_form_a_locked_cluster_one_after_the_other(tmp_path):
    objects = render("{monitoring: {enabled: true}, redis: {standalone: true, sentinel: true, sentinelNames: [a, b]}}")
    nodes, etcd = objects["StatefulSet/zephyr"], objects["Deployment/zephyr-etcd"]
    [scrape] = objects["ServiceMonitor/zephyr"]["spec"]["endpoints"]
    ca = tmp_path / "ca.crt"
    ca.write_text(secret(objects, **scrape["tlsConfig"]["ca"]["secret"]))
    with Processes(tmp_path) as processes:
        ports = processes.ports
        ports["7946"] = ports["zephyr-0", "gossip"]

        def local(text):
            text = re.sub(r"(?:dns:)?[\w.-]+:(\d+)$", lambda address: f"127.0.0.1:{ports[address[1]]}", text)
            return re.sub(r"/(?=etc/|var/)", f"{tmp_path}/", text)

        mount(objects, etcd, tmp_path)
        mount(objects, nodes, tmp_path)
        processes.start_etcd("etcd", map(local, pod_of(etcd)["containers"][0]["command"][1:]))
        environment = environment_of(nodes)
        assert environment["ZEPHYR_REDIS"] == "6379"
        assert environment["ZEPHYR_REDIS_CLUSTER_PORT"] == "7379"
        for name in ("zephyr-0", "zephyr-1", "zephyr-2"):
            environment["ZEPHYR_ZONE"] = f"machine-of-{name}"
            processes.start_node(name, ["node"], {key: local(value) for key, value in environment.items()})
            processes.wait_ready(name, ca)
        processes.assert_locked("zephyr-0", "zephyr-2", ca, secret(objects, "zephyr-tokens", "app"))
        assert "wrote, read and deleted" in run_helm_test(objects, tmp_path / "test", ports["zephyr-1", "http"])
        login = {"ssl": True, "ssl_ca_certs": str(ca), "password": secret(objects, "zephyr-tokens", "app")}
        with redis.Redis("127.0.0.1", ports["zephyr-1", "sentinel"], **login) as sentinel:
            block_until(lambda: [*sentinel.sentinel_masters()] == ["a", "b"])
        standalone = redis.Redis("127.0.0.1", ports["zephyr-1", "redis"], **login)
        with standalone, pytest.raises(redis.ResponseError, match="cluster support disabled"):
            standalone.cluster("slots")
        for host in ("zephyr", "zephyr.shop.svc.cluster.local", scrape["tlsConfig"]["serverName"]):
            handshake(ports["zephyr-0", "http"], host, ca)
        with processes.client("zephyr-0", ca, secret(objects, **scrape["authorization"]["credentials"])) as prometheus:
            assert [prometheus.request("GET", path).status for path in ("/metrics", "/kv/greeting")] == [200, 403]
        etcd_ca, *identity = (local(environment[f"ZEPHYR_ETCD_{part}"]) for part in ("CA", "CERT", "KEY"))
        host, port = environment["ZEPHYR_ETCD"].split(":")
        handshake(ports[port], host, etcd_ca, *identity)
        with pytest.raises((ssl.SSLError, ConnectionResetError)):
            handshake(ports[port], host, etcd_ca)


def test_with_existing_secrets_and_etcd_nothing_is_generated():
    objects = render("""
        keyring: {existingSecret: k}
        tokens: {existingSecret: t}
        tls: {existingSecret: s}
        etcd: {endpoints: ["e1:2379", "e2:2379"], caSecret: ca, certSecret: cert, userSecret: user}
    """)
    assert not [name for name in objects if re.search("Secret|etcd", name)]
    sources = pod_of(objects["StatefulSet/zephyr"])["volumes"][0]["projected"]["sources"]
    assert [source["secret"]["name"] for source in sources] == ["k", "t", "s", "ca", "cert"]
    environment = environment_of(objects["StatefulSet/zephyr"])
    assert environment["ZEPHYR_ETCD"] == "e1:2379,e2:2379"
    assert environment["ZEPHYR_ETCD_PASSWORD"] == {"secretKeyRef": {"name": "user", "key": "password"}}


def test_with_four_existing_secrets_each_rendering_is_the_same():
    """Argo CD renders the chart for each sync, without seeing what is installed."""
    values = """
        keyring: {existingSecret: k}
        tokens: {existingSecret: t}
        tls: {existingSecret: s}
        etcd: {existingSecret: e}
    """
    objects = render(values)
    assert render(values) == objects
    sources = pod_of(objects["StatefulSet/zephyr"])["volumes"][0]["projected"]["sources"]
    assert [source["secret"]["name"] for source in sources] == ["k", "t", "s", "e", "e"]
    assert {"name": "secrets", "secret": {"secretName": "e"}} in pod_of(objects["Deployment/zephyr-etcd"])["volumes"]


def test_what_is_turned_off_leaves_no_trace():
    objects = render("{tls: {enabled: false}, redis: {enabled: false}, etcd: {endpoints: 'e1:2379'}}")
    del pod_of(objects["Pod/zephyr-test"])["containers"][0]["command"]  # The same program serves both.
    text = json.dumps([item for item in objects.values() if item["kind"] != "Secret"])
    assert not re.findall(r"(?i)tls|https|redis|6379|\.crt", text)


def test_persistence_gives_each_node_a_volume_for_its_state_folder():
    assert not re.findall(r"(?i)state_dir|claim|/var/lib/zephyr", json.dumps(render()["StatefulSet/zephyr"]))
    nodes = render("persistence: {enabled: true, size: 8Gi, storageClass: fast}")["StatefulSet/zephyr"]
    [claim], environment = nodes["spec"]["volumeClaimTemplates"], environment_of(nodes)
    mounted = {"name": claim["metadata"]["name"], "mountPath": environment["ZEPHYR_STATE_DIR"]}
    assert mounted in pod_of(nodes)["containers"][0]["volumeMounts"]
    assert (claim["spec"]["storageClassName"], claim["spec"]["resources"]["requests"]["storage"]) == ("fast", "8Gi")


@pytest.mark.parametrize(("values", "limit", "grace_s"), [("", None, 600), ("drainTimeoutSeconds: 55", "55s", 60)])
def test_only_the_user_limits_the_time_of_a_stop(values, limit, grace_s):
    nodes = render(values)["StatefulSet/zephyr"]
    assert environment_of(nodes).get("ZEPHYR_DRAIN_TIMEOUT") == limit
    assert pod_of(nodes)["terminationGracePeriodSeconds"] == grace_s


@pytest.mark.parametrize(
    ("size", "limit", "is_small"),
    [("500Mi", "8Gi", True), ("8G", "8Gi", True), ("1.5Gi", 2_000_000_000, True), ("1Gi", "1024Mi", False),
     ("2e9", "1Gi", False), ("1Mi", "null", False)],
)  # fmt: skip
def test_a_volume_below_the_memory_limit_gets_a_warning(size, limit, is_small):
    values = f"persistence: {{enabled: true, size: '{size}'}}\nresources:\n  limits:\n    memory: {limit}"
    assert [f"WARNING: persistence.size ({size})" in part for part in notes(values)] == [is_small] * 2


def test_settings_reach_the_node_however_yaml_reads_them():
    objects = render("settings: {connections-max: 1000000, redis_scripts: off, evictAfter: 0, allowed-hosts: [a, b]}")
    environment = environment_of(objects["StatefulSet/zephyr"])
    expected = {"connections_max": 1_000_000, "redis_scripts": "off", "evict_after": 0, "allowed_hosts": ("a", "b")}
    assert {name: parse_setting(name, environment[f"ZEPHYR_{name.upper()}"]) for name in expected} == expected


SHARED = "clusterName: shop, etcd: {endpoints: 'e1:2379'}, keyring: {existingSecret: k}"


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("", "on"),
        ("etcd: {endpoints: 'e1:2379'}, keyring: {existingSecret: k}", "on"),
        ("settings: {joinListsAll: off}", "off"),
        (SHARED, "off"),
        (f"{SHARED}, settings: {{join-lists-all: on}}", "on"),
    ],
)
def test_the_seeds_list_all_nodes_unless_some_may_run_elsewhere(values, expected):
    objects = render(f"{{{values}}}")
    nodes = objects["StatefulSet/zephyr"]
    environment = environment_of(nodes)
    assert parse_setting("join_lists_all", environment["ZEPHYR_JOIN_LISTS_ALL"]) == expected
    service = objects[f"Service/{environment['ZEPHYR_JOIN'].split(':')[1]}"]["spec"]
    assert (service["clusterIP"], service["publishNotReadyAddresses"]) == ("None", True)
    assert service["selector"] == nodes["spec"]["selector"]["matchLabels"]


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ("replicas: 5", "replicas"),
        ("tokens: {roles: {app: root}}", "monitor"),
        ("tokens: {roles: {tokens: read}}", "reserved"),
        ("tokens: {roles: null}", "at least one token"),
        ("settings: {drain_timeout: 5m}", "the chart decides"),
        ("settings: {join: 'elsewhere:7946'}", "the chart decides"),
        ("settings: {state-dir: /data}", "the chart decides"),
        ("settings: {redis-sentinel-port: 26379}", "the chart decides"),
        ("redis: {sentinelNames: [a]}", "need redis.sentinel"),
        ("{redis: {sentinel: true}, settings: {redis-cluster: on}}", "set redis.cluster instead"),
        ("{redis: {standalone: true}, settings: {redis-cluster: on}}", "set redis.cluster instead"),
        ("etcd: {caSecret: ca}", "etcd.endpoints"),
        ("etcd: {existingSecret: e, endpoints: 'e1:2379'}", "for the chart's own etcd"),
        ("{monitoring: {enabled: true}, tokens: {roles: {prometheus: null}}}", "needs the token"),
        ("{service: {type: LoadBalancer}, tls: {enabled: false}}", "service.allowPlaintext"),
        ("{service: {type: NodePort}, tls: {enabled: false}}", "service.allowPlaintext"),
        ("service: {type: ExternalName}", "LoadBalancer"),
        ("service: {nodePort: 30080}", "service.nodePort: it needs"),
        ("service: {externalTrafficPolicy: Local}", "service.externalTrafficPolicy: it needs"),
        ("service: {type: NodePort, loadBalancerSourceRanges: [10.0.0.0/8]}", "needs the service.type LoadBalancer"),
        ("service: {type: NodePort, externalTrafficPolicy: local}", "'Local'"),
        ("service: {type: NodePort, nodePort: {redis-sentinel: 30000}}", "has no port redis-sentinel"),
        ("podLabels: {app.kubernetes.io/component: cache}", "podLabels: the chart selects"),
        ("commonLabels: {app.kubernetes.io/name: shop}", "commonLabels: the chart selects"),
        ("image: {digest: abc}", "sha256"),
        ("livenessProbe: {periodSeconds: 0}", "minimum"),
        ("livenessProbe: {period: 5}", "'period' not allowed"),
        ("extraEnv: [{name: ZEPHYR_TOKENS, value: /other}]", "ZEPHYR_TOKENS follows from"),
        ("extraEnv: [{name: ZEPHYR_HTTP, value: '80'}]", "ZEPHYR_HTTP follows from"),
        ("extraVolumes: [{name: state, emptyDir: {}}]", "reserved"),
        ("serviceAccount: {annotations: {a: b}}", "need serviceAccount.create"),
    ],
)
def test_mistaken_values_are_refused(values, complaint):
    with pytest.raises(CommandFailedError, match=complaint):
        render(values)


def test_each_release_has_a_valid_cluster_name_of_its_own():
    names, long = set(), "x" * 52
    places = [("a", "b-c"), ("c-a", "b"), ("a", "123"), (f"{long}1", long), (f"{long}2", long)]
    for release, namespace in places:
        [nodes] = [item for item in render("", release, namespace).values() if item["kind"] == "StatefulSet"]
        assert len(nodes["metadata"]["name"]) <= 52
        names.add(parse_setting("cluster", environment_of(nodes)["ZEPHYR_CLUSTER"]))
    assert len(names) == len(places)


@pytest.mark.parametrize(
    ("values", "open_ports"),
    [
        ("", [8080, 6379, 7379]),
        ("redis: {cluster: false, sentinel: true}", [8080, 6379, 26379]),
        ("settings: {redisCluster: yes}", [8080, 6379]),
        ("networkPolicy: {clients: []}", []),
    ],
)
def test_only_nodes_reach_the_cluster_ports_and_etcd(values, open_ports):
    objects = render(values)
    nodes = [{"podSelector": objects["StatefulSet/zephyr"]["spec"]["selector"]}]
    for kind, name, expected in (("StatefulSet", "zephyr", open_ports), ("Deployment", "zephyr-etcd", [])):
        policy = objects[f"NetworkPolicy/{name}"]["spec"]
        assert policy["podSelector"] == objects[f"{kind}/{name}"]["spec"]["selector"]
        own, *others = policy["ingress"]
        assert own["from"] == nodes
        assert [port["port"] for rule in others for port in rule["ports"]] == expected


def copy_without_links(folder):
    """Return the chart as Flux takes it from a Git repository."""

    def links(parent, names):
        return [name for name in names if Path(parent, name).is_symlink()]

    return shutil.copytree(DEPLOY / "helm", folder / "helm", ignore=links)


def package(folder):
    run("helm", "package", DEPLOY / "helm", "--destination", folder)
    [archive] = folder.glob("*.tgz")
    return archive


@pytest.mark.parametrize("name", ["rules.yml", "dashboards"])
def test_a_chart_that_lacks_a_file_is_refused(tmp_path, name):
    chart = shutil.copytree(DEPLOY / "helm", tmp_path / "helm", ignore=shutil.ignore_patterns(name))
    with pytest.raises(CommandFailedError, match=f"lacks files/{name}"):
        render("monitoring: {enabled: true}", chart=chart)


@pytest.mark.parametrize("deliver", [copy_without_links, package])
def test_monitoring_has_our_rules_and_dashboards_and_scrapes_each_node_once(tmp_path, deliver):
    objects = render("monitoring: {enabled: true, labels: {release: prometheus}}", chart=deliver(tmp_path))
    monitor, rules = objects["ServiceMonitor/zephyr"], objects["PrometheusRule/zephyr"]
    assert monitor["metadata"]["labels"]["release"] == rules["metadata"]["labels"]["release"] == "prometheus"
    assert rules["spec"] == yaml.safe_load((DEPLOY / "monitoring/rules.yml").read_text())
    boards = {f"zephyr-{path.name}": path.read_text() for path in DEPLOY.glob("monitoring/dashboards/*.json")}
    assert objects["ConfigMap/zephyr-dashboards"]["data"] == boards
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    selected = [name for name, item in objects.items() if wanted <= item["metadata"]["labels"].items()]
    assert selected == ["Service/zephyr-nodes"]
