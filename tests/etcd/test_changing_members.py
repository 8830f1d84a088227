"""The client while the members of a real etcd change."""

import asyncio
import contextlib
import itertools
import random
import subprocess

import grpc
import pytest
import trustme
from etcd3.etcdrpc import rpc_pb2, rpc_pb2_grpc

from tests.support.real_etcd import etcdctl, grpc_proxy
from tests.support.waiting import until
from zephyr.config import Settings
from zephyr.etcd.choice import KnownRing
from zephyr.etcd.client import EtcdClient, _rpc_error, never_lagging
from zephyr.local.etcd import EmbeddedEtcd, find_program, free_port
from zephyr.protocol.events import EtcdSnapshotRead, ReadSnapshot
from zephyr.ring.record import Place, ReplicationConfig, first_record

QUICK = ("--heartbeat-interval", "20", "--election-timeout", "200", "--strict-reconfig-check=false")
"""Without the last one, etcd refuses a change of its members within 5 s of the previous one."""
JOINING = ("--initial-cluster-state", "existing")
AS_ROOT = {"etcd_user": "root", "etcd_password": "secret"}


class EtcdLauncher:
    """Starts members and clients, and closes them after the test. Each cluster has one key, whose value names it."""

    def __init__(self, stack):
        self.stack = stack
        self.scheme, self.arguments, self.flags = "http", QUICK, ()

    def member(self, name, *arguments, at=None, data=None):
        etcd = EmbeddedEtcd(name=name, data=data, scheme=self.scheme, arguments=(*self.arguments, *arguments))
        etcd._port = at._port if at else etcd._port
        self.stack.push_async_callback(etcd.close)
        self.stack.push_async_callback(etcd.kill)  # A leader would wait for a successor.
        return etcd

    async def cluster(self, name, at=None):
        etcd = self.member(name, at=at)
        await etcd.start()
        await etcdctl(etcd, *self.flags, "put", "a", name)
        return etcd

    async def members(self, etcd):
        """Return the ids of the members, as soon as no election is in the way."""
        ids = []

        async def are_listed():
            with contextlib.suppress(subprocess.CalledProcessError):
                await etcdctl(etcd, *self.flags, "--command-timeout=1s", "put", "elsewhere", "x")
                listed = await etcdctl(etcd, *self.flags, "member", "list")
                ids.extend(line.partition(",")[0] for line in listed.splitlines())
            return ids

        await until(are_listed)
        return ids

    async def replace(self, old, name, client):
        """Replace the only member of a cluster by one at a new address."""
        [old_id], new = await self.members(old), self.member(name, *JOINING)
        new.join(old, new)
        await etcdctl(old, *self.flags, "member", "add", name, "--peer-urls", new.member.partition("=")[2])
        await new.start()
        await until(lambda: new.endpoint in client.endpoints.learned)

        async def is_removed():
            with contextlib.suppress(subprocess.CalledProcessError):
                await etcdctl(new, *self.flags, "--command-timeout=1s", "member", "remove", old_id)
            return old_id not in await self.members(new)

        await until(is_removed)
        await old.kill()
        return new

    def client(self, *addresses, **settings):
        client = Client(addresses, settings)
        self.stack.push_async_callback(client.close)
        return client


class Client(EtcdClient):
    def __init__(self, addresses, settings):
        self.events = asyncio.Queue()
        self.seen = set()
        """The clusters that it has ever read."""
        settings = Settings(id="n1", etcd=addresses, **settings)
        super().__init__(
            settings,
            b"a",
            b"b",
            self.events.put_nowait,
            random.Random(1),
            knowledge=KnownRing,
            is_lagging=never_lagging,
        )

    async def read(self):
        """Return the name of the cluster that answers, or why none does."""
        self.execute(ReadSnapshot())
        event = await self.events.get()
        if not isinstance(event, EtcdSnapshotRead):
            return event.reason
        self.seen.add(name := event.pairs[0].value.decode())
        return name

    async def until_it_reads(self, words):
        async def reads():
            return words in await self.read()

        await until(reads)

    async def surveys(self, count):
        """Keep reading until so many more surveys have ended."""
        ended, on_identities_checked = [], self.endpoints.on_identities_checked
        self.endpoints.on_identities_checked = lambda found: ended.append(on_identities_checked(found))

        async def have_ended():
            await self.read()
            return len(ended) >= count

        await until(have_ended)


@pytest.fixture
async def scene(monkeypatch):
    monkeypatch.setattr("zephyr.etcd.client.IDENTITY_CHECK_PERIOD_S", 0.05)
    monkeypatch.setattr("zephyr.etcd.client.IDENTITY_CHECK_PAUSE_S", 0.05)
    monkeypatch.setattr("zephyr.etcd.choice.SILENT_WAIT_S", 0.0)
    async with contextlib.AsyncExitStack() as stack:
        yield EtcdLauncher(stack)


