"""Each alert fires in a real Prometheus, health names its cause, and both end when the cause is removed.

The rules keep their expressions. Their delays are gone, and their windows are short.
"""

import asyncio
import contextlib
import itertools
import os
import re
import resource
import signal
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme

from tests.support.processes.real_prometheus import FOLDER, UNIT_S
from tests.support.real_etcd import filled, small_etcd
from tests.support.waiting import NEVER, WAIT_MAX_S, until
from tools import releases
from zephyr.chaos.values import incompressible
from zephyr.config import parse_address
from zephyr.local.etcd import free_port

pytestmark = pytest.mark.timeout(600)

WINDOW_MIN_S, WINDOW_MAX_S, SPEED = 5, 60, 40
RULES = (FOLDER / "rules.yml").read_text()
RAISED_ELSEWHERE = {
    "ClockSkew": "no fault of processes changes a clock",
    "DataLost": "it lasts for a day; test_data_loss_reports.py checks its metric",
    "MemoryLimitNear": "it needs a container; tests/telemetry/test_metrics.py changes the limit",
    "Outvoted": "it needs unseen deaths; tests/simulation/diagnosis/test_outvoted.py checks its metric",
    "Partition": "it needs a network; tests/simulation/diagnosis/test_diagnosis.py checks its metric",
}


class Alerts:
    """The alerts of one cluster."""

    def __init__(self, watcher, cluster):
        self.watcher, self.cluster = watcher, cluster

    async def firing(self, name):
        return await self.watcher.series(f'ALERTS{{alertname="Zephyr{name}",alertstate="firing"}}', is_instant=True)

    async def health(self):
        page = await self.cluster.json(self.cluster.nodes[0], "/cluster/health")
        return "\n".join(page["problems"] + page["notices"])

    async def fires(self, name, words=""):
        async def is_named():
            return words in await self.health()

        await until(lambda: self.firing(name), f"{name} fires", timeout_s=2 * WAIT_MAX_S)
        if words:
            await until(is_named, f"health says {words!r}")

    async def ends(self, name, words=""):
        async def has_ended():
            return not await self.firing(name) and not (words and words in await self.health())

        await self.all_are_scraped()
        await until(has_ended, f"{name} ends", timeout_s=WINDOW_MAX_S + WAIT_MAX_S)

    async def all_are_scraped(self):
        """Wait for new values of all running nodes, because the alerts of a silent node end too."""
        [now] = await self.watcher.series("vector(time())", is_instant=True)

        async def are_new():
            new = await self.watcher.series(f"timestamp(zephyr_ready) > {now['values'][0][1]} + 2", is_instant=True)
            return len(new) == sum(node.process is not None for node in self.cluster.nodes)

        await until(are_new, "all nodes are scraped")


@pytest.fixture
def watched(start_cluster, prometheus):
    """Return a function that starts a cluster under a Prometheus."""

    def window(found):
        return f"[{min(max(int(found[1]) * UNIT_S[found[2]] // SPEED, WINDOW_MIN_S), WINDOW_MAX_S)}s]"

    async def start(count, *arguments, **options):
        rules = re.sub(r"\[(\d+)([mh])\]", window, re.sub(r" +for: \w+\n", "", RULES))
        (prometheus.folder / "rules.yml").write_text(rules)
        cluster = await start_cluster(count, *arguments, **options)
        prometheus.watch(cluster)
        prometheus.start()
        await prometheus.wait_for_nodes()
        return cluster, Alerts(prometheus, cluster)

    return start


@contextlib.asynccontextmanager
async def repeated(work):
    """Call `work` with 0, 1, 2 and so on while the block runs."""

    async def repeat():
        for number in itertools.count():
            await work(number)
            await asyncio.sleep(0.01)

    async with asyncio.TaskGroup() as group:
        task = group.create_task(repeat())
        yield
        task.cancel()


@contextlib.contextmanager
def paused(*nodes):
    for node in nodes:
        node.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            node.signal(signal.SIGCONT)


def test_each_alert_is_raised_and_ended_here_or_has_a_reason_why_not():
    source = Path(__file__).read_text()
    raised, ended = (set(re.findall(rf'alerts\.{verb}\("(\w+)"', source)) for verb in ("fires", "ends"))
    assert raised == ended == set(re.findall(r"alert: Zephyr(\w+)", RULES)) - RAISED_ELSEWHERE.keys()


