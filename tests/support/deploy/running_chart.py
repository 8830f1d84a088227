"""The chart's release `zephyr` on a real cluster, operated with the commands of the manual."""

import contextlib
import json
import re
import shutil
import subprocess
from pathlib import Path

import yaml

from tests.support import manual
from tests.support.deploy import application
from tests.support.deploy.local_deployment import DEPLOY, free_port
from tests.support.deploy.own_namespace import STEP_MAX_S
from tools import releases

PAGE = "docs/kubernetes.md"


def example(heading, words):
    """Return the commands of the one `sh` block below a heading that has these words."""
    [block] = [block for block in manual.blocks(PAGE, heading, "sh") if words in block]
    return re.findall(r"(?:.*(?:&&|\||\\)\n)*.+", block)


class RunningChart:
    def __init__(self, namespace, target):
        self.namespace, self._target = namespace, target

    def check_out(self, revision=None):
        """Provide the chart of a release, or else of the working tree, and the page's values with its image."""
        folder = self.namespace.directory
        shutil.rmtree(folder / "deploy", ignore_errors=True)
        if revision:
            releases.unpack(revision, folder, "deploy/helm")
        else:
            shutil.copytree(DEPLOY / "helm", folder / "deploy/helm")
        repository, _, tag = (self._target.previous_image if revision else self._target.image).rpartition(":")
        values = yaml.safe_load(manual.blocks(PAGE, "Installing", "yaml")[0])
        values["image"] = {"repository": repository, "tag": tag}
        if self._target.values:
            values |= yaml.safe_load(Path(self._target.values).read_text())
        (folder / "my-values.yaml").write_text(yaml.safe_dump(values))

    def type_connected(self, *commands):
        """Run commands after those of the section "Connecting", which get a free port in place of 8080."""
        port, connecting = free_port(), []
        for command in example("Connecting", "port-forward"):
            if command.endswith("&"):
                # A person takes longer to type the next line than the forward takes to open.
                connecting.append(command.replace(" 8080 &", f" {port}:8080 &"))
                connecting.append(
                    f"until (: </dev/tcp/127.0.0.1/{port}) 2>/dev/null; do kill -0 $! || exit; sleep 1; done"
                )
            else:
                connecting.append(command.replace("localhost:8080", f"localhost:{port}"))
        return self.namespace.type(*connecting, *commands)

    def pods(self, component):
        selector = f"--selector=app.kubernetes.io/component={component}"
        return {pod["metadata"]["name"]: pod for pod in self.namespace.json("get", "pods", selector)["items"]}

    def wait_for_pods(self):
        """Wait until the StatefulSet has the pods that it wants, and all are ready and up to date."""

        def is_settled():
            found, pods = self.namespace.json("get", "statefulset/zephyr"), self.pods("node").values()
            return (
                found["status"].get("observedGeneration") == found["metadata"]["generation"]
                and len(pods) == found["spec"]["replicas"]
                and all(_is_serving(pod, found["status"]["updateRevision"]) for pod in pods)
            )

        self.namespace.wait_until(is_settled, "the pods are ready")

    @contextlib.contextmanager
    def application(self):
        """Run `application.py` in a pod, with what the page gives an application. Yield a function that commands it."""
        values = yaml.safe_load((self.namespace.directory / "my-values.yaml").read_text())
        secrets = {"TOKEN": {"name": "zephyr-tokens", "key": "app"}, "CA": {"name": "zephyr-tls", "key": "ca.crt"}}
        container = {
            "name": "application",
            "image": self._target.image,
            "command": ["sleep", "86400"],
            "env": [{"name": name, "valueFrom": {"secretKeyRef": key}} for name, key in secrets.items()],
            "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"memory": "128Mi"}},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        spec = {
            "containers": [container],
            "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
            "terminationGracePeriodSeconds": 1,
        } | {name: values[name] for name in ("imagePullSecrets", "nodeSelector", "tolerations") if name in values}
        self.namespace.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "application"}, "spec": spec})
        self.namespace.type(f"kubectl wait --for=condition=Ready pod/application --timeout={STEP_MAX_S}s")
        command = (
            "kubectl",
            "exec",
            "--stdin",
            "application",
            "--",
            "python",
            "-c",
            Path(application.__file__).read_text(),
        )
        with self.namespace.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=1) as process:

            def ask(name):
                process.stdin.write(f"{name}\n")
                answer = process.stdout.readline()
                assert answer, "the application has ended"
                return json.loads(answer)

            try:
                yield ask
            finally:
                process.kill()


def _is_serving(pod, revision):
    metadata, conditions = pod["metadata"], pod["status"].get("conditions", ())
    is_ready = any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)
    return (
        is_ready and "deletionTimestamp" not in metadata and metadata["labels"]["controller-revision-hash"] == revision
    )