async def test_the_client_follows_two_replacements_over_tls_and_with_a_password(scene, tmp_path, monkeypatch):
    async def refuse(*_arguments):  # As etcd 3.6 refuses a list without a token.
        raise _rpc_error(grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")

    monkeypatch.setattr("zephyr.etcd.client._ask_for_members", refuse)
    authority, ca, pem = trustme.CA(), str(tmp_path / "ca.pem"), str(tmp_path / "etcd.pem")
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    scene.scheme, scene.flags = "https", ("--cacert", ca)
    scene.arguments += ("--cert-file", pem, "--key-file", pem, "--bcrypt-cost", "4")
    first = etcd = await scene.cluster("ours")
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        await etcdctl(etcd, *scene.flags, *words.split())
    scene.flags += ("--user", "root:secret")
    client = scene.client(etcd.endpoint, etcd_ca=ca, **AS_ROOT)
    await client.until_it_reads("ours")
    for name in ("second", "third"):
        etcd = await scene.replace(etcd, name, client)
        await client.until_it_reads("ours")
    await until(lambda: client.endpoints.learned == (etcd.endpoint,))
    assert client.endpoints.notices() == [
        f"--etcd names {first.endpoint}: connection refused; if that lasts, correct --etcd before a restart"
    ]


async def test_a_strangers_etcd_at_a_configured_address_is_refused_while_a_member_answers(scene):
    old = await scene.cluster("ours")
    client = scene.client(old.endpoint)
    await client.until_it_reads("ours")
    await scene.replace(old, "second", client)
    await scene.cluster("stranger", at=old)
    await client.surveys(4)
    await client.until_it_reads("ours")
    assert client.seen == {"ours"}
    [problem] = client.endpoints.disagreements()
    assert f"{old.endpoint}: another etcd cluster answers" in problem


async def test_a_starting_client_reads_only_the_etcd_with_the_ring_directly_or_by_proxy(scene):
    ours, stranger = await asyncio.gather(scene.cluster("ours"), scene.cluster("stranger"))
    proxies = [await scene.stack.enter_async_context(grpc_proxy(etcd)) for etcd in (ours, stranger)]
    early = scene.client(ours.endpoint, stranger.endpoint)
    await early.until_it_reads("--etcd names different etcd clusters")
    record = first_record(500, [Place("n1", 1.0, "", 0)], ReplicationConfig(3, 1024), "n1", "first")
    await etcdctl(ours, "put", "/zephyrcache/ring", record.text.decode())
    orders = [*itertools.permutations((ours.endpoint, stranger.endpoint)), *itertools.permutations(proxies)]
    for client in (early, *(scene.client(*order) for order in orders)):
        await client.until_it_reads("ours")
        assert client.seen == {"ours"}
        await until(client.endpoints.disagreements)


async def test_a_strangers_etcd_at_a_learned_address_is_refused_even_if_no_member_answers(scene):
    old = await scene.cluster("ours")
    client = scene.client(old.endpoint)
    await client.until_it_reads("ours")
    new = await scene.replace(old, "second", client)
    await client.until_it_reads("ours")
    await new.kill()
    await scene.cluster("stranger", at=new)
    await client.surveys(4)
    assert client.seen == {"ours"}


async def test_a_backup_that_is_restored_under_a_new_cluster_id_is_accepted(scene, tmp_path):
    old = await scene.cluster("backup")
    await etcdctl(old, "snapshot", "save", str(tmp_path / "backup"))
    await etcdctl(old, "put", "a", "ours")
    client = scene.client(old.endpoint)
    await client.until_it_reads("ours")
    known = client.endpoints.cluster_id
    await old.kill()
    new = scene.member("restored", at=old, data=tmp_path)
    restore = [
        find_program("etcdutl") or find_program("etcdctl"), "snapshot", "restore", tmp_path / "backup",
        "--data-dir", tmp_path / "member", "--name", "restored", "--initial-cluster", new.member,
        "--initial-advertise-peer-urls", new.member.partition("=")[2],
    ]  # fmt: skip
    await asyncio.to_thread(subprocess.run, restore, check=True, capture_output=True)
    await new.start()
    await client.until_it_reads("backup")
    assert client.endpoints.cluster_id != known
    await until(lambda: not client.endpoints.notices() and not client.endpoints.disagreements())


async def test_a_stranger_that_demands_a_token_for_its_member_list_gets_no_password(scene):
    ours, asked = await scene.cluster("ours"), []

    services = rpc_pb2_grpc.ClusterServicer, rpc_pb2_grpc.KVServicer, rpc_pb2_grpc.WatchServicer

    class Stranger(*services, rpc_pb2_grpc.AuthServicer):
        async def MemberList(self, request, context):  # noqa: N802  # gRPC's name
            asked.extend(value for name, value in context.invocation_metadata() if name == "token")
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")

        Range = MemberList

        async def Watch(self, requests, context):  # noqa: N802
            yield rpc_pb2.WatchResponse(header=rpc_pb2.ResponseHeader(cluster_id=7), created=True, canceled=True)

        async def Authenticate(self, request, context):  # noqa: N802
            asked.append(request.password)
            return rpc_pb2.AuthenticateResponse(token="theirs")  # noqa: S106

    client = scene.client(ours.endpoint, other := f"127.0.0.1:{free_port()}", **AS_ROOT)
    await client.until_it_reads("ours")
    server = grpc.aio.server()
    for service in ("Cluster", "KV", "Watch", "Auth"):
        getattr(rpc_pb2_grpc, f"add_{service}Servicer_to_server")(Stranger(), server)
    server.add_insecure_port(other)
    await server.start()
    scene.stack.push_async_callback(server.stop, None)
    client._reconnect(other, "as after a failure")
    await client.until_it_reads("ours")
    await until(lambda: "another etcd cluster answers (7, not" in "".join(client.endpoints.disagreements()))
    await scene.client(ours.endpoint, other, **AS_ROOT).until_it_reads(f"{other} cannot be read")
    assert asked == []
