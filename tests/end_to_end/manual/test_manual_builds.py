"""Each build tool gets a result back from a node, with the configuration in examples/builds/."""

import os
import shutil
import subprocess

import pytest

from tests.support.manual import ROOT
from tests.support.waiting import NEVER_S
from zephyr.client import Client
from zephyr.local.cluster import LocalCluster
from zephyr.local.etcd import free_port
from zephyr.local.process import loopback_nodes

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.timeout(2 * NEVER_S)]

SECRET = "a-secret-for-the-builds"  # noqa: S105
SOURCES = {
    "hello.c": "int main(void) { return 0; }",
    "build.gradle": "plugins { id 'java' }",
    "src/main/java/Hello.java": "class Hello {}",
}
BUILDS = {
    "ccache": (
        "ccache.sh",
        ". ./ccache.sh; for _ in 1 2; do ccache --clear; ccache gcc -c hello.c; done; ccache --print-stats",
        "remote_storage_hit\t1",
    ),
    "sccache": (
        "sccache.sh",
        ". ./sccache.sh; for _ in 1 2; do sccache gcc -c hello.c; done; sccache --stop-server | tr -s ' '",
        "Cache hits 1",
    ),
    "gradle": (
        "settings.gradle.kts",
        "for _ in 1 2; do rm -rf build .gradle; gradle --no-daemon --build-cache classes; done",
        "compileJava FROM-CACHE",
    ),
}  # fmt: skip
"""For each tool: its example, commands that build twice without a local cache, and what they must print."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("builds")
    (folder / "tokens").write_text(f"builds write {SECRET}\n")
    [node] = loopback_nodes(1, folder, has_redis=True)
    cluster = LocalCluster([node], "--tokens", str(folder / "tokens"), name=f"builds-{os.getpid()}")
    cluster.headers["Authorization"] = f"Bearer {SECRET}"
    with cluster:
        yield node


@pytest.mark.parametrize("tool", BUILDS)
def test_the_second_build_gets_its_result_from_the_node(node, tmp_path, tool):
    if shutil.which(tool) is None:
        pytest.skip(f"{tool} is not installed")
    name, commands, hit = BUILDS[tool]
    example = (ROOT / "examples/builds" / name).read_text()
    example = example.replace("cache:8080", node.http).replace("cache:6379", node.redis).replace("SECRET", SECRET)
    project = tmp_path / "project"
    for path, text in {**SOURCES, name: example}.items():
        (project / path).parent.mkdir(parents=True, exist_ok=True)
        (project / path).write_text(text)
    variables = {
        "HOME": str(project), "GRADLE_USER_HOME": str(project / ".gradle"), "ZEPHYR_TOKEN": SECRET,
        "SCCACHE_SERVER_PORT": str(free_port()),
    }  # fmt: skip
    done = subprocess.run(
        ["bash", "-ec", f"exec 2>&1; {commands}"], cwd=project, env=os.environ | variables, capture_output=True,
        text=True, check=False,
    )  # fmt: skip
    assert (done.returncode, hit in done.stdout) == (0, True), done.stdout
    with Client(node.http, token=SECRET) as cache:
        assert list(cache.scan(tool))
