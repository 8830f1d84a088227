"""Starts a cluster of whole nodes in virtual time. Its `Simulation` has the requests, the faults and the waits."""

from dataclasses import replace
from typing import Any

from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.model import CLUSTER_VERSION_MAX

ETCD_TICK_S = 0.5
ETCD_END_S = 600.0
"""Leases expire until this virtual second."""


def node_ids(count: int) -> list[str]:
    return [f"n{number}" for number in range(1, count + 1)]


IDS = node_ids(5)


def gossip_seeds(count: int) -> tuple[str, ...]:
    """Return the setting `join` with which so many nodes find each other without etcd."""
    return tuple(f"{node_id}:79" for node_id in node_ids(count))


LISTED = {"join": ("dns:node:79",), "join_lists_all": "on"}
"""The settings of a cluster under Docker or Kubernetes, whose name lists the nodes that run."""


def start_cluster(
    count: int = 3,
    *,
    seed: int = 1,
    version_max: int = CLUSTER_VERSION_MAX,
    wait_s: float | None = None,
    kind: Any = Simulation,
    **settings: Any,
) -> Simulation:
    """Start etcd and the nodes n1, n2 and so on. Return once they are ready and in sync, or after exactly `wait_s`.

    With a count of 0, the test starts the nodes. `kind` makes the simulation, if that is of a subclass.
    """
    cluster = kind(seed, settings=replace(SETTINGS, **settings))
    cluster.version_max = version_max
    cluster.tick_etcd(ETCD_TICK_S, ETCD_END_S)
    cluster.start_nodes(*node_ids(count))
    if wait_s is not None:
        cluster.wait(wait_s)
    elif count:
        cluster.until(lambda: cluster.is_serving(node_ids(count)))
    return cluster
