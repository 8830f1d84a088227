"""Each fault of etcd that can affect a cluster, one at a time: real nodes, real etcd."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import time

import aiohttp
import grpc
import pytest
import trustme
from etcd3.etcdrpc import rpc_pb2, rpc_pb2_grpc

from tests.support.network_faults import never_a_network_fault, until_warnings
from tests.support.real_etcd import etcdctl, revoke_behind_a_full_watch
from tests.support.waiting import NEVER, WAIT_MAX_S, promised, until
from zephyr.local.etcd import EmbeddedEtcd

CLUSTER_PREFIX = f"/zephyrcache/test-{os.getpid()}/"
PREFIX = f"{CLUSTER_PREFIX}members/"
RING = f"{CLUSTER_PREFIX}ring"
LEASE_TTL_S = 3
"""Short, so that leases can end within a test."""
TTL = ("--lease-ttl", f"{LEASE_TTL_S}s")


async def revision_of(etcd: EmbeddedEtcd) -> int:
    return json.loads(await etcdctl(etcd, "get", PREFIX, "--prefix", "-w", "json"))["header"]["revision"]


async def view_of(cluster, number: int = 0):
    return await cluster.json(cluster.nodes[number], "/debug/views")


async def serves(cluster) -> bool:
    """Whether every running node writes and reads."""
    for node in cluster.nodes:
        if node.process is None:
            continue
        if (await cluster.request(node, "PUT", f"/kv/through-{node.id}", node.id.encode()))[0] not in (201, 204):
            return False
        if await cluster.request(node, "GET", f"/kv/through-{node.id}") != (200, node.id.encode()):
            return False
    return True


async def all_connected(cluster) -> bool:
    for number in range(len(cluster.nodes)):
        view = await view_of(cluster, number)
        registered = [member["etcd"]["state"] for member in view["members"]] == ["registered"] * len(cluster.nodes)
        if view["etcd"]["state"] != "connected" or not registered:
            return False
    return True


async def is_registered(etcd: EmbeddedEtcd, node_id: str) -> bool:
    return bool(await etcdctl(etcd, "get", PREFIX + node_id, "--keys-only"))


async def takes_a_change(etcd: EmbeddedEtcd) -> bool:
    """Whether there is a leader: before that, etcd may lose a change, and it does not answer for seconds."""
    try:
        await etcdctl(etcd, "--command-timeout=500ms", "put", "/elsewhere", "x")
    except subprocess.CalledProcessError:
        return False
    return True


async def ring_changes(cluster) -> list[int]:
    """How often each node's ring has changed: equal before and after means that it was held all the while."""
    timelines = [await cluster.json(node, "/debug/timeline") for node in cluster.nodes]
    return [sum(event["kind"] == "ring-changed" for event in timeline["events"]) for timeline in timelines]


async def has_event(cluster, number: int, kind: str) -> bool:
    timeline = await cluster.json(cluster.nodes[number], "/debug/timeline")
    return any(event["kind"] == kind for event in timeline["events"])


@pytest.mark.nightly
async def test_a_stopped_etcd_changes_no_ring_and_is_used_again_when_it_goes_on(start_cluster, figure):
    cluster = await start_cluster(3, "--lease-ttl", "20s")  # Longer than it is stopped.

    async def unreachable() -> bool:
        return (await view_of(cluster))["etcd"]["state"] == "unreachable"

    changes = await ring_changes(cluster)
    await cluster.etcd.pause()
    try:
        figure("silence noticed after SIGSTOP", await until(unreachable, timeout_s=promised(12)))
        assert await serves(cluster)
    finally:
        cluster.etcd.resume()
    figure("all connected after SIGCONT", await until(lambda: all_connected(cluster), timeout_s=promised(5)))
    assert await ring_changes(cluster) == changes


