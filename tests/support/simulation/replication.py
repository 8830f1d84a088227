"""For tests of reads and writes: the owners of a key, and what they hold."""

from tests.support.simulation.cluster import gossip_seeds, start_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value


def synced_cluster(**options: object) -> Simulation:
    """Return five nodes at second 5, with equal rings and all slots in sync."""
    cluster = start_cluster(5, join=gossip_seeds(5), wait_s=5, **options)
    assert not any(item.node.readiness() for item in cluster.nodes.values())
    return cluster


def owners_of(cluster: Simulation, key: bytes) -> tuple[str, ...]:
    return cluster.node("n1").ring.owners(key_slot(key))


def stored_value(cluster: Simulation, node_id: str, key: bytes) -> bytes | None:
    node = cluster.node(node_id)
    record = node.store.peek(key_slot(key), key, cluster.instant().unix_ms)
    return record_value(record) if record is not None else None


def hint_count(cluster: Simulation, name: str) -> int:
    hints = [item.node.hints for item in cluster.nodes.values()]
    return sum({**item.counts, "pending": item.pending}[name] for item in hints)
