"""The runtime: connects one node to the network, to etcd, to the clocks and to the operating system.

The node itself has no I/O (`zephyr.node`). The runtime passes events to `Node.handle`, and gives the returned effects
to the adapters that carry them out. It makes no decisions of its own. One timer follows `Node.deadline()`.

This module is the only one that knows all parts, and it starts them in order. The ports come first, so that a port in
use stops the start before any other node knows of this one. Then come etcd and the peers. The parts stop in reverse
order.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import random
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import structlog
import uvloop
from msgspec.structs import astuple

from zephyr import __version__
from zephyr.api.http.server import HttpApi
from zephyr.config import Settings
from zephyr.errors import EXIT_CONFIG, ConfigError
from zephyr.etcd.client import EtcdClient
from zephyr.etcd.registration import Keyspace
from zephyr.gossip.endpoint import GossipHost
from zephyr.gossip.envelope import Envelope
from zephyr.gossip.transport import GossipTransport
from zephyr.membership.proposals import JOIN_WAIT_MAX_S
from zephyr.node import Node
from zephyr.peer.connection import HELLO_TIMEOUT_S, PeerHost
from zephyr.peer.link import CONNECT_TIMEOUT_S
from zephyr.peer.tcp import PeerTransport
from zephyr.protocol.events import (
    CONTROL_CALL_ID_MIN,
    CheckKeys,
    CompleteRequest,
    CompleteSurvey,
    Effect,
    Event,
    GrantLease,
    KeepLeaseAlive,
    LeaveRequested,
    LoopLagged,
    Note,
    OpenStream,
    PeerAnswered,
    PublishView,
    ReadSnapshot,
    ReplyStream,
    ResolveSeeds,
    RevokeLease,
    SendBroadcasts,
    SendDatagram,
    SendPeer,
    SetPeers,
    Started,
    Stop,
    TimerFired,
    TransactKey,
    WatchKeys,
)
from zephyr.protocol.identity import Identity
from zephyr.protocol.keyring import Keyring
from zephyr.protocol.member import checked_member
from zephyr.protocol.model import (
    Address,
    Explanation,
    FlushRequest,
    Instant,
    Member,
    Outcome,
    ReadRequest,
    Request,
    ScanPage,
    ScanRequest,
    WriteRequest,
)
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.frames import GATHERED
from zephyr.replication.requests import Pending
from zephyr.replication.updates import encode_outcome
from zephyr.runtime.faults import end_at_once, enters_core, on_loop_error
from zephyr.runtime.tuning import tune_collector, with_files
from zephyr.system import signals
from zephyr.system.addresses import announce, moved
from zephyr.system.clock import monotonic_s
from zephyr.system.pauses import PAUSE_MIN_S, Pauses
from zephyr.system.tasks import in_thread, spawn
from zephyr.telemetry.log import configure_logging, log_file, log_metrics, output_queued
from zephyr.telemetry.metrics import Metrics
from zephyr.text.readers import FILE_BYTES_MAX, decode_text

LAG_PERIOD_S = 0.1
"""Period of the measurements of the event loop's lag."""
LAG_TOLD_S = 0.05
"""The core receives each lag of at least this length, and the first lower value after it. Shorter lags do not matter to
the core."""

assert 2 * LAG_PERIOD_S < PAUSE_MIN_S, "an ordinary tick is no pause"
assert CONNECT_TIMEOUT_S + HELLO_TIMEOUT_S < JOIN_WAIT_MAX_S, "an attempt to connect ends before the wait for it"


