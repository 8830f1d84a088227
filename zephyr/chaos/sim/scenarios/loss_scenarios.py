"""Runs that compare the reports of lost data with what was really lost. One seed is one run.

A run has harmless episodes, each as soon as the cluster has healed from the last, then a harmful one, and then one more
that is harmless. Before each, keys are written to a bare majority of their owners, and more are written all the time.

- A harmless episode loses no key, and neither adds a report nor changes one.
- A harmful episode loses only what `zephyr.chaos.checks.excuses` allows, and the slot of each lost key is in a report.
- Each reported slot has lost an owner.
- No key outlives a report that calls its slot lost.
- If nodes are killed at once, the report has exactly the slots that lost all owners, or a majority.
- All nodes have the same reports.
"""

import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import reduce
from itertools import count
from operator import or_

from zephyr.chaos.sim.judges.page_judge import PageJudge
from zephyr.chaos.sim.loss_watch import SPREAD_S, LossWatch
from zephyr.chaos.sim.loss_watch.copies import Copies
from zephyr.chaos.sim.nemesis.faults import PAUSES_S, SETTINGS
from zephyr.chaos.sim.scenarios.cluster_scenarios import log_digest
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.config import SLOTS, Settings
from zephyr.node import Node
from zephyr.protocol.loss_report import LossReport, slot_set
from zephyr.protocol.model import FlushRequest, NodeId, Outcome, ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot

KEYS_PER_EPISODE = 60
LOOK_S = 0.05
WAIT_MAX_S = 120.0
GAPS_S = (0.0, 0.01, 0.1, 0.4, 1.0, 3.0, 5.4, 6.0, 12.0, 20.0)
"""Times between faults: before a death is noticed, before the removal, during healing, and after it."""


