"""Which endpoint and which certificates the client uses for its next connection to a real etcd."""

import asyncio
import contextlib
import random
from datetime import UTC, datetime, timedelta

import grpc
import pytest
import trustme
from etcd3.etcdrpc import rpc_pb2_grpc
from structlog.testing import capture_logs

from tests.support.waiting import WAIT_MAX_S, until
from zephyr.config import Settings
from zephyr.etcd.choice import KnownRing
from zephyr.etcd.client import EtcdClient, never_lagging
from zephyr.etcd.reasons import reason_of
from zephyr.local.etcd import EmbeddedEtcd
from zephyr.protocol.events import EtcdSnapshotRead, ReadSnapshot


class Client(EtcdClient):
    """A client that begins with the first endpoint."""

    def __init__(self, *endpoints, **files):
        self.events = asyncio.Queue()
        settings = Settings(id="n1", etcd=endpoints, etcd_timeout=WAIT_MAX_S, **files)
        super().__init__(
            settings,
            b"a",
            b"b",
            self.events.put_nowait,
            random.Random(1),
            knowledge=KnownRing,
            is_lagging=never_lagging,
        )

    async def is_served(self):
        self.execute(ReadSnapshot())
        return isinstance(await self.events.get(), EtcdSnapshotRead)

    @property
    def expiries(self):
        return self.metrics()["zephyr_certificate_expires_timestamp_seconds"]


@pytest.fixture
async def closing():
    async with contextlib.AsyncExitStack() as stack:

        def close_later(thing):
            stack.push_async_callback(thing.close)
            return thing

        yield close_later


def issue(folder, days):
    """Write a new authority, and certificates for etcd and its client. Return their expiry."""
    authority, expiry = trustme.CA(), datetime.now(UTC).replace(microsecond=0) + timedelta(days)
    authority.cert_pem.write_to_path(folder / "etcd_ca")
    for name in ("server", "etcd"):
        issued = authority.issue_cert("127.0.0.1", not_after=expiry)
        issued.private_key_pem.write_to_path(folder / f"{name}_key")
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}_cert")
    return expiry.timestamp()


@pytest.fixture
def files(tmp_path):
    issue(tmp_path, days=1)
    return {name: str(tmp_path / name) for name in ("etcd_ca", "etcd_cert", "etcd_key")}


@pytest.fixture
async def tls_etcd(tmp_path, files, closing):
    own = ("--cert-file", str(tmp_path / "server_cert"), "--key-file", str(tmp_path / "server_key"))
    trusted = ("--trusted-ca-file", files["etcd_ca"], "--client-cert-auth")
    etcd = closing(EmbeddedEtcd(scheme="https", arguments=(*own, *trusted)))
    await etcd.start()
    return etcd


async def test_a_renewed_certificate_and_authority_are_used_without_a_restart(tmp_path, files, tls_etcd, closing):
    client = closing(Client(tls_etcd.endpoint, **files))
    await until(client.is_served)
    await tls_etcd.kill()
    expiry = issue(tmp_path, days=30)
    await tls_etcd.start()
    await until(client.is_served)
    assert client.expiries["etcd-cert"] == expiry


async def test_without_an_authority_of_its_own_the_client_trusts_the_systems(files, tls_etcd, closing, monkeypatch):
    authority = files.pop("etcd_ca")
    assert not await closing(Client(tls_etcd.endpoint, **files)).is_served()
    monkeypatch.setenv("SSL_CERT_FILE", authority)
    client = closing(Client(tls_etcd.endpoint, **files))
    await until(client.is_served)
    assert client.expiries.keys() == {"etcd-cert"}


async def test_a_client_certificate_never_means_plain_text(files, closing):
    etcd = closing(EmbeddedEtcd())
    await etcd.start()
    del files["etcd_ca"]
    assert not await closing(Client(etcd.endpoint, **files)).is_served()


@pytest.mark.parametrize(
    ("name", "damage", "problem"),
    [
        ("etcd_ca", lambda pem: pem + pem[:200], "not a complete"),
        ("etcd_cert", lambda pem: pem[:200], "not a complete"),
        ("etcd_cert", lambda _pem: b"", "is empty"),
        ("etcd_key", lambda pem: pem[:100], "not a complete"),
        ("etcd_key", lambda _pem: trustme.CA().private_key_pem.bytes(), "not the key of"),
    ],
)
async def test_a_half_written_renewal_waits_until_it_is_whole(tmp_path, files, monkeypatch, *, name, damage, problem):
    monkeypatch.setattr("zephyr.etcd.tls.RELOAD_PERIOD_S", 0.01)
    client = Client("127.0.0.1:1", **files)
    try:
        before, expiry, whole = client.expiries, issue(tmp_path, days=30), (tmp_path / name).read_bytes()
        (tmp_path / name).write_bytes(damage(whole))
        with capture_logs() as lines:
            await until(lambda: lines)
        assert problem in lines[0]["detail"]
        assert client.expiries == before
        (tmp_path / name).write_bytes(whole)
        await until(lambda: client.expiries["etcd-cert"] == expiry)
    finally:
        await client.close()


@pytest.mark.parametrize("message", ["rpc not supported for learner", "not capable"])
async def test_a_member_that_cannot_serve_is_left_for_the_next_endpoint(closing, message):
    refused = []

    class Learner(rpc_pb2_grpc.KVServicer):
        async def Range(self, request, context):  # noqa: N802  # gRPC's name
            refused.append(request)
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"etcdserver: {message}")

    etcd, learner = closing(EmbeddedEtcd()), grpc.aio.server()
    await etcd.start()
    rpc_pb2_grpc.add_KVServicer_to_server(Learner(), learner)
    port = learner.add_insecure_port("127.0.0.1:0")
    await learner.start()
    try:
        await until(closing(Client(f"127.0.0.1:{port}", etcd.endpoint)).is_served)
    finally:
        await learner.stop(None)
    assert refused


async def test_files_as_windows_saves_them_are_read(tmp_path, files, tls_etcd, closing):
    for name, encoding in zip(files, ("utf-8-sig", "utf-16", "utf-8"), strict=True):
        copy = tmp_path / f"{name}.txt"
        copy.write_text((tmp_path / name).read_text().replace("\n", "\n  ") + "# für etcd\n", encoding, newline="\r\n")
        files[name] = str(copy)
    client = closing(Client(tls_etcd.endpoint, **files))
    await until(client.is_served)
    assert client.expiries.keys() == {"etcd-ca", "etcd-cert"}


@pytest.mark.parametrize(
    ("host", "left_out", "code"),
    [
        ("127.0.0.1", ["etcd_ca"], "certificate-untrusted"),
        ("localhost", [], "certificate-host"),
        ("127.0.0.1", ["etcd_cert", "etcd_key"], "client-certificate"),
        ("127.0.0.1", ["etcd_ca", "etcd_cert", "etcd_key"], "connection-closed"),
    ],
)
async def test_a_refusal_in_tls_is_explained(files, tls_etcd, closing, host, left_out, code):  # noqa: PLR0917
    given = {name: path for name, path in files.items() if name not in left_out}
    client = closing(Client(tls_etcd.endpoint.replace("127.0.0.1", host), **given))

    async def is_explained():
        client.execute(ReadSnapshot())
        return reason_of((await client.events.get()).reason).code == code

    await until(is_explained)
