"""Two faults at once, and an operator who always follows the first next step."""

from collections.abc import Callable
from itertools import combinations_with_replacement
from typing import NamedTuple

import pytest

from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.admin import cluster_health, debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation

pytestmark = pytest.mark.timeout(3600)

NAMED_S = 45
"""Time in which a fault is named, and in which a cluster that can heal does."""


class Fault(NamedTuple):
    make: Callable[..., object]
    repair: Callable[..., object]
    codes: tuple[str, ...]
    """The findings whose next step is that repair."""


def reconnect(cluster, node):
    others = [host for host in cluster.hosts if host != node and ("n1", host) in cluster.cuts]
    cluster.cuts.clear()
    for other in others:
        cluster.split(other)


def flag(name, value, code):
    return Fault(
        lambda cluster, node: getattr(cluster, name).update({node: value}),
        lambda cluster, node: getattr(cluster, name).pop(node),
        (code,),
    )


FAULTS = {
    "kill": Fault(MachineSimulation.crash, MachineSimulation.start, ("node-exited",)),
    "pause": Fault(MachineSimulation.stop, MachineSimulation.resume, ("node-silent",)),
    "partition": Fault(MachineSimulation.split, reconnect, ("partition", "node-silent")),
    "tcp": flag("tcp_blocked", value=True, code="tcp-blocked"),
    "udp": flag("udp_blocked", value=True, code="udp-blocked"),
    "clock": flag("clock_offsets_ms", value=-20_000, code="wrong-clock"),
    "etcd": Fault(
        lambda cluster, _node: cluster.switch_etcd(is_up=False),
        lambda cluster, _node: cluster.switch_etcd(is_up=True),
        ("etcd-unavailable",),
    ),
}
ABSENCES = {"kill", "pause", "partition"}
PAIRS = ["+".join(pair) for pair in combinations_with_replacement(FAULTS, 2) if pair != ("etcd", "etcd")]


def is_about(found, node, name):
    is_named = found["code"] in FAULTS[name].codes or (found["code"] == "nodes-down" and name in ABSENCES)
    return is_named and (name == "etcd" or node in found["nodes"])


@pytest.mark.nightly(but=["kill+etcd"])
@pytest.mark.parametrize("pair", PAIRS)
def test_following_the_first_next_step_makes_progress_until_all_is_green(pair):
    cluster = start_cluster(5, kind=MachineSimulation)
    cluster.wait(5)
    left = dict(zip(("n4", "n5"), pair.split("+"), strict=True))
    for node, name in left.items():
        FAULTS[name].make(cluster, node)
    while left:
        cluster.wait(NAMED_S)
        document = debug_cluster(cluster, "n1")
        first, present = document["lead"], [found for found in document["findings"] if found["present"]]
        assert document["overview"]["status"] in ("critical", "warning", "degraded")
        assert cluster_health(cluster, "n1")["lead"]["summary"] == document["overview"]["summary"]
        assert all(any(is_about(found, *fault) for found in present) for fault in left.items()), present
        assert all(any(is_about(found, *fault) for fault in left.items()) for found in present), present
        is_stuck = any(document["slots_by_copies"][:-1]) and not ABSENCES.isdisjoint(left.values())
        assert first["blocks_healing"] == is_stuck, first
        node = next(node for node, name in left.items() if is_about(first, node, name))
        FAULTS[left.pop(node)].repair(cluster, node)
    cluster.wait(NAMED_S)
    assert debug_cluster(cluster, "n1")["overview"]["summary"] == "All 5 nodes are serving"