@pytest.mark.nightly
async def test_after_the_repair_of_a_full_etcd_no_node_calls_it_read_only(start_cluster):
    async with small_etcd() as etcd:
        cluster = await start_cluster(3, "--lease-ttl", "2s", "--evict-after", "0s", etcd=etcd)
        *living, victim = cluster.nodes

        async def writable():
            pages = [(await cluster.request(node, "GET", "/metrics"))[1] for node in living]
            return [b"\nzephyr_etcd_writable 1" in page for page in pages]

        async def is_refused_and_named():
            problems = (await cluster.json(living[0], "/cluster/health"))["problems"]
            return not any(await writable()) and any("out of space" in problem for problem in problems)

        async def is_well():
            return all(await writable()) and (await cluster.json(living[0], "/cluster/health"))["healthy"]

        async def is_removed():
            return victim.id not in (await cluster.json(living[0], "/debug/views"))["ring"]["owners"]

        with contextlib.ExitStack() as pause:
            async with filled(etcd):
                victim.kill()
                await until(is_refused_and_named)
                pause.enter_context(paused(living[1]))  # So the other node makes the change that both have tried.
            await until(is_removed)
        await until(is_well)


@pytest.mark.nightly
async def test_the_alerts_about_etcd_and_members_end(watched):
    async with small_etcd() as etcd:
        cluster, alerts = await watched(3, "--lease-ttl", "3s", "--evict-after", "1s", etcd=etcd)
        victim = cluster.nodes[2]
        await etcd.kill()
        await alerts.fires("EtcdAway", "cannot reach etcd")
        await etcd.start()
        await alerts.ends("EtcdAway", "etcd")

        async with filled(etcd):
            victim.kill()
            await alerts.fires("EtcdReadOnly", "out of space")
            await alerts.fires("ViewsDisagree", "n3: ")
        await alerts.ends("EtcdReadOnly", "out of space")
        await alerts.ends("ViewsDisagree", "n3: ")

        await alerts.fires("TooFewNodes", "fewer members")
        cluster.start(victim)
        await alerts.ends("TooFewNodes", "fewer members")

        with paused(*cluster.nodes):
            await alerts.fires("NobodyAnswers")
        await alerts.ends("NobodyAnswers")


@pytest.mark.nightly
async def test_the_alert_about_an_unfinished_upgrade_ends(watched):
    cluster, alerts = await watched(1, program=releases.program(releases.PREVIOUS))
    [node] = cluster.nodes
    await alerts.ends("UpgradeUnfinished")
    await asyncio.to_thread(node.terminate)
    node.program = releases.source_program()
    cluster.start(node)
    await cluster.wait_formed()
    await alerts.fires("UpgradeUnfinished", "zephyr upgrade finish")
    assert (await cluster.request(node, "POST", "/cluster/upgrade"))[0] == 202
    await alerts.ends("UpgradeUnfinished", "zephyr upgrade finish")


@pytest.mark.nightly
async def test_the_alerts_about_a_node_that_is_behind_end(watched, new_node):
    cluster, alerts = await watched(2, "--lease-ttl", NEVER, "--evict-after", NEVER)
    first, second = cluster.nodes
    await cluster.request(first, "PUT", "/kv/key?w=all", b"value")
    with paused(second):
        first.kill()
        cluster.start(first)
        await alerts.fires("CopiesMissing", "slots to copy")
    await alerts.ends("CopiesMissing", "slots to copy")

    closed = f"127.0.0.1:{free_port()}"
    cluster.nodes.append(added := new_node(2))
    added.start(*cluster.arguments, "--etcd", closed)
    alerts.watcher.watch(cluster)
    await alerts.fires("RingsDiffer")
    await cluster.etcd.kill()
    cluster.etcd._arguments = ("--listen-client-urls", f"http://{cluster.etcd.endpoint},http://{closed}")
    await cluster.etcd.start()
    await alerts.ends("RingsDiffer")


@pytest.mark.nightly
async def test_the_alerts_about_requests_end(watched):
    flags = "--lease-ttl", NEVER, "--evict-after", NEVER, "--request-timeout", "150ms"
    cluster, alerts = await watched(2, *flags, "--memory", "4MiB", "--value-max", "64KiB")
    first, second = cluster.nodes

    async with repeated(lambda _number: cluster.request(first, "GET", "/kv/key?r=nonsense")):
        await alerts.fires("RequestsRefused", "refused or failed")
    await alerts.ends("RequestsRefused", "refused or failed")

    async def overfill(number):
        await cluster.request(first, "PUT", f"/kv/{number}", incompressible(60_000))
        await cluster.request(first, "GET", f"/kv/{number - 1000}")

    async with repeated(overfill):
        await alerts.fires("MemoryFarTooSmall", "evicted before they are read")
    await alerts.ends("MemoryFarTooSmall", "evicted before they are read")

    async def write_while_paused(_number):
        with paused(second):
            await asyncio.gather(*(cluster.request(first, "PUT", f"/kv/{key}?w=all", b"v") for key in range(20)))
        await asyncio.sleep(0.1)

    async with repeated(write_while_paused):
        await alerts.fires("Errors", "refused or failed")
        await alerts.fires("Slow", "took over 100 ms")
    await alerts.ends("Errors")
    await alerts.ends("Slow", "took over 100 ms")


