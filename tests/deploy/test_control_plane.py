"""The chart and the manifest on a real control plane: admission, rolling updates, evictions and upgrades."""

import base64
import json
import re
import shlex

import pytest
import yaml

from tests.support.deploy.chart import PLATFORM
from tests.support.deploy.control_plane import ControlPlane, Namespace
from tests.support.deploy.local_deployment import DEPLOY, CommandFailedError
from tests.support.waiting import block_until
from tools import releases
from zephyr import __version__
from zephyr.config import Settings, parse_setting

pytestmark = [pytest.mark.kubernetes, pytest.mark.nightly]

HELM = ("helm", "upgrade", "--install", "zephyr", DEPLOY / "helm")
APPLY = ("kubectl", "apply", "--filename", DEPLOY / "kubernetes.yml")
RESTART = ("kubectl", "rollout", "restart", "statefulset/zephyr")


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")) as started:
        started.boot()
        yield started


@pytest.fixture(params=[HELM, APPLY], ids=["chart", "manifest"])
def installed(plane, request):
    """Return a `restricted` namespace that has admitted all pods."""
    namespace = Namespace(plane)
    namespace.run(*request.param)
    namespace.start_pods()
    return namespace


def examples(heading):
    """Return the code blocks of a section of the manual."""
    section = (DEPLOY.parent / "docs/kubernetes.md").read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def removed_by(namespace, command, unready):
    """Return the ordinals of the pods that a command removes while some are unready."""
    before = namespace.pods()
    for ordinal in unready:
        namespace.set_ready(ordinal, ready=False)
    namespace.wait_for_controller(ready=3 - len(unready))
    namespace.run(*command)
    namespace.wait_for_controller()
    return [ordinal for ordinal, _ in before.items() - namespace.pods().items()]


def assert_replaced_one_by_one(namespace, old):
    for ordinal, waiting in (("2", "01"), ("1", "0"), ("0", "")):
        block_until(lambda at=ordinal: namespace.pods().get(at, old[at]) != old[at], f"pod {ordinal} is replaced")
        namespace.wait_for_controller(ready=2)
        assert all(namespace.pods().get(other) == old[other] for other in waiting)
        namespace.set_ready(ordinal)
    namespace.wait_for_controller(ready=3)


@pytest.mark.parametrize("unready", ["0", "1", "01"])
def test_an_update_removes_no_ready_pod_while_another_is_unready(installed, unready):
    old = installed.pods()
    assert removed_by(installed, RESTART, unready) == []
    for ordinal in unready:
        installed.set_ready(ordinal)
    assert_replaced_one_by_one(installed, old)


def test_scaling_down_waits_for_the_pods_that_stay(installed):
    assert removed_by(installed, ("kubectl", "scale", "statefulset/zephyr", "--replicas=2"), "1") == []
    installed.set_ready("1")
    block_until(lambda: "2" not in installed.pods(), "pod 2 is removed")


