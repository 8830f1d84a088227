"""Membership by gossip: SWIM with Lifeguard and exit evidence.

`Swim` decides which members exist, which of them answer, and which are dead. It is a state machine without socket,
clock or task: events and the time go in, effects come out. It does not decide which members own data
(`zephyr.membership` does). Four parts have modules of their own: `exits`, `duplicates`, `discovery` and `outbox`.

Each node keeps one state for each other member:

    from                    cause                                                    to
    unknown                 it or another member says that it is alive               alive
    alive                   it did not answer this node or another member            suspect
    suspect                 it refutes                                               alive
    alive, suspect          its time to refute is over, here or at another member    dead
    dead                    it refutes, or a later life of it appears                alive
    alive, suspect, dead    it says goodbye                                          left
    left                    a later life of it appears                               alive

The members find a death in four steps (Das et al., "SWIM", 2002, with the Lifeguard changes of arXiv 1707.00788):

1. In each probe interval, a node pings one member, round robin over a shuffled list.
2. When the member does not answer in time, the node asks three other members to ping it. The node also pings it by TCP,
   because blocked UDP is not a death.
3. A member that still does not answer becomes *suspect*. All members receive the accusation, the suspect first. The
   suspect refutes it by raising its incarnation.
4. A suspect that does not refute within the time-out (`zephyr.gossip.suspicion`) becomes *dead*.

Two mechanisms change the time-outs:

- *Local health* (0 healthy, 8 worst) says how slow this node itself may be. A higher value stretches the node's own
  intervals and time-outs. The value grows with missing nacks, own refutations and event-loop lag. Each answered probe
  lowers it.
- *Exit evidence* shortens a suspicion, when two members see that the process has ended (`zephyr.gossip.exits`).

A *life* is one run of a process with a node id. Statements about an id are ordered by (boot epoch, incarnation): the
boot epoch orders the lives, and the incarnation orders the statements about one life. A later life replaces the earlier
one, unless both are running (`zephyr.gossip.duplicates`).

Invariants, checked by the simulator:

- The incarnation of a life never decreases. A member that left is never suspected, and that life stays left.
- Phi, a late packet or a remote `dead` in a push-pull never makes a member dead. Such a `dead` only starts a suspicion,
  and never adds a member.
- A constant in `zephyr.gossip` limits each queue and table.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from typing import Any

from msgspec.structs import replace

from zephyr.config import GOSSIP_PACES, Settings
from zephyr.gossip.certificate import Certificates, ExitEvidence, FailedProbe, Verdict
from zephyr.gossip.codec import encode_message
from zephyr.gossip.discovery import INTRODUCE_RETRY_S, Discovery
from zephyr.gossip.duplicates import DUPLICATE_TIMEOUT_S, Duplicates
from zephyr.gossip.envelope import SYNC_BYTES_MAX, plain_overhead_bytes
from zephyr.gossip.exits import Exits
from zephyr.gossip.neighbors import Neighbors
from zephyr.gossip.outbox import GOSSIP_FANOUT, STREAMS_MAX, Outbox
from zephyr.gossip.suspicion import Suspicion, confirmations_expected, suspicion_min_s
from zephyr.gossip.table import MemberStatus, Record, Table
from zephyr.gossip.timers import Timers
from zephyr.protocol.events import (
    DatagramReceived,
    Effect,
    ForeignRefused,
    LoopLagged,
    PeerConnected,
    PeerDisconnected,
    PeerRefused,
    ReplyStream,
    SeedsResolved,
    StreamFailed,
    StreamReceived,
    StreamReplied,
)
from zephyr.protocol.gossip import (
    Ack,
    Alive,
    Dead,
    Exit,
    GossipState,
    Left,
    Nack,
    Packet,
    Ping,
    PingRequest,
    Suspect,
    Sync,
    SyncEntry,
)
from zephyr.protocol.identity import ClusterId, Identity
from zephyr.protocol.model import Address, Instant, Member, NodeId

HELPERS = 3
"""Members that a node asks to ping a silent member on its behalf (k in the paper)."""
PING_ALL_MAX = 200
"""Limit of members that `ping_all` asks. The largest ring has as many."""
OPEN_PINGS_MAX = 4 * PING_ALL_MAX
"""Limit of unanswered pings that are kept from earlier calls of `ping_all`."""
PING_ALL_STREAMS_MAX = 32
"""`ping_all` opens no more streams when this many are open, because probes need some."""
HEALTH_MAX = 8
"""Worst local health. It makes intervals and time-outs nine times as long."""
NACK_SHARE = 0.8
"""Share of the asker's waiting time after which a helper sends a nack, so that the nack arrives before the verdict."""
SHOW_SUSPICION_SHARES = (0.5, 0.85)
"""Shares of the shortest time-out at which a node shows its suspicion to the suspect and a few other members. A
refutation misses a member in e^-8 of cases. That is frequent enough to matter for a slow member, which is suspected
again and again."""
PROBE_TIMEOUT_LOW_SHARE = 0.2
"""The probe time-out adapts to the round trip. Its lower limit is this share of the profile's time-out."""
RELAYS_MAX = 256
"""Limit of unanswered pings that this node made for other members. Above it, this node drops such requests, and the
asker counts a missing nack."""

SYNC_TRIM = 0.9
"""Share kept of the average number of entries that fit into a push-pull, when not all do. The margin is needed because
entries differ in length."""

EXIT_REFUTE_REST_S = 0.1
"""Pause between two refutations of an exit. One refutation answers all members that saw this node exit at the same
time."""

LAG_UNHEALTHY_S = 0.2
"""Event-loop lag that makes a node raise its `health` value, because it may be slow. It is a fifth of a probe
interval."""
PAUSE_S = 0.5
"""A timer that fires this late shows that this process was paused. The node then moves all its timers by the pause."""


class Probe:
    """One probe of one member: the ping, and the attempts of the helpers."""

    __slots__ = (
        "answered",
        "direct_timeout_s",
        "epoch",
        "helpers",
        "is_tcp_tried",
        "nackers",
        "sent_s",
        "sequence",
        "target",
    )

    def __init__(self, target: Record, sequence: int, sent_s: float) -> None:
        self.target = target
        self.epoch = target.member.epoch
        """Boot epoch of the life that was pinged. Its silence says nothing about the next life."""
        self.sequence = sequence
        self.sent_s = sent_s
        self.answered = False
        self.helpers: dict[NodeId, None] = {}
        self.nackers: dict[NodeId, None] = {}
        self.direct_timeout_s: float | None = None
        self.is_tcp_tried = False


