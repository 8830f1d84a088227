"""An HTTP server on a real socket, in front of a stand-in for the node, and a client for its tests.

A dict of packed records stands for the node, because other tests check what a read or a write does. Clients are raw
sockets, because a polite library cannot misbehave. Time-outs are shortened, and no test sleeps until one is over.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

import pytest
from steady_loops import SteadyAsyncio, SteadyUvloop
from waiting import NEVER_S, WAIT_MAX_S

from zephyr.api.admission import Admission
from zephyr.api.client_socket import Step
from zephyr.api.http.conditions import is_met
from zephyr.api.server import HttpApi, HttpLimits
from zephyr.config import Settings, parse_address
from zephyr.node import Node
from zephyr.protocol.events import EvictionRequested, Started, TimerFired
from zephyr.protocol.model import (
    AnyRequest,
    ExplainRequest,
    Explanation,
    Failure,
    FlushRequest,
    Instant,
    Member,
    Outcome,
    ReadRequest,
    ReplicaState,
    Request,
    ScanCursor,
    ScanPage,
    ScanRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.ring.slots import key_slot
from zephyr.runtime.client_security import ClientSecurity
from zephyr.store.record import (
    HybridLogicalClock,
    pack_record,
    record_content_type,
    record_expires_unix_ms,
    record_value,
    record_version,
)
from zephyr.system import watched_files
from zephyr.system.clock import monotonic_s
from zephyr.telemetry.metrics import Metrics

DEADLINE_S = WAIT_MAX_S
"""Limit for every wait of these tests, far above the usual time."""
PATIENT = HttpLimits(header_s=NEVER_S, body_progress_s=NEVER_S, stall_s=NEVER_S, hoard_s=NEVER_S, linger_s=NEVER_S)
"""No timer closes a connection while a test waits for something else to close it."""
QUICK = HttpLimits(
    header_s=0.3, body_progress_s=0.3, body_s=0.9, idle_s=0.5, stall_s=0.5, answer_s=2.0, linger_s=0.5, close_s=0.3
)


def on_both_loops(test: Callable[[], Awaitable[None]]) -> Callable[..., None]:
    """Run a test once on asyncio's own loop and once on uvloop."""

    @pytest.mark.parametrize("loop_factory", [SteadyAsyncio, SteadyUvloop], ids=["asyncio", "uvloop"])
    def run(loop_factory):
        with asyncio.Runner(loop_factory=loop_factory) as runner:
            runner.run(asyncio.wait_for(test(), 2 * WAIT_MAX_S))

    run.__name__, run.__doc__ = test.__name__, test.__doc__
    return run


