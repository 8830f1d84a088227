"""The sockets of gossip: datagrams and streams on one port number.

The transport carries sealed packets between the network and the core. Received packets go to the core as events, and
the core's effects say what to send. The transport decides how to convert addresses, how much to read at once, and when
a stream has taken too long. It never decides what a message means, which member to ask, or when to ask again.

A stream is one exchange by TCP: connect, send one frame, receive one frame, close. A frame is a length of 4 bytes
(big-endian) and a sealed stream packet.

The transport only counts a packet that the `Envelope` refuses. A sender that cannot seal packets therefore never gets
an answer.

Invariants:

- Each `OpenStream` ends in exactly one `StreamReplied` or `StreamFailed`, unless the transport is closed first.
- Sending never raises. The transport counts what the network does not accept, and the packet is lost like any datagram.
- Streams, their input, and datagrams that wait for a name have limits in number, bytes and time.
- The event loop dispatches all events, except those from `drain` and `receive_broadcasts`, whose callers want them at
  once.
- Closing takes a bounded time, and leaves no socket, task or timer behind.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Any, TypeAlias, cast

from msgspec import Struct, field

from zephyr.config import Settings, format_address, is_unspecified, parse_address
from zephyr.errors import WireError
from zephyr.gossip.codec import MESSAGE_NAMES, message_name
from zephyr.gossip.envelope import PACKET_BYTES_MAX, STREAM_BYTES_MAX, Envelope
from zephyr.protocol.events import (
    DatagramReceived,
    Event,
    ForeignRefused,
    GossipEffect,
    OpenStream,
    ReplyStream,
    ResolveSeeds,
    SendDatagram,
    StreamFailed,
    StreamReceived,
    StreamReplied,
)
from zephyr.protocol.gossip import Packet
from zephyr.protocol.identity import ForeignClusterError
from zephyr.protocol.model import Address
from zephyr.system.addresses import open_socket, preferred, refusal
from zephyr.system.clock import monotonic_s
from zephyr.system.dns import Resolver, resolve_seeds
from zephyr.system.errors import error_name
from zephyr.system.tasks import Tasks, spawn

READ_MAX = 64
"""Limit of datagrams read in one turn of the event loop. They take about 3 ms, so clients do not wait behind a
flood."""
DRAIN_MAX = 1024
"""Limit of datagrams that `drain` reads. The receive buffer holds fewer, even of the smallest, so `drain` reads all."""
RECEIVE_BUFFER_BYTES = 1 << 20
"""Requested buffer for datagrams that arrive while the event loop is busy. The system may grant less."""

TARGETS_MAX = 4096
"""Limit of converted addresses that are remembered, in each direction: several for each member of the largest ring."""
NAMES_MAX = 1024
"""Limit of host names with remembered addresses: several for each member of the largest ring."""
NAME_TTL_S = 30.0
"""Time after which a name is looked up again. A container that restarted at another address is found within this
time."""
NAME_RETRY_S = 1.0
"""The same time for a name that had no address."""
NAME_WAITING_MAX = 16
"""Limit of datagrams that wait for one name. The first of more datagrams would be out of date."""
LOOKUPS_MAX = 64
"""Limit of names that are looked up at the same time."""

STREAMS_OPEN_MAX = 64
"""Limit of open streams that this node started. A TCP ping ends with its probe, and a push-pull comes every 15 s or
more."""
STREAMS_SERVED_MAX = 64
"""Limit of open streams that other nodes started. Each may hold a frame, so their memory is limited to 16 MiB as
well."""
ACCEPT_MAX = 16
"""Limit of connections accepted in one turn of the event loop."""
ACCEPT_PAUSE_S = 1.0
"""Pause after the system had no file descriptor or memory for another connection."""
REQUEST_TIMEOUT_S = 5.0
"""Time from accepting a connection to the end of its request. Honest senders write the request at once."""
REPLY_TIMEOUT_S = 5.0
"""Time from the request to the end of the reply. The core answers at once or never."""
READ_BYTES_MAX = 64 << 10
"""Limit of one read from a stream."""
LENGTH_BYTES = 4
IPV4_MAPPED = "::ffff:"
"""Start of an IPv4 address when an IPv6 socket sends to it or receives from it."""

PORT_TRIES = 16
"""Limit of attempts to find a TCP port, chosen by the system, that is free for UDP too."""
CLOSE_TIMEOUT_S = 1.0
"""Time that the cancelled tasks have to end."""

_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

SocketAddress: TypeAlias = tuple[Any, ...]
"""(host, port), or for IPv6 (host, port, flow, scope). The host is an IP address."""
Target: TypeAlias = tuple[socket.AddressFamily, SocketAddress]


class GossipHost(Struct, frozen=True):
    """Functions of the surrounding program that the transport calls. Neither may block or raise."""

    dispatch: Callable[[Event], None]
    epoch: Callable[[], int]
    """Returns the boot epoch of this node."""


class GossipCounters(Struct):
    """Running totals since the start, for metrics.

    A transport is udp, tcp or peer; a direction is sent or received.
    """

    packets: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Packets by (transport, direction). Received ones count whether they are valid or not."""
    bytes: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Bytes of these packets."""
    messages: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Messages by (type, direction), of valid packets only."""
    drops: Counter[str] = field(default_factory=Counter)
    """Received packets that were refused, by `WireError.cause`."""
    send_errors: Counter[str] = field(default_factory=Counter)
    """Packets that could not be sent, by cause: the system's name of the error (EPERM, ENETUNREACH, ...), oversized,
    no-address or waiting. No-address: the destination is not an address, or its name has none. Waiting: too many
    packets wait for the name."""
    streams: Counter[str] = field(default_factory=Counter)
    """Streams by result: opened and answered (this node's), served (other nodes'), refused (too many of either), late
    (closed because they took too long)."""

    def metrics(self) -> dict[str, Mapping[Any, int]]:
        """Return these counts by metric, then by label."""
        return {
            "zephyr_gossip_messages": self.messages,
            "zephyr_gossip_dropped_packets": self.drops,
            "zephyr_gossip_send_errors": self.send_errors,
            "zephyr_gossip_streams": self.streams,
        }