@pytest.mark.nightly
async def test_the_alerts_about_a_troubled_node_end(watched, tmp_path):
    flags = "--lease-ttl", NEVER, "--evict-after", NEVER, "--gossip-profile", "local"
    cluster, alerts = await watched(3, *flags, "--state-dir", str(tmp_path / "state"))
    first, second, victim = cluster.nodes

    async def is_suspected():
        members = (await cluster.json(first, "/debug/views"))["members"]
        return any(row["id"] == victim.id and row["gossip"]["state"] != "alive" for row in members)

    async def is_trusted():
        return not await is_suspected()

    async def is_scraped():
        return await alerts.watcher.series(f'up{{instance="{victim.http}"}} == 1', is_instant=True)

    async def starve(_number):
        with paused(victim):
            await until(is_suspected)
        await until(is_trusted)
        await until(is_scraped)  # Only the victim counts its refutations.

    async with repeated(starve):
        await alerts.fires("MemberFlaps", "saw n3 suspected")
    await alerts.fires("LoopLags", "event loop")
    await alerts.ends("LoopLags", "event loop")
    await alerts.ends("MemberFlaps")

    await asyncio.to_thread(victim.terminate)
    await alerts.fires("MemberAway", "n3: ")
    cluster.start(victim)
    await alerts.ends("MemberAway", "n3: ")

    for _ in range(4):  # The victim's pauses have already counted as restarts.
        second.kill()
        cluster.start(second)
        await alerts.all_are_scraped()
    await alerts.fires("NodeRestarts", "saw n2 restart")
    await alerts.ends("NodeRestarts")


@pytest.mark.nightly
async def test_the_alerts_about_files_and_limits_end(watched, tmp_path):
    folder, keyring, pem = tmp_path / "state", tmp_path / "keyring", tmp_path / "etcd.pem"

    def issue(days):
        issued = trustme.CA().issue_cert("n1", not_after=datetime.now(UTC) + timedelta(days))
        issued.private_key_and_cert_chain_pem.write_to_path(pem)

    folder.write_text("no folder")
    keyring.write_text(key := "A" * 43 + "=\n")
    flags = "--state-dir", str(folder), "--gossip-keyring", str(keyring), "--connections-max", "100"
    cluster, alerts = await watched(1, *flags, etcd=False)
    [node] = cluster.nodes

    keyring.write_text("no key")
    await alerts.fires("SecretFileUnusable", "previous keyring")
    keyring.write_text(key)
    await alerts.ends("SecretFileUnusable", "previous keyring")

    with contextlib.ExitStack() as stack:

        async def crowd(_number):
            if not await alerts.firing("BoundNear") and len(held) < 92:
                held.append(stack.enter_context(socket.create_connection(parse_address(node.http))))
                held[-1].sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")

        held = []
        async with repeated(crowd):
            await alerts.fires("BoundNear", "limit for connections")
        limits = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
        count = len(os.listdir(f"/proc/{node.process.pid}/fd"))  # noqa: PTH208
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (count + 6, limits[1]))
        await alerts.fires("DescriptorsNear", "file descriptors")
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, limits)
        await alerts.ends("DescriptorsNear", "file descriptors")
    await alerts.ends("BoundNear", "limit for connections")

    await alerts.fires("StateFolderUnusable", "--state-dir is unusable")
    folder.unlink()
    await asyncio.to_thread(node.terminate)  # Only a node that has started with its folder saves.
    issue(days=1)
    node.start(
        *cluster.arguments, "--etcd", f"127.0.0.1:{free_port()}", "--etcd-cert", str(pem), "--etcd-key", str(pem)
    )
    await alerts.ends("StateFolderUnusable", "--state-dir is unusable")

    await alerts.fires("CertificateExpires", "--etcd-cert is valid only until")
    issue(days=30)
    await alerts.ends("CertificateExpires", "--etcd-cert is valid only until")


@pytest.mark.nightly
async def test_the_alert_about_kept_databases_ends(watched):
    cluster, alerts = await watched(1, "--keep-databases", "2", "--memory", "16MiB", "--value-max", "1MiB", etcd=False)
    [node] = cluster.nodes
    for number in range(160):
        await cluster.request(node, "PUT", f"/kv/{number}?database=2", incompressible(60_000))
    await alerts.fires("KeptDatabasesLarge", "kept databases")
    for number in range(160):
        await cluster.request(node, "DELETE", f"/kv/{number}?database=2")
    await alerts.ends("KeptDatabasesLarge", "kept databases")
