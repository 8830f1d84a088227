"""The adapter to etcd against a real etcd."""

import asyncio
import contextlib
import dataclasses
import random
import time
from unittest.mock import AsyncMock, patch

import grpc
import pytest
import trustme
from etcd3.etcdrpc import rpc_pb2, rpc_pb2_grpc
from msgspec.structs import replace

from tests.support import real_etcd
from tests.support.name_server import A, NameServer, name_server
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.config import Settings
from zephyr.errors import ConfigError
from zephyr.etcd.choice import KnownRing
from zephyr.etcd.client import _CHANNEL_OPTIONS, PING_TIMEOUT_MS, EtcdClient, never_lagging
from zephyr.etcd.reasons import reason_of
from zephyr.etcd.registration import Keyspace
from zephyr.local.etcd import EmbeddedEtcd, free_port
from zephyr.protocol.events import (
    CheckKeys,
    EtcdCallFailed,
    EtcdKeysChecked,
    EtcdSnapshotRead,
    EtcdTransactionDone,
    EtcdWatched,
    EtcdWatchEnded,
    GrantLease,
    KeepLeaseAlive,
    LeaseGranted,
    LeaseKeptAlive,
    LeaseRevoked,
    ReadSnapshot,
    RevokeLease,
    TransactKey,
    WatchKeys,
)
from zephyr.system.clock import monotonic_s
from zephyr.system.dns import Resolver

KEYS = Keyspace("dev")
KEY = KEYS.member("n1")


class Dialogue:
    """A client, and its answers in order."""

    def __init__(self, *endpoints: str, server: NameServer | None = None, **settings: object):
        self.events: asyncio.Queue = asyncio.Queue()
        changed = Settings(**{"id": "n1", "etcd": endpoints, "etcd_timeout": WAIT_MAX_S, **settings})
        self.client = EtcdClient(
            changed, KEYS.range_start, KEYS.range_end, self.events.put_nowait, random.Random(1),
            knowledge=KnownRing, is_lagging=never_lagging, resolver=server and Resolver(server.make_resolver),
        )  # fmt: skip

    async def next(self, kind: type):
        """Return the next event, which must be of this kind."""
        event = await asyncio.wait_for(self.events.get(), WAIT_MAX_S)
        assert isinstance(event, kind), event
        return event

    async def ask(self, effect, kind: type):
        self.client.execute(effect)
        return await self.next(kind)

    async def until_answered(self) -> None:
        """Ask for a listing until one comes."""

        async def is_answered() -> bool:
            return isinstance(await self.ask(ReadSnapshot(), object), EtcdSnapshotRead)

        await until(is_answered)


async def etcdctl(etcd: EmbeddedEtcd, words: str) -> None:
    await real_etcd.etcdctl(etcd, *words.split())


@pytest.fixture(autouse=True)
def patient_connections(monkeypatch):
    """A busy etcd may take more than `CONNECT_TIME_MS` to greet a new connection."""
    options = dict(_CHANNEL_OPTIONS) | {"grpc.min_reconnect_backoff_ms": int(1000 * NEVER_S)}
    monkeypatch.setattr("zephyr.etcd.client._CHANNEL_OPTIONS", tuple(options.items()))
    monkeypatch.setattr("zephyr.system.dns.REFRESH_TIMEOUT_S", NEVER_S)


@pytest.fixture
async def etcd():
    embedded = EmbeddedEtcd()
    await embedded.start()
    yield embedded
    await embedded.close()


@pytest.fixture
async def dialogue(etcd):
    made = Dialogue(etcd.endpoint)
    yield made
    await made.client.close()


