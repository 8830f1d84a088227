"""Which dead nodes count as down: the nodes' memory and its reading, on scripted views and on simulated clusters."""

from itertools import product
from types import SimpleNamespace

import pytest

from tests.support.api.member_changes_script import Script
from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.admin import cluster_health, debug_cluster
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.node.member_changes import CHANGES_MAX


@pytest.mark.parametrize(
    ("steps", "down"),
    [
        ("kill n5", "n5"),
        ("kill n5, start n5", ""),
        ("kill n5, resume n5", ""),
        ("kill n5, start x1", ""),
        ("start x1, kill n5", "n5"),
        ("boot x1, show x1, kill n5, admit x1", "n5"),
        ("hang n5, start x1, kill n5", ""),
        ("kill n5, boot x1", "n5"),
        ("kill n4, kill n5, start x1", "n4"),
        ("kill n4, kill n5, start n4", "n5"),
        ("kill n4, kill n5, start x1, resume n5", ""),
        ("kill n5, start x1, kill x1", "x1"),
        ("kill n5, start x1, leave x1", ""),
        ("kill n5, start x1, leave x1, wait 600, start x1", ""),
        ("kill n5, boot n5, kill n5", "n5"),
        ("kill n5, leave n4, start n4", "n5"),
        ("kill n5, leave n4, wait 600, start n4", "n5"),
        ("leave n4, kill n5, start n4", "n5"),
        ("leave n4, wait 600, kill n5, start n4", ""),
        ("kill n5, evict n4, admit n4", "n5"),
        ("leave n5", ""),
        ("leave n5, boot n5, kill n5", "n5"),
        ("evict n5, kill n5", ""),
        ("evict n5, admit n5, kill n5", "n5"),
        ("hang n5, evict n5, kill n5", "n5"),
        ("boot x1, kill x1", ""),
        ("kill n4, wait 4000, kill n5, start x1", ""),
    ],
)
def test_a_dead_owner_is_down_until_it_returns_or_a_later_node_takes_its_place(steps, down):
    assert Script(steps).down() == down


@pytest.mark.smoke
def test_as_many_nodes_are_down_as_deaths_have_outrun_later_arrivals():
    for steps in product(("kill", "start", "restart"), repeat=4):
        script, missing = Script("start x1, start x2"), 0
        for number, step in enumerate(steps):
            victim = [node for node, row in script.members.items() if row["gossip"] == "alive"][-1]
            plays = {"kill": f"kill {victim}", "start": f"start y{number}", "restart": "leave n3, start n3"}
            script.play(plays[step])
            missing = max(0, missing + (step == "kill") - (step == "start"))
        assert len(script.down().split()) == missing, steps


def test_a_new_container_replaces_the_one_whose_name_it_has():
    script = Script("kill n4, kill n5, start x1")
    script.names = {"x1": "node_4", "n4": "node_4 (n4)"}
    assert script.down() == "n5"


def test_after_an_hour_a_dated_line_still_says_that_the_node_is_down():
    document = Script("kill n5, wait 4000").document()
    [found] = document["findings"]
    assert (found["summary"], found["present"]) == ("n5 stopped responding, and is still down", False)
    assert document["now_unix_ms"] - found["since_unix_ms"] == pytest.approx(4_000_000, abs=5000)
    assert document["overview"]["summary"] == "All 4 nodes are serving"


def test_a_node_that_never_knew_the_dead_one_learns_of_it_from_a_witness():
    script = Script("kill n5")
    del script.observers["n1"]
    shown = script.document(rows_of=lambda row: row["id"] != "n5")["overview"]
    assert (shown["summary"], shown["members"][0]["id"]) == ("Healed, but 1 of 5 nodes is down", "n5")


def test_a_witness_that_was_paused_takes_no_earlier_node_for_a_replacement():
    script = Script()
    late = script.observers.pop("n2")
    script.play("start x1, kill n5")
    script.observers["n2"] = late
    late._swim = SimpleNamespace(status=lambda _node: SimpleNamespace(heard_s=100.0))
    script.show("n1")
    assert [change["id"] for change in late.changes(script.now_s)] == ["n5", "x1"]
    assert script.down() == "n5"


def test_a_long_run_of_replacements_is_reported_within_its_bound_and_leaves_nobody_down():
    script = Script("start x0")
    script.observers.pop("n2")
    for number in range(CHANGES_MAX // 2 + 3):
        script.play(f"kill x{number}, start x{number + 1}")
    assert len(script.observers["n1"].changes(script.now_s)) == CHANGES_MAX
    assert script.down() == ""


def summaries(simulation, *nodes):
    return {debug_cluster(simulation, node)["overview"]["summary"] for node in nodes}


@pytest.mark.nightly
def test_a_killed_and_a_paused_node_are_down_for_every_node_until_each_is_made_good():
    simulation = start_cluster(5, kind=MachineSimulation)
    simulation.wait(5)
    simulation.crash("n4")
    simulation.stop("n5")
    simulation.wait(25)
    health = cluster_health(simulation, "n1")
    assert health["healthy"]
    assert all(found["past"] for found in health["findings"])
    simulation.restart("n1")
    simulation.wait(15)
    assert summaries(simulation, "n1", "n2") == {health["lead"]["summary"]} == {"Healed, but 2 of 5 nodes are down"}
    simulation.resume("n5")
    simulation.wait(15)
    assert summaries(simulation, "n1", "n2", "n5") == {"Healed, but 1 of 5 nodes is down"}
    simulation.start("x1")
    simulation.wait(15)
    assert summaries(simulation, "n1", "n2", "n5", "x1") == {"All 5 nodes are serving"}


@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["crash", "hang"])
def test_a_node_that_is_replaced_at_once_is_not_down(fault):
    simulation = start_cluster(4, kind=MachineSimulation)
    simulation.wait(5)
    getattr(simulation, fault)("n4")
    simulation.start("x1")
    simulation.wait(30)
    assert summaries(simulation, "n1", "x1") == {"All 4 nodes are serving"}


@pytest.mark.nightly
def test_a_node_that_was_drained_before_it_was_killed_is_not_down():
    simulation = start_cluster(4, kind=MachineSimulation)
    simulation.drain("n4", "n1")
    simulation.wait(10)
    simulation.crash("n4")
    simulation.drain("n4", "n1", is_drained=False)
    simulation.wait(20)
    assert summaries(simulation, "n1") == {"All 3 nodes are serving"}
