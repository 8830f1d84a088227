"""The upgrade from the previous release, on real processes under load."""

import pytest
from full_nodes import FullNodes
from upgrading import NEW, Upgrade, old_program
from waiting import WAIT_MAX_S, until

pytestmark = pytest.mark.thorough


async def identities(cluster):
    pages = [await cluster.json(node, "/cluster/upgrade") for node in cluster.nodes if node.process]
    return {(page["cluster_version"], page["cluster_id"]) for page in pages}


async def start_fenced(cluster, node):
    """Start the previous release, which must exit and leave the ring as it was."""
    before = (await cluster.json(cluster.nodes[0], "/cluster/health"))["ring"]
    node.program = old_program()
    cluster.start(node)
    try:
        await until(lambda: node.ended, f"the old {node.id} exits")
        assert node.process.returncode != 0
    finally:
        node.kill()
    assert "run the same release" in node.log.read_text()
    assert (await cluster.json(cluster.nodes[0], "/cluster/health"))["ring"] == before


@pytest.mark.timeout(600)
@pytest.mark.parametrize("etcd", [True, False], ids=["etcd", "no-etcd"])
async def test_no_key_is_lost_or_revived_by_upgrade_rollback_kills_and_finish(start_cluster, new_node, figure, etcd):
    old = old_program()
    cluster = await start_cluster(3, "--evict-after", "1s", etcd=etcd, program=old)
    first, second, third = cluster.nodes
    async with Upgrade(cluster) as upgrade:
        await upgrade.roll(NEW, first)
        refused = await upgrade.command("finish")
        assert refused.returncode != 0
        assert third.id in refused.stdout + refused.stderr
        await upgrade.roll(NEW, second, third)
        status = await upgrade.status()
        assert (status["cluster_version"], status["state"]) == (1, "ready")

        # In each direction, one node is killed instead of stopped. The survivors are an old node and a new one.
        for program in (old, NEW):
            await upgrade.roll(program, first)
            await upgrade.kill(second)
            await upgrade.start(second, program)
            await upgrade.roll(program, third)

        await upgrade.finish()
        [(version, cluster_id)] = await identities(cluster)
        assert version == 3
        assert cluster_id

        # Too late for the previous release: first as a rollback, then as an additional node.
        await upgrade.stop(third)
        await cluster.wait_rings([first.id, second.id], WAIT_MAX_S)
        await start_fenced(cluster, third)
        await upgrade.start(third, NEW)
        await start_fenced(cluster, new_node(3))
        await upgrade.wait_healthy()
        assert await identities(cluster) == {(3, cluster_id)}
    traffic = upgrade.traffic
    figure("requests served", traffic.done, f"and {len(traffic.failed)} failed")
    assert len(traffic.failed) < traffic.done / 20, traffic.failed[:10]


@pytest.mark.timeout(600)
async def test_a_full_cluster_keeps_the_keys_in_use_through_the_upgrade(start_cluster):
    cluster = await start_cluster(3, "--memory", "16MiB", program=old_program())
    cache = FullNodes(cluster.session, [f"http://{node.http}" for node in cluster.nodes])
    await cache.write_unread()
    async with Upgrade(cluster, keys=1000, value_bytes=2000) as upgrade:
        await upgrade.roll(NEW)
        for info in await cache.infos():
            assert info["bytes"] > 0.97 * info["bytes_max"], "fetches fill the whole memory"
        await upgrade.finish()
        await upgrade.roll(NEW, cluster.nodes[0])