async def test_each_call_is_answered_by_its_own_event(dialogue):
    assert await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead) == EtcdSnapshotRead(1, ())
    lease = await dialogue.ask(GrantLease(30), LeaseGranted)
    assert lease.ttl_s == 30
    assert lease.sent_s <= monotonic_s()
    put = TransactKey("register", KEY, b"value", lease.lease_id, 0)
    assert await dialogue.ask(put, EtcdTransactionDone) == EtcdTransactionDone("register", True, 2)
    assert (await dialogue.ask(put, EtcdTransactionDone)).succeeded is False, "the key exists by now"
    again = replace(put, expected_mod_revision=2, value=b"other")
    assert (await dialogue.ask(again, EtcdTransactionDone)).succeeded
    [pair] = (await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)).pairs
    assert (pair.key, pair.value, pair.mod_revision, pair.lease_id) == (KEY, b"other", 3, lease.lease_id)
    assert await dialogue.ask(CheckKeys(), EtcdKeysChecked) == EtcdKeysChecked(3, ((KEY, 3),), raft_term=2)
    assert (await dialogue.ask(KeepLeaseAlive(lease.lease_id), LeaseKeptAlive)).ttl_s == 30
    await dialogue.ask(RevokeLease(lease.lease_id), LeaseRevoked)
    assert (await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)).pairs == ()


async def test_a_lease_is_renewed_through_the_grpc_proxy_until_it_is_gone(etcd):
    async with real_etcd.grpc_proxy(etcd) as proxy:
        dialogue = Dialogue(proxy)
        try:
            lease_id = (await dialogue.ask(GrantLease(300), LeaseGranted)).lease_id
            for _ in range(4):
                assert (await dialogue.ask(KeepLeaseAlive(lease_id), LeaseKeptAlive)).ttl_s == 300
            await dialogue.ask(RevokeLease(lease_id), LeaseRevoked)
            assert (await dialogue.ask(KeepLeaseAlive(lease_id), LeaseKeptAlive)).ttl_s <= 0
        finally:
            await dialogue.client.close()


async def test_a_renewal_counts_although_the_node_stalls_beyond_its_deadline_after_the_answer(etcd):
    dialogue, read = Dialogue(etcd.endpoint, etcd_timeout=1), grpc.aio._call.StreamStreamCall.read

    async def read_and_stall(call):
        answer = await read(call)
        time.sleep(1.2)  # noqa: ASYNC251
        return answer

    try:
        await dialogue.until_answered()
        lease_id = (await dialogue.ask(GrantLease(300), LeaseGranted)).lease_id
        with patch.object(grpc.aio._call.StreamStreamCall, "read", read_and_stall):
            assert (await dialogue.ask(KeepLeaseAlive(lease_id), LeaseKeptAlive)).ttl_s == 300
    finally:
        await dialogue.client.close()


async def test_a_lease_that_is_gone_is_reported_as_such(dialogue):
    assert (await dialogue.ask(KeepLeaseAlive(12345), LeaseKeptAlive)).ttl_s == 0
    assert await dialogue.ask(RevokeLease(12345), LeaseRevoked) == LeaseRevoked(12345)
    failed = await dialogue.ask(TransactKey("register", KEY, b"value", 12345, 0), EtcdCallFailed)
    assert failed.definite
    assert "lease not found" in failed.reason


async def test_the_watch_reports_puts_deletions_and_ended_leases_one_revision_at_a_time(dialogue):
    dialogue.client.execute(WatchKeys(1, 2))
    lease = await dialogue.ask(GrantLease(int(NEVER_S)), LeaseGranted)
    for name in ("n1", "n2"):
        dialogue.client.execute(TransactKey(name, KEYS.member(name), b"value", lease.lease_id, 0))
    events = [await dialogue.next((EtcdWatched, EtcdTransactionDone)) for _ in range(4)]
    watched = [event for event in events if isinstance(event, EtcdWatched)]
    assert [event.revision for event in watched] == [2, 3]
    assert {event.changes[0].value for event in watched} == {b"value"}
    dialogue.client.execute(RevokeLease(lease.lease_id))
    events = [await dialogue.next((EtcdWatched, LeaseRevoked)) for _ in range(2)]
    [ended] = [event for event in events if isinstance(event, EtcdWatched)]
    assert ended.revision == 4
    assert [change.value for change in ended.changes] == [None, None], "both keys went at one revision"


