"""Nodes that come and come back, on real processes."""

import asyncio
import time

import pytest

from tests.support.waiting import WAIT_MAX_S, until
from zephyr.local.etcd import free_port
from zephyr.local.process import on_loopback
from zephyr.membership.additions import JOIN_WAIT_MAX_S

KEYS = 2000


@pytest.mark.nightly
@pytest.mark.parametrize("etcd", [True, False])
async def test_one_node_after_the_other_is_killed_and_started_again_and_no_key_is_lost(start_cluster, figure, etcd):
    cluster = await start_cluster(5, "--evict-after", "500ms", etcd=etcd)
    values = {f"key-{number}": b"%d" % number * 50 for number in range(KEYS)}
    for number, (key, value) in enumerate(values.items()):
        status, _ = await cluster.request(cluster.nodes[number % 5], "PUT", f"/kv/{key}", value)
        assert status == 201
    everybody = sorted(node.id for node in cluster.nodes)
    took_s = []
    for victim in cluster.nodes[:4]:
        victim.kill()
        rest = [node for node in cluster.nodes if node is not victim]
        await cluster.wait_rings([node.id for node in rest], WAIT_MAX_S)
        for node in rest:
            await until(lambda node=node: cluster.is_ready(node), f"{node.id} is in sync")
        cluster.start(victim)
        await cluster.wait_rings(everybody, WAIT_MAX_S)
        began_s = time.monotonic()
        await cluster.wait_ready()
        took_s.append(time.monotonic() - began_s)
    figure(f"in sync after a restart, of {KEYS} keys, longest of 4", max(took_s))
    for number, (key, value) in enumerate(values.items()):
        assert await cluster.request(cluster.nodes[number % 5], "GET", f"/kv/{key}") == (200, value)

    async def are_three_copies() -> bool:
        info = [await cluster.json(node, "/info") for node in cluster.nodes]
        return sum(item["items"] for item in info) == 3 * KEYS

    await until(are_three_copies, "three copies of each: departed slots are dropped")


@pytest.mark.nightly
async def test_new_nodes_whose_port_nobody_can_reach_get_no_place_and_harm_no_request(start_cluster, tmp_path):
    cluster = await start_cluster(1)
    [old] = cluster.nodes
    for number in (1, 2):
        new = on_loopback(number, tmp_path)
        mistyped = f"http={new.http},peer=127.0.0.1:{free_port()},gossip={new.gossip}"
        cluster.nodes.append(new)
        new.start(*cluster.arguments, "--advertise", mistyped)

    async def is_noticed() -> bool:
        rows = (await cluster.json(old, "/debug/views"))["members"]
        return sum("cannot be reached from here" in row["reason"] for row in rows) == 2

    await until(is_noticed, "n1 has tried to connect")
    ends_s = time.monotonic() + 2 * JOIN_WAIT_MAX_S
    while time.monotonic() < ends_s:
        assert (await cluster.request(old, "PUT", "/kv/key", b"value"))[0] in (201, 204)
        assert await cluster.request(old, "GET", "/kv/key") == (200, b"value")
        await asyncio.sleep(0.05)
    assert (await cluster.rings())["n1"] == ("n1",)
    status, body = await cluster.request(cluster.nodes[1], "GET", "/readyz")
    assert status == 503
    assert b"can connect to it at 127.0.0.1:" in body
