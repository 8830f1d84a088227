"""Random runs that send every kind of request to the same few keys (`zephyr.chaos.mixed`). One seed is one run.

    seed modulo 2   the cache               seed // 2 modulo 4   the cluster
    0               has room                0                    is healthy, with exact clocks
    1               is full                 1                    is healthy, and its clocks differ a little
                                            2, 3                 has the faults of `random_faults`

One seed in seven has long keys (`zephyr.chaos.long_keys`).

In a full cache, large values make the owners of one slot evict, and then those of another. So a key loses its copies
one by one. There are so few keys that no node forgets a version. `zephyr.chaos.checks.values` judges the history,
which tells it each eviction and each owner of each key.
"""

import random
from dataclasses import replace
from functools import partial

from zephyr.chaos.checks.history import Run
from zephyr.chaos.checks.values import check_values
from zephyr.chaos.checks.verdicts import Report
from zephyr.chaos.long_keys import has_long_keys
from zephyr.chaos.mixed.keys import moved
from zephyr.chaos.mixed.workload import FILLER_SHARE, Workload, filler_keys
from zephyr.chaos.sim.clients.mixed_client import MixedClients
from zephyr.chaos.sim.clients.tally import Tally
from zephyr.chaos.sim.judges.recorded import SETTLE_S, RecordedSimulation
from zephyr.chaos.sim.nemesis.faults import SETTINGS, WATCH_DELAY_S
from zephyr.chaos.sim.nemesis.random_faults import SKEW_MAX_MS, RandomFaults
from zephyr.chaos.sim.world.contents import product_key
from zephyr.chaos.values import incompressible
from zephyr.config import Settings
from zephyr.protocol.keys import Key
from zephyr.protocol.model import NodeId, UpdateRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_version

NODES = (5, 4, 5, 3, 5)
"""Sizes of the cluster. The seed selects one."""
WARM_S = 5.0
"""Start of the clients. All nodes are in the ring by then."""
HEALTHY_S = 8.0
FAULTY_S = 16.0
"""Time for which the clients run."""
BURSTS = 240
IN_SYNC_WITHIN_S = 60.0
SYNC_POLL_S = 0.25
SMALL_SKEWS_MS = (2, 20, 100)
FULL_MEMORY_BYTES = 256 << 10
"""A node remembers 170 versions of lost entries, and a run has fewer than 100 keys."""
FILLER = incompressible(int(FULL_MEMORY_BYTES * FILLER_SHARE))
PACKED_MAX = (40, 1, SETTINGS.packed_max)
"""A collection is large from its second member on, from its first, or as by default. The seed selects which."""
BIG_COUNTS = (600, 600, 600)
"""The members of each big burst. So many make a collection large by default."""
HUGE_COUNT = 4500
"""A cache with room gets one more, whose changes take several slices."""
STALL_AFTER_S = 0.1
STALL_S = 1.0
"""Once in a run with faults, a node's calls vanish for so long that it holds all its peers unfit."""
COUNTERS = tuple(b"counter/%d" % number for number in range(40))
"""It updates one of these at each peer meanwhile."""
FILL_EVERY_S = 0.3
FILL_TAKES_S = 0.006


def node_count(seed: int) -> int:
    """Return the number of nodes for a seed. In a full cache, not all nodes own the same keys."""
    return max(NODES[seed % len(NODES)], SETTINGS.replicas + seed % 2)


def replay_command(seed: int, node_count: int) -> str:
    """Return the command that repeats a run and prints its violations."""
    return f"python -m zephyr.chaos.simulate --scenario mixed --seed {seed} --nodes {node_count}"


