"""A client whose TLS handshake fails can be found among the errors, and a probe cannot."""

import asyncio
import contextlib
import socket
import ssl
import struct
from dataclasses import replace

import pytest
import trustme

from tests.support.api.http_server import PATIENT, until
from tests.support.clients.client_secrets import ClientSecrets
from tests.support.resp.wire import serving
from zephyr.api.tls import ServerTls, parse_certificate
from zephyr.config import parse_address

PROTOCOLS = ("http", "redis")


@pytest.fixture
def files(tmp_path):
    return ClientSecrets(tmp_path)


def client_hello(connection, files):
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        files.context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="127.0.0.1").do_handshake()
    connection.sendall(outgoing.read())
    connection.recv(1)


def with_another_ca(connection, _files):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trustme.CA().configure_trust(context)
    with pytest.raises(ssl.SSLCertVerificationError):
        context.wrap_socket(connection, server_hostname="127.0.0.1")


def with_another_name(connection, files):
    with pytest.raises(ssl.SSLCertVerificationError):
        files.context.wrap_socket(connection, server_hostname="other.test")


def with_garbage(connection, _files):
    connection.sendall(b"\x16\x03\x01\x00\x05hello")


def reset(connection, _files):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def close(_connection, _files):
    pass


def wait(connection, _files):
    with contextlib.suppress(ConnectionResetError):
        while connection.recv(1 << 16):
            pass


def complete(connection, files):
    with files.context.wrap_socket(connection, server_hostname="127.0.0.1") as session, contextlib.suppress(OSError):
        session.unwrap()


async def errors_after(files, protocol, steps, sent=b""):
    """Return the address of a client that takes these steps, and the errors of `/info` once it is gone."""
    async with serving(replace(PATIENT, header_s=0.2) if wait in steps else PATIENT) as served:
        listener = served.api.listener
        context = parse_certificate(files.cert.read_bytes(), files.key.read_bytes()).context
        listener.tls = ServerTls(context, is_optional=False)
        address = parse_address((served.http if protocol == "http" else served.api).bound_address)
        admitted, admit = [], listener.admit
        listener.admit = lambda connection: (admitted.append(connection), admit(connection))

        def play(connection):
            with connection:
                for step in steps:
                    step(connection, files)

        connection = socket.create_connection(address)
        port = connection.getsockname()[1]
        connection.sendall(sent)  # It is there before the node's timer starts.
        await until(lambda: admitted, "it is accepted")
        await asyncio.to_thread(play, connection)
        await until(lambda: admitted[0].caller.is_closed, "it is gone")
        return f"127.0.0.1:{port}", served.http.pages._own_info()["troubles"]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(
    ("steps", "words"),
    [
        ([with_another_ca], "unknown ca; the client does not trust the CA"),
        ([with_another_name], "check its host names"),
        ([with_garbage], "the TLS handshake failed"),
        ([client_hello, close], "the client closed the connection"),
        ([client_hello, reset], "the client closed the connection"),
    ],
    ids=["ca", "name", "garbage", "closed", "reset"],
)
async def test_a_failed_handshake_is_counted_once_with_its_address(files, protocol, steps, words):
    address, [row] = await errors_after(files, protocol, steps)
    assert (row["protocol"], row["reason"], row["client"], row["count"]) == (protocol, "tls-handshake", address, 1)
    assert words in row["detail"]


async def test_a_stalled_handshake_is_counted_too(files):
    address, [row] = await errors_after(files, "redis", [wait], sent=b"\x16\x03\x01\x02")
    assert (row["client"], row["detail"]) == (address, "the TLS handshake took too long")


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("step", [close, reset, wait, complete])
async def test_a_probe_is_no_error(files, protocol, step):
    assert (await errors_after(files, protocol, [step]))[1] == []
