"""The commands of the README and of docs/install.md, as printed, in a clone whose image does not exist yet."""

import json
import os
import re
from functools import partial

import pytest
import yaml

from tests.support.deploy.compose_checkout import COMPOSE, ROOT, Checkout
from tests.support.manual import assert_shown, blocks
from tests.support.processes.dev_node import assert_all_clients_get_hits, read_greeting
from tests.support.waiting import until

BUILD_MAX_S = 1800
VARYING = (r"\w+[_-]node[_-]\d+", r"\b[0-9a-f]{12}\b", r"\d[\d.,]*")
"""Names and ids of containers, times and counts."""
pytestmark = [pytest.mark.containers, pytest.mark.nightly, pytest.mark.timeout(2 * BUILD_MAX_S)]
each_compose = pytest.mark.parametrize("version", [1, 2], ids="compose{}".format)


@pytest.fixture
async def clone(tmp_path, version, monkeypatch):
    """Yield a checkout that can build the image. An image named like its project is removed afterwards."""
    monkeypatch.setattr("zephyr.chaos.drivers.containers.COMMAND_MAX_S", BUILD_MAX_S)
    made = Checkout(tmp_path, version)
    made.add_source()
    # Without a registry, the base image is the stand-in. Only the cluster's Compose file reads its name by itself.
    await made.shell("""
        [ ! -e deploy/.env ] || . deploy/.env
        [ -z "$PYTHON_IMAGE" ] || sed -i "s|^ARG PYTHON_IMAGE=.*|ARG PYTHON_IMAGE=$PYTHON_IMAGE|" deploy/Dockerfile
    """)
    yield made
    await made.shell(f"docker image rm --no-prune {made.project} || true")


async def assert_serves_uncompiled_on_loopback(clone: Checkout, container: str) -> None:
    await until(partial(clone.shell, f"docker logs {container} | grep ^Try || true"))
    assert_all_clients_get_hits(read_greeting((await clone.shell(f"docker logs {container}")).splitlines()))
    assert "(interpreted)" in await clone.shell(f"docker exec {container} zephyr --version")
    assert await clone.shell(f"docker exec {container} sh -ec 'zephyr-probe; zephyr health'") == "ok\nok\n"
    (facts,) = json.loads(await clone.shell(f"docker inspect {container}"))
    assert {item["HostIp"] for items in facts["HostConfig"]["PortBindings"].values() for item in items} == {"127.0.0.1"}


@pytest.mark.parametrize("version", [2], ids=["docker"])
async def test_one_node_runs_in_a_container(clone):
    try:
        [commands] = blocks("docs/install.md", "In a container", "sh")
        await clone.shell(re.sub("zephyrcache:dev|zephyr-dev", clone.project, commands))
        await assert_serves_uncompiled_on_loopback(clone, clone.project)
    finally:
        await clone.shell(f"docker rm --force {clone.project} || true")


@each_compose
async def test_one_node_serves_an_application_in_its_compose_file(clone, tmp_path):
    document = yaml.safe_load(
        (ROOT / "examples/compose.yml").read_text().replace("../zephyrcache", f"../{clone.project}")
    )
    document["services"]["cache"]["image"] = clone.project
    document["services"]["app"] = {
        "image": "zephyrcache:latest",
        "command": "incr visits --url http://cache:8080",
        "depends_on": {"cache": {"condition": "service_healthy"}},
    }
    (tmp_path / "app").mkdir()
    (tmp_path / "app/compose.yml").write_text(yaml.safe_dump(document))
    compose = "docker-compose -f ../app/compose.yml"
    try:
        await clone.shell(f"{compose} up -d")
        assert await clone.shell(f"docker wait $({compose} ps -a -q app)") == "0\n"
        await assert_serves_uncompiled_on_loopback(clone, *await clone.containers_of("cache"))
    finally:
        await clone.shell(f"{compose} down --timeout 0")


@each_compose
async def test_the_commands_of_the_readme_pass_on_the_image_that_up_builds(clone):
    """With ZEPHYRCACHE_COMPILED=auto, this compiles as it does for a user who leaves out their first line."""
    compiled = os.environ.get("ZEPHYRCACHE_COMPILED", "0")
    clone.variables |= {"ZEPHYRCACHE_IMAGE": clone.project}
    [commands], [shown] = (blocks("README.md", "With Docker Compose", language) for language in ("sh", "text"))
    try:
        said = await clone.shell(commands.replace("COMPILED=0", f"COMPILED={compiled}"))
        assert "ready\nbar" in said
        assert_shown(shown, said, VARYING)
        build = "(interpreted)" if compiled == "0" else "(compiled)"
        assert build in await clone.shell(f"docker run --rm {clone.project} --version")
    finally:
        await clone.shell(f"{COMPOSE} down --volumes --timeout 0")
