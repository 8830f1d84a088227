"""The promises of the README, on real processes and a real etcd."""

import asyncio
import random
from urllib.parse import quote_from_bytes

import aiohttp
import pytest
from redis.asyncio import Redis

from tests.support.processes.forks import run_zephyr
from tests.support.waiting import NEVER, WAIT_MAX_S, promised, until


def path_of(key: bytes) -> str:
    return "/kv/" + quote_from_bytes(key, safe="")


@pytest.mark.nightly
async def test_a_thousand_keys_of_random_bytes_are_read_back_through_every_node(start_cluster):
    cluster = await start_cluster(5)
    rng = random.Random(1)
    pairs = {rng.randbytes(rng.randint(1, 40)): rng.randbytes(rng.randint(0, 200)) for _ in range(1000)}
    for key, value in pairs.items():
        status, _ = await cluster.request(rng.choice(cluster.nodes), "PUT", path_of(key), value)
        assert status in (201, 204)
    for node in cluster.nodes:
        for key, value in pairs.items():
            assert await cluster.request(node, "GET", path_of(key)) == (200, value)


@pytest.mark.nightly
async def test_a_killed_node_is_evicted_from_every_ring_and_fails_no_request(start_cluster, figure, under_load):
    cluster = await start_cluster(5, "--lease-ttl", NEVER, "--evict-after", "2s")
    victim, survivors = cluster.nodes[1], [node for node in cluster.nodes if node.id != "n2"]
    for number in range(200):
        await cluster.request(cluster.nodes[0], "PUT", f"/kv/load-{number}", b"%d" % number)

    async def kill_and_wait():
        victim.kill()
        return await cluster.wait_rings(["n1", "n3", "n4", "n5"], WAIT_MAX_S)

    took_s, load = await under_load(cluster, survivors, kill_and_wait)
    figure("killed node evicted from every ring", took_s)
    assert load.failed == []
    for number in range(200):
        assert (await cluster.request(survivors[0], "GET", f"/kv/load-{number}"))[0] == 200
    cluster.start(victim)
    await cluster.wait_ready()
    await cluster.wait_rings(["n1", "n2", "n3", "n4", "n5"], WAIT_MAX_S)


@pytest.mark.nightly
async def test_a_minority_removes_killed_nodes_once_their_leases_have_ended(start_cluster):
    cluster = await start_cluster(3, "--evict-after", "500ms")
    for node in cluster.nodes[1:]:
        node.kill()
    await cluster.wait_rings(["n1"], WAIT_MAX_S)
    events = (await cluster.json(cluster.nodes[0], "/debug/timeline"))["events"]
    kinds = [event["kind"] for event in events if event["kind"] == "registration-gone" or "removed" in event["detail"]]
    assert kinds[0] == "registration-gone", "nobody is removed before a lease has ended"
    assert "ring-proposed" in kinds
    assert (await cluster.request(cluster.nodes[0], "PUT", "/kv/key", b"value"))[0] == 201


@pytest.mark.smoke
async def test_one_of_three_nodes_is_killed_under_http_and_redis_traffic_and_nothing_is_lost(start_cluster, under_load):
    """In `make test`, this is the one with all of it: processes, etcd, a kill and both protocols."""
    cluster = await start_cluster(3, "--lease-ttl", NEVER, "--evict-after", "500ms", redis=True)
    first, victim, third = cluster.nodes
    keys = [f"kept-{number}" for number in range(30)]
    for key in keys:
        assert (await cluster.request(victim, "PUT", f"/kv/{key}", key.encode()))[0] == 201

    async def use_redis_through_the_kill():
        async with (
            Redis.from_url(f"redis://{first.redis}") as writer,
            Redis.from_url(f"redis://{third.redis}") as reader,
        ):
            healing = asyncio.create_task(cluster.wait_rings(["n1", "n3"], WAIT_MAX_S))
            turn = 0
            while not healing.done():
                if turn == len(keys):
                    victim.kill()
                assert await writer.set(f"turn-{turn % 10}", turn)
                assert await reader.get(f"turn-{turn % 10}") == b"%d" % turn
                turn += 1
            await healing
            return await reader.mget(keys)

    kept, load = await under_load(cluster, [first, third], use_redis_through_the_kill)
    assert load.failed == []
    assert kept == [key.encode() for key in keys]


async def test_of_two_nodes_the_other_serves_again_long_before_a_lease_ends(start_cluster, figure):
    cluster = await start_cluster(2, "--lease-ttl", NEVER, "--evict-after", NEVER, redis=True)
    assert (await cluster.request(cluster.nodes[1], "PUT", "/kv/key", b"value"))[0] == 201
    async with Redis.from_url(f"redis://{cluster.nodes[1].redis}") as client:
        assert await client.hset("hash", "field", "value") == 1
    cluster.nodes[1].kill()
    figure("one of two killed: the other alone in its ring", await cluster.wait_rings(["n1"], WAIT_MAX_S))
    assert await cluster.request(cluster.nodes[0], "GET", "/kv/key") == (200, b"value")
    assert (await cluster.request(cluster.nodes[0], "PUT", "/kv/key", b"more"))[0] == 204
    async with Redis.from_url(f"redis://{cluster.nodes[0].redis}") as client:
        assert await client.get("key") == b"more"
        assert await client.hgetall("hash") == {b"field": b"value"}


