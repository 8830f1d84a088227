"""A deterministic simulation of a cluster: real `Node`s in one process, with a simulated clock, network and etcd.

The nodes are the core of the product. Only the clock, the network (`network`) and etcd (`etcd_model`) are simulated.
All random choices come from one seed, and nothing depends on the hash order or the wall clock. So the same seed gives
the same event log, byte for byte. A run of one minute takes a fraction of a second.
"""

import math
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

from zephyr.chaos.sim.world.etcd_model import EtcdModel
from zephyr.chaos.sim.world.network import Network, Process
from zephyr.config import Settings
from zephyr.gossip.envelope import Envelope
from zephyr.node import Node
from zephyr.peer.tcp import COPYING
from zephyr.protocol.calls import Later
from zephyr.protocol.events import (
    AnswerPeer,
    ClientEffect,
    CompleteQuery,
    CompleteRequest,
    DatagramReceived,
    Departure,
    DiskEffect,
    DrainRequested,
    DropSubscribers,
    Effect,
    EtcdCallFailed,
    EtcdEffect,
    EtcdEvent,
    EtcdWatched,
    EtcdWatchEnded,
    Event,
    ForeignRefused,
    GossipEffect,
    KeepRing,
    LeaveRequested,
    Note,
    OpenStream,
    PeerAnswered,
    PeerConnected,
    PeerDisconnected,
    PeerRefused,
    PublishView,
    PushMessage,
    ReplyStream,
    ResolveSeeds,
    RingFound,
    SaveState,
    SeedsResolved,
    SendBroadcasts,
    SendDatagram,
    SendPeer,
    SetPeers,
    SpendState,
    Started,
    StateFound,
    StateSaved,
    StateSpent,
    Stop,
    StreamFailed,
    StreamReceived,
    StreamReplied,
    TimerFired,
    TransactKey,
    UpgradeRequested,
    WatchKeys,
)
from zephyr.protocol.frames import decode_frame, encode_reply
from zephyr.protocol.identity import ForeignClusterError
from zephyr.protocol.keys import Key
from zephyr.protocol.model import (
    CLUSTER_VERSION_MAX,
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    UNSENT,
    AnyRequest,
    Instant,
    Member,
    NodeId,
    Outcome,
    QueryResult,
)
from zephyr.protocol.operations.message import Answer
from zephyr.protocol.operations.repair import Fetch
from zephyr.protocol.peer import LENGTH_BYTES, Operation, Reply
from zephyr.resources.ledger import MemoryLedger
from zephyr.ring.record import decode_record
from zephyr.store.store import Store

BUFFERS_EMPTY_MAX_S = 40.0
"""Longer than the deadline of any request."""
RECONNECT_S = 0.5
"""Period in which a node tries to restore its lost connections."""
SPEND_S = 0.005
KEEP_S = 0.005
SAVE_PIECE_S = 0.001
"""Time that each piece of a state file takes."""
_PAGES = (Operation.PULL_RANGES, Operation.CHECK_SAVED_KEYS)
LOG_LINES_SHOWN = 20
"""A wait that fails shows so much of the event log."""

RequestHandle: TypeAlias = Outcome | tuple[str, int]
"""What `Simulation.submit` returns: an outcome, or the key under which the result will be kept."""
QueueOf: TypeAlias = Callable[[str, str], object]
"""(sender, receiver) -> the queue in which their messages wait for earlier ones, or None for a fast link."""


def _uplink(sender: str, _receiver: str) -> object:
    return sender


class Suspension(NamedTuple):
    """A pause of a whole machine."""

    began_s: float
    corrects_after_s: float
    """Time from its end until the wall clock is right again."""


@dataclass
class SimulatedNode(Process):
    """One generation of one node, with the state that its shell would keep."""

    node: Node
    host: str
    """Name of the machine in faults and in `Simulation.nodes`: the node's id, unless two nodes have the same id."""
    address: str
    envelope: Envelope
    started: Instant
    peers: tuple[Member, ...] = ()
    connected: dict[NodeId, tuple[str, int]] = field(default_factory=dict)
    """Open connections: peer -> its host and its epoch when the connection was made."""
    streams: dict[int, Callable[[tuple[bytes, ...]], None]] = field(default_factory=dict)
    """Gossip streams that wait for this node's answer."""
    forwarded: dict[int, Callable[[Answer], None]] = field(default_factory=dict)
    """Requests from peers -> the function that answers each."""
    loaded_file: bytes = b""
    unfinished_file: bytearray = field(default_factory=bytearray)
    unwritten_ring: bytes | None = None
    is_turn_ending: bool = False
    watch_id: int = 0
    stopped: str = ""
    """Reason why this process has exited by itself. Empty while it runs."""
    exit_code: int = 0
    signalled_s: float = math.inf
    left_s: float = math.inf
    exited_s: float = math.inf
    """When it was first asked to leave, when it has told the others, and when it has exited by itself."""
    suspension: Suspension | None = None
    """The present pause, if the machine's clocks stand still in it."""
    etcd_line_s: float = 0.0
    """Arrival time of the last watch event. Later events must not overtake it, because a stream keeps its order."""

    @property
    def has_handed_off(self) -> bool:
        """Whether its ring has no place for it, and has not given its copies up as lost."""
        node_id, record = self.node.settings.id, self.node.record
        if record is None or record.owner_place(node_id) is not None:
            return False
        return record.former is None or node_id not in record.former.lost