class MixedRun(RandomFaults):
    """One seed."""

    def __init__(self, seed: int, nodes: int = 0) -> None:
        """`nodes` 0 selects `node_count` of the seed."""
        self._rng = rng = random.Random(f"mixed/{seed}")
        ids = [f"n{number}" for number in range(1, (nodes or node_count(seed)) + 1)]
        self.is_full, kind = seed % 2 == 1, seed // 2 % 4
        self.is_faulty = kind >= 2
        self.evicted = 0
        """How often a key was evicted by some owners, but not by all."""
        settings = replace(SETTINGS, redis="6379", packed_max=PACKED_MAX[seed % len(PACKED_MAX)])
        if self.is_full:
            settings = replace(settings, memory=FULL_MEMORY_BYTES, eviction=rng.choice(["slru", "lru", "lru"]))
        skew_ms = (0, rng.choice(SMALL_SKEWS_MS), SKEW_MAX_MS, SKEW_MAX_MS)[kind]
        run = Run(
            "mixed", tuple(ids), settings.replicas, 0, skew_ms, settings.request_timeout, SETTLE_S,
            evicts=self.is_full, seed=seed, replay=replay_command(seed, len(ids)),
        )  # fmt: skip
        self._lasts_s = FAULTY_S if self.is_faulty else HEALTHY_S
        self._workload = self._new_workload(seed, ids, settings)
        simulation = RecordedSimulation(seed, settings=settings, run=run, keys=self._workload.keys)
        super().__init__(simulation, ids, WARM_S + self._lasts_s)
        self._clients = MixedClients(self.simulation)
        self.tally = Tally(self.simulation, ids, seed)

    def _new_workload(self, seed: int, ids: list[NodeId], settings: Settings) -> Workload:
        return Workload(
            self._rng, ids, has_scripts=settings.runs_scripts, is_simulated=True, has_long_keys=has_long_keys(seed)
        )

    def run(self) -> Report:
        """Play the whole run, and judge it. Raises AssertionError when the cluster itself fails."""
        simulation, skew_ms = self.simulation, self.simulation.history.run.clock_skew_max_ms
        simulation.tick_etcd(0.5, self.faults_end_s + 2 * IN_SYNC_WITHIN_S)
        for node_id in self.ids:
            simulation.clock_offsets_ms[node_id] = self._rng.randint(-skew_ms, skew_ms) // (1 + self.is_faulty)
            simulation.start(node_id)
            simulation.wait(0.2)
        simulation.run_until(WARM_S)
        assert simulation.is_in_sync(self.ids), "the cluster did not start in time"
        self.tally.start(WARM_S, self.faults_end_s)
        for _ in range(BURSTS):
            simulation.at(WARM_S + self._rng.uniform(0, self._lasts_s), self._burst)
        for count in BIG_COUNTS if self.is_full else (*BIG_COUNTS, HUGE_COUNT):
            simulation.at(WARM_S + self._rng.uniform(0, self._lasts_s), partial(self._big_burst, count))
        for step in range(int(self._lasts_s / FILL_EVERY_S) if self.is_full else 0):
            simulation.at(WARM_S + step * FILL_EVERY_S, self._fill)
        if self.is_faulty:
            simulation.record("plan", ", ".join(self.kinds + ["kill"] * self.kills))
            self._begin_faults(WARM_S + 1)
            simulation.at(WARM_S + self._rng.uniform(0, self._lasts_s - 2 * STALL_S), self._stall_and_move)
            self._watch_sync()
        simulation.run_until(self.faults_end_s)
        if self.is_faulty:
            self._recover()
        self._finish_clients()
        for client in self._workload.read_back():
            self._clients.start(client)
        self._finish_clients()
        simulation.check_buffers()
        simulation.history.sort()
        return self._judge()

    def _judge(self) -> Report:
        return check_values(self.simulation.history)

    def _burst(self) -> None:
        for client in self._workload.burst(self.simulation.now_s):
            self._clients.start(client)

    def _big_burst(self, count: int) -> None:
        for client in self._workload.big_burst(count):
            self._clients.start(client)

    def _stall_and_move(self) -> None:
        """Let a node hold all its peers unfit. It then runs the rounds of a RENAME, if possible to a foreign key."""
        simulation = self.simulation
        running = [*filter(simulation.is_running, self.ids)]
        pairs = [(node_id, key) for node_id in running for key in self._workload.big_keys]
        if not pairs:
            return

        def owns(node_id: NodeId, key: str) -> bool:
            return node_id in simulation.node(node_id).ring.owners(key_slot(key.encode()))

        foreign = [(node_id, key) for node_id, key in pairs if owns(node_id, key) and not owns(node_id, moved(key))]
        node_id, key = self._rng.choice(foreign or pairs)
        self._clients.start(self._workload.rename_later(key, node_id, STALL_AFTER_S + STALL_S, BIG_COUNTS[0]))
        self._after(STALL_AFTER_S, partial(self._stall, node_id))

    def _stall(self, node_id: NodeId) -> None:
        simulation = self.simulation
        if not simulation.is_running(node_id):
            return
        ring = simulation.node(node_id).ring
        self._note("isolation", self.ids, STALL_S, f"{node_id}, except for gossip and etcd")
        self._stall_tcp(node_id, STALL_S)
        for counter in {ring.owners(key_slot(counter))[:1]: counter for counter in COUNTERS}.values():
            simulation.submit_then(
                simulation.nodes[node_id], UpdateRequest(counter, "increment"), lambda _outcome: None
            )

    def _is_partly_evicted(self, key: Key) -> bool:
        stores, slot = [item.node.store for item in self.simulation.nodes.values()], key_slot(key)
        kept = {record_version(record) for store in stores if (record := store.stored(slot, key))}
        return any(not store.stored(slot, key) and store.ghost(slot, key) in kept for store in stores)

    def _fill(self) -> None:
        simulation, node_id = self.simulation, self._rng.choice(self.ids)
        for key in filler_keys(self._rng) if simulation.is_running(node_id) else ():
            simulation.submit_then(simulation.nodes[node_id], WriteRequest(key.encode(), FILLER), lambda _outcome: None)
        self._after(FILL_TAKES_S, self._visit_evicted)

    def _visit_evicted(self) -> None:
        for key in self._workload.small_keys:
            if self._is_partly_evicted(product_key(key)):
                self.evicted += 1
                self._clients.start(self._workload.after_eviction(key))

    def _watch_sync(self) -> None:
        """Let the history show when each fault was over."""
        self.simulation.is_in_sync(self.ids)
        self._after(SYNC_POLL_S, self._watch_sync)

    def _step_clock(self, lasts_s: float) -> None:
        """Change a clock for a while, which is a fault: the node may then be too far from its peers to write."""
        self._note("clock step", (), lasts_s)
        super()._step_clock(lasts_s)

    def _delay_watch(self) -> None:
        self._note("watch", (), WATCH_DELAY_S)
        super()._delay_watch()

    def _recover(self) -> None:
        simulation = self.simulation
        simulation.run_until(self.faults_end_s + 0.01)
        self._correct_clocks()
        self._heal()
        left_s = self.faults_end_s + IN_SYNC_WITHIN_S - simulation.now_s
        failure = "not in sync after the last fault"
        simulation.until(lambda: simulation.is_in_sync(self.ids), left_s, poll_s=SYNC_POLL_S, failure=failure)

    def _finish_clients(self) -> None:
        failure = "a request was never answered"
        self.simulation.until(lambda: not self._clients.open_count, IN_SYNC_WITHIN_S, poll_s=0.1, failure=failure)
