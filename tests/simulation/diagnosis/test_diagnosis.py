"""The table of faults: what health says on each side, during a fault and after its repair."""

import random
import re
from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.support.simulation.cluster import gossip_seeds, node_ids, start_cluster
from zephyr.chaos.sim.world.admin import cluster_health, debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.node.view import NodeView
from zephyr.protocol.model import CLUSTER_VERSION_MAX
from zephyr.telemetry.metrics import Metrics

pytestmark = pytest.mark.timeout(3600)

SEED = 1
LOOK_S, NAMED_S, GONE_S = 3, 45, 60
SIZES = (3, 5, 10)
OF_THE_NETWORK = {"partition", "cut-off", "broken-link", "udp-blocked", "tcp-blocked", "unreliable-node"}


class Fault(NamedTuple):
    make: Callable[..., object]
    """It gets the cluster and the nodes."""
    code: str
    """What n1 finds."""
    own_code: str | None = None
    """What the last node finds, if that differs. Empty if it cannot be asked."""
    nodes: Callable[[list[str]], list[str]] = lambda ids: ids[-1:]


def minority(ids):
    return ids[len(ids) // 2 + 1 :]


def disconnect(cluster, node):
    cluster.split(node)
    cluster.cut_etcd(node)


FAULTS = {
    "exit": Fault(MachineSimulation.crash, "node-exited", ""),
    "pause": Fault(MachineSimulation.stop, "node-silent", ""),
    "hang": Fault(MachineSimulation.hang, "node-silent", ""),
    "disconnect": Fault(disconnect, "node-silent", "cut-off"),
    "partition": Fault(MachineSimulation.split, "partition", "cut-off", minority),
    "cut-off": Fault(MachineSimulation.split, "partition", "cut-off"),
    "one-way": Fault(MachineSimulation.deafen, "partition", "cut-off"),
    "link": Fault(MachineSimulation.cut, "broken-link", nodes=lambda ids: ids[-2:]),
    "udp": Fault(lambda cluster, node: cluster.udp_blocked.update({node: True}), "udp-blocked"),
    "tcp": Fault(lambda cluster, node: cluster.tcp_blocked.update({node: True}), "tcp-blocked"),
    "lossy": Fault(lambda cluster, node: cluster.host_loss.update({node: 0.15}), "unreliable-node"),
    "stalls": Fault(lambda cluster, node: cluster.stutter(node, 2, 4.3), "unreliable-node"),
    "no-etcd": Fault(MachineSimulation.cut_etcd, "node-without-etcd"),
    "etcd-away": Fault(lambda cluster: cluster.switch_etcd(is_up=False), "etcd-unavailable", nodes=lambda _ids: []),
    "clock": Fault(lambda cluster, node: cluster.clock_offsets_ms.update({node: -20_000}), "wrong-clock"),
    "crash-loop": Fault(lambda cluster, node: cluster.crash_loop(node, 8, 3), "crash-loop", ""),
}


def settled(size, **options):
    cluster = start_cluster(size, seed=SEED, kind=MachineSimulation, **options)
    cluster.wait(5)
    return cluster


def watch(cluster, sides, seconds, faulty=(), *, look_s=LOOK_S, never=frozenset()):
    """Let time pass, in which only the `faulty` nodes may be blamed. Return the last findings of each side."""
    last = {}
    for _ in range(round(seconds / look_s)):
        cluster.wait(look_s)
        for side in filter(cluster.is_running, sides):
            last[side] = cluster_health(cluster, side)["findings"]
            for found in last[side]:
                assert set(found["nodes"]) <= set(faulty), f"{side} at {cluster.now_s:.0f} s: {found}"
                assert found["code"] not in never, f"{side} at {cluster.now_s:.0f} s: {found}"
    return last


def partitioned_members(cluster):
    metrics = Metrics(cluster.instant, cluster.node("n1").ledger)
    metrics.node = NodeView(cluster.node("n1"))
    return float(re.search(rb"\nzephyr_partitioned_members (.+)", metrics.exposition("")[0])[1])


def current(findings):
    return [(found["code"], found["nodes"]) for found in findings if not found["past"] and found["severity"] != "info"]


def named(findings):
    """Return the current findings or, once the cluster has healed, the past deaths."""
    return current(findings) or [(item["code"], item["nodes"]) for item in findings if item["code"].startswith("node-")]


@pytest.mark.nightly(but=["exit-3", "partition-5", "no-etcd-3"])
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_is_one_finding_on_each_side_until_its_repair(name, size):
    fault, ids, cluster = FAULTS[name], node_ids(size), settled(size)
    faulty, sides = sorted(fault.nodes(ids)), (ids[0], ids[-1])
    never = OF_THE_NETWORK - {fault.code, fault.own_code}
    fault.make(cluster, *faulty)
    last = watch(cluster, sides, NAMED_S, faulty, never=never)
    for side, code in zip(sides, (fault.code, fault.code if fault.own_code is None else fault.own_code), strict=True):
        assert not code or named(last[side]) == [(code, faulty)], side
        if code in ("partition", "cut-off"):
            groups = sorted(set(ids) - set(faulty)), faulty
            assert last[side][0]["sides"] == sorted(groups, key=lambda group: side not in group)
    assert partitioned_members(cluster) == (len(faulty) if fault.code == "partition" else 0)
    cluster.repair()
    watch(cluster, sides, 6, faulty, look_s=1, never=never)
    last = watch(cluster, sides, GONE_S - 6, faulty, look_s=6, never=never)
    assert [named(findings) for findings in last.values()] == [[], []]
    assert partitioned_members(cluster) == 0


@pytest.mark.nightly
@pytest.mark.parametrize(
    "names", ["exit+cut-off", "udp+no-etcd", "tcp+clock", "lossy+cut-off", "udp+lossy", "udp+udp", "tcp+tcp"]
)
def test_two_faults_at_once_are_both_named(names):
    cluster = settled(5)
    faults = dict(zip(("n4", "n5"), map(FAULTS.get, names.split("+")), strict=True))
    for node, fault in faults.items():
        fault.make(cluster, node)
    findings = watch(cluster, ["n1"], NAMED_S, faults)["n1"]
    found = {(node, item["code"]) for item in findings if item["code"] != "data-loss" for node in item["nodes"]}
    assert found == {(node, fault.code) for node, fault in faults.items()}


@pytest.mark.nightly
def test_of_two_halves_the_one_that_has_lost_the_ring_is_cut_off():
    cluster = settled(4)
    cluster.split("n3", "n4")
    cluster.wait(NAMED_S)
    owners = cluster.node("n1").view.owners
    others = sorted(set(node_ids(4)) - set(owners))
    last = watch(cluster, (owners[0], others[0]), LOOK_S, others)
    assert list(map(current, last.values())) == [[("partition", others)], [("cut-off", others)]]


@pytest.mark.nightly
def test_a_partition_outlasts_a_restart_on_its_small_side():
    cluster = settled(3)
    cluster.split("n3")
    cluster.wait(30)
    cluster.restart("n3")
    last = watch(cluster, ["n1", "n3"], 30, ["n3"], look_s=6)
    assert list(map(current, last.values())) == [[("partition", ["n3"])], [("cut-off", ["n3"])]]
    assert partitioned_members(cluster) == 1


@pytest.mark.nightly
def test_without_etcd_neither_side_claims_to_know_that_the_other_runs():
    cluster = settled(5, etcd=(), join=gossip_seeds(5))
    cluster.split("n4", "n5")
    cluster.wait(NAMED_S)
    assert named(cluster_health(cluster, "n1")["findings"]) == [("node-silent", ["n4", "n5"])]
    assert current(cluster_health(cluster, "n5")["findings"]) == [("outvoted", [])]


def test_elections_that_keep_the_lease_of_a_dead_machine_make_no_partition():
    cluster = settled(3)
    cluster.hang("n3")
    for _ in range(8):
        cluster.etcd.elect(cluster.now_s)
        last = watch(cluster, ["n1"], 6, ["n3"], never=OF_THE_NETWORK)
    assert current(last["n1"]) == [("node-silent", ["n3"])]


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("lease_ttl", "has_election"), [(3.0, False), pytest.param(18.0, True, marks=pytest.mark.nightly)]
)
def test_an_etcd_with_slow_elections_makes_no_killed_node_look_alive(lease_ttl, has_election):
    cluster = start_cluster(0, kind=MachineSimulation, lease_ttl=lease_ttl)
    cluster.etcd.election_timeout_s = 12
    cluster.start_nodes(*node_ids(2))
    cluster.wait(20)
    cluster.crash("n2")
    if has_election:
        cluster.wait(2)
        cluster.etcd.elect(cluster.now_s)
    while cluster.node("n1").view.members[1].etcd_revision:
        cluster.wait(0.5)
        assert not cluster.node("n1").status(cluster.instant("n1")).partitioned_members


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("name", "subject"),
    [("partition", "n4 and n5 were cut off by a network partition"), ("pause", "n4 and n5 stopped responding")],
)
def test_a_healed_fault_keeps_its_story_and_says_that_the_memory_is_back(name, subject):
    cluster = settled(5)
    if name == "partition":
        cluster.split("n4", "n5")
    else:
        cluster.stop("n4")
        cluster.stop("n5")
    cluster.wait(25)
    cluster.repair()
    cluster.wait(25)
    for side in ("n1", "n5"):
        document = debug_cluster(cluster, side)
        assert document["overview"]["story"]["subject"].startswith(subject)
        assert [found["summary"].partition(", but ")[2] for found in document["findings"]] == [
            "they came back with their data"
        ]


