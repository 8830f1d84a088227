"""The upgrades from releases 0.1 to 0.9, on real processes under load."""

import asyncio
import base64
import contextlib
import subprocess

import pytest

from tests.support.network_faults import never_a_network_fault, until_warnings
from tests.support.processes.forks import run_zephyr
from tests.support.processes.full_nodes import FullNodes
from tests.support.processes.settled_ring import settled_ring
from tests.support.processes.upgrading import NEW, AtomicDatabases, RedisData, Upgrade, old_program
from tests.support.processes.upgrading_collections import Collections, HeavyCommands, NearCaches, Subscribers
from tests.support.real_etcd import require_etcd
from tests.support.waiting import WAIT_MAX_S, until
from tools import releases
from zephyr import __version__
from zephyr.chaos.drivers.namespaces import Network, ReachableEtcd
from zephyr.chaos.drivers.processes import namespaced
from zephyr.config import Settings
from zephyr.local.cluster import LocalCluster
from zephyr.protocol import features
from zephyr.protocol.model import CLUSTER_VERSION_MAX

FENCED = {1: "run the same release"} | dict.fromkeys(range(2, CLUSTER_VERSION_MAX), "upgrade this node")


async def identities(cluster):
    pages = [await cluster.json(node, "/cluster/upgrade") for node in cluster.nodes if node.process]
    return {(page["cluster_version"], page["cluster_id"]) for page in pages}


async def start_fenced(cluster, node, version):
    """Start an earlier release, which must exit and leave the ring as it was."""
    before = await settled_ring(cluster)
    node.program = old_program(version)
    cluster.start(node)
    try:
        await until(lambda: node.ended, f"the old {node.id} exits")
        assert node.process.returncode != 0
    finally:
        node.kill()
    assert FENCED[version] in node.log.read_text()
    assert await settled_ring(cluster) == before


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("version", "etcd", "is_locked"),
    [
        pytest.param(2, True, True, id="0.2-etcd-keyring", marks=pytest.mark.nightly),
        pytest.param(1, False, False, id="0.1-no-etcd", marks=pytest.mark.nightly),
        pytest.param(2, False, False, id="0.2-no-etcd", marks=pytest.mark.nightly),
        pytest.param(1, True, False, id="0.1-etcd", marks=pytest.mark.nightly),
    ],
)
async def test_no_key_is_lost_or_revived_by_upgrade_rollback_kills_and_finish(
    start_cluster, new_node, figure, tmp_path, *, version, etcd, is_locked
):
    old, keyring = old_program(version), tmp_path / "keyring"
    keyring.write_bytes(base64.b64encode(bytes(range(32))))
    keyring.chmod(0o600)
    flags = ["--gossip-keyring", str(keyring)] if is_locked else []
    cluster = await start_cluster(3, "--evict-after", "1s", *flags, etcd=etcd, program=old, redis=version > 1)
    first, second, third = cluster.nodes
    async with Upgrade(cluster) as upgrade:
        await upgrade.roll(NEW, first)
        if version == 1:  # All three releases at once.
            await upgrade.roll(old_program(2), second)
        else:
            commands = ["SADD set a", "HSET hash a 1", "COPY hash copy", "RENAME copy moved", "HGET moved a"]
            refusal, *replies = await RedisData.ask(first, 3, *commands)
            assert refusal == "-ERR unavailable: SADD needs cluster version 3: run zephyr upgrade finish"
            assert replies == [1, 1, "+OK", b"1"]
        refused = await upgrade.command("finish")
        assert refused.returncode != 0
        assert f"{second.id} knows only version 2" in refused.stderr
        assert f"{third.id} knows only version {version}" in refused.stderr
        await upgrade.data.flush(first, "kept-47")
        await upgrade.data.flush(third, "kept-48")
        await upgrade.roll(NEW, second, third)
        status = await upgrade.status()
        assert (status["cluster_version"], status["state"]) == (version, "ready")
        [(_, former_id)] = await identities(cluster)

        # In each direction, one node is killed instead of stopped. The survivors are an old node and a new one.
        for program in (old, NEW):
            await upgrade.roll(program, first)
            await upgrade.kill(second)
            await upgrade.start(second, program)
            await upgrade.roll(program, third)

        await upgrade.finish()
        [(finished, cluster_id)] = await identities(cluster)
        assert finished == CLUSTER_VERSION_MAX
        assert version == 1 or await RedisData.ask(second, 3, "SADD set a") == [1]
        assert cluster_id == former_id if version > 1 else cluster_id
        await upgrade.data.flush(second, "kept-49")

        # Too late for the earlier releases: first as a rollback, then as an additional node.
        await upgrade.stop(third)
        await cluster.wait_rings([first.id, second.id], WAIT_MAX_S)
        await start_fenced(cluster, third, version)
        await upgrade.start(third, NEW)
        await start_fenced(cluster, new_node(3), 3 - version)
        await upgrade.wait_healthy()
        assert await identities(cluster) == {(CLUSTER_VERSION_MAX, cluster_id)}
    traffic = upgrade.traffic
    figure("requests served", traffic.done, f"and {len(traffic.failed)} failed")
    assert len(traffic.failed) < traffic.done / 20, traffic.failed[:10]


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("etcd", [True, False], ids=["etcd", "no-etcd"])
async def test_a_kill_and_a_pause_in_the_upgrade_from_release_0_9_lose_no_key(start_cluster, etcd):
    cluster = await start_cluster(3, "--evict-after", "1s", etcd=etcd, program=old_program(9), redis=True)
    first, second, third = cluster.nodes
    async with Upgrade(cluster, keys=1000) as upgrade:
        await upgrade.roll(NEW, first)
        await upgrade.kill(second)
        await upgrade.start(second, NEW)
        for node in (first, third):  # One of each release.
            await upgrade.pause(node)
        await upgrade.roll(NEW, third)
        await upgrade.finish()
        await upgrade.pause(second)
        assert (await cluster.json(first, "/cluster/health"))["data_loss"]["reports"] == []


