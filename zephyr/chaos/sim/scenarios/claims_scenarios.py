"""Random runs that test the guarantees of the data plane on whole nodes. One seed is one run.

Several clients read, write and delete a few keys through all nodes. Meanwhile nodes are killed and started again,
paused, and cut off in one or both directions. Nodes leave the cluster, and join it again. Packets get lost, clocks
differ by up to 400 ms, and sometimes one clock is far ahead. Each seed draws its kinds of faults, so some runs have
only one kind. In some runs, hints expire so early that most are lost, the nodes have so little memory that they evict
entries, or copying takes seconds, as with much data. Then all faults end, and every node gets in sync again. The
clients read everything through every node, and an inventory records each node's data. `checkers` judges the history.

Half of the runs take place in a full cache (`full_cache`). The clients' keys are in use, so eviction is no excuse for
losing one of them.

Another client sends bursts of updates (`update_client`), also while owners are starved or lose large packets.

With even seeds, one more client scans and flushes (`bulk_client`). Each flush is a new ring record, so the odd seeds
cover long times without one.

An acknowledged write survives the loss of one replica until the other replicas have copied it. So a node is killed only
while all nodes are in sync. Pauses and cuts come at any time. A node that is evicted meanwhile loses its data, and the
checkers count that.

A replica that missed a write gets it from the hints of its coordinator, or by anti-entropy
(docs/guarantees.md, 2). So one inventory follows a round of comparisons, and another one follows the last reads.
"""

import random
import traceback
from dataclasses import replace
from typing import NamedTuple, TypeAlias

from zephyr.chaos.checks.checkers import check
from zephyr.chaos.checks.facts import Facts
from zephyr.chaos.checks.history import Run
from zephyr.chaos.checks.verdicts import Report, Verdict
from zephyr.chaos.sim.clients.bulk_client import BulkClient
from zephyr.chaos.sim.clients.full_cache import MEMORY_BYTES, FullCache, full_settings
from zephyr.chaos.sim.clients.update_client import UpdateClient
from zephyr.chaos.sim.judges.page_judge import PageJudge
from zephyr.chaos.sim.judges.recorded import CLIENT_TIMEOUT_S, SETTLE_S, RecordedSimulation
from zephyr.chaos.sim.nemesis.faults import HEAL_MAX_S, SETTINGS
from zephyr.chaos.sim.nemesis.random_faults import SKEW_MAX_MS, RandomFaults
from zephyr.chaos.sim.scenarios.cluster_scenarios import log_digest
from zephyr.chaos.sim.scenarios.message_scenarios import MessagesRun
from zephyr.chaos.sim.scenarios.mixed_scenarios import MixedRun
from zephyr.chaos.sim.scenarios.restart_scenarios import RestartsRun
from zephyr.chaos.sim.scenarios.tracking_scenarios import TrackingRun
from zephyr.chaos.values import around_threshold, incompressible
from zephyr.config import Settings
from zephyr.protocol.model import NodeId, ReadRequest, WriteRequest
from zephyr.replication.closing import INTERVAL_MAX_S

NODES = (5, 6, 7)
"""Sizes of the cluster. The seed selects one."""
WARM_S = 5.0
"""Start of the clients. All nodes are in the ring by then."""
FAULTS_END_S = 50.0
"""End of all faults."""
CALM_S = 5.0
"""Time for which the clients continue after the faults."""
CATCH_UP_WITHIN_S = 60.0
"""Longest time from the last fault until every node is in sync."""
REPAIR_S = INTERVAL_MAX_S + 15.0
"""Time from then until the first inventory. It is enough for hints and a round of comparisons."""
PROCESSES = 8
THINK_S = 0.08
"""Average time between two requests of a process."""
PLAIN_KEYS = 5
"""Number of keys that are written, but never deleted."""
DELETED_KEYS = 5
"""Number of keys that are also deleted."""
FLEETING_KEYS = 2
"""Number of keys that are also deleted, and whose writes have a deadline half of the time."""
HOT_KEYS = PLAIN_KEYS + DELETED_KEYS + FLEETING_KEYS
BATCH_SHARE = 0.05
"""Share of a process's steps that also send a batch."""
BATCH_REQUESTS = 4
COLD_SHARE = 0.03
"""Share of requests that write a new key, which is read only at the end. Only hints repair a missed write of it."""
SLOPPY_SHARE = 0.05
"""Share of sloppy writes."""
FLEETING_MS = (1000, 2000, 4000)
"""Times to live."""
LOST_HINTS_SHARE = 0.4
"""Share of runs in which most hints are lost, so that only comparisons repair what a replica missed."""
HINT_WINDOW_SHORT_S = 0.5
EVICTING_SHARE = 0.15
"""Share of runs that also have too little memory for all keys."""
assert EVICTING_SHARE < LOST_HINTS_SHARE
FULL_SHARE = 0.5
"""Share of runs in a full cache that has room for all keys in use."""
assert FULL_SHARE + LOST_HINTS_SHARE < 1
MEMORY_SMALL_BYTES = 256 << 10
VALUE_LARGE_BYTES = 6000
"""Length of the values in these runs. A node has room for half of its keys, and for the marks of all evicted ones. A
node that forgets such marks may serve an older value, as docs/internals/exceptions.md says."""
SLOW_COPY_SHARE = 0.3
"""Share of runs in which new owners need seconds to copy their slots."""
COPY_MAX_S = 0.5
"""Longest time for one page of slots in these runs. An owner with few keys needs eight pages."""


