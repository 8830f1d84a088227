"""Which connections the proxy of the Compose cluster ends, and which it leaves alone, on both of its ports.

The clients are plain sockets, because a library may reconnect and retry, and so hide what the proxy did.
"""

import asyncio
import contextlib
import re
import ssl
import time
from dataclasses import dataclass

import pytest

from tests.support.clients.abandoned_bulk import revived_after_timeout
from tests.support.deploy.compose_checkout import COMPOSE, Checkout
from tests.support.waiting import promised, until
from zephyr.chaos.drivers.containers import run

pytestmark = [
    pytest.mark.containers,
    pytest.mark.nightly,
    pytest.mark.timeout(600),
    pytest.mark.parametrize("version", [2]),
]

HOST, HTTP_PORT, REDIS_PORT = "127.0.0.2", 18410, 18409
NODES = 3
READ_MAX_S = 2
ENDS_WITHIN_S = 11
BEYOND_THE_WATCHDOG_S = 14
BEYOND_ALL_TIMEOUTS_S = 135
open_and_locked = pytest.mark.parametrize("proxy", ["open", "locked"], indirect=True)


@dataclass
class Connection:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    token: str
    node: str = ""
    """The node that sent the last HTTP response."""

    def abort(self) -> None:
        self.writer.transport.abort()

    async def until(self, end: bytes) -> bytes:
        """Read up to these bytes. Return nothing if the connection ends first."""
        try:
            return await self.reader.readuntil(end)
        except asyncio.IncompleteReadError, ConnectionError:
            return b""

    async def command(self, line: str, end: bytes = b"\r\n") -> bytes:
        self.writer.write(f"{line}\r\n".encode())
        return await self.until(end)

    def begin(self, request: str, body_bytes: int = 0) -> None:
        head = f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {body_bytes}\r\n"
        head += f"Authorization: Bearer {self.token}\r\n" if self.token else ""
        self.writer.write(f"{head}\r\n".encode())

    async def status(self) -> int | None:
        """Read a whole response. Return None if the connection ends instead."""
        head = (await self.until(b"\r\n\r\n")).decode().lower()
        headers = dict(re.findall(r"(\S+): (.*)\r", head))
        self.node = headers.get("x-zephyr-coordinator", "")
        await self.reader.readexactly(int(headers.get("content-length", 0)))
        return int(head.split()[1]) if head else None

    async def ask(self, request: str, body: bytes = b"") -> int | None:
        self.begin(request, len(body))
        self.writer.write(body)
        return await self.status()

    async def upload_slowly(self, key: str) -> int | None:
        self.begin(f"PUT /kv/{key}", BEYOND_THE_WATCHDOG_S)
        for _ in range(BEYOND_THE_WATCHDOG_S):
            await asyncio.sleep(1)
            self.writer.write(b"x")
        return await self.status()


@dataclass
class Proxy:
    checkout: Checkout
    stack: contextlib.ExitStack
    tls: ssl.SSLContext | None = None
    token: str = ""

    async def connect(self, port: int = HTTP_PORT) -> Connection:
        reader, writer = await asyncio.open_connection(HOST, port, ssl=self.tls, limit=1 << 18)
        connection = Connection(reader, writer, self.token)
        self.stack.callback(connection.abort)  # This keeps the writer alive, which warns if it is collected while open.
        return connection

    async def redis(self) -> Connection:
        connection = await self.connect(REDIS_PORT)
        if self.token:
            assert (await connection.command("GET a")).startswith(b"-NOAUTH")
            assert await connection.command(f"AUTH {self.token}") == b"+OK\r\n"
        assert await connection.command("PING") == b"+PONG\r\n"
        return connection

    async def subscriber(self) -> Connection:
        connection = await self.redis()
        assert await connection.command("SUBSCRIBE news", b":1\r\n")
        return connection

    async def one_for_each_node(self) -> list[Connection]:
        """Return used connections. Without TLS, each request goes to the next node, whichever connection it is on."""
        found = {}

        async def has_all() -> bool:
            connection = await self.connect()
            await connection.ask("GET /kv/missing")
            found[connection.node] = connection
            return len(found) == NODES

        await until(has_all)
        return list(found.values())

    async def node_of_redis_clients(self) -> str:
        for node in await self.checkout.nodes():
            sockets = await run("docker", "exec", node.id, "sh", "-c", "cat /proc/net/tcp*")
            if re.search(rf":{6379:X} \S+ 01 ", sockets):  # 01 is the state "established".
                return node.id
        raise AssertionError("no node has a Redis client")