def now() -> Instant:
    return Instant(monotonic_s(), time.time_ns() // 1_000_000)


async def until(condition: Callable[[], Any], what: str) -> None:
    """Wait for a condition."""
    give_up_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < give_up_s, f"not in time: {what}"
        await asyncio.sleep(0.005)


class FakeNode:
    """Stands for a node: keeps records in a dict, and remembers the requests."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.asked: list[Request] = []
        self.waiting: list[asyncio.Task] = []
        self.scanned: list[ScanRequest] = []
        self.flushed: list[FlushRequest] = []
        self.dispatched: list[EvictionRequested] = []
        self.clock = HybridLogicalClock("n1")
        self.failing: Exception | None = None
        self.gate: asyncio.Event | None = None
        """Closed: requests wait for it."""

    def submit(self, request: AnyRequest, _now: Instant, done: Callable[[int, Any], None]) -> Outcome | int:
        if isinstance(request, FlushRequest):
            return self.flush(request)
        if isinstance(request, ScanRequest):
            work = self.scan(request)
        elif isinstance(request, ExplainRequest):
            work = self.explain(request.key)
        else:
            self.asked.append(request)
            if self.failing is not None:
                raise self.failing
            if self.gate is None:
                return self.decide(request)
            work = self.decide_later(request, self.gate)
        request_id, task = len(self.waiting), asyncio.ensure_future(work)
        task.add_done_callback(lambda _: task.cancelled() or done(request_id, task.result()))
        self.waiting.append(task)
        return request_id

    async def decide_later(self, request: Request, gate: asyncio.Event) -> Outcome:
        await gate.wait()
        return self.decide(request)

    def decide(self, request: Request) -> Outcome:
        if isinstance(request, ReadRequest):
            return Outcome(record=self.records.get(request.key), answered=2, asked=3)
        if isinstance(request, UpdateRequest):
            return self.update(request)
        existed = request.key in self.records
        if request.value is None:
            self.records.pop(request.key, None)
            return Outcome(version=self.clock.stamp(now().unix_ms), existed=existed)
        return self.put(request.key, request.value, request.content_type, self.deadline(request.ttl_ms))

    def deadline(self, ttl_ms: int | None) -> int:
        return now().unix_ms + ttl_ms if ttl_ms else 0

    def put(self, key: bytes, value: bytes, content_type: bytes, expires_unix_ms: int) -> Outcome:
        existed = key in self.records
        version = self.clock.stamp(now().unix_ms)
        self.records[key] = pack_record(
            version,
            value,
            expires_unix_ms=expires_unix_ms,
            content_type=content_type or b"application/octet-stream",
        )
        return Outcome(record=self.records[key], version=version, existed=existed)

    def update(self, request: UpdateRequest) -> Outcome:
        stands = self.records.get(request.key)
        for condition in request.conditions:
            is_so = not condition.is_match if stands is None else is_met(condition, record_version(stands))
            if not is_so:
                return Outcome(Failure.PRECONDITION)
        if request.kind == "put":
            return self.put(request.key, request.value, request.content_type, self.deadline(request.ttl_ms))
        if request.kind == "delete":
            return self.decide(WriteRequest(request.key, None))
        if request.kind == "expire":
            if stands is None:
                return Outcome(Failure.ABSENT, "no value is stored under this key")
            expires_unix_ms = self.deadline(request.ttl_ms)
            return self.put(request.key, record_value(stands), record_content_type(stands), expires_unix_ms)
        if stands is None:
            return self.put(request.key, b"%d" % request.step, request.content_type, self.deadline(request.ttl_ms))
        try:
            number = int(record_value(stands)) + request.step
        except ValueError:
            return Outcome(Failure.NOT_A_NUMBER)
        return self.put(request.key, b"%d" % number, record_content_type(stands), record_expires_unix_ms(stands))

    def flush(self, request: FlushRequest) -> Outcome:
        self.flushed.append(request)
        if request.prefix == b"late":
            return Outcome(Failure.UNKNOWN, "n3 may still answer with older values")
        self.records = {key: record for key, record in self.records.items() if not key.startswith(request.prefix)}
        return Outcome(version=request.version)

    async def scan(self, request: ScanRequest) -> ScanPage:
        """List at most two keys at a time, as a cluster does that goes from slot to slot."""
        self.scanned.append(request)
        places = sorted((key_slot(key), key) for key in self.records)
        left = [place for place in places if place > request.cursor and place[1].startswith(request.prefix)]
        keys = tuple(key for _, key in left[: min(2, request.limit)])
        more = len(left) > len(keys)
        return ScanPage(keys=keys, cursor=ScanCursor(key_slot(keys[-1]), keys[-1]) if more else None)

    async def explain(self, key: bytes) -> Explanation:
        if key == b"refused":
            return Explanation(key, key_slot(key), (), (), Failure.OVERLOADED, "enough is asked")
        version = record_version(self.records[key]) if key in self.records else b""
        state = "value" if version else "absent"
        replicas = (
            ReplicaState("n2", state, version, 1234 if version else 0, is_in_sync=True, is_owner=True, hinted=()),
            ReplicaState("n1", "unreachable", b"", 0, is_in_sync=False, is_owner=False, hinted=("n3", "n4")),
        )
        return Explanation(key, key_slot(key), ("n2", "n3"), replicas)


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes
    line: str = ""

    @property
    def problem(self) -> str:
        """The last part of the problem's type."""
        assert self.headers["content-type"] == "application/problem+json"
        document = json.loads(self.body)
        assert document["status"] == self.status
        return document["type"].removeprefix("urn:zephyr:problem:")

    @property
    def closes(self) -> bool:
        return self.headers.get("connection") == "close"


@dataclass
class Client:
    """One raw connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    async def answer(self, method: str = "GET") -> Answer:
        """Read one answer to a request with this method."""
        async with asyncio.timeout(DEADLINE_S):
            head = (await self.reader.readuntil(b"\r\n\r\n")).decode("latin-1")
            line, *lines = head[:-4].split("\r\n")
            headers: dict[str, str] = {}
            for item in lines:
                name, _, value = item.partition(": ")
                assert name.lower() not in headers or name == "WWW-Authenticate", f"{name} twice"
                headers.setdefault(name.lower(), value)
            status = int(line.split()[1])
            bodiless = method == "HEAD" or status in {100, 204, 304}
            body = b"" if bodiless else await self.reader.readexactly(int(headers["content-length"]))
            return Answer(status, headers, body, line)

    async def ask(self, method: str, target: str, body: bytes | None = None, **headers: str) -> Answer:
        lines = [f"{method} {target} HTTP/1.1", "Host: h"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        if body is not None:
            lines.append(f"Content-Length: {len(body)}")
        self.send("\r\n".join([*lines, "", ""]).encode("utf-8", "surrogateescape") + (body or b""))
        return await self.answer(method)

    async def ended(self) -> bytes:
        """Return all bytes until the node closes the connection, which it must; a reset is an error."""
        async with asyncio.timeout(DEADLINE_S):
            return await self.reader.read()

    async def is_usable(self) -> bool:
        return (await self.ask("GET", "/livez")).status == 200

    def close(self) -> None:
        self.writer.close()


@dataclass
class Served:
    api: HttpApi
    node: FakeNode
    metrics: Metrics
    clients: list[Client] = field(default_factory=list)

    @property
    def address(self) -> tuple[str, int]:
        return parse_address(self.api.bound_address)

    @property
    def admission(self) -> Admission:
        return self.api.commands.admission

    async def connect(self, receive_buffer_bytes: int = 0) -> Client:
        sock = socket.socket()
        if receive_buffer_bytes:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer_bytes)
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, self.address)
        # A small limit: else the stream would read ahead for a client that does not want to read.
        client = Client(*await asyncio.open_connection(sock=sock, limit=receive_buffer_bytes or 1 << 20))
        self.clients.append(client)
        return client

    def closed(self, cause: str) -> int:
        """How many connections the node ended for this cause."""
        return self.metrics.connections_closed[cause]

    def is_reading_a_body(self) -> bool:
        return self.is_any_in("body", "rest")

    def is_reading_headers(self) -> bool:
        return any(connection._parser.is_in_headers for connection in self.api.listener.open)

    def is_reading_paused(self) -> bool:
        return any(not connection.transport.is_reading() for connection in self.api.listener.open)

    def is_any_in(self, *steps: Step) -> bool:
        return any(connection.step in steps for connection in self.api.listener.open)

    def is_every_connection_gone(self) -> bool:
        return not (self.api.listener.open or self.api.listener.closing)

    def open(self) -> int:
        assert self.metrics.connections is not None
        return self.metrics.connections()


@contextlib.asynccontextmanager
async def serving(
    limits: HttpLimits = PATIENT, real_node: Node | None = None, clock: Callable[[], Instant] = now, **values: Any
) -> AsyncIterator[Served]:
    node, metrics = FakeNode(), Metrics()
    config = replace(Settings(id="n1", http="127.0.0.1:0"), **values)
    api = HttpApi(config, backend=node, dispatch=node.dispatched.append, now=clock, metrics=metrics, limits=limits)
    await api.bind()
    api.serve(real_node or Node(replace(config, etcd=()), a_member(), random.Random(1), now()))
    served = Served(api, node, metrics)
    try:
        yield served
    finally:
        if node.gate is not None:
            node.gate.set()
        for client in served.clients:
            client.close()
        await api.close()


@contextlib.asynccontextmanager
async def reloading(served: Served) -> AsyncIterator[None]:
    """Load the tokens and the certificate of the settings, and follow their files. It sets `served.security`."""
    served.security = ClientSecurity(served.api.commands.settings, served.api)
    served.api.pages.security_status = lambda: {"security": served.security.status("")}
    with patch.multiple(watched_files, POLL_INTERVAL_S=0.05, SETTLE_S=0.01):
        watching = asyncio.create_task(served.security.watch())
        try:
            yield
        finally:
            watching.cancel()
            await asyncio.wait([watching])


def a_member() -> Member:
    return Member("n1", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", epoch=1)


def a_lonely_node(memory: int = 1 << 24, **values: Any) -> Node:
    """A real node without etcd or peers: it owns everything."""
    moment = now()
    past = [Instant(moment.monotonic_s - ago / 10, moment.unix_ms - 100 * ago) for ago in range(50, 0, -1)]
    node = Node(Settings(id="n1", etcd=(), memory=memory, **values), a_member(), random.Random(1), past[0])
    node.handle(Started(), past[0])
    for then in (*past, moment):  # A new cluster waits a while for others.
        node.handle(TimerFired(), then)
        while node.deadline() <= then.monotonic_s:
            node.handle(TimerFired(), then)
    assert node.readiness() == ()
    return node


def stored(served: Served, key: bytes, size: int) -> None:
    served.node.records[key] = pack_record(served.node.clock.stamp(now().unix_ms), bytes(size))
