"""An HTTP server on a real socket, in front of a real node without peers, and a client for its tests.

Clients are raw sockets, because a polite library cannot misbehave. Time-outs are shortened, and no test sleeps until
one is over.
"""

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

from tests.support.steady_loops import SteadyAsyncio, SteadyUvloop
from tests.support.waiting import NEVER_S, WAIT_MAX_S
from zephyr.api.admission.controller import AdmissionController
from zephyr.api.client_socket import Step
from zephyr.api.server import HttpApi, HttpLimits
from zephyr.config import Settings, parse_address
from zephyr.documents.info import SecurityInfo
from zephyr.documents.setup import SetupState, no_setup
from zephyr.node import Node
from zephyr.node.view import NodeView
from zephyr.protocol.events import CompleteQuery, CompleteRequest, Event, Started, TimerFired
from zephyr.protocol.model import AnyRequest, Instant, Member, Outcome, QueryRequest
from zephyr.resources.ledger import MemoryLedger
from zephyr.ring.slots import key_slot
from zephyr.runtime.client_security import ClientSecurity
from zephyr.store.record import (
    pack_record,
    record_is_tombstone,
)
from zephyr.system import watched_files
from zephyr.system.clock import monotonic_s
from zephyr.telemetry.metrics import Metrics

DEADLINE_S = WAIT_MAX_S
"""Limit for every wait of these tests, far above the usual time."""
START_STEPS = 50
"""Tenths of a second in which a node without peers gets ready."""
AMPLE_BYTES = 1 << 32
"""Memory in which the largest value of these tests has room."""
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
    """Poll at a fixed pace, unlike `waiting.until`: tests act between short timers, or send a byte at each poll."""
    give_up_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < give_up_s, f"not in time: {what}"
        await asyncio.sleep(0.005)


class TappedNode:
    """A real node behind a tap, which remembers each request, and can hold it back or fail it.

    To get a result that only a cluster gives, replace `decide`.
    """

    def __init__(self, core: Node | None = None, settings: Settings | None = None) -> None:
        """Without a `core`, it has a node of its own. That starts at the first request, which many tests never make."""
        self.core = core or _a_new_node(replace(settings or Settings(id="n1"), memory=AMPLE_BYTES))
        self._is_started = core is not None
        self.asked: list[AnyRequest] = []
        self.dispatched: list[Event] = []
        self.failing: Exception | None = None
        self.gate: asyncio.Event | None = None
        """Closed: requests wait for it."""
        self._waiting: list[asyncio.Task] = []

    def submit(self, request: AnyRequest, _now: Instant, done: Callable[[int, Any], None]) -> Outcome | int:
        self.started()
        self.asked.append(request)
        if self.failing is not None:
            raise self.failing
        if self.gate is None and not isinstance(request, QueryRequest):
            return self.decide(request)
        request_id, task = len(self._waiting), asyncio.ensure_future(self._decide_later(request, self.gate))
        task.add_done_callback(lambda _: task.cancelled() or done(request_id, task.result()))
        self._waiting.append(task)
        return request_id

    def dispatch(self, event: Event) -> None:
        self.dispatched.append(event)

    def try_open_stream(self, *_arguments: Any) -> bool:
        """Have no room for change streams, which need the timers of a driver."""
        return False

    def register(self, request: type, handler: Callable[..., Any]) -> None:
        self.core.services.add(request, handler)

    async def _decide_later(self, request: AnyRequest, gate: asyncio.Event | None) -> Any:
        if gate is not None:
            await gate.wait()
        return self.decide(request)

    def decide(self, request: AnyRequest) -> Any:
        """Run the node until the request has its result. Without peers, it has nothing to wait for."""
        node = self.started()
        _catch_up(node, now())
        result = node.submit(request, now())
        give_up_s = time.monotonic() + DEADLINE_S
        while not isinstance(result, Outcome):
            assert time.monotonic() < give_up_s, f"no result for {request}"
            for effect in node.end_turn(now())[0] if node.has_output() else node.handle(TimerFired(), now()):
                if isinstance(effect, CompleteRequest | CompleteQuery) and effect.request_id == result:
                    return effect.outcome if isinstance(effect, CompleteRequest) else effect.result
        return result

    def started(self) -> Node:
        if not self._is_started:
            self._is_started = True
            _start(self.core)
        return self.core

    def put(self, key: bytes, value: bytes, **fields: Any) -> None:
        """Store a value unasked, even one that is too large for a request."""
        record = pack_record(self.started().clock.stamp(now().unix_ms), value, **fields)
        self.core.store.apply(key_slot(key), key, record, now().unix_ms)

    def stored_keys(self) -> set[bytes]:
        """Return the keys that have a value."""
        store = self.core.store
        entries = [entry for slot in store.occupied_slots() for entry in store.entries(slot).items()]
        return {key for key, record in entries if not record_is_tombstone(record)}

    def forget(self) -> None:
        """Forget the requests so far, and what they have stored."""
        for request in self.asked:
            if hasattr(request, "key"):
                self.core.store.drop_slot(key_slot(request.key))
        self.asked.clear()