@pytest.fixture
async def proxy(request, new_checkout):
    ports = {"PORTS": "18411-18419", "REDIS_PORTS": "18420-18429", "PROXY_PORT": str(HTTP_PORT)}
    checkout = new_checkout(BIND=HOST, PROXY_REDIS_PORT=str(REDIS_PORT), **ports)
    (checkout.folder / "slow-stop.yml").write_text("services: {node: {environment: {ZEPHYR_SHUTDOWN_DELAY: 25s}}}")
    compose = f"{COMPOSE} -f deploy/redis.yml -f deploy/proxy-port.yml -f slow-stop.yml"
    with contextlib.ExitStack() as stack:
        proxy = Proxy(checkout, stack)
        if request.param == "locked":
            compose += " -f deploy/locked.yml"
            await checkout.shell(f"rm -rf deploy/secrets; deploy/create-secrets.sh --compose deploy/secrets {HOST}")
            proxy.tls = ssl.create_default_context(cafile=checkout.folder / "deploy/secrets/ca.crt")
            proxy.token = (checkout.folder / "deploy/secrets/admin.token").read_text().strip()
        await checkout.shell(f"{compose} up -d --scale node={NODES}")
        assert (await checkout.published())["proxy"] == {f"{HOST}:{HTTP_PORT}", f"{HOST}:{REDIS_PORT}"}

        async def has_all_nodes_in_each_backend() -> bool:
            log = await checkout.shell(f"{COMPOSE} logs proxy 2>&1")
            return "DOWN" not in dict(re.findall(r"Server (\S+) is (UP|DOWN),", log)).values()

        await until(has_all_nodes_in_each_backend)
        yield proxy


@open_and_locked
@pytest.mark.parametrize("fault", ["pause", "disconnect"])
async def test_a_write_to_a_silent_node_ends_and_is_not_repeated(proxy, fault):
    writers, pooled, subscriber = await proxy.one_for_each_node(), await proxy.redis(), await proxy.subscriber()
    victim, network = await proxy.node_of_redis_clients(), f"{proxy.checkout.project}_default"
    inject, undo = {
        "pause": ("pause", "unpause"),
        "disconnect": (f"network disconnect {network}", f"network connect --alias node {network}"),
    }[fault]
    for turn, writer in enumerate(writers):  # The head ties the request to a node.
        writer.begin(f"PUT /kv/{turn}", 1)
    await run("docker", *inject.split(), victim)
    try:
        for writer in writers:
            writer.writer.write(b"x")
        async with asyncio.timeout(promised(ENDS_WITHIN_S)):
            assert await pooled.command("INCR counter") == b""
            assert await subscriber.until(b"\n") == b""
            statuses = [await writer.status() for writer in writers]
        (lost,) = (turn for turn, status in enumerate(statuses) if status != 201)
        assert statuses[lost] in (502, None)
        assert await (await proxy.redis()).command("SET other 1") == b"+OK\r\n"
    finally:
        await run("docker", *undo.split(), victim)
    await proxy.one_for_each_node()
    assert await (await proxy.redis()).command(f"EXISTS counter {lost}") == b":0\r\n"


@pytest.mark.parametrize("proxy", ["open"], indirect=True)
async def test_no_read_waits_for_a_paused_node(proxy):
    async def read_steadily(key: str) -> list[float]:
        connection, seconds = await proxy.connect(), []
        for _ in range(10 * BEYOND_THE_WATCHDOG_S):
            began_s = time.monotonic()
            assert await connection.ask(f"GET /kv/{key}") == 200
            seconds.append(time.monotonic() - began_s)
            await asyncio.sleep(0.1)
        return seconds

    keys, writer = "abcdef", await proxy.connect()
    assert {await writer.ask(f"PUT /kv/{key}", b"value") for key in keys} == {201}
    victim = (await proxy.checkout.nodes())[0].id
    readers = asyncio.gather(*map(read_steadily, keys))
    await run("docker", "pause", victim)
    try:
        slowest_s = max(map(max, await readers))
    finally:
        await run("docker", "unpause", victim)
    print(f"slowest read: {slowest_s:.2f} s")  # noqa: T201
    assert slowest_s < promised(READ_MAX_S)
    await proxy.one_for_each_node()