@pytest.mark.nightly
async def test_an_etcd_stopped_for_longer_than_a_lease_changes_no_ring(start_cluster):
    cluster = await start_cluster(3, *TTL)
    changes = await ring_changes(cluster)
    await cluster.etcd.pause()
    await asyncio.sleep(LEASE_TTL_S + 2)  # For every lease to end, so this long must pass.
    cluster.etcd.resume()
    await until(lambda: all_connected(cluster))
    assert await ring_changes(cluster) == changes


@pytest.mark.nightly
async def test_a_compaction_during_the_watch_loses_no_change(start_cluster, figure):
    cluster = await start_cluster(3, *TTL)
    await etcdctl(cluster.etcd, "compaction", str(await revision_of(cluster.etcd)), "--physical")
    cluster.nodes[2].kill()
    took_s = await cluster.wait_rings(["n1", "n2"], promised(LEASE_TTL_S + 3))
    figure(f"killed node out of every ring after a compaction, TTL {LEASE_TTL_S} s", took_s)
    cluster.start(cluster.nodes[2])
    await cluster.wait_ready()
    await cluster.wait_rings(["n1", "n2", "n3"], WAIT_MAX_S)


@pytest.mark.nightly
async def test_a_change_that_was_compacted_away_before_a_slow_watch_had_it_is_not_lost(start_cluster, figure):
    cluster = await start_cluster(3, "--lease-ttl", NEVER, "--evict-after", NEVER)
    slow, other, victim = cluster.nodes
    lease = await lease_of(cluster.etcd, victim.id)
    for node in (slow, other):  # Otherwise the other one would remove the victim.
        node.signal(signal.SIGSTOP)
    try:
        victim.kill()
        revoke_behind_a_full_watch(cluster.etcd, f"{PREFIX}filler".encode(), lease)
    finally:
        for node in (slow, other):
            node.signal(signal.SIGCONT)
    took_s = await cluster.wait_rings(["n1", "n2"], promised(5))
    figure("revoked node out of the ring of one whose watch was compacted", took_s)

    # Either the end of the watch or the check that follows a pause makes the node list again, whichever comes first.
    # tests/etcd/test_client.py shows the end of such a watch without that race.
    async def knows() -> bool:
        timeline = (await cluster.json(slow, "/debug/timeline"))["events"]
        return any((event["kind"], event["member"]) == ("registration-gone", victim.id) for event in timeline)

    await until(knows)
    assert await serves(cluster)


async def lease_of(etcd: EmbeddedEtcd, node_id: str) -> int:
    """Return the lease of a registration; 0 where there is none."""
    answer = json.loads(await etcdctl(etcd, "get", PREFIX + node_id, "-w", "json"))
    return answer["kvs"][0]["lease"] if answer.get("kvs") else 0


async def revoke_lease_of(etcd: EmbeddedEtcd, node_id: str) -> None:
    await etcdctl(etcd, "lease", "revoke", f"{await lease_of(etcd, node_id):x}")


async def test_a_lease_revoked_by_hand_is_replaced_and_the_node_is_back(start_cluster, figure):
    cluster = await start_cluster(3, *TTL)
    lease = await lease_of(cluster.etcd, "n2")
    await revoke_lease_of(cluster.etcd, "n2")

    async def is_back() -> bool:
        return await lease_of(cluster.etcd, "n2") not in (0, lease) and await all_connected(cluster)

    figure(
        f"registered again after its lease was revoked by hand, TTL {LEASE_TTL_S} s",
        await until(is_back, timeout_s=promised(LEASE_TTL_S + 3)),
    )
    await cluster.wait_rings(["n1", "n2", "n3"], WAIT_MAX_S)
    assert await serves(cluster)


@pytest.mark.nightly
async def test_a_registration_deleted_by_hand_is_there_again_at_once(start_cluster, figure):
    cluster = await start_cluster(3)
    await etcdctl(cluster.etcd, "del", PREFIX + "n2")
    took_s = await until(lambda: is_registered(cluster.etcd, "n2"), timeout_s=promised(5))
    figure("registered again after its key was deleted by hand", took_s)
    await cluster.wait_rings(["n1", "n2", "n3"], WAIT_MAX_S)


