"""`zephyr chaos run --driver docker` and the scripts of chaos/ on real containers: neither leaves anything behind."""

import asyncio
import contextlib
import json
import os
import re
import signal
import sys
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.waiting import until
from zephyr.chaos.drivers.containers import ComposeProject, Container
from zephyr.chaos.values import incompressible
from zephyr.client import Client
from zephyr.config import environment_variable

pytestmark = [pytest.mark.containers, pytest.mark.nightly, pytest.mark.timeout(300)]

CHAOS = Path(__file__).parents[2] / "chaos"
NODES = 3
STAGE_MAX_S = 60.0
"""Until a run is where a test wants to interrupt it."""
RUN = (sys.executable, "-m", "zephyr", "chaos", "run")


def ctrl_c_by_default() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)


@contextlib.asynccontextmanager
async def started(*command: str | Path, project: str = "") -> AsyncIterator[asyncio.subprocess.Process]:
    """Start a program in a process group of its own, and with Ctrl-C as it is by default: as a terminal does.

    A program in the background ignores Ctrl-C, and so do all programs that it starts; a shell cannot even trap it then.
    """
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    if project:
        environment["COMPOSE_PROJECT_NAME"] = project
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT, env=environment,
        start_new_session=True, preexec_fn=ctrl_c_by_default,
    )  # fmt: skip
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def until_said(process: asyncio.subprocess.Process, text: str) -> str:
    said = ""
    async with asyncio.timeout(STAGE_MAX_S):
        while text not in said:
            line = await process.stdout.readline()
            assert line, f"it ended before: {said}"
            said += line.decode()
    return said


async def ended(process: asyncio.subprocess.Process, code: int, verdict: str) -> str:
    """Check a script's exit code and the start of its last line; return the rest of what it said."""
    said = (await process.communicate())[0].decode()
    print(said)  # noqa: T201  # shown when the test fails
    assert process.returncode == code
    assert re.match(verdict, said.splitlines()[-1])
    return said


async def interrupted(process: asyncio.subprocess.Process, text: str) -> str:
    """Press Ctrl-C, twice, when a program has said so; return all that it said."""
    said = await until_said(process, text)
    for _ in range(2):
        os.killpg(process.pid, signal.SIGINT)
    said += (await process.stdout.read()).decode()
    await process.wait()
    assert process.returncode == 130, said
    return said


async def assert_is_as(cluster, before, said: str) -> None:
    after = await cluster.nodes()
    assert [(node.id, node.networks) for node in after] == [(node.id, node.networks) for node in before], said


def keys_of(node: Container) -> list[bytes]:
    with Client(node.url) as client:
        return list(client.scan("zephyr-chaos"))


async def assert_times_are_the_nodes(cluster, survivors: list[Container], said: str) -> None:
    events = [event for node in survivors for event in (await cluster.json(node, "/debug/timeline"))["events"]]
    dead_ms, back_ms = (
        max(event["at_unix_ms"] for event in events if event["kind"] == kind)
        for kind in ("member-dead", "ring-changed")
    )
    dead_s, back_s = (float(re.search(rf"(\S+) s  {text}", said)[1]) for text in ("gossip declared", "back in the"))
    assert dead_s > 0
    assert back_s - dead_s == pytest.approx((back_ms - dead_ms) / 1000, abs=0.011)


@pytest.fixture
async def start_with(tmp_path, monkeypatch):
    """Return a function that starts the scripts' cluster with these settings, and returns its nodes."""
    project, overlay = ComposeProject(f"zephyrtest{uuid.uuid4().hex[:8]}"), tmp_path / "settings.yml"
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", project.project)

    async def is_healthy() -> bool:
        return [node.health for node in await project.nodes()] == ["healthy"] * NODES

    async def start(**settings: str) -> list[Container]:
        environment = {environment_variable(name): value for name, value in settings.items()}
        overlay.write_text(json.dumps({"services": {"node": {"environment": environment}}}))
        await project.compose("-f", str(overlay), "up", "-d", "--no-build", "--scale", f"node={NODES}", "node")
        await until(is_healthy)
        return await project.nodes()

    yield start
    await project.compose("down", "--volumes", "--timeout", "0")


@contextlib.asynccontextmanager
async def behind_its_back(process: asyncio.subprocess.Process, node: Container) -> AsyncIterator[tuple[Client, str]]:
    """Hold a script up once it has written its keys. Yield a client, and the prefix of the keys."""
    prefix = re.search(r"prefix (\S+)", await until_said(process, "wrote "))[1]
    process.send_signal(signal.SIGSTOP)
    with Client(node.url) as client:
        yield client, prefix
    process.send_signal(signal.SIGCONT)


async def test_a_cluster_that_runs_is_broken_measured_and_left_as_it_was(start_cluster, docker, figure):
    cluster = await start_cluster(NODES)
    before = await cluster.nodes()

    async with started(*RUN, "wipe-etcd", "--driver", "docker", "-o", "json", project=cluster.project) as process:
        said = (await process.communicate())[0].decode()
    assert process.returncode == 0, said
    document = json.loads(said[said.index("\n{\n") :])
    assert document["nodes"] == NODES
    assert document["repetitions"][0]["failed"] == 0, document
    figure("zephyr chaos run wipe-etcd on containers: back and in sync", document["repetitions"][0]["back_s"])
    await assert_is_as(cluster, before, said)

    await cluster.put(before[1], "zephyr-chaos", "a user's")
    async with started(CHAOS / "kill_node.sh", "--verbose", before[0].name, project=cluster.project) as process:
        said = await ended(process, 0, r"PASS: none of \d+ keys lost")
    victim = f"{before[0].name} (node {before[0].id})"
    happened = [
        f"docker kill {victim}", "all know", "out of the ring everywhere", "digests equal", f"undoing it: {victim}",
        "back in every ring, and all ready",
    ]  # fmt: skip
    places = [re.search(rf"^ *{re.escape(text)}$", said, re.MULTILINE) for text in happened]
    assert all(places), said
    assert [match.start() for match in places] == sorted(match.start() for match in places), said
    seen = rf"      {before[1].name}: gossip dead, etcd registered, ring \d+ \(\w{{8}}\) of {NODES}, "
    assert re.search(seen, said), said
    await assert_times_are_the_nodes(cluster, before[1:], said)
    assert keys_of(before[1]) == [b"zephyr-chaos"]
    assert await cluster.get(before[1], "zephyr-chaos") == (200, "a user's")
    await assert_is_as(cluster, before, said)


