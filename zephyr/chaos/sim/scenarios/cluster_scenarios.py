"""Random runs of whole nodes under faults of etcd, the network and processes. One seed is one run.

Faults of all kinds that `RandomRun` has come for a minute, several at a time. Then all faults end, and every node runs
again. These conditions must hold:

- the invariants of each node, after each of its events;
- nodes that use the same ring version have the same owners, and no node returns to an older version;
- the ring of a node is never empty again;
- a value that is read was written before;
- `HEAL_MAX_S` after the last fault, all nodes are registered, and their rings are equal and contain all nodes;
- after that, each node can read a value that was written through any node;
- in half of the runs memory is full, and a working set that outlived the crashes has all its copies (`full_cache`);
- no update is ever applied twice, and after the faults all updates are atomic (`update_client`);
- scans and flushes run all the time, and after the faults they omit and leave no key (`bulk_client`).
"""

import hashlib
import traceback
from collections.abc import Callable

from zephyr.chaos.sim.clients.bulk_client import BulkClient
from zephyr.chaos.sim.clients.full_cache import FullCache, full_settings
from zephyr.chaos.sim.clients.update_client import UpdateClient
from zephyr.chaos.sim.judges.page_judge import PageJudge
from zephyr.chaos.sim.nemesis.faults import HEAL_MAX_S, SETTINGS, FaultyCluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.chaos.values import around_threshold
from zephyr.protocol.model import NO_RING, NodeId, Outcome, ReadRequest, RingVersion, WriteRequest
from zephyr.store.record import record_value

FAULTS_S = 60.0
"""Time for which faults are injected."""
SETTLE_S = 30.0
"""Time after that for rounds of probes to find that UDP works again. Nodes with a bad local health probe slowly."""
BULK_AFTER_S = 3.0
"""Time for which scans, flushes and updates are judged, once the rings are equal."""
SAMPLE_S = 0.5
"""Time between two comparisons of the nodes' rings."""


