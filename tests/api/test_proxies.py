"""The examples of `deploy/proxies/`, with a real nginx and a real HAProxy."""

import asyncio
import contextlib
import re
import shutil
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import unquote_to_bytes

import pytest

from tests.support.api.http_server import DEADLINE_S, Client, a_lonely_node, serving
from tests.support.resp import wire
from zephyr.config import parse_address
from zephyr.local.etcd import free_port

EXAMPLES = Path(__file__).parents[2] / "deploy" / "proxies"
SPELLINGS = ("/", "a//b", "a%2Fb", "%2F%2F", "a/../b", "a%2f..%2fb/", "%25%ff", "a+b%20c", "http://h/x", "%ff" * 16384)


@contextlib.asynccontextmanager
async def connected(port: int) -> AsyncIterator[Client]:
    client = Client(*await asyncio.open_connection("127.0.0.1", port))
    try:
        yield client
    finally:
        client.close()
        with contextlib.suppress(ConnectionError):
            await client.writer.wait_closed()


async def is_listening(port: int) -> bool:
    try:
        async with connected(port):
            return True
    except OSError:
        return False


@contextlib.asynccontextmanager
async def behind(program: str, node_port: int, folder: Path, other_port: int | None = None) -> AsyncIterator[int]:
    """Run a proxy with its example before one node, or two."""
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    port = free_port()
    name, flags = {
        "nginx": ("nginx.conf", ["-p", str(folder), "-e", "stderr", "-g", f"daemon off; pid {folder}/pid;", "-c"]),
        "haproxy": ("haproxy.cfg", ["-f"]),
    }[program]
    text = (EXAMPLES / name).read_text().partition("listen redis")[0]  # tests/redis_clients covers that part
    text = re.sub(r".*127\.0\.0\.1:8081.*\n", "", text) if other_port is None else text
    ports = {"8000": port, "8080": node_port, "8081": other_port}
    text = re.sub("|".join(ports), lambda found: str(ports[found[0]]), text)  # One pass: 48080 is a port too.
    compressing = "http { access_log off; gzip on; gzip_proxied any; gzip_types *; gzip_min_length 1;"
    (folder / name).write_text(text.replace("http {", compressing))
    process = await asyncio.create_subprocess_exec(program, *flags, str(folder / name))
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not await is_listening(port):  # noqa: ASYNC110  # there is no event
                await asyncio.sleep(0.05)
        yield port
    finally:
        process.terminate()
        await process.wait()


def test_each_shared_zone_of_nginx_has_the_eight_pages_that_it_demands_even_of_64_kib():
    sizes = re.findall(r"\bzone[= ]\w+[: ](\d+)([km])", (EXAMPLES / "nginx.conf").read_text())
    assert min(int(number) * {"k": 1, "m": 1024}[unit] for number, unit in sizes) >= 8 * 64


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_keys_and_entity_tags_survive_a_proxy(program, tmp_path):
    async with (
        serving(real_node=a_lonely_node()) as served,
        behind(program, served.address[1], tmp_path) as port,
        connected(port) as client,
    ):
        for spelling in SPELLINGS:
            answer = await client.ask("PUT", f"/kv/{spelling}", b"value")
            assert (answer.status, list(served.node.stored_keys())) == (201, [unquote_to_bytes(spelling)]), spelling
            served.node.forget()
        await client.ask("PUT", "/kv/a", b"value" * 100, Content_Type="text/plain")
        async with connected(port) as other:
            other.send(b"GET /kv/a HTTP/1.1\r\nHost: h\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n")
            head = (await other.ended()).split(b"\r\n\r\n")[0].decode()
        tag = re.search("(?im)^etag: (.*)$", head)[1].strip()
        assert tag.startswith("W/") == (program == "nginx"), "it was compressed"
        assert (await client.ask("PUT", "/kv/a", b"other", If_Match='"x"')).status == 412
        assert (await client.ask("PUT", "/kv/a", b"other", If_Match=tag)).status == 204, head


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_a_node_that_is_paused_fails_no_read(program, tmp_path):
    unanswered = []

    class Paused(asyncio.Protocol):
        """It passes health checks until the first request, so that HAProxy cannot drop it before."""

        def connection_made(self, transport: asyncio.Transport) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            if data.startswith(b"GET /readyz ") and not unanswered:
                self.transport.write(b"HTTP/1.0 200 OK\r\n\r\n")
                self.transport.close()
            else:
                unanswered.append(data)

    async with (
        serving(real_node=a_lonely_node()) as served,
        await asyncio.get_running_loop().create_server(Paused, "127.0.0.1", 0) as paused,
        behind(program, served.address[1], tmp_path, paused.sockets[0].getsockname()[1]) as port,
    ):
        async with connected(served.address[1]) as client:
            await client.ask("PUT", "/kv/a//b%2Fc", b"value")
        for _ in range(2):
            async with connected(port) as client:
                assert (await client.ask("GET", "/kv/a//b%2Fc")).body == b"value"
    assert any(b" /kv/a//b%2Fc " in request for request in unanswered), "the proxy has asked the paused node"


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST"])
async def test_a_write_that_a_node_may_have_applied_is_not_repeated(program, method, tmp_path):
    received = []

    class Dying(asyncio.Protocol):
        """It passes health checks, and closes the connection of any other request."""

        def connection_made(self, transport: asyncio.Transport) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            if data.startswith(b"GET /readyz "):
                self.transport.write(b"HTTP/1.0 200 OK\r\n\r\n")
            else:
                received.append(data)
            self.transport.close()

    async with (
        await asyncio.get_running_loop().create_server(Dying, "127.0.0.1", 0) as first,
        await asyncio.get_running_loop().create_server(Dying, "127.0.0.1", 0) as second,
        behind(program, first.sockets[0].getsockname()[1], tmp_path, second.sockets[0].getsockname()[1]) as port,
        connected(port) as client,
    ):
        assert (await client.ask(method, "/kv/a", b"", If_Match='"1"')).status == 502
    assert len(received) == 1