async def ask_across_releases(old_node, new_node, *words):
    """Run a command of each release against a node of the other. Return the exit codes, and the two outputs."""
    old_command = [*old_node.program, *words, "--url", f"http://{new_node.http}"]
    runs = await asyncio.gather(
        asyncio.to_thread(subprocess.run, old_command, capture_output=True, text=True, check=False),
        asyncio.to_thread(run_zephyr, *words, "--url", f"http://{old_node.http}"),
    )
    texts = [done.stdout + done.stderr for done in runs]
    assert not any("Traceback" in text for text in texts), texts
    return {done.returncode for done in runs}, texts


async def is_healthy_across_releases(old_node, new_node):
    return (await ask_across_releases(old_node, new_node, "health", "--cluster"))[0] == {0}


def check_logs(cluster, loads_min):
    for node in cluster.nodes:
        assert node.log.read_text().count("state-loaded ") >= loads_min
        assert "state-loaded-in-part" not in node.log.read_text()
        assert "Traceback" not in node.log.read_text()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("etcd", [True, pytest.param(False, marks=pytest.mark.nightly)], ids=["etcd", "no-etcd"])
@pytest.mark.parametrize(
    "version", [9, *(pytest.param(old, marks=pytest.mark.nightly) for old in (8, 7, 6, 5, 4))], ids="0.{}".format
)
async def test_a_recent_release_upgrades_and_rolls_back_until_finish(start_cluster, tmp_path, version, etcd):
    old, old_release = old_program(version), f"0.{version}.0"
    has_new_version = version < CLUSTER_VERSION_MAX
    flags = ["--state-dir", str(tmp_path / "state"), "--request-timeout", "30s", "--evict-after", "1h"]
    cluster = await start_cluster(3, *flags, etcd=etcd, program=old, redis=True)
    first, second, third = cluster.nodes
    heavy, stack = HeavyCommands(cluster), contextlib.AsyncExitStack()
    near_caches = NearCaches(cluster, has_long_keys=version >= features.LONG_KEYS)
    atomic = AtomicDatabases(cluster, are_available=version >= features.ATOMIC_DATABASES)
    parts = [Collections(), Subscribers(cluster.nodes, stack), heavy, atomic]
    parts += [near_caches] * (version >= features.TRACKING)

    async def running():
        return [(await cluster.json(node, "/info"))["version"] for node in cluster.nodes]

    async with stack, Upgrade(cluster, keys=500, parts=parts) as upgrade:
        [(_, cluster_id)] = await identities(cluster)
        await upgrade.roll(NEW, first)
        assert await running() == [__version__, old_release, old_release]
        async with never_a_network_fault(cluster, first):
            await until(lambda: is_healthy_across_releases(second, first))
        for node, owner in [(first, second), (second, first)]:
            await heavy.run(node, owner)
            await upgrade.wait_healthy()
        await upgrade.roll(NEW, second, third)
        assert await running() == [__version__] * 3
        assert (await upgrade.status())["state"] == ("ready" if has_new_version else "finished")

        await upgrade.roll(old, first)
        assert await running() == [old_release, __version__, __version__]
        for program, release in ((old, old_release), (NEW, __version__)):
            assert "warning" not in await upgrade.restart_all(program)
            assert await running() == [release] * 3
        assert await identities(cluster) == {(version, cluster_id)}

        near_caches.has_long_keys = atomic.are_available = True  # From the check that follows the finish on.
        await upgrade.finish()
        assert await identities(cluster) == {(CLUSTER_VERSION_MAX, cluster_id)}
        if has_new_version:
            await upgrade.stop(third)
            third.program = old
            cluster.start(third)
            await until(lambda: third.ended, "the old release exits")
            assert (third.process.returncode != 0, FENCED[version] in third.log.read_text()) == (True, True)
            third.kill()
            await upgrade.start(third, NEW)
    assert heavy.refusals == []
    assert len(upgrade.traffic.failed) < upgrade.traffic.done / 20, upgrade.traffic.failed[:10]
    check_logs(cluster, 3)


