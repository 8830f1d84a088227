"""A simulated cluster of gossip: many real `Swim` machines in one process and in virtual time.

The machines are those of the product, and the real codec seals and opens their packets. Only the clock and the network
(`network`, `sockets`) are simulated. This module is the shell around each machine. It also records the conclusions of
all machines.

A run records which member declared which other one dead, and whether that process was alive. A *false death* is a live
process that was declared dead. It counts once for each member, generation and incarnation. A paused process is alive.
"""

import heapq
import math
import random
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Literal, NamedTuple, TypeAlias

import mmh3

from zephyr.chaos.sim.world.network import Name, Path
from zephyr.chaos.sim.world.sockets import CrashKind, EventLog, Host, SocketProcess, Sockets, Stream
from zephyr.config import Settings
from zephyr.errors import WireError
from zephyr.gossip.codec import encode_message
from zephyr.gossip.envelope import Envelope
from zephyr.gossip.local import LocalHealth, LocalMember
from zephyr.gossip.pings import PingHandler
from zephyr.gossip.probes import IndirectProbes
from zephyr.gossip.suspicion import Suspicion
from zephyr.gossip.suspicion_handler import SuspicionHandler
from zephyr.gossip.swim import LIFEGUARD, Swim, Variant
from zephyr.gossip.table import MemberEntry
from zephyr.protocol.events import (
    DatagramReceived,
    Effect,
    LoopLagged,
    Note,
    OpenStream,
    PeerConnected,
    PeerDisconnected,
    PeerRefused,
    ReplyStream,
    ResolveSeeds,
    SeedsResolved,
    SendBroadcasts,
    SendDatagram,
    Stop,
    StreamFailed,
    StreamReceived,
    StreamReplied,
)
from zephyr.protocol.gossip import Dead, Packet, Ping, Suspect
from zephyr.protocol.keyring import Keyring
from zephyr.protocol.model import Address, Instant, Member, NodeId, TimelineEntry

RESOLVE_S = 0.02
"""Time that a name needs to resolve."""
LAG_PERIOD_S = 0.1
"""Period in which `zephyr.runtime` measures the event loop's lag. After it, a node that was paused reports no lag."""
LEAVE_LINGER_S = 1.0
"""Time from the goodbye of a node to the end of its process."""

LINKS_ALL_KEPT_MAX = 64
LINKS_KEPT = 16
"""The limits with which `zephyr.peer.tcp` chooses the kept connections."""
LINK_STABLE_S = 1.0
RECONNECT_DELAYS_S = (0.0, 0.010, 0.050, 0.150)
RECONNECT_DELAY_MAX_S = 1.0
"""The delays of `zephyr.peer.dialled` before each new attempt."""


LogKind: TypeAlias = Literal["none", "hash", "lines"]
"""Event log of a run: none, only its hash, or also its lines."""


class Death(NamedTuple):
    """One member declared another one dead."""

    at_s: float
    observer: NodeId
    member: NodeId
    epoch: int
    incarnation: int
    """Incarnation that the suspect message was about."""
    condition: Literal["gone", "running", "paused", "unreachable"]
    """True state of that generation at that time. It is alive in all states except `gone`."""


@dataclass(slots=True)
class _Link:
    """A kept connection, and the state of its reconnecting."""

    member: Member
    is_up: bool = False
    up_since_s: float = 0.0
    failures: int = 0
    reason: str = ""
    ended_epoch: int = 0
    """Generation at the other end, if the connection ended without a goodbye. 0: it has not since it was up."""
    closed_epoch: int = 0
    """Generation that has itself closed the connection, until a refusal reports that. 0: none."""
    serial: int = 0
    """Number of the current attempt to reconnect. It makes earlier attempts stale."""


class _PlainHealth(LocalHealth):
    def change(self, delta: int) -> None:
        """Keep the best health, because plain SWIM always trusts this node."""


class _PlainPings(PingHandler):
    def messages(self, target: MemberEntry, sequence: int) -> list[bytes]:
        return [encode_message(Ping(sequence, target.member.id))]

    def _accusations(self, record: MemberEntry) -> list[bytes]:
        return [] if record.state == "suspect" else super()._accusations(record)