async def test_one_replica_excuses_the_keys_of_the_victim_but_no_changed_key(start_with, docker):
    first, second, _ = await start_with(replicas="1")
    async with started(CHAOS / "kill_node.sh", "3") as process:
        said = await ended(process, 0, r"PASS: [1-9]\d+ of \d+ keys lost, which the guarantees allow; \d+ of")
    assert ", authority " not in said
    assert re.search(r"allowed: \d+ had their only replica on \S+3 \(--replicas 1 or", said)

    async with started(CHAOS / "kill_node.sh", "--keep", "2") as process:
        async with behind_its_back(process, first) as (client, prefix):
            pages = (json.loads(client.request("GET", f"/debug/ring?key={tag}").body) for tag in range(300))
            tag = next(page["key"] for page in pages if page["owners"] == [first.id])
            client.set(f"{prefix}{{{tag}}}:{tag}", "another value")
        said = await ended(process, 3, r"FAIL: 1 of \d+ keys lost or changed")
    assert "forbidden: 1 had a value that this script never wrote" in said
    assert f"Not checked  the return of {second.name}" in said
    assert await docker("ps", "--quiet", "--filter", f"id={second.id}") == ""
    assert keys_of(first) == []


async def test_a_changed_and_a_deleted_key_fail_with_three_replicas(start_with):
    first, *_ = await start_with()
    async with started(CHAOS / "kill_node.sh", "2") as process:
        async with behind_its_back(process, first) as (client, prefix):
            client.set(prefix + "{7}:7", client.get(prefix + "{8}:8"))
            client.delete(prefix + "{299}:299")
        said = await ended(process, 3, r"FAIL: 2 of \d+ keys")
    assert "forbidden: 1 had a value that this script never wrote" in said
    assert "forbidden: 1 deleted, but not by this script" in said
    assert keys_of(first) == []


async def test_evicted_keys_are_reported_and_pass(start_with):
    first, *_ = await start_with(memory="2MiB")
    async with started(CHAOS / "kill_node.sh", "2") as process:
        async with behind_its_back(process, first) as (client, _):
            for number in range(200):
                client.set(f"flood-{number}", incompressible(30_000))
        said = await ended(process, 0, r"PASS: [1-9]\d* of \d+ keys lost, which the guarantees allow")
    assert re.search(r"allowed: \d+ evicted", said)


async def test_a_cluster_that_does_not_react_in_time_fails_with_exit_code_1(start_with):
    await start_with(evict_after="1h", lease_ttl="5m")
    async with started(CHAOS / "pause_node.sh", "--limit", "5") as process:
        assert " 0 lost" in await ended(process, 1, "FAIL: the views do not agree 5 s after the fault")


async def test_the_other_scripts_pass_and_leave_no_key(start_with):
    first, *_ = await start_with()
    for script, *arguments, event in (
        ("pause_node.sh", "2", "gossip declared it dead"),
        ("disconnect_node.sh", "3", "back in the ring"),
        ("kill_etcd.sh", "etcd answers again"),
        ("wipe_etcd.sh", "registered again"),
        ("kill_etcd.sh", "--keep", "etcd is unreachable"),
    ):
        async with started(CHAOS / script, *arguments) as process:
            said = await ended(process, 0, "PASS: none of")
        assert "since the fault" in said
        assert f" s  {event}" in said
        assert keys_of(first) == []


async def test_ctrl_c_in_the_middle_undoes_what_was_done(start_cluster, docker):
    cluster = await start_cluster(NODES)
    before = await cluster.nodes()
    async with started(*RUN, "disconnect-one", "--driver", "docker", project=cluster.project) as process:
        said = await interrupted(process, "gossip suspect")
    await assert_is_as(cluster, before, said)
    async with started(CHAOS / "pause_node.sh", "--verbose", project=cluster.project) as process:
        said = await interrupted(process, "gossip suspect")
    ours = f"label=com.docker.compose.project={cluster.project}"
    assert "Paused" not in await docker("ps", "--filter", ours, "--format", "{{.Status}}")
    assert said.splitlines()[-1].startswith("NO VERDICT"), said
    assert keys_of((await cluster.wait_ring(NODES))[0]) == []


async def test_ctrl_c_takes_a_cluster_down_that_was_brought_up_for_the_run(docker):
    async with started(*RUN, "kill-one", "--driver", "docker", "--fresh", "-n", str(NODES)) as process:
        said = await interrupted(process, "gossip dead")
    found = re.search(r"3 containers of the Compose project (zephyrchaos\w+), started for this run", said)
    assert found, said
    ours = f"label=com.docker.compose.project={found[1]}"
    assert await docker("ps", "--all", "--quiet", "--filter", ours) == ""
    assert await docker("network", "ls", "--quiet", "--filter", ours) == ""
    assert await docker("volume", "ls", "--quiet", "--filter", ours) == ""