class Simulation(Network):
    """The simulated world. Attributes and methods cause and end faults, `wait` and `until` let time pass."""

    def __init__(self, seed: int, *, settings: Settings) -> None:
        super().__init__(random.Random(seed))
        self.settings = settings
        self.seed = seed
        self.log: list[str] = []
        self.nodes: dict[str, SimulatedNode] = {}
        """Running nodes by host."""
        self.hosts: list[str] = []
        """All hosts at which a node has run, in the order of their first start."""
        self.etcd = EtcdModel()
        self.version_max = CLUSTER_VERSION_MAX
        """Highest cluster version of the nodes that start from now on."""
        self.etcd_up = True
        self.cut_from_etcd: dict[NodeId, bool] = {}
        self.tcp_stalled: dict[NodeId, bool] = {}
        """Nodes whose peer calls vanish in both directions, as when large packets are lost. Gossip still works."""
        self.copy_s = 0.0
        """Time that each page of slots needs, in addition to the latency, as if the nodes had much data."""
        self.fetch_s = 0.0
        """Time that a fetch of listed records needs to reach their source, in addition to the latency."""
        self.before_fetch: Callable[[Store, tuple[Key, ...]], None] | None = None
        """Called with the store of that source, just before it answers."""
        self.outcomes: dict[tuple[str, int], Outcome] = {}
        """Results of requests, by (address of the process that was asked, request id)."""
        self.surveys: dict[tuple[str, int], QueryResult] = {}
        """Results of listings and explanations, with the same keys."""
        self.tell_subscribers: Callable[[PushMessage | DropSubscribers], None] = lambda _effect: None
        self.files: dict[str, bytes] = {}
        """State files by host."""
        self.ring_files: dict[str, bytes] = {}
        """The files that keep the ring record, by host."""
        self.load_s = 0.0
        """Time that a new process spends on its state folder, before its node starts."""
        self.poll_s = 0.001
        """Time between two looks at a condition, or for an outcome."""
        self.wait_max_s = 60.0
        """Time after which such a wait fails."""
        self._link_bytes_per_s = math.inf
        self._queue_of: QueueOf = _uplink
        self._queues_free_s: dict[object, float] = {}
        self._lives = 0
        self._streams = 0

    def record(self, who: str, what: str) -> None:
        """Write a line to the event log."""
        self.log.append(f"{self.now_s:.6f} {who} {what}")

    def until(
        self,
        condition: Callable[[], object],
        within_s: float | None = None,
        *,
        poll_s: float | None = None,
        failure: str = "",
    ) -> None:
        """Let time pass until a condition holds. Raises AssertionError after `within_s`, by default `wait_max_s`."""
        end_s = self.now_s + (self.wait_max_s if within_s is None else within_s)
        while not condition():
            if self.now_s >= end_s:
                lines = [f"still waiting at second {self.now_s:g}, after:", *self.log[-LOG_LINES_SHOWN:]]
                raise AssertionError(failure or "\n".join(lines))
            self.wait(poll_s or self.poll_s)

    # --- nodes ----------------------------------------------------------------------------------------

    def node(self, host: str) -> Node:
        """Return the core of the process at a host."""
        return self.nodes[host].node

    def start_nodes(self, *node_ids: NodeId) -> None:
        """Start these nodes at the same instant."""
        for node_id in node_ids:
            self.start(node_id)

    def start(self, node_id: NodeId, host: str = "") -> None:
        """Start a node, also again after a crash: with a new epoch, and its state file if it has one.

        `host` defaults to the id.
        """
        self._lives += 1
        number = self._lives
        host = host or node_id
        address = f"{host}:{number}"
        now = self.instant(host)
        protocol = PROTOCOL_MIN, PROTOCOL_MAX - CLUSTER_VERSION_MAX + self.version_max
        settings = self.settings_of(node_id)
        addresses, epoch = (f"{host}:80", f"{host}:79", address), now.unix_ms + number
        member = Member(node_id, *addresses, epoch, weight=settings.weight, zone=settings.zone, protocol=protocol)
        rng = random.Random(f"{self.seed}/{node_id}/{number}")
        node = Node(settings, member, rng, now, MemoryLedger(settings))
        envelope = Envelope(settings.cluster, node_id, None, rng.randbytes, lambda: node.swim.identity)
        simulated = SimulatedNode(node, host, address, envelope, now, resumes_s=self.now_s + self.load_s)
        self.nodes[host] = simulated
        if host not in self.hosts:
            self.hosts.append(host)
        self.record(host, f"started epoch={member.epoch}")
        departure = self._load(simulated)
        self._handle(simulated, Started())
        if departure is not None:
            self._handle(simulated, StateFound(departure))
        if settings.state_dir and host in self.ring_files:
            self._handle(simulated, RingFound(self.ring_files[host]))
        self.at(self.now_s + RECONNECT_S, lambda: self._look_after_connections(simulated))

    def settings_of(self, node_id: NodeId) -> Settings:
        """Return the settings of a node: those of the cluster, with its id."""
        names = {name: getattr(self.settings, name) for name in Settings.__slots__}
        return Settings(**{**names, "id": node_id})

    def crash(self, host: str) -> None:
        """End a node as kill -9 does. Its connections end, and its lease stays."""
        ended = self.nodes.pop(host)
        if ended.unfinished_file and not ended.stopped:
            self.files[host] = bytes(ended.unfinished_file)
        ended.stopped = "crashed"
        self.etcd.watchers.pop(host, None)
        self.record(host, "crashed")
        node_id = ended.node.settings.id
        for other in list(self.nodes.values()):
            connected_host, epoch = other.connected.get(node_id, ("", 0))
            if connected_host == host and self._sees_exit(other.host, host):
                del other.connected[node_id]
                self._handle(other, PeerDisconnected(node_id, "connection ended"))
                self._handle(other, PeerRefused(node_id, epoch, has_closed=True))

    def _sees_exit(self, _observer: str, _host: str, /) -> bool:
        return True

    def restart(self, *node_ids: NodeId) -> None:
        """Crash these nodes, and start them again at once."""
        for node_id in node_ids:
            self.crash(node_id)
        self.start_nodes(*node_ids)

    def pause(self, node_id: NodeId, duration_s: float) -> None:
        """Pause a node as SIGSTOP does, and resume it after that time, unless it is paused for longer already."""
        simulated = self.nodes[node_id]
        simulated.resumes_s = max(simulated.resumes_s, self.now_s + duration_s)
        self.record(node_id, f"paused for {duration_s:.1f} s")

    def stop(self, node_id: NodeId) -> None:
        """Pause a node as SIGSTOP does, until `resume`."""
        self.nodes[node_id].resumes_s = math.inf
        self.record(node_id, "stopped for now")

    def suspend(self, node_id: NodeId, corrects_after_s: float = 0.0) -> None:
        """Pause a node's machine with both its clocks, until `resume`.

        The monotonic clock never counts the pause. The wall clock is corrected so long after it.
        """
        self.nodes[node_id].suspension = Suspension(self.now_s, corrects_after_s)
        self.record(node_id, "its clocks stand still")
        self.stop(node_id)

    def resume(self, node_id: NodeId) -> None:
        """Resume a node that `stop` or `suspend` has paused."""
        simulated = self.nodes[node_id]
        if (suspension := simulated.suspension) is not None:
            simulated.suspension, skipped_s = None, self.now_s - suspension.began_s
            self.monotonic_lags_s[node_id] = self.monotonic_lags_s.get(node_id, 0.0) + skipped_s
            if suspension.corrects_after_s:
                skipped_ms = int(skipped_s * 1000)
                self._step_wall_clock(node_id, -skipped_ms)
                self.at(self.now_s + suspension.corrects_after_s, self._step_wall_clock, node_id, skipped_ms)
        self.record(node_id, "goes on")
        self._wake(simulated)

    def _step_wall_clock(self, host: str, step_ms: int) -> None:
        self.clock_offsets_ms[host] = self.clock_offsets_ms.get(host, 0) + step_ms
        self.record(host, f"its wall clock jumps by {step_ms} ms")

    def is_running(self, node_id: NodeId) -> bool:
        """Return whether a node runs and is not paused."""
        simulated = self.nodes.get(node_id)
        return simulated is not None and not simulated.stopped and self.now_s >= simulated.resumes_s

    def is_serving(self, node_ids: list[NodeId]) -> bool:
        """Return whether all these nodes run, are the members of the same ring and are in sync."""
        if not all(map(self.is_running, node_ids)):
            return False
        nodes = [self.node(node_id) for node_id in node_ids]
        versions = {node.coordinator.replica.version for node in nodes}
        is_one = len(versions) == 1 and list(nodes[0].view.owners) == sorted(node_ids)
        is_in_sync = all(node.rebalancing.is_done for node in nodes)
        return is_one and is_in_sync and not any(node.readiness() for node in nodes)

    def order(self, node_id: NodeId, event: Event) -> None:
        """Give an admin command, or another event, to a node."""
        self._handle(self.nodes[node_id], event)

    def leave(self, node_id: NodeId) -> None:
        """Ask a node to leave gracefully."""
        simulated = self.nodes[node_id]
        simulated.signalled_s = min(simulated.signalled_s, self.now_s)
        self._handle(simulated, LeaveRequested(self.settings.shutdown_delay))

    def stop_left_s(self, simulated: SimulatedNode) -> float:
        """Return the time until a process that has got its signal must have exited."""
        return simulated.node.exit_s - self.instant(simulated.host).monotonic_s

    def drain(self, node_id: NodeId, by: str, *, is_drained: bool = True) -> None:
        """Ask the node `by` to drain a member, or to end that, as `zephyr drain` does."""
        self._handle(self.nodes[by], DrainRequested(node_id, is_drained))

    def finish_upgrade(self, host: str) -> None:
        """Ask a node to raise the cluster version, as `zephyr upgrade finish` does."""
        self._handle(self.nodes[host], UpgradeRequested())

    # --- faults of the network and of etcd ------------------------------------------------------------

    def cut(self, one: str, *others: str) -> None:
        """Let all packets vanish between one host and each of the others, in both directions."""
        for other in others:
            self.cuts[one, other] = self.cuts[other, one] = True

    def split(self, *side: str) -> None:
        """Cut the running hosts of one side off from all others that run. Their way to etcd stays as it is."""
        for one in side:
            if one in self.nodes:
                self.cut(one, *(other for other in self.nodes if other not in side))

    def limit_links(self, bytes_per_s: float, queue_of: QueueOf = _uplink) -> None:
        """Send the calls and replies of each queue one after the other, at this rate. Gossip does not wait."""
        self._link_bytes_per_s = bytes_per_s
        self._queue_of = queue_of

    def cut_etcd(self, *hosts: str) -> None:
        """Keep exactly these hosts from reaching etcd."""
        self.cut_from_etcd = dict.fromkeys(hosts, True)
        self.break_watches()

    def heal(self) -> None:
        """End all cuts, also those from etcd and those of datagrams. `loss` and `tcp_stalled` stay."""
        self.cuts.clear()
        self.udp_blocked.clear()
        self.cut_from_etcd.clear()

    def switch_etcd(self, *, is_up: bool) -> None:
        """Stop etcd, or start it with its data."""
        self.etcd_up = is_up
        if is_up:
            self.etcd.restart(self.now_s)
        else:
            self.break_watches()

    # --- requests -------------------------------------------------------------------------------------

    def ask(self, node_id: NodeId, request: AnyRequest, wait_s: float | None = None) -> Outcome:
        """Give a client's request to a node, and wait for its outcome.

        With `wait_s`, exactly that time passes, and the request must end within it.
        """
        handle = self.submit(node_id, request)
        if wait_s is None:
            return self.finish(handle)
        self.wait(wait_s)
        return self.outcome(handle)

    def submit(self, node_id: NodeId, request: AnyRequest) -> RequestHandle:
        """Give a client's request to a node. Return its outcome, or the key under which `outcomes` will have it.

        The result of a listing goes to `surveys`.
        """
        simulated = self.nodes[node_id]
        result = simulated.node.submit(request, self.instant(node_id))
        self._end_turn_soon(simulated)
        return result if isinstance(result, Outcome) else (simulated.address, result)

    def has_ended(self, handle: RequestHandle) -> bool:
        """Return whether a request has its outcome."""
        return isinstance(handle, Outcome) or handle in self.outcomes

    def outcome(self, handle: RequestHandle) -> Outcome:
        """Return the outcome of a request. Raises KeyError if it has not ended."""
        return handle if isinstance(handle, Outcome) else self.outcomes[handle]

    def finish(self, handle: RequestHandle) -> Outcome:
        """Wait until a request has ended, and return its outcome."""
        self.until(lambda: self.has_ended(handle))
        return self.outcome(handle)

    def check_buffers(self) -> None:
        """Assert that the ledger of each node returns to zero, now that no client sends. Subscriptions may stay."""
        end_s = self.now_s + BUFFERS_EMPTY_MAX_S

        def in_use(node_id: NodeId) -> set[str]:  # A node may start again meanwhile.
            return self.node(node_id).ledger.in_use().keys() - {"subscriptions"}

        for node_id in [*self.nodes]:
            while self.is_running(node_id) and (left := in_use(node_id)):
                assert self.now_s < end_s, f"{node_id} keeps memory in the accounts {sorted(left)}"
                self.wait(0.1)

    def _end_turn_soon(self, simulated: SimulatedNode) -> None:
        """Collect the node's output after all else of this instant, so that the calls to one peer share a frame."""
        if not simulated.is_turn_ending and simulated.node.has_output():
            simulated.is_turn_ending = True
            self.at(self.now_s, lambda: self._end_turn(simulated))

    def _end_turn(self, simulated: SimulatedNode) -> None:
        simulated.is_turn_ending = False
        if not simulated.stopped:
            self._carry_out(simulated, simulated.node.end_turn(self.instant(simulated.host))[0])
            self._arm(simulated)

    def _handle(self, simulated: SimulatedNode, event: Event) -> None:
        if not simulated.stopped and not self._is_paused(simulated, lambda: self._handle(simulated, event)):
            self._carry_out(simulated, simulated.node.handle(event, self.instant(simulated.host)))
            simulated.node.check_invariants()
            self._arm(simulated)

    def _arm(self, simulated: SimulatedNode) -> None:
        """Set the single timer of a node to its deadline."""
        lag_s = self.monotonic_lags_s.get(simulated.host, 0.0)
        self._set_timer(simulated, simulated.node.deadline() + lag_s, self._fire)

    def _fire(self, simulated: SimulatedNode) -> None:
        self._handle(simulated, TimerFired())

    # --- effects --------------------------------------------------------------------------------------

    def _carry_out(self, simulated: SimulatedNode, effects: list[Effect]) -> None:
        host = simulated.host
        for effect in effects:
            match effect:
                case SendPeer():
                    self._send(simulated, effect)
                case AnswerPeer() | CompleteRequest() | CompleteQuery() | PushMessage() | DropSubscribers():
                    self._complete(simulated, effect)
                case SetPeers(members):
                    simulated.peers = members
                    kept = {member.id for member in members}
                    simulated.connected = {key: to for key, to in simulated.connected.items() if key in kept}
                    self.at(self.now_s, lambda: self._connect_all(simulated))
                case PublishView(view):
                    self.record(host, f"view {view.authority} {view.version.hex()} {','.join(view.owners)}")
                case Note(entry):
                    self.record(host, f"note {entry.kind} {entry.member} {entry.detail}")
                case Stop(exit_code, reason):
                    self.record(host, f"stopped {exit_code} {reason}")
                    simulated.stopped, simulated.exit_code, simulated.exited_s = reason, exit_code, self.now_s
                case SpendState() | SaveState() | KeepRing():
                    self._use_disk(simulated, effect)
                case SendDatagram() | SendBroadcasts() | OpenStream() | ReplyStream() | ResolveSeeds():
                    self._gossip(simulated, effect)
                case _:
                    self._call_etcd(simulated, effect)

    def _use_disk(self, simulated: SimulatedNode, effect: DiskEffect) -> None:
        if isinstance(effect, SaveState):
            self._save(simulated, effect)
        elif isinstance(effect, KeepRing):
            simulated.unwritten_ring = effect.file
            self.at(self.now_s + KEEP_S, self._keep_ring, simulated)
        else:
            self._spend(simulated)

    def _keep_ring(self, simulated: SimulatedNode) -> None:
        """Write a node's newest ring record. A crash before that leaves the previous one, but an exit waits for it."""
        file, host = simulated.unwritten_ring, simulated.host
        if file is None or self.nodes.get(host) is not simulated:
            return
        simulated.unwritten_ring = None
        if file:
            self.ring_files[host] = file
        else:
            self.ring_files.pop(host, None)

    def _spend(self, simulated: SimulatedNode) -> None:
        """Remove the file that a node has loaded. That takes time, so a node that ends first leaves the file."""

        def remove() -> None:
            if simulated.stopped or self._is_paused(simulated, remove):
                return
            if self.files.get(simulated.host) is simulated.loaded_file:
                del self.files[simulated.host]
            self._handle(simulated, StateSpent())

        self.at(self.now_s + SPEND_S, remove)

    def _save(self, simulated: SimulatedNode, effect: SaveState) -> None:
        """Write the state file piece by piece, while the node goes on. A crash leaves its beginning."""
        pieces, written = simulated.node.save_state(effect.departure).pieces(), simulated.unfinished_file

        def write() -> None:
            if simulated.stopped or self._is_paused(simulated, write):
                return
            piece = next(pieces, None)
            if piece is None:
                self.files[simulated.host] = bytes(written)
                self.record(simulated.host, f"saved {len(written)} bytes")
                written.clear()
                self._handle(simulated, StateSaved())
            else:
                written.extend(piece)
                self.at(self.now_s + SAVE_PIECE_S, write)

        self.at(self.now_s, write)

    def _load(self, simulated: SimulatedNode) -> Departure | None:
        """Give a node the state file of its host, which stays until the node spends it. Remove a useless one."""
        file = self.files.get(simulated.host)
        if file is None:
            return None
        reader = simulated.node.load_state()
        reader.feed(file)
        loaded = reader.finish()
        self.record(simulated.host, f"loaded {loaded.entries} entries {loaded.problem}".rstrip())
        if loaded.departure is None:
            del self.files[simulated.host]
        simulated.loaded_file = file
        return loaded.departure

    def _complete(self, simulated: SimulatedNode, effect: AnswerPeer | ClientEffect) -> None:
        """Keep the result of a client's request, or answer the peer that forwarded it."""
        match effect:
            case AnswerPeer(reply_id=reply_id, status=status, payload=payload):
                simulated.forwarded.pop(reply_id)((status, payload))
            case CompleteRequest(request_id=request_id, outcome=outcome):
                self.outcomes[simulated.address, request_id] = outcome
            case CompleteQuery(request_id, result):
                self.surveys[simulated.address, request_id] = result
            case _:
                self.tell_subscribers(effect)

    def _call_etcd(self, simulated: SimulatedNode, effect: EtcdEffect) -> None:
        """Call etcd with a latency in each direction. If etcd cannot be reached, the call fails at its deadline."""
        host, sent_s = simulated.host, self.now_s
        sent_monotonic_s = self.instant(host).monotonic_s
        if isinstance(effect, TransactKey) and effect.tag == "ring":
            _check_proposal(simulated.node, effect)
        if isinstance(effect, WatchKeys):
            simulated.watch_id = effect.watch_id
            self.etcd.watchers.pop(host, None)

        def deliver(event: EtcdEvent) -> None:
            if not isinstance(event, EtcdWatched):  # Only the watch is a stream, which keeps its order.
                self._after_latency(lambda: self._handle(simulated, event))
                return
            simulated.etcd_line_s = max(simulated.etcd_line_s, self.now_s + self._latency_s())
            self.at(simulated.etcd_line_s, lambda: self._handle(simulated, event))

        def arrive() -> None:
            if simulated.stopped or (isinstance(effect, WatchKeys) and effect.watch_id != simulated.watch_id):
                return  # The node gave up this watch before it began.
            if self.etcd_reachable(host):
                answer = self.etcd.execute(host, effect, sent_monotonic_s, self.now_s, deliver)
                if answer is not None:
                    deliver(answer)
            elif isinstance(effect, WatchKeys):
                deliver(EtcdWatchEnded(effect.watch_id, "etcd is unreachable"))
            else:
                failure = EtcdCallFailed(effect, "etcd is unreachable", definite=False)
                self.at(sent_s + self.settings.etcd_timeout, lambda: self._handle(simulated, failure))

        self._after_latency(arrive)

    def etcd_reachable(self, node_id: NodeId) -> bool:
        """Return whether a call of this node reaches etcd now."""
        return self.etcd_up and node_id not in self.cut_from_etcd

    def break_watches(self) -> None:
        """End the watch of each node that cannot reach etcd any more."""
        for node_id, simulated in list(self.nodes.items()):
            if not self.etcd_reachable(node_id) and node_id in self.etcd.watchers:
                del self.etcd.watchers[node_id]
                self._handle(simulated, EtcdWatchEnded(simulated.watch_id, "stream ended"))

    def tick_etcd(self, period_s: float, end_s: float) -> None:
        """End leases whose time is over, periodically and while etcd is up."""
        if self.etcd_up:
            self.etcd.expire(self.now_s)
        if self.now_s < end_s:
            self.at(self.now_s + period_s, lambda: self.tick_etcd(period_s, end_s))

    # --- gossip ---------------------------------------------------------------------------------------

    def _gossip(self, simulated: SimulatedNode, effect: GossipEffect) -> None:
        match effect:
            case SendDatagram(address, messages):
                self._send_packet(simulated, address.partition(":")[0], messages, simulated.node.member.gossip)
            case SendBroadcasts(node_ids, messages):
                for node_id in node_ids:
                    if node_id in simulated.connected:
                        self._send_packet(simulated, simulated.connected[node_id][0], messages, "")
            case OpenStream():
                self._open_stream(simulated, effect)
            case ReplyStream(stream_id, messages):
                simulated.streams.pop(stream_id)(messages)
            case ResolveSeeds(seeds):
                self._after_latency(lambda: self._handle(simulated, self._resolved(seeds)))

    def _resolved(self, seeds: tuple[str, ...]) -> SeedsResolved:
        """Answer a lookup. A seed with `dns:` lists each host whose process has not ended, as an orchestrator does."""
        running = tuple(item.node.member.gossip for item in self.nodes.values() if not item.stopped)
        found = [address for seed in seeds for address in (running if seed.startswith("dns:") else (seed,))]
        return SeedsResolved(tuple(dict.fromkeys(found)), (), is_complete=True)

    @contextmanager
    def _refusing(self, receiver: SimulatedNode) -> Iterator[None]:
        """Report a packet of another cluster to the node, as the transport does."""
        try:
            yield
        except ForeignClusterError as error:
            self._handle(receiver, ForeignRefused(error.sender, "", error.cluster_id))

    def _send_packet(self, sender: SimulatedNode, receiver: str, messages: tuple[bytes, ...], source: str) -> None:
        """Seal a packet. The process that runs at the other host when it arrives opens it."""
        packet = sender.envelope.seal(messages, sender.node.member.epoch)

        def arrive() -> None:
            target = self.nodes.get(receiver)
            if target is None or target.stopped or self._is_paused(target, arrive):
                return
            with self._refusing(target):
                self._handle(target, DatagramReceived(source, target.envelope.open(packet)))

        send = self._send_datagram if source else self._send_once  # A broadcast uses a kept connection.
        send(sender.host, receiver, arrive)

    def _open_stream(self, sender: SimulatedNode, effect: OpenStream) -> None:
        """Send a request and its answer, each with a latency. Without an answer, the stream fails at its deadline."""
        me, receiver = sender.host, effect.address.partition(":")[0]
        packet = sender.envelope.seal_stream(effect.messages, sender.node.member.epoch)
        outcome: list[StreamReplied] = []

        def end() -> None:
            if not outcome:
                self._handle(sender, StreamFailed(effect.stream_id, "silent"))

        def arrive() -> None:
            target = self.nodes.get(receiver)
            if target is None or target.stopped or self._is_paused(target, arrive):
                return

            def reply(messages: tuple[bytes, ...]) -> None:
                answer = target.envelope.seal_stream(messages, target.node.member.epoch)
                self._send_once(receiver, me, receive, answer)

            self._streams += 1
            target.streams[self._streams] = reply
            with self._refusing(target):
                self._handle(target, StreamReceived(self._streams, target.envelope.open_stream(packet)))

        def receive(answer: bytes) -> None:
            if not outcome and not sender.stopped and not self._is_paused(sender, lambda: receive(answer)):
                with self._refusing(sender):
                    outcome.append(StreamReplied(effect.stream_id, sender.envelope.open_stream(answer)))
                    self._handle(sender, outcome[0])

        self.at(self.now_s + effect.timeout_s, end)
        if self._passes(me, receiver):
            self.at(self.now_s + 2 * self._latency_s(), arrive)

    # --- peers ----------------------------------------------------------------------------------------

    def _passes(self, sender: NodeId, receiver: NodeId, operation: int = 0) -> bool:
        is_lost = self._happens(self.loss)
        is_cut = (sender, receiver) in self.cuts and not self._has_detour(sender, receiver, operation)
        is_stalled = operation != 0 and (sender in self.tcp_stalled or receiver in self.tcp_stalled)
        return not (is_lost or is_cut or is_stalled)

    def _has_detour(self, sender: NodeId, receiver: NodeId, operation: int) -> bool:
        """Return whether a third node passes on a request that copies data, as `zephyr.peer.tcp` does."""
        return operation in COPYING and any(
            self.is_open(sender, other) and self.is_open(other, receiver)
            for other in self.nodes
            if other not in (sender, receiver)
        )

    def _send(self, caller: SimulatedNode, effect: SendPeer) -> None:
        """Send a call, after the connections that the same effects ask for have been made."""
        delay_s = self.fetch_s if effect.operation == Operation.FETCH else 0.0
        delay_s += self._link_delay_s(caller.host, _host_of(caller, effect.node_id), effect.arguments)
        self.at(self.now_s + delay_s, lambda: self._depart(caller, effect))

    def _link_delay_s(self, sender: str, receiver: str, fields: tuple[object, ...]) -> float:
        """Put a message into the queue of a slow link. Return the time until it has been sent."""
        if self._link_bytes_per_s == math.inf or (queue := self._queue_of(sender, receiver)) is None:
            return 0.0
        free_s = max(self._queues_free_s.get(queue, 0.0), self.now_s)
        self._queues_free_s[queue] = free_s + len(encode_reply(0, 0, fields)) / self._link_bytes_per_s
        return self._queues_free_s[queue] - self.now_s

    def _depart(self, caller: SimulatedNode, effect: SendPeer) -> None:
        host = _host_of(caller, effect.node_id)
        if effect.node_id not in caller.connected and not self._has_detour(caller.host, host, effect.operation):
            self._return(caller, effect.call_id, (UNSENT, ("no connection",)))
        elif self._passes(caller.host, host, effect.operation):
            version = effect.ring_version or caller.node.view.version
            self._after_latency(lambda: self._arrive(caller, effect, version))

    def _arrive(self, caller: SimulatedNode, effect: SendPeer, version: bytes) -> None:
        target = self.nodes.get(_host_of(caller, effect.node_id))
        if target is None or target.stopped or self._is_paused(target, lambda: self._arrive(caller, effect, version)):
            return
        if self.before_fetch is not None and effect.operation == Operation.FETCH:
            self.before_fetch(target.node.store, Fetch.decode(_over_the_wire(effect.arguments)).keys)
        now = self.instant(target.host)
        reply = target.node.serve_peer(effect.operation, _over_the_wire(effect.arguments), version, now)
        if isinstance(reply, Later):
            target.forwarded[reply.reply_id] = lambda answer: self._answer(caller, effect, answer)
        else:
            self._answer(caller, effect, reply)
        self._end_turn_soon(target)

    def _answer(self, caller: SimulatedNode, effect: SendPeer, reply: Answer) -> None:
        if self._passes(_host_of(caller, effect.node_id), caller.host, effect.operation):
            copy_s = self.copy_s if effect.operation in _PAGES else 0.0
            delay_s = copy_s + self._link_delay_s(_host_of(caller, effect.node_id), caller.host, reply[1])
            self.at(self.now_s + delay_s + self._latency_s(), lambda: self._return(caller, effect.call_id, reply))

    def _return(self, caller: SimulatedNode, call_id: int, reply: Answer) -> None:
        if caller.stopped or self._is_paused(caller, lambda: self._return(caller, call_id, reply)):
            return
        event = PeerAnswered(call_id, int(reply[0]), _over_the_wire(reply[1]))
        self._carry_out(caller, caller.node.peer_answered(event, self.instant(caller.host)))
        caller.node.coordinator.requests.check_invariants()
        self._end_turn_soon(caller)

    def _look_after_connections(self, simulated: SimulatedNode) -> None:
        if not simulated.stopped:
            if self.now_s >= simulated.resumes_s:
                self._connect_all(simulated)
            self.at(self.now_s + RECONNECT_S, lambda: self._look_after_connections(simulated))

    def time_out_first_connections(self, host: str) -> None:
        """Tell a node of the peers that a cut has always kept it from reaching, as its transport would after a second.

        Only `MachineSimulation` has such timeouts. Here, an attempt to connect waits for as long as the cut lasts.
        """
        simulated = self.nodes[host]
        for peer in simulated.peers:
            if peer.id not in simulated.connected and not self.is_open(host, peer.peer.partition(":")[0]):
                self._handle(simulated, PeerDisconnected(peer.id, f"{peer.peer} is silent"))

    def _connect_all(self, simulated: SimulatedNode) -> None:
        """Make all possible connections. A cut connection stays until one side ends it."""
        for peer in simulated.peers:
            self._connect(simulated, peer)

    def _connect(self, simulated: SimulatedNode, peer: Member) -> None:
        host = peer.peer.partition(":")[0]
        target = self.nodes.get(host)
        moved = simulated.connected.get(peer.id, (host, 0))[0] != host
        if (
            moved
            or target is None
            or target.stopped
            or target.address != peer.peer
            or _refuse_each_other(simulated, target)
        ):
            if simulated.connected.pop(peer.id, None) is not None:
                self._handle(simulated, PeerDisconnected(peer.id, "connection ended"))
        elif peer.id not in simulated.connected and self.is_open(simulated.host, host):
            simulated.connected[peer.id] = (host, target.node.member.epoch)
            self._handle(simulated, PeerConnected(target.node.member))