class _PlainRelays(IndirectProbes):
    def _relay_late(self, sequence: int, _now: Instant) -> None:
        """Send no nack, because plain SWIM has none."""


class _PlainVerdicts(SuspicionHandler):
    def _confirmations_expected(self) -> int:
        return 0

    def _show_suspicion(self, argument: tuple[MemberEntry, Suspicion], _now: Instant) -> None:
        """Ask no member about a suspicion. Only gossip spreads it."""

    def _correct_sender(self, record: MemberEntry, packet: Packet | None, source: Address) -> None:
        """Send no correction. Gossip updates members with an old state."""


class _PlainMember(LocalMember):
    def repeat_refutation(self, message: Suspect | Dead, _packet: Packet | None, _source: Address) -> bool:
        return message.epoch == self.member.epoch and message.incarnation < self.incarnation


PLAIN_SWIM = Variant(_PlainHealth, _PlainMember, _PlainPings, _PlainRelays, _PlainVerdicts)
"""SWIM without Lifeguard, for comparison: no local health, nacks or confirmations, and no messages to suspects."""


class GossipNode(SocketProcess):
    """The shell of one machine, which is one generation of one node."""

    def __init__(self, world: GossipWorld, host: Host, settings: Settings, member: Member) -> None:
        super().__init__()
        self.world = world
        self.network = world.network
        self.host = host
        self.id = settings.id
        variant = LIFEGUARD if world.lifeguard else PLAIN_SWIM
        self.swim = Swim(settings, member, random.Random(f"{world.seed}/swim/{settings.id}/{host.life}"), variant)
        nonce = random.Random(f"{world.seed}/nonce/{settings.id}/{host.life}").randbytes
        self.envelope = Envelope(world.settings.cluster, settings.id, world.keyring, nonce)
        self.links: dict[Address, _Link] = {}
        """Links by gossip address, which is the name of the host."""
        self.stopped = ""
        """Reason why the machine has ended by itself."""
        self._link_rng = random.Random(f"{world.seed}/link/{settings.id}/{host.life}")
        self._kept_floor = -1
        """Largest hash among the kept links. -1: all links are kept."""
        self._streams: dict[int, Stream] = {}
        self._stream_number = 0
        self._actions: dict[type, Callable[[Any], None]] = {
            SendDatagram: self._send_datagram,
            SendBroadcasts: self._send_broadcasts,
            OpenStream: self._open_stream,
            ReplyStream: self._reply_stream,
            ResolveSeeds: self._resolve_seeds,
            Note: self._note,
            Stop: self._stop,
        }

    def now(self) -> Instant:
        """Read the clocks of this host."""
        return self.network.instant(self.host.name)

    def start(self) -> None:
        """Start the machine."""
        self.carry_out(self.swim.start(self.now()))

    def handle(self, event: object) -> None:
        """Give an event to the machine."""
        self.carry_out(self.swim.handle(event, self.now()))

    def carry_out(self, effects: list[Effect]) -> None:
        """Execute the effects of the machine, and set its timer."""
        actions = self._actions
        for effect in effects:
            actions[type(effect)](effect)
        if self.host.process is self:
            self.network.arm(self.host, self.swim.deadline())
            if self.world.checking:
                self.world.check(self)

    # --- effects --------------------------------------------------------------------------------------

    def _send_datagram(self, effect: SendDatagram) -> None:
        data = self.envelope.seal(effect.messages, self.swim.member.epoch)
        self.network.send(self.host, effect.address, data)

    def _send_broadcasts(self, effect: SendBroadcasts) -> None:
        wanted = dict.fromkeys(effect.node_ids)
        open_links = [name for name, link in self.links.items() if link.is_up and link.member.id in wanted]
        if open_links:
            data = self.envelope.seal(effect.messages, self.swim.member.epoch)
            for name in open_links:
                self.network.send_frame(self.host, name, data)

    def _open_stream(self, effect: OpenStream) -> None:
        data = self.envelope.seal_stream(effect.messages, self.swim.member.epoch)
        self.network.open_stream(self.host, effect.address, effect.stream_id, data, effect.timeout_s)

    def _reply_stream(self, effect: ReplyStream) -> None:
        stream = self._streams.pop(effect.stream_id, None)
        if stream is not None:
            data = self.envelope.seal_stream(effect.messages, self.swim.member.epoch)
            self.network.reply(stream, data)

    def _resolve_seeds(self, effect: ResolveSeeds) -> None:
        def resolved() -> None:
            addresses: dict[Address, None] = {}
            failures: list[str] = []
            for seed in effect.seeds:
                scheme, separator, _ = seed.partition(":")
                if separator and scheme in ("dns", "srv"):
                    found = self.world.names.get(seed, ())
                    addresses.update(dict.fromkeys(found))
                    if not found:
                        failures.append(f"{seed} does not resolve")
                else:
                    addresses[seed] = None
            self.handle(SeedsResolved(tuple(addresses), tuple(failures), is_complete=not failures))

        self.network.call_at(self.host, self.network.now_s + RESOLVE_S, resolved)

    def _note(self, effect: Note) -> None:
        entry = effect.entry
        self.world.noted(self, entry)
        if entry.kind == "member-alive":
            self._add_peer(entry.member)
        elif entry.kind in ("member-dead", "member-left"):
            self._drop_peer(entry.member)

    def _stop(self, effect: Stop) -> None:
        self.stopped = effect.reason
        self.network.record(f"{self.id} stopped: {effect.reason}")
        if self.host.process is self:
            self.network.stop(self.host)

    # --- received data --------------------------------------------------------------------------------

    def datagram_received(self, source: Name, data: bytes) -> None:
        """Open a packet, and give it to the machine."""
        packet = self._opened(self.envelope.open, data)
        if packet is not None:
            self.handle(DatagramReceived(source, packet))

    def frame_received(self, source: Name, data: bytes) -> None:  # noqa: ARG002  # a broadcast needs no answer
        """Open a packet from a kept connection, and give it to the machine."""
        packet = self._opened(self.envelope.open, data)
        if packet is not None:
            self.handle(DatagramReceived("", packet))

    def stream_received(self, stream: Stream, data: bytes) -> None:
        """Open the request of a stream, and give it to the machine."""
        packet = self._opened(self.envelope.open_stream, data)
        if packet is not None:
            self._stream_number += 1
            self._streams[self._stream_number] = stream
            self.handle(StreamReceived(self._stream_number, packet))
            self._streams.pop(self._stream_number, None)

    def stream_replied(self, stream_id: int, data: bytes) -> None:
        """Open the answer on a stream of this node, and give it to the machine."""
        packet = self._opened(self.envelope.open_stream, data)
        self.handle(StreamReplied(stream_id, packet) if packet is not None else StreamFailed(stream_id, "bad answer"))

    def stream_failed(self, stream_id: int, reason: str) -> None:
        """Report to the machine that a stream of this node got no answer."""
        self.handle(StreamFailed(stream_id, reason))

    def timer_fired(self) -> None:
        """Fire the timers that are due."""
        if self.swim.deadline() > self.network.now_s:
            self.network.arm(self.host, self.swim.deadline())
        else:
            self.carry_out(self.swim.poll(self.now()))

    def resumed(self, paused_s: float) -> None:
        """Report the pause of the event loop to the machine, and a little later the end of the lag."""
        self.handle(LoopLagged(paused_s))
        self.network.call_at(self.host, self.network.now_s + LAG_PERIOD_S, lambda: self.handle(LoopLagged(0.0)))

    def _opened(self, opening: Callable[[bytes], Packet], data: bytes) -> Packet | None:
        try:
            return opening(data)
        except WireError as error:
            self.world.refused[error.cause] += 1
            return None

    # --- kept connections -----------------------------------------------------------------------------

    def _weight(self, node_id: NodeId) -> int:
        return mmh3.hash64(f"{self.id}\0{node_id}".encode(), 0, True, signed=False)[0]

    def assume(self, members: list[Member]) -> None:
        """Start with all these members known and with open connections to them."""
        self.swim.assume(members, self.now())
        if not self.world.connections:
            return
        others = [member for member in members if member.id != self.id]
        if len(others) > LINKS_ALL_KEPT_MAX:
            others = heapq.nsmallest(LINKS_KEPT, others, key=lambda member: self._weight(member.id))
            self._kept_floor = self._weight(others[-1].id)
        for member in others:
            self.links[member.gossip] = _Link(member, is_up=True)
            self.network.connect_at_once(self.host, self.network.hosts[member.gossip])

    def _add_peer(self, node_id: NodeId) -> None:
        record = self.swim.table.members.get(node_id)
        if record is None or not self.world.connections:
            return
        member = record.member
        link = self.links.get(member.gossip)
        if link is not None:
            if link.member.epoch < member.epoch and not link.is_up:
                link.failures = 0
                self._dial(link)
            link.member = member
            return
        self._choose_links(member)

    def _drop_peer(self, node_id: NodeId) -> None:
        record = self.swim.table.members.get(node_id)
        if record is None:
            return
        link = self.links.pop(record.member.gossip, None)
        if link is not None:
            link.serial += 1
            self.network.hang_up(self.host, record.member.gossip)
        keeps_all = len(self.swim.table.live) <= LINKS_ALL_KEPT_MAX
        if self._kept_floor >= 0 and (link is not None or keeps_all):
            self._choose_links(None)

    def _choose_links(self, stranger: Member | None) -> None:
        """Keep links to all members, or in a large cluster to the members with the smallest hashes."""
        live = self.swim.table.live
        if stranger is not None and self._kept_floor >= 0 and self._weight(stranger.id) > self._kept_floor:
            return
        members = [record.member for record in live]
        self._kept_floor = -1
        if len(members) > LINKS_ALL_KEPT_MAX:
            members = heapq.nsmallest(LINKS_KEPT, members, key=lambda member: self._weight(member.id))
            self._kept_floor = self._weight(members[-1].id)
        wanted = {member.gossip: member for member in members}
        for name in [name for name in self.links if name not in wanted]:
            self.links.pop(name).serial += 1
            self.network.hang_up(self.host, name)
        for name, member in wanted.items():
            if name not in self.links:
                self.links[name] = link = _Link(member)
                self._dial(link)

    def _dial(self, link: _Link) -> None:
        link.serial += 1
        name = link.member.gossip
        if self.host.connections.get(self.network.hosts[name]) is None:
            self.network.connect(self.host, name)

    def _dial_after(self, link: _Link, serial: int) -> None:
        if link.serial == serial:
            self._dial(link)

    def _try_again(self, link: _Link) -> None:
        link.serial += 1
        if link.failures < len(RECONNECT_DELAYS_S):
            delay_s = RECONNECT_DELAYS_S[link.failures]
        else:
            doublings = min(link.failures - len(RECONNECT_DELAYS_S) + 1, 10)
            ceiling_s = min(RECONNECT_DELAYS_S[-1] * 2**doublings, RECONNECT_DELAY_MAX_S)
            delay_s = self._link_rng.uniform(ceiling_s / 2, ceiling_s)
        at_s = self.network.now_s + delay_s
        self.network.call_at(self.host, at_s, self._dial_after, link, link.serial)

    def connected(self, peer: Name) -> None:
        """Report an open connection whose other side has said its id."""
        link = self.links.get(peer)
        node = self.world.at(peer)
        if link is None or node is None:
            self.network.hang_up(self.host, peer)
            return
        link.is_up = True
        link.up_since_s = self.network.now_s
        link.reason = ""
        link.ended_epoch = link.closed_epoch = 0
        link.member = node.swim.member
        self.handle(PeerConnected(link.member))

    def disconnected(self, peer: Name, *, goodbye: bool, reason: str) -> None:
        """Report the end of a kept connection, and schedule a new one."""
        link = self.links.get(peer)
        if link is None:
            return
        stable = self.network.now_s - link.up_since_s >= LINK_STABLE_S
        link.is_up = False
        link.reason = reason
        if not goodbye:
            link.ended_epoch = link.member.epoch
        if reason == "closed":
            link.closed_epoch = link.member.epoch
        link.failures = 0 if stable or link.closed_epoch else link.failures + 1
        self._try_again(link)
        self.handle(PeerDisconnected(link.member.id, reason, is_goodbye=goodbye))

    def connect_failed(self, peer: Name, reason: str) -> None:
        """Schedule another attempt. Report the failure if it is new."""
        link = self.links.get(peer)
        if link is None:
            return
        link.failures += 1
        is_broadcast = reason != link.reason
        link.reason = reason
        self._try_again(link)
        if reason == "refused" and (link.closed_epoch or link.ended_epoch):
            closed_epoch, link.closed_epoch = link.closed_epoch, 0
            self.handle(PeerRefused(link.member.id, closed_epoch or link.ended_epoch, has_closed=bool(closed_epoch)))
        if is_broadcast:
            self.handle(PeerDisconnected(link.member.id, reason))