async def test_a_new_watch_ends_the_old_one_without_a_word(dialogue):
    dialogue.client.execute(WatchKeys(1, 2))
    dialogue.client.execute(WatchKeys(2, 2))
    await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
    dialogue.client.execute(TransactKey("ring", KEYS.ring, b"{}", 0, 0))
    events = [await dialogue.next((EtcdWatched, EtcdTransactionDone)) for _ in range(2)]
    assert [event.watch_id for event in events if isinstance(event, EtcdWatched)] == [2]


async def test_a_compacted_start_revision_ends_the_watch_with_the_reason(etcd, dialogue):
    for number in range(3):
        await dialogue.ask(TransactKey("x", KEYS.member(f"n{number}"), b"v", 0, 0), EtcdTransactionDone)
    await etcdctl(etcd, "compaction 4")
    ended = await dialogue.ask(WatchKeys(1, 2), EtcdWatchEnded)
    assert ended == EtcdWatchEnded(1, "compacted at revision 4")


async def test_a_watch_that_falls_behind_a_compaction_ends_with_the_reason(etcd, dialogue):
    lease = await dialogue.ask(GrantLease(int(NEVER_S)), LeaseGranted)
    await dialogue.ask(TransactKey("register", KEY, b"value", lease.lease_id, 0), EtcdTransactionDone)
    await dialogue.ask(WatchKeys(1, 2), EtcdWatched)
    revision = real_etcd.revoke_behind_a_full_watch(etcd, KEYS.member("filler"), lease.lease_id)
    while isinstance(event := await dialogue.next((EtcdWatched, EtcdWatchEnded)), EtcdWatched):
        assert event.revision < revision, "the watch did not fall behind"
    assert event == EtcdWatchEnded(1, f"compacted at revision {revision}")


async def test_after_a_kill_calls_fail_with_a_reason_and_work_again_soon_after_the_restart(etcd, dialogue):
    dialogue.client.execute(WatchKeys(1, 2))
    await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
    await etcd.kill()
    assert (await dialogue.next(EtcdWatchEnded)).watch_id == 1
    # The end of the watch may come before gRPC is done with the connection: the next call can still be put on that.
    closed, refused = f"{etcd.endpoint}: connection closed", f"{etcd.endpoint}: connection refused"
    async with asyncio.timeout(WAIT_MAX_S):
        while (failed := await dialogue.ask(ReadSnapshot(), EtcdCallFailed)).reason != refused:
            assert failed.reason == closed
            assert not failed.definite
    assert not failed.definite
    await etcd.start()
    await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)  # The first call works: there is no back-off to wait for.


async def test_a_stopped_etcd_ends_a_watch_beside_which_there_is_no_call(etcd, dialogue):
    dialogue.client.execute(WatchKeys(1, 2))
    await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
    await etcd.pause()
    try:
        ended = await dialogue.next(EtcdWatchEnded)
        assert ended.watch_id == 1
    finally:
        etcd.resume()


async def test_an_effect_after_the_close_does_nothing(dialogue):
    await dialogue.until_answered()
    loop, failures = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _loop, context: failures.append(context))
    await dialogue.client.close()
    dialogue.client.execute(ReadSnapshot())
    dialogue.client.execute(WatchKeys(1, 1))
    await asyncio.sleep(0.1)  # A call on a closed connection would fail within this time.
    assert (failures, dialogue.events.qsize()) == ([], 0)


async def test_a_stopped_etcd_costs_a_call_its_deadline_and_is_used_again_when_it_goes_on(etcd):
    # Far below the time-out of a ping that may be under way, or either could be the first to end.
    dialogue = Dialogue(etcd.endpoint, etcd_timeout=PING_TIMEOUT_MS / 1000 / 2)
    try:
        await dialogue.until_answered()
        await etcd.pause()
        failed = await dialogue.ask(CheckKeys(), EtcdCallFailed)
        assert failed.reason == f"{etcd.endpoint}: timed out"
        etcd.resume()
        await dialogue.until_answered()
    finally:
        await dialogue.client.close()


