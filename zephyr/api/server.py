"""The HTTP server of a node: puts the listener, the command layer and the admin endpoints together."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from math import inf

from zephyr.api.admin.pages import AdminEndpoints
from zephyr.api.admin.reservations import Disk
from zephyr.api.backend import Backend
from zephyr.api.commands import CommandLayer
from zephyr.api.host import ApiHost
from zephyr.api.http.connection import HttpConnection
from zephyr.api.http.exchanges import Router
from zephyr.api.http.limits import HttpLimits
from zephyr.api.listener import Listener
from zephyr.config import Settings, format_address
from zephyr.node.view import NodeView
from zephyr.protocol.model import Address, Instant
from zephyr.protocol.operations.cluster import ReadPage
from zephyr.resources.ledger import MemoryLedger
from zephyr.system.addresses import open_listener
from zephyr.system.pauses import Pauses
from zephyr.system.turn import TurnEnd
from zephyr.telemetry.metrics import Metrics


class HttpApi:
    """The HTTP server of one node. Other protocols share its `commands` and its `listener`.

    1. `bind` opens the port first, so that a port in use stops the start before any other node knows of this one.
    2. `serve` sets the node. Before that, each request gets 503, except for probes of the process.
    3. `stop_accepting`, `drain` and `close` are the listener's, and also end the event streams.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        backend: Backend,
        host: ApiHost,
        disk: Disk,
        now: Callable[[], Instant],
        metrics: Metrics,
        ledger: MemoryLedger,
        limits: HttpLimits | None = None,
        pauses: Pauses | None = None,
        turn: TurnEnd | None = None,
    ) -> None:
        self._limits = limits or HttpLimits(idle_s=settings.idle_timeout)
        self.commands = CommandLayer(
            settings, backend, now, metrics, pauses or Pauses(), turn=turn, ledger=ledger,
            are_peers_behind=host.are_peers_behind,
        )  # fmt: skip
        self.listener = Listener(self.commands, self._limits)
        self._router = Router(self.commands)
        self.tracer = self._router.tracer
        self.bound_address: Address = settings.http
        """The address for clients. After `bind`, it contains the actual port if the setting has port 0."""
        self.pages = AdminEndpoints(
            settings, backend=backend, served_node=self.commands.served_node, host=host, disk=disk,
            answers=self._router.responses, now=now, metrics=metrics, limits=self._limits, access=self.commands.access,
            slow_log=self.commands.slow_log, clients=lambda: [*self.listener.open, *self.listener.closing],
        )  # fmt: skip

    async def bind(self, shared: Address = "") -> None:
        """Listen at `settings.http`, and at an address that several processes of this machine share.

        Raises ConfigError, with a message of one line, if that is not possible.
        """
        settings = self.commands.settings
        sockets = [await open_listener(settings, "http")]
        if shared:
            sockets.append(await open_listener(replace(settings, http=shared), "http", is_shared=True))
        await self.pages.start()
        for bound in sockets:
            self.listener.listen(bound, self.connection, "http")
        host, port, *_ = sockets[0].getsockname()
        self.bound_address = format_address(host, port)

    def connection(self, accept_reading_s: float | None = None) -> HttpConnection:
        """Return the protocol for a new connection."""
        return HttpConnection(self.listener, self._router, self._limits, self.pages.connection, accept_reading_s)

    def serve(self, node: NodeView) -> None:
        """Handle requests for this node from now on."""
        self.commands.node = self.commands.metrics.node = node
        self.commands.backend.register(ReadPage, self.pages.links.serve)

    def stop_accepting(self, left_s: float = inf) -> None:
        """Accept no new connections, close each open one within `left_s`, and end all event streams."""
        self.pages.end_streams()
        self._router.streams.stop()
        self.listener.stop_accepting(left_s)
        for connection in [page.connection for page in self.pages.streams]:
            if connection.step == "answer":
                connection.end("stopping")  # Otherwise it would wait for a client that does not read.

    async def drain(self, timeout_s: float) -> None:
        """Stop accepting, close idle connections, and finish the requests in flight."""
        self.stop_accepting()
        await self.listener.drain(timeout_s)

    async def close(self) -> None:
        """Drain for at most `HttpLimits.close_s`, and then end the requests that remain."""
        self.stop_accepting()
        await self.listener.close()
        await self.pages.close()
        if self.tracer is not None:
            await asyncio.to_thread(self.tracer.close)
