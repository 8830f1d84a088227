"""Real nodes beside a stranger's etcd, with a silent name server, and at an address that nobody reaches."""

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys

import aiohttp
import pytest

from tests.support.name_server import name_server
from tests.support.real_etcd import etcdctl
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.client import Client
from zephyr.local.etcd import EmbeddedEtcd, free_port


@pytest.fixture
async def stranger():
    etcd = EmbeddedEtcd(name="stranger")
    await etcd.start()
    yield etcd
    await etcd.close()


async def until_told(cluster, node, path, words):
    """Wait until a page of a node has these words, and return it."""
    pages = [""]

    async def is_told():
        with contextlib.suppress(aiohttp.ClientError):
            pages[0] = (await cluster.request(node, "GET", path))[1].decode()
        return words in pages[0]

    try:
        await until(is_told, words)
    finally:
        print(pages[0])  # noqa: T201  # shown when the test fails
    return pages[0]


async def test_a_node_whose_seed_knows_a_ring_founds_none_in_a_strangers_etcd(start_cluster, new_node, stranger):
    cluster = await start_cluster(1)
    first, second = cluster.nodes[0], new_node(1)
    cluster.nodes.append(second)
    await cluster.etcd.kill()
    second.start(*cluster.arguments, "--etcd", f"{stranger.endpoint},{cluster.etcd.endpoint}", "--join", first.gossip)
    await until_told(cluster, second, "/debug/views", "lacks the ring that this node knows")
    await cluster.etcd.start()
    await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)
    health = json.loads(await until_told(cluster, first, "/cluster/health", "another etcd cluster answers"))
    assert any(f"n2: --etcd names {stranger.endpoint}: another etcd" in problem for problem in health["problems"])
    assert await etcdctl(stranger, "get", "--prefix", "/") == ""


@pytest.mark.nightly
async def test_a_node_whose_state_file_knows_a_ring_founds_none_in_a_strangers_etcd(start_cluster, stranger, tmp_path):
    cluster = await start_cluster(1, "--state-dir", str(tmp_path / "state"), "--shutdown-delay", "0s")
    [node] = cluster.nodes
    await cluster.request(node, "PUT", "/kv/k", b"kept")
    await asyncio.to_thread(node.terminate)
    await cluster.etcd.kill()
    node.start(*cluster.arguments, "--etcd", f"{stranger.endpoint},{cluster.etcd.endpoint}")
    await until_told(cluster, node, "/readyz", "lacks the ring that this node knows")
    await cluster.etcd.start()
    await until_told(cluster, node, "/kv/k", "kept")
    assert await etcdctl(stranger, "get", "--prefix", "/") == ""


CLIENTS_WITHOUT_DNS = """
import asyncio, pathlib, sys
from zephyr.client import AsyncClient, Client, failover

async def results(name):
    url = f"{name}:{sys.argv[1]}"
    async with AsyncClient(url, timeout=4) as later:
        with Client(url, timeout=4) as blocking:
            for hosts in ("127.0.0.1 known-name", "", ""):
                pathlib.Path("/etc/hosts").write_text(hosts)
                print(name, blocking.get_or_set("k", lambda: "made"), await later.get_or_set("k", lambda: "made"))

failover.REFRESH_S = 0
for name in ("known-name", "unknown-name"):
    asyncio.run(results(name))
"""


@pytest.mark.networks
def test_the_python_clients_neither_stall_nor_forget_addresses_while_dns_is_silent(lone_node, tmp_path):
    """The system's resolver would wait for 150 s, and so would the end of the program."""
    with Client(lone_node.http, timeout=WAIT_MAX_S) as cache, socket.socket(type=socket.SOCK_DGRAM) as silent:
        cache.set("k", "cached")
        silent.bind((f"127.53.{os.getpid() % 256}.1", 53))
        (tmp_path / "resolv.conf").write_text(f"nameserver {silent.getsockname()[0]}\noptions timeout:30 attempts:5\n")
        (tmp_path / "hosts").touch()
        mounts = 'mount --bind "$0/resolv.conf" /etc/resolv.conf && mount --bind "$0/hosts" /etc/hosts && exec "$@"'
        program = (sys.executable, "-c", CLIENTS_WITHOUT_DNS, lone_node.http.rpartition(":")[2])
        command = ("unshare", "--mount", "sh", "-c", mounts, tmp_path, *program)
        lines = subprocess.check_output(command, text=True, timeout=WAIT_MAX_S).splitlines()
    assert lines == ["known-name b'cached' b'cached'"] * 3 + ["unknown-name b'made' b'made'"] * 3