@pytest.mark.parametrize(
    ("is_lagging", "is_alone", "is_kept"), [(True, True, True), (False, True, False), (True, False, False)]
)
async def test_a_timeout_replaces_the_connection_unless_the_node_lags_and_has_no_other_address(
    etcd, is_lagging, is_alone, is_kept
):
    dialogue = Dialogue(etcd.endpoint)
    client = dialogue.client
    client._is_lagging = lambda: is_lagging
    try:
        await dialogue.until_answered()
        connection = client._connection
        await etcd.pause()
        client.endpoints.learn = lambda *_: None
        client.endpoints.learned = () if is_alone else (f"127.0.0.1:{free_port()}",)
        with patch.object(client, "_settings", dataclasses.replace(client._settings, etcd_timeout=0.1)):
            assert "timed out" in (await dialogue.ask(CheckKeys(), EtcdCallFailed)).reason
        assert (client._connection is connection) == is_kept
    finally:
        etcd.resume()
        await client.close()


async def test_a_node_that_lags_surveys_its_only_address_only_after_a_new_connection(etcd, monkeypatch):
    monkeypatch.setattr("zephyr.etcd.client.IDENTITY_CHECK_PERIOD_S", 0.01)
    monkeypatch.setattr("zephyr.etcd.client.IDENTITY_CHECK_PAUSE_S", 0.01)
    dialogue = Dialogue(etcd.endpoint)
    client, looks = dialogue.client, []
    client._is_lagging = lambda: not looks.append(None)
    try:
        await dialogue.until_answered()
        await until(lambda: len(looks) > 10)
        with patch.object(client, "_check_identities", AsyncMock()) as survey:
            looks.clear()
            await until(lambda: len(looks) > 10)
            assert not survey.called
            client._reconnect(etcd.endpoint, "as if it had failed")
            await dialogue.until_answered()
            await until(lambda: survey.called)
    finally:
        await client.close()


async def test_a_survey_rarely_opens_a_second_connection_to_the_address_in_use(dialogue):
    client = dialogue.client
    await dialogue.until_answered()
    with patch.object(client, "_open", side_effect=AssertionError):
        found = await client._identify_all(client.endpoints.configured)
    assert [*found.values()] == [client.endpoints.cluster_id]
    client._connection.trusted_until_s = 0
    with patch.object(client, "_open", wraps=client._open) as opened:
        assert await client._identify_all(client.endpoints.configured) == found
    assert opened.called


async def test_a_dead_endpoint_among_several_fails_no_call_that_may_be_repeated(etcd, monkeypatch):
    monkeypatch.setattr("zephyr.etcd.choice.SILENT_WAIT_S", 0.0)
    dead = f"127.0.0.1:{free_port()}"
    for endpoints in ((dead, etcd.endpoint), (etcd.endpoint, dead)):
        dialogue = Dialogue(*endpoints)
        try:
            for _ in range(3):
                await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
                dialogue.client._reconnect(dead, "as if it had died since")
        finally:
            await dialogue.client.close()


async def test_a_host_name_is_as_good_as_an_address(etcd):
    dialogue = Dialogue(etcd.endpoint.replace("127.0.0.1", "localhost"))
    try:
        await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
    finally:
        await dialogue.client.close()


async def test_too_many_keys_are_refused_with_a_reason(dialogue, monkeypatch):
    monkeypatch.setattr("zephyr.etcd.client.KEYS_MAX", 2)
    for number in range(3):
        await dialogue.ask(TransactKey("x", KEYS.member(f"n{number}"), b"v", 0, 0), EtcdTransactionDone)
    failed = await dialogue.ask(ReadSnapshot(), EtcdCallFailed)
    assert "more than 2 keys" in failed.reason


