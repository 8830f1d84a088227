"""What gossip costs a node does not grow with the cluster."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from zephyr.chaos.sim.scenarios.gossip_scenarios import Case
from zephyr.chaos.sim.scenarios.growth_scenarios import SlowNodes, run_case
from zephyr.gossip.discovery import JOIN_ADDRESSES_MAX
from zephyr.protocol.events import DatagramReceived, LoopLagged, OpenStream, PeerAnswered, PeerConnected, SendPeer
from zephyr.protocol.model import WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.replication.repair.rebalancing import OLDER_RING_RETRY_S


def settled(node_count: int) -> SlowNodes:
    simulation = SlowNodes(1)
    for number in range(node_count):
        simulation.start(f"n{number:02}")
    simulation.run_until(6)
    return simulation


def calls_per_datagram(node_count: int) -> float:
    """Return what a ping or an ack costs a node that depends on the members' confirmation."""
    simulation = settled(node_count)
    simulation.switch_etcd(is_up=False)
    simulation.run_until(10)
    simulation.is_slow, costs = True, []
    node, measured = simulation.node("n00"), simulation.node("n00").handle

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


def test_a_datagram_without_news_costs_as_much_among_sixteen_members_as_among_four():
    assert calls_per_datagram(16) < 1.1 * calls_per_datagram(4)


def test_slow_nodes_join_heal_and_serve_without_etcd_and_lose_no_lease():
    assert run_case(Case("growth", nodes=6)).failure == ""


def watched(simulation: SlowNodes, node_id: str) -> list[tuple]:
    """Return a list that collects each event of a node, with its effects."""
    node, seen = simulation.node(node_id), []
    handle = node.handle

    def watching(event, now):
        seen.append((event, effects := handle(event, now)))
        return effects

    node.handle = watching
    return seen


def test_a_node_that_joins_makes_few_views_and_push_pulls_however_many_members_it_meets():
    simulation = settled(24)
    simulation.start("new")
    seen, cluster = watched(simulation, "new"), simulation.node("new").reconciler
    cluster.reconcile = Mock(wraps=cluster.reconcile)
    simulation.run_until(6.2)
    effects = [effect for _, effects in seen for effect in effects]
    assert sum(type(event) is PeerConnected for event, _ in seen) >= 24
    assert sum(type(effect) is OpenStream for effect in effects) <= JOIN_ADDRESSES_MAX
    assert 0 < cluster.reconcile.call_count <= 8


def test_no_slice_of_a_ring_runs_while_the_lease_is_being_renewed():
    simulation = settled(3)
    node = simulation.node("n02")
    node.etcd.session.keep_alive.in_flight = True
    simulation.start("new")
    simulation.run_until(8)
    assert ("new" in node.reconciler.record.ids, "new" in node.record.ids) == (True, False)
    node.etcd.session.keep_alive.in_flight = False
    simulation.run_until(10)
    assert "new" in node.record.ids


@pytest.mark.parametrize(("lag_s", "slowness"), [(0.04, 1), (0.12, 3), (30, 9)])
def test_slowness_follows_the_lag_and_ends_with_it(lag_s, slowness):
    simulation = settled(1)
    node = simulation.node("n00")
    node.handle(LoopLagged(lag_s), simulation.instant())
    assert node.swim.slowness == slowness
    node.handle(LoopLagged(0), simulation.instant())
    assert node.swim.slowness == 1


def test_a_newcomer_asks_many_sources_that_lack_its_ring_no_faster_than_four():
    simulation = settled(17)
    for simulated in simulation.nodes.values():
        simulated.node.etcd.session.keep_alive.in_flight = True  # No ring is built meanwhile.
    simulation.start("new")
    simulation.run_until(8.5)
    seen = watched(simulation, "new")
    simulation.run_until(10.5)
    calls = [effect for _, effects in seen for effect in effects if type(effect) is SendPeer]
    assert 17 <= sum(call.operation == Operation.PULL_RANGES for call in calls) <= 2 * 4 * 10 + 17
    assert not any(effects for event, effects in seen if type(event) is PeerAnswered)


@pytest.mark.nightly
def test_nodes_that_stop_and_start_together_do_not_keep_asking_each_other():
    count, simulation = 24, SlowNodes(1)
    simulation.settings = replace(simulation.settings, state_dir="state", shutdown_delay=5.0)
    ids = [f"n{number:02}" for number in range(count)]
    simulation.start_nodes(*ids)
    simulation.run_until(10)
    simulation.is_slow = True
    simulation.tick_etcd(0.5, 100)
    for node_id in ids:
        simulation.leave(node_id)
    simulation.run_until(25)
    assert simulation.files.keys() == {*ids}
    stop_messages = simulation.messages.total()
    simulation.start_nodes(*ids)
    simulation.run_until(40)
    assert not any(simulated.node.readiness() for simulated in simulation.nodes.values())
    assert stop_messages < 20 * count * count
    assert simulation.messages.total() - stop_messages < 15 * count * count


def test_a_newcomer_is_added_however_long_a_view_would_pause(monkeypatch):
    monkeypatch.setattr("zephyr.node.control.VIEW_PAUSE_PER_MEMBER_S", 1.0)
    simulation = settled(4)
    simulation.start("new")
    simulation.run_until(16)
    assert "new" in simulation.node("n00").record.ids


@pytest.mark.parametrize("lag_s", [0, 0.1])
def test_only_a_node_that_lags_lets_its_slices_wait_for_any_call_to_etcd(lag_s):
    simulation = settled(3)
    node = simulation.node("n02")
    node.etcd.mirror.check.in_flight = True
    node.swim._health.lag_s = lag_s
    simulation.start("new")
    simulation.run_until(8)
    assert ("new" in node.record.ids) == (lag_s == 0)


def test_a_restarted_node_does_not_ask_all_members_again_and_again_while_one_is_late():
    simulation = SlowNodes(1)
    simulation.settings = replace(simulation.settings, state_dir="state", shutdown_delay=1.0)
    ids = [f"n{number:02}" for number in range(13)]
    simulation.start_nodes(*ids)
    simulation.run_until(6)
    for number in range(300):
        simulation.submit("n00", WriteRequest(b"%d" % number, b"v"))
    simulation.run_until(7)
    for node_id in ids:
        simulation.leave(node_id)
    simulation.run_until(15)
    simulation.start_nodes(*ids)
    simulation.node("n12")._yields_to_lease = lambda: True
    simulation.run_until(17)
    seen = watched(simulation, "n00")
    simulation.run_until(19)
    calls = [effect for _, effects in seen for effect in effects if type(effect) is SendPeer]
    asked = [call.node_id for call in calls if call.operation == Operation.PULL_RANGES]
    assert 0 < asked.count("n12") <= 2 / OLDER_RING_RETRY_S + 1
    assert max(map(asked.count, ids[:-1])) <= 5
