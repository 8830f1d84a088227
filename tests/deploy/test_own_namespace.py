"""The test on a real cluster reaches only the cluster that it was given, and there only its own namespace."""

import json
import os

import pytest

from tests.support.deploy.local_deployment import free_port, run
from tests.support.deploy.own_namespace import OwnNamespace, Target

REQUIRED = [f"ZEPHYRCACHE_KUBE_{name}" for name in ("CONFIG", "CONTEXT", "IMAGE", "PREVIOUS_IMAGE")]


def write_config(path, **servers):
    """Write a context for each server. The first one is the current one."""
    config = {
        "clusters": [{"name": name, "cluster": {"server": server}} for name, server in servers.items()],
        "contexts": [{"name": name, "context": {"cluster": name, "namespace": "shop"}} for name in servers],
        "current-context": next(iter(servers)),
    }
    path.write_text(json.dumps(config))
    return str(path)


@pytest.mark.parametrize("empty", REQUIRED)
def test_no_variable_of_the_target_has_a_default(monkeypatch, empty):
    for name in (*REQUIRED, "KUBECONFIG"):
        monkeypatch.setenv(name, "given")
    assert Target.from_environment()[:4] == ("given",) * 4
    monkeypatch.setenv(empty, "")
    with pytest.raises(pytest.skip.Exception, match=rf"\(set {empty}\)"):
        Target.from_environment()


@pytest.mark.kubernetes
@pytest.mark.nightly
def test_neither_the_current_context_nor_a_variable_redirects_a_command(tmp_path, monkeypatch):
    run("kubectl", "version", "--client")
    run("helm", "version")
    named, other = (f"https://127.0.0.1:{free_port()}" for _ in range(2))
    given = write_config(tmp_path / "given", production=other, testing=named)
    monkeypatch.setenv("KUBECONFIG", write_config(tmp_path / "default", testing=other))
    for name, value in {"HELM_NAMESPACE": "shop", "HELM_KUBEAPISERVER": other, "ZEPHYR_URL": other}.items():
        monkeypatch.setenv(name, value)

    with pytest.raises(AssertionError, match="has no context staging"):
        OwnNamespace(Target(given, "staging", "", ""), tmp_path)
    namespace = OwnNamespace(Target(given, "testing", "", ""), tmp_path)
    seen = namespace.json("config", "view", "--minify")
    assert seen["clusters"][0]["cluster"]["server"] == named
    assert seen["contexts"][0]["context"]["namespace"] == namespace.name
    printed = namespace.type("helm env", "echo $KUBECONFIG $ZEPHYR_URL")
    assert f'HELM_NAMESPACE="{namespace.name}"' in printed
    assert other not in printed
    assert os.environ["KUBECONFIG"] not in printed