class QuietHost:
    """An `ApiHost` that has nothing to report."""

    def are_peers_behind(self) -> bool:
        return False

    def redis_port(self) -> None:
        return None

    def security_status(self) -> SecurityInfo:
        return {
            "keyring": {"fingerprints": [], "plaintext": "", "problem": ""},
            "security": {"tokens": None, "tls": "off", "certificate_serial": None, "exposures": [], "notices": []},
        }

    def setup_status(self) -> SetupState:
        return no_setup()

    def notices(self) -> list[str]:
        return []

    problems = notices


class AmpleDisk:
    """A `Disk` that grants every reservation."""

    async def reserve(self, _size_bytes: int) -> tuple[str, str]:
        return "", ""

    async def unreserve(self) -> None:
        pass

    def status(self) -> tuple[list[str], list[str]]:
        return [], []


def an_api(
    settings: Settings,
    backend: Any,
    limits: HttpLimits | None = None,
    clock: Callable[[], Instant] = now,
    ledger: MemoryLedger | None = None,
) -> HttpApi:
    """A server that is not bound, and whose node is still starting."""
    ledger = ledger or MemoryLedger(settings)
    return HttpApi(
        settings, backend=backend, host=QuietHost(), disk=AmpleDisk(), now=clock, metrics=Metrics(clock, ledger),
        limits=limits, ledger=ledger,
    )  # fmt: skip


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
    node: TappedNode
    metrics: Metrics
    clients: list[Client] = field(default_factory=list)

    @property
    def address(self) -> tuple[str, int]:
        return parse_address(self.api.bound_address)

    @property
    def admission(self) -> AdmissionController:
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
    config = replace(Settings(id="n1", http="127.0.0.1:0"), **values)
    node = TappedNode(real_node, config)
    api = an_api(config, node, limits, clock)
    await api.bind()
    api.serve(NodeView(node.core))
    served = Served(api, node, api.commands.metrics)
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
    quiet = served.api.pages.host.security_status()
    served.api.pages.host.security_status = lambda: {**quiet, "security": served.security.status("")}
    with patch.multiple(watched_files, POLL_INTERVAL_S=0.05, SETTLE_S=0.01):
        watching = asyncio.create_task(served.security.watch())
        try:
            yield
        finally:
            watching.cancel()
            await asyncio.wait([watching])


def a_member() -> Member:
    return Member("n1", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", epoch=1)


def _a_new_node(settings: Settings, ledger=None) -> Node:
    ledger = ledger or MemoryLedger(settings)
    return Node(replace(settings, etcd=()), a_member(), random.Random(1), _before(now(), START_STEPS), ledger)


def _before(moment: Instant, steps: int) -> Instant:
    return Instant(moment.monotonic_s - steps / 10, moment.unix_ms - 100 * steps)


def _start(node: Node) -> None:
    """Start a node in the past, because a new cluster waits a while for others."""
    moment = now()
    node.handle(Started(), _before(moment, START_STEPS))
    for steps in range(START_STEPS, -1, -1):
        _catch_up(node, _before(moment, steps))
    assert node.readiness() == ()


def _catch_up(node: Node, moment: Instant) -> None:
    while node.deadline() <= moment.monotonic_s:
        node.handle(TimerFired(), moment)


def a_lonely_node(memory: int = 1 << 24, ledger=None, **values: Any) -> Node:
    """A real node without etcd or peers: it owns everything."""
    node = _a_new_node(Settings(id="n1", memory=memory, **values), ledger)
    _start(node)
    return node


def stored(served: Served, key: bytes, size: int) -> None:
    served.node.put(key, bytes(size))
