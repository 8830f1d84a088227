"""The procedures of docs/operations.md get no false advice from `/debug`, and end green."""

import asyncio
import contextlib
import signal

import pytest

from tests.support.processes.advice import ANY, Advice
from tests.support.processes.forks import run_zephyr
from tests.support.processes.upgrading import NEW, old_program
from tests.support.real_etcd import etcdctl
from tests.support.waiting import until
from zephyr.local.etcd import EmbeddedEtcd
from zephyr.protocol.model import CLUSTER_VERSION_MAX

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]
with_and_without_etcd = pytest.mark.parametrize("etcd", [True, False], ids=["etcd", "gossip"])

STOPPED = ("node-restarting", "node-stopped", "members-awaited")
"""Each of these advises to start the nodes that it names."""
READING_S = 3.0
"""How long the operator looks at the page between two steps."""


class Operator(Advice):
    """Takes the steps of the manual."""

    async def zephyr(self, *words):
        done = await asyncio.to_thread(run_zephyr, *words, "--url", self.cluster.running[0].http)
        assert done.returncode == 0, done.stderr

    async def stop(self, *nodes):
        for node in nodes:
            node.signal(signal.SIGTERM)
        await self.exited(*nodes)

    async def exited(self, *nodes):
        await until(lambda: all(node.ended for node in nodes), "the nodes have exited")
        for node in nodes:
            node.process = None
        await asyncio.sleep(READING_S)

    async def restart_in_turn(self, *flags, true=None, program=NEW):
        """Give each node further flags or another release, and wait for its health before the next one's turn."""
        for node in self.cluster.nodes:
            meanwhile = {"node-restarting": node.id, "too-few-nodes": ANY, **(true or {})}
            async with self.step(f"restart {node.id}", meanwhile):
                await self.stop(node)
                node.program = program
                (self.unwatched.discard if program == NEW else self.unwatched.add)(node.id)
                node.start(*node.arguments, *flags)
                await self.cluster.wait_healthy()
                await asyncio.sleep(READING_S)

    async def has_owners(self, *ids):
        async def are_settled():
            health = [await self.cluster.json(node, "/cluster/health") for node in self.cluster.running]
            return all(item["healthy"] and item["ring"]["owners"] == len(ids) for item in health)

        await until(are_settled, f"a healthy ring of {ids}")
        await asyncio.sleep(READING_S)


@pytest.fixture
def operate(start_cluster, tmp_path):
    """Return a function that starts a cluster with some keys, and returns its operator."""

    async def start(count, *, has_state=False, **options):
        cluster = await start_cluster(
            count, *(("--state-dir", str(tmp_path / "state")) if has_state else ()), **options
        )
        for number in range(200):
            assert (await cluster.request(cluster.nodes[0], "PUT", f"/kv/k{number}?timeout=30s", b"v"))[0] < 300
        await cluster.wait_healthy()
        return Operator(cluster)

    return start


@with_and_without_etcd
async def test_adding_draining_evicting_and_removing_a_node(operate, new_node, etcd):
    operator = await operate(3, etcd=etcd)
    cluster, n4 = operator.cluster, new_node(3)
    async with operator.step("add n4"):
        cluster.nodes.append(n4)
        cluster.start(n4)
        await cluster.wait_healthy()
    await operator.ends_green()
    async with operator.step("drain n3", {"node-drained": "n3"}):
        await operator.zephyr("drain", "n3")
        await operator.has_owners("n1", "n2", "n4")
        await operator.zephyr("drain", "n3", "--undo")
        await operator.has_owners("n1", "n2", "n3", "n4")
    await operator.ends_green()
    async with operator.step("evict n3, which is alive"):
        await operator.zephyr("evict", "n3")
        await asyncio.sleep(READING_S)
        await operator.has_owners("n1", "n2", "n3", "n4")
    async with operator.step("remove n4"):
        await operator.stop(n4)
        await operator.has_owners("n1", "n2", "n3")
    await operator.ends_green()


@with_and_without_etcd
async def test_removing_a_node_that_has_a_state_folder(operate, etcd):
    operator = await operate(4, has_state=True, etcd=etcd)
    async with operator.step("drain and stop n4", {"node-drained": "n4"}):
        await operator.zephyr("drain", "n4")
        await operator.has_owners("n1", "n2", "n3")
        await operator.stop(operator.cluster.nodes[3])
        await operator.zephyr("drain", "n4", "--undo")
        await operator.has_owners("n1", "n2", "n3")
    await operator.ends_green()


