"""Gossip between real processes: which members are called dead, and which are not."""

import asyncio
import base64
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.processes.forks import run_zephyr
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.chaos.drivers.namespaces import Network
from zephyr.local.cluster import LocalCluster
from zephyr.local.etcd import free_port
from zephyr.local.process import loopback_nodes

PAUSE_S = 3.0
STALLING_NODE = """
import signal, sys, time
signal.signal(signal.SIGUSR2, lambda *_: time.sleep(2))
from zephyr.cli import main
sys.exit(main())
"""
"""A node whose event loop is blocked for two seconds at SIGUSR2."""


async def states(cluster, node) -> dict[str, str]:
    """Return the gossip state of each member at a node."""
    return {row["id"]: row["gossip"]["state"] for row in (await cluster.json(node, "/debug/views"))["members"]}


async def until_all_say(cluster, member: str, state: str) -> float:
    """Wait until every running node but the member itself says so."""
    began_s = time.monotonic()
    while True:
        said = [(await states(cluster, node)).get(member) for node in cluster.running if node.id != member]
        if all(found == state for found in said):
            return time.monotonic() - began_s
        assert time.monotonic() - began_s < WAIT_MAX_S, f"{member} is {said}, not {state}"
        await asyncio.sleep(0.02)


def deaths(cluster) -> list[tuple[str, str]]:
    """Return (observer, dead member) for each death in the logs."""
    found = []
    for node in cluster.nodes:
        for line in node.log.read_text().splitlines():
            entry = json.loads(line) if line.startswith("{") else {}
            if entry.get("event") == "member-dead":
                found.append((node.id, entry["member"]))
    return found


async def test_all_know_of_a_killed_process_at_once_and_of_its_next_generation(start_cluster, figure):
    cluster = await start_cluster(5, "--log-format", "json", etcd=False)
    victim = cluster.nodes[2]
    for node in cluster.nodes:
        await until_all_say(cluster, node.id, "alive")
    victim.kill()
    figure("killed process dead for all, by gossip", await until_all_say(cluster, "n3", "dead"))
    await until(lambda: len(deaths(cluster)) >= 4, "all have logged it")
    assert {member for _, member in deaths(cluster)} == {"n3"}
    certificates = [await cluster.json(node, "/debug/certificate/n3") for node in cluster.running]
    assert {page["cause"] for page in certificates if "suspicion" in page} == {"exit"}, "nobody waited out a silence"
    cluster.start(victim)
    await cluster.wait_ready(victim)
    await until_all_say(cluster, "n3", "alive")


async def test_a_terminated_node_has_left_and_is_not_called_dead(start_cluster):
    cluster = await start_cluster(3, "--log-format", "json", etcd=False)
    assert await asyncio.to_thread(cluster.nodes[2].terminate) == 0
    await until_all_say(cluster, "n3", "left")
    await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)
    assert deaths(cluster) == []


@pytest.mark.nightly
async def test_a_stopped_process_kills_nobody_and_is_back_when_it_goes_on(start_cluster, figure):
    cluster = await start_cluster(5, "--log-format", "json", etcd=False)
    victim = cluster.nodes[1]
    victim.process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(PAUSE_S)  # The fault itself takes this long.
    victim.process.send_signal(signal.SIGCONT)
    figure("stopped process alive for all again", await until_all_say(cluster, "n2", "alive"))
    for node in cluster.nodes:
        await until_all_say(cluster, node.id, "alive")
    assert [pair for pair in deaths(cluster) if pair[1] != "n2"] == []


@pytest.mark.nightly
async def test_a_node_whose_event_loop_is_blocked_accuses_nobody(start_cluster):
    cluster = await start_cluster(4, "--log-format", "json", etcd=False)
    staller = cluster.nodes[0]
    staller.terminate()
    staller.program = (sys.executable, "-c", STALLING_NODE)
    cluster.start(staller)
    await cluster.wait_ready(staller)
    for node in cluster.nodes:
        await until_all_say(cluster, node.id, "alive")
    for _ in range(2):
        staller.process.send_signal(signal.SIGUSR2)
        await asyncio.sleep(4)  # The loop is blocked for two seconds, and has two more to accuse others.
    assert deaths(cluster) == []
    accusations = [
        entry
        for entry in map(json.loads, filter(lambda line: line.startswith("{"), staller.log.read_text().splitlines()))
        if entry.get("event") == "member-suspected" and entry["detail"] == f"by {staller.id}"
    ]
    assert accusations == []


@pytest.mark.nightly
async def test_keys_are_rotated_under_a_live_cluster_without_a_member_lost(start_cluster, tmp_path):
    keyring = tmp_path / "keyring"
    old, new = (base64.b64encode(os.urandom(32)).decode() for _ in range(2))
    keyring.write_text(f"# the first encrypts\n{old}\n")
    cluster = await start_cluster(3, "--log-format", "json", "--gossip-keyring", str(keyring), etcd=False)
    for keys in ([old, new], [new, old], [new]):
        read = {node.log: node.log.read_text().count('"keys": ') for node in cluster.nodes}
        keyring.write_text("\n".join(keys))
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGHUP)
            await until(
                lambda log=node.log, read=read: log.read_text().count('"keys": ') > read[log], "it read its keys"
            )
        await asyncio.sleep(1.5)  # Each member is probed with the present keys.
    keyring.write_text("nonsense")
    cluster.nodes[0].process.send_signal(signal.SIGHUP)
    await until(lambda: "line 1" in cluster.nodes[0].log.read_text())
    await asyncio.sleep(1.5)  # It is probed with the keys that it kept.
    for node in cluster.nodes:
        assert set((await states(cluster, node)).values()) == {"alive"}
        metrics = (await cluster.request(node, "GET", "/metrics"))[1].decode()
        assert "zephyr_gossip_dropped_packets_total{" not in metrics
    assert deaths(cluster) == []