@pytest.mark.nightly
@pytest.mark.timeout(600)
async def test_release_0_8_meets_no_atomic_database_and_groups_survive_a_full_stop_afterwards(start_cluster, tmp_path):
    old, folder = old_program(8), tmp_path / "state"
    cluster = await start_cluster(3, "--state-dir", str(folder), "--evict-after", "1h", program=old, redis=True)
    first, second, third = cluster.nodes
    atomic = AtomicDatabases(cluster)

    def is_saved():
        files = [path for path in folder.rglob("*") if path.is_file()]
        assert any(b"to-copy" in path.read_bytes() for path in files)
        return any(b"in-a-group" in path.read_bytes() for path in files)

    await cluster.wait_healthy()
    await RedisData.ask(second, 15, "SET flushed 1")
    assert await asyncio.to_thread(first.terminate) == 0
    first.program = NEW
    cluster.start(first)
    await cluster.wait_healthy()
    assert await RedisData.ask(first, 0, "FLUSHALL") == ["+OK"]  # Its mark stays in the ring record, and in the files.
    async with Upgrade(cluster, keys=100, parts=[atomic]) as upgrade:
        assert await RedisData.ask(third, 15, "EXISTS flushed") == [0]
        await upgrade.check(first)
        await upgrade.stop(first)
        assert not is_saved()
        await upgrade.start(first, old)
        await upgrade.restart_all(NEW)
        atomic.are_available = True
        await upgrade.finish()
        await upgrade.stop(first)
        assert is_saved()
        await upgrade.start(first, NEW)
        await upgrade.restart_all(NEW)
    check_logs(cluster, 2)


