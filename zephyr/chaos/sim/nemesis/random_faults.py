"""The simulator's nemesis: it injects random, temporary faults, and records them in the history.

Each run draws its own kinds of faults (swarm testing).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.chaos.sim.nemesis.faults import FaultyCluster
from zephyr.protocol.model import NodeId

SKEW_MAX_MS = 200
"""Largest error of a clock, except for one that is far ahead."""
FAR_AHEAD_MS = (1_000, 60_000, 3_600_000)
FAULT_EVERY_S = 2.5
"""Average time between two faults."""
LASTS_S = (0.3, 1.0, 3.0, 12.0, 18.0)
"""Durations of pauses and cuts."""
LOSSES = (0.02, 0.1, 0.3)
DOWN_S = (2 * SKEW_MAX_MS / 1000, 0.5, 2.0, 6.0, 12.0)
"""Time until a killed node starts again: from the largest difference of two clocks to longer than a lease. After a
shorter time, a write may get an older version than one that the node acknowledged before
(docs/internals/exceptions.md)."""
KILL_SHARE = 0.2
"""Probability that a node is killed at each step of `KILL_EVERY_S`."""
KILL_EVERY_S = 0.5
KINDS = (
    "pause", "split", "isolation", "pair", "one-way", "loss", "clock step", "clock ahead", "etcd", "watch", "leave",
    "starvation", "large packets",
)  # fmt: skip


class RandomFaults(FaultyCluster):
    """The faults of one run."""

    simulation: RecordedSimulation

    def __init__(self, simulation: RecordedSimulation, ids: list[NodeId], faults_end_s: float) -> None:
        super().__init__(simulation, ids, faults_end_s)
        rng = self.simulation.rng
        chosen = rng.sample(KINDS, rng.randrange(len(KINDS) + 1))
        self.kinds = [kind for kind in KINDS if kind in chosen]
        self.kills = not self.kinds or rng.random() < 0.7
        self._losses: list[float] = []
        self._fast_id: NodeId = ""
        """Node whose clock is sometimes far ahead."""
        self._blocked: Counter[tuple[NodeId, NodeId]] = Counter()
        """Number of faults that cut each pair (from, to)."""
        self._etcd_blocked: Counter[NodeId] = Counter()

    def _begin_faults(self, at_s: float) -> None:
        if self.kinds:
            self.simulation.at(at_s, self._next_fault)
        if self.kills:
            self.simulation.at(at_s, self._next_kill)

    def _next_fault(self) -> None:
        """Start a fault of this run's kinds, and schedule the next one."""
        simulation, rng = self.simulation, self.simulation.rng
        begin: dict[str, Callable[[float], None]] = {
            "pause": self._pause_one,
            "split": self._split_for,
            "isolation": self._isolate,
            "pair": self._cut_pair,
            "one-way": self._cut_way,
            "loss": self._lose,
            "clock step": self._step_clock,
            "clock ahead": self._set_clock_ahead,
            "etcd": self._stop_etcd,
            "watch": lambda _lasts_s: self._delay_watch(),
            "leave": self._leave_for,
            "starvation": lambda lasts_s: self._starve(rng.choice(self.ids), lasts_s),
            "large packets": self._lose_large_packets,
        }
        lasts_s = min(rng.choice(LASTS_S), self.faults_end_s - simulation.now_s)
        begin[rng.choice(self.kinds)](lasts_s)
        next_s = simulation.now_s + rng.expovariate(1 / FAULT_EVERY_S)
        if next_s < self.faults_end_s:
            simulation.at(next_s, self._next_fault)

    def _note(self, fault: str, nodes: Iterable[NodeId], lasts_s: float, detail: str = "") -> None:
        """Record a fault in the history and in the log."""
        now_s, names = self.simulation.now_s, tuple(nodes)
        self.simulation.fault(fault, names, now_s, now_s + lasts_s, detail)
        self.simulation.record(",".join(names) or "all", f"{fault} for {lasts_s:.1f} s {detail}".rstrip())

    def _after(self, lasts_s: float, action: Callable[[], None]) -> None:
        self.simulation.at(self.simulation.now_s + lasts_s, action)

    def _next_kill(self) -> None:
        """Kill a node now and then, but only while all nodes are in sync, so that one replica is lost at most."""
        simulation, rng = self.simulation, self.simulation.rng
        if simulation.now_s > self.faults_end_s - KILL_EVERY_S:
            return
        if rng.random() < KILL_SHARE and simulation.is_in_sync(self.ids):
            node_id = rng.choice(self.ids)
            simulation.crash(node_id)
            down_s = min(rng.choice(DOWN_S), self.faults_end_s - simulation.now_s)
            self._after(down_s, lambda: simulation.start(node_id))
        self._after(KILL_EVERY_S, self._next_kill)

    def _pause_one(self, lasts_s: float) -> None:
        node_id = self._pick()
        if node_id is not None and self._runs(node_id):
            self.simulation.pause(node_id, lasts_s)

    def _leave_for(self, lasts_s: float) -> None:
        """Let a node leave the cluster. It starts again that long after its process has ended.

        Another node must be ready, because all data is gone when every node has left.
        """
        simulation, node_id = self.simulation, self._pick()
        if node_id is None or not self._runs(node_id):
            return
        others = [item for item in simulation.nodes if item != node_id and self._runs(item)]
        if all(simulation.node(item).readiness() for item in others):
            return
        leaving = simulation.nodes[node_id]
        simulation.leave(node_id)

        def start_again() -> None:
            if simulation.nodes.get(node_id) is leaving:
                simulation.crash(node_id)
                simulation.start(node_id)

        def look() -> None:
            if simulation.nodes.get(node_id) is leaving:
                self._after(lasts_s if leaving.stopped else 1.0, start_again if leaving.stopped else look)

        look()

    def _block(self, pairs: Sequence[tuple[NodeId, NodeId]], without_etcd: Sequence[NodeId], lasts_s: float) -> None:
        """Drop all packets on these ways, and between these nodes and etcd, for a while."""
        simulation = self.simulation
        self._blocked.update(pairs)
        simulation.cuts.update(dict.fromkeys(pairs, True))
        self._etcd_blocked.update(without_etcd)
        simulation.cut_from_etcd.update(dict.fromkeys(without_etcd, True))
        simulation.break_watches()

        def end() -> None:
            self._blocked.subtract(pairs)
            self._etcd_blocked.subtract(without_etcd)
            for pair in pairs:
                if not self._blocked[pair]:
                    simulation.cuts.pop(pair, None)
            for node_id in without_etcd:
                if not self._etcd_blocked[node_id]:
                    simulation.cut_from_etcd.pop(node_id, None)

        self._after(lasts_s, end)

    def _split_for(self, lasts_s: float) -> None:
        """Split the cluster in two. One side, both or none can reach etcd."""
        rng = self.simulation.rng
        side = rng.sample(self.ids, rng.randrange(1, len(self.ids)))
        pairs = [(one, other) for one in self.ids for other in self.ids if (one in side) != (other in side)]
        reached = rng.choice(["both", "side", "rest", "none"])
        rest = [node_id for node_id in self.ids if node_id not in side]
        without = {"both": [], "side": rest, "rest": side, "none": self.ids}[reached]
        self._note("partition", self.ids, lasts_s, f"{','.join(sorted(side))} from the rest; etcd reached by {reached}")
        self._block(pairs, without, lasts_s)

    def _isolate(self, lasts_s: float) -> None:
        """Cut one node from all others in one or both directions, with or without etcd."""
        rng = self.simulation.rng
        node_id = rng.choice(self.ids)
        ways = rng.choice(["both", "from", "to"])
        others = [item for item in self.ids if item != node_id]
        pairs = [(node_id, other) for other in others] if ways != "to" else []
        pairs += [(other, node_id) for other in others] if ways != "from" else []
        without = [node_id] if rng.random() < 0.5 else []
        self._note("isolation", self.ids, lasts_s, f"{node_id}, {ways}; {'without' if without else 'with'} etcd")
        self._block(pairs, without, lasts_s)

    def _cut_pair(self, lasts_s: float) -> None:
        one, other = self.simulation.rng.sample(self.ids, 2)
        self._note("partition", (one, other), lasts_s)
        self._block([(one, other), (other, one)], [], lasts_s)

    def _cut_way(self, lasts_s: float) -> None:
        one, other = self.simulation.rng.sample(self.ids, 2)
        self._note("one-way", (one, other), lasts_s, f"{one} does not reach {other}")
        self._block([(one, other)], [], lasts_s)

    def _lose(self, lasts_s: float) -> None:
        share = self.simulation.rng.choice(LOSSES)
        self._note("loss", (), lasts_s, f"{share}")
        self._losses.append(share)
        self.simulation.loss = max(self._losses)

        def end() -> None:
            self._losses.remove(share)
            self.simulation.loss = max(self._losses, default=0.0)

        self._after(lasts_s, end)

    def _lose_large_packets(self, lasts_s: float) -> None:
        node_id = self.simulation.rng.choice(self.ids)
        self._note("isolation", self.ids, lasts_s, f"{node_id}, except for gossip and etcd")
        self._stall_tcp(node_id, lasts_s)

    def _skew_ms(self) -> int:
        return self.simulation.rng.randint(-SKEW_MAX_MS, SKEW_MAX_MS)

    def _step_clock(self, _lasts_s: float) -> None:
        """Change a node's clock within `SKEW_MAX_MS`."""
        node_id = self.simulation.rng.choice(self.ids)
        if abs(self.simulation.clock_offsets_ms[node_id]) <= SKEW_MAX_MS:
            self.simulation.clock_offsets_ms[node_id] = self._skew_ms()
            self.simulation.record(node_id, f"clock at {self.simulation.clock_offsets_ms[node_id]} ms")

    def _correct_clocks(self) -> None:
        """Halve the errors of the clocks. They differ by up to 400 ms, and a node that is 250 ms off is not ready."""
        offsets_ms = self.simulation.clock_offsets_ms
        for node_id in self.ids:
            offsets_ms[node_id] //= 2

    def _set_clock_ahead(self, lasts_s: float) -> None:
        """Set a node's clock far ahead for a while. Each run always uses the same node.

        Nodes refuse a version that is far ahead, but not if two clocks agree on it. Two nodes in turn could do that as
        well, because a write stays under way while its receiver is paused.
        """
        simulation = self.simulation
        node_id = self._fast_id = self._fast_id or simulation.rng.choice(self.ids)
        if abs(simulation.clock_offsets_ms[node_id]) > SKEW_MAX_MS:
            return
        ahead_ms = simulation.rng.choice(FAR_AHEAD_MS)
        self._note("clock", (node_id,), lasts_s, f"{ahead_ms} ms ahead")
        simulation.clock_offsets_ms[node_id] = ahead_ms
        self._after(lasts_s, lambda: simulation.clock_offsets_ms.update({node_id: self._skew_ms()}))

    def _stop_etcd(self, lasts_s: float) -> None:
        """Stop etcd for all nodes for a while."""
        if self.simulation.etcd_up:
            self._note("etcd", (), lasts_s)
            self._toggle_etcd()
            self._after(lasts_s, self._toggle_etcd)