# --- no fault: each function yields the seconds to watch before its next step -----------------------------


def first_start(cluster, ids):
    for node in ids:
        cluster.start(node)
        yield 1


def stop(cluster, node):
    cluster.leave(node)
    while not cluster.nodes[node].stopped:
        yield 1
    cluster.crash(node)


def rolling_restart(cluster, ids):
    for node in ids:
        yield from stop(cluster, node)
        yield 1
        cluster.start(node)
        while not cluster.is_serving(ids):
            yield 1


def warm_restart(cluster, ids):
    yield from rolling_restart(cluster, ids)


def scaling(cluster, _ids):
    cluster.start_nodes("x1", "x2")
    yield 10
    yield from stop(cluster, "x1")
    yield from stop(cluster, "x2")


def upgrade(cluster, ids):
    cluster.version_max = CLUSTER_VERSION_MAX
    yield from rolling_restart(cluster, ids)
    cluster.finish_upgrade("n1")


def election(cluster, _ids):
    cluster.elect_etcd_leader()
    yield 10


def busy(cluster, ids):
    rng = random.Random(SEED)
    for node in ids:
        for second in range(0, 50, 2):
            cluster.at(cluster.now_s + second + rng.random(), cluster.pause, node, rng.random())
    yield 52


OPTIONS = {upgrade: {"version_max": CLUSTER_VERSION_MAX - 1}, warm_restart: {"state_dir": "/state"}}


@pytest.mark.nightly(but=["busy-3"])
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("change", [first_start, rolling_restart, warm_restart, scaling, upgrade, election, busy])
def test_routine_is_no_fault_and_leaves_no_warning(change, size):
    ids, cluster = node_ids(size), settled(0 if change is first_start else size, **OPTIONS.get(change, {}))
    sides, never = (ids[0], ids[-1]), OF_THE_NETWORK | {"node-silent"}
    for seconds in change(cluster, ids):
        watch(cluster, sides, seconds, look_s=1, never=never)
    assert list(watch(cluster, sides, 18, never=never).values()) == [[], []]
    assert debug_cluster(cluster, ids[0])["overview"]["status"] == "healthy"
