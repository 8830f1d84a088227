"""Clients that send commands, and close without reading the replies."""

import asyncio
import socket
import struct

import pytest

from tests.support.api.http_server import on_both_loops
from tests.support.clients.client_secrets import ClientSecrets
from tests.support.resp.wire import packed, serving
from tests.support.waiting import until
from zephyr.api.tls import ServerTls, parse_certificate
from zephyr.config import parse_address


def sent(served, *commands):
    client = socket.create_connection(parse_address(served.api.bound_address))
    client.sendall(b"".join(map(packed, commands)))
    return client


def announced_writes(count):
    return [command for number in range(count) for command in (f"SET k{number} 1", f"PUBLISH news {number}")]


@pytest.mark.nightly
@on_both_loops
async def test_all_commands_run_however_the_client_closes():
    for count in (3, 600):  # The longer pipeline is still in the kernel when the first reply fails.
        for is_reply_unread in (False, True):
            async with serving() as served:
                listener = await served.connect()
                await listener("SUBSCRIBE news")
                served.holding = {b"k1"}
                with sent(served, *announced_writes(count), "MULTI", "INCR a", "INCR b", "EXEC"):
                    if is_reply_unread:  # Closing then resets the connection.
                        await until(served.held)
                await until(served.held)
                served.release()
                assert [message[-1] for message in await listener.read(count)] == [b"%d" % n for n in range(count)]
                await until(lambda served=served: len(served.api.sessions) == 1)
                assert await (await served.connect())("DBSIZE") == count + 2
                assert served.admission.responses.used_bytes + served.admission.bodies.used_bytes == 0


async def test_all_commands_run_behind_tls(tmp_path):
    files = ClientSecrets(tmp_path)
    chain, key = files.cert.read_bytes(), files.key.read_bytes()
    async with serving() as served:
        served.api.listener.tls = ServerTls(parse_certificate(chain, key).context, is_optional=True)
        redis, served.holding = await served.connect(), {b"k1"}
        await redis.writer.start_tls(files.context, server_hostname="127.0.0.1")
        redis.writer.transport.pause_reading()
        redis.send(*announced_writes(600))
        await until(lambda: served.held() and not redis.writer.transport.get_write_buffer_size())
        redis.writer.transport.abort()
        await asyncio.sleep(0)
        served.release()
        await until(lambda: not served.api.sessions)
        assert await (await served.connect())("DBSIZE") == 600


@pytest.mark.parametrize("filling", [0, 3000], ids=["short", "partly unread"])
@pytest.mark.parametrize(
    "late",
    [["SET a old"], ["PING", "SET a old"], ["MSET a old b old"], ["MULTI", "SET a old", "EXEC"], ["FLUSHDB"],
     [["EVAL", "redis.call('set', KEYS[1], 'old')", 1, "a"]]],
    ids=lambda late: str(late)[:14],
)  # fmt: skip
async def test_a_write_that_would_begin_after_the_deadline_is_dropped(late, filling):
    async with serving(request_timeout=0.05) as served:
        served.holding = {b"a"}
        sent(served, "GET a", *late, *["ECHO filling"] * filling, *late).close()
        await until(served.held)
        await asyncio.sleep(0.06)
        served.holding = set()
        redis = await served.connect()
        await redis("SET a new")
        served.release()
        await until(lambda: len(served.api.sessions) == 1)
        assert await redis("GET a") == b"new"


@pytest.mark.parametrize("has_closed", [False, True])
async def test_only_a_client_that_has_closed_loses_late_writes_and_never_the_message_of_one_that_ran(has_closed):
    async with serving(request_timeout=0.2) as served:
        redis, listener, served.holding = await served.connect(), await served.connect(), {b"a"}
        await listener("SUBSCRIBE news")
        redis.send("SET a 1", "PUBLISH news a", "SET b 1")
        if has_closed:
            redis.writer.write_eof()
        await until(served.held)
        await asyncio.sleep(0.21)
        served.release()
        *replies, last = await redis.read(3)
        assert (replies, (await listener.read())[-1]) == (["+OK", 1], b"a")
        assert last.startswith("-ERR deadline passed" if has_closed else "+OK")


async def test_a_reset_ends_a_command_that_outlasts_the_deadline():
    async with serving(request_timeout=0.05) as served:
        served.holding = {b"a"}
        with sent(served, "MSET a 1 b 1") as client:
            await until(served.held)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await until(lambda: not (served.api.sessions or served.api.listener.tasks))
