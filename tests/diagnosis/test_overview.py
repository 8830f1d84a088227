"""The figures and the table of the first screen, on simulated clusters."""

from itertools import combinations

import pytest

from tests.support.simulation.cluster import node_ids, start_cluster
from zephyr.chaos.sim.world.admin import debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.protocol.requests import ReadRequest, WriteRequest


def overview(cluster, node_id="n1"):
    return debug_cluster(cluster, node_id)["overview"]


def table(shown):
    return [(row["id"], row["gossip"], row["etcd"], row["ring"], row["note"]) for row in shown["members"]]


@pytest.mark.nightly(but=["3-settings1-1", "3-settings4-0"])
@pytest.mark.parametrize(
    ("count", "settings", "tolerated"),
    [
        (2, {}, 0),
        (3, {}, 1),
        (5, {}, 1),
        (3, {"replicas": 1}, 0),
        (3, {"write_quorum": "all"}, 0),
        (3, {"read_quorum": "3"}, 0),
        (3, {"replicas": 5}, 1),
        (5, {"replicas": 5}, 2),
    ],
)
def test_so_many_failures_fail_no_request_and_one_more_does(count, settings, tolerated):
    def survives(victims):
        cluster = start_cluster(count, kind=MachineSimulation, **settings)
        for victim in victims:
            cluster.crash(victim)
        keys = [b"%d" % number for number in range(20)]
        tickets = [cluster.submit("n1", item) for key in keys for item in (WriteRequest(key, b""), ReadRequest(key))]
        return all(cluster.finish(ticket).failure is None for ticket in tickets)

    assert overview(start_cluster(count, kind=MachineSimulation, **settings))["failures_tolerated"] == tolerated
    assert all(map(survives, combinations(node_ids(count)[1:], tolerated)))
    assert not all(map(survives, combinations(node_ids(count)[1:], tolerated + 1)))


def test_small_quorums_tolerate_no_more_because_updates_need_a_majority():
    cluster = start_cluster(3, kind=MachineSimulation, read_quorum="1", write_quorum="1")
    assert overview(cluster)["failures_tolerated"] == 1


def test_no_failure_is_tolerated_from_the_first_suspicion_until_the_copies_are_made():
    cluster = start_cluster(5, kind=MachineSimulation)
    cluster.hang("n4")
    for state in ("suspect", "dead"):
        cluster.until(lambda state=state: any(row.gossip == state for row in cluster.node("n1").view.members))
        shown = overview(cluster)
        assert (shown["status"], shown["nodes_up"], shown["failures_tolerated"]) == ("warning", 4, 0)
        assert table(shown)[0][:2] == ("n4", state)
    cluster.wait(30)
    shown = overview(cluster)
    assert (shown["status"], shown["nodes_total"], shown["failures_tolerated"]) == ("degraded", 5, 1)
    assert table(shown)[0] == ("n4", "dead", "absent", "out", "unresponsive")


def test_the_small_side_of_a_partition_judges_neither_the_copies_nor_the_others():
    cluster = start_cluster(5, kind=MachineSimulation)
    cluster.split("n4", "n5")
    cluster.wait(45)
    large, small = overview(cluster), overview(cluster, "n5")
    assert table(large)[:2] == [(name, "dead", "registered", "out", "running, unreachable") for name in ("n4", "n5")]
    assert (large["status"], large["nodes_up"], large["agreement"]) == (
        "warning",
        3,
        "Gossip and etcd disagree on 2 nodes",
    )
    assert (small["status"], small["failures_tolerated"], small["copy_states"]) == ("critical", None, [])
    assert [row["id"] for row in small["members"] if row["severity"]] == ["n4", "n5"]
    assert large["story"] is small["story"] is None


def test_a_member_that_has_left_has_no_row():
    cluster = start_cluster(4, kind=MachineSimulation)
    cluster.leave("n4")
    cluster.wait(20)
    assert overview(cluster)["summary"] == "All 3 nodes are serving"