class _Name:
    """Known addresses of one host name, and the datagrams that wait for them."""

    __slots__ = ("hosts", "is_looked_up", "until_s", "waiting")

    def __init__(self) -> None:
        self.hosts: list[str] = []
        self.until_s = 0.0
        self.is_looked_up = False
        self.waiting: list[tuple[int, Sequence[bytes]]] = []
        """(port, messages)."""


class _Served:
    """One stream that another node opened."""

    __slots__ = ("is_authentic", "reply", "sock", "task")

    def __init__(self, sock: socket.socket, reply: asyncio.Future[Sequence[bytes]]) -> None:
        self.sock = sock
        self.reply = reply
        self.is_authentic = False
        self.task: asyncio.Task[None] | None = None


class GossipTransport:
    """Gossip's datagrams and streams of one node."""

    _loop: asyncio.AbstractEventLoop
    _family: socket.AddressFamily
    _families: set[socket.AddressFamily]
    """Address families that this node can send datagrams to."""

    def __init__(
        self, settings: Settings, envelope: Envelope, host: GossipHost, resolver: Resolver | None = None
    ) -> None:
        """Store the parameters. `bind` opens the sockets."""
        self.counters = GossipCounters()
        self._settings = settings
        self._envelope = envelope
        self._host = host
        self._resolver = Resolver() if resolver is None else resolver
        self._datagrams: socket.socket | None = None
        self._listener: socket.socket | None = None
        self._accept_timer: asyncio.TimerHandle | None = None
        self._started = False
        self._stopping = False
        self._tasks: Tasks = set()
        self._served: dict[int, _Served] = {}
        self._served_id = 0
        self._asking: set[asyncio.Task[None]] = set()
        self._targets: dict[Address, Target] = {}
        self._sources: dict[SocketAddress, Address] = {}
        self._names: dict[str, _Name] = {}
        self._lookups = 0
        self._execute: dict[type, Callable[[Any], None]] = {
            SendDatagram: self._send,
            OpenStream: self._open,
            ReplyStream: self._reply,
            ResolveSeeds: self._resolve,
        }

    # --- opening and closing --------------------------------------------------------------------------

    @property
    def address(self) -> Address:
        """Bound address. It differs from `settings.gossip` where that contains a host name or an open port (`:0`)."""
        assert self._datagrams is not None
        return _format(self._datagrams.getsockname())

    async def bind(self) -> None:
        """Bind `settings.gossip` for UDP and TCP, and read nothing yet.

        Raises ConfigError when that is not possible. Nothing stays open then.
        """
        self._loop = asyncio.get_running_loop()
        host, port = parse_address(self._settings.gossip)
        try:
            literal = preferred(await self._resolver.addresses(host))
            self._datagrams, self._listener = _bind_both(literal, port)
        except OSError as error:
            await self._resolver.close()
            raise refusal(self._settings, "gossip", error) from None
        self._family = self._datagrams.family
        self._families = {self._family} | ({socket.AF_INET} if is_unspecified(literal) else set())

    def start(self) -> None:
        """Start to read datagrams and to accept streams in the next turn of the event loop."""
        assert self._datagrams is not None
        assert self._listener is not None
        self._started = True
        self._loop.add_reader(self._datagrams, self._read, READ_MAX)
        self._loop.add_reader(self._listener, self._accept)

    async def close(self) -> None:
        """Close everything within `CLOSE_TIMEOUT_S`. Open streams end without an event."""
        if self._stopping:
            return
        self._stopping = True
        if self._accept_timer is not None:
            self._accept_timer.cancel()
        for sock in (self._datagrams, self._listener):
            if sock is not None:
                if self._started:
                    self._loop.remove_reader(sock)
                sock.close()
        if self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks, timeout=CLOSE_TIMEOUT_S)
        await self._resolver.close()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return spawn(self._loop, work, self._tasks)

    # --- calls of the runtime -------------------------------------------------------------------------

    def execute(self, effect: GossipEffect) -> None:
        """Start to carry out an effect. `SendBroadcasts` goes over peer connections instead: see `seal_broadcasts`."""
        if not self._stopping:
            self._execute[type(effect)](effect)

    def drain(self) -> None:
        """Read and dispatch the waiting datagrams, at most `DRAIN_MAX`.

        The runtime calls this before it fires a due timer. After a pause, acks that were waiting must count before
        time-outs do.
        """
        self._read(DRAIN_MAX)

    def seal_broadcasts(self, messages: Sequence[bytes]) -> bytes:
        """Seal a packet for all peer connections, and count it once. Raises WireError when it is too long."""
        packet = self._envelope.seal(messages, self._host.epoch())
        self._count_sent("peer", messages, packet)
        return packet

    def receive_broadcasts(self, packet: bytes) -> None:
        """Open and dispatch a packet that arrived over a peer connection."""
        if not self._stopping:
            self._receive(packet, "peer", "")

    # --- datagrams ------------------------------------------------------------------------------------

    def _read(self, count_max: int) -> None:
        """Read the waiting datagrams, at most `count_max`. The event loop calls again for the rest."""
        for _ in range(count_max):
            if self._stopping or not self._started:
                return
            assert self._datagrams is not None
            try:
                # One byte above the limit shows that the datagram was longer.
                packet, source = self._datagrams.recvfrom(PACKET_BYTES_MAX + 1)
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:  # Some systems report errors of earlier datagrams here.
                self.counters.send_errors[_errno_name(error)] += 1
                continue
            self._receive(packet, "udp", self._source(source))

    def _receive(self, packet: bytes, transport: str, source: Address) -> None:
        try:
            content = self._opened(packet, transport)
        except WireError as error:
            self._drop(error, source)
        else:
            self._host.dispatch(DatagramReceived(source, content))

    def _send(self, effect: SendDatagram) -> None:
        target = self._targets.get(effect.address)
        if target is None:
            try:
                host, port = parse_address(effect.address)
                target = _target(host, port)
            except ValueError:
                self.counters.send_errors["no-address"] += 1
                return
            except OSError:
                self._send_to_name(host, port, effect.messages)
                return
            _remember(self._targets, effect.address, target, TARGETS_MAX)
        self._put(effect.messages, target)

    def _put(self, messages: Sequence[bytes], target: Target) -> None:
        assert self._datagrams is not None
        family, address = target
        if family not in self._families:
            self.counters.send_errors["EAFNOSUPPORT"] += 1
            return
        if family != self._family:
            address = (IPV4_MAPPED + address[0], address[1])
        try:
            packet = self._envelope.seal(messages, self._host.epoch())
            self._datagrams.sendto(packet, address)
        except WireError as error:
            self.counters.send_errors[error.cause] += 1
        except OSError as error:
            self.counters.send_errors[_errno_name(error)] += 1
        else:
            self._count_sent("udp", messages, packet)

    def _source(self, address: SocketAddress) -> Address:
        source = self._sources.get(address)
        if source is None:
            source = _format(address)
            _remember(self._sources, address, source, TARGETS_MAX)
        return source

    # --- host names of destinations -------------------------------------------------------------------

    def _send_to_name(self, host: str, port: int, messages: Sequence[bytes]) -> None:
        """Send a datagram to the address of a host name.

        While a new lookup runs, datagrams still go to the last known address.
        """
        name = self._names.get(host)
        if name is None:
            name = _Name()
            _remember(self._names, host, name, NAMES_MAX)
        if not name.is_looked_up and monotonic_s() >= name.until_s and self._lookups < LOOKUPS_MAX:
            name.is_looked_up = True
            self._lookups += 1
            self._spawn(self._look_up(host, name)).add_done_callback(self._looked_up)
        if not name.hosts and not name.is_looked_up:
            self.counters.send_errors["no-address"] += 1
        elif not name.hosts and len(name.waiting) >= NAME_WAITING_MAX:
            self.counters.send_errors["waiting"] += 1
        elif not name.hosts:
            name.waiting.append((port, messages))
        else:
            self._put_to_name(name, port, messages)

    async def _look_up(self, host: str, name: _Name) -> None:
        try:
            name.hosts = await self._resolver.addresses(host)
            name.until_s = monotonic_s() + NAME_TTL_S
        except OSError:  # The last known address is the best guess.
            name.until_s = monotonic_s() + NAME_RETRY_S
        name.is_looked_up = False
        waiting, name.waiting = name.waiting, []
        for port, messages in waiting:
            self._put_to_name(name, port, messages)

    def _looked_up(self, _task: asyncio.Task[None]) -> None:
        self._lookups -= 1

    def _put_to_name(self, name: _Name, port: int, messages: Sequence[bytes]) -> None:
        try:
            targets = [_target(host, port) for host in name.hosts]
        except OSError:  # This machine does not have the scope of the address.
            targets = []
        # When no address is reachable from this socket, the attempt with the first one counts the error.
        targets.sort(key=lambda target: target[0] not in self._families)
        if targets:
            self._put(messages, targets[0])
        else:
            self.counters.send_errors["no-address"] += 1

    # --- streams that this node opens -----------------------------------------------------------------

    def _open(self, effect: OpenStream) -> None:
        if len(self._asking) >= STREAMS_OPEN_MAX:
            self.counters.streams["refused"] += 1
            self._loop.call_soon(self._refuse, effect.stream_id)
            return
        task = self._spawn(self._exchange(effect))
        self._asking.add(task)
        task.add_done_callback(self._asking.discard)

    async def _exchange(self, effect: OpenStream) -> None:
        """Exchange one frame with another node, and dispatch the result."""
        event = await self._outcome(effect)
        # The task must not count as open any more, because the event may lead to another stream.
        self._asking.discard(cast("asyncio.Task[None]", asyncio.current_task()))
        self._host.dispatch(event)

    async def _outcome(self, effect: OpenStream) -> StreamReplied | StreamFailed:
        address = effect.address
        try:
            async with asyncio.timeout(effect.timeout_s):
                answer = await self._ask(address, effect.messages)
            packet = self._opened(answer, "tcp", is_stream=True)
        except TimeoutError:
            self.counters.streams["late"] += 1
            return StreamFailed(effect.stream_id, f"{address} is silent: no answer within {effect.timeout_s:g} s")
        except WireError as error:
            self._drop(error, address)
            return StreamFailed(effect.stream_id, f"the answer of {address} is not authentic: {error}")
        except OSError as error:
            return StreamFailed(effect.stream_id, _describe_failure(error, address))
        self.counters.streams["answered"] += 1
        return StreamReplied(effect.stream_id, packet)

    async def _ask(self, address: Address, messages: Sequence[bytes]) -> bytes:
        """Return the sealed answer. Raises OSError, or WireError for an invalid frame."""
        with await self._connect(address) as sock:
            self.counters.streams["opened"] += 1
            if not await self._write_frame(sock, messages):
                raise OSError(None, "the messages are longer than a stream may carry")
            return await self._read_frame(sock)

    async def _connect(self, address: Address) -> socket.socket:
        """Connect to the first address of a host that accepts. Addresses of this node's own families come first."""
        try:
            host, port = parse_address(address)
        except ValueError:
            raise OSError(None, "it is no HOST:PORT") from None
        targets = [_target(literal, port) for literal in await self._resolver.addresses(host)]
        targets.sort(key=lambda target: target[0] not in self._families)
        failure = OSError(None, f"{host} has no address")
        for target in targets:
            try:
                return await self._dial(target)
            except OSError as error:
                failure = error
        raise failure

    async def _dial(self, target: Target) -> socket.socket:
        family, address = target
        with ExitStack() as stack:
            sock = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            sock.setblocking(False)
            await self._loop.sock_connect(sock, address)
            if sock.getsockname() == sock.getpeername():
                # TCP lets a socket connect to itself when no program listens on a port and the system picks it as the
                # source port.
                raise ConnectionRefusedError
            stack.pop_all()
        return sock

    def _refuse(self, stream_id: int) -> None:
        if not self._stopping:
            self._host.dispatch(StreamFailed(stream_id, f"{STREAMS_OPEN_MAX} streams are open, which is the limit"))

    # --- streams that others open ---------------------------------------------------------------------

    def _accept(self) -> None:
        """Accept the waiting connections, at most `ACCEPT_MAX`. The event loop calls again for the rest."""
        assert self._listener is not None
        for _ in range(ACCEPT_MAX):
            if self._stopping:
                return
            try:
                sock, _source = self._listener.accept()
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    self._loop.remove_reader(self._listener)
                    self._accept_timer = self._loop.call_later(ACCEPT_PAUSE_S, self._accept_again)
                    return
                continue  # The other side has already closed the connection.
            sock.setblocking(False)
            self._admit(sock)

    def _accept_again(self) -> None:
        assert self._listener is not None
        self._accept_timer = None
        self._loop.add_reader(self._listener, self._accept)

    def _admit(self, sock: socket.socket) -> None:
        """Serve a stream. When too many are open, drop the one that has owed its request for the longest time."""
        if len(self._served) >= STREAMS_SERVED_MAX:
            self.counters.streams["refused"] += 1
            owing = next((key for key, served in self._served.items() if not served.is_authentic), None)
            if owing is None:
                sock.close()
                return
            task = self._served.pop(owing).task
            assert task is not None
            task.cancel()
        self._served_id += 1
        stream_id = self._served_id
        served = self._served[stream_id] = _Served(sock, self._loop.create_future())
        served.task = self._spawn(self._serve(stream_id, served))

        def close(_task: asyncio.Task[None]) -> None:
            # The callback also runs for a task that is cancelled before it starts.
            self._served.pop(stream_id, None)
            sock.close()

        served.task.add_done_callback(close)

    async def _serve(self, stream_id: int, served: _Served) -> None:
        """Read a frame, pass it to the core, and write the core's answer."""
        counters = self.counters
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                request = await self._read_frame(served.sock)
            packet = self._opened(request, "tcp", is_stream=True)
            served.is_authentic = True
            counters.streams["served"] += 1
            self._host.dispatch(StreamReceived(stream_id, packet))
            async with asyncio.timeout(REPLY_TIMEOUT_S):
                await self._write_frame(served.sock, await served.reply)
        except TimeoutError:
            counters.streams["late"] += 1
        except WireError as error:
            self._drop(error, "")
        except OSError:  # The other side has closed the connection.
            pass

    def _reply(self, effect: ReplyStream) -> None:
        served = self._served.get(effect.stream_id)
        if served is not None and not served.reply.done():
            served.reply.set_result(effect.messages)

    # --- both sides of a stream -----------------------------------------------------------------------

    async def _read_frame(self, sock: socket.socket) -> bytes:
        """Return the content of a frame.

        Raises WireError for an invalid frame, and ConnectionResetError when nothing arrived.
        """
        received = bytearray()
        wanted_bytes = LENGTH_BYTES
        while len(received) < wanted_bytes:
            data = await self._loop.sock_recv(sock, READ_BYTES_MAX)
            if not data:
                if received:
                    raise WireError("truncated", f"{len(received)} of {wanted_bytes} bytes")
                raise ConnectionResetError
            received += data
            if len(received) >= LENGTH_BYTES:
                length = int.from_bytes(received[:LENGTH_BYTES], "big")
                if length > STREAM_BYTES_MAX:
                    raise WireError("oversized", f"a frame of {length} bytes")
                wanted_bytes = LENGTH_BYTES + length
        if len(received) > wanted_bytes:
            raise WireError("malformed", f"{len(received) - wanted_bytes} bytes after the frame")
        return bytes(received[LENGTH_BYTES:])

    async def _write_frame(self, sock: socket.socket, messages: Sequence[bytes]) -> bool:
        """Seal and write a frame. Return false, and write nothing, when the messages do not fit."""
        try:
            packet = self._envelope.seal_stream(messages, self._host.epoch())
        except WireError as error:
            self.counters.send_errors[error.cause] += 1
            return False
        if len(packet) > STREAM_BYTES_MAX:
            self.counters.send_errors["oversized"] += 1
            return False
        await self._loop.sock_sendall(sock, len(packet).to_bytes(LENGTH_BYTES, "big") + packet)
        self._count_sent("tcp", messages, packet)
        return True

    # --- seeds ----------------------------------------------------------------------------------------

    def _resolve(self, effect: ResolveSeeds) -> None:
        self._spawn(self._resolve_seeds(effect.seeds))

    async def _resolve_seeds(self, seeds: Sequence[str]) -> None:
        resolved = await resolve_seeds(seeds, self._resolver)
        if not self._stopping:
            self._host.dispatch(resolved)

    # --- opening and counting packets -----------------------------------------------------------------

    def _opened(self, packet: bytes, transport: str, *, is_stream: bool = False) -> Packet:
        counters = self.counters
        counters.packets[transport, "received"] += 1
        counters.bytes[transport, "received"] += len(packet)
        content = self._envelope.open_stream(packet) if is_stream else self._envelope.open(packet)
        for message in content.messages:
            counters.messages[MESSAGE_NAMES[type(message)], "received"] += 1
        return content

    def _drop(self, error: WireError, source: Address) -> None:
        self.counters.drops[error.cause] += 1
        if isinstance(error, ForeignClusterError) and error.cause == "foreign-id":
            self._host.dispatch(ForeignRefused(error.sender, source, error.cluster_id))

    def _count_sent(self, transport: str, messages: Sequence[bytes], packet: bytes) -> None:
        counters = self.counters
        counters.packets[transport, "sent"] += 1
        counters.bytes[transport, "sent"] += len(packet)
        for message in messages:
            counters.messages[message_name(message), "sent"] += 1


