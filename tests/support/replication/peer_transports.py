"""Peer transports on loopback, joined with each other and with peers that misbehave."""

import asyncio
import random
import socket
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Any

from msgspec.structs import replace as changed

from tests.support.waiting import WAIT_MAX_S
from zephyr.config import Settings, parse_address
from zephyr.peer.host import PeerHost
from zephyr.peer.late import LateAnswer
from zephyr.peer.tcp import PeerTransport
from zephyr.protocol.calls import Later, Services
from zephyr.protocol.events import PeerConnected, PeerDisconnected, PeerEvent, PeerRefused, SendPeer
from zephyr.protocol.frames import FrameDecoder, encode_hello, encode_reply, encode_request
from zephyr.protocol.identity import ClusterIdentity
from zephyr.protocol.limits import frame_bytes_max
from zephyr.protocol.model import PROTOCOL_MAX, PROTOCOL_MIN, Address, Member, NodeId
from zephyr.protocol.operations.cluster import Relay
from zephyr.protocol.peer import Frame, Hello, Operation, Request, Status
from zephyr.resources.ledger import MemoryLedger
from zephyr.system.clock import monotonic_s
from zephyr.system.pauses import Pauses

VALUE_MAX = 1 << 20
VERSION = b"ring" * 4
ANY_PORT = "127.0.0.1:0"


class Changes:
    """Wakes all waits for a condition after each change."""

    def __init__(self) -> None:
        self._waiting: set[asyncio.Event] = set()

    def happened(self) -> None:
        for event in self._waiting:
            event.set()

    async def until(self, condition: Callable[[], Any]) -> None:
        event = asyncio.Event()
        self._waiting.add(event)
        try:
            async with asyncio.timeout(WAIT_MAX_S):
                while not condition():
                    await event.wait()
                    event.clear()
        finally:
            self._waiting.discard(event)


async def polled(condition: Callable[[], Any]) -> None:
    """Wait for a condition that no callback announces."""
    async with asyncio.timeout(WAIT_MAX_S):
        while not condition():  # noqa: ASYNC110  # see above
            await asyncio.sleep(0.001)


