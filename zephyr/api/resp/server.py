"""The Redis port of a node."""

from __future__ import annotations

import socket
from dataclasses import replace

from zephyr.api.resp.connection import RedisConnection
from zephyr.api.resp.session import Shared
from zephyr.config import format_address
from zephyr.protocol.model import Address
from zephyr.system.addresses import open_listener


class RedisApi(Shared):
    """Adds a Redis port to a listener, which drains and closes it together with the others."""

    async def bind(self, shared: Address = "") -> None:
        """Listen at `settings.redis`, and at an address that several processes share. Raises ConfigError."""
        settings = self.commands.settings
        own = await open_listener(settings, "redis")
        self.bound_address = format_address(*own.getsockname()[:2])
        self.listen(own)
        if shared:
            bound = await open_listener(replace(settings, redis=shared), "redis", is_shared=True)
            self.listen(bound)

    def listen(self, bound: socket.socket, *, is_cluster_port: bool = False) -> None:
        """Accept Redis clients at a bound socket."""

        def connection(accept_reading_s: float) -> RedisConnection:
            made = RedisConnection(self, accept_reading_s)
            made.session.is_cluster_port = is_cluster_port
            return made

        self.listener.listen(bound, connection)
