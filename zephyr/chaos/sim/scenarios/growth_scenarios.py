"""What membership costs each node of a cluster of slow nodes: a wave of joins, a death, and an outage of etcd.

Work is the number of function calls that a node's events take, so the scenario needs the source, not the compiled
build. A node has a small share of a core, and its next events wait until that work is done. Simulated nodes share their
ring tables, so the work of building one is not included. The number of calls depends on the order of sets, so a seed
repeats exactly only with a fixed PYTHONHASHSEED.

A run fails if a living node is declared dead or loses its lease, if the ring does not settle, or if a quorum write
fails while etcd is unavailable.
"""

import sys
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from statistics import mean
from typing import Final

from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.scenarios.cluster_scenarios import log_digest
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result
from zephyr.chaos.sim.world.network import Process
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.gossip.local import LAG_STEP_S
from zephyr.installation import IS_COMPILED
from zephyr.protocol.events import Effect, Event, LoopLagged, OpenStream, SendDatagram
from zephyr.protocol.model import Instant, WriteRequest

CALL_S: Final = 0.5e-6
EVENT_S: Final = 30e-6
"""CPU time of a function call in the core, and of the shell's part of an event."""
CORE_SHARE: Final = 1 / 32
CORE_SHARE_NODES: Final = 64
"""That of so many nodes on two cores. In a larger cluster, it grows in proportion, as the pings without etcd do."""
LAG_PERIOD_S: Final = 0.1
WAVE: Final = 8
OUTAGE_S: Final = 10.0
SETTLE_MAX_S: Final = 60.0
LOOK_S: Final = 0.25