class Node:
    """A transport, and all events that it reported to its host."""

    def __init__(self, node_id: NodeId, changes: Changes, cluster: str = "dev", value_max: int = VALUE_MAX) -> None:
        self.changes = changes
        self.member = Member(node_id, "127.0.0.1:1", "127.0.0.1:1", ANY_PORT, epoch=1)
        self.settings = Settings(id=node_id, cluster=cluster, peer=ANY_PORT, value_max=value_max)
        self.records: dict[bytes, bytes] = {}
        self.served: list[tuple[int, tuple[Any, ...], bytes]] = []
        self.replies: dict[int, tuple[int, tuple[Any, ...]]] = {}
        self.failures: dict[int, tuple[str, bool]] = {}
        self.connections: list[Member | tuple[NodeId, str]] = []
        self.refusals: list[PeerRefused] = []
        self.call_id = 0
        self.identity = ClusterIdentity()
        self.in_call = False
        self.pauses = Pauses()
        self.transport = self._transport()

    def _transport(self) -> PeerTransport:
        host = PeerHost(
            identity=lambda: self.member,
            ring_version=lambda: VERSION,
            serve=self._serve,
            replied=self._replied,
            failed=self._failed,
            dispatch=self._dispatch,
            next_call_id=count(1 << 32).__next__,
            pauses=self.pauses,
            cluster=lambda: self.identity,
        )
        return PeerTransport(self.settings, host, random.Random(7), MemoryLedger(self.settings))

    async def start(self, address: Address = ANY_PORT) -> Node:
        self.settings = replace(self.settings, peer=address)
        self.transport = self._transport()
        await self.transport.bind()
        await self.transport.start()
        self.member = changed(self.member, peer=self.transport.address)
        return self

    def _heard(self, into: list[Any], what: Any) -> None:
        assert not self.in_call
        into.append(what)
        self.changes.happened()

    def _dispatch(self, event: PeerEvent) -> None:
        match event:
            case PeerConnected(member=member):
                self._heard(self.connections, member)
            case PeerDisconnected(node_id=node_id, reason=reason):
                self._heard(self.connections, (node_id, reason))
            case PeerRefused():
                self._heard(self.refusals, event)

    def _serve(
        self, operation: int, arguments: tuple[Any, ...], version: bytes
    ) -> tuple[int, tuple[Any, ...]] | LateAnswer:
        if operation == Operation.RELAY:
            services = Services()
            services.add(Relay, lambda request, *_: self.transport.serve_relay(request, version))
            answer = services.serve(operation, arguments, version, None)
            if not isinstance(answer, Later):
                return answer
            late = LateAnswer()
            late.follow(answer.reply_id)
            return late
        self.served.append((operation, arguments, version))
        self.changes.happened()
        if operation == Operation.READ:
            return Status.OK, (self.records.get(arguments[0]),)
        if operation == Operation.WRITE:
            existed = arguments[0] in self.records
            self.records[arguments[0]] = arguments[1]
            return Status.OK, (True, existed, bytes(16))
        if operation == Operation.PULL_RANGES:
            return Status.OK, (f"{self.member.id} got", *arguments)
        return Status.BAD_REQUEST, (f"unknown operation {operation}",)

    def _replied(self, call_id: int, status: int, payload: tuple[Any, ...]) -> None:
        assert not self.in_call
        assert call_id not in self.replies
        assert call_id not in self.failures
        self.replies[call_id] = (status, payload)
        self.changes.happened()

    def _failed(self, call_id: int, reason: str, sent: bool) -> None:  # noqa: FBT001  # as PeerHost has it
        assert not self.in_call
        assert call_id not in self.replies
        assert call_id not in self.failures
        self.failures[call_id] = (reason, sent)
        self.changes.happened()

    def send(self, to: NodeId, operation: int, *arguments: Any, timeout_s: float = WAIT_MAX_S) -> int:
        self.call_id += 1
        self.in_call = True
        self.transport.send(SendPeer(to, self.call_id, operation, arguments, monotonic_s() + timeout_s))
        self.in_call = False
        return self.call_id

    def set_peers(self, *members: Member) -> None:
        self.in_call = True
        self.transport.set_peers(members)
        self.in_call = False

    async def call(self, to: NodeId, operation: int, *arguments: Any) -> tuple[int, tuple[Any, ...]]:
        call_id = self.send(to, operation, *arguments)
        await self.changes.until(lambda: call_id in self.replies or call_id in self.failures)
        assert call_id in self.replies, self.failures.get(call_id)
        return self.replies[call_id]

    async def failure(self, call_id: int) -> tuple[str, bool]:
        await self.changes.until(lambda: call_id in self.replies or call_id in self.failures)
        return self.failures[call_id]

    async def join(self, *others: Node | Stranger) -> None:
        self.set_peers(*(other.member for other in others))
        ids = {other.member.id for other in others}
        await self.changes.until(lambda: ids <= self.connected_ids())

    def connected_ids(self) -> set[NodeId]:
        return {event.id for event in self.connections if isinstance(event, Member)}

    def disconnections(self) -> list[str]:
        return [event[1] for event in self.connections if not isinstance(event, Member)]


class Stranger:
    """The other side as a test wants it: a socket that listens, greets or not, and answers by hand."""

    def __init__(self, changes: Changes, node_id: NodeId = "s1") -> None:
        self.changes = changes
        self.member = Member(node_id, "127.0.0.1:1", "127.0.0.1:1", ANY_PORT, epoch=1)
        self.greets = True
        self.hangs_up_after_hello = False
        self.frame_bytes_max = frame_bytes_max(VALUE_MAX)
        self.accepted: list[asyncio.Transport] = []
        self.frames: list[Frame] = []
        self.ended = 0
        self.watches: list[asyncio.Transport] = []
        """The open connections of exit watches. They count for none of the other fields."""
        self._server: asyncio.Server | None = None

    async def start(self) -> Stranger:
        self._server = await asyncio.get_running_loop().create_server(lambda: _StrangerConnection(self), "127.0.0.1", 0)
        port = self._server.sockets[0].getsockname()[1]
        self.member = changed(self.member, peer=f"127.0.0.1:{port}")
        return self

    def hello(self) -> bytes:
        return encode_hello(Hello(PROTOCOL_MIN, PROTOCOL_MAX, "dev", self.frame_bytes_max, self.member))

    @property
    def requests(self) -> list[Request]:
        return [frame for frame in self.frames if type(frame) is Request]

    def answer(self, request: Request, *payload: Any) -> None:
        self.accepted[-1].write(encode_reply(request.call_id, Status.OK, payload))

    def stop_listening(self) -> None:
        self._server.close()

    def close(self) -> None:
        self.stop_listening()
        for transport in (*self.accepted, *self.watches):
            transport.abort()