def node_count(seed: int) -> int:
    """Return the number of nodes for a seed."""
    return NODES[seed % len(NODES)]


def settings_of(seed: int) -> Settings:
    """Return the settings for a seed: the usual ones, a full cache, or short-lived hints and maybe little memory."""
    share = random.Random(f"settings/{seed}").random()
    if share >= LOST_HINTS_SHARE:
        return full_settings(SETTINGS) if share >= 1 - FULL_SHARE else SETTINGS
    memory = MEMORY_SMALL_BYTES if share < EVICTING_SHARE else SETTINGS.memory
    return replace(SETTINGS, hint_window=HINT_WINDOW_SHORT_S, memory=memory)


def copy_s_of(seed: int) -> float:
    """Return the time that a page of slots needs in the run of a seed."""
    rng = random.Random(f"copy/{seed}")
    return rng.uniform(0, COPY_MAX_S) if rng.random() < SLOW_COPY_SHARE else 0.0


class ClaimsRun(RandomFaults):
    """One seed: a plan from the simulation's random source, and its history."""

    def __init__(self, seed: int, nodes: int = 0) -> None:
        """`nodes` 0 selects `node_count` of the seed."""
        count = nodes or node_count(seed)
        ids = [f"n{number}" for number in range(1, count + 1)]
        copy_s = copy_s_of(seed)
        settings = settings_of(seed)
        run = Run(
            scenario="claims",
            nodes=tuple(ids),
            replicas=SETTINGS.replicas,
            unix_ms_at_zero=0,
            clock_skew_max_ms=SKEW_MAX_MS,
            request_timeout_s=SETTINGS.request_timeout,
            settle_s=SETTLE_S,
            ring_within_s=HEAL_MAX_S,
            evicts=settings.memory == MEMORY_SMALL_BYTES,
            seed=seed,
            replay=replay_command(seed, count),
        )
        self.simulation = RecordedSimulation(seed, settings=settings, run=run)
        self.simulation.copy_s = copy_s
        super().__init__(self.simulation, ids, FAULTS_END_S)
        self.keys = [b"plain-%d" % number for number in range(PLAIN_KEYS)]
        self.keys += [b"deleted-%d" % number for number in range(DELETED_KEYS)]
        self.keys += [b"fleeting-%d" % number for number in range(FLEETING_KEYS)]
        self._bulk = BulkClient(self.simulation)
        self._full = FullCache(self.simulation, ids) if settings.memory == MEMORY_BYTES else None
        self._written = 0
        self._value_bytes = VALUE_LARGE_BYTES if run.evicts else 0

    def run(self) -> Report:
        """Play the whole run, and judge it. Raises AssertionError when the cluster itself fails."""
        simulation = self.simulation
        simulation.tick_etcd(0.5, FAULTS_END_S + CATCH_UP_WITHIN_S + REPAIR_S + 60)
        simulation.record("plan", ", ".join(self.kinds + ["kill"] * self.kills))
        for number, node_id in enumerate(self.ids):
            simulation.clock_offsets_ms[node_id] = self._skew_ms()
            simulation.at(number * 0.2, lambda node_id=node_id: simulation.start(node_id))
        for number in range(PROCESSES):
            simulation.at(WARM_S + number * 0.01, lambda process=f"c{number}": self._act(process))
        updates = UpdateClient(simulation)
        updates.start(WARM_S, FAULTS_END_S + CALM_S)
        if simulation.seed % 2 == 0:
            self._bulk.start(WARM_S, FAULTS_END_S + CALM_S)
        if self._full:
            self._full.start(FAULTS_END_S + CALM_S)
        self._begin_faults(WARM_S + 1)
        simulation.at(FAULTS_END_S + CALM_S, self._correct_clocks)
        simulation.run_until(FAULTS_END_S + 1)
        self._heal()
        self._wait_until_in_sync()
        simulation.wait(REPAIR_S)
        assert simulation.is_in_sync(self.ids), f"the nodes were in sync, but are not any more: {self._readiness()}"
        if not self._full:  # Anti-entropy adds nothing to a full node, so only reads repair it.
            simulation.take_stock(self.keys)
        self._read_back()
        simulation.take_stock(self.keys)
        if self._full:  # Time passes in this check, so it comes before the history is judged.
            simulation.history.sort()
            self._full.check(keeps_data=not Facts(simulation.history).eras_s)
        simulation.check_buffers()
        simulation.history.sort()
        report = check(simulation.history)
        report.verdicts += self._client_verdicts(updates)
        return report

    def _client_verdicts(self, updates: UpdateClient) -> list[Verdict]:
        facts = Facts(self.simulation.history)

        def keeps_data(from_s: float, until_s: float) -> bool:
            return not facts.may_miss and not any(from_s <= at_s <= until_s for at_s in facts.eras_s)

        def keeps_unused_data(from_s: float, until_s: float) -> bool:
            return not self._full and keeps_data(from_s, until_s)

        return self._bulk.verdicts(keeps_unused_data) + updates.verdicts(keeps_data)

    def _wait_until_in_sync(self) -> None:
        simulation = self.simulation
        while not simulation.is_in_sync(self.ids):
            if simulation.now_s > FAULTS_END_S + CATCH_UP_WITHIN_S:
                raise AssertionError(f"not in sync {CATCH_UP_WITHIN_S:g} s after the last fault: {self._readiness()}")
            simulation.wait(0.5)

    def _readiness(self) -> dict[NodeId, tuple[str, ...]]:
        return {node_id: self.simulation.node(node_id).readiness() for node_id in self.ids}

    def _read_back(self) -> None:
        simulation = self.simulation
        for node_id in self.ids:
            for key in self.keys:
                simulation.ask_as(f"last-{node_id}", node_id, ReadRequest(key))
            simulation.wait(0.1)
        simulation.wait(CLIENT_TIMEOUT_S + 1)

    # --- clients ------------------------------------------------------------------------------------------

    def _act(self, process: str) -> None:
        """Send a request of a process, and schedule its next one."""
        simulation, rng = self.simulation, self.simulation.rng
        if simulation.now_s > FAULTS_END_S + CALM_S:
            return
        node_id = rng.choice(self.ids)
        if rng.random() < BATCH_SHARE:
            simulation.ask_together(process, node_id, [self._request() for _ in range(BATCH_REQUESTS)])

        def go_on() -> None:
            simulation.at(simulation.now_s + rng.expovariate(1 / THINK_S), lambda: self._act(process))

        simulation.ask_as(process, node_id, self._request(), go_on)

    def _request(self) -> ReadRequest | WriteRequest:
        rng = self.simulation.rng
        if rng.random() < COLD_SHARE and not self._full:
            self.keys.append(b"cold-%d" % len(self.keys))
            return WriteRequest(self.keys[-1], self._new_value())
        key = rng.choice(self.keys[:HOT_KEYS])
        quorum = rng.choices((None, "1", "all"), (88, 8, 4))[0]
        if rng.random() < 0.5:
            return ReadRequest(key, quorum)
        request = WriteRequest(key, None, quorum=quorum, is_sloppy=rng.random() < SLOPPY_SHARE)
        if key.startswith(b"plain") or rng.random() < 0.7:
            request.value = self._new_value()
            if key.startswith(b"fleeting") and rng.random() < 0.5:
                request.ttl_ms = rng.choice(FLEETING_MS)
        return request

    def _new_value(self) -> bytes:
        self._written += 1
        name = b"v%d" % self._written
        if not self._value_bytes:
            return around_threshold(name, self._written)
        return (name + b" " + incompressible(self._value_bytes))[: self._value_bytes]