def test_maintenance_evicts_one_pod_at_a_time(installed):
    def evict(pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return installed.request("POST", f"pods/{pod}/eviction", eviction).status_code

    block_until(lambda: installed.get("poddisruptionbudgets/zephyr")["status"]["disruptionsAllowed"])
    assert [evict("zephyr-0"), evict("zephyr-1")] == [201, 429]


def listed_hosts(namespace):
    """Return the addresses that the cluster's DNS would give for the seeds' name, and whether each is terminating."""
    slices = namespace.get("endpointslices?labelSelector=kubernetes.io/service-name=zephyr-nodes")["items"]
    endpoints = [item for found in slices for item in found["endpoints"] or () if item["conditions"]["ready"]]
    return {item["addresses"][0]: item["conditions"]["terminating"] for item in endpoints}


@pytest.mark.parametrize("command", [HELM, APPLY], ids=["chart", "manifest"])
def test_the_pods_of_a_machine_that_is_cut_off_stay_listed_until_they_are_deleted_by_force(plane, command):
    namespace, hosts = Namespace(plane), ["10.244.0.1", "10.244.0.2", "10.244.0.3"]
    namespace.run(*command)
    namespace.start_pods()
    machines = [f"{namespace.name}-{ordinal}" for ordinal in range(3)]
    for ordinal, (machine, host) in enumerate(zip(machines, hosts, strict=True)):
        plane.request("POST", "api/v1/nodes", {"metadata": {"name": machine}}).raise_for_status()
        pod = f"pods/zephyr-{ordinal}"
        binding = {"metadata": {"name": f"zephyr-{ordinal}"}, "target": {"name": machine}}
        namespace.request("POST", f"{pod}/binding", binding).raise_for_status()
        namespace.request("PATCH", f"{pod}/status", {"status": {"podIP": host}}).raise_for_status()
    block_until(lambda: listed_hosts(namespace) == dict.fromkeys(hosts, False), "all pods are listed")

    # The node controller does this to a silent machine. Pods tolerate its own taint for five minutes, but not this one.
    for ordinal in (1, 2):
        namespace.set_ready(ordinal, ready=False)
        taints = {"spec": {"taints": [{"key": "cut-off", "effect": "NoExecute"}]}}
        plane.request("PATCH", f"api/v1/nodes/{machines[ordinal]}", taints).raise_for_status()
    evicted = {hosts[0]: False, hosts[1]: True, hosts[2]: True}
    block_until(lambda: listed_hosts(namespace) == evicted, "the evicted pods are listed as terminating")

    namespace.run("kubectl", "delete", "pod", "zephyr-2", "--force")
    block_until(lambda: sorted(listed_hosts(namespace)) == hosts[:2], "only the deleted pod is not listed")


def test_the_manifest_replaces_the_nodes_of_the_previous_one_in_turn_and_leaves_etcd(plane):
    namespace, manifest = Namespace(plane), releases.read(releases.PREVIOUS, "deploy/kubernetes.yml").decode()
    namespace.run("kubectl", "apply", "--filename", "-", stdin=manifest)
    namespace.start_pods()
    old, etcd = namespace.pods(), namespace.pods("zephyr-etcd-")
    namespace.run(*APPLY)
    assert_replaced_one_by_one(namespace, old)
    assert namespace.pods("zephyr-etcd-") == etcd


def secrets_of(namespace):
    return {kind: namespace.get(f"secrets/zephyr-{kind}")["data"] for kind in ("keyring", "tokens", "tls", "etcd")}


def test_secrets_and_a_rotated_key_survive_an_upgrade_and_a_rollback(plane):
    namespace = Namespace(plane)
    namespace.run(*HELM)
    namespace.request("PATCH", "secrets/zephyr-keyring", {"stringData": {"keyring": "rotated"}}).raise_for_status()
    before = secrets_of(namespace)
    namespace.run(*HELM, "--set", "image.tag=next,failureDomain=zone")
    assert secrets_of(namespace) == before
    namespace.run("helm", "rollback", "zephyr", "1")
    assert secrets_of(namespace) == before
    with pytest.raises(CommandFailedError, match="would split it"):
        namespace.run(*HELM, "--set", "clusterName=other")


def test_tokens_are_added_and_revoked_without_a_restart(plane):
    namespace = Namespace(plane)
    namespace.run(*HELM)
    before = secrets_of(namespace)["tokens"]
    namespace.run(*HELM, "--set", "tokens.roles.app=null,tokens.roles.reports=read")
    after = secrets_of(namespace)["tokens"]
    assert "app" not in after
    assert after["admin"] == before["admin"]
    text = {key: base64.b64decode(value).decode() for key, value in after.items()}
    roles = {"admin": "admin", "prometheus": "monitor", "reports": "read"}
    assert text["tokens"].splitlines() == [f"{name} {role} {text[name]}" for name, role in roles.items()]
    assert namespace.get("statefulsets/zephyr")["metadata"]["generation"] == 1
    namespace.run("helm", "rollback", "zephyr", "1")
    assert secrets_of(namespace)["tokens"] == after


def environment_in(namespace):
    [container] = namespace.get("statefulsets/zephyr")["spec"]["template"]["spec"]["containers"]
    return {item["name"]: item.get("value") or item["valueFrom"] for item in container["env"]}


def test_a_new_installation_spreads_over_machines_with_a_standalone_port_and_upgrades_keep_that(plane):
    namespace = Namespace(plane)
    for _ in ("install", "upgrade"):
        namespace.run(*HELM)
        found = environment_in(namespace)
        assert (found["ZEPHYR_ZONE"]["fieldRef"]["fieldPath"], found["ZEPHYR_REDIS_STANDALONE"]) == (
            "spec.nodeName",
            "on",
        )


@pytest.fixture(scope="module")
def charts(tmp_path_factory):
    """Return the folders of the released charts, by release.

    What an early chart installed outlasts later upgrades: its secrets, its etcd, and with --reuse-values its values.
    """
    found = {}
    for version in (2, 3, 4, 8, 10):
        folder, commit = tmp_path_factory.mktemp("chart"), releases.BY_CLUSTER_VERSION[version]
        releases.unpack(commit, folder, "deploy")
        found[f"0.{version}.0"] = folder / "deploy/helm"
    return found


def objects_of(namespace):
    """Return the labels, annotations and spec of each object, by `Kind/name`."""
    kinds = "statefulsets,deployments,services,networkpolicies,poddisruptionbudgets,serviceaccounts"
    return {
        f"{item['kind']}/{item['metadata']['name']}": {
            "spec": item.get("spec"),
            **{part: item["metadata"].get(part) for part in ("labels", "annotations")},
        }
        for item in json.loads(namespace.run("kubectl", "get", kinds, "--output=json"))["items"]
    }


def etcd_annotations(namespace):
    return namespace.get("deployments/zephyr-etcd")["spec"]["template"]["metadata"].get("annotations")


CHOSEN = "--set=persistence.enabled=true,redis.sentinel=true,podAnnotations.team=shop,nodeSelector.pool=cache"


@pytest.mark.parametrize(
    ("release", "installation", "upgrade"),
    [
        ("0.10.0", "", ""),
        ("0.10.0", CHOSEN, CHOSEN),
        ("0.10.0", f"{CHOSEN},service.type=LoadBalancer", "--reuse-values"),
        ("0.10.0", f"{CHOSEN} --server-side=false", "--reuse-values"),  # As Helm 3 applies it.
        ("0.8.0", "", ""),
        ("0.4.0", f"{CHOSEN} --server-side=false", "--reuse-values"),
    ],
)
def test_an_upgrade_changes_only_the_image_the_probes_and_new_settings_and_leaves_etcd(
    plane, charts, release, installation, upgrade
):
    namespace = Namespace(plane)
    namespace.run("helm", "install", "zephyr", charts[release], *installation.split())
    namespace.start_pods()
    objects, secrets, pods = objects_of(namespace), secrets_of(namespace), namespace.pods()
    [container] = objects["StatefulSet/zephyr"]["spec"]["template"]["spec"]["containers"]
    assert container["image"] == f"zephyrcache:{release}"
    container["image"] = f"zephyrcache:{__version__}"
    after_join = [item["name"] for item in container["env"]].index("ZEPHYR_JOIN") + 1
    container["env"].insert(after_join, {"name": "ZEPHYR_JOIN_LISTS_ALL", "value": "on"})
    after_redis = max(at for at, item in enumerate(container["env"]) if item["name"].startswith("ZEPHYR_REDIS")) + 1
    container["env"].insert(after_redis, {"name": "ZEPHYR_REDIS_STANDALONE", "value": "off"})
    if upgrade != "--reuse-values":
        container["env"] = [item for item in container["env"] if item["name"] != "ZEPHYR_DRAIN_TIMEOUT"]
        objects["StatefulSet/zephyr"]["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 600
    defaults = yaml.safe_load((DEPLOY / "helm/values.yaml").read_text())
    for probe, path in (("startupProbe", "/healthz"), ("livenessProbe", "/healthz"), ("readinessProbe", "/readyz")):
        request = {"path": path, "port": "http", "scheme": "HTTPS"}
        container[probe] = {"httpGet": request, "successThreshold": 1, **defaults[probe]}
    etcd = namespace.pods("zephyr-etcd-")

    namespace.run(*HELM, *upgrade.split())
    assert (objects_of(namespace), secrets_of(namespace)) == (objects, secrets)
    assert_replaced_one_by_one(namespace, pods)
    namespace.run(*HELM, *upgrade.split())
    assert (objects_of(namespace), namespace.pods("zephyr-etcd-")) == (objects, etcd)


def test_the_api_server_takes_the_documented_options_of_a_load_balancer(plane):
    namespace, [values] = Namespace(plane), examples("From beyond the cluster")
    namespace.run(*HELM, "--values=-", "--set=service.nodePort.redis=30001,nodeSelector.spot=true", stdin=values)
    service = namespace.get("services/zephyr")["spec"]
    assert (service["externalTrafficPolicy"], service["loadBalancerSourceRanges"]) == ("Local", ["10.20.0.0/16"])
    assert [port["name"] for port in service["ports"] if port["nodePort"] == 30001] == ["redis"]


def test_a_new_etcd_is_safe_to_evict_and_an_older_one_once_it_is_told(plane, charts):
    safe, [values] = {"cluster-autoscaler.kubernetes.io/safe-to-evict": "true"}, examples("Draining a machine")
    new, old = Namespace(plane), Namespace(plane)
    for _ in ("install", "upgrade"):
        new.run(*HELM)
        assert etcd_annotations(new) == safe
    old.run("helm", "install", "zephyr", charts["0.8.0"])
    old.run(*HELM, "--values=-", stdin=values)
    assert etcd_annotations(old) == safe


def naming(kinds):
    return "--set=" + ",".join(f"{kind}.existingSecret=zephyr-{kind}" for kind in kinds.split())


@pytest.mark.parametrize(
    ("release", "installation", "upgrade"),
    [
        (None, "", naming("keyring tokens tls etcd")),
        ("0.2.0", "", naming("keyring tokens tls etcd")),
        ("0.8.0", "", naming("keyring tokens tls etcd")),
        ("0.8.0", "--server-side=false", f"--reuse-values {naming('tokens')}"),
        ("0.10.0", "", naming("keyring tokens tls etcd")),
        # The old pods mount the generated secrets until they are replaced.
        ("0.8.0", "", "--set=tokens.existingSecret=other,tls.enabled=false,etcd.endpoints=other:2379"),
    ],
)
def test_no_upgrade_deletes_or_changes_a_secret_that_it_stops_generating(plane, charts, release, installation, upgrade):
    namespace = Namespace(plane)
    namespace.run("helm", "install", "zephyr", charts.get(release, DEPLOY / "helm"), *installation.split())
    for edit in ("before the upgrade", "after it", "and again"):
        namespace.request("PATCH", "secrets/zephyr-tokens", {"stringData": {"tokens": edit}}).raise_for_status()
        secrets = secrets_of(namespace)
        namespace.run(*HELM, *upgrade.split())
        assert secrets_of(namespace) == secrets
    namespace.run("helm", "rollback", "zephyr")
    assert secrets_of(namespace) == secrets
    namespace.run("helm", "uninstall", "zephyr")
    assert secrets_of(namespace) == secrets


@pytest.mark.parametrize("installation", ["", "--server-side=false"])
@pytest.mark.parametrize("release", [None, "0.10.0"])
def test_the_tokens_survive_going_back_and_forth_between_named_and_generated(plane, charts, release, installation):
    namespace = Namespace(plane)
    namespace.run("helm", "install", "zephyr", charts.get(release, DEPLOY / "helm"), *installation.split())
    secrets = secrets_of(namespace)
    named, generated, back = (*HELM, naming("tokens")), (*HELM, "--reset-values"), ("helm", "rollback", "zephyr")
    for step in (named, back, back, named, (*back, "1"), named, generated, back):
        namespace.run(*step)
        assert secrets_of(namespace) == secrets, step


def test_the_chart_does_not_take_over_a_secret_of_the_user_that_has_its_name(plane):
    namespace = Namespace(plane)
    namespace.run("kubectl", "create", "secret", "generic", "zephyr-tokens", "--from-literal=tokens=mine")
    mine = namespace.get("secrets/zephyr-tokens")
    for _ in ("install", "upgrade"):
        namespace.run(*HELM, naming("tokens"))
    assert namespace.get("secrets/zephyr-tokens") == mine


def test_a_new_installation_finds_what_the_last_one_left_until_that_is_deleted_as_documented(plane):
    namespace, [removal] = Namespace(plane), examples("Uninstalling")
    namespace.run(*HELM, "--set=persistence.enabled=true,replicaCount=1")
    secrets = secrets_of(namespace)
    block_until(lambda: namespace.get("persistentvolumeclaims")["items"], "the volume is claimed")
    claim = namespace.get("persistentvolumeclaims")["items"]
    namespace.run("helm", "uninstall", "zephyr")
    namespace.run(*HELM, "--set=persistence.enabled=true,replicaCount=1")
    assert (secrets_of(namespace), namespace.get("persistentvolumeclaims")["items"]) == (secrets, claim)
    namespace.run("helm", "uninstall", "zephyr")
    namespace.run(*shlex.split(removal), "--wait=false")  # No controller here releases a claim.
    assert not namespace.get("secrets")["items"]
    assert "deletionTimestamp" in namespace.get("persistentvolumeclaims/state-zephyr-0")["metadata"]


@pytest.mark.parametrize("upgrade", ["--reuse-values", "--reset-then-reuse-values"])
def test_a_running_release_takes_all_values_of_a_platform(plane, charts, upgrade):
    namespace = Namespace(plane)
    namespace.run("kubectl", "create", "priorityclass", namespace.name)
    namespace.run("helm", "install", "zephyr", charts["0.10.0"], "--set=persistence.enabled=true")
    namespace.start_pods()
    namespace.run(*HELM, upgrade, "--values=-", f"--set=priorityClassName={namespace.name}", stdin=PLATFORM)
    settle(namespace, 3)
    labelled = "pods?labelSelector=team=shop,cost-center=1234"
    block_until(lambda: len(namespace.get(labelled)["items"]) == 4, "the nodes and etcd are admitted again")
    assert not namespace.get("persistentvolumeclaims?labelSelector=team")["items"]
    hooks = yaml.safe_load_all(namespace.run("helm", "get", "hooks", "zephyr"))
    [test] = [hook for hook in hooks if hook["metadata"]["name"] == "zephyr-test"]
    assert "pod/zephyr-test created" in namespace.run("kubectl", "create", "--filename=-", stdin=yaml.safe_dump(test))
    namespace.run(*HELM, "--reset-values", "--set=persistence.enabled=true")
    assert namespace.get("services/zephyr")["spec"]["type"] == "ClusterIP"


def test_the_notes_warn_of_a_zone_that_this_kubernetes_cannot_supply(plane):
    is_too_old = int(plane.request("GET", "version").json()["minor"]) < 35
    assert ("WARNING: failureDomain" in Namespace(plane).run(*HELM, "--set=failureDomain=zone")) == is_too_old


@pytest.fixture
def values_file(tmp_path, monkeypatch):
    """Enter a folder in which the manual's commands find the chart, and return the file for the user's values."""
    (tmp_path / "deploy").symlink_to(DEPLOY)
    monkeypatch.chdir(tmp_path)
    return tmp_path / "my-values.yaml"


@pytest.fixture
def four_pods(plane, charts, values_file):
    """Return a namespace with four ready pods of the previous release's chart."""
    values_file.write_text("{replicaCount: 4, persistence: {enabled: true}}")
    namespace = Namespace(plane)
    namespace.run("helm", "install", "zephyr", charts["0.10.0"], "--values", values_file)
    settle(namespace, 4)
    return namespace


def settle(namespace, count):
    """Report each pod as ready, until exactly so many run the current spec."""

    def is_settled():
        for ordinal in filter(str.isdigit, namespace.pods()):
            namespace.report_ready(ordinal)
        found = namespace.get("statefulsets/zephyr")
        counts = {found["status"].get(name, 0) for name in ("replicas", "readyReplicas", "updatedReplicas")}
        return found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {count}

    block_until(is_settled, f"{count} pods are ready and up to date")


def follow(namespace, example, *helm_flags):
    """Run the helm and kubectl commands of an example. Those of zephyr need a kubelet."""
    for command in re.findall(r"\b(?:helm|kubectl) [^&\n]*", example):
        words = shlex.split(command, comments=True)
        namespace.run(*words, *(helm_flags if words[0] == "helm" else ()))


def test_helm_upgrades_the_previous_release_and_scales_it_down_and_up_as_documented(four_pods, values_file):
    [up, down], [stop, start] = examples("Scaling"), examples("Restarts")
    four_pods.run(*HELM, "--values", values_file)
    settle(four_pods, 4)
    staying = {ordinal: four_pods.pods()[ordinal] for ordinal in "012"}
    assert re.findall(r"port-forward pod/zephyr-(\d)", examples("Connecting")[0])[0] in staying
    for example, count in ((down, 3), (up, 5)):
        follow(four_pods, example)
        settle(four_pods, count)
        assert staying.items() <= four_pods.pods().items()
    for example, count in ((stop, 0), (start, 4)):
        follow(four_pods, example)
        settle(four_pods, count)


def test_etcd_is_held_back_as_documented_until_the_nodes_are_updated(four_pods, values_file):
    [steps] = examples("Changes that replace etcd")
    pause, upgrade, *rest = steps.splitlines()
    block_until(lambda: four_pods.pods("zephyr-etcd-"), "etcd's pod is admitted")
    etcd = four_pods.pods("zephyr-etcd-")
    values_file.write_text("{replicaCount: 4, persistence: {enabled: true}, podLabels: {team: shop}}")
    follow(four_pods, f"{pause}\n{upgrade}")
    settle(four_pods, 4)
    assert four_pods.pods("zephyr-etcd-") == etcd
    follow(four_pods, "\n".join(rest))
    block_until(lambda: four_pods.pods("zephyr-etcd-") not in ({}, etcd), "etcd is replaced")


def test_helm_takes_the_number_of_pods_back_from_kubectl_scale(four_pods, values_file):
    """After `kubectl scale`, kubectl owns the field until Helm changes it by force."""
    up, down = examples("Scaling")
    four_pods.run("kubectl", "scale", "statefulset/zephyr", "--replicas=3")
    four_pods.run(*HELM, "--values", values_file, "--set=replicaCount=3")
    settle(four_pods, 3)
    with pytest.raises(CommandFailedError, match=r'conflict with "kubectl".*\.spec\.replicas'):
        follow(four_pods, up)
    follow(four_pods, up, "--force-conflicts")
    settle(four_pods, 5)
    follow(four_pods, down)
    settle(four_pods, 3)


def test_a_sync_as_by_argo_cd_keeps_the_documented_secrets_and_leaves_no_difference(plane, values_file):
    namespace, (creation, values) = Namespace(plane), examples("Argo CD")
    values_file.write_text("persistence: {enabled: true}\n")
    piped = ""
    for command in creation.split("|"):
        piped = namespace.run(*shlex.split(command.replace("\\\n", "")), stdin=piped)
    secrets = secrets_of(namespace)
    assert not namespace.get("secrets?labelSelector=app.kubernetes.io/instance")["items"], "Argo CD could prune these"

    values_file.write_text(values_file.read_text() + values)
    template = ("helm", "template", "zephyr", DEPLOY / "helm", "--skip-tests", "--values", values_file)
    manifest = namespace.run(*template)
    namespace.run("kubectl", "apply", "--server-side", "--filename=-", stdin=manifest)
    assert (secrets_of(namespace), namespace.run(*template)) == (secrets, manifest)
    assert set(re.findall(r"zephyr-(keyring|tokens|tls|etcd)\"", manifest)) == set(secrets)

    # The API server adds a missing type to a claim, which Argo CD then reports as a difference.
    [nodes] = [item for item in yaml.safe_load_all(manifest) if item and item["kind"] == "StatefulSet"]
    [wanted], [live] = (item["spec"]["volumeClaimTemplates"] for item in (nodes, namespace.get("statefulsets/zephyr")))
    assert (wanted.get("apiVersion"), wanted.get("kind")) == (live["apiVersion"], live["kind"])


def redis_modes(namespace):
    """Return what each Redis port of the installed pods is, and check that clients can reach exactly those."""
    [container] = namespace.get("statefulsets/zephyr")["spec"]["template"]["spec"]["containers"]
    texts = {item["name"].removeprefix("ZEPHYR_").lower(): item.get("value") for item in container["env"]}
    texts.setdefault("redis_standalone", "off")  # This chart sets it beside a cluster port, and earlier nodes had that.
    settings = Settings(**{name: parse_setting(name, text) for name, text in texts.items() if "redis" in name})
    is_standalone = not settings.cluster_listener or settings.redis_standalone == "on"
    first = "cluster" if settings.cluster_listener == "redis" else "standalone" if is_standalone else "both"
    modes = {settings.redis: first, settings.redis_cluster_port: "cluster", settings.redis_sentinel_port: "sentinel"}
    modes = {int(port): mode for port, mode in modes.items() if port}
    [_, clients] = namespace.get("networkpolicies/zephyr")["spec"]["ingress"]
    assert {item["port"] for item in clients["ports"]} == {8080, *modes}
    return modes


STANDALONE, LEGACY, BOTH = {6379: "standalone"}, {6379: "cluster"}, {6379: "both", 7379: "cluster"}
SEPARATE = {6379: "standalone", 7379: "cluster"}
KEEP, OLDER = "--reuse-values", "--set=settings.redis-cluster=on"


@pytest.mark.parametrize(
    ("release", "flags", "before", "upgrades"),
    [
        ("0.2.0", "", STANDALONE, [("", STANDALONE), ("--set=redis.cluster=true", SEPARATE), ("", SEPARATE),
                                   ("--set=redis.standalone=false", BOTH)]),
        ("0.2.0", "", STANDALONE, [(KEEP, STANDALONE), (OLDER, LEGACY)]),
        ("0.2.0", OLDER, LEGACY, [(OLDER, LEGACY), ("--set=redis.cluster=true", BOTH)]),
        ("0.3.0", "", BOTH, [("", BOTH), ("--set=redis.standalone=true", SEPARATE),
                             ("--set=redis.cluster=false,redis.sentinel=true", STANDALONE | {26379: "sentinel"})]),
        ("0.3.0", "", BOTH, [(KEEP, BOTH)]),
        ("0.3.0", "--set=redis.cluster=false", STANDALONE, [("", STANDALONE)]),
        ("0.3.0", OLDER, BOTH, [(OLDER, BOTH)]),
    ],
)  # fmt: skip
def test_an_upgrade_changes_a_redis_ports_mode_only_if_told_to(plane, charts, *, release, flags, before, upgrades):
    """A port that is `both` is standalone, but describes the cluster."""
    namespace = Namespace(plane)
    namespace.run("helm", "install", "zephyr", charts[release], *flags.split())
    assert redis_modes(namespace) == before
    for values, expected in upgrades:
        namespace.run(*HELM, "--set=image.tag=next", *values.split())  # Without any, Helm would reuse the values.
        assert redis_modes(namespace) == expected, values
        assert {item["port"] for item in namespace.get("services/zephyr")["spec"]["ports"]} == {8080, *expected}