_OF_KEYS = GATHERED | {int(Operation.MANY)}
"""Operations that a replica answers by itself. Nearly all requests from peers are of these kinds."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


def now() -> Instant:
    """Read both clocks."""
    return Instant(monotonic_s(), time.time_ns() // 1_000_000)


class Runtime:
    """One running node."""

    def __init__(self, settings: Settings, shared_http: Address = "") -> None:
        """Create the runtime. `shared_http` is explained at `run`."""
        self.settings = settings
        self._shared_http = shared_http
        self.started = now()
        self._rng = random.Random()  # noqa: S311  # for jitter and back-off, not for secrets
        self._waiting: dict[int, asyncio.Future[Any] | _Together] = {}
        self._calls: list[SendPeer] = []
        """Calls that are sent at the end of this turn of the event loop."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = float("inf")
        self._pauses = Pauses()
        self._stop: asyncio.Future[Stop] | None = None
        self._is_draining = False
        self._reload_wanted = asyncio.Event()
        self._carry_out: dict[type, Callable[[Any], None]] = {}
        self.etcd: EtcdClient | None = None

    async def run(self) -> int:
        """Run until the node leaves, receives a signal to stop, or cannot continue. Return the exit code."""
        self._loop = asyncio.get_running_loop()
        self._loop.set_exception_handler(on_loop_error)
        self._stop = self._loop.create_future()
        async with contextlib.AsyncExitStack() as stack:
            await self._start(stack)
            stop = await self._stop
        if stop.exit_code:
            log.error("stopped", reason=stop.reason)
        return stop.exit_code

    async def _start(self, stack: contextlib.AsyncExitStack) -> None:
        """Start the parts in order. The stack stops them in reverse order."""
        settings = self.settings
        host = PeerHost(
            identity=lambda: self.node.member,
            ring_version=lambda: self.node.view.version,
            serve=self._serve_peer,
            replied=self._peer_replied,
            failed=self._peer_failed,
            dispatch=self.dispatch,
            pauses=self._pauses,
            cluster=lambda: self.node.swim.identity,
        )
        self.peers = PeerTransport(settings, host, self._rng)
        await self.peers.bind()
        stack.push_async_callback(self.peers.close)
        self.envelope = Envelope(
            settings.cluster, settings.id, read_keyring(settings), os.urandom, self._packet_identity
        )
        gossip_host = GossipHost(dispatch=self.dispatch, epoch=lambda: self.node.member.epoch)
        self.gossip = GossipTransport(settings, self.envelope, gossip_host)
        await self.gossip.bind()
        stack.push_async_callback(self.gossip.close)
        self.metrics = Metrics()
        self.api = HttpApi(
            settings, backend=self, dispatch=self.dispatch, now=now, metrics=self.metrics, pauses=self._pauses
        )
        await self.api.bind(self._shared_http)
        stack.push_async_callback(self.api.close)
        bound = {"http": self.api.bound_address, "peer": self.peers.address, "gossip": self.gossip.address}
        announced = await announce(settings, bound)
        self.node = Node(settings, self._member(announced), self._rng, now())
        self.metrics.sources += [self.peers.counters.metrics, self.gossip.counters.metrics, log_metrics]
        self.metrics.saturation |= {"peers": self.peers.queue_share, "bodies": self.api.bodies_share}
        if settings.etcd:
            keyspace = Keyspace(settings.cluster)
            self.etcd = EtcdClient(settings, keyspace.range_start, keyspace.range_end, self.dispatch, self._rng)
            self.metrics.sources.append(self.etcd.metrics)
            stack.push_async_callback(self.etcd.close)
        # Each request uses these attributes, because access through the node would take longer.
        self._coordinator = self.node.coordinator
        self._replica = self._coordinator.replica
        self._carry_out = self._table_of_effects()
        await self.peers.start()
        self.gossip.start()
        for work in (self._measure_lag(), self._end_when_moved(announced), self._reload_keyring()):
            stack.callback(spawn(self._loop, work, set()).cancel)
        stack.enter_context(signals.handled_by(lambda number: self._loop.call_soon_threadsafe(self._on_signal, number)))
        self.api.serve(self.node)
        log.info(
            "started", id=settings.id, version=__version__, http=self.node.member.http, peer=self.node.member.peer,
            etcd=",".join(settings.etcd) or "none",
        )  # fmt: skip
        self.dispatch(Started())

    def _packet_identity(self) -> Identity:
        return self.node.swim.packet_identity()

    def _member(self, announced: dict[str, Address]) -> Member:
        """Return this node's identity, and the addresses at which other nodes reach it. Raises ConfigError."""
        settings = self.settings
        member = Member(
            id=settings.id,
            http=announced["http"],
            gossip=announced["gossip"],
            peer=announced["peer"],
            epoch=self.started.unix_ms,
            weight=settings.weight,
            zone=settings.zone,
        ).extended(release=__version__)
        try:
            return checked_member(astuple(member))
        except ValueError as error:
            raise ConfigError(f"--id, --zone and --advertise: others would refuse the {error}") from None

    async def _end_when_moved(self, announced: dict[str, Address]) -> None:
        """End the node when the others can no longer reach it. After a restart, it announces its new address."""
        self._end(Stop(1, await moved(self.settings, announced)))

    def _on_signal(self, number: int) -> None:
        """Follow the table in `zephyr.system.signals`."""
        if number == signal.SIGHUP:
            self._reload_wanted.set()
            if self.etcd is not None:
                self.etcd.reload_certificates()
        elif not self._is_draining:
            # A person at a terminal does not want to wait.
            self._drain(0.0 if number == signal.SIGINT else self.settings.shutdown_delay)
        elif number == signal.SIGINT:
            self._end(Stop(1, "told twice to stop"))

    def _drain(self, serve_s: float) -> None:
        self._is_draining = True
        log.info("leaving", serve_s=serve_s, drain_timeout_s=self.settings.drain_timeout)
        self._loop.call_later(serve_s, self.api.stop_accepting)
        self._loop.call_later(self.settings.drain_timeout, self._end, Stop(0, "the drain time-out passed"))
        self.dispatch(LeaveRequested(serve_s))

    async def _reload_keyring(self) -> None:
        """Read the keys again after each SIGHUP. If the file is unusable, the old keys remain in use."""
        while await self._reload_wanted.wait():
            self._reload_wanted.clear()
            try:
                keyring = self.envelope.keyring = await in_thread(lambda: read_keyring(self.settings))
            except ConfigError as error:
                log.error("keyring", detail=str(error))  # noqa: TRY400  # the message says it all
            else:
                log.info("keyring", keys=len(keyring.keys) if keyring else 0)

    # --- events in ------------------------------------------------------------------------------------

    @enters_core
    def dispatch(self, event: Event) -> None:
        """Pass an event to the core, and carry out the effects."""
        self.execute(self.node.handle(event, now()))
        self._arm()

    def submit(self, request: Request, now: Instant) -> Outcome | asyncio.Future[Outcome]:
        """Begin a client's request. Return its outcome if it is known at once, otherwise a future."""
        try:
            if type(request) is ReadRequest:
                result = self._coordinator.begin_read(request, now)
            elif type(request) is WriteRequest:
                result = self._coordinator.begin_write(request, now)
            else:
                result = self.node.begin_update(request, now)  # type: ignore[arg-type]
            return result if type(result) is Outcome else self._awaited(result)  # type: ignore[arg-type]
        except Exception as error:  # noqa: BLE001  # as in `enters_core`, whose wrapper would cost each request 1 us
            end_at_once(error)

    @enters_core
    def submit_all(
        self, requests: Sequence[ReadRequest | WriteRequest]
    ) -> list[Outcome] | asyncio.Future[list[Outcome]]:
        """Begin many requests at once. Calls to the same peer share a frame."""
        begun, effects = self.node.begin_all(requests, now())
        together = _Together(begun, self._loop.create_future())
        self._waiting.update(dict.fromkeys(together.rows, together))
        self.execute(effects)
        self._arm()
        return together.future if together.rows else together.outcomes

    @enters_core
    def scan(self, request: ScanRequest) -> asyncio.Future[ScanPage]:
        """Return a page of keys."""
        return self._surveyed(self.node.begin_scan(request, now()))

    @enters_core
    def explain(self, key: bytes) -> asyncio.Future[Explanation]:
        """Ask every member for its entry of a key."""
        return self._surveyed(self.node.begin_explain(key, now()))

    @enters_core
    def flush(self, request: FlushRequest) -> Outcome | asyncio.Future[Outcome]:
        """Remove all keys with a prefix."""
        result = self.node.begin_flush(request, now())
        return result if isinstance(result, Outcome) else self._surveyed(result)

    def _future(self, request_id: int) -> asyncio.Future[Any]:
        future: asyncio.Future[Any] = self._loop.create_future()
        self._waiting[request_id] = future
        return future

    def _awaited(self, pending: Pending) -> asyncio.Future[Any]:
        """Carry out the first effects of a request, and return a future of its outcome. One of them may complete it."""
        future = self._future(pending.request_id)
        self.execute(pending.effects)
        self._arm_for_request()
        return future

    def _surveyed(self, pending: Pending) -> asyncio.Future[Any]:
        future = self._awaited(pending)
        self._arm()
        return future

    def _serve_peer(
        self, operation: int, arguments: tuple[Any, ...], digest: bytes
    ) -> tuple[int, tuple[Any, ...]] | asyncio.Future[tuple[int, tuple[Any, ...]]]:
        try:
            if operation in _OF_KEYS:
                return self._replica.serve(operation, arguments, digest, now())
            return self._serve_other(operation, arguments, digest)
        except Exception as error:  # noqa: BLE001  # as in `submit`
            end_at_once(error)

    def _serve_other(
        self, operation: int, arguments: tuple[Any, ...], digest: bytes
    ) -> tuple[int, tuple[Any, ...]] | asyncio.Future[tuple[int, tuple[Any, ...]]]:
        if operation == Operation.BROADCASTS:
            return self._receive_broadcasts(arguments)
        if operation == Operation.RELAY:
            return self.peers.serve_relay(arguments, digest)
        reply = self.node.serve_peer(operation, arguments, digest, now())
        if type(reply) is Pending:
            answer: asyncio.Future[tuple[int, tuple[Any, ...]]] = self._loop.create_future()
            made = self._awaited(reply)
            made.add_done_callback(lambda done: answer.set_result((Status.OK, encode_outcome(done.result()))))
            return answer
        if operation in (Operation.RING, Operation.KEEP):
            self._arm()  # The peer may have sent a newer ring, or a hint that is due.
        return reply  # type: ignore[return-value]

    def _receive_broadcasts(self, arguments: tuple[Any, ...]) -> tuple[int, tuple[Any, ...]]:
        match arguments:
            case (bytes(packet),):
                self.gossip.receive_broadcasts(packet)
                return Status.OK, ()
            case _:
                return Status.BAD_REQUEST, ("no packet",)

    def _send_broadcasts(self, effect: SendBroadcasts) -> None:
        self.peers.tell(effect.node_ids, Operation.BROADCASTS, (self.gossip.seal_broadcasts(effect.messages),))

    def _peer_replied(self, call_id: int, status: int, payload: tuple[Any, ...]) -> None:
        try:
            if call_id >= CONTROL_CALL_ID_MIN:
                self.dispatch(PeerAnswered(call_id, status, payload))
            else:
                self.execute(self._coordinator.replied(call_id, status, payload, now()))
                self._arm_for_request()
        except Exception as error:  # noqa: BLE001  # as in `submit`
            end_at_once(error)

    @enters_core
    def _peer_failed(self, call_id: int, reason: str, sent: bool) -> None:  # noqa: FBT001  # the transport's callback
        if call_id >= CONTROL_CALL_ID_MIN:
            self.dispatch(PeerAnswered(call_id))
        else:
            self.execute(self.node.peer_failed(call_id, reason, now(), sent=sent))
            self._arm_for_request()

    def _arm(self) -> None:
        """Move the timer forward to the node's deadline, if that is earlier.

        `_fire` finds out about later deadlines.
        """
        self._arm_at(self.node.deadline())

    def _arm_for_request(self) -> None:
        """Move the timer forward if a request needs an earlier moment.

        All other deadlines of the node are unchanged.
        """
        self._arm_at(self._coordinator.requests.due_s)

    def _arm_at(self, due_s: float) -> None:
        if due_s < self._timer_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_s = due_s
            # The loop counts in whole ms. Rounded down, the timer would fire too early.
            delay_ms = math.ceil(max(0.0, due_s - monotonic_s()) * 1000)
            self._timer = self._loop.call_later(delay_ms / 1000, self._read_first)

    def _read_first(self) -> None:
        """Let the loop read once before the deadline counts.

        After a busy time, answers may have arrived, but uvloop fires timers before it reads. A second callback of the
        same kind runs after the next reading.
        """
        self._loop.call_soon(self._loop.call_soon, self._fire)

    def _fire(self) -> None:
        self._timer, self._timer_s = None, float("inf")
        if self.node.deadline() > monotonic_s():
            self._arm()  # The timer is stale, because its request has completed.
            return
        self.gossip.drain()  # After a pause, answers that have already arrived must count before the timeouts do.
        self.dispatch(TimerFired())

    # --- effects out ----------------------------------------------------------------------------------

    def _send_peer(self, effect: SendPeer) -> None:
        """Send a call.

        Calls of `GATHERED` operations wait until the end of this turn, and share one frame for each peer.
        """
        if effect.operation not in GATHERED:
            self.peers.send(effect)
            return
        if not self._calls:
            self._loop.call_soon(self._send_calls)
        self._calls.append(effect)

    def _send_calls(self) -> None:
        calls, self._calls = self._calls, []
        for call in self._coordinator.gather(calls, now()):
            self.peers.send(call)
        self.peers.flush()

    def execute(self, effects: list[Effect]) -> None:
        """Carry out effects in order."""
        for effect in effects:
            self._carry_out[type(effect)](effect)

    def _table_of_effects(self) -> dict[type, Callable[[Any], None]]:
        table: dict[type, Callable[[Any], None]] = {
            SendPeer: self._send_peer,
            CompleteRequest: self._complete_request,
            CompleteSurvey: lambda effect: self._complete(effect.request_id, effect.result),
            SetPeers: lambda effect: self.peers.set_peers(effect.members),
            PublishView: lambda _effect: self.api.pages.happened(),  # Pages read the view from the node.
            Note: self._log,
            Stop: self._end,
            SendBroadcasts: self._send_broadcasts,
        }
        table |= dict.fromkeys((SendDatagram, OpenStream, ReplyStream, ResolveSeeds), self.gossip.execute)
        if self.etcd is not None:
            for kind in (
                ReadSnapshot,
                CheckKeys,
                WatchKeys,
                GrantLease,
                KeepLeaseAlive,
                RevokeLease,
                TransactKey,
            ):
                table[kind] = self.etcd.execute
        return table

    def _complete_request(self, effect: CompleteRequest) -> None:
        self._complete(effect.request_id, effect.outcome)

    def _complete(self, request_id: int, result: Outcome | ScanPage | Explanation) -> None:
        waiting = self._waiting.pop(request_id)
        if type(waiting) is _Together:
            waiting.take(request_id, result)  # type: ignore[arg-type]
        elif not waiting.done():  # type: ignore[union-attr]  # The client may have gone.
            waiting.set_result(result)  # type: ignore[union-attr]

    def _log(self, effect: Note) -> None:
        entry = effect.entry
        log.info(entry.kind, source=entry.source, member=entry.member, detail=entry.detail)
        if entry.kind == "etcd-unreachable" and not self.node.view.owners:
            advice = "start etcd, correct --etcd, or run on gossip alone with --etcd none"
            log.warning("waiting-for-etcd", reason=entry.detail, detail=f"this node has no ring yet: {advice}")
        self.api.pages.happened()

    def _end(self, stop: Stop) -> None:
        assert self._stop is not None
        if not self._stop.done():
            self._stop.set_result(stop)

    async def _measure_lag(self) -> None:
        """Measure how late the event loop wakes a task, and report a long lag to the core."""
        was_told = False
        while True:
            awake_s = monotonic_s()
            self._pauses.tick(awake_s)
            await asyncio.sleep(LAG_PERIOD_S)
            lag_s = max(0.0, monotonic_s() - awake_s - LAG_PERIOD_S)
            self.metrics.observe_event_loop_lag(lag_s)
            if lag_s >= LAG_TOLD_S or was_told:
                # The loop's own clock stops while the machine is suspended, so the timer would fire too late. Set it
                # again.
                self._timer_s = math.inf
                was_told = lag_s >= LAG_TOLD_S
                self.dispatch(LoopLagged(lag_s))