async def test_garbage_under_the_prefix_is_shown_and_stops_nobody(start_cluster, figure):
    cluster = await start_cluster(2)
    for key, value in (
        (PREFIX + "n9", "nonsense"),
        (PREFIX + "n8", '{"id": "n7"}'),
        (PREFIX + "a b", "{}"),
        (PREFIX + "n6", "x" * 100_000),
        (f"{CLUSTER_PREFIX}evictions/", "?"),
        ("/zephyrcache/other/members/n1", "{}"),
    ):
        await etcdctl(cluster.etcd, "put", key, value)
    figure("garbage on the timeline", await until(lambda: has_event(cluster, 0, "unusable-key"), timeout_s=promised(5)))
    assert await serves(cluster)
    assert (await view_of(cluster))["ring"]["owners"] == ["n1", "n2"]
    node = cluster.nodes[1]
    node.kill()
    cluster.start(node)
    await cluster.wait_ready()
    await cluster.wait_rings(["n1", "n2"], WAIT_MAX_S)


async def test_the_number_of_replicas_changes_once_every_member_wants_it(start_cluster):
    cluster = await start_cluster(2)
    for node, replicas in zip(cluster.nodes, (3, 2), strict=True):
        assert json.loads(await etcdctl(cluster.etcd, "get", RING, "--print-value-only"))["replicas"] == 3
        node.kill()
        node.start(*cluster.arguments, "--replicas", "2")
        await cluster.wait_ready()

        async def has(replicas: int = replicas) -> bool:
            return json.loads(await etcdctl(cluster.etcd, "get", RING, "--print-value-only"))["replicas"] == replicas

        await until(has)


@contextlib.asynccontextmanager
async def out_of_space(etcd: EmbeddedEtcd):
    """Have etcd refuse to write while the block runs, as it does when its quota is used up."""
    async with grpc.aio.insecure_channel(etcd.endpoint) as channel:
        maintenance = rpc_pb2_grpc.MaintenanceStub(channel)
        member = (await maintenance.Status(rpc_pb2.StatusRequest())).header.member_id
        await maintenance.Alarm(rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member, alarm="NOSPACE"))
        yield
        await maintenance.Alarm(rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm="NOSPACE"))


@pytest.mark.nightly
async def test_a_rolling_restart_while_etcd_is_out_of_space_changes_no_ring_and_loses_no_key(start_cluster):
    cluster = await start_cluster(3, *TTL)
    for number in range(100):
        assert (await cluster.request(cluster.nodes[number % 3], "PUT", f"/kv/{number}", b"value"))[0] == 201
    before = json.loads(await etcdctl(cluster.etcd, "get", RING, "--print-value-only"))
    async with out_of_space(cluster.etcd):
        for number, node in enumerate(cluster.nodes):
            if number % 2:
                node.kill()
            else:
                assert await asyncio.to_thread(node.terminate) == 0
            cluster.start(node)
            await cluster.wait_ready()
        assert "out of space" in (await view_of(cluster))["etcd"]["reason"]
        assert set((await cluster.rings()).values()) == {("n1", "n2", "n3")}
        for number in range(100):
            assert await cluster.request(cluster.nodes[number % 3], "GET", f"/kv/{number}") == (200, b"value")
    assert json.loads(await etcdctl(cluster.etcd, "get", RING, "--print-value-only")) == before
    await until(lambda: all_connected(cluster))


@contextlib.asynccontextmanager
async def three_members():
    members = [EmbeddedEtcd(name=f"e{number}") for number in range(3)]
    async with contextlib.AsyncExitStack() as stack:
        for member in members:
            member.join(*members)
            stack.push_async_callback(member.close)
        await asyncio.gather(*(member.start() for member in members))
        yield members