@pytest.fixture
def certificates(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    server, client = authority.issue_cert("127.0.0.1", "localhost"), authority.issue_cert("client@example.test")
    for name, issued in (("server", server), ("client", client)):
        issued.private_key_pem.write_to_path(tmp_path / f"{name}.key")
        issued.cert_chain_pems[0].write_to_path(tmp_path / f"{name}.pem")
    return tmp_path


async def test_tls_with_a_client_certificate(certificates):
    etcd = EmbeddedEtcd(
        scheme="https",
        arguments=(
            "--cert-file", str(certificates / "server.pem"), "--key-file", str(certificates / "server.key"),
            "--trusted-ca-file", str(certificates / "ca.pem"), "--client-cert-auth",
        ),
    )  # fmt: skip
    await etcd.start()
    ours = {
        "etcd_ca": str(certificates / "ca.pem"),
        "etcd_cert": str(certificates / "client.pem"),
        "etcd_key": str(certificates / "client.key"),
    }
    trusted, stranger = Dialogue(etcd.endpoint, **ours), Dialogue(etcd.endpoint, etcd_ca=ours["etcd_ca"])
    try:
        await trusted.until_answered()
        failed = await stranger.ask(ReadSnapshot(), EtcdCallFailed)
        assert etcd.endpoint in failed.reason
    finally:
        await trusted.client.close()
        await stranger.client.close()
        await etcd.close()


async def test_an_unreadable_certificate_is_one_line():
    with pytest.raises(ConfigError, match=r"--etcd-ca: /nowhere/ca.pem cannot be read: No such file"):
        Dialogue("127.0.0.1:1", etcd_ca="/nowhere/ca.pem")


@pytest.fixture(params=["simple", pytest.param("jwt", marks=pytest.mark.nightly)])
async def etcd_with_users(request, tmp_path):
    """An etcd with either kind of token and the user `root`; its authentication is still off."""
    key = tmp_path / "jwt.key"
    key.write_text("secret")
    tokens = {"simple": "simple", "jwt": f"jwt,sign-method=HS256,priv-key={key}"}
    embedded = EmbeddedEtcd(arguments=("--auth-token", tokens[request.param], "--bcrypt-cost", "4"))
    await embedded.start()
    await etcdctl(embedded, "user add root:secret")
    await etcdctl(embedded, "user grant-role root root")
    yield embedded
    await embedded.close()


AS_ROOT = {"etcd_user": "root", "etcd_password": "secret"}


async def test_no_change_of_authentication_fails_a_call_or_a_watch(etcd_with_users):
    etcd = etcd_with_users
    dialogue = Dialogue(etcd.endpoint, **AS_ROOT)
    watch_id = 0

    async def works() -> None:
        nonlocal watch_id
        watch_id += 1
        revision = (await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)).revision
        dialogue.client.execute(WatchKeys(watch_id, revision + 1))
        put = TransactKey("settings", KEYS.member(f"n{watch_id}"), b"{}", 0, 0)
        dialogue.client.execute(put)
        events = [await dialogue.next((EtcdWatched, EtcdTransactionDone)) for _ in range(2)]
        assert [event.watch_id for event in events if isinstance(event, EtcdWatched)] == [watch_id]

    root = "--user root:secret "
    try:
        await works()
        for change in (
            "auth enable",
            root + "user add somebody:else",
            root + "role add reader",
            root + "auth disable",
            "auth enable",
        ):
            await etcdctl(etcd, change)
            await works()
        await etcd.kill()  # It forgets simple tokens.
        await etcd.start()
        await dialogue.next(EtcdWatchEnded)
        await dialogue.until_answered()
        await works()
    finally:
        await dialogue.client.close()


async def test_a_watch_is_accepted_after_any_change_of_authentication(etcd_with_users):
    etcd = etcd_with_users
    await etcdctl(etcd, f"put {KEY.decode()} value")
    dialogue = Dialogue(etcd.endpoint, **AS_ROOT)
    try:
        root = "--user root:secret "
        changes = ("auth enable", root + "user add somebody:else", root + "auth disable", "auth enable")
        for watch_id, change in enumerate(changes, 1):
            await etcdctl(etcd, change)
            watched = await dialogue.ask(WatchKeys(watch_id, 1), EtcdWatched)
            assert watched.watch_id == watch_id
    finally:
        await dialogue.client.close()


