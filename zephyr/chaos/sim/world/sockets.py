"""The kernels of simulated hosts: receive buffers, streams and kept connections, on top of `network`.

Gossip draws conclusions from how a connection ends or is refused, so its scenarios need more of a kernel than those of
whole nodes. Any subclass of `SocketProcess` can use these sockets.

Each fault looks from outside like the real one (docs/internals/membership.md, "Exit evidence"):

- When a process exits, all its peers read that it has closed their connections. After that, its port refuses new ones
  (`process`), or refuses them for 50 to 200 ms and is then silent (`container`). A machine without power is `silent` at
  once. One connection here stands for a link and its exit watch, so a busy one is closed too.
- A paused or starved process closes nothing. Its kernel still accepts connections, and keeps data up to the size of the
  receive buffer. When the process runs again, it reads that before any timer fires.
- A cut network is silent: datagrams vanish, and streams and connections hang. Only a partition with `refusing` resets
  connections and refuses new ones, as a firewall does. It closes none.

Lost datagrams are gone. For TCP, loss means delay: a lost segment is sent again after a time-out, and later segments
wait for it.

A process that is paused or gone is never called.
"""

import hashlib
import math
import random
import zlib
from collections import deque
from collections.abc import Callable, Iterable
from operator import methodcaller
from typing import Any, Literal, TypeAlias

from zephyr.chaos.sim.world.network import TIMER_STEP_S, Name, Network, Path, Process

CrashKind: TypeAlias = Literal["process", "container", "silent"]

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

_FIRE_TIMER = methodcaller("timer_fired")


class EventLog:
    """The events of a run, as lines or only as their hash. Two runs are equal if their hashes are."""

    def __init__(self, *, keep: bool) -> None:
        """If `keep` is true, keep the lines as well as the hash."""
        self._hash = hashlib.blake2b(digest_size=8)
        self.lines: list[str] | None = [] if keep else None

    def write(self, at_s: float, text: str) -> None:
        """Add a line, which begins with the time."""
        line = f"{at_s:.6f} {text}"
        self._hash.update(line.encode() + b"\n")
        if self.lines is not None:
            self.lines.append(line)

    @property
    def digest(self) -> str:
        """Hash of all lines so far."""
        return self._hash.hexdigest()


class SocketProcess(Process):
    """A process on a host. Override the events that it needs. None comes while it is paused or after its end."""

    def datagram_received(self, source: Name, data: bytes) -> None:
        """Handle a datagram."""

    def stream_received(self, stream: Stream, data: bytes) -> None:
        """Handle the request of a new stream. Answer with `Sockets.reply`, now, later or never."""

    def stream_replied(self, stream_id: int, data: bytes) -> None:
        """Handle the answer on a stream of this process."""

    def stream_failed(self, stream_id: int, reason: str) -> None:
        """Handle the end of a stream of this process that got no answer."""

    def connected(self, peer: Name) -> None:
        """Handle a new connection of this process, after the other process has greeted it."""

    def connect_failed(self, peer: Name, reason: str) -> None:
        """Handle a connection that could not be made. The reason is `refused` or `timed out`."""

    def disconnected(self, peer: Name, *, goodbye: bool, reason: str) -> None:
        """Handle the end of a connection that this process had made. The reason is `closed`, `reset` or `timed out`."""

    def frame_received(self, source: Name, data: bytes) -> None:
        """Handle a frame from a connection. Either side may have made the connection."""

    def timer_fired(self) -> None:
        """Handle the timer that was set by `Sockets.arm`."""

    def resumed(self, paused_s: float) -> None:
        """Handle the end of a pause. The process has read all waiting data, and due timers fire next."""