def test_nginx_listens_only_on_loopback():
    assert re.findall(r"listen (\S+);", (EXAMPLES / "nginx.conf").read_text()) == ["127.0.0.1:8000"]


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_a_silent_machine_fails_no_request(program, tmp_path):
    # Linux drops connection attempts while the backlog is full.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as silent, socket.create_connection(silent.getsockname()):
        async with (
            serving(real_node=a_lonely_node()) as served,
            behind(program, served.address[1], tmp_path, silent.getsockname()[1]) as port,
        ):
            for _ in range(2):
                async with connected(port) as client:
                    assert (await client.ask("GET", "/kv/a")).status == 404


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_a_dead_node_fails_no_request(program, tmp_path):
    async with (
        serving(real_node=a_lonely_node()) as served,
        behind(program, served.address[1], tmp_path, free_port()) as port,
    ):
        for _ in range(4):
            async with connected(port) as client:
                assert (await client.ask("POST", "/kv/n//%2F?incr=1", b"")).status == 200
        async with connected(served.address[1]) as client:
            assert (await client.ask("GET", "/kv/n//%2F")).body == b"4"


@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_a_change_passes_while_its_stream_is_open(program, tmp_path):
    async with (
        wire.serving() as served,
        behind(program, parse_address(served.http.bound_address)[1], tmp_path) as port,
        connected(port) as stream,
        connected(port) as client,
        asyncio.timeout(DEADLINE_S),
    ):
        stream.send(b"GET /changes?prefix=flags HTTP/1.1\r\nHost: h\r\n\r\n")
        await stream.reader.readuntil(b'"reset":true')
        tag = (await client.ask("PUT", "/kv/flags", b"on")).headers["etag"]
        await stream.reader.readuntil(b'"flags":' + tag.encode())
        assert not stream.reader.at_eof()


@pytest.mark.nightly
@pytest.mark.parametrize("program", ["nginx", "haproxy"])
async def test_the_streams_of_300_processes_leave_room_for_requests(program, tmp_path):
    async with wire.serving() as served, contextlib.AsyncExitStack() as stack:
        port = await stack.enter_async_context(behind(program, parse_address(served.http.bound_address)[1], tmp_path))
        for _ in range(300):
            stream = await stack.enter_async_context(connected(port))
            stream.send(b"GET /changes?prefix=flags HTTP/1.1\r\nHost: h\r\n\r\n")
            assert b" 200 " in await asyncio.wait_for(stream.reader.readline(), DEADLINE_S)
        client = await stack.enter_async_context(connected(port))
        assert (await client.ask("GET", "/kv/missing")).status == 404


def test_streams_take_at_most_half_of_the_connections_of_nginx():
    text = (EXAMPLES / "nginx.conf").read_text()
    names = "limit_conn streams", "worker_connections", "worker_rlimit_nofile"
    streams, connections, files = (int(re.search(rf"{name} (\d+);", text)[1]) for name in names)
    assert 2 * streams <= connections / 2 < files / 2
