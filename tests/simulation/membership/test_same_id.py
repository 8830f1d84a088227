"""Two processes with one id, on whole nodes in virtual time: the one that was there first stays."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation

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


def running(*ids: str, etcd: bool, seed: int = 1) -> Simulation:
    """Return nodes that began a while ago."""
    seeds = tuple(f"{node_id}:79" for node_id in ids)
    cluster = start_cluster(0, seed=seed, join=seeds, **({} if etcd else {"etcd": ()}))
    cluster.start_nodes(*ids)
    cluster.wait(5)
    return cluster


def start_other(cluster) -> SimulatedNode:
    cluster.start("n3", OTHER)
    return cluster.nodes[OTHER]


def all_call(cluster, host: str) -> bool:
    """Whether all other nodes send the requests for n3 to this host, and have an equal ring."""
    others = [item for item in cluster.nodes.values() if item.node.settings.id != "n3" and not item.stopped]
    addresses = {row.member.peer for item in others for row in item.node.view.members if row.member.id == "n3"}
    rings = {item.node.view.owners for item in others}
    return addresses == {cluster.nodes[host].address} and rings == {
        tuple(item for item in cluster.hosts if item != OTHER)
    }


@pytest.fixture(params=[True, False], ids=["etcd", "gossip"])
def world(request) -> Simulation:
    return running(*IDS, etcd=request.param)


@pytest.mark.nightly
def test_the_node_that_was_there_first_stays_however_often_the_other_one_starts(world):
    changes = {host: item.node.ring_change_count for host, item in world.nodes.items()}
    for pause_s in (HEARD_S, HEARD_S, 0.01, 0.1, 3.0, SETTLED_S):
        other = start_other(world)
        world.wait(pause_s)
        if pause_s >= HEARD_S:
            place = world.node("n3").member.gossip
            assert other.stopped == f"another live process has the id n3, at {place}; give this node another --id"
        if not other.stopped:
            world.crash(OTHER)
        assert not world.nodes["n3"].stopped
        assert all_call(world, "n3")
    world.nodes.pop(OTHER)
    assert changes == {host: item.node.ring_change_count for host, item in world.nodes.items()}
    assert not world.node("n3").readiness()


def test_the_first_node_stays_when_a_member_restarts_and_hears_of_the_other_one_first():
    world = running("n2", "n3", etcd=False)
    world.crash("n2")
    world.settings = replace(world.settings, join=())
    world.start("n2")
    world.settings = replace(world.settings, join=("n2:79",))
    other = start_other(world)
    world.wait(SETTLED_S)
    assert other.stopped.startswith("another live process has the id n3")
    assert not world.nodes["n3"].stopped
    assert all_call(world, "n3")


def test_a_newcomer_with_a_taken_id_is_never_an_owner(world):
    world.pause("n3", SLOW_S)
    other, states = start_other(world), set()
    while not other.stopped:
        states.add(other.node.ownership.state(world.instant(OTHER)))
        world.wait(STEP_S)
    assert states
    assert "owner" not in states


@pytest.mark.nightly
def test_a_successor_at_another_address_takes_the_place_of_a_process_that_ended(world):
    world.crash("n3")
    other = start_other(world)
    world.wait(SETTLED_S)
    assert not other.stopped
    assert not other.node.readiness()
    assert all_call(world, OTHER)


def test_a_process_that_was_paused_while_a_successor_took_its_place_stops_when_it_goes_on(world):
    world.stop("n3")
    world.wait(SETTLED_S)
    other = start_other(world)
    world.wait(SETTLED_S)
    world.resume("n3")
    world.wait(SETTLED_S)
    assert world.nodes["n3"].stopped.startswith("another live process has the id n3, at elsewhere:79")
    assert not other.stopped
    assert all_call(world, OTHER)


@pytest.mark.parametrize("etcd", [True, False], ids=["etcd", "gossip"])
def test_a_lone_node_stays_when_the_other_node_with_its_id_has_no_other_seed(etcd):
    world = running("n3", etcd=etcd)
    for _ in range(3):
        other = start_other(world)
        world.wait(HEARD_S)
        assert other.stopped.startswith("another live process has the id n3")
    world.wait(SETTLED_S)
    assert not world.nodes["n3"].stopped
    assert not world.node("n3").readiness()


@pytest.mark.nightly
@pytest.mark.parametrize("ids", [IDS, ["n3"]], ids=["five", "alone"])
def test_the_first_node_stays_when_its_lease_ended_and_the_other_one_is_registered(ids):
    world = running(*ids, etcd=True)
    world.settings = replace(world.settings, join=())
    world.cut_etcd("n3")
    world.wait(SETTLED_S)
    world.pause("n3", SLOW_S)  # So the other one has time to register.
    other = start_other(world)
    world.wait(SLOW_S / 2)
    assert "n3" in other.node.etcd.registrations
    assert all_call(world, "n3") or ids == ["n3"]
    world.wait(SLOW_S)
    world.cut_from_etcd = {}
    world.wait(SETTLED_S)
    assert other.stopped.startswith("another live process has the id n3")
    first = world.nodes["n3"]
    assert not first.stopped
    assert first.node.etcd.registered
    assert not first.node.readiness()
    assert all_call(world, "n3") or ids == ["n3"]