async def test_calls_whose_token_is_refused_at_once_share_a_new_one(etcd_with_users):
    etcd = etcd_with_users
    await etcdctl(etcd, "auth enable")
    dialogue = Dialogue(etcd.endpoint, **AS_ROOT)
    authentications = []
    authenticate = dialogue.client._authenticate

    async def count(*arguments) -> None:
        authentications.append(arguments)
        await authenticate(*arguments)

    dialogue.client._authenticate = count
    try:
        for _ in range(10):
            dialogue.client.execute(ReadSnapshot())
        for _ in range(10):
            await dialogue.next(EtcdSnapshotRead)
        assert len(authentications) == 1
    finally:
        await dialogue.client.close()


async def test_a_refused_user_learns_the_reason(etcd_with_users):
    etcd = etcd_with_users
    await etcdctl(etcd, "user add reader:secret")
    await etcdctl(etcd, "role add reader")
    await etcdctl(etcd, "role grant-permission reader read --prefix /")
    await etcdctl(etcd, "user grant-role reader reader")
    await etcdctl(etcd, "auth enable")
    wrong = Dialogue(etcd.endpoint, etcd_user="root", etcd_password="guess")  # noqa: S106  # the test's own etcd
    nobody = Dialogue(etcd.endpoint)
    reader = Dialogue(etcd.endpoint, etcd_user="reader", etcd_password="secret")  # noqa: S106
    try:
        for dialogue, effect, code in (
            (wrong, ReadSnapshot(), "password-refused"),
            (nobody, ReadSnapshot(), "password-needed"),
            (reader, TransactKey("register", KEY, b"value", 0, 0), "permission-denied"),
        ):
            failed = await dialogue.ask(effect, EtcdCallFailed)
            assert reason_of(failed.reason).code == code
            assert failed.definite
        await reader.ask(ReadSnapshot(), EtcdSnapshotRead)
    finally:
        for dialogue in (wrong, nobody, reader):
            await dialogue.client.close()


async def test_an_etcd_that_is_out_of_space_refuses_writes_and_nothing_else(etcd, dialogue):
    lease = await dialogue.ask(GrantLease(30), LeaseGranted)
    put = TransactKey("register", KEY, b"value", lease.lease_id, 0)
    await dialogue.ask(put, EtcdTransactionDone)
    dialogue.client.execute(WatchKeys(1, 3))
    async with grpc.aio.insecure_channel(etcd.endpoint) as channel:
        alarm = rpc_pb2_grpc.MaintenanceStub(channel).Alarm
        member = (await rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest())).header.member_id
        await alarm(rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member, alarm="NOSPACE"))
        for effect in (put, GrantLease(30)):
            failed = await dialogue.ask(effect, EtcdCallFailed)
            assert "out of space" in failed.reason
            assert failed.definite
        assert len((await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)).pairs) == 1
        assert (await dialogue.ask(KeepLeaseAlive(lease.lease_id), LeaseKeptAlive)).ttl_s == 30
        dialogue.client.execute(RevokeLease(lease.lease_id))
        events = [await dialogue.next((EtcdWatched, LeaseRevoked)) for _ in range(2)]
        assert any(isinstance(event, EtcdWatched) for event in events)
        await alarm(rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm="NOSPACE"))
    await dialogue.ask(GrantLease(30), LeaseGranted)


def named(etcd: EmbeddedEtcd) -> str:
    return f"etcd.test:{etcd.endpoint.rpartition(':')[2]}"


async def test_an_etcd_that_returns_at_another_address_is_found(etcd):
    async with name_server() as server:
        server.set("etcd.test", etcd.host)
        dialogue = Dialogue(named(etcd), server=server)
        try:
            await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
            await etcd.kill()
            await dialogue.ask(ReadSnapshot(), EtcdCallFailed)
            etcd.host = "127.0.0.2"
            await etcd.start()
            server.set("etcd.test", etcd.host)
            await dialogue.until_answered()
        finally:
            await dialogue.client.close()