@pytest.mark.networks
async def test_a_cluster_of_names_heals_while_dns_is_silent(start_cluster, new_node, tmp_path):
    def start(node, hosts):
        """Start a node in a mount namespace with a hosts file and a name server of its own."""
        (tmp_path / f"{node.id}.hosts").write_text(hosts)
        mounts = f'mount --bind "$0/resolv.conf" /etc/resolv.conf && mount --bind "$0/{node.id}.hosts" /etc/hosts'
        inside = ("unshare", "--mount", "sh", "-c", f'{mounts} && exec "$@"', str(tmp_path))
        node.program = (*inside, sys.executable, "-m", "zephyr")
        etcd = cluster.etcd.endpoint.replace("127.0.0.1", "etcd.test")
        node.start(*cluster.arguments, "--etcd", etcd, "--advertise", f"{node.id}.test")

    cluster = await start_cluster(0, "--evict-after", "1s", wait=False)
    first, second = cluster.nodes = [new_node(0), new_node(1)]
    async with name_server() as server:
        (tmp_path / "resolv.conf").write_text("nameserver {}:{}\n".format(*server.transport.get_extra_info("sockname")))
        for name in ("etcd.test", "n1.test", "n2.test"):
            server.set(name, "127.0.0.1")
        start(first, "")
        start(second, "")
        await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)
        server.is_silent = True
        await cluster.etcd.kill()
        await cluster.etcd.start()
        second.kill()
        await cluster.wait_rings(["n1"], WAIT_MAX_S)
        start(second, "127.0.0.1 etcd.test n1.test n2.test\n")
        await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)


@pytest.mark.networks
async def test_nodes_whose_names_share_an_alias_in_the_hosts_file_find_each_other(start_cluster, new_node, tmp_path):
    (hosts := tmp_path / "hosts").write_text("".join(f"127.9.0.{number} n{number} cache\n" for number in (1, 2, 3)))
    inside = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts))
    cluster = await start_cluster(0, wait=False)
    cluster.nodes = [new_node(number) for number in range(3)]
    peer_port, gossip_port = free_port(), free_port()
    for number, node in enumerate(cluster.nodes, 1):
        node.program = (*inside, sys.executable, "-m", "zephyr")
        node.http = node.http.replace("127.0.0.1", f"127.9.0.{number}")
        own = ("--peer", f"127.9.0.{number}:{peer_port}", "--gossip", f"127.9.0.{number}:{gossip_port}")
        node.start(*cluster.arguments, *own, "--advertise", node.id)
    await cluster.wait_rings(["n1", "n2", "n3"], WAIT_MAX_S)
    await cluster.request(cluster.nodes[2], "PUT", "/kv/k?w=all", b"everywhere")
    for node in cluster.nodes:
        await until_told(cluster, node, "/kv/k?r=all", "everywhere")


async def test_health_and_doctor_name_advertise_if_nobody_reaches_a_node(start_cluster, new_node):
    cluster = await start_cluster(1)
    first, second = cluster.nodes[0], new_node(1)
    cluster.nodes.append(second)
    peer, gossip = (f"127.0.0.1:{free_port()}" for _ in range(2))
    flags = (*cluster.arguments, "--advertise", f"peer={peer},gossip={gossip}")
    second.start(*flags)
    for node in (first, second):
        health = json.loads(await until_told(cluster, node, "/cluster/health", "--advertise"))
        assert any(peer in problem and "--advertise" in problem for problem in health["problems"])
    own = ("--id", "n2", "--http", second.http, "--peer", second.peer, "--gossip", second.gossip)
    doctor = [sys.executable, "-m", "zephyr", "doctor", "--output", "json", *own, *flags]
    done = await asyncio.to_thread(subprocess.run, doctor, capture_output=True, check=False)
    [finding] = [item for item in json.loads(done.stdout) if item["check"] == "address"]
    assert (finding["result"], peer in finding["found"], "--advertise" in finding["advice"]) == ("failed", True, True)