class SlowNodes(Simulation):
    """Counts each node's work and gossip messages. With `is_slow`, that work takes time."""

    def __init__(self, seed: int, core_share: float = CORE_SHARE) -> None:
        super().__init__(seed, settings=replace(SETTINGS, join=()))
        self._core_share = core_share
        self._queues: defaultdict[int, deque[Callable[[], None]]] = defaultdict(deque)
        """What waits for each busy process, by its identity."""
        self.is_slow = False
        self.calls: Counter[str] = Counter()
        self.messages: Counter[str] = Counter()

    def start(self, node_id: str, host: str = "") -> None:
        """Start a node whose events are measured."""
        super().start(node_id, host)
        simulated = self.nodes[host or node_id]
        simulated.node.handle = partial(self._measured, simulated, simulated.node.handle)  # type: ignore[method-assign]
        self._measure_lag(simulated, self.now_s, 0.0)

    def _measure_lag(self, simulated: SimulatedNode, due_s: float, last_s: float) -> None:
        """Tell a node how late its timers are, as the runtime does."""
        again = partial(self._measure_lag, simulated, due_s, last_s)
        if simulated.stopped or self._is_paused(simulated, again):
            return
        lag_s, next_s = self.now_s - due_s, self.now_s + LAG_PERIOD_S
        if max(lag_s, last_s) >= LAG_STEP_S:
            self._handle(simulated, LoopLagged(lag_s))
        self.at(next_s, self._measure_lag, simulated, next_s, lag_s)

    def _is_paused(self, process: Process, action: Callable[[], None], after_s: float = 0.0) -> bool:  # noqa: ARG002
        """Queue the action of a busy node. To schedule each one again after each event would take quadratic time."""
        if self.now_s >= process.resumes_s:
            return False
        queue = self._queues[id(process)]
        queue.append(action)
        if len(queue) == 1:
            self.at(process.resumes_s, self._work_off, process, queue)
        return True

    def _work_off(self, process: Process, queue: deque[Callable[[], None]]) -> None:
        while queue and self.now_s >= process.resumes_s:
            queue[0]()
            queue.popleft()
        if queue:
            self.at(process.resumes_s, self._work_off, process, queue)

    def _measured(
        self, simulated: SimulatedNode, handle: Callable[[Event, Instant], list[Effect]], event: Event, now: Instant
    ) -> list[Effect]:
        if not self.is_slow:
            return handle(event, now)
        count = 0

        def on_call_or_return(*_details: object) -> None:
            nonlocal count
            count += 1

        sys.setprofile(on_call_or_return)
        try:
            effects = handle(event, now)
        finally:
            sys.setprofile(None)
        self.calls[simulated.host] += count // 2
        self.messages[simulated.host] += sum(isinstance(effect, SendDatagram | OpenStream) for effect in effects)
        simulated.resumes_s = self.now_s + (EVENT_S + count // 2 * CALL_S) / self._core_share
        return effects


class GrowthRun:
    """A cluster that reaches its size by the wave."""

    def __init__(self, seed: int, node_count: int) -> None:
        self.simulation = SlowNodes(seed, CORE_SHARE * max(1.0, node_count / CORE_SHARE_NODES))
        self.figures: dict[str, float] = {}
        ids = [f"n{number:03}" for number in range(1, node_count + 1)]
        old_count = max(node_count - WAVE, node_count // 2)
        self._old, self._new = ids[:old_count], ids[old_count:]
        self._lines_checked = 0
        self._was_etcd_away = False

    def run(self) -> None:
        """Play the whole run. Raises AssertionError when a condition does not hold."""
        assert not IS_COMPILED, "this scenario counts function calls, which needs the source"
        simulation = self.simulation
        simulation.tick_etcd(0.5, 4 * SETTLE_MAX_S)
        simulation.start_nodes(*self._old)
        self._settle()
        simulation.is_slow = True
        self._measure("join", self._join)
        self._measure("death", self._death)
        self._measure("outage", self._outage)

    def _measure(self, name: str, play: Callable[[], None]) -> None:
        simulation, began_s = self.simulation, self.simulation.now_s
        simulation.calls.clear()
        simulation.messages.clear()
        play()
        self._settle()
        self.figures[f"{name}_s"] = simulation.now_s - began_s
        self.figures[f"{name}_messages"] = mean(simulation.messages[item] for item in self._old)
        self.figures[f"{name}_calls"] = mean(simulation.calls[item] for item in self._old)

    def _join(self) -> None:
        simulation = self.simulation
        for node_id in self._new:
            simulation.at(simulation.now_s + simulation.rng.random(), simulation.start, node_id)
        simulation.wait(1)

    def _death(self) -> None:
        self.simulation.crash(self._new[-1])

    def _outage(self) -> None:
        simulation = self.simulation
        self._was_etcd_away = True
        simulation.switch_etcd(is_up=False)
        simulation.wait(OUTAGE_S / 2)
        begun = []
        for node_id in self._old[:10]:
            begun.append(simulation.submit(node_id, WriteRequest(node_id.encode(), b"v", quorum="quorum")))
            simulation.wait(OUTAGE_S / 20)
        simulation.wait(simulation.settings.request_timeout)
        simulation.etcd_up = True
        for item in begun:
            outcome = simulation.outcome(item)
            assert outcome.failure is None, f"a write failed without etcd: {outcome.detail}"

    def _settle(self) -> None:
        simulation, end_s = self.simulation, self.simulation.now_s + SETTLE_MAX_S
        while not all(map(self._is_settled, simulation.nodes.values())):
            assert simulation.now_s < end_s, f"the ring has not settled within {SETTLE_MAX_S:g} s"
            simulation.wait(LOOK_S)
            self._check_log()
        self._check_log()

    def _check_log(self) -> None:
        """End a collapsing run early, because it would take hours."""
        log = self.simulation.log
        for line in log[self._lines_checked :]:
            _, _, what = line.split(" ", 2)
            assert not what.startswith("note lease-lost") or self._was_etcd_away, line
            assert not what.startswith("note member-dead") or what.split()[2] not in self.simulation.nodes, line
        self._lines_checked = len(log)

    def _is_settled(self, simulated: SimulatedNode) -> bool:
        node, record = simulated.node, simulated.node.record
        is_whole = record is not None and record.step == "settled" and {*record.ids} == self.simulation.nodes.keys()
        return is_whole and node.view.authority == "both" and not node.readiness()


def run_case(case: Case, *, keeps_log: bool = False) -> Result:
    """Play one run."""
    run, failure = GrowthRun(case.seed, case.nodes), ""
    try:
        run.run()
    except Exception as error:  # noqa: BLE001  # any failure of a run is its result
        failure = f"{type(error).__name__}: {error}"
    return Result(case, run.figures, failure, log_digest(run.simulation.log), run.simulation.log if keeps_log else None)