async def test_a_failure_says_where_a_name_has_led():
    async with name_server() as server:
        server.set("etcd.test", "127.0.0.3", "127.0.0.2")
        endpoint = f"etcd.test:{free_port()}"
        dialogue = Dialogue(endpoint, server=server)
        try:
            failed = await dialogue.ask(ReadSnapshot(), EtcdCallFailed)
        finally:
            await dialogue.client.close()
    assert failed.reason == f"{endpoint} (127.0.0.2, 127.0.0.3): connection refused"


async def test_a_name_without_an_address_is_looked_up_for_each_call(etcd, monkeypatch):
    monkeypatch.setattr(EtcdClient, "_check_identities", AsyncMock())  # A call would share the lookup of a survey.
    async with name_server() as server:
        dialogue = Dialogue(named(etcd), server=server)
        try:
            for _ in range(5):
                server.queries.clear()
                failed = await dialogue.ask(ReadSnapshot(), EtcdCallFailed)
                assert failed.reason.endswith(": no address of etcd.test, domain name not found")
                assert ("etcd.test", A) in server.queries
            server.set("etcd.test", etcd.host)
            await dialogue.ask(ReadSnapshot(), EtcdSnapshotRead)
        finally:
            await dialogue.client.close()


async def test_while_dns_is_silent_tls_checks_the_name_at_its_last_address(tmp_path, monkeypatch):
    authority, ca, pem = trustme.CA(), str(tmp_path / "ca.pem"), str(tmp_path / "etcd.pem")
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("etcd.test", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    etcd = EmbeddedEtcd(scheme="https", arguments=("--cert-file", pem, "--key-file", pem))
    async with name_server() as server, contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(etcd.close)
        await etcd.start()
        server.set("etcd.test", "::1", etcd.host)  # Nothing listens at the first one.
        server.set("other.test", etcd.host)
        right, wrong = (Dialogue(f"{name}.test:{etcd._port}", server=server, etcd_ca=ca) for name in ("etcd", "other"))
        stack.push_async_callback(right.client.close)
        stack.push_async_callback(wrong.client.close)
        await right.until_answered()
        assert "another host" in (await wrong.ask(ReadSnapshot(), EtcdCallFailed)).reason
        server.is_silent = True
        monkeypatch.setattr("zephyr.system.dns.REFRESH_TIMEOUT_S", 0.0)
        right.client._reconnect(named(etcd), "as after a failure")
        await right.ask(ReadSnapshot(), EtcdSnapshotRead)
        assert "another host" in (await wrong.ask(ReadSnapshot(), EtcdCallFailed)).reason


async def test_an_address_that_has_gone_silent_is_left_after_one_call_by_the_watch_too(etcd):
    async with name_server() as server:
        server.set("etcd.test", etcd.host)
        dialogue = Dialogue(named(etcd), server=server, etcd_follow="off")  # The other etcd stands in for a member.
        other = EmbeddedEtcd()
        other.host, other._port = "127.0.0.2", etcd._port
        try:
            await other.start()
            await dialogue.until_answered()
            dialogue.client.execute(WatchKeys(1, 2))
            await dialogue.ask(CheckKeys(), EtcdKeysChecked)
            await etcd.pause()
            server.set("etcd.test", other.host)
            hasty = dataclasses.replace(dialogue.client._settings, etcd_timeout=PING_TIMEOUT_MS / 1000 / 2)
            with patch.object(dialogue.client, "_settings", hasty):
                dialogue.client.execute(CheckKeys())
                ended = await dialogue.next(EtcdWatchEnded)
                assert "timed out" in ended.reason
                await dialogue.next(EtcdCallFailed)
            await dialogue.ask(CheckKeys(), EtcdKeysChecked)
        finally:
            etcd.resume()
            await dialogue.client.close()
            await other.close()


async def test_nothing_is_emitted_after_the_end(etcd):
    dialogue = Dialogue(etcd.endpoint)
    dialogue.client.execute(WatchKeys(1, 2))
    dialogue.client.execute(ReadSnapshot())
    await dialogue.client.close()
    assert dialogue.events.empty()
