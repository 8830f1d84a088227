"""Random runs with saved restarts, under the mixed workload. One seed is one run of a few *episodes*.

    in an episode     what may happen before all nodes are in sync again
    one node stops    mass deletions, also while it checks its file; another node crashes; its file is lost, damaged or
                      an older one; etcd is wiped; it comes too late; it crashes while it checks
    all nodes stop    the same, with staggered signals and ordered starts. The others go on without a late node, or
                      serve while one stays away. A node has died just before, so that the ring is changing
    during either     some nodes cannot reach etcd; a node is paused, for a moment or until the others have exited;
                      a node expects that its file will not fit
    after either      some or all nodes stop once more, at any time after their start

Nodes have so little memory that a mass deletion makes them forget all earlier ones. Two checks judge a run:
`zephyr.chaos.checks.values` the keys of the workload, and `Ledger` some keys that rest.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from zephyr.chaos.checks.history import Run
from zephyr.chaos.checks.troubles import LOST_FILE
from zephyr.chaos.checks.values import check_values
from zephyr.chaos.checks.verdicts import Report
from zephyr.chaos.long_keys import has_long_keys
from zephyr.chaos.mixed.workload import Workload
from zephyr.chaos.sim.clients.mixed_client import MixedClients
from zephyr.chaos.sim.judges.ledger import Ledger
from zephyr.chaos.sim.judges.recorded import SETTLE_S, RecordedSimulation
from zephyr.chaos.sim.nemesis.faults import SETTINGS, FaultyCluster
from zephyr.config import Settings
from zephyr.protocol.events import EvictionRequested, SilentEvictionRequested, StateRoomChanged
from zephyr.protocol.model import NodeId

SHAPES = ((3, 3), (4, 3), (5, 3), (3, 3), (5, 3), (4, 3), (1, 3), (3, 2), (3, 1), (5, 5), (2, 3))
"""Nodes and replicas. The seed selects one pair."""
EPISODES = 3
MEMORY_BYTES = 192 << 10
"""A node remembers 40 tombstones and 128 ghosts."""
LONG_KEYS_MEMORY_BYTES = 3 * MEMORY_BYTES
"""The long keys alone take 180 KB, and a full node would evict the keys that rest."""
PACKED_MAX = (SETTINGS.packed_max, 1)
"""The seed selects whether all hashes, sets and sorted sets are large."""
RESTART_GRACE_S = 8.0
BURST_EVERY_S = 0.15
STEP_S = 0.05
WITHIN_S = 90.0
"""Limit of each wait."""
SKEWS_MS = (0, 0, 20, 100)
CHECK_DELAYS_S = (0.0, 0.0, 0.1, 0.3)
"""Time that a page needs, so that things can happen during a check."""
AGAIN_SHARE = 0.3
"""Share of the episodes with a second restart."""
HINDERED_SHARE = 0.3
"""Share of the stops in which nodes cannot reach etcd, and likewise of those with a pause or a full disk."""
PAUSES_S = (0.3, 1.5, 6.0, 15.0)


def node_count(seed: int) -> int:
    """Return the number of nodes for a seed."""
    return SHAPES[seed % len(SHAPES)][0]


def replay_command(seed: int, node_count: int) -> str:
    """Return the command that repeats a run and prints its violations."""
    return f"python -m zephyr.chaos.simulate --scenario restarts --seed {seed} --nodes {node_count}"


class RestartsRun(FaultyCluster):
    """One seed."""

    simulation: RecordedSimulation

    def __init__(self, seed: int, nodes: int = 0) -> None:
        """`nodes` 0 selects `node_count` of the seed."""
        self._rng = rng = random.Random(f"restarts/{seed}")
        self._hindering_rng = random.Random(f"restarts/{seed}/hindering")
        self._disk_rng = random.Random(f"restarts/{seed}/disks")
        ids = [f"n{number}" for number in range(1, (nodes or node_count(seed)) + 1)]
        memory = LONG_KEYS_MEMORY_BYTES if has_long_keys(seed) else MEMORY_BYTES
        settings = replace(
            SETTINGS, redis="6379", replicas=SHAPES[seed % len(SHAPES)][1], memory=memory, state_dir="state",
            shutdown_delay=1.0, restart_grace=RESTART_GRACE_S, packed_max=PACKED_MAX[seed % len(PACKED_MAX)],
        )  # fmt: skip
        self._copies = min(settings.replicas, len(ids))
        run = Run(
            "restarts", tuple(ids), self._copies, 0, rng.choice(SKEWS_MS), settings.request_timeout, SETTLE_S,
            seed=seed, replay=replay_command(seed, len(ids)),
        )  # fmt: skip
        self._workload = self._new_workload(seed, ids, settings)
        super().__init__(RecordedSimulation(seed, settings=settings, run=run, keys=self._workload.keys), ids, 0.0)
        self._clients = MixedClients(self.simulation)
        self._ledger = Ledger(self.simulation, rng, self._wait_until)
        self._is_loaded = True
        self._old_files: dict[NodeId, bytes] = {}
        self._is_rough = False

    def _new_workload(self, seed: int, ids: list[NodeId], settings: Settings) -> Workload:
        return Workload(
            self._rng,
            ids,
            has_scripts=settings.runs_scripts,
            flushes_all=False,
            is_simulated=True,
            has_long_keys=has_long_keys(seed),
        )

    def run(self) -> Report:
        """Play the whole run, and judge it. Raises AssertionError when the cluster itself fails."""
        simulation, rng = self.simulation, self._rng
        simulation.tick_etcd(0.5, 10 * EPISODES * WITHIN_S)
        for node_id in self.ids:
            skew_ms = simulation.history.run.clock_skew_max_ms
            simulation.clock_offsets_ms[node_id] = rng.randint(-skew_ms, skew_ms)
            simulation.start(node_id)
        self._wait_for_sync()
        self.simulation.wait(SETTLE_S)
        self._burst()
        for _ in range(EPISODES):
            self._episode()
        self._is_loaded = False
        self._wait_until(lambda: not self._clients.open_count, "a request was never answered")
        for client in self._workload.read_back():
            self._clients.start(client)
        self._wait_until(lambda: not self._clients.open_count, "a request was never answered")
        simulation.check_buffers()
        simulation.history.sort()
        report = self._judge()
        return Report([*report.verdicts, *self._ledger.verdicts()], report.operations, report.served)

    def _judge(self) -> Report:
        return check_values(self.simulation.history)

    def _burst(self) -> None:
        if self._is_loaded:
            for client in self._workload.burst(self.simulation.now_s):
                self._clients.start(client)
            self.simulation.at(self.simulation.now_s + self._rng.expovariate(1 / BURST_EVERY_S), self._burst)

    # --- episodes -----------------------------------------------------------------------------------------

    def _episode(self) -> None:
        simulation, rng = self.simulation, self._rng
        self._ledger.fill()
        self._is_rough = rng.random() < 0.65
        simulation.copy_s = rng.choice(CHECK_DELAYS_S)
        if len(self.ids) == 1 or rng.random() < 0.5:
            self._restart_all()
        else:
            self._restart_one(rng.choice(self.ids))
        if rng.random() < AGAIN_SHARE:
            self._restart_again()
        self._wait_for_sync()
        self._ledger.read_back()
        self._ledger.check_reports()

    def _restart_one(self, node_id: NodeId) -> None:
        simulation, rng = self.simulation, self._rng
        simulation.record("plan", f"{node_id} restarts")
        self._stop([node_id])
        if self._spoil_file(node_id):
            simulation.fault("kill", (node_id,), simulation.now_s, simulation.now_s, "its file")
        self._change_keys()
        self._maybe_wipe_etcd()
        crashed = self._maybe_crash([item for item in self.ids if item != node_id], 0.3)
        self.simulation.wait(rng.uniform(0.5, 2.0))
        if self._happens(0.2):
            self.simulation.wait(RESTART_GRACE_S)
            self._ledger.watch.note_lost_file(node_id)
        for item in rng.sample([node_id, *crashed], 1 + len(crashed)):
            self._start(item)
            self.simulation.wait(rng.uniform(0, 1.0))
        self._disturb_check([node_id])

    def _restart_all(self) -> None:
        simulation, rng = self.simulation, self._rng
        simulation.record("plan", "all restart")
        if rng.random() < 0.5:
            self._change_keys()
        self._maybe_change_ring()
        running = list(filter(simulation.is_running, self.ids))
        self._stop(rng.sample(running, len(running)))
        is_wiped = self._maybe_wipe_etcd()
        for node_id in self.ids:
            if self._spoil_file(node_id, may_be_older=not is_wiped):
                self._note_lost_file(node_id)
        self.simulation.wait(rng.uniform(0.5, 2.0))
        late = rng.sample(self.ids, rng.randrange(1, len(self.ids))) if self.ids[1:] and self._happens(0.2) else []
        away = [rng.choice(self.ids)] if not late and self._copies > 1 and rng.random() < 0.3 else []
        early = [node_id for node_id in self.ids if node_id not in late + away]
        for node_id in early:
            self._start(node_id)
            self.simulation.wait(rng.uniform(0, 1.0))
        if late:
            for node_id in late:
                self._note_lost_file(node_id)
            self._go_on_without(late, early)
            self._change_keys()
            for node_id in late:
                self._start(node_id)
        for node_id in away:
            self._stay_away(node_id)
        self._disturb_check(self.ids)

    def _go_on_without(self, late: list[NodeId], early: list[NodeId]) -> None:
        """Wait until the late members are removed. If the grace time does not do that, evict them."""
        simulation = self.simulation
        evicts_s = simulation.now_s + 2 * RESTART_GRACE_S
        self._wait_until(lambda: simulation.is_serving(early) or simulation.now_s > evicts_s, "no time has passed")
        record = simulation.node(early[0]).record
        if record is not None and record.full_stop is not None:
            for node_id in late:
                simulation.order(early[0], EvictionRequested(node_id))
        elif simulation.node(early[0]).reconciler.announced_outvoted:
            simulation.order(early[0], SilentEvictionRequested())
        self._wait_until(lambda: simulation.is_serving(early), "the others did not go on")

    def _maybe_change_ring(self) -> None:
        """Perhaps kill a node, and wait until the others have begun to replace it, or a little longer."""
        simulation = self.simulation
        if crashed := self._maybe_crash(self.ids if self.ids[1:] else [], 0.3):
            self._note_lost_file(crashed[0])
            others = [item.node for item in simulation.nodes.values()]
            self._wait_until(lambda: any(crashed[0] not in node.view.owners for node in others), "nobody healed")
            self.simulation.wait(self._rng.uniform(0, 0.5))

    def _stay_away(self, node_id: NodeId) -> None:
        """Read and write while a member is not back from a full stop. Perhaps restart the others. Then start it."""
        simulation, since_s = self.simulation, self.simulation.now_s
        simulation.record("plan", f"{node_id} stays away")
        self.simulation.wait(RESTART_GRACE_S / 4)
        self._ledger.read_back(may_fail=True)
        self._ledger.change()
        if self._rng.random() < AGAIN_SHARE:
            self._restart_again()
        is_late = simulation.now_s > since_s + RESTART_GRACE_S - 1.0  # The last of the others started up to 1 s ago.
        records = [simulation.node(item).record for item in filter(simulation.is_running, self.ids)]
        if is_late and any(record is not None and record.place(node_id) is None for record in records):
            self._note_lost_file(node_id)
        self._start(node_id)

    def _restart_again(self) -> None:
        """Stop all nodes that run, or one of them, before they are in sync. Then start them."""
        simulation, rng = self.simulation, self._rng
        self.simulation.wait(rng.uniform(0, 1.5))
        running = list(filter(simulation.is_running, self.ids))
        node_ids = rng.sample(running, rng.choice((1, len(running))))
        simulation.record("plan", f"{', '.join(node_ids)} restart again")
        self._stop(node_ids)
        for node_id in node_ids:
            self._start(node_id)
            self.simulation.wait(rng.uniform(0, 0.5))

    def _disturb_check(self, restarted: list[NodeId]) -> None:
        for node_id in self._maybe_crash(restarted, 0.15):
            self._note_lost_file(node_id)
            self.simulation.wait(0.5)
            self._start(node_id)
        if self._rng.random() < 0.4:
            self._change_keys()

    # --- steps --------------------------------------------------------------------------------------------

    def _happens(self, share: float) -> bool:
        return self._is_rough and self._rng.random() < share

    def _change_keys(self) -> None:
        self._ledger.change()
        self._ledger.delete_many()

    def _stop(self, node_ids: list[NodeId]) -> None:
        """Signal these nodes within the shutdown delay, and wait for their ends."""
        simulation, began_s = self.simulation, self.simulation.now_s
        self._hinder_stop()
        for node_id in node_ids:
            simulation.leave(node_id)
            self.simulation.wait(self._rng.uniform(0, 0.7 * simulation.settings.shutdown_delay / len(node_ids)))
        self._wait_until(lambda: all(simulation.nodes[item].stopped for item in node_ids), "a node did not stop")
        processes = simulation.nodes.values()
        self._wait_until(lambda: all(item.resumes_s <= simulation.now_s for item in processes), "a pause did not end")
        if simulation.cut_from_etcd:
            simulation.fault("etcd", tuple(simulation.cut_from_etcd), began_s, simulation.now_s)
            simulation.cut_etcd()

    def _hinder_stop(self) -> None:
        """Perhaps cut some nodes off from etcd, pause one within the shutdown delay, or fill the disk of one."""
        simulation, rng = self.simulation, self._hindering_rng
        running = list(filter(simulation.is_running, self.ids))
        if self._is_rough and rng.random() < HINDERED_SHARE:
            simulation.cut_etcd(*rng.sample(running, rng.choice((1, rng.randint(1, len(running))))))
            simulation.record("etcd", f"unreachable for {', '.join(simulation.cut_from_etcd)}")
        if self._is_rough and rng.random() < HINDERED_SHARE:
            at_s = simulation.now_s + rng.uniform(0, 1.5 * simulation.settings.shutdown_delay)
            simulation.at(at_s, self._pause_for, rng.choice(running), rng.choice(PAUSES_S))
        if self._is_rough and self._disk_rng.random() < HINDERED_SHARE:
            node_id = self._disk_rng.choice(running)
            simulation.record(node_id, "disk full")
            simulation.order(node_id, StateRoomChanged("its disk is full"))  # `_spoil_file` cuts files short.

    def _pause_for(self, node_id: NodeId, lasts_s: float) -> None:
        if self.simulation.is_running(node_id):
            self.simulation.pause(node_id, lasts_s)

    def _start(self, node_id: NodeId) -> None:
        if node_id in self.simulation.nodes:
            self.simulation.crash(node_id)
        self.simulation.start(node_id)

    def _maybe_crash(self, node_ids: list[NodeId], share: float) -> list[NodeId]:
        if not node_ids or not self._happens(share):
            return []
        node_id = self._rng.choice(node_ids)
        self.simulation.crash(node_id)
        return [node_id]

    def _maybe_wipe_etcd(self) -> bool:
        if is_wiped := self._happens(0.25):
            self.simulation.fault("etcd", (), self.simulation.now_s, self.simulation.now_s, "wiped")
            self._wipe_etcd()
        return is_wiped

    def _spoil_file(self, node_id: NodeId, *, may_be_older: bool = True) -> bool:
        """Perhaps lose or damage the file of a node, or put an older one in its place. Return whether that happened."""
        files, rng = self.simulation.files, self._rng
        file, older = files.get(node_id, b""), self._old_files.get(node_id, b"")
        if not file:
            return False
        self._old_files[node_id] = file
        if not self._happens(0.25):
            return False
        at = rng.randrange(len(file))
        spoiled = {"lost": b"", "cut": file[:at], "damaged": file[:at] + bytes([file[at] ^ 0x40]) + file[at + 1 :]}
        if older and may_be_older:
            spoiled["older"] = older
        how = rng.choice(list(spoiled))
        files[node_id] = spoiled[how]
        self.simulation.record(node_id, f"file {how}")
        self._ledger.watch.note_lost_file(node_id)
        return True

    def _note_lost_file(self, node_id: NodeId) -> None:
        self.simulation.fault(LOST_FILE, (node_id,), self.simulation.now_s, self.simulation.now_s)
        self._ledger.watch.note_lost_file(node_id)

    # --- time ---------------------------------------------------------------------------------------------

    def _wait_until(self, is_done: Callable[[], bool], failure: str) -> None:
        self.simulation.until(is_done, WITHIN_S, poll_s=STEP_S, failure=failure)

    def _wait_for_sync(self) -> None:
        self._wait_until(lambda: self.simulation.is_in_sync(self.ids), "the nodes did not get in sync")