@pytest.mark.nightly
@pytest.mark.timeout(600)
async def test_a_cluster_mixed_with_the_last_release_serves_without_etcd_and_changes_its_ring(start_cluster):
    await serve_without_etcd_and_change_the_ring(start_cluster, releases.program(releases.PREVIOUS))


@pytest.mark.nightly
@pytest.mark.timeout(600)
async def test_a_cluster_mixed_with_release_0_8_serves_without_etcd_and_changes_its_ring(start_cluster):
    await serve_without_etcd_and_change_the_ring(start_cluster, old_program(8))


@pytest.mark.nightly
@pytest.mark.timeout(600)
async def test_a_cluster_mixed_with_release_0_7_serves_without_etcd_and_changes_its_ring(start_cluster):
    await serve_without_etcd_and_change_the_ring(start_cluster, old_program(7))


@pytest.mark.nightly
@pytest.mark.timeout(600)
async def test_a_cluster_mixed_with_release_0_6_serves_without_etcd_and_changes_its_ring(start_cluster):
    await serve_without_etcd_and_change_the_ring(start_cluster, old_program(6))


async def serve_without_etcd_and_change_the_ring(start_cluster, old):
    cluster = await start_cluster(5, program=old)
    first, second, third, *_ = cluster.nodes
    async with Upgrade(cluster, keys=500) as upgrade:
        await upgrade.roll(NEW, first, third)
        await until_warnings(cluster, first)
        for command in ("members", "views", "events", "top"):
            codes, texts = await ask_across_releases(second, first, command)
            assert (codes, ["n5" in text for text in texts]) == ({0}, [True, True]), texts
        failed_before = len(upgrade.traffic.failed)
        await cluster.etcd.kill()
        await asyncio.sleep(1.5 * Settings().lease_ttl)  # Only the members confirm the ring by now.
        for node in cluster.nodes:
            assert (await cluster.json(node, "/debug/views"))["authority"] == "gossip"
            await upgrade.check(node)
        assert upgrade.traffic.failed[failed_before:] == []
        await until_warnings(cluster, first, ("etcd-unavailable", []))
        codes, texts = await ask_across_releases(second, first, "health", "--cluster")
        assert (codes, ["cannot reach etcd" in text for text in texts]) == ({1}, [True, True]), texts
        await cluster.etcd.start()
        await upgrade.wait_healthy()
        for node, program in ((first, NEW), (second, old)):  # Each release is the first to propose once.
            async with never_a_network_fault(cluster, third):
                await upgrade.kill(node)
                findings = (await cluster.json(third, "/cluster/health"))["findings"]
                assert ("node-exited", [node.id]) in [(item["code"], item["nodes"]) for item in findings], findings
                await upgrade.start(node, program)


@pytest.mark.nightly
@pytest.mark.networks
async def test_one_upgraded_node_on_each_side_names_a_partition(tmp_path):
    await name_a_partition(tmp_path, releases.program(releases.PREVIOUS))


@pytest.mark.nightly
@pytest.mark.networks
async def test_one_upgraded_node_on_each_side_names_a_partition_among_nodes_of_release_0_8(tmp_path):
    await name_a_partition(tmp_path, old_program(8))


@pytest.mark.nightly
@pytest.mark.networks
async def test_one_upgraded_node_on_each_side_names_a_partition_among_nodes_of_release_0_7(tmp_path):
    await name_a_partition(tmp_path, old_program(7))


@pytest.mark.nightly
@pytest.mark.networks
async def test_one_upgraded_node_on_each_side_names_a_partition_among_nodes_of_release_0_6(tmp_path):
    await name_a_partition(tmp_path, old_program(6))


