"""A real node says what it has ignored, emptied or left behind."""

import json
import signal
import socket

import pytest

from tests.support.clients.client_secrets import SECRETS, ClientSecrets
from tests.support.processes.lone_process import get, node
from tests.support.resp.wire import connected
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.client import Client
from zephyr.errors import ConfigError
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import on_loopback
from zephyr.system.addresses import listen, open_socket


def test_a_reload_names_the_changed_settings_that_need_a_restart(tmp_path):
    file, process = tmp_path / "zephyr.toml", on_loopback(0, tmp_path)
    file.write_text('replicas = 2\nidle-timeout = "60s"\nvalue-max = "2MiB"\nlog-level = "info"\n')
    with LocalCluster([process], "--config", str(file), "--eviction", "lru", name="reload", seeds=()):
        file.write_text('replicas = 1\nidle-timeout = "1m"\ncompression = "off"\neviction = "sieve"\n')
        process.signal(signal.SIGHUP)
        block_until(lambda: "restart-needed" in process.log.read_text())
        [line] = [line for line in process.log.read_text().splitlines() if "restart-needed" in line]
        assert set(line.partition("settings=")[2].split(",")) == {"replicas", "value-max", "compression"}
        file.write_text("replicas = many")
        process.signal(signal.SIGHUP)
        block_until(lambda: "settings-unreadable" in process.log.read_text())
        assert not process.ended


def test_a_flush_of_a_database_is_a_notice_that_names_its_token_and_no_prefix(tmp_path):
    with node(*ClientSecrets(tmp_path).token_flags) as process:
        writer = Client(process.http, token=SECRETS["write"], database=3, timeout=WAIT_MAX_S)
        monitor = Client(process.http, token=SECRETS["monitor"], timeout=WAIT_MAX_S)
        with writer, monitor:
            block_until(lambda: get(process.http, "/readyz")[0] == 200)
            writer.flush("private:")
            assert "flushed" not in str(monitor.request("GET", "/info").json()["notices"])
            writer.flush("")
            block_until(lambda: b"database-flushed" in monitor.request("GET", "/cluster/health").body)
            health, timeline = (monitor.request("GET", path).json() for path in ("/cluster/health", "/debug/timeline"))
    assert health["healthy"]
    assert "the token write-app flushed database 3 at" in str(health["notices"])
    assert "the token write-app flushed a prefix in database 3" in str(timeline)
    assert not any(word in str(timeline) for word in ("operator", "private"))


async def test_a_node_under_another_id_says_that_it_has_founded_an_empty_cluster(start_cluster, tmp_path):
    cluster = await start_cluster(1, "--state-dir", str(tmp_path / "state"), etcd=False)
    [process] = cluster.nodes
    await cluster.request(process, "PUT", "/kv/key", b"value")
    assert process.terminate() == 0
    cluster.start(process, "--id", "renamed")
    await cluster.wait_ready()

    async def has_said_so():
        return "has the state of n1" in json.dumps((await cluster.json(process, "/cluster/health"))["findings"])

    await cluster.until(has_said_so, WAIT_MAX_S, "the notice")
    assert "other-state" in process.log.read_text()


async def test_a_hot_key_shows_at_the_node_that_takes_its_load_without_owning_it(start_cluster):
    cluster = await start_cluster(2, "--replicas", "1", etcd=False, redis=True)
    [owner] = (await cluster.json(cluster.nodes[0], "/debug/ring?key=hot"))["owners"]
    [other] = [process for process in cluster.nodes if process.id != owner]
    async with connected(other.redis_port) as client:

        async def is_hot():
            for _ in range(1000):
                await client("GET hot")
            return (await cluster.json(other, "/info"))["hot_keys"] == {"hot": 1.0}

        await cluster.until(is_hot, WAIT_MAX_S, "the hot key")


def test_a_port_that_another_socket_has_taken_after_the_bind_gives_one_line():
    with open_socket(socket.SOCK_STREAM, "127.0.0.1", 0) as first:
        host, port = first.getsockname()
        with open_socket(socket.SOCK_STREAM, host, port) as second:
            listen(first, 1, "peer")
            with pytest.raises(ConfigError, match=f"^--peer: {host}:{port} is taken by another program$"):
                listen(second, 1, "peer")
