"""The state that a Redis client builds up on its connection, and the state that all clients share."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from zephyr.api import errors
from zephyr.api.admission.controller import Caller
from zephyr.api.admission.queues import RequestStage
from zephyr.api.callbacks import do_nothing
from zephyr.api.errors import RefusedError
from zephyr.api.listener import Listener
from zephyr.api.resp.cluster.masters import SWITCH_MASTER, Masters
from zephyr.api.resp.cluster.sentinel_balancer import SentinelBalancer
from zephyr.api.resp.cluster.topology import Topology
from zephyr.api.resp.pace import ConnectionSlice
from zephyr.api.resp.queued import CommandQueue, Transaction, WatchedKey
from zephyr.api.resp.script_cache import ClearingLimits, ScriptCache
from zephyr.api.resp.spec import NO_COMMAND, CommandSpec, Trait
from zephyr.api.resp.statistics import Statistics
from zephyr.api.resp.tracking import Tracking
from zephyr.api.resp.window import SlidingWindow
from zephyr.api.resp.wire.packed_keys import PackedKeys
from zephyr.api.resp.wire.parser import RespParser
from zephyr.api.resp.wire.pushes import PushBuffers
from zephyr.config import parse_address
from zephyr.protocol.keys import Key, in_database
from zephyr.protocol.limits import CLIENT_BATCH_BYTES_MAX, key_list_bytes_max
from zephyr.protocol.model import Address, Failure
from zephyr.protocol.pubsub import CHANNEL
from zephyr.redis.replies import Error
from zephyr.resources.bulk import BulkLimits
from zephyr.system.clock import monotonic_s
from zephyr.telemetry.error_stats import Sender
from zephyr.telemetry.metrics import Value


class RedisServerState:
    """The state that all Redis connections of a node share: sessions, scripts, topology, limits and statistics."""

    def __init__(self, listener: Listener) -> None:
        self.listener = listener
        self.commands = listener.commands
        settings, accounts = self.commands.settings, self.commands.admission.ledger.accounts
        self.bound_address: Address = settings.redis
        self.cluster_address: Address = settings.redis_cluster_port
        self.sentinel_address: Address = settings.redis_sentinel_port
        self.command_bytes_max = CLIENT_BATCH_BYTES_MAX + settings.value_max
        """Limit of the memory of one command, unless `bulk` allows more."""
        self.bulk = BulkLimits(settings)
        self.key_list_bytes_max = key_list_bytes_max(settings)
        self.started = self.commands.now()
        self.scripts = ScriptCache(accounts["scripts"])
        self.clearing = ClearingLimits()
        self.topology: Topology | None = None
        """None while the node starts, and if it takes no cluster clients."""
        self.masters: Masters | None = None
        self.spread: SentinelBalancer | None = None
        self.sessions: dict[int, RedisSession] = {}
        self.session_count = 0
        self.id_base = 0
        """Client IDs count up from here."""
        self.statistics = Statistics(self.commands.counts.error_stats)
        self.splits = dict.fromkeys(("exec", "mset", "del", "unlink", "rename", "renamenx", "copy", "eval"), 0)
        """Commands that Redis would run atomically, and that took several steps here."""
        self._seed = secrets.randbits(60)
        self.backlogs = PushBuffers(accounts["pushes"])
        self.monitor_backlogs = PushBuffers(accounts["monitors"])
        """Separate from the subscribers' buffers, so that a slow monitor takes none of their memory."""
        self.delivered_count = 0
        self.long_work = asyncio.Lock()
        """The queue of `ConnectionSlice`."""
        self.commands.metrics.sources.append(self._metrics)

    def next_seed(self) -> int:
        """Return the seed for the random choices of one request."""
        self._seed += 1
        return self._seed

    def new_parser(self) -> RespParser:
        """Return the parser of a new connection."""
        value_max = self.commands.settings.value_max
        return RespParser(self.command_bytes_max, self.key_list_bytes_max, value_max, self.bulk.step)

    def new_session(self, caller: Caller, notify: Callable[[], object]) -> RedisSession:
        """Return the state of a new connection."""
        self.session_count += 1
        return RedisSession(self, caller, self.id_base + self.session_count, notify)

    def _metrics(self) -> dict[str, Value]:
        node = self.commands.node
        return {
            "zephyr_redis_subscriptions": 0 if node is None else node.subscription_count(),
            "zephyr_redis_delivered_messages": self.delivered_count,
            "zephyr_redis_waiting_message_bytes": self.backlogs.size_bytes,
            "zephyr_redis_commands": self.statistics.metric(),
            "zephyr_redis_split_commands": dict(self.splits),
            "zephyr_redis_connections": len(self.sessions),
        }