def replay_command(seed: int, node_count: int) -> str:
    """Return the command that repeats a run and prints its event log."""
    return f"python -m zephyr.chaos.simulate --scenario claims --seed {seed} --nodes {node_count} --log"


class Played(NamedTuple):
    """Result of one seed."""

    seed: int
    node_count: int
    log_digest: str
    report: Report | None
    """None: the run itself failed."""
    failure: str
    """The promises or assertions that failed. Empty: none did."""

    def figures(self) -> dict[str, float]:
        """Return the figures for a table of many runs: how much each check judged, and the violations that it found."""
        values: dict[str, float] = {}
        if self.report is not None:
            values = {"operations": self.report.operations, "served": self.report.served}
            for verdict in self.report.verdicts:
                values |= {
                    f"judged {verdict.name}": verdict.judged,
                    f"unjudged {verdict.name}": verdict.unknown,
                    f"violations {verdict.name}": verdict.violation_count,
                }
        return values


def play_seed(seed: int, nodes: int = 0) -> Played:
    """Play one seed. An exception becomes part of the result."""
    return play_run(ClaimsRun(seed, nodes))


RecordedRun: TypeAlias = ClaimsRun | MixedRun | RestartsRun | MessagesRun | TrackingRun


def play_run(run: RecordedRun) -> Played:
    """Play a run that has a history. An exception becomes part of the result."""
    report, failure = None, ""
    page = PageJudge(run.simulation)
    try:
        report = run.run()
        failure = "; ".join(f"{item.name} {item.violation_count}x: {item.violations[0].text}" for item in report.red)
    except Exception as error:  # noqa: BLE001  # any failure of a run is its result
        place = traceback.extract_tb(error.__traceback__)[-1]
        failure = f"{type(error).__name__}: {error} ({place.name}:{place.lineno})"
    return Played(run.simulation.seed, len(run.ids), log_digest(run.simulation.log), report, failure or page.failure)
