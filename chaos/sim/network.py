"""A network in virtual time: datagrams, streams and kept connections between simulated hosts, with faults.

The network decides when a process reads the data that another one sent, if ever. It also simulates the kernel of a
process that is slow, paused or gone. It does not interpret the data. Any class that implements `Process` can use it.

Each fault looks from outside like the real one (docs/membership.md, "Exit evidence"):

- When a process ends, all its peers read the end of their connections. After that, its port refuses new ones
  (`process`), or refuses them for 50 to 200 ms and is then silent (`container`). A machine without power is `silent` at
  once.
- A paused or starved process closes nothing. Its kernel still accepts connections, and keeps data up to the size of the
  receive buffer. When the process runs again, it reads that before any timer fires.
- A cut network is silent: datagrams vanish, and streams and connections hang. Only a partition with `refusing` answers
  attempts to connect, with a refusal.

Lost datagrams are gone. For TCP, loss means delay: a lost segment is sent again after a time-out, and later segments
wait for it.

Invariants:
- The same calls in the same order give the same run. Each random purpose has its own source, which is derived from the
  seed, and no code iterates over a set.
- Time never goes back. Events at the same instant happen in the order in which they were scheduled.
- A process that is paused or gone is never called.
"""

from __future__ import annotations

import hashlib
import math
import random
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, Literal, TypeAlias

Name: TypeAlias = str
"""Address of a host, which is its name."""
CrashKind: TypeAlias = Literal["process", "container", "silent"]

TIMER_STEP_S = 1e-6
"""Smallest time between two timer calls of a process, because even a deadline of *now* takes some time."""
RECEIVE_BUFFER_BYTES = 212_992
"""Linux's net.core.rmem_default: the limit of data that a UDP socket keeps for a process that does not read."""
PACKET_OVERHEAD_BYTES = 768
"""Approximate overhead that Linux counts for each packet in a receive buffer."""
SYN_RETRY_S = 1.0
"""Linux's first time-out of a connect without an answer. It doubles with each further loss."""
SEGMENT_RETRY_S = 0.2
"""Linux's smallest retransmission time-out. It doubles with each further loss."""
SEGMENT_RETRY_MAX_S = 120.0
"""Linux's largest retransmission time-out."""
CONNECT_TIMEOUT_S = 1.0
HELLO_TIMEOUT_S = 2.0
"""Time-out after the connect. Both are those of `zephyr.peer`."""
KEEPALIVE_S = 11.0
"""Silence after which the kernel ends a connection: 5 s idle and 3 probes, 2 s apart, as `zephyr.peer.connection` sets
them."""
REFUSAL_LEAST_S = 0.050
REFUSAL_MOST_S = 0.200
"""Bounds of the time for which a container's port refuses after its process has ended. Then its network is gone."""
STARVED_LATE_S = (0.5, 2.5)
"""Bounds of the delay with which a starved process reads, as in Lifeguard's scenario."""


# --- time -------------------------------------------------------------------------------------------