def _bind_both(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    """Bind a datagram socket and a listening socket to the same address. Port 0 lets the system choose.

    Raises OSError.
    """
    for _ in range(PORT_TRIES - 1 if port == 0 else 0):
        with suppress(OSError):
            return _bind_once(host, port)
    return _bind_once(host, port)


def _bind_once(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    with ExitStack() as stack:
        listener = stack.enter_context(open_socket(socket.SOCK_STREAM, host, port))
        # Two programs may bind a port, but only one may listen. So this node listens before anyone learns of the port.
        listener.listen(STREAMS_SERVED_MAX)
        datagrams = stack.enter_context(open_socket(socket.SOCK_DGRAM, host, listener.getsockname()[1]))
        datagrams.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        stack.pop_all()
    return datagrams, listener


def _target(host: str, port: int) -> Target:
    """Convert an IP address to a socket's form. Raises OSError for a host name."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)
    except UnicodeError:
        raise OSError(None, "it is no name") from None
    family, _, _, _, address = found[0]
    return family, address


def _format(address: SocketAddress) -> Address:
    """Write a socket's address as text, with the scope of a link-local one."""
    host, port = address[:2]
    host = host.removeprefix(IPV4_MAPPED)
    if len(address) == 4 and address[3] and "%" not in host:
        host = f"{host}%{address[3]}"
    return format_address(host, port)


def _remember(known: dict[Any, Any], key: Any, value: Any, count_max: int) -> None:
    """Add an entry, and drop the oldest one when there are too many."""
    if len(known) >= count_max:
        del known[next(iter(known))]
    known[key] = value


def _errno_name(error: Exception) -> str:
    number = getattr(error, "errno", None)
    return errno.errorcode.get(number, type(error).__name__) if number else type(error).__name__


def _describe_failure(error: OSError, address: Address) -> str:
    if isinstance(error, ConnectionRefusedError):
        return f"{address} refused the connection"
    if isinstance(error, ConnectionResetError | BrokenPipeError):
        return f"{address} closed without an answer"
    return f"{address} cannot be reached: {error_name(error)}"
