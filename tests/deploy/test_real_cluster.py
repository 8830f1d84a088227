"""The chart on a real cluster, by the commands of the manual. docs/internals/testing.md says how to run this."""

import re
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.support import manual
from tests.support.deploy.own_namespace import STEP_MAX_S, OwnNamespace, Target
from tests.support.deploy.running_chart import PAGE, RunningChart, example
from tools import releases
from zephyr import __version__

pytestmark = [pytest.mark.kubelet, pytest.mark.nightly]

FAILED_SHARE_MAX = 0.05
"""A slow machine fails single requests, which the test only reports. More than this share is an outage."""
FAILURES_SHOWN_MAX = 30
THREE = {"zephyr-0", "zephyr-1", "zephyr-2"}


def install(chart):
    [(command, shown)] = manual.steps(manual.blocks(PAGE, "Installing", "console")[0])
    printed = chart.namespace.type(command)
    manual.assert_shown(shown.replace(".default.", f".{chart.namespace.name}."), printed)


def run_helm_test(chart):
    assert "Succeeded" in chart.namespace.type(*example("Installing", "helm test"))


def delete_a_pod(chart):
    chart.namespace.type("kubectl delete pod zephyr-1")


def restart_one_by_one(chart):
    chart.namespace.type("kubectl rollout restart statefulset/zephyr")


def scale_up(chart):
    chart.namespace.type(*example("Scaling", "replicaCount=5"))


def scale_down_to_four(chart):
    chart.type_connected(*(re.sub(r"(?<=[-=])3\b", "4", command) for command in example("Scaling", "zephyr drain")))


def scale_down_to_three(chart):
    chart.type_connected(*example("Scaling", "zephyr drain"))


def restart_all(chart):
    chart.type_connected(*example("Restarts", "zephyr stop"))
    chart.wait_for_pods()
    assert not chart.pods("node")
    chart.namespace.type(*example("Restarts", "my-values.yaml\n"))


def upgrade(chart):
    assert __version__ not in chart.type_connected("zephyr upgrade status")
    chart.check_out()
    chart.namespace.type(*example("A new release", "helm upgrade"))


def finish_the_upgrade(chart):
    [(command, shown)] = manual.steps(manual.blocks("docs/operations.md", "Finishing an upgrade", "console")[0])
    assert shown in chart.type_connected(command)


class Step(NamedTuple):
    act: Callable[[RunningChart], None]
    changed_pods: set[str]
    """The pods that it adds, removes or replaces. No other may change, and so etcd's never does."""
    is_outage: bool = False


STEPS_AFTER_INSTALLING = {
    None: [
        Step(run_helm_test, set()),
        Step(delete_a_pod, {"zephyr-1"}),
        Step(restart_one_by_one, THREE),
        Step(scale_up, {"zephyr-3", "zephyr-4"}),
        Step(scale_down_to_four, {"zephyr-4"}),
        Step(scale_down_to_three, {"zephyr-3"}),
        Step(restart_all, THREE, is_outage=True),
    ],
    releases.PREVIOUS: [Step(upgrade, THREE), Step(finish_the_upgrade, set())],
}


@pytest.fixture
def chart(tmp_path):
    target = Target.from_environment()
    with OwnNamespace(target, tmp_path) as namespace:
        yield RunningChart(namespace, target)
        logs = "kubectl logs --selector=app.kubernetes.io/component=node --prefix --tail=50 || true"
        print(namespace.type("kubectl get pods,events", logs))  # noqa: T201  # shown when a test fails


def pod_ids(chart):
    """Return the name and uid of each pod, none of which may have crashed or failed its liveness probe."""
    pods = chart.pods("node") | chart.pods("etcd")
    assert not [name for name, pod in pods.items() if pod["status"]["containerStatuses"][0]["restartCount"]]
    return {(name, pod["metadata"]["uid"]) for name, pod in pods.items()}


def wait_until_healthy(chart):
    chart.wait_for_pods()
    chart.type_connected(*(command for command in example("Scaling", "zephyr drain") if command.startswith("until ")))


@pytest.mark.timeout(8 * STEP_MAX_S)
@pytest.mark.parametrize("revision", STEPS_AFTER_INSTALLING, ids=["new", "upgraded"])
def test_no_step_of_the_manual_loses_a_key(chart, revision, figure):
    chart.check_out(revision)
    install(chart)
    wait_until_healthy(chart)
    with chart.application() as application:
        assert application("fill") == {"unwritten": []}
        count = application("count")
        figure("0. install", count["keys"] - len(count["lost"]), f"of {count['keys']} keys")
        assert count["lost"] == []
        for number, step in enumerate(STEPS_AFTER_INSTALLING[revision], 1):
            before, began_s = pod_ids(chart), time.monotonic()
            application("start")
            step.act(chart)
            wait_until_healthy(chart)
            load, count = application("stop"), application("count")

            name, failures = f"{number}. {step.act.__name__}", load["failures"]
            result = (
                f"of {count['keys']} keys, {len(failures)} of {load['requests']} requests failed, "
                f"in {time.monotonic() - began_s:.0f} s"
            )
            figure(name, count["keys"] - len(count["lost"]), result)
            print(name, result, *failures[:FAILURES_SHOWN_MAX], sep="\n    ", flush=True)  # noqa: T201
            assert count["lost"] == [], name
            assert step.is_outage or len(failures) <= FAILED_SHARE_MAX * load["requests"], name
            assert {pod for pod, _ in before ^ pod_ids(chart)} == step.changed_pods, name