class Scheduler:
    """A heap of future events, and the clock that jumps from one to the next."""

    __slots__ = ("_queue", "_serial", "_stopped", "now_s")

    def __init__(self) -> None:
        self.now_s = 0.0
        self._queue: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._serial = 0
        self._stopped = False

    def at(self, at_s: float, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule an action for a virtual second, or for now if that second has passed."""
        self._serial = serial = self._serial + 1
        now_s = self.now_s
        at_s = at_s if at_s > now_s else now_s  # noqa: FURB136  # max() takes four times as long
        heappush(self._queue, (at_s, serial, action, arguments))

    def run_until(self, end_s: float) -> None:
        """Let time pass until `end_s`, or until `stop` is called."""
        queue = self._queue
        self._stopped = False
        while queue and queue[0][0] <= end_s:
            self.now_s, _, action, arguments = heappop(queue)
            action(*arguments)
            if self._stopped:
                return
        self.now_s = end_s

    def stop(self) -> None:
        """End the current `run_until` after the current action, at the current time."""
        self._stopped = True

    def __len__(self) -> int:
        return len(self._queue)


class EventLog:
    """The events of a run, as lines or only as their hash. Two runs are equal if their hashes are."""

    def __init__(self, scheduler: Scheduler, *, keep: bool) -> None:
        """If `keep` is true, keep the lines as well as the hash."""
        self._scheduler = scheduler
        self._hash = hashlib.blake2b(digest_size=8)
        self.lines: list[str] | None = [] if keep else None
        self.line_count = 0

    def write(self, text: str) -> None:
        """Add a line, which begins with the time."""
        line = f"{self._scheduler.now_s:.6f} {text}"
        self.line_count += 1
        self._hash.update(line.encode() + b"\n")
        if self.lines is not None:
            self.lines.append(line)

    @property
    def digest(self) -> str:
        """Hash of all lines so far."""
        return self._hash.hexdigest()


# --- quality of a path ------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Constant:
    """All packets have the same latency."""

    latency_s: float

    def sampler(self, rng: random.Random) -> Callable[[], float]:  # noqa: ARG002  # the other classes need it
        """Return a function that gives the latency of the next packet."""
        latency_s = self.latency_s
        return lambda: latency_s


@dataclass(frozen=True, slots=True)
class Uniform:
    """All latencies between two bounds are equally likely."""

    low_s: float
    high_s: float

    def sampler(self, rng: random.Random) -> Callable[[], float]:
        """Return a function that gives the latency of the next packet."""
        low_s, span_s, draw = self.low_s, self.high_s - self.low_s, rng.random
        return lambda: low_s + span_s * draw()


@dataclass(frozen=True, slots=True)
class Lognormal:
    """Most latencies are near the median, and some far above it, as in real networks."""

    median_s: float
    sigma: float
    """Sigma of the logarithm. With 0.5, the 99th percentile is 3.2 times the median; with 1.0, it is 10 times."""
    floor_s: float = 0.0
    """Added to each latency, for the delay of cables and light."""
    most_s: float = 10.0

    def sampler(self, rng: random.Random) -> Callable[[], float]:
        """Return a function that gives the latency of the next packet."""
        median_s, sigma, floor_s, most_s = self.median_s, self.sigma, self.floor_s, self.most_s
        gauss, exp = rng.gauss, math.exp
        return lambda: min(floor_s + median_s * exp(sigma * gauss(0.0, 1.0)), most_s)


Latency: TypeAlias = Constant | Uniform | Lognormal


@dataclass(frozen=True, slots=True)
class Path:
    """Quality of the way from one host to another."""

    latency: Latency = Uniform(0.0002, 0.005)
    loss: float = 0.0
    """Share of packets that get lost."""
    datagram_loss: float = 0.0
    """Share of the remaining datagrams that get lost. 1 is a firewall that blocks UDP, but not TCP."""
    duplicate: float = 0.0
    """Share of datagrams that arrive twice."""
    reorder: float = 0.0
    """Share of datagrams that take longer, so that later ones overtake them."""
    reorder_late_s: tuple[float, float] = (0.005, 0.1)
    """Bounds of that extra latency."""


class _LivePath:
    """A `Path` with its random sources."""

    __slots__ = (
        "datagram_loss",
        "delay_s",
        "duplicate",
        "loss",
        "path",
        "reorder",
        "reorder_least_s",
        "reorder_span_s",
    )

    def __init__(self, path: Path, rng: random.Random) -> None:
        self.path = path
        self.delay_s = path.latency.sampler(rng)
        self.loss = path.loss
        self.datagram_loss = 1 - (1 - path.loss) * (1 - path.datagram_loss)
        """Combined probability of both losses."""
        self.duplicate = path.duplicate
        self.reorder = path.reorder
        self.reorder_least_s = path.reorder_late_s[0]
        self.reorder_span_s = path.reorder_late_s[1] - path.reorder_late_s[0]


# --- hosts ------------------------------------------------------------------------------------------


class Process:
    """A process on a host. Override the events that it needs. None comes while it is paused or after its end."""

    def datagram_received(self, source: Name, data: bytes) -> None:
        """Handle a datagram."""

    def stream_received(self, stream: Stream, data: bytes) -> None:
        """Handle the request of a new stream. Answer with `Network.reply`, now, later or never."""

    def stream_replied(self, stream_id: int, data: bytes) -> None:
        """Handle the answer on a stream of this process."""

    def stream_failed(self, stream_id: int, reason: str) -> None:
        """Handle the end of a stream of this process that got no answer."""

    def connected(self, peer: Name) -> None:
        """Handle a new connection of this process, after the other process has greeted it."""

    def connect_failed(self, peer: Name, reason: str) -> None:
        """Handle a connection that could not be made. The reason is `refused` or `timed out`."""

    def disconnected(self, peer: Name, *, goodbye: bool, reason: str) -> None:
        """Handle the end of a connection that this process had made."""

    def frame_received(self, source: Name, data: bytes) -> None:
        """Handle a frame from a connection. Either side may have made the connection."""

    def timer_fired(self) -> None:
        """Handle the timer that was set by `Network.arm`."""

    def resumed(self, paused_s: float) -> None:
        """Handle the end of a pause. The process has read all waiting data, and due timers fire next."""


class Host:
    """One address, with its kernel and its process."""

    __slots__ = (
        "_late_rng", "boot", "bytes_received", "bytes_sent", "connections", "dropped_full", "group", "inbox",
        "inbox_bytes", "kernel", "life", "name", "number", "overdue", "packets_received", "packets_sent",
        "paused_since_s", "process", "reads_at_once", "refuses_peers", "refusing_until_s", "served", "skew_ms",
        "starved_s", "streams", "timer_s", "wake_serial",
    )  # fmt: skip

    def __init__(self, name: Name, number: int, late_rng: random.Random) -> None:
        self.name = name
        self.number = number
        self.life = 0
        """Number of processes that have run here."""
        self.boot = 0
        """Number of kernels or networks that have ended here. Each took its unsent data with it."""
        self.process: Process | None = None
        self.kernel: Literal["listening", "refusing", "silent"] = "silent"
        """Answer of this host to a connect."""
        self.refusing_until_s = math.inf
        self.group = 0
        """Number of the partition. Hosts with different numbers cannot reach each other."""
        self.refuses_peers = False
        """Whether the port for kept connections is closed. The port for streams stays open."""
        self.skew_ms = 0
        """How far this host's wall clock is ahead. Its monotonic clock is exact."""
        self.paused_since_s: float | None = None
        self.starved_s: tuple[float, float] | None = None
        self.reads_at_once = False
        """Whether a process runs that is neither paused nor starved."""
        self.inbox: deque[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = deque()
        """Data that the kernel keeps until the process reads it: (time of the reading, counted bytes, action)."""
        self.inbox_bytes = 0
        self.wake_serial = 0
        """Number of the current plan to read the inbox. It makes earlier plans stale."""
        self.overdue: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        """Timers that came due while the process was paused."""
        self.timer_s = math.inf
        self.connections: dict[Host, Connection] = {}
        """Connections that this host made, at most one to each target."""
        self.served: dict[Connection, None] = {}
        """Connections that other hosts made and this process accepted."""
        self.streams: dict[Stream, None] = {}
        """Open streams in both directions."""
        self.packets_sent = 0
        self.packets_received = 0
        self.bytes_sent = 0
        self.bytes_received = 0
        self.dropped_full = 0
        """Datagrams that did not fit into the receive buffer."""
        self._late_rng = late_rng

    @property
    def running(self) -> bool:
        """Whether a process exists here, even if it is paused."""
        return self.process is not None

    def late_s(self) -> float:
        """Return the delay with which the starved process reads the next arrival."""
        assert self.starved_s is not None
        return self._late_rng.uniform(*self.starved_s)


class _Line:
    """One direction of a TCP connection. All data arrives once and in order, or not at all."""

    __slots__ = ("boot", "closed", "last_s", "receiver", "sender", "waiting")

    def __init__(self, sender: Host, receiver: Host) -> None:
        self.sender = sender
        self.receiver = receiver
        self.boot = sender.boot
        self.waiting: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        """Segments that were sent, but have not passed yet."""
        self.last_s = 0.0
        """Arrival time of the last segment that passed."""
        self.closed = False


class Connection:
    """A kept connection, made by `source`."""

    __slots__ = ("accepted", "back", "forth", "source", "target", "up")

    def __init__(self, source: Host, target: Host) -> None:
        self.source = source
        self.target = target
        self.forth = _Line(source, target)
        self.back = _Line(target, source)
        self.accepted = False
        """Whether the kernel of the target has accepted it."""
        self.up = False
        """Whether the source has read the greeting of the target's process."""


class Stream:
    """One request and one answer, over a TCP connection of their own."""

    __slots__ = ("back", "forth", "over", "source", "stream_id", "target")

    def __init__(self, source: Host, target: Host, stream_id: int) -> None:
        self.source = source
        self.target = target
        self.stream_id = stream_id
        self.forth = _Line(source, target)
        self.back = _Line(target, source)
        self.over = False


class Network:
    """All hosts, and the connections between them."""

    def __init__(
        self, scheduler: Scheduler, seed: int | str, *, path: Path | None = None, log: EventLog | None = None
    ) -> None:
        """`path` is the quality between all hosts, unless `set_path` changes it."""
        self.scheduler = scheduler
        self.log = log
        self.hosts: dict[Name, Host] = {}
        self.receive_buffer_bytes = RECEIVE_BUFFER_BYTES
        self.packets_lost = 0
        """Datagrams that were lost by chance or by a cut."""
        self._seed = seed
        self._latency_rng = self._rng("latency")
        self._loss_draw = self._rng("loss").random
        self._duplicate_draw = self._rng("duplicate").random
        self._reorder_draw = self._rng("reorder").random
        self._refusal_rng = self._rng("refusal")
        self._path = _LivePath(path or Path(), self._latency_rng)
        self._paths: dict[tuple[int, int], _LivePath] = {}
        self._blocked: dict[tuple[int, int], bool] = {}
        self._refusing = False
        self._cut = False
        """Whether any two hosts cannot reach each other. If not, sending skips the check."""

    def _rng(self, purpose: str) -> random.Random:
        return random.Random(f"{self._seed}/network/{purpose}")

    def record(self, text: str) -> None:
        """Write a line to the event log, if there is one."""
        if self.log is not None:
            self.log.write(text)

    # --- hosts ----------------------------------------------------------------------------------------

    def add(self, name: Name) -> Host:
        """Add a host. It is silent, because no process runs there yet."""
        assert name not in self.hosts
        number = len(self.hosts)
        self.hosts[name] = host = Host(name, number, self._rng(f"late/{number}"))
        return host

    def run(self, host: Host, process: Process) -> None:
        """Start a process on a host without one."""
        assert host.process is None
        host.life += 1
        host.process = process
        host.kernel = "listening"
        host.refusing_until_s = math.inf
        host.reads_at_once = host.starved_s is None
        self.record(f"{host.name} started")

    def crash(self, host: Host, kind: CrashKind = "process") -> None:
        """End a process without a goodbye. `kind` decides what its kernel and its network do afterwards."""
        self.record(f"{host.name} crashed {kind}")
        host.kernel = "silent" if kind == "silent" else "refusing"
        if kind == "container":
            lasts_s = self._refusal_rng.uniform(REFUSAL_LEAST_S, REFUSAL_MOST_S)
            host.refusing_until_s = self.scheduler.now_s + lasts_s
        self._end(host, goodbye=False, retries=kind == "process")
        host.boot += kind != "process"

    def stop(self, host: Host) -> None:
        """End a process with a goodbye to its peers. Its port then refuses connections."""
        self.record(f"{host.name} stopped")
        host.kernel = "refusing"
        self._end(host, goodbye=True, retries=True)

    def _end(self, host: Host, *, goodbye: bool, retries: bool) -> None:
        """Remove the process. The other sides read the end of their connections, unless the kernel has gone as well."""
        assert host.process is not None
        host.process = None
        host.reads_at_once = False
        host.paused_since_s = None
        host.inbox.clear()
        host.inbox_bytes = 0
        host.overdue.clear()
        host.timer_s = math.inf
        silent = host.kernel == "silent"
        connections, served, streams = list(host.connections.values()), list(host.served), list(host.streams)
        host.connections.clear()
        host.served.clear()
        host.streams.clear()
        for connection in connections:
            self._close_line(connection.forth, self._forget, (connection,), silent=silent, retries=retries)
        for connection in served:
            self._close_line(connection.back, self._read_end, (connection, goodbye), silent=silent, retries=retries)
            if silent:
                self._watch_keepalive(connection)
        for stream in streams:
            if stream.source is host:
                self._finish_stream(stream)
            else:
                self._close_line(stream.back, self._read_stream_end, (stream,), silent=silent, retries=retries)

    # --- requests of a process ------------------------------------------------------------------------

    def send(self, source: Host, target: Name, data: bytes) -> None:
        """Send a datagram. It vanishes if the address has no host."""
        source.packets_sent += 1
        source.bytes_sent += len(data)
        host = self.hosts.get(target)
        if host is None:
            return
        path = self._path
        if self._paths:
            path = self._paths.get((source.number, host.number), path)
        if (self._cut and not self._reaches(source, host)) or (
            path.datagram_loss and self._loss_draw() < path.datagram_loss
        ):
            self.packets_lost += 1
            return
        delay_s = path.delay_s()
        if path.reorder and self._reorder_draw() < path.reorder:
            delay_s += path.reorder_least_s + path.reorder_span_s * self._reorder_draw()
        scheduler = self.scheduler
        scheduler.at(scheduler.now_s + delay_s, self._arrive, host, source.name, data)
        if path.duplicate and self._duplicate_draw() < path.duplicate:
            scheduler.at(scheduler.now_s + path.delay_s(), self._arrive, host, source.name, data)

    def open_stream(self, source: Host, target: Name, stream_id: int, data: bytes, timeout_s: float) -> None:
        """Connect, send the data, and wait for the answer. The result is `stream_replied` or `stream_failed`."""
        scheduler = self.scheduler
        host = self.hosts.get(target)
        if host is None:
            host = self.add(target)  # An address without a host is silent.
        stream = Stream(source, host, stream_id)
        source.streams[stream] = None
        self.call_at(source, scheduler.now_s + timeout_s, self._fail_stream, stream, "timed out")
        if self._refuses_between(source, host):
            self._carry_past(stream.source, host, self._read_stream_refusal, stream)
        else:
            self._carry(stream.forth, self._stream_knocks, (stream, data), SYN_RETRY_S)

    def reply(self, stream: Stream, data: bytes) -> None:
        """Answer a stream if the other side still waits."""
        if not stream.over:
            self._carry(stream.back, self._stream_answered, (stream, data))

    def connect(self, source: Host, target: Name) -> None:
        """Make a kept connection. The result is `connected`, later followed by `disconnected`, or `connect_failed`."""
        host, now_s = self.hosts.get(target), self.scheduler.now_s
        if host is None:
            host = self.add(target)  # An address without a host is silent.
        assert host not in source.connections
        source.connections[host] = connection = Connection(source, host)
        self.call_at(source, now_s + CONNECT_TIMEOUT_S, self._give_up_connecting, connection)
        if self._refuses_between(source, host):
            self._carry_past(source, host, self._refuse, connection)
        else:
            self._carry(connection.forth, self._knock, (connection,), SYN_RETRY_S)

    def connect_at_once(self, source: Host, target: Host) -> None:
        """Make a connection without packets or events, for runs that start with a settled cluster."""
        assert target not in source.connections
        assert target.running
        source.connections[target] = connection = Connection(source, target)
        connection.accepted = connection.up = True
        target.served[connection] = None

    def send_frame(self, source: Host, target: Name, data: bytes) -> bool:
        """Send a frame over this host's connection to a peer. Return False when it is not up, and send nothing."""
        connection = source.connections.get(self.hosts[target]) if target in self.hosts else None
        if connection is None or not connection.up:
            return False
        source.packets_sent += 1
        source.bytes_sent += len(data)
        self._carry(connection.forth, self._frame_arrives, (connection, data))
        return True

    def hang_up(self, source: Host, target: Name) -> None:
        """End this host's connection to a peer with a goodbye, or the attempt to make it. No event follows."""
        connection = source.connections.pop(self.hosts[target], None) if target in self.hosts else None
        if connection is not None:
            connection.back.closed = True
            self._carry(connection.forth, self._forget, (connection,))

    def arm(self, host: Host, at_s: float) -> None:
        """Call `timer_fired` at that time, unless the timer is already set to an earlier time."""
        if at_s < host.timer_s:
            now_s = self.scheduler.now_s
            host.timer_s = at_s if at_s > now_s else now_s + TIMER_STEP_S
            self.scheduler.at(host.timer_s, self._fire, host, host.timer_s)

    def call_at(self, host: Host, at_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Set a timer of the process. It ends with the process, and waits while the process is paused."""
        self.scheduler.at(at_s, self._timer_comes, host, host.life, action, arguments)

    # --- faults ---------------------------------------------------------------------------------------

    def set_path(self, path: Path, source: Host | None = None, target: Host | None = None) -> None:
        """Set the quality of the way from one host to another, or the default for all other ways."""
        live = _LivePath(path, self._latency_rng)
        self.record(f"path {source.name if source else '*'} {target.name if target else '*'} {path}")
        if source is None or target is None:
            assert source is target
            self._path = live
        else:
            self._paths[source.number, target.number] = live

    @property
    def path(self) -> Path:
        """Default quality of all ways."""
        return self._path.path

    def block(self, source: Host, target: Host) -> None:
        """Drop everything from one host to another."""
        self.record(f"blocked {source.name} {target.name}")
        self._blocked[source.number, target.number] = True
        self._note_cut()

    def unblock(self, source: Host, target: Host) -> None:
        """End a block."""
        self.record(f"unblocked {source.name} {target.name}")
        self._blocked.pop((source.number, target.number), None)
        self._cut = bool(self._blocked) or any(host.group for host in self.hosts.values())

    def partition(self, groups: Iterable[Iterable[Host]], *, refusing: bool = False) -> None:
        """Cut the network between these groups, and between them and all other hosts. This replaces the last partition.

        The cut is silent, unless `refusing` is true. Then connections across it end at once, and new ones are refused.
        """
        for host in self.hosts.values():
            host.group = 0
        for number, group in enumerate(groups, 1):
            members = list(group)
            self.record(f"partition{' refusing' if refusing else ''} {','.join(host.name for host in members)}")
            for host in members:
                host.group = number
        self._refusing = refusing
        self._note_cut()

    def heal(self) -> None:
        """End all blocks and partitions. The qualities of the ways do not change."""
        self.record("healed")
        self._blocked.clear()
        for host in self.hosts.values():
            host.group = 0
        self._refusing = self._cut = False

    def _note_cut(self) -> None:
        self._cut = True
        for host in self.hosts.values():
            for connection in list(host.connections.values()):
                if not (self._reaches(host, connection.target) and self._reaches(connection.target, host)):
                    if self._refuses_between(host, connection.target):
                        connection.target.served.pop(connection, None)
                        self._carry_past(host, connection.target, self._read_end, connection, False)
                    else:
                        self._watch_keepalive(connection)

    def starve(self, host: Host, late_s: tuple[float, float] | None = STARVED_LATE_S) -> None:
        """Delay all that a process reads, in order. Its timers stay punctual. `late_s` None ends this."""
        self.record(f"{host.name} starved {late_s}")
        host.starved_s = late_s
        host.reads_at_once = host.running and late_s is None and host.paused_since_s is None
        if late_s is None and host.paused_since_s is None:
            self._drain(host, all_of_it=True)

    def refuse_peers(self, host: Host, *, refuses: bool) -> None:
        """Close or open a host's port for kept connections. Everything else still works."""
        self.record(f"{host.name} {'refuses' if refuses else 'accepts'} peers")
        host.refuses_peers = refuses
        if refuses:
            for connection in list(host.served):
                self._carry(connection.back, self._read_end, (connection, False))
            host.served.clear()

    def pause(self, host: Host, duration_s: float) -> None:
        """Pause a process as SIGSTOP does. It runs again after that time, unless it has ended."""
        assert host.running
        if host.paused_since_s is None:
            self.record(f"{host.name} paused {duration_s:.3f}")
            host.paused_since_s = self.scheduler.now_s
            host.reads_at_once = False
            self.scheduler.at(self.scheduler.now_s + duration_s, self._resume, host, host.paused_since_s, host.life)

    def _resume(self, host: Host, since_s: float, life: int) -> None:
        if host.paused_since_s != since_s or host.life != life:
            return
        self.record(f"{host.name} resumed")
        host.paused_since_s = None
        host.reads_at_once = host.starved_s is None
        self._drain(host, all_of_it=host.starved_s is None)
        if host.process is not None:
            host.process.resumed(self.scheduler.now_s - since_s)
        while host.overdue:  # The list is empty once the process has ended.
            action, arguments = host.overdue.pop(0)
            action(*arguments)
        self._fire(host, host.timer_s)

    def is_open(self, source: Host, target: Host) -> bool:
        """Return whether packets can pass in both directions between two hosts, except for random loss."""
        return not self._cut or (self._reaches(source, target) and self._reaches(target, source))

    # --- reading --------------------------------------------------------------------------------------

    def _arrive(self, host: Host, source: Name, data: bytes) -> None:
        if host.reads_at_once:
            host.packets_received += 1
            host.bytes_received += len(data)
            if self.log is not None:
                self.log.write(f"{source} > {host.name} {len(data)} {zlib.crc32(data):08x}")
            host.process.datagram_received(source, data)  # type: ignore[union-attr]
        elif host.process is not None:
            charged = len(data) + PACKET_OVERHEAD_BYTES
            if host.inbox_bytes + charged > self.receive_buffer_bytes:
                host.dropped_full += 1
                return
            self._keep(host, charged, self._read_datagram, (host, source, data))

    def _read_datagram(self, host: Host, source: Name, data: bytes) -> None:
        host.packets_received += 1
        host.bytes_received += len(data)
        if self.log is not None:
            self.log.write(f"{source} > {host.name} {len(data)} {zlib.crc32(data):08x}")
        host.process.datagram_received(source, data)  # type: ignore[union-attr]

    def _deliver(self, host: Host, action: Callable[..., None], *arguments: Any) -> None:
        """Give data that came by TCP to the process when it reads."""
        if host.reads_at_once:
            action(*arguments)
        elif host.process is not None:
            self._keep(host, 0, action, arguments)

    def _keep(self, host: Host, charged: int, action: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        now_s = self.scheduler.now_s
        read_s = now_s if host.starved_s is None else now_s + host.late_s()
        if host.inbox:
            read_s = max(read_s, host.inbox[-1][0])
        host.inbox.append((read_s, charged, action, arguments))
        host.inbox_bytes += charged
        if len(host.inbox) == 1 and host.paused_since_s is None:
            self._plan_reading(host)

    def _plan_reading(self, host: Host) -> None:
        host.wake_serial += 1
        self.scheduler.at(host.inbox[0][0], self._wake, host, host.wake_serial)

    def _wake(self, host: Host, wake_serial: int) -> None:
        if host.wake_serial == wake_serial and host.paused_since_s is None:
            self._drain(host, all_of_it=False)

    def _drain(self, host: Host, *, all_of_it: bool) -> None:
        """Read the waiting data that is due, or all of it."""
        now_s, inbox, life = self.scheduler.now_s, host.inbox, host.life
        while inbox and host.paused_since_s is None and (all_of_it or inbox[0][0] <= now_s):
            _, charged, action, arguments = inbox.popleft()
            host.inbox_bytes -= charged
            action(*arguments)
            if host.life != life:
                return
        if inbox and host.paused_since_s is None:
            self._plan_reading(host)

    def _timer_comes(self, host: Host, life: int, action: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if host.life != life or host.process is None:
            return
        if host.paused_since_s is not None:
            host.overdue.append((action, arguments))
        else:
            action(*arguments)

    def _fire(self, host: Host, at_s: float) -> None:
        if host.timer_s != at_s or at_s > self.scheduler.now_s or host.paused_since_s is not None:
            return
        host.timer_s = math.inf
        if host.process is not None:
            host.process.timer_fired()

    # --- TCP ------------------------------------------------------------------------------------------

    def _reaches(self, source: Host, target: Host) -> bool:
        return source.group == target.group and (source.number, target.number) not in self._blocked

    def _refuses_between(self, source: Host, target: Host) -> bool:
        return self._refusing and source.group != target.group

    def _carry_past(self, source: Host, target: Host, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule an action after the latency of a packet, even across a cut, because the cut itself answers."""
        self.scheduler.at(self.scheduler.now_s + self._live_path(source, target).delay_s(), action, *arguments)

    def _reset(self, source: Host, target: Host, action: Callable[..., None], *arguments: Any) -> None:
        """Send a packet that no kernel repeats."""
        path = self._live_path(source, target)
        if (not self._cut or self._reaches(source, target)) and not (path.loss and self._loss_draw() < path.loss):
            self._carry_past(source, target, action, *arguments)

    def _live_path(self, source: Host, target: Host) -> _LivePath:
        return self._paths.get((source.number, target.number), self._path) if self._paths else self._path

    def _carry(
        self, line: _Line, action: Callable[..., None], arguments: tuple[Any, ...], retry_s: float = SEGMENT_RETRY_S
    ) -> None:
        """Send one segment. `action` happens at the other kernel, after the segments that were sent before."""
        line.waiting.append((action, arguments))
        if len(line.waiting) == 1:
            self._push(line, retry_s)

    def _push(self, line: _Line, retry_s: float) -> None:
        """Send the waiting segments until one does not pass. That one is sent again later."""
        scheduler = self.scheduler
        path = self._live_path(line.sender, line.receiver)
        while line.waiting:
            if line.closed or line.boot != line.sender.boot:
                line.waiting.clear()
                return
            if (self._cut and not self._reaches(line.sender, line.receiver)) or (
                path.loss and self._loss_draw() < path.loss
            ):
                scheduler.at(scheduler.now_s + retry_s, self._push, line, min(2 * retry_s, SEGMENT_RETRY_MAX_S))
                return
            action, arguments = line.waiting.popleft()
            retry_s = SEGMENT_RETRY_S
            line.last_s = max(line.last_s, scheduler.now_s + path.delay_s())
            scheduler.at(line.last_s, action, *arguments)

    def _close_line(
        self, line: _Line, action: Callable[..., None], arguments: tuple[Any, ...], *, silent: bool, retries: bool
    ) -> None:
        """Send the last segment of a line: never, once (if the machine is about to go), or until it arrives."""
        if not silent and (retries or not line.waiting):
            self._carry(line, action, arguments)
        if not retries:
            line.waiting.clear()

    def _meets(self, target: Host) -> Literal["listening", "refusing", "silent"]:
        """Return how the target answers a connect that has arrived there."""
        if target.kernel == "refusing" and self.scheduler.now_s >= target.refusing_until_s:
            target.kernel = "silent"
        return target.kernel

    # Steps of a kept connection: a knock (SYN), accepted by the kernel, and a greeting by the process.

    def _knock(self, connection: Connection) -> None:
        meets = self._meets(connection.target)
        if meets == "refusing" or (connection.target.refuses_peers and meets == "listening"):
            self._reset(connection.target, connection.source, self._refuse, connection)
        elif meets == "listening":
            connection.accepted = True
            connection.back.boot = connection.target.boot
            connection.target.served[connection] = None
            self._deliver(connection.target, self._greet, connection)

    def _greet(self, connection: Connection) -> None:
        if connection in connection.target.served:
            self._carry(connection.back, self._greeted, (connection,))

    def _greeted(self, connection: Connection) -> None:
        self._deliver(connection.source, self._read_greeting, connection)

    def _read_greeting(self, connection: Connection) -> None:
        source = connection.source
        if source.connections.get(connection.target) is connection and not connection.up:
            connection.up = True
            self.record(f"{source.name} connected {connection.target.name}")
            source.process.connected(connection.target.name)  # type: ignore[union-attr]

    def _refuse(self, connection: Connection) -> None:
        self._deliver(connection.source, self._fail_connect, connection, "refused")

    def _give_up_connecting(self, connection: Connection) -> None:
        if connection.accepted:
            later_s = self.scheduler.now_s + HELLO_TIMEOUT_S
            self.call_at(connection.source, later_s, self._fail_connect, connection, "timed out")
        else:
            self._fail_connect(connection, "timed out")

    def _fail_connect(self, connection: Connection, reason: str) -> None:
        source, target = connection.source, connection.target
        if source.connections.get(target) is not connection or connection.up:
            return
        del source.connections[target]
        self._forget(connection)
        self.record(f"{source.name} connect {target.name} {reason}")
        source.process.connect_failed(target.name, reason)  # type: ignore[union-attr]

    def _forget(self, connection: Connection) -> None:
        """Remove a connection on both sides. If its source hung up, the source has removed it already."""
        connection.target.served.pop(connection, None)
        connection.forth.closed = connection.back.closed = True

    def _frame_arrives(self, connection: Connection, data: bytes) -> None:
        target = connection.target
        if connection in target.served:
            self._deliver(target, self._read_frame, connection, data)
        elif self._meets(target) != "silent":
            self._reset(target, connection.source, self._read_end, connection, False)  # The target does not know it.

    def _read_frame(self, connection: Connection, data: bytes) -> None:
        target = connection.target
        target.packets_received += 1
        target.bytes_received += len(data)
        if self.log is not None:
            self.log.write(f"{connection.source.name} >> {target.name} {len(data)} {zlib.crc32(data):08x}")
        target.process.frame_received(connection.source.name, data)  # type: ignore[union-attr]

    def _read_end(self, connection: Connection, goodbye: bool) -> None:  # noqa: FBT001  # called by the scheduler
        self._deliver(connection.source, self._end_connection, connection, goodbye, "ended")

    def _end_connection(self, connection: Connection, goodbye: bool, reason: str) -> None:  # noqa: FBT001
        source, target = connection.source, connection.target
        if source.connections.get(target) is not connection:
            return
        if not connection.up:
            self._fail_connect(connection, reason)
            return
        del source.connections[target]
        self._forget(connection)
        self.record(f"{source.name} disconnected {target.name} {'goodbye' if goodbye else reason}")
        source.process.disconnected(target.name, goodbye=goodbye, reason=reason)  # type: ignore[union-attr]

    def _watch_keepalive(self, connection: Connection) -> None:
        """Check again after `KEEPALIVE_S` whether the other side has gone silent."""
        self.scheduler.at(self.scheduler.now_s + KEEPALIVE_S, self._check_keepalive, connection)

    def _check_keepalive(self, connection: Connection) -> None:
        source, target = connection.source, connection.target
        answered = target.kernel != "silent" and self._reaches(source, target) and self._reaches(target, source)
        if not answered and source.connections.get(target) is connection and connection.up:
            self._deliver(source, self._end_connection, connection, False, "timed out")

    # Steps of a stream: a knock (SYN), accepted by the kernel, the request and the answer.

    def _stream_knocks(self, stream: Stream, data: bytes) -> None:
        meets = self._meets(stream.target)
        if meets == "refusing":
            self._reset(stream.target, stream.source, self._read_stream_refusal, stream)
        elif meets == "listening":
            stream.back.boot = stream.target.boot
            stream.target.streams[stream] = None
            self._carry(stream.back, self._stream_accepted, (stream, data))

    def _stream_accepted(self, stream: Stream, data: bytes) -> None:
        self._carry(stream.forth, self._stream_asks, (stream, data))

    def _stream_asks(self, stream: Stream, data: bytes) -> None:
        if stream in stream.target.streams:
            self._deliver(stream.target, self._read_question, stream, data)

    def _read_question(self, stream: Stream, data: bytes) -> None:
        if stream.over:
            return
        target = stream.target
        target.packets_received += 1
        target.bytes_received += len(data)
        if self.log is not None:
            self.log.write(f"{stream.source.name} ? {target.name} {len(data)} {zlib.crc32(data):08x}")
        target.process.stream_received(stream, data)  # type: ignore[union-attr]

    def _stream_answered(self, stream: Stream, data: bytes) -> None:
        self._deliver(stream.source, self._read_answer, stream, data)

    def _read_answer(self, stream: Stream, data: bytes) -> None:
        if stream.over:
            return
        self._finish_stream(stream)
        source = stream.source
        source.packets_received += 1
        source.bytes_received += len(data)
        if self.log is not None:
            self.log.write(f"{stream.target.name} ! {source.name} {len(data)} {zlib.crc32(data):08x}")
        source.process.stream_replied(stream.stream_id, data)  # type: ignore[union-attr]

    def _read_stream_refusal(self, stream: Stream) -> None:
        self._deliver(stream.source, self._fail_stream, stream, "refused")

    def _read_stream_end(self, stream: Stream) -> None:
        self._deliver(stream.source, self._fail_stream, stream, "ended")

    def _fail_stream(self, stream: Stream, reason: str) -> None:
        if stream.over:
            return
        self._finish_stream(stream)
        self.record(f"{stream.source.name} stream {stream.target.name} {reason}")
        stream.source.process.stream_failed(stream.stream_id, reason)  # type: ignore[union-attr]

    def _finish_stream(self, stream: Stream) -> None:
        stream.over = stream.forth.closed = stream.back.closed = True
        stream.source.streams.pop(stream, None)
        stream.target.streams.pop(stream, None)


def shares(hosts: Sequence[Host], share: float, rng: random.Random) -> list[Host]:
    """Choose a random share of hosts, in their order. Return at least one host when the share is above 0."""
    if share <= 0:
        return []
    count = max(1, round(share * len(hosts)))
    return [hosts[index] for index in sorted(rng.sample(range(len(hosts)), count))]