class _StrangerConnection(asyncio.Protocol):
    def __init__(self, stranger: Stranger) -> None:
        self._stranger = stranger
        self._decoder = FrameDecoder(64 << 20)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        frames = self._decoder.feed(data)
        if frames and type(frames[0]) is Hello:
            (self._stranger.watches if frames[0].is_watch else self._stranger.accepted).append(self._transport)
        if self._transport not in self._stranger.watches:
            self._stranger.frames += frames
        if self._stranger.greets and any(type(frame) is Hello for frame in frames):
            self._transport.write(self._stranger.hello())
            if self._stranger.hangs_up_after_hello:
                self._transport.close()
        self._stranger.changes.happened()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._transport in self._stranger.watches:
            self._stranger.watches.remove(self._transport)
        elif self._transport in self._stranger.accepted:
            self._stranger.ended += 1
        self._stranger.changes.happened()


class RawConnection:
    """A bare connection to a node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer
        self._decoder = FrameDecoder(64 << 20)

    async def rest(self) -> list[Frame]:
        """Read until the node closes the connection."""
        frames: list[Frame] = []
        async with asyncio.timeout(WAIT_MAX_S):
            try:
                while data := await self._reader.read(1 << 16):
                    frames += self._decoder.feed(data)
            except ConnectionResetError:
                pass
        return frames

    async def frames(self, count: int) -> list[Frame]:
        frames: list[Frame] = []
        async with asyncio.timeout(WAIT_MAX_S):
            while len(frames) < count:
                data = await self._reader.read(1 << 16)
                assert data, "the node closed the connection"
                frames += self._decoder.feed(data)
        return frames


class TransportFactory:
    """Builds nodes and strangers, and closes them all."""

    def __init__(self) -> None:
        self.changes = Changes()
        self._nodes: list[Node] = []
        self._strangers: list[Stranger] = []
        self._raws: list[RawConnection] = []

    async def node(self, node_id: NodeId, **options: Any) -> Node:
        node = Node(node_id, self.changes, **options)
        self._nodes.append(node)
        return await node.start()

    async def stranger(self, node_id: NodeId = "s1") -> Stranger:
        stranger = Stranger(self.changes, node_id)
        self._strangers.append(stranger)
        return await stranger.start()

    async def raw(self, node: Node, *, receive_buffer: int = 0) -> RawConnection:
        sock = socket.socket()
        sock.setblocking(False)
        if receive_buffer:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        await asyncio.get_running_loop().sock_connect(sock, parse_address(node.member.peer))
        raw = RawConnection(*await asyncio.open_connection(sock=sock, limit=1 << 12))
        self._raws.append(raw)
        return raw

    async def close(self) -> None:
        for raw in self._raws:
            raw.writer.transport.abort()
        for stranger in self._strangers:
            stranger.close()
        for node in self._nodes:
            await node.transport.close()
        for node in self._nodes:
            assert not node.transport.connections
            assert not node.transport.tasks
        await self.changes.until(lambda: all(item.ended == len(item.accepted) for item in self._strangers))
        await self.changes.until(lambda: not any(item.watches for item in self._strangers))
        assert asyncio.all_tasks() == {asyncio.current_task()}


def request(call_id: int, key: bytes, *, allowance_ms: int = 60_000) -> bytes:
    return encode_request(call_id, Operation.READ, VERSION, allowance_ms, (key,))
