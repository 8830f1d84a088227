"""TLS at the client ports: it keeps all limits of a plain connection, and follows its files."""

import asyncio
import contextlib
import functools
import gc
import os
import ssl
import weakref
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import trustme

from tests.support.api.http_server import PATIENT, an_api, reloading, serving, stored, until
from tests.support.clients.client_secrets import ClientSecrets
from tests.support.steady_loops import SteadyUvloop
from zephyr.api import tls
from zephyr.api.admission.queues import InFlightLimit
from zephyr.config import Settings
from zephyr.errors import ConfigError
from zephyr.etcd.tls import EtcdCertificates
from zephyr.runtime.client_security import ClientSecurity

PROBE = b"GET /healthz HTTP/1.1\r\nHost: h\r\n\r\n"


def on_uvloop(test):
    """Run a test on the loop of real nodes, which treats protocols differently from asyncio's."""

    @functools.wraps(test)
    def run(**arguments):
        with asyncio.Runner(loop_factory=SteadyUvloop) as runner:
            runner.run(test(**arguments))

    return run


@pytest.fixture
def files(tmp_path):
    return ClientSecrets(tmp_path)


@contextlib.asynccontextmanager
async def secured(files, limits=PATIENT, **settings):
    async with serving(limits, **files.tls_settings, **settings) as served, reloading(served):
        yield served


async def connect(served, files, receive_buffer_bytes=0):
    client = await served.connect(receive_buffer_bytes)
    await client.writer.start_tls(files.context, server_hostname="127.0.0.1")
    return client


class ByHand:
    """A TLS client whose bytes the test sends itself."""

    def __init__(self, files, client):
        self.client, self.incoming, self.outgoing = client, ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = files.context.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")

    async def greet(self):
        """Do the handshake, but keep its last message."""
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                self.client.send(self.outgoing.read())
                self.incoming.write(await self.client.reader.read(1 << 16))
            else:
                return self

    async def rest(self):
        """Return all that the node sends. It must end with close_notify."""
        self.incoming.write(await self.client.ended())
        pieces = []
        with contextlib.suppress(ssl.SSLZeroReturnError):
            pieces.extend(iter(self.tls.read, b""))
        return b"".join(pieces)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@on_uvloop
async def test_values_of_any_size_and_pipelines_pass(files, version):
    files.context.maximum_version = version
    async with secured(files) as served:
        client = await connect(served, files)
        for value in map(os.urandom, (1 << 20, 16385, 16384, 0, 1)):
            await client.ask("PUT", "/kv/k", value)
            assert (await client.ask("GET", "/kv/k")).body == value
        client.send(b"GET /kv/k HTTP/1.1\r\nHost: h\r\n\r\n" * 2000)
        assert {(await client.answer()).body for _ in range(2000)} == {value}


@pytest.mark.parametrize("piece_bytes", [3, 1 << 16])
@pytest.mark.parametrize("has_close_notify", [True, False])
@on_uvloop
async def test_a_client_that_ends_its_direction_still_gets_its_response(files, piece_bytes, has_close_notify):
    async with secured(files) as served:
        served.node.gate = asyncio.Event()
        session = await ByHand(files, await served.connect()).greet()
        session.tls.write(b"PUT /kv/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nv")
        if has_close_notify:
            with contextlib.suppress(ssl.SSLWantReadError):
                session.tls.unwrap()
        while piece := session.outgoing.read(piece_bytes):
            session.client.send(piece)
            await asyncio.sleep(0.001)
        session.client.writer.write_eof()
        await until(lambda: all(item.is_half_closed for item in served.api.listener.open), "the end has arrived")
        served.node.gate.set()
        assert (await session.rest()).startswith(b"HTTP/1.1 201 ")


@on_uvloop
async def test_a_client_that_does_not_read_holds_one_response_and_is_closed(files):
    async with secured(files, replace(PATIENT, stall_s=0.2)) as served:
        stored(served, b"k", 1 << 20)
        session = await ByHand(files, await served.connect(4096)).greet()
        session.tls.write(b"GET /kv/k HTTP/1.1\r\nHost: h\r\n\r\n" * 100)
        session.client.send(session.outgoing.read())
        await until(lambda: served.closed("slow-reader") and served.is_every_connection_gone(), "it is closed")
        assert len(served.node.asked) < 20, "no more than the kernel buffers"
        assert not served.admission.responses.held


@pytest.mark.parametrize(("mode", "status"), [("required", 400), ("optional", 201)])
@on_uvloop
async def test_plaintext_is_served_only_while_tls_is_optional(files, mode, status):
    async with secured(files, tls_mode=mode) as served:
        assert (await (await served.connect()).ask("PUT", "/kv/k", bytes(100_000))).status == status
        assert await (await connect(served, files)).is_usable()
        plain = served.security.metrics()["zephyr_plaintext_connections"]
        assert len(served.node.stored_keys()) == plain == (mode == "optional")


