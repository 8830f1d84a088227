"""The side of a connection that dials: it resolves a member's address, connects, and sends the first hello.

A link and its exit watch decide when to dial, and what the end of a connection means.
"""

import asyncio
import random
from contextlib import suppress
from typing import Final

from zephyr.config import parse_address
from zephyr.peer.connection import PeerConnection, TransportState
from zephyr.peer.tls import PeerTlsSession
from zephyr.protocol.identity import ClusterId, decode_ids
from zephyr.protocol.keyring import PLAINTEXT
from zephyr.protocol.model import Member
from zephyr.protocol.peer import Hello
from zephyr.system.errors import error_name
from zephyr.system.protocols import StreamAdapter
from zephyr.system.tasks import spawn

CONNECT_TIMEOUT_S: Final = 1.0
"""Limit for resolving a name and connecting. Within a cluster, both take milliseconds. One second is enough for one
lost SYN."""
RESOLVED_ADDRESSES_MAX: Final = 4
"""Limit of addresses that are tried for one name."""

RECONNECT_DELAYS_S: Final[tuple[float, ...]] = (0.0, 0.010, 0.050, 0.150, 0.3, 0.6, 1.0)
"""Delay before the next attempt after 0, 1, 2, ... failures. An absent member therefore costs one SYN per second."""
QUICK_ATTEMPTS: Final = 4
"""The first delays are exact, so that a node detects an exited process within 210 ms. Jitter shortens the later ones by
up to a half."""


class DialledConnection(PeerConnection):
    """One attempt to reach a member, and the connection that it makes. `lost` also reports a failed attempt."""

    def __init__(self, shared: TransportState, member: Member, delay_s: float, *, is_watch: bool = False) -> None:
        """Connect to the member after a delay."""
        super().__init__(shared)
        self.is_refused = False
        """Whether the attempt has failed because the port refused it."""
        self._member = member
        self._is_watch = is_watch
        self._is_wanted = True
        self._sent_ids: tuple[ClusterId, ...] = ()
        self._dialling = spawn(shared.loop, self._dial(delay_s), shared.tasks)

    def give_up(self, reason: str) -> None:
        """End the attempt, or leave the connection that it has made."""
        self._is_wanted = False
        self._dialling.cancel()
        self.leave(reason)

    async def _dial(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        async with self.shared.next_to_dial:
            await asyncio.sleep(0)
        address = self._member.peer
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await self._connect(*parse_address(address))
        except TimeoutError:
            self.lost(f"{address} is silent: no connection within {CONNECT_TIMEOUT_S:g} s")
        except ConnectionRefusedError:
            self.is_refused = True
            self.lost(f"{address} refused the connection")
        except OSError as error:
            self.lost(f"{address} cannot be reached: {error_name(error)}")

    async def _connect(self, host: str, port: int) -> None:
        """Connect to the first address of a host that accepts. Raises OSError."""
        loop = self.shared.loop
        *others, last = (await self.shared.resolver.addresses(host))[:RESOLVED_ADDRESSES_MAX]
        try:
            for address in others:
                with suppress(OSError):
                    await loop.create_connection(lambda: StreamAdapter(self), address, port)
                    return
            await loop.create_connection(lambda: StreamAdapter(self), last, port)
        except BaseException:
            if self in self.shared.connections:  # uvloop may have made the connection, and does not report its end.
                self.transport.abort()
                self.connection_lost(None)
            raise

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake, and send the hello."""
        super().connection_made(transport)
        if not self._is_wanted:
            self.cut("not wanted any more")
        elif transport.get_extra_info("sockname") == transport.get_extra_info("peername"):
            # TCP connects a socket to itself if the dialled port is free and becomes the local port.
            self.cut("nobody listens there")
        elif self.open and (key := self.shared.keys.dialling_key()) != PLAINTEXT:
            self.session = PeerTlsSession(self.shared.keys, self.write_raw, key)
        self._sent_ids = self.shared.host.cluster().ids
        self.write(self.shared.hello(is_watch=self._is_watch))

    def has_former_id(self) -> bool:
        """Return whether either hello names only ids that will be refused once a merge of clusters is over."""
        assert self.greeted is not None
        own = self.shared.host.cluster().ids
        return any(own and ids and own[0] not in ids for ids in (self._sent_ids, decode_ids(self.greeted.cluster_ids)))

    def refusal_reason(self, hello: Hello) -> str:
        """Refuse another node at the member's address, too."""
        found, expected = hello.member.id, self._member
        own_reason = "" if found == expected.id else f"{expected.peer} answers as {found}, not as {expected.id}"
        return super().refusal_reason(hello) or own_reason


def reconnect_delay_s(failures: int, rng: random.Random) -> float:
    """Return the delay after this number of failures in a row."""
    delay_s = RECONNECT_DELAYS_S[min(failures, len(RECONNECT_DELAYS_S) - 1)]
    return delay_s if failures < QUICK_ATTEMPTS else rng.uniform(delay_s / 2, delay_s)
