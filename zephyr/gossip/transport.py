"""The sockets of gossip: datagrams and streams on one port number.

The transport carries sealed packets between the network and the core. Received packets go to the core as events, and
the core's effects say what to send. The transport decides how to convert addresses, how much to read at once, and when
a stream has taken too long. It never decides what a message means, which member to ask, or when to ask again.

The transport only counts a packet that the `Envelope` refuses. A sender that cannot seal packets therefore never gets a
reply.

Invariants:

- Each `OpenStream` ends in exactly one `StreamReplied` or `StreamFailed`, unless the transport is closed first.
- Sending never raises. The transport counts what the network does not accept, and the packet is lost like any datagram.
- Streams, their input, and datagrams that wait for a name have limits in number, bytes and time.
- The event loop dispatches all events, except those from `drain` and `receive_broadcasts`, whose callers want them at
  once.
- Closing takes a bounded time, and leaves no socket, task or timer behind.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any

from zephyr.config import Settings, is_unspecified, parse_address
from zephyr.errors import ConfigError
from zephyr.gossip.endpoint import Endpoint, GossipHost
from zephyr.gossip.envelope import Envelope
from zephyr.gossip.streams import STREAMS_SERVED_MAX, StreamClient, StreamServer
from zephyr.gossip.udp import RECEIVE_BUFFER_BYTES, Datagrams
from zephyr.protocol.events import (
    GossipEffect,
    OpenStream,
    ReplyStream,
    ResolveSeeds,
    SendDatagram,
)
from zephyr.protocol.model import Address
from zephyr.system.addresses import listen, open_socket, preferred, refusal
from zephyr.system.dns import Resolver, resolve_seeds

PORT_TRIES = 16
"""Limit of attempts to find a TCP port, chosen by the system, that is free for UDP too."""
CLOSE_TIMEOUT_S = 1.0
"""Time that the cancelled tasks have to end."""


class GossipTransport:
    """Connects the gossip machine to the network: executes its effects, and turns received packets into events."""

    def __init__(
        self, settings: Settings, envelope: Envelope, host: GossipHost, resolver: Resolver | None = None
    ) -> None:
        """Store the parameters. `bind` opens the sockets."""
        self._settings = settings
        self._endpoint = Endpoint(envelope, host, resolver or Resolver())
        self.counters = self._endpoint.counters
        self.contacts = self._endpoint.contacts
        self._datagrams: Datagrams | None = None
        self._server: StreamServer | None = None
        self._execute: dict[type, Callable[[Any], None]] = {
            OpenStream: StreamClient(self._endpoint).open,
            ResolveSeeds: self._resolve,
        }

    @property
    def address(self) -> Address:
        """Bound address. It differs from `settings.gossip` where that contains a host name or an open port (`:0`)."""
        assert self._datagrams is not None
        return self._datagrams.address

    async def bind(self) -> None:
        """Bind `settings.gossip` for UDP and TCP, and read nothing yet.

        Raises ConfigError when that is not possible. Nothing stays open then.
        """
        host, port = parse_address(self._settings.gossip)
        try:
            literal = preferred(await self._endpoint.resolver.addresses(host))
            datagrams, listener = _bind_both(literal, port)
        except (OSError, ConfigError) as error:
            await self._endpoint.resolver.close()
            raise refusal(self._settings, "gossip", error) if isinstance(error, OSError) else error from None
        families = {datagrams.family} | ({socket.AF_INET} if is_unspecified(literal) else set())
        self._endpoint.attach(asyncio.get_running_loop(), families)
        self._datagrams, self._server = Datagrams(self._endpoint, datagrams), StreamServer(self._endpoint, listener)
        self._execute |= {SendDatagram: self._datagrams.send, ReplyStream: self._server.reply}

    def start(self) -> None:
        """Start to read datagrams and to accept streams in the next turn of the event loop."""
        assert self._datagrams is not None
        assert self._server is not None
        self._datagrams.start()
        self._server.start()

    async def close(self) -> None:
        """Close everything within `CLOSE_TIMEOUT_S`. Open streams end without an event."""
        if self._endpoint.stopping:
            return
        self._endpoint.stop()
        for part in (self._datagrams, self._server):
            if part is not None:
                part.close()
        if self._endpoint.tasks:
            for task in self._endpoint.tasks:
                task.cancel()
            await asyncio.wait(self._endpoint.tasks, timeout=CLOSE_TIMEOUT_S)
        await self._endpoint.resolver.close()

    def execute(self, effect: GossipEffect) -> None:
        """Start to execute an effect. `SendBroadcasts` goes over peer connections instead: see `seal_broadcasts`."""
        if not self._endpoint.stopping:
            self._execute[type(effect)](effect)

    def drain(self) -> None:
        """Read and dispatch the waiting datagrams, at most `DRAIN_MAX`.

        The runtime calls this before it fires a due timer. After a pause, acks that were waiting must count before
        time-outs do.
        """
        if self._datagrams is not None:
            self._datagrams.drain()

    def seal_broadcasts(self, messages: Sequence[bytes]) -> bytes:
        """Seal a packet for all peer connections, and count it once. Raises WireError when it is too long."""
        packet = self._endpoint.envelope.seal(messages, self._endpoint.host.epoch())
        self._endpoint.count_sent("peer", messages, packet)
        return packet

    def receive_broadcasts(self, packet: bytes) -> None:
        """Open and dispatch a packet that arrived over a peer connection."""
        if not self._endpoint.stopping:
            self._endpoint.receive(packet, "peer", "")

    def _resolve(self, effect: ResolveSeeds) -> None:
        self._endpoint.spawn(self._resolve_seeds(effect.seeds))

    async def _resolve_seeds(self, seeds: Sequence[str]) -> None:
        resolved = self.contacts.seeds = await resolve_seeds(seeds, self._endpoint.resolver)
        if not self._endpoint.stopping:
            self._endpoint.host.dispatch(resolved)


def _bind_both(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    """Bind a datagram socket and a listening socket to the same address. Port 0 lets the system choose.

    Raises OSError or ConfigError.
    """
    for _ in range(PORT_TRIES - 1 if port == 0 else 0):
        with suppress(OSError, ConfigError):
            return _bind_once(host, port)
    return _bind_once(host, port)


def _bind_once(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    with ExitStack() as stack:
        listener = stack.enter_context(open_socket(socket.SOCK_STREAM, host, port))
        # Two programs may bind a port, but only one may listen. So this node listens before anyone learns of the port.
        listen(listener, STREAMS_SERVED_MAX, "gossip")
        datagrams = stack.enter_context(open_socket(socket.SOCK_DGRAM, host, listener.getsockname()[1]))
        datagrams.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        stack.pop_all()
    return datagrams, listener
