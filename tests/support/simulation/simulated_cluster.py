"""A cluster of whole nodes in virtual time, for tests of membership: its faults, its requests and its views."""

from dataclasses import replace

import pytest

from zephyr.chaos.sim.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.simulator import Simulation
from zephyr.protocol.events import DrainRequested, EvictionRequested
from zephyr.protocol.model import MemberView, Outcome, ReadRequest, WriteRequest
from zephyr.store.record import record_value

IDS = ["n1", "n2", "n3", "n4", "n5"]
KEYS = [b"key-%d" % number for number in range(20)]
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in (2, 3))]
PROCESS_GONE_S = 1.0
"""Within this time all members call an ended process dead."""
MACHINE_SILENT_S = 12.0
"""Within this time all members call a silent machine dead."""


class Cluster:
    """Five nodes, registered, with equal rings."""

    def __init__(self, seed: int = 1, **changes: object) -> None:
        settings = replace(SETTINGS, join=tuple(f"n{number}:79" for number in range(1, 9)), **changes)
        self.simulation = Simulation(seed, settings=settings)
        self.simulation.tick_etcd(0.5, 600)
        self.keys = KEYS

    def started(self) -> "Cluster":
        for node_id in IDS:
            self.simulation.start(node_id)
        self.wait(4)
        assert self.rings() == dict.fromkeys(IDS, IDS)
        self.changes = self.change_counts()
        return self

    def wait(self, duration_s: float) -> None:
        self.simulation.run_until(self.simulation.now_s + duration_s)

    def restart(self, *node_ids: str) -> None:
        for node_id in node_ids:
            self.simulation.crash(node_id)
        for node_id in node_ids:
            self.simulation.start(node_id)

    def node(self, node_id: str):
        return self.simulation.nodes[node_id].node

    def rings(self) -> dict[str, list[str]]:
        return {node_id: list(self.node(node_id).view.owners) for node_id in self.simulation.nodes}

    def ring_of_all(self) -> list[str]:
        """Return the owners on which all nodes agree."""
        first, *others = self.rings().values()
        assert all(owners == first for owners in others)
        return first

    def authorities(self) -> dict[str, str]:
        return {node_id: self.node(node_id).view.authority for node_id in self.simulation.nodes}

    def row(self, observer: str, subject: str) -> MemberView:
        return next(row for row in self.node(observer).view.members if row.member.id == subject)

    def change_counts(self) -> dict[str, int]:
        return {node_id: self.node(node_id).ring_change_count for node_id in self.simulation.nodes}

    def no_ring_changed(self) -> bool:
        return self.change_counts() == self.changes

    def etcd_fails(self) -> None:
        self.simulation.etcd_up = False
        self.simulation.break_watches()

    def etcd_returns(self) -> None:
        self.simulation.etcd_up = True
        self.simulation.etcd.restart(self.simulation.now_s)

    def cut_from_etcd(self, *node_ids: str) -> None:
        self.simulation.cut_from_etcd = dict.fromkeys(node_ids, True)
        self.simulation.break_watches()

    def evict(self, node_id: str, by: str = "n1") -> None:
        self.simulation._handle(self.simulation.nodes[by], EvictionRequested(node_id))

    def drain(self, node_id: str, by: str = "n1", *, is_drained: bool = True) -> None:
        self.simulation._handle(self.simulation.nodes[by], DrainRequested(node_id, is_drained))

    def read_all(self, node_id: str) -> list[bytes]:
        """Read every key through one node; return those that were not found."""
        asked = [self.simulation.submit(node_id, ReadRequest(key)) for key in self.keys]
        self.wait(3)
        outcomes = [item if isinstance(item, Outcome) else self.simulation.outcomes[item] for item in asked]
        assert not [outcome for outcome in outcomes if outcome.failure]
        return [key for key, outcome in zip(self.keys, outcomes, strict=True) if outcome.record is None]

    def split(self, *side: str) -> None:
        for one in self.simulation.nodes:
            for other in self.simulation.nodes:
                if (one in side) != (other in side):
                    self.simulation.cuts[one, other] = True

    def heal(self) -> None:
        self.simulation.cuts.clear()
        self.simulation.cut_from_etcd.clear()

    def ask(self, node_id: str, request: ReadRequest | WriteRequest) -> Outcome:
        result = self.simulation.submit(node_id, request)
        if isinstance(result, Outcome):
            return result
        self.wait(3)
        return self.simulation.outcomes[result]

    def write_all(self, value: bytes) -> None:
        """Write every key through the first node, which stands on the majority's side in each test."""
        asked = [self.simulation.submit("n1", WriteRequest(key, value)) for key in self.keys]
        self.wait(0.5)
        outcomes = [item if isinstance(item, Outcome) else self.simulation.outcomes[item] for item in asked]
        assert not any(outcome.failure for outcome in outcomes)

    def stale_reads(self, node_id: str, duration_s: float) -> int:
        """Read every key at one node, of one replica, again and again: how many were old, and not marked?"""
        asked = []
        for _ in range(round(duration_s / 0.1)):
            asked += [self.simulation.submit(node_id, ReadRequest(key, quorum="1")) for key in self.keys]
            self.wait(0.1)
        self.wait(3)
        outcomes = [item if isinstance(item, Outcome) else self.simulation.outcomes[item] for item in asked]
        return sum(
            outcome.record is not None and outcome.record.endswith(b"old") and not outcome.is_unconfirmed
            for outcome in outcomes
        )

    def log(self, word: str) -> int:
        return sum(word in line for line in self.simulation.log)


def values(cluster: Cluster, node_id: str) -> set[bytes]:
    """Read every key through one node; return the values, b"" for a miss."""
    asked = [cluster.simulation.submit(node_id, ReadRequest(key)) for key in cluster.keys]
    cluster.wait(3)
    outcomes = [item if isinstance(item, Outcome) else cluster.simulation.outcomes[item] for item in asked]
    return {record_value(item.record) if item.record else b"" for item in outcomes if item.failure is None}


def ended(cluster: Cluster, begun: tuple[str, int]) -> Outcome:
    """Wait until a flush is answered."""
    if isinstance(begun, Outcome):
        return begun
    while begun not in cluster.simulation.outcomes:
        cluster.wait(0.01)
    return cluster.simulation.outcomes[begun]
