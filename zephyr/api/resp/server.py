"""The Redis ports of a node, and how they follow its view of the cluster."""

import asyncio
import contextlib
import secrets
import socket
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from zephyr.api.listener import Listener
from zephyr.api.resp.cluster.masters import Masters
from zephyr.api.resp.cluster.sentinel_balancer import LOOK_S, SentinelBalancer
from zephyr.api.resp.cluster.topology import REPEAT_S, Topology
from zephyr.api.resp.commands import subscriptions
from zephyr.api.resp.connection import RedisConnection
from zephyr.api.resp.invalidations import end_revoked
from zephyr.api.resp.server_port import PortSetting
from zephyr.api.resp.session import RedisServerState
from zephyr.config import format_address
from zephyr.node.view import NodeView
from zephyr.protocol.events import DropSubscribers, PushMessage
from zephyr.protocol.model import Address, NodeId
from zephyr.protocol.operations.cluster import ReportReadiness, ReportSlotMap
from zephyr.protocol.operations.message import Fields
from zephyr.system.addresses import open_listener
from zephyr.system.clock import monotonic_s

IDS_PER_PROCESS: Final = 10**10
"""Each process begins its client IDs at a random number below this, and where processes share a port, behind its own
port. Otherwise a CLIENT KILL or a REDIRECT that reaches another process would name an unrelated client with the same
ID."""


class RedisApi(RedisServerState):
    """Adds the Redis ports to a listener, which drains and closes them together with the others."""

    def __init__(self, listener: Listener) -> None:
        super().__init__(listener)
        self.view_changed = asyncio.Event()
        self.id_base = secrets.randbelow(IDS_PER_PROCESS // 2)
        self.commands.access.on_loaded = self._check_roles

    def _check_roles(self) -> None:
        end_revoked(self)
        for session in [*self.sessions.values()]:
            subscriptions.end_if_promoted(session)
        for connection in self.listener.open:
            if isinstance(connection, RedisConnection) and self.commands.access.is_revoked(connection.caller.token):
                connection.dismiss()

    async def bind(self, shared: Address = "") -> None:
        """Listen at the node's own ports, and at an address that several processes share. Raises ConfigError."""
        settings = self.commands.settings
        own = await open_listener(settings, "redis")
        self.bound_address = format_address(*own.getsockname()[:2])
        self.listen(own)
        if shared:
            self.id_base += own.getsockname()[1] * IDS_PER_PROCESS
            bound = await open_listener(replace(settings, redis=shared), "redis", is_shared=True)
            self.listen(bound)
        if settings.redis_cluster_port:
            bound = await open_listener(settings, "redis_cluster_port")
            self.cluster_address = format_address(*bound.getsockname()[:2])
            self.listen(bound, "redis_cluster_port")
        if settings.redis_sentinel_port:
            bound = await open_listener(settings, "redis_sentinel_port")
            self.sentinel_address = format_address(*bound.getsockname()[:2])
            self.listen(bound, "redis_sentinel_port")

    def listen(self, bound: socket.socket, port: PortSetting = "redis") -> None:
        """Accept Redis clients at a bound socket."""
        self.listener.listen(bound, partial(RedisConnection, self, port=port), port)

    def connect(self, node: NodeView, tell: Callable[[list[NodeId], int, Fields], None]) -> None:
        """Begin to talk to a node's peers. `tell` sends them a request that gets no reply."""
        backend = self.commands.backend
        if node.settings.runs_scripts:
            self.scripts.connect(node, backend, tell)
        if node.settings.cluster_listener:
            self.topology = Topology(node, tell, monotonic_s(), self.started.unix_ms)
            backend.register(ReportSlotMap, self.topology.receive)
        self.masters = Masters(node, self.bound_address)
        self.listener.farewell = self._say_farewell
        names = [name.encode() for name in self.commands.settings.redis_sentinel_names]
        self.balancer = SentinelBalancer(node, tell, self.view_changed.set, names or self.masters.listed_names)
        backend.register(ReportReadiness, self.balancer.receive)

    async def follow(self) -> None:
        """Keep the slot map current, tell Sentinel's subscribers of failures, and take the samples of INFO."""
        while True:
            self.view_changed.clear()
            self.push_events()
            assert self.balancer is not None
            self.sample(monotonic_s())
            wait_s = min(self.balancer.due_s, self.samples.due_s) - monotonic_s()
            if self.masters is not None and self.masters.unannounced:
                wait_s = min(wait_s, LOOK_S)
            if self.topology is not None:
                self.topology.poll(monotonic_s())
                wait_s = min(wait_s, self.topology.due_s - monotonic_s(), REPEAT_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self.view_changed.wait()

    def sample(self, now_s: float) -> None:
        """Take a sample for INFO, if one is due."""
        node = self.commands.node
        if now_s >= self.samples.due_s:
            used_bytes = 0 if node is None else node.store_usage().bytes_used
            self.samples.add(now_s, sum(self.statistics.totals().values()), used_bytes)

    def push_events(self) -> None:
        """Tell Sentinel's subscribers what has changed."""
        assert self.masters is not None
        assert self.balancer is not None
        if events := self.masters.events():
            subscriptions.push_events(self, "standalone", lambda _host: events)
            if self.masters.is_cut_off:
                self._dismiss_followers("cut-off")
        change = self.balancer.poll(monotonic_s())
        if change is not None and not self.listener.is_draining:  # A draining node loses healthy peers.
            subscriptions.push_events(self, "sentinel", change.events)

    def _say_farewell(self) -> None:
        assert self.masters is not None
        events = self.masters.farewell()
        subscriptions.push_events(self, "standalone", lambda _host: events)
        self._dismiss_followers("stopping")

    def _dismiss_followers(self, cause: str) -> None:
        for session in [item for item in self.sessions.values() if item.follows_master]:
            session.link.leave(cause)

    def adapters(self) -> dict[type, Callable[[Any], None]]:
        """Return what executes the node's effects on subscribers."""
        return {PushMessage: partial(subscriptions.push, self), DropSubscribers: self._drop}

    def _drop(self, effect: DropSubscribers) -> None:
        self.push_events()  # A client of Sentinel with a pattern such as `*` still learns of the failure.
        subscriptions.drop(self, effect)
