"""The health check of the image, with a node that is the first process of its container."""

import json
from pathlib import Path

import pytest

from tests.support.waiting import until
from zephyr.chaos.drivers.containers import run

pytestmark = [pytest.mark.containers, pytest.mark.nightly]

TLS = "--tls-cert /node/tls.crt --tls-key=/node/tls.key"


@pytest.fixture
async def start_node(tmp_path):
    """Return a function that starts a node with these variables and flags, and returns its container."""
    await run(str(Path(__file__).parents[2] / "deploy/create-secrets.sh"), "--compose", str(tmp_path))
    (tmp_path / "node/zephyr.toml").write_text("http = 9003")
    (tmp_path / "node/zephyr.toml").chmod(0o644)
    started = []

    async def start(variables: str, flags: str) -> str:
        options = [
            "--detach",
            "--no-healthcheck",
            "--read-only",
            "--env=ZEPHYR_OPEN=on",
            f"--volume={tmp_path}/node:/node:ro",
        ]
        options += [f"--env={variable}" for variable in variables.split()]
        output = await run("docker", "run", *options, "zephyrcache:latest", "node", "--etcd=none", *flags.split())
        started.append(output.strip())
        return started[-1]

    yield start
    await run("docker", "rm", "--force", *started)


async def probe(container: str, *arguments: str, without_zephyr: bool = False) -> str:
    """Return the last words of the image's check, and its exit code."""
    test = json.loads(
        await run("docker", "inspect", "--format={{json .Config.Healthcheck.Test}}", "zephyrcache:latest")
    )
    path = ["--env=PATH=/usr/bin:/bin"] * without_zephyr
    output = await run("docker", "exec", *path, container, "sh", "-c", '"$@"; echo $?', "sh", *test[1:], *arguments)
    return " ".join(output.split())


@pytest.mark.parametrize(
    ("variables", "flags", "is_plain"),
    [
        ("", "", True),
        ("ZEPHYR_HTTP=127.0.0.2:9001", "", True),
        ("", "--http=9002 --http 9001 --host 0.0.0.0", True),
        ('ZEPHYR_HTTP="9001"', "", False),
        ("ZEPHYR_HTTP=9001", f"--http 9002 --host=127.0.0.3 {TLS}", True),
        ("ZEPHYR_CONFIG=/node/zephyr.toml", "", False),
    ],
)
async def test_the_probe_finds_the_node_and_starts_python_only_for_unusual_settings(
    start_node, variables, flags, is_plain
):
    node = await start_node(variables, flags)

    async def is_ready() -> bool:
        return await probe(node, "--ready", without_zephyr=is_plain) == "ready 0"

    await until(is_ready)
    assert await probe(node, without_zephyr=is_plain) == "ok 0"


async def test_a_node_that_waits_for_etcd_is_alive_but_not_ready(start_node):
    node = await start_node("", "--etcd=127.0.0.1:1")

    async def is_alive() -> bool:
        return await probe(node) == "ok 0"

    await until(is_alive)
    answer = await probe(node, "--ready")
    assert "not-ready" in answer
    assert answer.endswith(" 1")


@pytest.mark.parametrize("flags", ["", TLS, "--config /node/zephyr.toml"])
async def test_the_probe_of_a_node_that_hangs_fails_and_leaves_no_process(start_node, flags):
    node = await start_node("", flags)

    async def is_alive() -> bool:
        return await probe(node) == "ok 0"

    await until(is_alive)
    await run("docker", "kill", "--signal=STOP", node)
    assert (await probe(node)).split()[-1] == "1"
    assert len((await run("docker", "top", node)).splitlines()[1:]) == 1