class Host:
    """One address, with its kernel and its process."""

    def __init__(self, name: Name) -> None:
        self.name = name
        self.life = 0
        """Number of processes that have run here."""
        self.boot = 0
        """Number of kernels or networks that have ended here. Each took its unsent data with it."""
        self.process: SocketProcess | None = None
        self.kernel: Literal["listening", "refusing", "silent"] = "silent"
        """Answer of this host to a connect."""
        self.refusing_until_s = math.inf
        self.refuses_peers = False
        """Whether the port for kept connections is closed. The port for streams stays open."""
        self.starved_s: tuple[float, float] | None = None
        self.inbox: deque[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = deque()
        """Data that the kernel keeps until the process reads it: (time of the reading, counted bytes, action)."""
        self.inbox_bytes = 0
        self.wake_serial = 0
        """Number of the current plan to read the inbox. It makes earlier plans stale."""
        self.connections: dict[Host, Connection] = {}
        """Connections that this host made, at most one to each target."""
        self.served: dict[Connection, None] = {}
        """Connections that other hosts made and this process accepted."""
        self.streams: dict[Stream, None] = {}
        """Open streams in both directions."""
        self.packets_sent = 0
        self.bytes_sent = 0
        self.dropped_full = 0
        """Datagrams that did not fit into the receive buffer."""

    @property
    def running(self) -> bool:
        """Whether a process exists here, even if it is paused."""
        return self.process is not None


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


class Sockets(Network):
    """A network whose hosts have kernels."""

    def __init__(self, seed: int | str, *, path: Path | None = None, log: EventLog | None = None) -> None:
        super().__init__(random.Random(f"{seed}/network"))
        self.set_path(path or Path())
        self.log = log
        self.hosts: dict[Name, Host] = {}
        self._blocked: dict[tuple[Name, Name], bool] = {}
        """The cuts that outlast a new partition."""
        self._refusing: dict[tuple[Name, Name], bool] = {}
        """The cuts that answer attempts to connect, with a refusal."""

    def record(self, text: str) -> None:
        """Write a line to the event log, if there is one."""
        if self.log is not None:
            self.log.write(self.now_s, text)

    # --- hosts ----------------------------------------------------------------------------------------

    def host(self, name: Name) -> Host:
        """Return the host with this name. A new one is silent, because no process runs there yet."""
        if name not in self.hosts:
            self.hosts[name] = Host(name)
        return self.hosts[name]

    def run(self, host: Host, process: SocketProcess) -> None:
        """Start a process on a host without one."""
        assert host.process is None
        host.life += 1
        host.process = process
        host.kernel = "listening"
        host.refusing_until_s = math.inf
        self.record(f"{host.name} started")

    def is_paused(self, host: Host) -> bool:
        """Return whether the host has a process that is paused."""
        return host.process is not None and self.now_s < host.process.resumes_s

    def crash(self, host: Host, kind: CrashKind = "process") -> None:
        """End a process without a goodbye. `kind` decides what its kernel and its network do afterwards."""
        self.record(f"{host.name} crashed {kind}")
        host.kernel = "silent" if kind == "silent" else "refusing"
        if kind == "container":
            lasts_s = self.rng.uniform(REFUSAL_LEAST_S, REFUSAL_MOST_S)
            host.refusing_until_s = self.now_s + lasts_s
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
        host.process.timer_s = math.inf
        host.process = None
        host.inbox.clear()
        host.inbox_bytes = 0
        silent = host.kernel == "silent"
        connections, served, streams = list(host.connections.values()), list(host.served), list(host.streams)
        host.connections.clear()
        host.served.clear()
        host.streams.clear()
        for connection in connections:
            self._close_line(connection.forth, self._forget, (connection,), silent=silent, retries=retries)
        for connection in served:
            self._close_line(connection.back, self._read_close, (connection, goodbye), silent=silent, retries=retries)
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
        if target in self.hosts:
            self._send_datagram(source.name, target, self._arrive, self.hosts[target], source.name, data)

    def open_stream(self, source: Host, target: Name, stream_id: int, data: bytes, timeout_s: float) -> None:
        """Connect, send the data, and wait for the answer. The result is `stream_replied` or `stream_failed`."""
        host = self.host(target)
        stream = Stream(source, host, stream_id)
        source.streams[stream] = None
        self.call_at(source, self.now_s + timeout_s, self._fail_stream, stream, "timed out")
        if self._refuses_between(source, host):
            self._after_latency(self._read_stream_refusal, stream)
        else:
            self._carry(stream.forth, self._stream_knocks, (stream, data), SYN_RETRY_S)

    def reply(self, stream: Stream, data: bytes) -> None:
        """Answer a stream if the other side still waits."""
        if not stream.over:
            self._carry(stream.back, self._stream_answered, (stream, data))

    def connect(self, source: Host, target: Name) -> None:
        """Make a kept connection. The result is `connected`, later followed by `disconnected`, or `connect_failed`."""
        host = self.host(target)
        assert host not in source.connections
        source.connections[host] = connection = Connection(source, host)
        self.call_at(source, self.now_s + CONNECT_TIMEOUT_S, self._give_up_connecting, connection)
        if self._refuses_between(source, host):
            self._after_latency(self._refuse, connection)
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
        assert host.process is not None
        self._set_timer(host.process, at_s, _FIRE_TIMER)

    def call_at(self, host: Host, at_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Set a further timer of the process. It ends with the process, and waits while the process is paused."""
        process = host.process
        assert process is not None

        def call() -> None:
            if host.process is process and not self._is_paused(process, call, TIMER_STEP_S):
                action(*arguments)

        self.at(at_s, call)

    # --- faults ---------------------------------------------------------------------------------------

    def block(self, source: Host, target: Host) -> None:
        """Drop everything from one host to another."""
        self.record(f"blocked {source.name} {target.name}")
        self._blocked[source.name, target.name] = self.cuts[source.name, target.name] = True
        self._note_cut()

    def partition(self, side: Iterable[Host], *, refusing: bool = False) -> None:
        """Cut the network between these hosts and all others. This replaces the last partition.

        The cut is silent, unless `refusing` is true. Then connections across it end at once, and new ones are refused.
        """
        names = dict.fromkeys(host.name for host in side)
        self.record(f"partition{' refusing' if refusing else ''} {','.join(names)}")
        across = {
            (one, other): True for one in self.hosts for other in self.hosts if (one in names) != (other in names)
        }
        self.cuts = self._blocked | across
        self._refusing = across if refusing else {}
        self._note_cut()

    def heal(self) -> None:
        """End all blocks and partitions. The quality of the ways does not change."""
        self.record("healed")
        self.cuts, self._blocked, self._refusing = {}, {}, {}

    def _note_cut(self) -> None:
        for host in self.hosts.values():
            for connection in list(host.connections.values()):
                if self._refuses_between(host, connection.target):
                    connection.target.served.pop(connection, None)
                    self._after_latency(self._read_reset, connection)
                elif not self.is_open(host.name, connection.target.name):
                    self._watch_keepalive(connection)

    def starve(self, host: Host, late_s: tuple[float, float] | None = STARVED_LATE_S) -> None:
        """Delay all that a process reads, in order. Its timers stay punctual. `late_s` None ends this."""
        self.record(f"{host.name} starved {late_s}")
        host.starved_s = late_s
        if late_s is None:
            self._drain(host, all_of_it=True)

    def refuse_peers(self, host: Host, *, refuses: bool) -> None:
        """Close or open a host's port for kept connections. Everything else still works."""
        self.record(f"{host.name} {'refuses' if refuses else 'accepts'} peers")
        host.refuses_peers = refuses
        if refuses:
            for connection in list(host.served):
                self._carry(connection.back, self._read_reset, (connection,))
            host.served.clear()

    def pause(self, host: Host, duration_s: float) -> None:
        """Pause a process as SIGSTOP does. It runs again after that time, unless it has ended."""
        process = host.process
        assert process is not None
        if not self.is_paused(host):
            self.record(f"{host.name} paused {duration_s:.3f}")
            process.resumes_s = self.now_s + duration_s
            self.at(process.resumes_s, self._resume, host, process, duration_s)

    def _resume(self, host: Host, process: SocketProcess, paused_s: float) -> None:
        if host.process is process:
            self.record(f"{host.name} resumed")
            self._drain(host, all_of_it=host.starved_s is None)
        if host.process is process:  # What it has read may have ended it.
            process.resumed(paused_s)

    # --- reading --------------------------------------------------------------------------------------

    def _arrive(self, host: Host, source: Name, data: bytes) -> None:
        charged = len(data) + PACKET_OVERHEAD_BYTES
        if host.inbox_bytes + charged > RECEIVE_BUFFER_BYTES:
            host.dropped_full += 1
        else:
            self._deliver(host, self._read_datagram, host, source, data, charged=charged)

    def _read_datagram(self, host: Host, source: Name, data: bytes) -> None:
        self._reader(source, ">", host, data).datagram_received(source, data)

    def _reader(self, source: Name, sign: str, host: Host, data: bytes) -> SocketProcess:
        """Log that a host's process reads some data, and return the process."""
        assert host.process is not None
        if self.log is not None:
            self.record(f"{source} {sign} {host.name} {len(data)} {zlib.crc32(data):08x}")
        return host.process

    def _deliver(self, host: Host, action: Callable[..., None], *arguments: Any, charged: int = 0) -> None:
        """Give data to the process when it reads. Until then, it takes `charged` bytes of the receive buffer."""
        if host.process is None:
            return
        if host.starved_s is None and not self.is_paused(host):
            action(*arguments)
            return
        read_s = self.now_s + (self.rng.uniform(*host.starved_s) if host.starved_s else 0.0)
        if host.inbox:
            read_s = max(read_s, host.inbox[-1][0])
        host.inbox.append((read_s, charged, action, arguments))
        host.inbox_bytes += charged
        if len(host.inbox) == 1:
            self._plan_reading(host)

    def _plan_reading(self, host: Host) -> None:
        if host.inbox and not self.is_paused(host):
            host.wake_serial += 1
            self.at(host.inbox[0][0], self._read_as_planned, host, host.wake_serial)

    def _read_as_planned(self, host: Host, wake_serial: int) -> None:
        if host.wake_serial == wake_serial:
            self._drain(host, all_of_it=False)

    def _drain(self, host: Host, *, all_of_it: bool) -> None:
        """Read the waiting data that is due, or all of it. A paused process reads nothing."""
        inbox = host.inbox
        while inbox and not self.is_paused(host) and (all_of_it or inbox[0][0] <= self.now_s):
            _, charged, action, arguments = inbox.popleft()
            host.inbox_bytes -= charged
            action(*arguments)
        self._plan_reading(host)

    # --- TCP ------------------------------------------------------------------------------------------

    def _refuses_between(self, source: Host, target: Host) -> bool:
        return (source.name, target.name) in self._refusing

    def _carry(
        self, line: _Line, action: Callable[..., None], arguments: tuple[Any, ...], retry_s: float = SEGMENT_RETRY_S
    ) -> None:
        """Send one segment. `action` happens at the other kernel, after the segments that were sent before."""
        line.waiting.append((action, arguments))
        if len(line.waiting) == 1:
            self._push(line, retry_s)

    def _push(self, line: _Line, retry_s: float) -> None:
        """Send the waiting segments until one does not pass. That one is sent again later."""
        while line.waiting:
            if line.closed or line.boot != line.sender.boot:
                line.waiting.clear()
                return
            if not self._passes(line.sender.name, line.receiver.name):
                self.at(self.now_s + retry_s, self._push, line, min(2 * retry_s, SEGMENT_RETRY_MAX_S))
                return
            action, arguments = line.waiting.popleft()
            retry_s = SEGMENT_RETRY_S
            line.last_s = max(line.last_s, self.now_s + self._latency_s())
            self.at(line.last_s, action, *arguments)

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
        if target.kernel == "refusing" and self.now_s >= target.refusing_until_s:
            target.kernel = "silent"
        return target.kernel

    # Steps of a kept connection: a knock (SYN), accepted by the kernel, and a greeting by the process.

    def _knock(self, connection: Connection) -> None:
        meets = self._meets(connection.target)
        if meets == "refusing" or (connection.target.refuses_peers and meets == "listening"):
            self._send_once(connection.target.name, connection.source.name, self._refuse, connection)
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
            later_s = self.now_s + HELLO_TIMEOUT_S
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
            self._send_once(target.name, connection.source.name, self._read_reset, connection)  # It is unknown there.

    def _read_frame(self, connection: Connection, data: bytes) -> None:
        source = connection.source.name
        self._reader(source, ">>", connection.target, data).frame_received(source, data)

    def _read_close(self, connection: Connection, goodbye: bool) -> None:  # noqa: FBT001  # called by the scheduler
        self._deliver(connection.source, self._end_connection, connection, goodbye, "closed")

    def _read_reset(self, connection: Connection) -> None:
        self._deliver(connection.source, self._end_connection, connection, False, "reset")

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
        self.at(self.now_s + KEEPALIVE_S, self._check_keepalive, connection)

    def _check_keepalive(self, connection: Connection) -> None:
        source, target = connection.source, connection.target
        answered = target.kernel != "silent" and self.is_open(source.name, target.name)
        if not answered and source.connections.get(target) is connection and connection.up:
            self._deliver(source, self._end_connection, connection, False, "timed out")

    # Steps of a stream: a knock (SYN), accepted by the kernel, the request and the answer.

    def _stream_knocks(self, stream: Stream, data: bytes) -> None:
        meets = self._meets(stream.target)
        if meets == "refusing":
            self._send_once(stream.target.name, stream.source.name, self._read_stream_refusal, stream)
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
        if not stream.over:
            self._reader(stream.source.name, "?", stream.target, data).stream_received(stream, data)

    def _stream_answered(self, stream: Stream, data: bytes) -> None:
        self._deliver(stream.source, self._read_answer, stream, data)

    def _read_answer(self, stream: Stream, data: bytes) -> None:
        if not stream.over:
            self._finish_stream(stream)
            self._reader(stream.target.name, "!", stream.source, data).stream_replied(stream.stream_id, data)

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
