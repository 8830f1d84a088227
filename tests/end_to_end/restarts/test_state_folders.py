"""Real processes whose start fails or is interrupted, or whose disks are too small."""

import json
import os
import re
import resource
import signal
import socket
import struct
from zlib import crc32

import pytest

from tests.support.waiting import until
from zephyr.chaos.values import incompressible
from zephyr.config import parse_address
from zephyr.errors import EXIT_DATA_LOST

START_BYTES, HEAD_BYTES = 10, 17
UNKNOWN_KIND = 200


async def exit_code(node):
    await until(lambda: node.ended, "the node has exited")
    code, node.process = node.process.returncode, None
    return code


def make_endless(path):
    """Put blocks that a reader skips after the header. They are holes: they take no room, and minutes to read."""
    saved = path.read_bytes()
    _, length, _, seed = struct.unpack_from(">BIII", saved, START_BYTES)
    head = struct.pack(">BIII", UNKNOWN_KIND, 2**32 - 1, 0, 0)
    with path.open("r+b") as file:
        file.seek(START_BYTES + HEAD_BYTES + length)
        for _ in range(100):
            file.write(head + crc32(head, seed).to_bytes(4))
            file.seek(2**32 - 1, os.SEEK_CUR)


async def test_a_start_that_fails_or_is_interrupted_leaves_the_file(start_cluster, tmp_path):
    cluster = await start_cluster(1, "--state-dir", str(tmp_path / "state"), "--shutdown-delay", "0s", etcd=False)
    [node], arguments = cluster.nodes, cluster.arguments
    await cluster.request(node, "PUT", "/kv/key", b"value")
    node.signal(signal.SIGTERM)
    assert await exit_code(node) == 0
    [file] = (tmp_path / "state").glob("*.state")
    saved = file.read_bytes()

    with socket.create_server(parse_address(node.http)):
        node.start(*arguments)
        assert await exit_code(node) != 0
    node.start(*arguments, "--memory", "much")
    assert await exit_code(node) != 0
    assert file.read_bytes() == saved

    make_endless(file)
    before = file.stat()
    for number in (signal.SIGTERM, signal.SIGINT):
        node.log.write_text("")
        node.start(*arguments)
        await until(lambda: "state-loading" in node.log.read_text(), "it loads")
        node.signal(number)
        assert await exit_code(node) == 0
        assert (file.stat().st_size, file.stat().st_mtime_ns) == (before.st_size, before.st_mtime_ns)

    file.write_bytes(saved)
    node.start(*arguments)
    await cluster.wait_ready()
    assert await cluster.request(node, "GET", "/kv/key") == (200, b"value")
    assert not file.exists()


async def filled_alone(start_cluster, folder, count):
    cluster = await start_cluster(1, "--state-dir", str(folder), "--shutdown-delay", "0s", etcd=False)
    for number in range(count):
        await cluster.request(cluster.nodes[0], "PUT", f"/kv/{number}", incompressible(500_000))
    return cluster, cluster.nodes[0]


async def keys_after_restart(cluster, node, count):
    node.start(*cluster.arguments)
    await cluster.wait_ready()
    return sum([(await cluster.request(node, "HEAD", f"/kv/{number}"))[0] == 200 for number in range(count)])


async def test_a_save_that_is_killed_keeps_what_it_has_written(start_cluster, tmp_path):
    cluster, node = await filled_alone(start_cluster, tmp_path / "state", 300)
    node.signal(signal.SIGTERM)
    while not list((tmp_path / "state").glob("*.state")):  # A save takes less time than `until` pauses.
        assert not node.ended
    node.signal(signal.SIGKILL)
    assert await exit_code(node) == -signal.SIGKILL
    assert 0 < await keys_after_restart(cluster, node, 300) < 300