class Swim:
    """The gossip state machine of one member.

    The caller passes each event to `handle`, and calls `poll` at the time that `deadline` returns. Each call returns
    the effects that the caller must carry out.
    """

    def __init__(self, settings: Settings, member: Member, rng: random.Random) -> None:
        self.member = member
        self.incarnation = 0
        self.pace = GOSSIP_PACES[settings.gossip_profile]
        self.table = Table(rng, self.pace.probe_interval_s)
        """The other members. Dead and departed ones stay until they are forgotten."""
        self.certificates = Certificates()  # For people: gossip never reads them.
        self.health = 0
        self.lag_s = 0.0
        """Last known lag of the event loop."""
        self.heard_s = -inf
        """Monotonic seconds of the last packet from any other member."""
        self.identity = Identity()
        self.ack_payload = b""
        """Membership sets it, and each ack carries it."""
        self.ring_version = b""
        self.is_copying = False
        self.change_count = self.payload_count = self.refutation_count = 0
        """Running totals: changes in this node's view of the members, payloads that they reported, and accusations that
        this node refuted."""
        self.is_leaving = False
        """Whether this node has said goodbye."""
        self.alive_message = b""
        """The encoded `Alive` of this node."""
        self._overflows: Counter[str] = Counter()
        self.detections, self.detections_s = 0, 0.0
        """Number of deaths that this node learned of, and the sum of the times since it last heard each of these
        members."""
        self._settings = settings
        self._rng = rng
        self._timers = Timers()
        self._outbox = Outbox(settings, member.id, self.table, self._timers, sync=self._sync, merge=self._merge)
        self._neighbors = Neighbors(self._outbox)
        self.duplicates = Duplicates(self, self._timers, self._outbox)
        self._exits = Exits(self, settings, self.table, self._timers, self._outbox)
        self._discovery = Discovery(
            self, settings, self.table, self._timers, self._outbox, duplicates=self.duplicates, rng=rng
        )
        self._paused_s = 0.0
        """Total pause of this process. Phi does not count it as silence."""
        self._probe: Probe | None = None
        self._relays: dict[int, tuple[Address, int, NodeId]] = {}
        """Own sequence -> (asker, the asker's sequence, target)."""
        self._pinged_all: dict[int, tuple[NodeId, float]] = {}
        """Pings of the last `ping_all`: sequence -> (member, monotonic seconds of the ping)."""
        self._exit_refuted_s = self._lag_counted_s = -inf
        self._outdated: tuple[int, list[Record]] = (-1, [])
        self._sync_cache: tuple[tuple[int, bool], bytes] = ((-1, False), b"")
        self._handlers, self._on_message = self._table_of_events(), self._table_of_messages()
        self._announce()

    def _table_of_events(self) -> dict[type, Callable[[Any, Instant], None]]:
        return {
            DatagramReceived: self._on_datagram,
            StreamReceived: self._on_stream,
            StreamReplied: lambda event, now: self._on_stream_ended(event.stream_id, event.packet, now),
            StreamFailed: lambda event, now: self._on_stream_ended(event.stream_id, None, now),
            SeedsResolved: self._discovery.on_seeds_resolved,
            LoopLagged: self._on_lag,
            PeerConnected: self._on_peer_connected,
            PeerDisconnected: self._exits.on_disconnected,
            ForeignRefused: self._neighbors.on_refused,
            PeerRefused: self._exits.on_refused,
        }

    def _table_of_messages(self) -> dict[type, Callable[[Any, Packet, Address, Instant], None]]:
        return {
            Ping: self._on_ping,
            Ack: self._on_ack,
            PingRequest: self._on_ping_request,
            Nack: self._on_nack,
            Alive: lambda message, packet, source, now: self._on_alive(message, now, packet, source),
            Suspect: lambda message, packet, source, now: self._on_suspect(message, now, packet, source),
            Exit: lambda message, packet, _source, now: self._on_exit(message, packet, now),
            Dead: lambda message, packet, source, now: self._on_dead(message, now, packet, source),
            Left: lambda message, _packet, _source, now: self._on_left(message, now),
            Sync: lambda _message, _packet, _source, _now: None,  # Arrives only over streams.
        }

    # --- interface ----------------------------------------------------------------------------------

    def start(self, now: Instant) -> list[Effect]:
        """Start to probe, and to look for other members."""
        self._outbox.is_started = True
        self._timers.at(now.monotonic_s + self.pace.probe_interval_s * self._rng.random(), self._probe_next)
        self._discovery.start(now)
        return self._outbox.flush()

    def handle(self, event: Any, now: Instant) -> list[Effect]:
        """Handle one event of `zephyr.protocol.events` that concerns gossip."""
        if now.monotonic_s - self._timers.next_s > PAUSE_S:  # A pause must count before the packets that waited do.
            self._on_pause(now.monotonic_s - self._timers.next_s, now)
        self._handlers[type(event)](event, now)
        return self._outbox.flush()

    def deadline(self) -> float:
        """Return the time of the next timer in monotonic seconds."""
        return self._timers.next_s

    def poll(self, now: Instant) -> list[Effect]:
        """Fire the timers that are due. The caller must first pass on the packets that are waiting."""
        if now.monotonic_s - self._timers.next_s > PAUSE_S:
            self._on_pause(now.monotonic_s - self._timers.next_s, now)
        self._timers.fire(now)
        return self._outbox.flush()

    def update(self, member: Member, now: Instant) -> list[Effect]:
        """Announce a new state, weight, zone, address or epoch of this node."""
        if member != self.member:
            self._renew(member, self.incarnation + 1 if member.epoch == self.member.epoch else 0, now)
        return self._outbox.flush()

    def set_identity(self, identity: Identity, now: Instant) -> list[Effect]:
        """Use this identity from now on. The transports read it here."""
        if identity == self.identity:
            return []
        is_upgraded, self.identity = identity.version > self.identity.version, identity
        self._outbox.plain_overhead_bytes = plain_overhead_bytes(self._settings.cluster, self.member.id, identity)
        if is_upgraded and not self.is_leaving:  # The new format may carry more of this member.
            self._outbox.spread(self.member.id, self.alive_message, now, at_once=True)
        return self._outbox.flush()

    def packet_identity(self) -> Identity:
        """Return the identity for the envelope. Its version is 1 while an admitted member reads nothing newer."""
        if not self.identity.admits_version_1:
            return self.identity
        if self._outdated[0] != self.change_count:
            records = self.table.members.values()
            self._outdated = self.change_count, [record for record in records if record.member.version_max == 1]
        for record in self._outdated[1]:
            # A dead one that was heard last needs an accusation that it can read, so that it can refute.
            if record.live_index >= 0 or record.since_s < record.heard_s == self.heard_s:
                return replace(self.identity, version=1)
        return self.identity

    def introduce(self, members: Iterable[Member], now: Instant) -> list[Effect]:
        """Contact those of `members` that gossip does not know yet.

        The members come from another source, such as etcd. They replace those of the last call.
        """
        self._discovery.introduce(members, now)
        return self._outbox.flush()

    def ping_all(self, now: Instant, *, silent: Iterable[NodeId] = ()) -> list[Effect]:
        """Ping up to `PING_ALL_MAX` members at once, to learn which of them answer and which ring they have.

        Members with blocked UDP are pinged by TCP too. `silent` names dead members, which get one more ping by UDP and
        TCP.
        """
        for expired in list(self._pinged_all)[:-OPEN_PINGS_MAX]:
            del self._pinged_all[expired]
        for node_id in silent:
            if (dead := self.table.members.get(node_id)) is not None:
                ping = self._ping_messages(dead, self._outbox.next_sequence())
                self._outbox.send(dead.member.gossip, ping, with_broadcasts=False)
                if len(self._outbox.streams) < PING_ALL_STREAMS_MAX:
                    self._outbox.open_stream(dead.member.gossip, ping, self.pace.probe_interval_s, self._on_heartbeat)
        for record in self.table.some(PING_ALL_MAX):
            sequence = self._outbox.next_sequence()
            ping = self._ping_messages(record, sequence)
            self._pinged_all[sequence] = (record.member.id, now.monotonic_s)
            self._outbox.send(record.member.gossip, ping)
            if record.is_udp_blocked and len(self._outbox.streams) < PING_ALL_STREAMS_MAX:
                done = partial(self._on_ping_all_stream, sequence)
                self._outbox.open_stream(record.member.gossip, ping, self.pace.probe_interval_s, done)
        return self._outbox.flush()

    def _on_ping_all_stream(self, sequence: int, packet: Packet | None, now: Instant) -> None:
        self._on_heartbeat(packet, now)
        if packet is not None:
            for message in packet.messages:
                if type(message) is Ack and message.sequence == sequence:
                    self._on_ping_all_answered(message, packet)

    def _on_ping_all_answered(self, message: Ack, packet: Packet) -> None:
        node_id, sent_s = self._pinged_all.pop(message.sequence, ("", -inf))
        if node_id == packet.sender and node_id in self.table.members:
            self._record_ring(self.table.members[node_id], message, packet.epoch, sent_s)

    def request_heartbeat(self, now: Instant) -> list[Effect]:
        """Ping all members, and a few of them by TCP too, to find out whether any member answers at all.

        `heard_s` shows the result.
        """
        for record in self.table.some(HELPERS):
            ping = encode_message(Ping(self._outbox.next_sequence(), record.member.id))
            self._outbox.open_stream(record.member.gossip, [ping], self.pace.probe_interval_s, self._on_heartbeat)
        return self.ping_all(now)

    def _on_heartbeat(self, packet: Packet | None, now: Instant) -> None:
        record = self.table.members.get(packet.sender) if packet is not None else None
        if packet is not None and record is not None:
            self.heard_s = now.monotonic_s
            if record.member.epoch == packet.epoch:
                record.heard_s = now.monotonic_s

    def leave(self, now: Instant) -> list[Effect]:
        """Say goodbye. Each member that receives the goodbye accepts it at once, and it is final."""
        if not self.is_leaving:
            self.is_leaving = True
            message = encode_message(Left(self.member.id, self.member.epoch, self.incarnation))
            self._outbox.spread(self.member.id, message, now, at_once=True)
            for record in self.table.some(GOSSIP_FANOUT):
                self._outbox.send(record.member.gossip, [message])
        return self._outbox.flush()

    def assume(self, members: Iterable[Member], now: Instant) -> None:
        """Add these members as alive, for simulations that start with a settled cluster."""
        self.change_count += 1
        for member in members:
            if member.id != self.member.id:
                self.table.add(Record(member, 0, now.monotonic_s))

    def status(self, node_id: NodeId) -> MemberStatus | None:
        """Return what gossip knows about another member, or None."""
        record = self.table.members.get(node_id)
        return None if record is None else record.status()

    def statuses(self) -> dict[NodeId, MemberStatus]:
        """Return the status of all other members, dead and departed ones included."""
        return {node_id: record.status() for node_id, record in self.table.members.items()}

    def is_live(self, node_id: NodeId) -> bool:
        """Return whether another member is alive or suspected."""
        record = self.table.members.get(node_id)
        return record is not None and record.live_index >= 0

    @property
    def joined_ids(self) -> dict[ClusterId, float]:
        """The other clusters that `--join` connected with this one, each with the time of the last contact."""
        return self._neighbors.joined

    @property
    def ring_report_count(self) -> int:
        """See `payload_count`."""
        return self.payload_count

    def phi(self, node_id: NodeId, now: Instant) -> float:
        """Return how surprising the silence of a member is.

        The value orders members and is shown to people. It never leads to a verdict.
        """
        record = self.table.members.get(node_id)
        return 0.0 if record is None else record.phi(now.monotonic_s - self._paused_s)

    @property
    def size(self) -> int:
        """Number of members that are alive or suspected, this node included."""
        return self.table.size

    @property
    def overflows(self) -> Counter[str]:
        """Number of items that each limit of this machine turned away, by the name of the limit; a copy."""
        news, streams = self._outbox.broadcasts.dropped_count, self._outbox.refused_stream_count
        return self._overflows + Counter(news=news, streams=streams)

    @property
    def is_id_contested(self) -> bool:
        """Whether this node is asking another life of its id for an answer, because that life may run elsewhere."""
        return self.duplicates.asked is not None

    @property
    def probe_interval_s(self) -> float:
        """Probe interval, stretched by the local health."""
        return self.pace.probe_interval_s * (1 + self.health)

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two events, for tests and the simulator."""
        self.table.check_invariants()
        assert self.member.id not in self.table.members
        assert 0 <= self.health <= HEALTH_MAX
        assert len(self._relays) <= RELAYS_MAX
        assert all(self.table.members[node_id].state == "suspect" for node_id in self.certificates.open)

    # --- pauses and local health --------------------------------------------------------------------

    def _on_pause(self, gap_s: float, now: Instant) -> None:
        """Move all timers by a pause of this process, so that no member is judged by that time.

        The local health also gets worse by one. During a pause of `DUPLICATE_TIMEOUT_S` or more, another process may
        have taken its id. This node therefore continues as a later life than that process.
        """
        self._paused_s += gap_s
        self._timers.shift(gap_s)
        for record in self.table.live:
            if record.suspicion is not None:
                record.suspicion.shift(gap_s)
        self._change_health(1)
        if gap_s >= DUPLICATE_TIMEOUT_S:
            self._renew(replace(self.member, epoch=max(now.unix_ms, self.member.epoch + 1)), 0, now)

    def _change_health(self, delta: int) -> None:
        self.health = min(HEALTH_MAX, max(0, self.health + delta))

    def _on_lag(self, event: LoopLagged, now: Instant) -> None:
        self.lag_s = event.lag_s
        if event.lag_s >= LAG_UNHEALTHY_S and now.monotonic_s >= self._lag_counted_s + self.pace.probe_interval_s:
            self._lag_counted_s = now.monotonic_s
            self._change_health(1)

    # --- this node itself ---------------------------------------------------------------------------

    def _announce(self) -> None:
        self.alive_message = encode_message(Alive(self.member, self.incarnation))

    def _renew(self, member: Member, incarnation: int, now: Instant) -> None:
        """Announce new data of this node, with an epoch or incarnation that overrides earlier statements."""
        self.member = member
        self.incarnation = incarnation
        self.change_count += 1
        self._announce()
        if not self.is_leaving:
            self._outbox.spread(member.id, self.alive_message, now, at_once=True)

    def outlive(self, epoch: int, now: Instant) -> None:
        """Continue as a later life than that of `epoch`."""
        self._renew(replace(self.member, epoch=epoch + 1), 0, now)

    # --- probing ------------------------------------------------------------------------------------

    def _probe_next(self, now: Instant) -> None:
        """End the last probe and start the next one."""
        if self._probe is not None:
            self._judge(self._probe, now)
            self._probe = None
        self.table.expect_by_size()
        interval_s = self.probe_interval_s
        self._timers.at(now.monotonic_s + interval_s, self._probe_next)
        target = None if self.is_leaving else self.table.next_target(now.monotonic_s - self._paused_s)
        if target is None:
            return
        self._probe = probe = Probe(target, self.ping(target), now.monotonic_s)
        high_s = self.pace.probe_timeout_s
        timeout_s = (
            target.phi_estimate.timeout_s(high_s * PROBE_TIMEOUT_LOW_SHARE, high_s) if target.phi_estimate else high_s
        )
        self._timers.at(now.monotonic_s + timeout_s * (1 + self.health), self._probe_indirectly, probe)

    def ping(self, target: Record) -> int:
        """Ping a member, and return the sequence of the ping."""
        sequence = self._outbox.next_sequence()
        self._outbox.send(target.member.gossip, self._ping_messages(target, sequence))
        return sequence

    def _ping_messages(self, target: Record, sequence: int) -> list[bytes]:
        """Return the messages of a ping: the question, and the accusation against the member, if there is one."""
        return [encode_message(Ping(sequence, target.member.id)), *self._accusations(target)]

    def _accusations(self, record: Record) -> list[bytes]:
        """Return the accusation that pings and acks to a member carry, so that it can refute (the buddy system)."""
        return [] if record.state == "alive" else [record.accusation(self.member.id)]

    def _probe_indirectly(self, probe: Probe, now: Instant) -> None:
        """Ask helpers to ping the member, and ping it by TCP, because it did not answer the direct ping in time."""
        if probe.answered or probe is not self._probe or probe.target.live_index < 0:
            return
        probe.direct_timeout_s = now.monotonic_s - probe.sent_s
        probe.is_tcp_tried = len(self._outbox.streams) < STREAMS_MAX
        target = probe.target.member
        candidates = [record for record in self.table.some(2 * HELPERS, target.id) if record.state == "alive"]
        running_s = now.monotonic_s - self._paused_s
        candidates.sort(key=lambda record: record.phi(running_s))
        request = encode_message(PingRequest(probe.sequence, target))
        for record in candidates[:HELPERS]:
            probe.helpers[record.member.id] = None
            self._outbox.send(record.member.gossip, [request])
        left_s = probe.sent_s + self.probe_interval_s - now.monotonic_s
        ping = self._ping_messages(probe.target, probe.sequence)
        self._outbox.open_stream(target.gossip, ping, left_s, lambda packet, at: self._on_tcp_ack(probe, packet, at))

    def _on_tcp_ack(self, probe: Probe, packet: Packet | None, now: Instant) -> None:
        if packet is None or packet.sender != probe.target.member.id or probe.answered:
            return
        acks = [item for item in packet.messages if type(item) is Ack and item.sequence == probe.sequence]
        if acks:
            probe.answered = True
            self._on_heartbeat(packet, now)
            self._record_ring(probe.target, acks[0], packet.epoch, probe.sent_s)
            if not probe.target.is_udp_blocked:
                self._set_udp_blocked(probe.target, blocked=True)
                self._outbox.note(now, "udp-blocked", packet.sender, "answers by TCP, not by UDP")

    def _judge(self, probe: Probe, now: Instant) -> None:
        """Evaluate a probe at the end of its interval, and suspect a member that did not answer."""
        target = probe.target
        if probe.answered:
            self._change_health(-1)
            return
        if target.live_index < 0 or self.table.members.get(target.member.id) is not target:
            return
        if target.member.epoch != probe.epoch:
            return
        self._change_health(len(probe.helpers) - len(probe.nackers) if probe.helpers else 1)
        self.accuse(target, now)
        sent_unix_ms = now.unix_ms - round((now.monotonic_s - probe.sent_s) * 1000)
        helpers, nackers = tuple(probe.helpers), tuple(probe.nackers)
        failed = FailedProbe(sent_unix_ms, probe.direct_timeout_s, helpers, nackers, probe.is_tcp_tried)
        self.certificates.probe_failed(target.member.id, failed)

    def _on_ping(self, message: Ping, packet: Packet, source: Address, now: Instant) -> None:
        """Answer a ping, and add the accusation against the sender, if there is one."""
        if message.target != self.member.id or not source:
            return
        record = self.table.members.get(packet.sender)
        if record is None or record.member.epoch != packet.epoch:  # An unknown sender: a longer answer might not fit.
            answer = [encode_message(Ack(message.sequence, b"", 0))]
            if record is not None and record.member.epoch > packet.epoch:
                answer.append(record.alive())
                self.duplicates.report(source, now)
            self._outbox.answer(packet, source, answer)
            return
        answer = [self._ack(message.sequence)]
        answer += self._accusations(record)
        self._outbox.send(source, answer, with_broadcasts=source == record.member.gossip)

    def _ack(self, sequence: int) -> bytes:
        payload = self.ack_payload or (self.ring_version and self.ring_version + bytes([self.is_copying]))
        return encode_message(Ack(sequence, payload, int(self.lag_s * 1000)))

    def _on_ack(self, message: Ack, packet: Packet, _source: Address, now: Instant) -> None:
        probe = self._probe
        if probe is not None and probe.sequence == message.sequence:
            self._on_probe_answered(probe, message, packet, now)
        elif message.sequence in self._relays:
            self._relay_ack(message, packet)
        elif message.sequence in self._pinged_all:
            self._on_ping_all_answered(message, packet)
        else:
            self._exits.on_ack(message.sequence, packet.sender, now)

    def _on_probe_answered(self, probe: Probe, message: Ack, packet: Packet, now: Instant) -> None:
        target = probe.target
        is_direct = packet.sender == target.member.id
        if probe.answered or not (is_direct or packet.sender in probe.helpers):
            return
        probe.answered = True
        if is_direct or message.payload:
            # A helper passes on the target's own words. Two members may hear each other only in this way.
            self._record_ring(target, message, packet.epoch if is_direct else probe.epoch, probe.sent_s)
        if is_direct:
            if target.is_udp_blocked:
                self._set_udp_blocked(target, blocked=False)
            self.table.phi_of(target).answered(max(0.0, now.monotonic_s - probe.sent_s - message.lag_ms / 1000))

    def _record_ring(self, record: Record, message: Ack, epoch: int, sent_s: float) -> None:
        """Record the ring that a member reported when it answered a ping. `epoch` is that of the answering life."""
        if epoch == record.member.epoch and sent_s > record.payload_s:
            record.payload, record.payload_s = message.payload, sent_s
            self.payload_count += 1

    def _set_udp_blocked(self, record: Record, *, blocked: bool) -> None:
        record.is_udp_blocked = blocked
        self.change_count += 1

    def _on_nack(self, message: Nack, packet: Packet, _source: Address, _now: Instant) -> None:
        probe = self._probe
        if probe is not None and probe.sequence == message.sequence and packet.sender in probe.helpers:
            probe.nackers[packet.sender] = None

    # --- probing for others -------------------------------------------------------------------------

    def _on_ping_request(self, message: PingRequest, packet: Packet, source: Address, now: Instant) -> None:
        record = self.table.members.get(packet.sender)
        if record is None or record.member.epoch != packet.epoch or not source or self.is_leaving:
            return
        if len(self._relays) >= RELAYS_MAX:
            self._overflows["ping-requests"] += 1
            return
        sequence = self._outbox.next_sequence()
        self._relays[sequence] = (source, message.sequence, message.target.id)
        target = self.table.members.get(message.target.id)
        if target is not None and target.member.gossip == message.target.gossip:
            self._outbox.send(target.member.gossip, self._ping_messages(target, sequence))
        else:  # This node does not know the address, so it sends only the ping that the asker wants.
            ping = encode_message(Ping(sequence, message.target.id))
            self._outbox.send(message.target.gossip, [ping], with_broadcasts=False)
        pace = self.pace
        nack_s = NACK_SHARE * min(pace.probe_timeout_s, pace.probe_interval_s - pace.probe_timeout_s)
        self._timers.at(now.monotonic_s + nack_s, self._relay_late, sequence)
        self._timers.at(now.monotonic_s + (1 + HEALTH_MAX) * pace.probe_interval_s, self._relay_over, sequence)

    def _relay_late(self, sequence: int, _now: Instant) -> None:
        relay = self._relays.get(sequence)
        if relay is not None:
            self._outbox.send(relay[0], [encode_message(Nack(relay[1]))])

    def _relay_over(self, sequence: int, _now: Instant) -> None:
        self._relays.pop(sequence, None)

    def _relay_ack(self, message: Ack, packet: Packet) -> None:
        source, sequence, target = self._relays[message.sequence]
        if packet.sender == target:
            del self._relays[message.sequence]
            self._outbox.send(source, [encode_message(message._replace(sequence=sequence))])

    # --- statements about members -------------------------------------------------------------------

    def _on_datagram(self, event: DatagramReceived, now: Instant) -> None:
        packet, source = event.packet, event.source
        if self._is_from_outdated(packet):
            return
        self._on_packet_from(packet, now)
        self._outbox.stranger_room_bytes = packet.size_bytes
        for message in packet.messages:
            self._on_message[type(message)](message, packet, source, now)

    def _is_from_outdated(self, packet: Packet) -> bool:
        """Return whether the sender cannot read this cluster's packets. It would accuse every member."""
        if packet.cluster_ids:
            return False
        record = self.table.members.get(packet.sender)
        described = [record.member] if record is not None else []
        for message in packet.messages:
            if type(message) is Alive:
                described.append(message.member)
            elif type(message) is Sync and message.entries:
                described.append(message.entries[0].member)
        life = packet.sender, packet.epoch
        return any((item.id, item.epoch) == life and item.version_max < self.identity.version_min for item in described)

    def _on_packet_from(self, packet: Packet, now: Instant) -> None:
        """Count a packet as a heartbeat of its sender, whatever the packet says."""
        record = self.table.members.get(packet.sender)
        if record is not None and record.member.epoch == packet.epoch:
            record.heard_s = self.heard_s = now.monotonic_s
            self.table.phi_of(record).heard(now.monotonic_s - self._paused_s)
            if record.exit_sequence:
                record.clear_exit()
        elif record is not None and packet.epoch > record.member.epoch:
            self._sync_with_later_life(record, now)

    def _sync_with_later_life(self, record: Record, now: Instant) -> None:
        """Make a push-pull with a later life of a known member.

        This node learns its data, and the new life learns of the other members. It may have started without knowing
        any.
        """
        if now.monotonic_s >= record.later_life_asked_s + INTRODUCE_RETRY_S and not self.is_leaving:
            record.later_life_asked_s = now.monotonic_s
            self._outbox.sync_with(record.member.gossip)

    def _on_peer_connected(self, event: PeerConnected, _now: Instant) -> None:
        """Drop exit evidence against a member that has connected, because its process lives.

        An unknown member gets a push-pull, because it may have started without knowing any other.
        """
        record = self.table.members.get(event.member.id)
        if record is not None and event.member.epoch >= record.member.epoch:
            record.clear_exit()
            record.greeting = event.member
            self.change_count += record.learn_extensions(event.member)
        if self._discovery.is_stranger(event.member) and not self.is_leaving:
            self._outbox.sync_with(event.member.gossip)

    def _on_alive(self, message: Alive, now: Instant, packet: Packet | None = None, source: Address = "") -> None:
        """Handle the statement that a member is alive.

        `packet` and `source` are the packet with the statement and its address. An entry of a push-pull comes without
        them, because a push-pull gets an answer anyway.
        """
        member = message.member
        if member.version_max < self.identity.version_min:
            return
        if member.id == self.member.id:
            self._on_alive_about_self(message, now)
            return
        record = self.table.members.get(member.id)
        if record is None:
            if self.table.is_full:
                self._overflows["members"] += 1
                return
            is_first = not self.table.live
            self._add(member, message.incarnation, now)
            self._outbox.spread(member.id, self.table.members[member.id].alive(), now)
            if is_first and packet is not None:  # A member found this node, which knows no others.
                self._outbox.sync_with(member.gossip)
            return
        if record.learn_extensions(member):
            self.change_count += 1
            news = record.alive() if record.state == "alive" else record.accusation(self.member.id)
            self._outbox.spread(member.id, news, now)
        order = (member.epoch, message.incarnation)
        known = (record.member.epoch, record.incarnation)
        if order <= known or (record.state == "left" and member.epoch == record.member.epoch):
            if packet is not None and packet.sender == member.id:
                self._answer_stale(record, member.epoch, packet, source, now)
            return
        if member.epoch > record.member.epoch and member.gossip != record.member.gossip and record.live_index >= 0:
            self.duplicates.ask_known_life(record, member.gossip, partial(self._accept_alive, record, message), now)
            return
        self._accept_alive(record, message, now)

    def _accept_alive(self, record: Record, message: Alive, now: Instant) -> None:
        """Accept a member's statement about itself that is newer than the known one."""
        member = message.member
        is_new_life = member.epoch > record.member.epoch
        before, known = record.state, record.member
        record.member, record.incarnation, record.alive_message = member, message.incarnation, None
        record.learn_extensions(known)
        record.learn_extensions(record.greeting)
        if is_new_life:
            record.phi_estimate, record.life_since_s = None, now.monotonic_s
        record.clear_exit()
        self._set_state(record, "alive", now)
        self._outbox.spread(member.id, record.alive(), now)
        if before in ("dead", "left") or is_new_life:
            self._outbox.note(
                now, "member-alive", member.id, "restarted" if is_new_life else f"was called {before}, and refuted"
            )
        elif before == "suspect":
            self._outbox.note(now, "member-refuted", member.id, f"incarnation {message.incarnation}")

    def _answer_stale(self, record: Record, epoch: int, packet: Packet, source: Address, now: Instant) -> None:
        """Answer a member whose statement about itself is out of date.

        The answer contains the later life of its id, or the accusation against this life. Without it, a process would
        stay dead after it missed an accusation, or restarted with its clock set back.
        """
        if epoch < record.member.epoch and record.state != "left":
            self.duplicates.report(source or record.member.gossip, now)
            self._outbox.answer(packet, source, [record.alive()])
        elif record.state != "alive":
            self._outbox.answer(packet, source, [record.accusation(self.member.id)], with_broadcasts=True)

    def _on_alive_about_self(self, message: Alive, now: Instant) -> None:
        """Handle a statement about this node's id.

        The statement is an echo, a memory of an earlier life, or about another process with the same id.
        """
        other, mine = message.member, self.member
        if other.gossip != mine.gossip:
            self.duplicates.on_other_life(other, now)
        elif other.epoch > mine.epoch:  # No other process can answer at this socket.
            self.outlive(other.epoch, now)
        elif other.epoch == mine.epoch and message.incarnation > self.incarnation:
            self._renew(mine, message.incarnation + 1, now)  # An earlier life had the same epoch.

    def _on_suspect(self, message: Suspect, now: Instant, packet: Packet | None = None, source: Address = "") -> None:
        if message.id == self.member.id:
            if not self._repeat_refutation(message, packet, source):
                self._refute(message.epoch, message.incarnation, f"suspected by {message.accuser}", now, packet)
            return
        record = self.table.members.get(message.id)
        if record is None or message.epoch != record.member.epoch:
            return
        if message.incarnation < record.incarnation or record.state == "left":
            self._correct_sender(record, packet, source)
        elif record.state == "suspect" and message.incarnation == record.incarnation:
            self._confirm(record, message, now)
        elif record.live_index >= 0:
            self._suspect(record, message, now)

    def accuse(self, record: Record, now: Instant) -> None:
        """Suspect a member in the name of this node."""
        self._on_suspect(Suspect(record.member.id, record.member.epoch, record.incarnation, self.member.id), now)

    def _suspect(self, record: Record, message: Suspect, now: Instant) -> None:
        """Start a suspicion, or restart it for a higher incarnation.

        A higher incarnation shows that the member refuted the earlier suspicion.
        """
        if record.state == "alive":
            self._outbox.note(now, "member-suspected", message.id, f"by {message.accuser}")
        record.incarnation = message.incarnation
        pace = self.pace
        min_s = suspicion_min_s(pace.suspicion_multiplier, self.table.size, pace.probe_interval_s)
        expected = self._confirmations_expected()
        record.suspicion = suspicion = Suspicion(message.accuser, now.monotonic_s, min_s, expected)
        self._set_state(record, "suspect", now)
        timeout_s = suspicion.deadline_s - suspicion.started_s
        self.certificates.suspected(
            message.id, message.accuser, min_s=min_s, timeout_s=timeout_s, expected=expected, pause_s=self._paused_s,
            now=now,
        )  # fmt: skip
        for share in SHOW_SUSPICION_SHARES:
            self._timers.at(now.monotonic_s + share * min_s, self._show_suspicion, (record, suspicion))
        self._timers.at(record.suspicion.deadline_s, self.suspicion_due, record)
        self._outbox.spread(message.id, encode_message(message), now, at_once=message.accuser == self.member.id)

    def _confirmations_expected(self) -> int:
        return confirmations_expected(self.pace.suspicion_multiplier, self.table.size)

    def _show_suspicion(self, argument: tuple[Record, Suspicion], _now: Instant) -> None:
        """Show the accusation to the suspect and a few other members.

        A member that knows of a refutation answers with it.
        """
        record, suspicion = argument
        if record.suspicion is not suspicion or self.is_leaving:
            return
        self.ping(record)
        accusation = record.accusation(self.member.id)
        for other in self.table.some(HELPERS, record.member.id):
            self._outbox.send(other.member.gossip, [accusation])

    def _confirm(self, record: Record, message: Suspect, now: Instant) -> None:
        suspicion = record.suspicion
        assert suspicion is not None
        if suspicion.confirm(message.accuser):
            self._timers.at(suspicion.deadline_s, self.suspicion_due, record)
            self.certificates.shortened(message.id, message.accuser, suspicion.deadline_s - suspicion.started_s, now)
            self._outbox.spread(message.id, encode_message(message), now)

    def suspicion_due(self, record: Record, now: Instant) -> None:
        """Call a suspect dead, unless it refuted or got more time."""
        suspicion = record.suspicion
        if suspicion is None or self.is_leaving:
            return
        if suspicion.deadline_s > now.monotonic_s:
            self._timers.at(suspicion.deadline_s, self.suspicion_due, record)
            return
        self._on_dead(Dead(record.member.id, record.member.epoch, record.incarnation, self.member.id), now)

    def _correct_sender(self, record: Record, packet: Packet | None, source: Address) -> None:
        """Report to the sender of an accusation that the member has refuted it, or has left in good order."""
        if packet is None or not source:
            return
        if record.state == "alive":
            self._outbox.answer(packet, source, [record.alive()])
        elif record.state == "left":
            self._outbox.answer(packet, source, [record.accusation(self.member.id)])

    def _on_dead(self, message: Dead, now: Instant, packet: Packet | None = None, source: Address = "") -> None:
        if message.id == self.member.id:
            if not self._repeat_refutation(message, packet, source):
                self._refute(message.epoch, message.incarnation, f"called dead by {message.accuser}", now, packet)
            return
        record = self.table.members.get(message.id)
        if record is None or record.live_index < 0 or message.epoch != record.member.epoch:
            return
        if message.incarnation < record.incarnation:
            self._correct_sender(record, packet, source)
            return
        record.incarnation = message.incarnation
        self._certify(record, message.accuser, now)
        accusers = ", ".join(record.suspicion.accusers) if record.suspicion else ""
        self._set_state(record, "dead", now)
        self._outbox.spread(message.id, encode_message(message), now, at_once=message.accuser == self.member.id)
        self._schedule_forget(record, now)
        if record.heard_s > -inf:
            self.detections += 1
            self.detections_s += now.monotonic_s - record.heard_s
        how = "exit seen" if record.exit_observers else "silent"
        suspected = f", suspected by {accusers}" if accusers else ""
        self._outbox.note(now, "member-dead", message.id, f"declared by {message.accuser}; {how}{suspected}")

    def _certify(self, record: Record, accuser: NodeId, now: Instant) -> None:
        """Keep the evidence for this node's own verdict, or the name of the other node that declared the death."""
        suspicion = record.suspicion
        if accuser != self.member.id or suspicion is None or suspicion.deadline_s > now.monotonic_s:
            other = self.table.members.get(accuser)
            self.certificates.heard(record.member, accuser, other.member.http if other else "", now)
            return
        exit_s = None if suspicion.exit_deadline_s is None else suspicion.exit_deadline_s - suspicion.started_s
        self.certificates.certify(
            record.member,
            record.incarnation,
            self.member,
            timeout_s=suspicion.deadline_s - suspicion.started_s,
            pause_s=self._paused_s,
            accusers=tuple(suspicion.accusers),
            evidence=ExitEvidence(record.is_refused, record.is_silent, record.exit_observers, exit_s),
            verdict=Verdict(
                self.phi(record.member.id, now), record.rtt_s * 1000 or None, self.health, self.lag_s, self.size
            ),
            now=now,
        )

    def _on_left(self, message: Left, now: Instant) -> None:
        if message.id == self.member.id:
            if message.epoch >= self.member.epoch and not self.is_leaving:  # An earlier process with this id said it.
                self.outlive(message.epoch, now)
            return
        record = self.table.members.get(message.id)
        if record is None or message.epoch < record.member.epoch:
            return
        # A later life came and left before this node heard of it.
        if message.epoch > record.member.epoch and record.live_index >= 0:
            self.duplicates.ask_known_life(record, "", partial(self._end_life, record, message), now)
        elif message.epoch > record.member.epoch or record.state != "left":
            self._end_life(record, message, now)

    def _end_life(self, record: Record, message: Left, now: Instant) -> None:
        """Accept the goodbye of the known life or of a later one."""
        if message.epoch > record.member.epoch:
            record.member, record.incarnation = replace(record.member, epoch=message.epoch), message.incarnation
            record.phi_estimate, record.alive_message, record.life_since_s = None, None, now.monotonic_s
        self._set_state(record, "left", now)
        self._outbox.spread(message.id, encode_message(message), now)
        self._schedule_forget(record, now)
        self._outbox.note(now, "member-left", message.id, "said goodbye")

    def _on_exit(self, message: Exit, packet: Packet, now: Instant) -> None:
        """Handle the testimony that a member exited. The sender of the packet must be alive or suspected."""
        teller = self.table.members.get(packet.sender)
        if teller is None or teller.live_index < 0 or teller.member.epoch != packet.epoch:
            return
        if message.id != self.member.id:
            self._exits.on_testimony(message, now)
        elif now.monotonic_s >= self._exit_refuted_s + EXIT_REFUTE_REST_S:  # All witnesses report at the same time.
            self._exit_refuted_s = now.monotonic_s
            self._refute(message.epoch, self.incarnation, f"seen to exit by {message.observer}", now)

    def _repeat_refutation(self, message: Suspect | Dead, packet: Packet | None, source: Address) -> bool:
        """Answer an accusation that this node has already refuted, and return whether it was one.

        The sender gets the refutation again, because the first one may have been lost.
        """
        if message.epoch != self.member.epoch or message.incarnation >= self.incarnation:
            return False
        if packet is not None and source and not self.is_leaving:
            self._outbox.answer(packet, source, [self.alive_message])
        return True

    def _refute(
        self, epoch: int, incarnation: int, accusation: str, now: Instant, packet: Packet | None = None
    ) -> None:
        """Refute an accusation by raising the incarnation.

        An accusation against a later life that arrives with a ping to this socket is about this process. The process
        restarted with its clock set back. In an encrypted cluster, the members do not even hear such a process until
        its epoch is above that of the former life.
        """
        if self.is_leaving:
            return
        if epoch > self.member.epoch and packet is not None:
            if any(type(message) is Ping and message.target == self.member.id for message in packet.messages):
                self.outlive(epoch, now)
            return
        if epoch != self.member.epoch:
            return
        self.refutation_count += 1
        self._change_health(1)
        self._renew(self.member, incarnation + 1, now)
        self._outbox.note(now, "refuted", self.member.id, f"was {accusation}; incarnation {self.incarnation}")

    # --- members join, change and are forgotten -----------------------------------------------------

    def _add(self, member: Member, incarnation: int, now: Instant) -> None:
        record = Record(member, incarnation, now.monotonic_s)
        self.table.add(record)
        self.change_count += 1
        self._outbox.note(now, "member-alive", member.id, f"at {member.gossip}")

    def _set_state(self, record: Record, state: GossipState, now: Instant) -> None:
        self.change_count += 1
        if state != "suspect":
            record.suspicion = None
            self.certificates.closed(record.member.id)
        if record.state == state:
            return
        record.state = state
        record.since_s = now.monotonic_s
        self.table.move(record)

    def _schedule_forget(self, record: Record, now: Instant) -> None:
        """Set the timer that forgets a dead or departed member after `dead_memory` (a day by default).

        Each member has only one such timer, even if it comes back and dies again in that time.
        """
        if not record.forget_armed:
            record.forget_armed = True
            self._timers.at(now.monotonic_s + self._settings.dead_memory, self._forget, record)

    def _forget(self, record: Record, now: Instant) -> None:
        record.forget_armed = False
        if record.live_index >= 0:
            return
        forget_s = record.since_s + self._settings.dead_memory
        if now.monotonic_s < forget_s:
            record.forget_armed = True
            self._timers.at(forget_s, self._forget, record)
            return
        del self.table.members[record.member.id]
        self.change_count += 1

    # --- push-pull ----------------------------------------------------------------------------------

    def _sync(self, *, by_join: bool) -> bytes:
        """Return all that this node knows of the members, as an encoded `Sync`."""
        if self._sync_cache[0] != (self.change_count, by_join):
            own = SyncEntry(self.member, self.incarnation, "left" if self.is_leaving else "alive")
            entries = [SyncEntry(item.member, item.incarnation, item.state) for item in self.table.members.values()]
            is_join = not self.table.live
            message = encode_message(Sync((own, *entries), is_join, by_join))
            while len(message) > SYNC_BYTES_MAX:  # Many long names: the dead are left out first.
                entries.sort(key=lambda entry: entry.state in ("dead", "left"))
                kept = int(len(entries) * SYNC_BYTES_MAX / len(message) * SYNC_TRIM)
                self._overflows["sync-entries"] += len(entries) - kept
                del entries[kept:]
                message = encode_message(Sync((own, *entries), is_join, by_join))
            self._sync_cache = ((self.change_count, by_join), message)
        return self._sync_cache[1]

    def _on_stream(self, event: StreamReceived, now: Instant) -> None:
        packet = event.packet
        if self._is_from_outdated(packet):
            return
        self._on_heartbeat(packet, now)
        self._on_packet_from(packet, now)
        for message in packet.messages:
            if type(message) is Sync:
                self._merge(packet, now)
                self._outbox.effects.append(ReplyStream(event.stream_id, (self._sync(by_join=message.by_join),)))
                return
            if type(message) is Ping and message.target == self.member.id:
                for told in packet.messages:
                    if type(told) in (Suspect, Dead, Left):  # TCP carries accusations where UDP is blocked.
                        self._on_message[type(told)](told, packet, "", now)
                    elif type(told) is Alive and self.duplicates.accepts(told.member, packet):
                        self._on_alive(told, now)
                self._outbox.effects.append(ReplyStream(event.stream_id, (self._ack(message.sequence),)))
                return

    def _merge(self, packet: Packet | None, now: Instant) -> None:
        """Accept all that another member knows. A member that is dead there is only suspected here, and never added."""
        if packet is None:
            return
        for message in packet.messages:
            if type(message) is not Sync:
                continue
            if message.by_join and packet.cluster_ids and set(packet.cluster_ids).isdisjoint(self.identity.ids):
                self._neighbors.on_joined(packet.cluster_ids[0], now)
                self.change_count += 1
            for member, incarnation, state in message.entries:
                if not self.duplicates.accepts(member, packet):
                    continue
                if state == "left":
                    self._on_left(Left(member.id, member.epoch, incarnation), now)
                    continue
                if state != "dead" or member.id == self.member.id:
                    self._on_alive(Alive(member, incarnation), now)
                if state != "alive":
                    self._on_suspect(Suspect(member.id, member.epoch, incarnation, packet.sender), now)

    def _on_stream_ended(self, stream_id: int, packet: Packet | None, now: Instant) -> None:
        done = self._outbox.streams.pop(stream_id, None)
        if packet is not None:
            self._on_packet_from(packet, now)
        if done is not None:
            done(packet, now)