async def ring_changes(cluster) -> dict[str, str]:
    metrics = {node.id: (await cluster.request(node, "GET", "/metrics"))[1].decode() for node in cluster.nodes}
    return {
        node_id: next(line for line in text.splitlines() if line.startswith("zephyr_ring_changes_total"))
        for node_id, text in metrics.items()
    }


async def registered_again(cluster) -> None:
    """Wait until every node sees every node registered, by a reachable etcd."""

    async def all_registered() -> bool:
        for node in cluster.nodes:
            view = await cluster.json(node, "/debug/views")
            if view["etcd"]["state"] != "connected":
                return False
            states = [member["etcd"]["state"] for member in view["members"]]
            if states != ["registered"] * len(cluster.nodes):
                return False
        return True

    await until(all_registered, timeout_s=promised(5))


@pytest.mark.nightly  # Each change gets six seconds without etcd, in test_convergence.py.
@pytest.mark.timeout(180)
async def test_thirty_seconds_without_etcd_fail_no_request_and_change_no_ring(start_cluster, under_load):
    cluster = await start_cluster(5)
    before = await ring_changes(cluster)

    async def outage():
        await cluster.etcd.kill()
        await asyncio.sleep(30)  # The promise is about thirty seconds of outage, so they must pass.
        view = await cluster.json(cluster.nodes[0], "/debug/views")
        assert view["etcd"]["state"] == "unreachable"
        assert view["ring"]["owners"] == ["n1", "n2", "n3", "n4", "n5"]
        await cluster.etcd.start()
        await registered_again(cluster)

    _, load = await under_load(cluster, cluster.nodes, outage)
    assert load.failed == []
    assert await ring_changes(cluster) == before


@pytest.mark.nightly
async def test_a_wiped_etcd_has_everyone_back_and_no_ring_changes(start_cluster, under_load):
    cluster = await start_cluster(5)
    before = await ring_changes(cluster)

    async def wipe():
        await cluster.etcd.wipe()
        await cluster.etcd.start()
        await registered_again(cluster)

    _, load = await under_load(cluster, cluster.nodes, wipe)
    assert load.failed == []
    assert await ring_changes(cluster) == before


async def test_without_etcd_at_the_start_a_node_says_so_and_joins_when_it_comes(start_cluster):
    cluster = await start_cluster(1)
    node = cluster.nodes[0]
    node.kill()
    await cluster.etcd.kill()
    cluster.start(node)

    async def refuses_for_etcd() -> bool:
        try:
            status, body = await cluster.request(node, "GET", "/readyz")
        except aiohttp.ClientError:
            return False
        return status == 503 and b"etcd cannot be reached" in body

    await until(refuses_for_etcd)
    assert (await cluster.request(node, "GET", "/healthz"))[0] == 200
    assert (await cluster.request(node, "GET", "/kv/key"))[0] == 503
    await cluster.etcd.start()
    await cluster.wait_ready()
    await until(lambda: "etcd-unreachable" in node.log.read_text())


@pytest.mark.nightly
async def test_a_cluster_may_live_by_gossip_alone(start_cluster):
    cluster = await start_cluster(3, "--evict-after", "2s", etcd=False)
    assert (await cluster.request(cluster.nodes[0], "PUT", "/kv/key", b"value"))[0] == 201
    for node in cluster.nodes:
        assert await cluster.request(node, "GET", "/kv/key") == (200, b"value")
    cluster.nodes[2].kill()
    assert await cluster.request(cluster.nodes[1], "GET", "/kv/key") == (200, b"value")
    await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)
    assert await cluster.request(cluster.nodes[1], "GET", "/kv/key") == (200, b"value")


async def test_a_terminated_node_leaves_the_ring_at_once_and_exits_with_zero(start_cluster, under_load):
    cluster = await start_cluster(3, "--lease-ttl", NEVER, "--evict-after", NEVER)
    leaver, others = cluster.nodes[2], cluster.nodes[:2]

    async def leave():
        code = await asyncio.to_thread(leaver.terminate)
        await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)
        return code

    code, load = await under_load(cluster, others, leave)
    assert code == 0
    assert load.failed == []


async def test_an_id_whose_process_lives_is_refused_in_one_line(start_cluster):
    cluster = await start_cluster(1)
    command = ["node", "--id", "n1", "--http", "127.0.0.1:0", "--peer", "127.0.0.1:0"]
    result = run_zephyr(*command, *cluster.arguments)
    assert result.returncode == 1
    assert "another live process has the id n1" in result.stderr
    assert await cluster.is_ready(cluster.nodes[0])
    [line] = [line for line in cluster.nodes[0].log.read_text().splitlines() if "name-conflict" in line]
    assert "warning" in line


async def test_a_taken_port_is_one_line_and_nothing_is_registered(start_cluster):
    cluster = await start_cluster(1)
    taken = cluster.nodes[0].http
    command = ["node", "--id", "n9", "--http", taken, "--peer", "127.0.0.1:0"]
    result = run_zephyr(*command, *cluster.arguments)
    assert result.returncode != 0
    assert len(result.stderr.strip().splitlines()) == 1
    assert taken in result.stderr
    view = await cluster.json(cluster.nodes[0], "/debug/views")
    assert [member["id"] for member in view["members"]] == ["n1"]