async def test_a_node_whose_file_lacks_data_exits_with_an_error_and_says_how_much(start_cluster, tmp_path):
    cluster, node = await filled_alone(start_cluster, tmp_path / "state", 40)
    resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (6 << 20, 6 << 20))
    node.signal(signal.SIGTERM)
    assert await exit_code(node) == EXIT_DATA_LOST
    [lacking] = re.findall(r"its state file lacks about (\d+) keys: File too large", node.log.read_text())
    assert 0 < await keys_after_restart(cluster, node, 40) == 40 - int(lacking)


async def test_health_warns_before_a_stop_for_which_the_drain_timeout_is_too_short(start_cluster, tmp_path):
    cluster = await start_cluster(1, "--state-dir", str(tmp_path / "state"), "--drain-timeout", "0.7s", etcd=False)
    [node] = cluster.nodes

    async def warns():
        return "--drain-timeout 0.7s is too short" in str((await cluster.json(node, "/cluster/health"))["notices"])

    assert not await warns()
    for number in range(8):
        await cluster.request(node, "PUT", f"/kv/{number}", incompressible(1_000_000))
    await until(warns)


async def test_a_node_without_room_for_its_file_warns_and_then_hands_off(start_cluster, tmp_path):
    folder = tmp_path / "state"
    cluster = await start_cluster(3, "--state-dir", str(folder), etcd=False)
    first, second, third = cluster.nodes
    for number in range(40):
        await cluster.request(first, "PUT", f"/kv/{number}?w=all", incompressible(47_700))

    async def findings():
        health = json.loads((await cluster.request(first, "GET", "/cluster/health"))[1])
        found = [(it["code"], it["severity"], it["nodes"], it["evidence"]) for it in health["findings"]]
        return health["healthy"] and found

    async def warns():
        evidence = "n2: its --state-dir has room for 1.0 MiB, and its data needs 2.0 MiB."
        return await findings() == [("cannot-save", "warning", ["n2"], [evidence])]

    resource.prlimit(second.process.pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
    await until(warns)
    second.signal(signal.SIGTERM)
    assert await exit_code(second) == 0
    resource.prlimit(third.process.pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))  # Too late for a regular look.
    third.signal(signal.SIGTERM)
    assert await exit_code(third) == 0
    assert not list(folder.glob("*.state"))
    for node in (second, third):
        assert "cannot keep its place: its --state-dir has room for 1.0 MiB" in node.log.read_text()
    assert {(await cluster.request(first, "GET", f"/kv/{number}"))[0] for number in range(40)} == {200}


@pytest.mark.nightly
async def test_a_stop_is_refused_while_a_member_lacks_room_and_health_tells_what_force_has_cost(
    start_cluster, stop_timers, tmp_path
):
    stop_timers("zephyr.api.admin.reservations.RELEASE_MAX_S")
    folder = tmp_path / "state"
    cluster = await start_cluster(3, "--state-dir", str(folder), etcd=False)
    first, second, _ = cluster.nodes
    for number in range(40):
        await cluster.request(first, "PUT", f"/kv/{number}?w=all", incompressible(50_000))

    async def health():
        return json.loads((await cluster.request(first, "GET", "/cluster/health"))[1])

    async def is_healthy():
        return (await health())["healthy"]

    await until(is_healthy)
    resource.prlimit(second.process.pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
    status, body = await cluster.request(first, "POST", "/cluster/stop")
    obstacle = f"n2 cannot save: it needs 2.1 MiB in {folder}: File too large"
    assert (status, json.loads(body)["detail"]) == (409, f"{obstacle}; use --force to stop anyway")
    assert not list(folder.glob("*.part"))

    status, body = await cluster.request(first, "POST", "/cluster/stop?force=true")
    assert (status, json.loads(body)["warnings"]) == (202, [obstacle])
    assert [await exit_code(node) for node in cluster.nodes] == [0, 0, 0]
    for node in cluster.nodes:
        cluster.start(node)
    await cluster.wait_ready()
    await until(is_healthy)
    [loss] = [notice for notice in (await health())["notices"] if "lost data" in notice]
    assert loss.startswith("n2 lost data from its state file: the file is truncated")
    assert {(await cluster.request(second, "GET", f"/kv/{number}"))[0] for number in range(40)} == {200}
