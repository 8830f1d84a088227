"""A large hash that keeps growing beside the mixed workload, whose own collections end too soon to fall behind often.

Each update adds a new field and counts it in another, as one block. Whatever is lost, flushed or evicted, the number of
fields must then fit the count: in each reply, and in each body at each replica.
"""

import random
from collections.abc import Sequence
from functools import partial

from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.protocol.model import NodeId, Outcome
from zephyr.redis.requests import replies_for, request_for

KEY = b"tally"
COUNT = b"count"
PERIOD_S = 0.05
READ_SHARE = 0.25


class Tally:
    """The one client of that hash."""

    def __init__(self, simulation: RecordedSimulation, node_ids: Sequence[NodeId], seed: int) -> None:
        self.answered = 0
        self._simulation = simulation
        self._node_ids = node_ids
        self._rng = random.Random(f"tally/{seed}")

    def start(self, from_s: float, until_s: float) -> None:
        """Send a block in each period."""
        for number in range(int((until_s - from_s) / PERIOD_S)):
            self._simulation.at(from_s + number * PERIOD_S, partial(self._send, number))

    def _send(self, number: int) -> None:
        simulation, node_id = self._simulation, self._rng.choice(self._node_ids)
        self._check_replicas()
        if not simulation.is_running(node_id):
            return
        block = [[b"hlen", KEY], [b"hget", KEY, COUNT]]
        if self._rng.random() >= READ_SHARE:
            block = [[b"hset", KEY, b"%d" % number, b""], [b"hincrby", KEY, COUNT, b"1"], *block]
        value_max = simulation.settings.value_max
        request = request_for(KEY, block, value_max)

        def done(outcome: Outcome) -> None:
            if outcome.failure is None:
                self.answered += 1
                *_, fields, count = replies_for(request, block, outcome, 0, value_max)
                _check(fields, count, f"a reply of {node_id}")

        simulation.submit_then(simulation.nodes[node_id], request, done)

    def _check_replicas(self) -> None:
        for node_id, simulated in self._simulation.nodes.items():
            holding = simulated.node.store.bodies.holdings.get(KEY)
            if holding is not None and holding.body is not None:
                _check(holding.body.count, holding.body.get(COUNT), f"the body at {node_id}")


def _check(fields: object, count: object, where: str) -> None:
    expected = int(count) + 1 if isinstance(count, bytes) else 0
    assert fields == expected, f"the tally has {fields} fields instead of {expected} in {where}"