@on_uvloop
async def test_a_damaged_handshake_or_record_ends_only_its_connection(files):
    async with secured(files) as served:
        (await served.connect()).send(b"\x16\x03\x01\x00\x05hello")
        session = await ByHand(files, await served.connect()).greet()
        session.tls.write(PROBE)
        session.client.send(session.outgoing.read()[:-8] + bytes(8))
        await until(lambda: served.closed("tls-error") == 2 and served.is_every_connection_gone(), "both are closed")
        assert await (await connect(served, files)).is_usable()


@on_uvloop
async def test_handshakes_wait_for_their_turn_while_established_clients_are_served(files):
    async with secured(files) as served:
        established, gate = await connect(served, files), served.api.listener.tls.gate
        assert await established.is_usable()
        gate.window, room = InFlightLimit(0, 0, float("inf")), gate.window
        storm = asyncio.gather(*(connect(served, files) for _ in range(20)))
        await until(lambda: gate.waiting == 20, "all wait")
        assert await established.is_usable()
        assert not served.api.listener.tls.handshakes
        gate.window = room
        assert all([await client.is_usable() for client in await storm])


@on_uvloop
async def test_stalled_handshakes_are_bounded_in_number_and_keep_nobody_out(files, monkeypatch):
    monkeypatch.setattr(tls, "HANDSHAKES_MAX", 4)
    async with secured(files) as served:
        established = await connect(served, files)
        assert await established.is_usable()
        for _ in range(10):
            await ByHand(files, await served.connect()).greet()
        assert (served.closed("slow-handshake"), served.open()) == (6, 5)
        assert await established.is_usable()
        assert await (await connect(served, files)).is_usable()


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01\x02"])
@on_uvloop
async def test_a_stalled_handshake_is_bounded_in_time(files, sent):
    async with secured(files, replace(PATIENT, header_s=0.2)) as served:
        client = await served.connect()
        client.send(sent)
        with contextlib.suppress(ConnectionResetError):
            assert await client.ended() == b""
        await until(lambda: not served.api.listener.tls.handshakes, "it is forgotten")


@on_uvloop
async def test_a_closed_session_is_freed_without_the_collector(files):
    async with secured(files) as served:
        client = await connect(served, files)
        assert (await client.ask("GET", "/kv/k")).status == 404
        session = weakref.ref(next(iter(served.api.listener.open)).transport._engine._tls)
        gc.disable()
        try:
            client.close()
            await until(lambda: session() is None, "OpenSSL's memory is freed")
        finally:
            gc.enable()


@on_uvloop
async def test_a_renewed_certificate_serves_new_connections_and_a_broken_one_does_not(files):
    async with secured(files) as served:

        async def serial():
            return int((await connect(served, files)).writer.get_extra_info("peercert")["serialNumber"], 16)

        async def notice(words):
            await until(lambda: words in " ".join(served.security.status("")["notices"]), words)

        early, first = await connect(served, files), await serial()
        files.key.write_bytes(trustme.CA().private_key_pem.bytes())
        await notice("not the key of")
        files.renew(not_after=datetime(2001, 1, 1, tzinfo=UTC))
        await notice("expired on 2001-01-01")
        assert await serial() == first
        files.renew()
        await until(lambda: not served.security.status("")["notices"], "the files are good again")
        assert first != await serial() == int(served.security.status("")["certificate_serial"], 16)
        assert await early.is_usable()


async def test_a_certificate_of_the_chain_that_expires_first_counts_but_stops_no_reload(files):
    expiry = datetime(2001, 1, 1, tzinfo=UTC)
    expired = files.ca.issue_cert("intermediate", not_after=expiry).cert_chain_pems[0].bytes()
    settings = Settings(**files.tls_settings, etcd_cert=str(files.cert), etcd_key=str(files.key))
    api = an_api(settings, None)
    security = ClientSecurity(settings, api)
    watch = asyncio.create_task(security.watch())
    files.cert.write_bytes(files.cert.read_bytes() + expired)
    security.reload()
    await until(lambda: security.status("")["notices"], "the file is read again")
    [notice] = security.status("")["notices"]
    watch.cancel()
    assert notice == "a certificate in the chain of --tls-cert expired on 2001-01-01 00:00 UTC"
    assert security.metrics()["zephyr_certificate_expires_timestamp_seconds"] == {"tls-cert": expiry.timestamp()}
    assert EtcdCertificates(settings).expiries == {"etcd-cert": expiry.timestamp()}


def test_pem_files_are_read_as_editors_save_them(files):
    chain, key = files.cert.read_text(), files.key.read_text()
    expected = tls.parse_certificate(chain.encode(), key.encode()).serial
    for both in (
        (chain.rstrip() + key).encode("utf-8-sig"),
        f"Zertifikat für uns\n{key}{chain}".replace("\n", " \r\n  ").encode("utf-16"),
    ):
        assert tls.parse_certificate(both, both).serial == expected


def test_unusable_pem_files_are_named(files):
    chain, key = files.cert.read_bytes(), files.key.read_bytes()
    for pair, words in (
        ((key, chain), "certificate file"), ((chain[:-40], key), "certificate file"), ((chain, b""), "key file"),
    ):  # fmt: skip
        with pytest.raises(ConfigError, match=words):
            tls.parse_certificate(*pair)