def no_connection(_argument: object) -> None:
    """Do nothing. This replaces a session's callbacks while it has no connection."""


class RedisSession:
    """The state of one Redis client, such as its database, transaction and subscriptions. Each handler receives it."""

    def __init__(self, api: RedisServerState, caller: Caller, client_id: int, notify: Callable[[], object]) -> None:
        self.api = api
        self.commands = api.commands
        self.caller = caller
        self.id = client_id
        self.pace = ConnectionSlice(api.long_work)
        self.window = SlidingWindow(api.commands, caller, notify)
        """It also runs the command blocks of barriers (`zephyr.api.resp.run.pipeline`)."""
        self.opened_s = monotonic_s()
        self.active_s = self.opened_s
        self.command = NO_COMMAND
        self.local_address = ""
        self.labels = dict.fromkeys(("name", "lib-name", "lib-ver"), "")
        """Fields of CLIENT INFO."""
        self.has_quit = False
        self.owes_messages = False
        """See `owe_messages`."""
        self.is_cluster_port = False
        self.is_sentinel_port = False
        self.redirects_from_s = 0.0
        """Until this monotonic time, the keys of other nodes are served here."""
        self.redirect: Callable[[RedisSession, CommandSpec, list[bytes] | PackedKeys], None] | None = None
        """Sees each valid command in order, before it waits or runs. Raises `CommandError` to send it elsewhere."""
        self.push: Callable[[bytes], object] = no_connection
        """Sends an encoded message between two whole replies."""
        self.abort: Callable[[str], object] = no_connection
        """Ends the connection for this cause at once."""
        self.leave: Callable[[str], object] = no_connection
        """Ends the connection for this cause, after the messages and the commands in progress."""
        self.wake: Callable[[], object] = do_nothing
        """Lets the connection look for invalidations, in this turn of the event loop."""
        self.tracking: Tracking | None = None
        self.receiver: RedisSession | None = None
        """The connection that receives this client's invalidations (`zephyr.api.resp.invalidations`)."""
        self.senders: dict[Tracking, RedisSession] = {}
        """The tracking clients whose invalidations this connection receives."""
        self.subscriptions: list[dict[bytes, bool]] = [{}, {}, {}]
        """By kind (`zephyr.protocol.pubsub`): name -> whether the core knows it. Others are for Sentinel's events."""
        self.subscription_count = 0
        self.burst = 0
        """Grows each time the connection has answered all commands that it has received."""
        self.largest_key: Key | None = None
        """Of the keys of the current barrier, the one with the largest replies. The slow log names it."""
        self.largest_bytes = 0
        self.transaction: Transaction | None = None
        self.watch: WatchedKey | None = None
        self.later_parts: CommandQueue | None = None
        """The commands of an EXEC whose last part has not begun."""
        self.reset()

    def discard_transaction(self) -> None:
        """End MULTI and WATCH without running anything."""
        if self.transaction is not None:
            self.transaction.commands.free()
        self.transaction = self.watch = None

    def reset(self) -> None:
        """Return to the state of a new connection."""
        self.protocol = 2
        self.database = 0
        self.discard_transaction()
        self.stop_listening()
        self.labels["name"] = ""
        self.caller.token = self.commands.access.anonymous

    @property
    def is_authenticated(self) -> bool:
        """Whether the client has shown a token that is still valid, or needs none."""
        return bool(self.caller.token.role)

    @property
    def is_cluster(self) -> bool:
        """Whether this connection's port acts as a primary of a Redis Cluster."""
        return self.is_cluster_port or self.commands.settings.cluster_listener == "redis"

    @property
    def mode(self) -> str:
        """The server mode that this connection's port reports."""
        return "sentinel" if self.is_sentinel_port else "cluster" if self.is_cluster else "standalone"

    @property
    def host(self) -> str:
        """The client's address without its port."""
        return self.caller.address.rpartition(":")[0]

    @property
    def is_monitor(self) -> bool:
        """Whether the client gets a line for each request of the node."""
        return self.caller in self.commands.monitors.watchers

    @property
    def is_in_exec(self) -> bool:
        """Whether the command that runs now was queued in a transaction."""
        return self.command.has(Trait.RUNS_TRANSACTION)

    @property
    def is_only_subscriber(self) -> bool:
        """Whether the connection is in RESP2's subscriber mode, which allows hardly any other commands."""
        return self.subscription_count > 0 and self.protocol == 2

    @property
    def follows_master(self) -> bool:
        """Whether the client listens at `--redis` for a new master, and for no messages of applications."""
        if SWITCH_MASTER not in self.subscriptions[CHANNEL] or self.mode != "standalone":
            return False
        return not any(any(held.values()) for held in self.subscriptions)

    @property
    def port(self) -> int:
        """The node's own port for this kind of client."""
        if self.is_sentinel_port:
            return parse_address(self.api.sentinel_address)[1]
        return parse_address(self.api.cluster_address if self.is_cluster_port else self.api.bound_address)[1]

    def owe_messages(self) -> None:
        """Note that the current barrier is about to write and then publish. Raises `RefusedError` if it must not.

        The command then finishes even if its connection ends, and a node that stops waits for it.
        """
        self.commands.served_node()  # This raises while the node starts.
        if objection := self.commands.backend.owe_messages():
            raise RefusedError(errors.FAILURES[Failure.UNAVAILABLE], objection)
        self.owes_messages = True

    def settle_messages(self) -> None:
        """Note that the current barrier has ended."""
        if self.owes_messages:
            self.owes_messages = False
            self.commands.backend.settle_messages()

    def unsubscribe(self, kind: int, name: bytes) -> None:
        """End a subscription, if it exists."""
        if name in self.subscriptions[kind]:
            self.subscription_count -= 1
            if self.subscriptions[kind].pop(name):
                self.commands.backend.unsubscribe(self.id, kind, name)

    def stop_tracking(self) -> None:
        """End CLIENT TRACKING, if it is on."""
        if self.tracking is not None and self.receiver is not None:
            self.receiver.stop_receiving(self.tracking)
            self.tracking = self.receiver = self.window.ticket = None

    def stop_receiving(self, tracking: Tracking) -> None:
        """Drop the tracked keys and the invalidations of a sender, unless that is done."""
        if self.senders.pop(tracking, None) is not None:
            tracking.reader.close()

    def stop_listening(self) -> None:
        """End all subscriptions, tracking and MONITOR."""
        self.stop_tracking()
        self.commands.monitors.watchers.pop(self.caller, None)
        for kind, held in enumerate(self.subscriptions):
            for name in [*held]:
                self.unsubscribe(kind, name)

    def sender(self) -> Sender:
        """Return the client as errors and the slow log name it."""
        return Sender("redis", self.caller.address, self.labels["name"])

    def count_refusals(self, spec: CommandSpec, refusals: tuple[Error, ...]) -> None:
        """Show on `/debug` the refusals that this client's scripts have ignored."""
        self.api.statistics.count_refusals(self.sender(), spec, refusals)

    def key(self, name: bytes) -> Key:
        """Return the key with this name in the selected database."""
        return in_database(self.database, name)

    def spawn(self, work: Coroutine[Any, Any, Any], done: Callable[[asyncio.Task[Any]], None]) -> asyncio.Task[Any]:
        """Start a task for this client. `done` is called when it ends, unless it is cancelled."""
        task = asyncio.get_running_loop().create_task(work)
        self.api.listener.tasks.add(task)
        task.add_done_callback(partial(self._on_task_ended, done))
        return task

    def _on_task_ended(self, done: Callable[[asyncio.Task[Any]], None], task: asyncio.Task[Any]) -> None:
        self.api.listener.tasks.discard(task)
        if not task.cancelled():
            self.caller.guard(done, task)

    async def pass_heavy_gate(self, stage: RequestStage) -> None:
        """Wait at the admission gate of batches and scans. Raises `RefusedError`."""
        self.caller.gate = self.commands.admission.heavy
        await self.pass_gate(stage)

    async def pass_gate(self, stage: RequestStage) -> None:
        """Wait again at the admission gate of the current command. Raises `RefusedError`."""
        gate = self.caller.gate
        if not gate.is_open(stage, monotonic_s()):
            refusals: asyncio.Queue[RefusedError | None] = asyncio.Queue(1)
            timeout_s = self.commands.admission.patience_s(stage, None)
            gate.wait(stage, self.caller.waiter(lambda: refusals.put_nowait(None), refusals.put_nowait, timeout_s))
            if refused := await refusals.get():
                raise refused
