"""The Redis port of a node, and what its connections share."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from functools import partial

from zephyr.api.admission import Caller
from zephyr.api.listener import Listener
from zephyr.api.resp.cluster import SlotMap
from zephyr.api.resp.connection import RedisConnection
from zephyr.api.resp.scripts import ScriptCache
from zephyr.api.resp.session import Session
from zephyr.config import format_address
from zephyr.protocol.limits import CLIENT_BATCH_BYTES_MAX, key_list_bytes_max
from zephyr.protocol.model import Address
from zephyr.system.addresses import open_listener
from zephyr.telemetry.metrics import Value


class RedisApi:
    """Adds a Redis port to a listener, which drains and closes it together with the others."""

    def __init__(self, listener: Listener) -> None:
        self.listener = listener
        self.commands = listener.commands
        settings = self.commands.settings
        self.bound_address: Address = settings.redis
        self.is_cluster: bool = settings.redis_cluster == "on"
        self.command_bytes_max = CLIENT_BATCH_BYTES_MAX + settings.value_max
        """Limit of the memory of one command, and of one part of a transaction."""
        self.key_list_bytes_max = key_list_bytes_max(settings)
        self.started = self.commands.now()
        self.scripts = ScriptCache()
        self.slot_map: SlotMap | None = None
        self.sessions: dict[int, Session] = {}
        self.session_count = 0
        self.calls: defaultdict[str, int] = defaultdict(int)
        self.splits = dict.fromkeys(("exec", "mset", "del", "unlink", "rename"), 0)
        """Commands that Redis would run atomically, and that took several steps here."""
        self.commands.metrics.sources.append(self._metrics)

    async def bind(self, shared: Address = "") -> None:
        """Listen at `settings.redis`, and at an address that several processes share. Raises ConfigError."""
        settings = self.commands.settings
        own = await open_listener(settings, "redis")
        self.bound_address = format_address(*own.getsockname()[:2])
        self.listener.listen(own, partial(RedisConnection, self))
        if shared:
            bound = await open_listener(replace(settings, redis=shared), "redis", is_shared=True)
            self.listener.listen(bound, partial(RedisConnection, self))

    def new_session(self, caller: Caller) -> Session:
        """Return the state of a new connection."""
        self.session_count += 1
        return Session(self, caller, self.session_count)

    def _metrics(self) -> dict[str, Value]:
        return {
            "zephyr_redis_commands": dict(self.calls),
            "zephyr_redis_split_commands": dict(self.splits),
            "zephyr_redis_connections": len(self.sessions),
        }