async def status_of(members: list[EmbeddedEtcd]) -> list[dict]:
    return [json.loads(await etcdctl(member, "endpoint", "status", "-w", "json"))[0]["Status"] for member in members]


def leader_in(status: list[dict]) -> int:
    return next(number for number, item in enumerate(status) if item["header"]["member_id"] == item["leader"])


@pytest.mark.nightly
async def test_three_etcd_members_losing_their_leader_and_then_their_quorum(start_cluster, figure):
    async with three_members() as members, contextlib.AsyncExitStack() as stack:
        cluster = await start_cluster(3, etcd=members[0], endpoints=",".join(member.endpoint for member in members))
        leader = leader_in(await status_of(members))
        follower = (leader + 1) % 3
        await stack.enter_async_context(never_a_network_fault(cluster))
        began_s = time.monotonic()
        await members[leader].kill()
        assert await serves(cluster)
        await until(lambda: takes_a_change(members[follower]))
        await etcdctl(members[follower], "del", PREFIX + "n2")
        await until(lambda: is_registered(members[follower], "n2"))
        figure("registration deleted and there again after the death of the leader", time.monotonic() - began_s)
        await cluster.wait_rings(["n1", "n2", "n3"], WAIT_MAX_S)

        changes = await ring_changes(cluster)
        await members[follower].kill()

        async def unreachable() -> bool:
            return (await view_of(cluster))["etcd"]["state"] == "unreachable"

        figure("loss of the quorum noticed", await until(unreachable, timeout_s=promised(10)))
        assert await serves(cluster)
        await members[follower].start()
        figure(
            "all connected after the quorum was back",
            await until(lambda: all_connected(cluster), timeout_s=promised(10)),
        )
        assert await ring_changes(cluster) == changes
        assert await serves(cluster)
        await until_warnings(cluster, cluster.nodes[0])


@pytest.mark.nightly
async def test_a_lease_that_only_elections_extend_does_not_make_a_silent_node_a_partition(start_cluster):
    async with three_members() as members:
        cluster = await start_cluster(3, etcd=members[0], endpoints=",".join(member.endpoint for member in members))
        first, second, silent = cluster.nodes
        async with never_a_network_fault(cluster, first, second):
            for election in range(10):  # They last for three leases.
                status = await status_of(members)
                leader = leader_in(status)
                await etcdctl(members[leader], "move-leader", f"{status[leader - 1]['header']['member_id']:x}")
                if not election:
                    silent.signal(signal.SIGSTOP)
                await asyncio.sleep(3)
            assert await is_registered(members[0], silent.id)
            await until_warnings(cluster, first, ("node-silent", [silent.id]))
        silent.signal(signal.SIGCONT)
        await until_warnings(cluster, first)


@pytest.mark.nightly
async def test_nodes_follow_etcd_to_a_new_machine_and_health_names_the_dead_address(start_cluster):
    cluster = await start_cluster(2)
    old, new = cluster.etcd, EmbeddedEtcd(name="new", arguments=("--initial-cluster-state", "existing"))
    old_id = (await etcdctl(old, "member", "list")).partition(",")[0]
    new.join(old, new)
    await etcdctl(old, "member", "add", "new", "--peer-urls", new.member.partition("=")[2])
    try:
        await new.start()
        await until(lambda: all(new.endpoint in node.log.read_text() for node in cluster.nodes))

        async def is_removed() -> bool:
            with contextlib.suppress(subprocess.CalledProcessError):  # Members must first be connected for 5 s.
                await etcdctl(new, "member", "remove", old_id)
            return old_id not in await etcdctl(new, "member", "list")

        await until(is_removed)
        await old.kill()
        await until(lambda: takes_a_change(new))
        await etcdctl(new, "del", PREFIX, "--prefix")
        await until(lambda: is_registered(new, "n1"))
        await until(lambda: is_registered(new, "n2"))
        notice = (
            f"n1, n2: --etcd names {old.endpoint}: connection refused; if that lasts, correct --etcd before a restart"
        )

        async def is_named() -> bool:
            health = await cluster.json(cluster.nodes[0], "/cluster/health")
            return health["healthy"] and notice in health["notices"]

        await until(is_named)
    finally:
        await new.close()