class GossipWorld:
    """A cluster of machines with its network, its faults and its conclusions."""

    def __init__(
        self,
        seed: int,
        *,
        profile: str = "lan",
        lifeguard: bool = True,
        connections: bool = True,
        path: Path | None = None,
        log: LogKind = "none",
        keyring: Keyring | None = None,
        settings: Settings | None = None,
    ) -> None:
        """Without `lifeguard` and kept `connections`, the machines are plain SWIM, for comparison."""
        self.seed = seed
        self.lifeguard = lifeguard
        self.connections = connections
        self.keyring = keyring
        self.settings = replace(settings or Settings(id="unnamed"), gossip_profile=profile)
        self.log = None if log == "none" else EventLog(keep=log == "lines")
        self.network = Sockets(seed, path=path, log=self.log)
        self.rng = random.Random(f"{seed}/world")
        """Random source for scenarios."""
        self.nodes: dict[NodeId, GossipNode] = {}
        """The current or last generation of each node."""
        self.names: dict[str, tuple[Address, ...]] = {}
        """Addresses of the seeds that are names."""
        self.checking = False
        """Whether to check the invariants of a machine after each event. The cost grows with the number of members."""
        self.deaths: list[Death] = []
        self.false_deaths: dict[tuple[NodeId, int, int], Death] = {}
        """First declaration of each false death, by (member, epoch, incarnation)."""
        self.refutations: Counter[NodeId] = Counter()
        self.refused: Counter[str] = Counter()
        """Packets that the codec refused, by cause."""
        self.on_death: Callable[[Death], None] | None = None
        self._by_name: dict[Name, GossipNode] = {}
        self._lives = 0
        self._highest: dict[tuple[NodeId, NodeId], tuple[int, int]] = {}

    @property
    def now_s(self) -> float:
        """Current virtual second."""
        return self.network.now_s

    def run_until(self, end_s: float) -> None:
        """Let virtual time pass."""
        self.network.run_until(end_s)

    # --- nodes ----------------------------------------------------------------------------------------

    def at(self, name: Name) -> GossipNode | None:
        """Return the generation that runs on a host."""
        return self._by_name.get(name)

    def running(self) -> list[GossipNode]:
        """Return each running process, including paused ones."""
        return [node for node in self.nodes.values() if node.host.process is node]

    def _make(self, node_id: NodeId, join: tuple[str, ...]) -> GossipNode:
        known = self.nodes.get(node_id)
        number = len(self.nodes)
        name = known.host.name if known else f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}:7946"
        host = self.network.host(name)
        self._lives += 1
        self._forget_life(node_id)
        epoch = self.network.instant(name).unix_ms + self._lives
        address = name.partition(":")[0]
        member = Member(node_id, f"{address}:8080", name, f"{address}:7947", epoch)
        node = GossipNode(self, host, replace(self.settings, id=node_id, join=join), member)
        self.nodes[node_id] = self._by_name[name] = node
        self.network.run(host, node)
        return node

    def start(self, node_id: NodeId, join: tuple[str, ...] = ()) -> GossipNode:
        """Start a node, also again after its end, with a new epoch. It knows only its seeds."""
        node = self._make(node_id, join)
        node.start()
        return node

    def converged_start(self, count: int, join: int = 3) -> list[GossipNode]:
        """Start n1, n2, ... with all members known and connected. The first `join` nodes are the seeds."""
        seeds = tuple(f"10.0.0.{number}:7946" for number in range(min(join, count)))
        nodes = [self._make(f"n{number}", seeds) for number in range(1, count + 1)]
        members = [node.swim.member for node in nodes]
        for node in nodes:
            node.assume(members)
        for node in nodes:
            node.start()
        return nodes

    def crash(self, node: GossipNode, kind: CrashKind = "process") -> None:
        """End a node's process (see `Network.crash`)."""
        self.network.crash(node.host, kind)

    def leave(self, node: GossipNode) -> None:
        """Let a node leave the cluster gracefully."""
        self.network.record(f"{node.id} leaves")
        node.carry_out(node.swim.leave(node.now()))
        node.stopped = "left"
        self.network.call_at(node.host, self.now_s + LEAVE_LINGER_S, self.network.stop, node.host)

    # --- conclusions ----------------------------------------------------------------------------------

    def condition(self, observer: GossipNode, node_id: NodeId, epoch: int) -> Literal[
        "gone", "running", "paused", "unreachable"
    ]:  # fmt: skip
        """Return the true state of a generation, as an outside observer sees it."""
        node = self.nodes.get(node_id)
        if node is None or node.host.process is not node or node.stopped or node.swim.member.epoch != epoch:
            return "gone"
        if self.network.is_paused(node.host):
            return "paused"
        return "running" if self.network.is_open(observer.host.name, node.host.name) else "unreachable"

    def noted(self, node: GossipNode, entry: TimelineEntry) -> None:
        """Record an event that a machine reports."""
        if self.log is not None:
            self.network.record(f"{node.id} {entry.kind} {entry.member} {entry.detail}")
        if entry.kind == "refuted":
            self.refutations[node.id] += 1
        elif entry.kind == "member-dead":
            record = node.swim.table.members[entry.member]
            epoch, incarnation = record.member.epoch, record.incarnation
            condition = self.condition(node, entry.member, epoch)
            death = Death(self.now_s, node.id, entry.member, epoch, incarnation, condition)
            self.deaths.append(death)
            if condition != "gone":
                self.false_deaths.setdefault((entry.member, epoch, incarnation), death)
            if self.on_death is not None:
                self.on_death(death)

    def check(self, node: GossipNode) -> None:
        """Check the conditions that must hold for a machine after each event."""
        swim = node.swim
        swim.check_invariants()
        highest = self._highest
        for node_id, record in swim.table.members.items():
            key, order = (node.id, node_id), (record.member.epoch, record.incarnation)
            assert highest.get(key, order) <= order, f"{node.id}: the incarnation of {node_id} went back to {order}"
            highest[key] = order
        assert len(node.host.inbox) <= 10_000

    def _forget_life(self, node_id: NodeId) -> None:
        """Forget the highest incarnations that a node has seen, because its new generation starts without them."""
        for key in [key for key in self._highest if key[0] == node_id]:
            del self._highest[key]

    def disagreements(self) -> list[str]:
        """Return a sentence for each running node whose live members are not exactly the running generations."""
        running = self.running()
        expected = {node.id: node.swim.member.epoch for node in running}
        sentences = []
        for node in running:
            seen = {record.member.id: record.member.epoch for record in node.swim.table.live}
            seen[node.id] = node.swim.member.epoch
            if seen != expected:
                missing = [node_id for node_id in expected if node_id not in seen]
                extra = [node_id for node_id in seen if node_id not in expected]
                old = [node_id for node_id in seen if expected.get(node_id, seen[node_id]) != seen[node_id]]
                parts = (("misses", missing), ("still has", extra), ("has an earlier life of", old))
                sentences.append(f"{node.id} " + ", ".join(f"{what} {','.join(ids)}" for what, ids in parts if ids))
        return sentences

    def detection(self, member: Member, since_s: float, observers: Iterable[GossipNode]) -> Detection:
        """Return how long after its end these observers declared a generation dead."""
        times_s: dict[NodeId, float] = {}
        for death in self.deaths:
            if (death.member, death.epoch) == (member.id, member.epoch) and death.at_s >= since_s:
                times_s.setdefault(death.observer, death.at_s - since_s)
        known_s = sorted(times_s.get(node.id, math.inf) for node in observers)
        return Detection(known_s[0], known_s[(len(known_s) - 1) // 2], known_s[-1])


class Detection(NamedTuple):
    """Seconds until the first, half and all of the observers knew a death. Infinite: they did not."""

    first_s: float
    half_s: float
    all_s: float
