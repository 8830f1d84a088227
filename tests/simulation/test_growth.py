"""What gossip costs a node does not grow with the cluster."""

import pytest

from zephyr.chaos.sim.gossip_scenarios import Case
from zephyr.chaos.sim.growth_scenarios import SlowNodes, run_case
from zephyr.protocol.events import DatagramReceived


def calls_per_datagram(node_count: int) -> float:
    """Return what a ping or an ack costs a node that depends on the members' confirmation."""
    simulation = SlowNodes(1)
    for number in range(node_count):
        simulation.start(f"n{number:02}")
    simulation.run_until(6)
    simulation.etcd_up = False
    simulation.break_watches()
    simulation.run_until(10)
    simulation.is_slow, costs = True, []
    node, measured = simulation.nodes["n00"].node, simulation.nodes["n00"].node.handle

    def handle(event, now):
        before = simulation.calls["n00"]
        effects = measured(event, now)
        if type(event) is DatagramReceived:
            costs.append(simulation.calls["n00"] - before)
        return effects

    node.handle = handle
    simulation.run_until(12)
    assert node.view.authority == "gossip"
    assert node.ownership.state(simulation.instant()) == "owner"
    return sum(costs) / len(costs)


@pytest.mark.slow
def test_a_datagram_without_news_costs_as_much_among_sixteen_members_as_among_four():
    assert calls_per_datagram(16) < 1.1 * calls_per_datagram(4)


@pytest.mark.slow
def test_slow_nodes_join_heal_and_serve_without_etcd_and_lose_no_lease():
    assert run_case(Case("growth", nodes=6)).failure == ""
