"""While a fault lasts, the condition of its alert holds without a break. One good scrape would start its delay anew."""

from collections.abc import Callable
from typing import NamedTuple

import pytest
import yaml

from tests.support.simulation.cluster import start_cluster
from tools.monitoring.__main__ import ROOT
from zephyr.chaos.sim.judges.paging import PAGING_RULES
from zephyr.chaos.sim.world.admin import scrape
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.protocol.model import WriteRequest
from zephyr.telemetry.causes import SKEW_S

LASTS_S, LOOK_S = 60, 0.5
NOT_SIMULATED = {
    "it counts the requests of clients, over five minutes or more": "Errors Slow RequestsRefused MemoryFarTooSmall",
    "it is about a process, its sockets or its files": "NobodyAnswers LoopLags MemoryLimitNear BoundNear "
    "DescriptorsNear CertificateExpires SecretFileUnusable StateFolderUnusable",
    "it follows the memory of a store, which no fault changes": "KeptDatabasesLarge",
    "its windows of half an hour bridge any gap": "UpgradeUnfinished",
}


class Case(NamedTuple):
    make: Callable[[MachineSimulation], object]
    holds: Callable[[dict[str, float]], bool] | None = None
    """The condition at n1. Without one, it is that of `PAGING_RULES`."""
    size: int = 3


def lose_a_node_beside_a_full_etcd(cluster):
    cluster.etcd.is_read_only = True
    cluster.crash("n3")


def join_without_tcp(cluster):
    cluster.start("n4")
    cluster.until(lambda: cluster.is_running("n4") and scrape(cluster, "n4")["zephyr_repair_pending_slots"] > 0)
    cluster.tcp_blocked["n4"] = True


def miss_a_change(cluster):
    cluster.split("n4")
    cluster.cut_etcd("n4")


CASES = {
    "CopiesMissing": Case(join_without_tcp),
    "TooFewNodes": Case(lambda cluster: cluster.crash("n3")),
    "MemberAway": Case(lambda cluster: cluster.leave("n3")),
    "Partition": Case(lambda cluster: cluster.split("n3")),
    "Outvoted": Case(lambda cluster: cluster.split("n1")),
    "RingsDiffer": Case(miss_a_change, size=4),
    "ViewsDisagree": Case(
        lambda cluster: cluster.cut_etcd("n3"),
        lambda node: node["zephyr_views_disagreeing_members"] > 0 and node["zephyr_etcd_reachable"] == 1,
    ),
    "EtcdAway": Case(lambda cluster: cluster.cut_etcd("n1"), lambda node: node["zephyr_etcd_reachable"] == 0),
    "EtcdReadOnly": Case(lose_a_node_beside_a_full_etcd, lambda node: node["zephyr_etcd_writable"] == 0),
    "ClockSkew": Case(
        lambda cluster: cluster.clock_offsets_ms.update(n1=-400),
        lambda node: abs(node["zephyr_clock_skew_seconds"]) > SKEW_S,
    ),
}


def test_each_alert_with_a_delay_has_a_case_or_a_reason_why_not():
    groups = yaml.safe_load((ROOT / "deploy/monitoring/rules.yml").read_text())["groups"]
    delayed = [rule["alert"].removeprefix("Zephyr") for group in groups for rule in group["rules"] if "for" in rule]
    assert sorted(delayed) == sorted([*CASES, *" ".join(NOT_SIMULATED.values()).split()])


@pytest.mark.nightly
@pytest.mark.parametrize("alert", CASES)
def test_a_lasting_fault_keeps_its_alert_true(alert):
    case = CASES[alert]
    state_dir = "state" if alert == "MemberAway" else ""
    cluster = start_cluster(case.size, kind=MachineSimulation, state_dir=state_dir, restart_grace=300.0)

    def holds():
        scrapes = [scrape(cluster, node) for node in sorted(cluster.nodes) if cluster.is_running(node)]
        return case.holds(scrapes[0]) if case.holds else PAGING_RULES[f"Zephyr{alert}"].holds(scrapes)

    assert not holds()
    case.make(cluster)
    looks = []
    while looks.count(True) * LOOK_S < LASTS_S and len(looks) * LOOK_S < 2 * LASTS_S:
        cluster.submit("n1", WriteRequest(b"key", b"value"))  # A node compares its clock only while it writes.
        cluster.wait(LOOK_S)
        looks.append(holds())
    assert all(looks[-round(LASTS_S / LOOK_S) :]), "".join("-+"[look] for look in looks)