@pytest.fixture
def certificates(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    server = authority.issue_cert("127.0.0.1", "localhost")
    server.private_key_pem.write_to_path(tmp_path / "server.key")
    server.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    return tmp_path


async def test_tls_and_a_password_right_and_wrong(start_cluster, certificates, figure):
    tls = ("--cert-file", str(certificates / "server.pem"), "--key-file", str(certificates / "server.key"))
    etcd = EmbeddedEtcd(scheme="https", arguments=(*tls, "--bcrypt-cost", "4"))
    await etcd.start()
    try:
        ca = ("--etcd-ca", str(certificates / "ca.pem"))

        async def ctl(words: str) -> str:
            return await etcdctl(etcd, "--cacert", str(certificates / "ca.pem"), *words.split())

        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            await ctl(words)
        began_s = time.monotonic()
        cluster = await start_cluster(2, *ca, "--etcd-user", "root", "--etcd-password", "secret", etcd=etcd)
        assert await serves(cluster)
        figure("two nodes started, in one ring over TLS and with a password", time.monotonic() - began_s)

        await ctl("--user root:secret auth disable")
        await ctl(f"del {PREFIX}n2")
        took_s = await until(lambda: ctl(f"get {PREFIX}n2 --keys-only"), timeout_s=promised(5))
        figure("registered again after authentication was disabled and the key deleted", took_s)
        await ctl("auth enable")

        strangers = await start_cluster(
            1, *ca, "--etcd-user", "root", "--etcd-password", "guess", etcd=etcd, wait=False
        )
        node = strangers.nodes[0]

        async def says_why() -> bool:
            try:
                status, body = await strangers.request(node, "GET", "/readyz")
            except aiohttp.ClientError:
                return False
            return status == 503 and b"authentication failed" in body

        figure("wrong password named by /readyz of a node that was started", await until(says_why))
        assert "secret" not in node.log.read_text()
        assert "guess" not in node.log.read_text()
    finally:
        await etcd.close()


@pytest.mark.nightly
@pytest.mark.timeout(240)
async def test_after_sixty_seconds_without_etcd_it_is_usable_within_five(start_cluster, figure):
    cluster = await start_cluster(3)
    changes = await ring_changes(cluster)
    await cluster.etcd.kill()
    for _ in range(12):
        await asyncio.sleep(5)  # The promise is about sixty seconds of outage, so they must pass.
        assert await serves(cluster)
    await cluster.etcd.start()
    took_s = await until(lambda: all_connected(cluster), timeout_s=promised(5))
    figure("usable after 60 s without etcd", took_s)
    assert await ring_changes(cluster) == changes


async def test_an_etcd_that_is_killed_and_restarted_is_used_again_at_once(start_cluster, figure):
    cluster = await start_cluster(3)
    changes = await ring_changes(cluster)
    await cluster.etcd.kill()
    assert await serves(cluster)
    await cluster.etcd.start()
    figure(
        "all connected after kill -9 and restart", await until(lambda: all_connected(cluster), timeout_s=promised(5))
    )
    assert await ring_changes(cluster) == changes
    assert await serves(cluster)


async def test_a_wiped_data_directory_has_all_registered_again(start_cluster, figure):
    cluster = await start_cluster(3)
    changes = await ring_changes(cluster)
    await cluster.etcd.wipe()
    await cluster.etcd.start()

    async def all_keys() -> bool:
        keys = await etcdctl(cluster.etcd, "get", PREFIX, "--prefix", "--keys-only")
        return len(keys.split()) == len(cluster.nodes)

    figure("all registered after a wipe", await until(all_keys, timeout_s=promised(5)))
    assert await serves(cluster)
    await until(lambda: all_connected(cluster))
    assert await ring_changes(cluster) == changes