@pytest.mark.networks
@pytest.mark.parametrize("proxy", ["open"], indirect=True)
async def test_a_client_that_times_out_during_a_long_command_and_closes_revives_nothing(proxy):
    await proxy.redis()
    process = await run("docker", "inspect", "--format", "{{.State.Pid}}", await proxy.node_of_redis_clients())
    for command in ("MSET", "EXEC"):
        assert await revived_after_timeout(command, f"{HOST}:{REDIS_PORT}", int(process)) == []


@pytest.mark.parametrize("proxy", ["open"], indirect=True)
async def test_reads_and_long_timeouts_outlast_a_pause(proxy):
    async def begin_at_each_node(request: str, body_bytes: int = 0) -> list[Connection]:
        connections = [await proxy.connect() for _ in range(NODES)]
        for turn, connection in enumerate(connections):
            connection.begin(request.format(turn), body_bytes)
        return connections

    def statuses(connections: list[Connection]) -> asyncio.Future[list[int | None]]:
        return asyncio.gather(*(connection.status() for connection in connections))

    victim = (await proxy.checkout.nodes())[0].id
    # The heads tie the writes to their nodes before the first read, which could otherwise take the victim's turn.
    patient_writers = await begin_at_each_node("PUT /kv/patient-{}?timeout=60s", 1)
    hasty_writers = await begin_at_each_node("PUT /kv/hasty-{}?timeout=3s", 1)
    await run("docker", "pause", victim)
    try:
        for connection in patient_writers + hasty_writers:
            connection.writer.write(b"x")
        patient, hasty, reads = statuses(patient_writers), statuses(hasty_writers), []
        for _ in range(4 * BEYOND_THE_WATCHDOG_S):  # Also the last one that the victim gets must be retried.
            reads.append(statuses(await begin_at_each_node("GET /kv/missing")))
            await asyncio.sleep(0.25)
        assert await asyncio.gather(*reads) == [[404] * NODES] * len(reads)
        assert [status for status in await hasty if status != 201] in ([502], [None])  # HAProxy 2.6, and 3.2
        assert not patient.done()
    finally:
        await run("docker", "unpause", victim)
    await patient
    assert victim in {item.node for item in patient_writers}  # Out of the ring, it may answer 503.


@open_and_locked
async def test_slow_transfers_streams_and_idle_connections_go_on(proxy):
    pooled, subscriber = await proxy.redis(), await proxy.subscriber()
    download, upload, events = [await proxy.connect() for _ in range(3)]
    events.begin("GET /debug/events")
    stream = asyncio.create_task(events.reader.read())
    assert await download.ask("PUT /kv/large", bytes(1 << 20)) == 201
    downloads = 40  # More than all buffers on the way can hold.
    for _ in range(downloads):
        download.begin("GET /kv/large")
    assert await upload.upload_slowly("slow") == 201
    assert [await download.status() for _ in range(downloads)] == [200] * downloads
    await asyncio.sleep(BEYOND_ALL_TIMEOUTS_S - BEYOND_THE_WATCHDOG_S)
    assert await pooled.command("PUBLISH news hello") == b":1\r\n"
    assert await subscriber.until(b"hello")
    assert stream.cancel(), "the stream of events has ended"


@open_and_locked
@pytest.mark.networks
async def test_nodes_that_are_unready_or_accept_no_connections_finish_their_requests(proxy):
    """A stopping node is first the one, and then the other for as long as its data is being copied."""
    unready, refusing, _ = await proxy.checkout.nodes()
    process = (await run("docker", "inspect", "--format", "{{.State.Pid}}", refusing.id)).strip()
    connections = await proxy.one_for_each_node()
    uploads = asyncio.gather(*(item.upload_slowly(f"slow-{turn}") for turn, item in enumerate(connections)))
    await run("docker", "kill", "--signal", "TERM", unready.id)
    refuse = "iptables -A INPUT -p tcp --syn --dport 8080 -j REJECT --reject-with tcp-reset"
    await run("nsenter", "--net", "--target", process, *refuse.split())
    assert await uploads == [201] * NODES
    assert len({connection.node for connection in connections}) == NODES
