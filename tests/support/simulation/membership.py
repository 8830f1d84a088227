"""For tests of membership: the views of all nodes, and requests for many keys."""

import pytest

from tests.support.simulation.cluster import gossip_seeds, node_ids, start_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.model import MemberView, Outcome, ReadRequest, WriteRequest
from zephyr.store.record import record_value

KEYS = [b"key-%d" % number for number in range(20)]
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in (2, 3))]
PROCESS_GONE_S = 1.0
"""Within this time all members call an ended process dead."""
MACHINE_SILENT_S = 12.0
"""Within this time all members call a silent machine dead."""


def seeded_cluster(count: int = 5, **options: object) -> Simulation:
    """Return a cluster at second 4, with equal rings, whose nodes have n1 to n8 as gossip seeds.

    Without etcd, most of the seeds must run, so they are the first nodes, or n1 to n3 if the test starts them.
    """
    options = {"join": gossip_seeds(8 if options.get("etcd", True) else count or 3), **options}
    cluster = start_cluster(count, wait_s=4 if count else None, **options)
    cluster.poll_s = 0.01
    assert rings(cluster) == dict.fromkeys(node_ids(count), node_ids(count))
    return cluster


def empty_cluster(**options: object) -> Simulation:
    """Return such a cluster before any node has started."""
    return seeded_cluster(0, **options)


def rings(cluster: Simulation) -> dict[str, list[str]]:
    return {node_id: list(cluster.node(node_id).view.owners) for node_id in cluster.nodes}


def ring_of_all(cluster: Simulation) -> list[str]:
    """Return the owners on which all nodes agree."""
    first, *others = rings(cluster).values()
    assert all(owners == first for owners in others)
    return first


def authorities(cluster: Simulation) -> dict[str, str]:
    return {node_id: cluster.node(node_id).view.authority for node_id in cluster.nodes}


def member_row(cluster: Simulation, observer: str, subject: str) -> MemberView:
    return next(row for row in cluster.node(observer).view.members if row.member.id == subject)


def change_counts(cluster: Simulation) -> dict[str, int]:
    return {node_id: cluster.node(node_id).ring_change_count for node_id in cluster.nodes}


def ask_slowly(cluster: Simulation, node_id: str, request: ReadRequest | WriteRequest) -> Outcome:
    """Let 3 s pass for a request, unless the node answers it alone. A series of these spans leases and timeouts."""
    ticket = cluster.submit(node_id, request)
    if not cluster.has_ended(ticket):
        cluster.wait(3)
    return cluster.outcome(ticket)


def read_all(cluster: Simulation, node_id: str, keys=KEYS) -> list[bytes]:
    """Read every key through one node; return those that were not found."""
    asked = [cluster.submit(node_id, ReadRequest(key)) for key in keys]
    cluster.wait(3)
    outcomes = [cluster.outcome(item) for item in asked]
    assert not [outcome for outcome in outcomes if outcome.failure]
    return [key for key, outcome in zip(keys, outcomes, strict=True) if outcome.record is None]


def write_all(cluster: Simulation, value: bytes, keys=KEYS) -> None:
    """Write every key through the first node, which stands on the majority's side in each test."""
    asked = [cluster.submit("n1", WriteRequest(key, value)) for key in keys]
    cluster.wait(0.5)
    outcomes = [cluster.outcome(item) for item in asked]
    assert not any(outcome.failure for outcome in outcomes)


def stale_reads(cluster: Simulation, node_id: str, duration_s: float, keys=KEYS) -> int:
    """Read every key at one node, of one replica, again and again: how many were old, and not marked?"""
    asked = []
    for _ in range(round(duration_s / 0.1)):
        asked += [cluster.submit(node_id, ReadRequest(key, quorum="1")) for key in keys]
        cluster.wait(0.1)
    cluster.wait(3)
    outcomes = [cluster.outcome(item) for item in asked]
    return sum(
        outcome.record is not None and outcome.record.endswith(b"old") and not outcome.is_unconfirmed
        for outcome in outcomes
    )


def logged(cluster: Simulation, word: str) -> int:
    return sum(word in line for line in cluster.log)


def values(cluster: Simulation, node_id: str, keys=KEYS) -> set[bytes]:
    """Read every key through one node; return the values, b"" for a miss."""
    asked = [cluster.submit(node_id, ReadRequest(key)) for key in keys]
    cluster.wait(3)
    outcomes = [cluster.outcome(item) for item in asked]
    return {record_value(item.record) if item.record else b"" for item in outcomes if item.failure is None}