def _refuse_each_other(one: SimulatedNode, other: SimulatedNode) -> bool:
    """Return whether either node would refuse the other's hello."""
    first, second = one.node.swim.identity, other.node.swim.identity
    is_outdated = (
        one.node.member.version_max < second.peer_version_min or other.node.member.version_max < first.peer_version_min
    )
    return is_outdated or not (first.admits(second.ids) and second.admits(first.ids))


def _over_the_wire(values: tuple[object, ...]) -> tuple[object, ...]:
    """Return arguments or a payload as a peer decodes them."""
    frame = decode_frame(encode_reply(0, 0, values)[LENGTH_BYTES:])
    assert isinstance(frame, Reply)
    return frame.payload


def _host_of(caller: SimulatedNode, node_id: NodeId) -> str:
    """Return the host to which a caller's connection to a member leads."""
    return caller.connected.get(node_id, (node_id, 0))[0]


def _check_proposal(node: Node, effect: TransactKey) -> None:
    """Check that a member that gossip hears is removed only at its own request or by an operator."""
    known, proposed = node.reconciler.record, decode_record(effect.value)
    removed = [item for item in known.ids if item not in proposed.ids] if known is not None else []
    members = node.swim.statuses()
    leaving = {item for item, record in members.items() if record.member.state == "leaving"}
    if node.etcd is not None:
        leaving |= {item for item, known in node.etcd.registrations.items() if known.member.state == "leaving"}
    leaving |= set(proposed.admin_commands.drained)
    if known is not None and proposed.full_stop is not None:
        leaving |= set(known.ids) - set(known.holder_ids)  # It takes back a join that is not complete.
    if known is not None and known.absence is not None:
        leaving |= {item for item, record in members.items() if known.absence.stops(record.member)}
    for node_id in removed:
        if node_id in members and members[node_id].state == "alive" and node_id not in leaving:
            assert node.reconciler.proposer.is_ordered(node_id), f"{node.settings.id} removes {node_id}, which it hears"
