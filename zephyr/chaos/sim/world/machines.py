"""A simulated cluster on machines with kernels, for faults whose symptoms must be those of a real network.

The plain `Simulation` loses messages and keeps connections, which is the harder case for safety. A diagnosis needs what
a node would really see:

- TCP loses nothing. A lost segment is sent again after a time-out, and later segments wait for it.
- A connection needs both directions. The kernel ends it after some seconds without an acknowledgement.
- A failed attempt to connect is reported. An exit is seen only by those whom the machine's packets reach.
- A paused process keeps its connections and accepts no new ones. Afterwards it measures its own lag.

Every fault lasts until `repair`. Those of `Simulation` work here too. A node's host is named by its id.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from msgspec.structs import replace

from zephyr.chaos.sim.world.network import Name
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.chaos.sim.world.sockets import SEGMENT_RETRY_MAX_S, SEGMENT_RETRY_S, SYN_RETRY_S
from zephyr.config import Settings
from zephyr.peer.connection import HELLO_TIMEOUT_S, UNACKNOWLEDGED_MAX_MS
from zephyr.peer.dialled import CONNECT_TIMEOUT_S
from zephyr.protocol.events import LoopLagged, OpenStream, PeerDisconnected, PeerRefused, SendPeer, StreamFailed
from zephyr.protocol.model import Member, NodeId
from zephyr.protocol.operations.message import Answer
from zephyr.runtime.loop_monitor import LAG_PERIOD_S

UNACKNOWLEDGED_MAX_S = UNACKNOWLEDGED_MAX_MS / 1000
ELECTION_S = 1.5
"""Time for which etcd has no leader: between one and two of its default election time-outs."""

_Link: TypeAlias = tuple[str, NodeId]
"""The address of a process, and the member that it connects to."""


class MachineSimulation(Simulation):
    """A simulation with TCP's delays and time-outs, and with faults that are no clean death."""

    def __init__(self, seed: int, *, settings: Settings) -> None:
        super().__init__(seed, settings=settings)
        self.tcp_blocked: dict[Name, bool] = {}
        """Hosts whose TCP segments to and from other nodes vanish. UDP and etcd still work."""
        self.host_loss: dict[Name, float] = {}
        """Share of the packets between a host and other nodes that get lost, in each direction."""
        self._hung: dict[Name, bool] = {}
        self._repairs = 0
        self._stalled_until_s: dict[tuple[Name, Name], float] = {}
        """(From, to) -> when the lost segment passes, for which later ones wait."""
        self._broken_since_s: dict[_Link, float] = {}
        self._reported: dict[_Link, str] = {}
        """Why a link is down, as last told to its node."""
        self._stopped_s: dict[Name, float] = {}

    # --- faults ---------------------------------------------------------------------------------------

    def deafen(self, host: Name) -> None:
        """Let a host send to the other nodes, but receive nothing from them."""
        self.cuts.update({(other, host): True for other in self.hosts if other != host})

    def hang(self, host: Name) -> None:
        """Freeze a whole machine. Unlike after `stop`, its kernel is silent too."""
        self._hung[host] = True
        self.stop(host)

    def stutter(self, host: Name, pause_s: float, period_s: float) -> None:
        """Pause a node once in each period."""
        self._repeat(period_s, partial(self.pause, host, pause_s), self._repairs)

    def crash_loop(self, host: Name, up_s: float, down_s: float) -> None:
        """Crash a node now, and again whenever it has run for `up_s`."""

        def crash() -> None:
            self.crash(host)
            self.at(self.now_s + down_s, self._start_if_down, host)

        self._repeat(up_s + down_s, crash, self._repairs)

    def elect_etcd_leader(self, lasts_s: float = ELECTION_S) -> None:
        """Leave etcd without a leader for a moment. Its watches end, and all leases get their full time again."""
        self.switch_etcd(is_up=False)
        self.at(self.now_s + lasts_s, partial(self.switch_etcd, is_up=True))

    def heal(self) -> None:
        """End all faults of the network."""
        super().heal()
        self.tcp_blocked.clear()
        self.host_loss.clear()

    def repair(self) -> None:
        """End all faults: of the network, of clocks, of etcd and of processes. Crashed nodes start again."""
        self._repairs += 1
        self.heal()
        self.clock_offsets_ms.clear()
        if not self.etcd_up:
            self.switch_etcd(is_up=True)
        for host in self.hosts:
            self._start_if_down(host)
            if math.isinf(self.nodes[host].resumes_s):
                self.resume(host)

    def _repeat(self, period_s: float, fault: Callable[[], None], repairs: int) -> None:
        if repairs == self._repairs:
            fault()
            self.at(self.now_s + period_s, self._repeat, period_s, fault, repairs)

    def _start_if_down(self, host: Name) -> None:
        if host not in self.nodes:
            self._hung.pop(host, None)
            self.start(host)

    # --- processes ------------------------------------------------------------------------------------

    def pause(self, node_id: NodeId, duration_s: float) -> None:
        """Pause a node as SIGSTOP does, and resume it after that time."""
        super().pause(node_id, duration_s)
        self._report_lag(self.nodes[node_id], duration_s)

    def stop(self, node_id: NodeId) -> None:
        """Pause a node as SIGSTOP does, until `resume`."""
        super().stop(node_id)
        self._stopped_s[node_id] = self.now_s

    def resume(self, node_id: NodeId) -> None:
        """Resume a node after `stop` or `hang`."""
        self._hung.pop(node_id, None)
        super().resume(node_id)
        self._report_lag(self.nodes[node_id], self.now_s - self._stopped_s.pop(node_id))

    def _report_lag(self, simulated: SimulatedNode, lag_s: float) -> None:
        self.at(simulated.resumes_s, self._handle, simulated, LoopLagged(lag_s))
        self.at(simulated.resumes_s + LAG_PERIOD_S, self._handle, simulated, LoopLagged(0.0))

    def _sees_exit(self, observer: Name, host: Name) -> bool:
        return self.is_open(observer, host)

    # --- packets --------------------------------------------------------------------------------------

    def is_open(self, one: Name, other: Name) -> bool:
        """Return whether TCP works between two hosts, except for random loss."""
        return super().is_open(one, other) and not self._drops_tcp(one, other)

    def loss_between(self, one: Name, other: Name) -> float:
        """Return the share of packets that the two hosts' own faults lose."""
        return 1 - (1 - self.host_loss.get(one, 0.0)) * (1 - self.host_loss.get(other, 0.0))

    def _drops_tcp(self, one: Name, other: Name) -> bool:
        return any(host in self.tcp_blocked or host in self._hung for host in (one, other))

    def _send_datagram(self, sender: Name, receiver: Name, arrive: Callable[..., object], *arguments: Any) -> None:
        if receiver not in self._hung and not self._happens(self.loss_between(sender, receiver)):
            super()._send_datagram(sender, receiver, arrive, *arguments)

    def _retries_s(self, sender: Name, receiver: Name, timeout_s: float) -> float:
        return retransmission_s(partial(self._happens, self.loss_between(sender, receiver)), timeout_s)

    def _send_segment(self, sender: Name, receiver: Name, send: Callable[[], None]) -> None:
        passes_s = self._stalled_until_s.get((sender, receiver), 0.0)
        if passes_s <= self.now_s:
            passes_s = self.now_s + self._retries_s(sender, receiver, SEGMENT_RETRY_S)
            self._stalled_until_s[sender, receiver] = passes_s
        if not self._drops_tcp(sender, receiver):
            self.at(passes_s, send)

    def _send_once(self, sender: Name, receiver: Name, arrive: Callable[..., object], *arguments: Any) -> None:
        self._send_segment(sender, receiver, partial(super()._send_once, sender, receiver, arrive, *arguments))

    def _depart(self, caller: SimulatedNode, effect: SendPeer) -> None:
        if effect.node_id in caller.connected:
            self._send_segment(caller.host, effect.node_id, partial(super()._depart, caller, effect))
        else:
            super()._depart(caller, effect)

    def _answer(self, caller: SimulatedNode, effect: SendPeer, reply: Answer) -> None:
        self._send_segment(effect.node_id, caller.host, partial(super()._answer, caller, effect, reply))

    def _open_stream(self, sender: SimulatedNode, effect: OpenStream) -> None:
        receiver = effect.address.partition(":")[0]
        timeouts_s = SYN_RETRY_S, SYN_RETRY_S, SEGMENT_RETRY_S  # SYN, SYN-ACK and the request
        late_s = sum(self._retries_s(sender.host, receiver, timeout_s) for timeout_s in timeouts_s)
        if late_s >= effect.timeout_s or not self.is_open(sender.host, receiver):
            failed = StreamFailed(effect.stream_id, f"{effect.address} is silent")
            self.at(self.now_s + effect.timeout_s, self._handle, sender, failed)
        elif not self._listens(receiver):
            failed = StreamFailed(effect.stream_id, f"{effect.address} refused the connection")
            self._after_latency(self._handle, sender, failed)
        else:
            rest = replace(effect, timeout_s=effect.timeout_s - late_s)
            self.at(self.now_s + late_s, super()._open_stream, sender, rest)

    # --- links ----------------------------------------------------------------------------------------

    def _listens(self, host: Name) -> bool:
        return host in self.nodes and not self.nodes[host].stopped

    def _connect_all(self, simulated: SimulatedNode) -> None:
        wanted = {peer.id for peer in simulated.peers}
        for host in self.hosts:
            if host not in wanted:
                self._forget((simulated.address, host))
        super()._connect_all(simulated)

    def _connect(self, simulated: SimulatedNode, peer: Member) -> None:
        link, is_up = (simulated.address, peer.id), peer.id in simulated.connected
        if not self.is_open(simulated.host, peer.id):
            if is_up:
                self._fail_after(UNACKNOWLEDGED_MAX_S, simulated, peer, "Connection timed out")
            else:
                self._fail_after(CONNECT_TIMEOUT_S, simulated, peer, f"{peer.peer} is silent")
        elif not self._listens(peer.id):
            self._fail_after(0.0, simulated, peer, f"{peer.peer} refused the connection")
            if is_up and peer.id not in self.nodes:
                self._handle(simulated, PeerRefused(peer.id, peer.epoch, has_closed=True))
        elif not is_up and not self.is_running(peer.id):
            self._fail_after(HELLO_TIMEOUT_S, simulated, peer, f"no hello within {HELLO_TIMEOUT_S:g} s")
        else:
            self._forget(link)
            super()._connect(simulated, peer)

    def _fail_after(self, timeout_s: float, simulated: SimulatedNode, peer: Member, reason: str) -> None:
        link = simulated.address, peer.id
        broken_s = self.now_s - self._broken_since_s.setdefault(link, self.now_s)
        if broken_s >= timeout_s and self._reported.get(link) != reason:
            self._reported[link] = reason
            simulated.connected.pop(peer.id, None)
            self._handle(simulated, PeerDisconnected(peer.id, reason))

    def _forget(self, link: _Link) -> None:
        self._broken_since_s.pop(link, None)
        self._reported.pop(link, None)


def retransmission_s(is_lost: Callable[[], bool], timeout_s: float = SEGMENT_RETRY_S) -> float:
    """Return the time until a segment passes. The time-out doubles with each loss."""
    late_s = 0.0
    while timeout_s <= SEGMENT_RETRY_MAX_S and is_lost():
        late_s += timeout_s
        timeout_s *= 2
    return late_s