async def name_a_partition(tmp_path, old):
    require_etcd()
    with Network(5) as network:
        nodes = [namespaced(network, number, tmp_path) for number in range(5)]
        for number in (1, 2, 3):
            nodes[number].program = (*network.launcher(number), *old)
        async with LocalCluster(nodes[1:4], etcd=ReachableEtcd(network)) as cluster:  # The founders choose the version.
            for node in (nodes[0], nodes[4]):
                cluster.nodes.append(node)
                cluster.start(node)
            await cluster.wait_formed()
            await cluster.wait_healthy()
            network.part([0, 1, 2], [3, 4])
            await until_warnings(cluster, nodes[0], ("partition", ["n4", "n5"]))
            await until_warnings(cluster, nodes[4], ("cut-off", ["n4", "n5"]))
            network.heal()
            for node in (nodes[0], nodes[4]):
                await until_warnings(cluster, node)


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("is_long", [False, True], ids=["etcd", "no-etcd-long"])
async def test_release_0_3_upgrades_and_rolls_back_with_all_types_state_files_and_subscribers(
    start_cluster, figure, tmp_path, is_long
):
    old = old_program(3)
    flags = ["--state-dir", str(tmp_path / "state"), "--request-timeout", "30s", "--evict-after", "1h"]
    cluster = await start_cluster(3, *flags, etcd=not is_long, program=old, redis=True)
    first, second, third = cluster.nodes
    heavy, stack = HeavyCommands(cluster), contextlib.AsyncExitStack()
    parts = [Collections(), Subscribers(cluster.nodes, stack), heavy]
    async with stack, Upgrade(cluster, keys=500, parts=parts) as upgrade:
        await upgrade.roll(NEW, first)
        for node, owner in [(first, second), (second, first), *[(first, first), (second, third)] * is_long]:
            await heavy.run(node, owner)
            await upgrade.wait_healthy()
        assert f"{third.id} knows only version 3" in (await upgrade.command("finish")).stderr
        await upgrade.roll(NEW, second, third)
        status = await upgrade.status()
        assert (status["cluster_version"], status["state"]) == (3, "ready")
        [(_, cluster_id)] = await identities(cluster)
        await heavy.fill_with_long_members(first, "long", 10_000)
        assert not await heavy.prune(first, "long", 10_000)
        assert "needs cluster version 4" in heavy.refusals[-1]

        await upgrade.roll(old, first)
        if is_long:  # Without etcd, that release drops a file that takes more than 2 s to load.
            await upgrade.roll(old, second, third)
        else:
            printed = await upgrade.restart_all(old)
            assert f"{first.id} may lack disk space: its release cannot reserve disk space" in printed
        assert "reserves no disk space" in await upgrade.restart_all(NEW)
        for program in (old, NEW) * is_long:
            await upgrade.roll(program)
        await upgrade.finish()
        assert await identities(cluster) == {(CLUSTER_VERSION_MAX, cluster_id)}
        assert await heavy.prune(second, "long", 10_000)
        if is_long:
            refusals = [*heavy.refusals]
            await heavy.run(first, second)
            assert heavy.refusals == refusals
            await upgrade.stop(third)
            third.program = old
            cluster.start(third)
            await until(lambda: third.ended, "the old release exits")
            assert (third.process.returncode != 0, FENCED[3] in third.log.read_text()) == (True, True)
            third.kill()
            await upgrade.start(third, NEW)
    figure("commands refused", len(heavy.refusals), "; ".join(heavy.refusals))
    assert len(upgrade.traffic.failed) < upgrade.traffic.done / 20, upgrade.traffic.failed[:10]
    check_logs(cluster, 5 if is_long else 3)


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("version", [1, 2])
async def test_a_full_cluster_keeps_the_keys_in_use_through_the_upgrade(start_cluster, version):
    cluster = await start_cluster(3, "--memory", "16MiB", program=old_program(version))
    cache = FullNodes(cluster.session, [f"http://{node.http}" for node in cluster.nodes])
    await cache.write_unread()
    async with Upgrade(cluster, keys=1000, value_bytes=2000) as upgrade:
        await upgrade.roll(NEW)
        for info in await cache.infos():
            assert info["bytes"] > 0.97 * info["bytes_max"], "fetches fill the whole memory"
        await upgrade.finish()
        await upgrade.roll(NEW, cluster.nodes[0])
