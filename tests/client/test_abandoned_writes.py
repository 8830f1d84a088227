"""A write that the client gives up must not stay in its socket, from where the kernel could deliver it much later."""

import asyncio
import contextlib
import socket
import struct
import sys

import aiohttp
import pytest

from tests.support.clients.hanging_node import HangingNode
from tests.support.waiting import WAIT_MAX_S
from zephyr.client import AsyncClient, Client, OutcomeUnknownError


@pytest.fixture
def silent():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WAIT_MAX_S)
        yield server


def url_of(server):
    return f"http://127.0.0.1:{server.getsockname()[1]}"


def is_reset(connection):
    connection.settimeout(WAIT_MAX_S)
    with connection:
        try:
            while connection.recv(1 << 16):
                pass
        except ConnectionResetError:
            return True
    return False


@pytest.mark.smoke
def test_a_write_that_times_out_resets_its_connection(silent):
    with Client(url_of(silent), timeout=0.05, retries=0) as client, pytest.raises(OutcomeUnknownError):
        client.incr("n")
    assert is_reset(silent.accept()[0])


def test_a_write_that_goes_on_at_another_node_resets_its_first_connection(silent):
    with HangingNode(b"well") as well, Client([url_of(silent), well.url], timeout=0.5, shuffle=False) as client:
        client.set("k", "v")
    assert is_reset(silent.accept()[0])


def test_a_write_that_is_interrupted_resets_its_connection(silent, monkeypatch):
    monkeypatch.setattr("zephyr.client._io.http.Connection.read_head", lambda *_: sys.exit())
    with Client(url_of(silent)) as client, pytest.raises(SystemExit):
        client.delete("k")
    assert is_reset(silent.accept()[0])


@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize("size", [0, 8 << 20], ids=["small", "larger than the buffers"])
@pytest.mark.parametrize("end", ["timeout", "cancellation"])
async def test_an_asynchronous_write_resets_its_connection_however_it_ends(silent, has_session, size, end):
    options = {"timeout": 0.5 if end == "timeout" else WAIT_MAX_S, "retries": 0}
    async with (
        aiohttp.ClientSession() if has_session else contextlib.nullcontext() as session,
        AsyncClient(url_of(silent), session=session, **options) as client,
    ):
        write = asyncio.create_task(client.set("k", bytes(size)))
        connection, _ = await asyncio.to_thread(silent.accept)
        await asyncio.to_thread(connection.recv, 1, socket.MSG_PEEK)
        if end == "cancellation":
            write.cancel()
        with pytest.raises(OutcomeUnknownError if end == "timeout" else asyncio.CancelledError):
            await write
        assert await asyncio.to_thread(is_reset, connection)


async def test_a_connection_that_the_node_has_reset_first_is_an_unknown_outcome(silent):
    async with AsyncClient(url_of(silent), timeout=WAIT_MAX_S) as client:
        write = asyncio.create_task(client.incr("n"))
        connection, _ = await asyncio.to_thread(silent.accept)
        with connection:
            await asyncio.to_thread(connection.recv, 1)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with pytest.raises(OutcomeUnknownError):
            await write