class _Together:
    """Requests that began together, and one future for all of them."""

    __slots__ = ("future", "outcomes", "rows")

    def __init__(self, begun: Sequence[Outcome | Pending], future: asyncio.Future[list[Outcome]]) -> None:
        self.future = future
        self.outcomes: list[Any] = list(begun)
        self.rows = {item.request_id: row for row, item in enumerate(begun) if type(item) is Pending}
        """Id of each request that waits -> its index in `outcomes`."""

    def take(self, request_id: int, outcome: Outcome) -> None:
        self.outcomes[self.rows.pop(request_id)] = outcome
        if not self.rows and not self.future.done():  # The client may have gone.
            self.future.set_result(self.outcomes)


def read_keyring(settings: Settings) -> Keyring | None:
    """Read the file of `--gossip-keyring`. Raises ConfigError with a message of one line."""
    if not settings.gossip_keyring:
        return None
    try:
        with Path(settings.gossip_keyring).open("rb") as file:
            text = decode_text(file.read(FILE_BYTES_MAX + 1), errors="replace")
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise ConfigError(f"--gossip-keyring: cannot read {settings.gossip_keyring}: {reason}") from None
    try:
        return Keyring.parse(text)
    except ConfigError as error:
        raise ConfigError(f"--gossip-keyring: {settings.gossip_keyring}: {error}") from None


def run(settings: Settings, shared_http: Address = "") -> int:
    """Run a node to its end. Return the exit code: 0 if it left, 1 if it could not continue, or `EXIT_CONFIG`.

    `shared_http` is an address for clients that several processes of this machine share. An unexpected exception ends
    the process at once, with `EXIT_FAULT`.
    """
    configure_logging(settings, settings.id if shared_http else "")
    settings = with_files(settings)
    tune_collector()
    try:
        with output_queued(), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(Runtime(settings, shared_http).run())
    except ConfigError as error:
        log_file.write(f"zephyr: {error}\n")
        return EXIT_CONFIG
    except Exception as error:  # noqa: BLE001  # Python's own traceback would wait for a full pipe
        end_at_once(error)
