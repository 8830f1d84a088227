"""Two processes with one id, on whole nodes in virtual time: the one that was there first stays."""

from dataclasses import replace

import pytest

from zephyr.chaos.sim.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.simulator import SimulatedNode, Simulation

IDS = ["n1", "n2", "n3", "n4", "n5"]
OTHER = "elsewhere"
"""Host of the second process, which has the id n3, too."""
STEP_S = 0.05
SLOW_S = 1.5
"""The node that was there first is busy for so long, and answers in time."""
HEARD_S = 1.0
"""Within this time a newcomer has learned of the node that was there first, and has stopped."""
SETTLED_S = 15.0
"""Within this time a lease ends, and all pending changes are complete."""


class World(Simulation):
    """Nodes that began a while ago."""

    def __init__(self, *ids: str, etcd: bool, seed: int = 1) -> None:
        settings = replace(SETTINGS, join=tuple(f"{node_id}:79" for node_id in ids))
        super().__init__(seed, settings=settings if etcd else replace(settings, etcd=()))
        self.tick_etcd(0.5, 600)
        for node_id in ids:
            self.start(node_id)
        self.wait(5)
        self.ids = list(ids)

    def wait(self, duration_s: float) -> None:
        self.run_until(self.now_s + duration_s)

    def start_other(self) -> SimulatedNode:
        self.start("n3", OTHER)
        return self.nodes[OTHER]

    def all_call(self, host: str) -> bool:
        """Whether all other nodes send the requests for n3 to this host, and have an equal ring."""
        others = [item for item in self.nodes.values() if item.node.settings.id != "n3" and not item.stopped]
        addresses = {row.member.peer for item in others for row in item.node.view.members if row.member.id == "n3"}
        rings = {item.node.view.owners for item in others}
        return addresses == {self.nodes[host].address} and rings == {tuple(self.ids)}


@pytest.fixture(params=[True, False], ids=["etcd", "gossip"])
def world(request) -> World:
    return World(*IDS, etcd=request.param)


@pytest.mark.thorough
def test_the_node_that_was_there_first_stays_however_often_the_other_one_starts(world):
    changes = {host: item.node.ring_change_count for host, item in world.nodes.items()}
    for pause_s in (HEARD_S, HEARD_S, 0.01, 0.1, 3.0, SETTLED_S):
        other = world.start_other()
        world.wait(pause_s)
        if pause_s >= HEARD_S:
            assert other.stopped == f"another live process has the id n3, at {world.nodes['n3'].node.member.gossip}"
        if not other.stopped:
            world.crash(OTHER)
        assert not world.nodes["n3"].stopped
        assert world.all_call("n3")
    world.nodes.pop(OTHER)
    assert changes == {host: item.node.ring_change_count for host, item in world.nodes.items()}
    assert not world.nodes["n3"].node.readiness()


def test_the_first_node_stays_when_a_member_restarts_and_hears_of_the_other_one_first():
    world = World("n2", "n3", etcd=False)
    world.crash("n2")
    world.settings = replace(world.settings, join=())
    world.start("n2")
    world.settings = replace(world.settings, join=("n2:79",))
    other = world.start_other()
    world.wait(SETTLED_S)
    assert other.stopped.startswith("another live process has the id n3")
    assert not world.nodes["n3"].stopped
    assert world.all_call("n3")


@pytest.mark.thorough
def test_a_newcomer_with_a_taken_id_is_never_an_owner(world):
    world.pause("n3", SLOW_S)
    other, states = world.start_other(), set()
    while not other.stopped:
        states.add(other.node.ownership.state(world.instant(OTHER)))
        world.wait(STEP_S)
    assert states
    assert "owner" not in states


@pytest.mark.thorough
def test_a_successor_at_another_address_takes_the_place_of_a_process_that_ended(world):
    world.crash("n3")
    other = world.start_other()
    world.wait(SETTLED_S)
    assert not other.stopped
    assert not other.node.readiness()
    assert world.all_call(OTHER)


@pytest.mark.thorough
def test_a_process_that_was_paused_while_a_successor_took_its_place_stops_when_it_goes_on(world):
    world.stop("n3")
    world.wait(SETTLED_S)
    other = world.start_other()
    world.wait(SETTLED_S)
    world.resume("n3")
    world.wait(SETTLED_S)
    assert world.nodes["n3"].stopped.startswith("another live process has the id n3, at elsewhere:79")
    assert not other.stopped
    assert world.all_call(OTHER)


@pytest.mark.parametrize("etcd", [True, False], ids=["etcd", "gossip"])
def test_a_lone_node_stays_when_the_other_node_with_its_id_has_no_other_seed(etcd):
    world = World("n3", etcd=etcd)
    for _ in range(3):
        other = world.start_other()
        world.wait(HEARD_S)
        assert other.stopped.startswith("another live process has the id n3")
    world.wait(SETTLED_S)
    assert not world.nodes["n3"].stopped
    assert not world.nodes["n3"].node.readiness()


@pytest.mark.thorough
@pytest.mark.parametrize("ids", [IDS, ["n3"]], ids=["five", "alone"])
def test_the_first_node_stays_when_its_lease_ended_and_the_other_one_is_registered(ids):
    world = World(*ids, etcd=True)
    world.settings = replace(world.settings, join=())
    world.cut_from_etcd = {"n3": True}
    world.break_watches()
    world.wait(SETTLED_S)
    world.pause("n3", SLOW_S)  # So the other one has time to register.
    other = world.start_other()
    world.wait(SLOW_S / 2)
    assert "n3" in other.node.etcd.registrations
    assert world.all_call("n3") or ids == ["n3"]
    world.wait(SLOW_S)
    world.cut_from_etcd = {}
    world.wait(SETTLED_S)
    assert other.stopped.startswith("another live process has the id n3")
    first = world.nodes["n3"]
    assert not first.stopped
    assert first.node.etcd.registered
    assert not first.node.readiness()
    assert world.all_call("n3") or ids == ["n3"]
