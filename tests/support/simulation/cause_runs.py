"""Random runs that compare the cause of each miss with what the clients did to its key, and with the evictions.

    seed modulo 5   the cluster
    0               is healthy, and forgets no ghost
    1               is healthy
    2               has kills, pauses, lost packets, and nodes that leave or are cut off
    3, 4            has a join, drains and restarts, without and with state files

Memory is full all the time. Except in the first case, nodes forget ghosts and flush marks within seconds.
"""

import random
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from math import inf

from zephyr.chaos.checks.history import Run
from zephyr.chaos.sim.judges.recorded import SETTLE_S, RecordedSimulation
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.nemesis.planned_changes import PlannedChanges
from zephyr.chaos.sim.nemesis.random_faults import RandomFaults
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import (
    Condition,
    ExplainRequest,
    Failure,
    FlushRequest,
    ReadRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.store.removals import CAUSES, removal_cause, removal_unix_ms

IDS = ["n1", "n2", "n3", "n4"]
PREFIXES = [b"%d/" % number for number in range(6)]
KEYS = [prefix + b"%d" % number for prefix in PREFIXES for number in range(4)]
MEMORY_BYTES = 128 << 10
"""A node remembers 85 ghosts."""
FILLER = incompressible(8000)
WARM_S, LASTS_S, STEP_S = 5.0, 24.0, 0.04
SLACK_S = 0.1
"""A version may lead the clock by that much."""
FLUSH_SLACK_S = 0.6
EVICTION_SLACK_S = 1.1
"""The store reads the clock at each write, and once a second. A hint may displace a value in between."""
FAULTS = ["pause", "isolation", "loss", "leave"]


@dataclass
class Change:
    """What a client has done to a key. It never ends if its outcome is unknown."""

    kind: str
    began_s: float
    ttl_s: float = inf
    ended_s: float = inf


class WatchedSimulation(RecordedSimulation):
    """Hears of each eviction."""

    def __init__(self, seed, settings):
        run = Run("causes", tuple(IDS), settings.replicas, 0, 0, settings.request_timeout, SETTLE_S)
        super().__init__(seed, settings=settings, run=run)
        self.evictions = defaultdict(list)

    def start(self, node_id, host=""):
        super().start(node_id, host)
        memory = self.node(node_id).store.memory
        memory.on_evicted = lambda key: self.evictions[key].append((self.now_s, node_id))


class CausesRun(RandomFaults):
    """One seed. `named` counts the causes of the misses of keys that clients have touched."""

    def __init__(self, seed, lasts_s=LASTS_S):
        self.rng, self.case = random.Random(f"causes/{seed}"), seed % 5
        settings = replace(SETTINGS, redis="6379", memory=MEMORY_BYTES, eviction="lru", shutdown_delay=0.5)
        settings = replace(settings, state_dir="state") if self.case == 4 else settings
        settings = replace(settings, tombstone_grace=10.0) if self.case else settings
        super().__init__(WatchedSimulation(seed, settings), IDS, WARM_S + lasts_s)
        self.kinds, self.kills = FAULTS, True
        self.changes = defaultdict(list)
        self.named = Counter()
        self.wrong = []
        self._explained = []
        self._fillers = 0

    def run(self):
        simulation = self.simulation
        simulation.tick_etcd(0.5, self.faults_end_s + 10)
        for node_id in IDS[:-1] if self.case > 2 else IDS:
            simulation.start(node_id)
        if self.case == 2:
            self._begin_faults(WARM_S + 2)
        elif self.case > 2:
            PlannedChanges(simulation, IDS, self.rng).play(WARM_S + 3, self.faults_end_s)
        for step in range(int((self.faults_end_s - WARM_S) / STEP_S)):
            simulation.at(WARM_S + step * STEP_S, self._step)
        simulation.run_until(self.faults_end_s + 1.5)
        for key, at_s, asked in self._explained:
            if (found := simulation.surveys.get(asked)) and (miss := found.miss):
                self._judge(key, at_s, at_s + 1.0, miss.cause, miss.unix_ms, node_id=miss.node_id)
        return self

    # --- the clients ----------------------------------------------------------------------------------------

    def _step(self):
        rng, running = self.rng, [node_id for node_id in IDS if self.simulation.is_running(node_id)]
        if not running:
            return
        self._fillers += 1
        self._ask(rng.choice(running), WriteRequest(b"filler%d" % (self._fillers % (999 if self.case else 40)), FILLER))
        self._read(rng.choice(running), rng.choice(KEYS))
        node_id, key, dice = rng.choice(running), rng.choice(KEYS), rng.random()
        if dice < 0.2:
            ttl_ms = rng.choice([None, None, 100, 300, 700, 1500])
            put = UpdateRequest(key, "put", (), b"v", ttl_ms=ttl_ms), WriteRequest(key, b"v", ttl_ms=ttl_ms)
            self._change(node_id, rng.choice(put), [key], "written", ttl_ms / 1000 if ttl_ms else inf)
        elif dice < 0.24:
            deletions = WriteRequest(key, None), _command(key, b"del"), _command(key, b"getdel")
            self._change(node_id, rng.choice(deletions), [key], "deleted")
        elif dice < 0.25:
            version = self.simulation.node(node_id).clock.stamp(self.simulation.instant(node_id).unix_ms)
            covered = [other for other in KEYS if other.startswith(key[:2])]
            self._change(node_id, FlushRequest(key[:2], version, 5.0), covered, "flushed")
        elif dice < 0.32:  # These end no value, but leave a tombstone if they find none.
            never = UpdateRequest(key, "delete", (Condition(True, (b"\1" * 16,)),))
            commands = _command(key, b"expire", b"99999", b"nx"), _command(key, b"hdel", b"f"), _command(key, b"spop")
            self._ask(node_id, rng.choice([never, *commands]))
        elif dice < 0.5:
            self._explained.append((key, self.simulation.now_s, self.simulation.submit(node_id, ExplainRequest(key))))

    def _ask(self, node_id, request, done=lambda _outcome: None):
        self.simulation.submit_then(self.simulation.nodes[node_id], request, done)

    def _change(self, node_id, request, keys, kind, ttl_s=inf):
        change = Change(kind, self.simulation.now_s, ttl_s)

        def done(outcome):
            if outcome.failure is None:
                change.ended_s = self.simulation.now_s
            elif outcome.failure is not Failure.UNKNOWN and kind != "flushed":
                change.kind = "refused"

        for key in keys:
            self.changes[key].append(change)
        self._ask(node_id, request, done)

    def _read(self, node_id, key):
        began_s = self.simulation.now_s

        def done(outcome):
            if outcome.failure is None and outcome.record is None:
                cause = CAUSES[removal_cause(outcome.removal)]
                self._judge(key, began_s, self.simulation.now_s, cause, removal_unix_ms(outcome.removal))

        self._ask(node_id, ReadRequest(key), done)

    # --- the verdict ----------------------------------------------------------------------------------------

    def _judge(self, key, began_s, ended_s, cause, unix_ms, *, node_id=""):
        """Compare a miss with the changes that may have been the last one before it."""
        changes = [change for change in self.changes[key] if change.began_s <= ended_s]
        done_s = max((change.began_s for change in changes if change.ended_s < began_s), default=-inf)
        last = [change for change in changes if change.ended_s >= done_s]
        at_s = (unix_ms - EPOCH_UNIX_MS) / 1000
        if done_s > -inf:
            self.named[cause] += 1
        if cause != "unknown" and not any(self._explains(change, key, cause, at_s, node_id) for change in last):
            self.wrong.append(f"{key!r} at {began_s:.3f} s: {cause} at {at_s:.3f} s {node_id}, but last came {last}")

    def _explains(self, change, key, cause, at_s, node_id):
        slack_s = FLUSH_SLACK_S if cause == "flushed" else SLACK_S
        if cause == "expired":
            return change.began_s - slack_s <= at_s - change.ttl_s <= change.ended_s + slack_s
        if cause != "evicted":
            return change.kind == cause and change.began_s - slack_s <= at_s <= change.ended_s + slack_s
        return (
            change.kind == "written"
            and at_s <= change.ended_s + change.ttl_s + slack_s
            and any(
                change.began_s <= evicted_s and -slack_s <= evicted_s - at_s <= EVICTION_SLACK_S
                for evicted_s, evicter in self.simulation.evictions[key]
                if node_id in ("", evicter)
            )
        )


def _command(key, name, *words):
    return UpdateRequest(key, "commands", commands=[[name, key, *words]])