class RandomRun(FaultyCluster):
    """One seed: a plan from the simulation's random source."""

    def __init__(self, seed: int, node_count: int) -> None:
        ids = [f"n{number}" for number in range(1, node_count + 1)]
        is_full = seed % 4 >= 2
        super().__init__(Simulation(seed, settings=full_settings(SETTINGS) if is_full else SETTINGS), ids, FAULTS_S)
        self._full = FullCache(self.simulation, ids) if is_full else None
        self.written: dict[bytes, list[bytes]] = {}
        self.reads: list[tuple[bytes, tuple[str, int]]] = []
        self.answered = 0
        self._owners: dict[RingVersion, tuple[NodeId, ...]] = {}
        self._versions: dict[str, RingVersion] = {}
        """The ring that each process showed last, by its address."""
        self._count = 0

    def run(self) -> None:
        """Play the whole run. Raises AssertionError when a condition does not hold."""
        simulation = self.simulation
        simulation.tick_etcd(0.5, FAULTS_S + HEAL_MAX_S + SETTLE_S + 10)
        for number, node_id in enumerate(self.ids):
            simulation.at(number * 0.3, lambda node_id=node_id: simulation.start(node_id))
        for at_s in range(5, int(FAULTS_S)):
            if simulation.rng.random() < 0.25:
                simulation.at(at_s + simulation.rng.random(), self._fault)
        for step in range(int(FAULTS_S * 4)):
            simulation.at(2 + step / 4, self._client)
        simulation.at(SAMPLE_S, self._sample)
        BulkClient(simulation).start(5, FAULTS_S)
        updates = UpdateClient(simulation)
        updates.start(5, FAULTS_S)
        if self._full:
            self._full.start(FAULTS_S)
        simulation.run_until(FAULTS_S + 1)
        self._heal()
        simulation.run_until(FAULTS_S + 1 + HEAL_MAX_S)
        self._check_rings()
        simulation.wait(SETTLE_S)
        self._check_authority()
        self._check_service()
        self._check_reads()
        self._check_scans_and_flushes()
        self._check_updates(updates)
        if self._full:
            self._full.check(keeps_data=False)
        simulation.check_buffers()

    def _fault(self) -> None:
        faults: list[Callable[[], None]] = [
            self._crash, self._restart, self._leave, self._pause, self._split, self._cut_peers,
            self._cut_one_way, self._block_udp, self._toggle_loss, self._toggle_etcd,
            self._cut_from_etcd, self._cut_all_from_etcd, self._wipe_etcd, self._wipe_silently,
            self._stick_watch, self._delay_watch, self._compact, self._elect, self._revoke_all,
            self._delete_registration, self._restart_in_order, self._toggle_writes, self._make_unfit, self._make_unfit,
        ]  # fmt: skip
        self.simulation.rng.choice(faults)()

    def _sample(self) -> None:
        """Check that equal versions have equal owners, and that no node returns to an older version."""
        for simulated in self.simulation.nodes.values():
            view = simulated.node.view
            owners = self._owners.setdefault(view.version, view.owners)
            assert owners == view.owners, f"{simulated.address} has other owners in ring {view.number}"
            before = self._versions.get(simulated.address, NO_RING)
            assert view.version >= before, f"{simulated.address} went back to ring {view.number}"
            self._versions[simulated.address] = view.version
        if self.simulation.now_s < FAULTS_S:
            self.simulation.at(self.simulation.now_s + SAMPLE_S, self._sample)

    def _client(self) -> None:
        """Write or read one key through a random node."""
        node_id = self._pick()
        if node_id is None or not self._runs(node_id):
            return
        key = b"key-%d" % self.simulation.rng.randrange(20)
        if self.simulation.rng.random() < 0.5:
            self._count += 1
            value = around_threshold(b"value-%d" % self._count, self._count)
            self.written.setdefault(key, []).append(value)
            self.simulation.submit(node_id, WriteRequest(key, value))
            return
        result = self.simulation.submit(node_id, ReadRequest(key))
        if isinstance(result, Outcome):
            self._check_read(key, result)
        else:
            self.reads.append((key, result))

    def _check_service(self) -> None:
        simulation = self.simulation
        for node_id in self.ids:
            key, value = f"final-{node_id}".encode(), f"through-{node_id}".encode()
            self.written[key] = [value]
            outcome = simulation.ask(node_id, WriteRequest(key, value), wait_s=0.5)
            assert outcome.failure is None, f"write through {node_id}: {outcome}"
            for reader in self.ids:
                outcome = simulation.ask(reader, ReadRequest(key), wait_s=0.1)
                assert outcome.record is not None, f"read through {reader}: {outcome}"
                assert outcome.record.endswith(value), f"read through {reader} another value"

    def _check_scans_and_flushes(self) -> None:
        simulation, bulk = self.simulation, BulkClient(self.simulation)
        bulk.start(simulation.now_s, simulation.now_s + BULK_AFTER_S)
        simulation.wait(BULK_AFTER_S)
        verdicts = bulk.verdicts(keeps_data=lambda *_: True)
        assert any(verdict.judged for verdict in verdicts), "no scan was completed"
        for verdict in verdicts:
            assert not verdict.violations, verdict.violations[0].text

    def _check_updates(self, during_faults: UpdateClient) -> None:
        simulation, afterwards = self.simulation, UpdateClient(self.simulation)
        afterwards.start(simulation.now_s, simulation.now_s + BULK_AFTER_S)
        simulation.wait(BULK_AFTER_S)
        verdicts = afterwards.verdicts(lambda *_: True)
        assert all(verdict.judged for verdict in verdicts), "no updates succeeded"
        for verdict in verdicts + during_faults.verdicts(lambda *_: False):
            assert not verdict.violations, verdict.violations[0].text

    def _check_reads(self) -> None:
        for key, request in self.reads:
            outcome = self.simulation.outcomes.get(request)
            if outcome is not None:
                self._check_read(key, outcome)
        assert self.answered > 0, "no read was answered, so the run shows nothing"

    def _check_read(self, key: bytes, outcome: Outcome) -> None:
        if outcome.failure is None:
            self.answered += 1
            if outcome.record is not None:
                value = record_value(outcome.record)
                assert value in self.written.get(key, []), f"{key!r} was read as {value!r}, which no client wrote"


def log_digest(log: list[str]) -> str:
    """Return a short hash of an event log."""
    return hashlib.sha256("\n".join(log).encode()).hexdigest()[:16]


def run_seed(seed: int, node_count: int = 5) -> tuple[int, str, str]:
    """Run one seed. Return the seed, the digest of its log, and the failure or an empty text."""
    run = RandomRun(seed, node_count)
    page = PageJudge(run.simulation)
    try:
        run.run()
    except Exception as error:  # noqa: BLE001  # any failure of a run is its result
        place = traceback.extract_tb(error.__traceback__)[-1]
        return seed, log_digest(run.simulation.log), f"{type(error).__name__}: {error} ({place.name}:{place.lineno})"
    return seed, log_digest(run.simulation.log), page.failure
