"""A simulated cluster for the tests of reads and writes."""

from dataclasses import replace

from zephyr.chaos.sim.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.simulator import Simulation
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Outcome
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value

IDS = ["n1", "n2", "n3", "n4", "n5"]


class Cluster:
    """Five nodes with equal rings and all slots in sync. Their etcd does not fail."""

    def __init__(self, seed: int = 1, version_max: int = CLUSTER_VERSION_MAX, **changes: object) -> None:
        join = tuple(f"n{number}:79" for number in range(1, 6))
        self.simulation = Simulation(seed, settings=replace(SETTINGS, join=join, **changes))
        self.simulation.version_max = version_max
        self.simulation.tick_etcd(0.5, 600)
        for node_id in IDS:
            self.simulation.start(node_id)
        self.wait(5)
        assert not any(item.node.readiness() for item in self.simulation.nodes.values())

    def wait(self, duration_s: float) -> None:
        self.simulation.run_until(self.simulation.now_s + duration_s)

    def node(self, node_id: str):
        return self.simulation.nodes[node_id].node

    def begin(self, node_id: str, request) -> object:
        return self.simulation.submit(node_id, request)

    def ended(self, result) -> Outcome:
        return result if isinstance(result, Outcome) else self.simulation.outcomes[result]

    def ask(self, node_id: str, request, wait_s: float = 0.3) -> Outcome:
        result = self.begin(node_id, request)
        self.wait(wait_s)
        return self.ended(result)

    def owners(self, key: bytes) -> tuple[str, ...]:
        return self.node("n1").ring.owners(key_slot(key))

    def held(self, node_id: str, key: bytes) -> bytes | None:
        node = self.node(node_id)
        record = node.store.peek(key_slot(key), key, self.simulation.instant().unix_ms)
        return record_value(record) if record is not None else None

    def cut(self, one: str, *others: str) -> None:
        for other in others:
            self.simulation.cuts[one, other] = self.simulation.cuts[other, one] = True

    def heal(self) -> None:
        self.simulation.cuts.clear()

    def hints(self, name: str) -> int:
        hints = [item.node.hints for item in self.simulation.nodes.values()]
        return sum({**item.counts, "pending": item.pending}[name] for item in hints)
