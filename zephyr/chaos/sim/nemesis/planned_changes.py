"""An operator who changes a healthy cluster, one step after the other: a join, graceful restarts, and drains."""

import random
from collections.abc import Callable, Iterator
from typing import TypeAlias

from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.protocol.model import NodeId

LOOK_S = 0.05
STEP_MAX_S = 20.0
"""Limit of each wait."""
DOWN_S = (0.0, 0.5, 4.0)
"""Times between the exit of a node and its next start."""
DRAIN_SHARE = 0.25

Steps: TypeAlias = Iterator[Callable[[], bool]]
"""Yields what must be true before it goes on."""


class PlannedChanges:
    """The changes of one run. The last of the nodes has not started yet."""

    def __init__(self, simulation: RecordedSimulation, ids: list[NodeId], rng: random.Random) -> None:
        self._simulation = simulation
        self._ids = ids
        self._rng = rng

    def play(self, start_s: float, end_s: float) -> None:
        """Schedule the changes. None begins after `end_s`."""
        steps = self._steps(end_s)
        self._simulation.at(start_s, lambda: self._advance(steps, lambda: True, start_s))

    def _advance(self, steps: Steps, condition: Callable[[], bool], since_s: float) -> None:
        now_s = self._simulation.now_s
        assert now_s < since_s + STEP_MAX_S, "a planned change does not end"
        if not condition():
            self._simulation.at(now_s + LOOK_S, lambda: self._advance(steps, condition, since_s))
        elif following := next(steps, None):
            self._advance(steps, following, now_s)

    def _steps(self, end_s: float) -> Steps:
        simulation, rng = self._simulation, self._rng
        simulation.start(self._ids[-1])
        while True:
            yield lambda: simulation.is_serving(self._ids)
            if simulation.now_s >= end_s:
                return
            node_id = rng.choice(self._ids)
            yield from self._drain(node_id) if rng.random() < DRAIN_SHARE else self._restart(node_id)

    def _restart(self, node_id: NodeId) -> Steps:
        simulation, process = self._simulation, self._simulation.nodes[node_id]
        simulation.record("plan", f"{node_id} restarts")
        simulation.leave(node_id)
        yield lambda: bool(process.stopped)
        simulation.crash(node_id)
        start_s = simulation.now_s + self._rng.choice(DOWN_S)
        yield lambda: simulation.now_s >= start_s
        simulation.start(node_id)

    def _drain(self, node_id: NodeId) -> Steps:
        simulation, node = self._simulation, self._simulation.node(node_id)
        simulation.record("plan", f"{node_id} is drained")
        simulation.drain(node_id, node_id)
        yield lambda: node.is_drained
        simulation.drain(node_id, node_id, is_drained=False)