class LossCluster:
    """A cluster with keys whose fate is known."""

    def __init__(self, seed: int, node_count: int, settings: Settings = SETTINGS) -> None:
        self.ids = [f"n{number}" for number in range(1, node_count + 1)]
        self.simulation = Simulation(seed, settings=replace(settings, join=tuple(f"{it}:79" for it in self.ids)))
        self.simulation.tick_etcd(0.5, 3600)
        self.rng = random.Random(f"losses/{seed}")
        self.watch = LossWatch(self.simulation)
        self._writes: dict[bytes, Outcome | tuple[str, int]] = {}
        self._slots: set[int] = set()
        self._names = (b"key-%d" % number for number in count())

    def nodes(self) -> list[Node]:
        """Return the nodes that run."""
        return [item.node for host, item in self.simulation.nodes.items() if self.simulation.is_running(host)]

    def wait(self, lasts_s: float) -> None:
        """Let time pass, and write some keys meanwhile."""
        simulation, end_s = self.simulation, self.simulation.now_s + lasts_s
        while simulation.now_s < end_s:
            simulation.run_until(min(end_s, simulation.now_s + LOOK_S))
            self.kill([host for host, item in simulation.nodes.items() if item.stopped])
            if self.nodes() and self.rng.random() < 0.2:
                self._write()

    def until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition."""
        end_s = self.simulation.now_s + WAIT_MAX_S
        while not condition():
            assert self.simulation.now_s < end_s, f"the cluster is stuck: {[str(it.record) for it in self.nodes()]}"
            self.wait(LOOK_S)

    def kill(self, node_ids: Iterable[NodeId]) -> None:
        """Kill these nodes at once."""
        for node_id in node_ids:
            self.simulation.crash(node_id)
        self.watch.look()

    def start_all(self) -> None:
        """Start the nodes that do not run."""
        for node_id in self.ids:
            if node_id not in self.simulation.nodes:
                self.simulation.start(node_id)

    def is_healed(self) -> bool:
        """Return whether the nodes that run are the ring, and have their data."""
        nodes = self.nodes()
        running = {node.settings.id for node in nodes}
        return len({node.view.version for node in nodes}) == 1 and all(
            node.record is not None
            and (node.record.step, node.record.absence) == ("settled", None)
            and set(node.record.ids) == running.difference(node.record.admin_commands.drained)
            and not (node.rebalancing.is_copying or node.readiness())
            for node in nodes
        )

    def heal(self) -> None:
        """Start all nodes, and wait until they have their data."""
        self.start_all()
        self.until(self.is_healed)

    def _write(self) -> bytes:
        key = next(name for name in self._names if key_slot(name) not in self._slots)
        self._slots.add(key_slot(key))
        self.watch.note_write(Copies(key))
        self._writes[key] = self.simulation.submit(self.rng.choice(self.nodes()).settings.id, WriteRequest(key, b"v"))
        return key

    def write_to_majorities(self) -> None:
        """Write keys, and take each from as many owners as may miss an acknowledged write."""
        keys = [self._write() for _ in range(KEYS_PER_EPISODE)]
        self.wait(LOOK_S)
        ring, nodes = self.nodes()[0].ring, self.simulation.nodes
        for key in keys:
            slot = key_slot(key)
            holders = [item for item in ring.owners(slot) if nodes[item].node.store.stored(slot, key)]
            self.rng.shuffle(holders)
            for node_id in holders[ring.owners_per_slot // 2 + 1 :]:
                nodes[node_id].node.store.drop_slot(slot, 2)
            self.watch.note_write(Copies(key))  # Those owners never had it.

    def _outcome(self, handle: Outcome | tuple[str, int]) -> Outcome | None:
        return handle if isinstance(handle, Outcome) else self.simulation.outcomes.get(handle)

    def acknowledged(self) -> set[bytes]:
        """Return the keys that should exist."""
        return {key for key, handle in self._writes.items() if (done := self._outcome(handle)) and not done.failure}

    def take_lost(self) -> set[bytes]:
        """Return those that no owner has, and forget them."""
        node_id, keys = self.nodes()[0].settings.id, sorted(self.acknowledged())
        reads = {key: self.simulation.submit(node_id, ReadRequest(key, quorum="all")) for key in keys}
        self.until(lambda: all(self._outcome(handle) for handle in reads.values()))
        outcomes = {key: outcome for key, handle in reads.items() if (outcome := self._outcome(handle))}
        assert not (failed := [it.detail for it in outcomes.values() if it.failure]), f"a read fails: {failed[0]}"
        lost = {key for key, outcome in outcomes.items() if outcome.record is None}
        self._writes = {key: handle for key, handle in self._writes.items() if key not in lost}
        return lost

    def reports(self) -> tuple[LossReport, ...]:
        """Wait until all nodes have assessed their losses, and return the reports, on which they must agree."""
        now = self.simulation.instant
        self.until(lambda: all(node.status(now()).data_loss.is_assessed for node in self.nodes()))
        self.wait(SPREAD_S)
        known = {node.status(now()).data_loss.reports for node in self.nodes()}
        assert len(known) == 1, f"the nodes disagree: {[_told(reports) for reports in known]}"
        return known.pop()

    def switch_etcd(self, *, is_up: bool) -> None:
        """Stop or start etcd."""
        simulation = self.simulation
        if is_up and not simulation.etcd_up:
            simulation.etcd.restart(simulation.now_s)
        simulation.etcd_up = is_up
        simulation.break_watches()

    def split(self, side: list[NodeId], *, reaches_etcd: bool = False) -> None:
        """Cut these nodes off from the others. No nodes end the partition."""
        simulation = self.simulation
        simulation.cuts.clear()
        simulation.cuts.update({(a, b): True for a in self.ids for b in self.ids if (a in side) != (b in side)})
        simulation.cut_etcd(*([] if reaches_etcd else side))
        self.watch.look()

    def stop(self, node_ids: list[NodeId]) -> None:
        """Stop these nodes gracefully, and wait for their exits."""
        for node_id in node_ids:
            self.simulation.leave(node_id)
        self.until(lambda: self.simulation.nodes.keys().isdisjoint(node_ids))

    def slots_with(self, node_ids: Iterable[NodeId], at_least: int) -> int:
        """Return the set of the slots that have so many of these nodes among their owners."""
        among, table = set(node_ids), self.nodes()[0].ring.owners_of_range(range(SLOTS))
        return slot_set(slot for slot, owners in enumerate(table) if len(among.intersection(owners)) >= at_least)

    def result(self, case: Case, play: Callable[[], dict[str, float]], *, keeps_log: bool) -> Result:
        """Play a run on this cluster, and return its figures or its failure."""
        failure, figures = "", {}
        page = PageJudge(self.simulation)
        try:
            figures = play()
        except Exception as error:  # noqa: BLE001  # any failure of a run is its result
            failure = f"{type(error).__name__}: {error}"
        log = self.simulation.log
        return Result(case, figures, failure or page.failure, log_digest(log), log if keeps_log else None)


class LossRun(LossCluster):
    """The episodes of one seed, which also selects the settings."""

    def __init__(self, seed: int, node_count: int) -> None:
        rng = random.Random(f"settings/{seed}")
        replicas, state_dir = rng.choice((1, 2, 3, 3, 3, 3, 5)), rng.choice(("", "", "state"))
        settings = replace(SETTINGS, replicas=replicas, state_dir=state_dir, restart_grace=30)
        self._has_etcd = seed % 5 != 0
        """Without etcd and state folders, the ring survives only in a node. So one stays up."""
        super().__init__(seed, node_count, settings if self._has_etcd else replace(settings, etcd=()))
        self.simulation.copy_s = rng.choice((0.0, 0.05, 0.2))
        self._owners = min(replicas, node_count)

    def run(self) -> dict[str, float]:
        """Play the run, and return its figures. Raises AssertionError."""
        self.heal()
        self._play_harmless(3, ())
        self.write_to_majorities()
        before = self.acknowledged()
        self._play(self._kill_at_once, self._random_faults, self._random_faults)
        reports = self.reports()
        with self.watch.reading():
            lost = self.take_lost()
        for key in sorted(lost):
            assert self.watch.excuse_miss(key), f"{key!r} is lost against the guarantees"
            assert any(it.state_of(key_slot(key)) for it in reports), f"{key!r} is lost, unlike {_told(reports)}"
        assert not (false := list(self.watch.reports.false())), f"a false report: {false[0]}"
        for key in sorted(before - lost):
            assert all(it.state_of(key_slot(key)) != "lost" for it in reports), f"{key!r} outlives {_told(reports)}"
        self._play_harmless(1, reports)
        return {"keys": len(before), "lost keys": len(lost), "reports": len(reports)}

    def _play(self, *episodes: Callable[[], None]) -> None:
        episode = self.rng.choice(episodes)
        self.simulation.record("episode", episode.__name__)
        episode()
        self.heal()

    def _some(self, at_most: int) -> list[NodeId]:
        return self.rng.sample(self.ids, self.rng.randint(min(1, at_most), at_most))

    def _wait_a_gap(self) -> None:
        self.wait(self.rng.choice(GAPS_S))

    # --- episodes in which guarantees 1 and 10 promise no loss ---------------------------------------------

    def _play_harmless(self, episodes: int, known: tuple[LossReport, ...]) -> None:
        for _ in range(episodes):
            self.write_to_majorities()
            more = (self._cut_off_minority, *[self._restart_without_etcd] * self._has_etcd)
            self._play(self._kill_minority, self._stop_some, self._drain, self._replace_some, self._flush, *more)
        assert (reports := self.reports()) == known, f"a false report: {_told(reports)}, after {_told(known)}"
        assert not (lost := self.take_lost()), f"{min(lost)!r} is lost against the guarantees"

    def _kill_minority(self) -> None:
        self.kill(self._some(self._owners // 2))
        self._wait_a_gap()

    def _cut_off_minority(self) -> None:
        self.split(self._some(self._owners // 2))
        self._wait_a_gap()
        self.split([])
        self.reports()

    def _restart_without_etcd(self) -> None:
        self.switch_etcd(is_up=False)
        for _ in range(2):
            self._kill_minority()
            self.heal()
        self.switch_etcd(is_up=True)
        self.until(lambda: all(node.view.authority == "both" for node in self.nodes()))

    def _stop_some(self) -> None:
        is_full_stop = self.simulation.settings.state_dir and self.rng.random() < 0.5
        self.stop(self.ids if is_full_stop else self._some(len(self.ids) - 1))
        self._wait_a_gap()

    def _drain(self) -> None:
        drained = self._some(len(self.ids) - 1)
        for is_drained in (True, False):
            for node_id in drained:
                self.simulation.drain(node_id, self.ids[0], is_drained=is_drained)
            self.wait(LOOK_S)
            self._wait_a_gap()

    def _replace_some(self) -> None:
        leaving = self._some(len(self.ids) - 2)
        self.ids = [f"{node_id}x" if node_id in leaving else node_id for node_id in self.ids]
        self.simulation.settings = replace(self.simulation.settings, join=tuple(f"{it}:79" for it in self.ids))
        self.start_all()
        self.stop(leaving)

    def _flush(self) -> None:
        node = self.nodes()[0]
        version = node.clock.stamp(self.simulation.instant().unix_ms)
        self.simulation.submit(node.settings.id, FlushRequest(b"key-", version, 3))
        self.wait(3)
        self._writes.clear()

    # --- episodes that may lose data -------------------------------------------------------------------------

    def _kill_at_once(self) -> None:
        victims = self._some(len(self.ids) - (not self._has_etcd))
        lost, affected = self.slots_with(victims, self._owners), self.slots_with(victims, self._owners // 2 + 1)
        self.kill(victims)
        for node_id in victims:
            self._wait_a_gap()
            self.simulation.start(node_id)
        self.heal()
        reports = self.reports()
        assert reduce(or_, [it.lost for it in reports], 0) == lost, f"{victims} lost other slots: {_told(reports)}"
        assert reduce(or_, [it.affected for it in reports], 0) == affected, f"{victims} hurt others: {_told(reports)}"
        assert all(it.nodes and set(it.nodes) <= set(victims) for it in reports), f"not {victims}: {_told(reports)}"

    def _random_faults(self) -> None:
        simulation, rng = self.simulation, self.rng
        faults = ("kill", "restart") * 3 + ("stop", "pause", "drain", "split") + ("etcd",) * self._has_etcd
        for _ in range(rng.randint(3, 9)):
            node_id, fault = rng.choice(self.ids if self._has_etcd else self.ids[1:]), rng.choice(faults)
            simulation.record("fault", f"{fault} {node_id}")
            if node_id not in simulation.nodes:
                simulation.start(node_id)
            elif fault == "stop":
                simulation.leave(node_id)
            elif fault == "drain":
                simulation.drain(node_id, node_id, is_drained=True)
            elif fault == "pause":
                simulation.pause(node_id, rng.choice(PAUSES_S))
            elif fault == "split":
                self.split([] if simulation.cuts else self._some(len(self.ids) - 1), reaches_etcd=rng.random() < 0.5)
            elif fault == "etcd":
                self.switch_etcd(is_up=not simulation.etcd_up)
            else:
                simulation.crash(node_id)
                if fault == "restart":
                    simulation.start(node_id)
            self.wait(rng.choice(GAPS_S[: rng.choice((4, len(GAPS_S)))]))
        self.split([])
        self.switch_etcd(is_up=True)
        self.wait(max(PAUSES_S) + 1)
        self.until(lambda: all(node.member.state == "serving" for node in self.nodes()))
        self.start_all()
        self.until(lambda: not any(node.readiness() for node in self.nodes()))
        for node_id in self.ids:
            simulation.drain(node_id, self.ids[0], is_drained=False)
        self.until(lambda: not any(node.is_drained for node in self.nodes()))


def _told(reports: Iterable[LossReport]) -> list[str]:
    return [report.summary() for report in reports]


def run_case(case: Case, *, keeps_log: bool = False) -> Result:
    """Play one run."""
    run = LossRun(case.seed, case.nodes)
    return run.result(case, run.run, keeps_log=keeps_log)
