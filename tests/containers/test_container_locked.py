"""The Compose cluster with deploy/locked.yml, as docs/deployment.md starts it."""

import uuid
from functools import partial

import pytest
import redis

from tests.support.waiting import until
from zephyr.chaos.drivers import DriverError
from zephyr.chaos.drivers.containers import COMPOSE_FILE, ComposeProject, run
from zephyr.client import Client

pytestmark = [pytest.mark.containers, pytest.mark.nightly]

DEPLOY = COMPOSE_FILE.parent


async def is_ready(node):
    """Run the health check without Docker's time limit, which a busy machine exceeds."""
    try:
        return await run("docker", "exec", node.id, "zephyr", "health", "--ready")
    except DriverError:
        return False


@pytest.fixture
async def locked(tmp_path, monkeypatch):
    project = ComposeProject(f"zephyrtest{uuid.uuid4().hex[:8]}", "18300-18349")
    compose = partial(project.compose, "-f", str(DEPLOY / "locked.yml"))
    await run(str(DEPLOY / "create-secrets.sh"), "--compose", str(tmp_path))
    monkeypatch.setenv("SECRETS", str(tmp_path))
    monkeypatch.setenv("REDIS_PORTS", "18350-18399")
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", project.project)
    monkeypatch.setenv("ZEPHYR_CA", str(tmp_path / "ca.crt"))

    try:
        await compose("up", "-d", "--no-build", "--scale", "node=3")
        for node in await project.nodes():
            await until(partial(is_ready, node))
        yield project
    finally:
        print(await compose("logs", "--no-color", "--tail", "20"))  # noqa: T201  # shown when the test fails
        await compose("down", "--volumes", "--timeout", "0")


async def test_a_locked_cluster_needs_a_token_and_survives_a_kill(locked, docker, tmp_path):
    token, url = (tmp_path / "app.token").read_text().strip(), (await locked.nodes())[0].url.replace("http", "https")
    with Client(url, token=token) as client, Client(url) as anonymous:
        client.set("greeting", "hello")
        assert anonymous.request("GET", "/kv/greeting").status == 401

    kill = str(DEPLOY.parent / "chaos/kill_node.sh")
    with pytest.raises(DriverError, match="refuse access"):
        await run(kill, "2")
    assert "\nPASS: none of" in await run(kill, "2", environment={"ZEPHYR_TOKEN": token})

    address = (await docker("port", (await locked.nodes())[1].id, "6379")).strip()
    with redis.Redis.from_url(f"rediss://:{token}@{address}", ssl_ca_certs=str(tmp_path / "ca.crt")) as client:
        assert client.eval("return redis.call('get', KEYS[1])", 1, "greeting") == b"hello"


async def test_a_script_whose_token_cannot_write_says_what_it_left_out(locked, tmp_path):
    token = (tmp_path / "monitor/token").read_text().strip()
    said = await run(str(DEPLOY.parent / "chaos/kill_node.sh"), "--token", token)
    assert " s  back in the ring" in said
    assert "Not checked  keys and requests, because the token cannot write" in said
    assert "PASS" not in said