@with_and_without_etcd
async def test_turning_state_folders_on_and_restarting_each_machine(operate, tmp_path, etcd):
    operator = await operate(3, etcd=etcd)
    await operator.restart_in_turn("--state-dir", str(tmp_path / "state"))
    await operator.ends_green()
    await operator.restart_in_turn()
    await operator.ends_green()
    assert "node-restarting" in operator.shown


@with_and_without_etcd
@pytest.mark.parametrize("how", ["zephyr stop", "zephyr stop --hold", "signals"])
async def test_restarting_all_nodes(operate, etcd, how):
    operator = await operate(3, has_state=True, etcd=etcd)
    cluster = operator.cluster
    async with operator.step(how, {"node-restarting": ANY}):
        if how != "signals":
            await operator.zephyr(*how.split()[1:])
        if how == "zephyr stop --hold":
            await asyncio.sleep(READING_S)
        await (operator.exited if how == "zephyr stop" else operator.stop)(*cluster.nodes)
    for node in cluster.nodes:
        absent = " ".join(other.id for other in cluster.nodes if other.process is None)
        async with operator.step(f"start {node.id}", dict.fromkeys(STOPPED, absent)):
            node.restart()
            await asyncio.sleep(2 * READING_S)
    await operator.ends_green()


@with_and_without_etcd
async def test_evicting_a_node_that_does_not_come_back(operate, etcd):
    operator = await operate(4, has_state=True, etcd=etcd)
    async with operator.step("stop and evict n4", {"node-restarting": "n4"}):
        await operator.stop(operator.cluster.nodes[3])
        await operator.zephyr("evict", "n4")
        await operator.has_owners("n1", "n2", "n3")
    await operator.ends_green()


@pytest.mark.parametrize(
    "flags",
    ["--memory 128MiB", "--weight 2", "--replicas 2", "--virtual-nodes 64", "--value-max 2MiB"],
    ids=lambda flags: flags.split()[0],
)
async def test_changing_a_setting(operate, flags):
    operator = await operate(3, has_state=True)
    await operator.restart_in_turn(*flags.split(), true={"settings-differ": ANY})
    await operator.ends_green()


async def test_replacing_an_etcd_machine(operate):
    old, *staying = members = [EmbeddedEtcd(name=f"e{number}") for number in range(3)]
    new = EmbeddedEtcd(name="e3", arguments=("--initial-cluster-state", "existing"))
    async with contextlib.AsyncExitStack() as stack:
        for member in (*members, new):
            stack.push_async_callback(member.close)
            member.join(*((*staying, new) if member is new else members))
        await asyncio.gather(*(member.start() for member in members))
        operator = await operate(3, etcd=old, endpoints=",".join(member.endpoint for member in members))
        async with operator.step("exchange the members", {"etcd-address-silent": ANY}):
            listed = (await etcdctl(staying[0], "member", "list")).splitlines()
            [old_id] = [line.partition(",")[0] for line in listed if ", e0, " in line]
            await asyncio.sleep(2 * READING_S)  # etcd changes its members only after five seconds of good health.
            await etcdctl(staying[0], "member", "remove", old_id)
            await asyncio.sleep(2 * READING_S)
            await etcdctl(staying[0], "member", "add", "e3", "--peer-urls", new.member.partition("=")[2])
            await new.start()
            await asyncio.sleep(READING_S)
        await operator.ends_green()


@pytest.mark.parametrize("has_state", [False, True], ids=["plain", "state"])
async def test_upgrading_rolling_back_and_finishing(operate, has_state):
    old = old_program(CLUSTER_VERSION_MAX - 1)
    operator = await operate(3, has_state=has_state, program=old)
    operator.unwatched = {node.id for node in operator.cluster.nodes}
    unfinished = {"upgrade-unfinished": ANY}
    for program in (NEW, old, NEW):
        await operator.restart_in_turn(true=unfinished, program=program)
    async with operator.step("finish", unfinished):
        await operator.zephyr("upgrade", "finish")
    await operator.ends_green()
    assert "upgrade-unfinished" in operator.shown