@pytest.mark.nightly
@pytest.mark.parametrize(("count", "etcd"), [(3, True), (3, False), (1, False)], ids=["etcd", "gossip", "alone"])
async def test_of_two_processes_with_one_id_the_first_stays_however_often_the_other_one_starts(
    start_cluster, tmp_path, count, etcd
):
    cluster = await start_cluster(count, "--log-format", "json", etcd=etcd)
    first, ids = cluster.nodes[0], [node.id for node in cluster.nodes]
    assert (await cluster.request(first, "PUT", "/kv/key", b"value"))[0] in (200, 201, 204)
    http, peer, gossip = (f"127.0.0.1:{free_port()}" for _ in range(3))
    duplicate = replace(first, http=http, peer=peer, gossip=gossip, log=tmp_path / "duplicate.log", process=None)
    for _ in range(3):
        cluster.start(duplicate)
        assert await asyncio.to_thread(duplicate.process.wait, WAIT_MAX_S) == 1
        duplicate.process = None
        assert f"another live process has the id {first.id}, at {first.gossip}" in duplicate.log.read_text()
        assert first.process.poll() is None
        assert (await cluster.request(first, "GET", "/kv/key"))[1] == b"value"
    await cluster.wait_rings(ids, WAIT_MAX_S)
    assert await cluster.is_ready(first)
    assert deaths(cluster) == []


TOO_LONG = ",".join(f"{listener}={'h' * 200}:1" for listener in ("http", "peer", "gossip"))
ELSEWHERE = ["--host", "127.0.0.9", "--http", "8080", "--peer", "7846", "--gossip", "7946"]
"""An advertised port needs a listener with a fixed port."""


@pytest.mark.parametrize(
    ("arguments", "keyring", "says"),
    [
        (["--gossip-profile", "wan"], None, "--gossip-profile: 'wan' is not one of lan, local"),
        (["--gossip", "no-such-host.invalid:7946"], None, "--gossip: cannot listen at no-such-host.invalid:7946: "),
        (["--peer", "no-such-host.invalid:7846"], None, "--peer: cannot listen at no-such-host.invalid:7846: "),
        (["--gossip", "203.0.113.7:7946"], None, "--gossip: cannot listen at 203.0.113.7:7946: "),
        (
            ["--advertise", "a b"],
            None,
            "--advertise: 'a b' is not HOST, or http=HOST:PORT,peer=HOST:PORT,gossip=HOST:PORT",
        ),
        (
            ["--advertise", TOO_LONG, *ELSEWHERE],
            None,
            "--id, --zone and --advertise: other nodes would refuse the names of n1: ",
        ),
        ([], base64.b64encode(bytes(16)), "line 1: a key of 16 bytes, 32 expected"),
        ([], b"no key", "line 1: not base64"),
        ([], b"", "no key in it"),
        ([], b"\xff\xfe", "no key in it"),
        ([], b"\xff\x00\x81", "it is not text in a known encoding"),
        (["--gossip-keyring", "/nowhere/keys"], None, "cannot read /nowhere/keys: No such file or directory"),
        (["--gossip-keyring", "/"], None, "cannot read /: Is a directory"),
    ],
)
def test_a_node_with_an_unusable_setting_says_so_in_one_line_and_exits_with_64(tmp_path, arguments, keyring, says):
    command = ["node", "--id", "n1", "--etcd", "none", "--open"]
    for port in ("--http", "--peer", "--gossip"):
        command += [port, "127.0.0.1:0"]
    if keyring is not None:
        (tmp_path / "keyring").write_bytes(keyring)
        command += ["--gossip-keyring", str(tmp_path / "keyring")]
    ended = run_zephyr(*command, *arguments)
    assert (ended.returncode, ended.stdout) == (64, "")
    assert ended.stderr.startswith("zephyr: --")
    assert says in ended.stderr
    assert ended.stderr.count("\n") == 1


@pytest.mark.nightly
def test_a_peer_port_that_refuses_while_udp_answers_kills_nobody(tmp_path: Path):
    with Network(1) as network, contextlib.ExitStack() as stack:
        inside = network.launcher(0)
        cluster = LocalCluster(loopback_nodes(3, tmp_path), "--log-format", "json")
        stack.callback(cluster.kill_all)
        for node in cluster.nodes:  # They share the loopback device of one namespace.
            node.program = (*inside, *node.program)
        cluster.nodes[2].peer = "127.0.0.1:7843"
        cluster.start_all()
        logs = [node.log for node in cluster.nodes]
        deadline_s = time.monotonic() + WAIT_MAX_S
        while not all(log.read_text().count('"peer-connected"') >= 2 for log in logs):
            assert time.monotonic() < deadline_s, [log.read_text() for log in logs]
            time.sleep(0.1)
        for side in ("--dport", "--sport"):
            rule = ["-p", "tcp", side, "7843", "-j", "REJECT", "--reject-with", "tcp-reset"]
            subprocess.run([*inside, "iptables", "-A", "INPUT", *rule], check=True)
        while not all('"peer-disconnected"' in log.read_text() for log in logs[:2]):
            assert time.monotonic() < deadline_s + WAIT_MAX_S, [log.read_text() for log in logs]
            time.sleep(0.1)
        time.sleep(8)  # More than a suspicion takes.
        for log in logs:
            assert '"member-dead"' not in log.read_text(), log.read_text()
