"""A handoff has no time limit of its own, and a node that leaves data behind says so with its exit code."""

import random
import re
from math import inf

import pytest

from tests.support.simulation.cluster import IDS, start_cluster
from zephyr.chaos.sim.world.simulator import SAVE_PIECE_S
from zephyr.chaos.values import incompressible
from zephyr.config import STALL_MAX_S
from zephyr.errors import EXIT_DATA_LOST
from zephyr.protocol.model import ReadRequest, WriteRequest

KEYS = [b"key:%d" % number for number in range(200)]
SLOW_PAGE_S = 1.5


def filled(count, value_bytes=10, **settings):
    cluster = start_cluster(count, shutdown_delay=0.5, **settings)
    for key in KEYS:
        assert cluster.ask("n1", WriteRequest(key, incompressible(value_bytes), quorum="all")).failure is None
    return cluster


def stop(cluster, *node_ids, within_s=300):
    """Signal some nodes, and return each one's exit code and reason, and how long the last one took."""
    processes, began_s = [cluster.nodes[node_id] for node_id in node_ids], cluster.now_s
    for node_id in node_ids:
        cluster.leave(node_id)
    cluster.until(lambda: all(process.stopped for process in processes), within_s=within_s)
    return [(process.exit_code, process.stopped) for process in processes], cluster.now_s - began_s


def lost_keys(cluster, staying):
    cluster.copy_s = 0.0
    cluster.until(lambda: cluster.is_serving(staying), within_s=120)
    outcomes = [cluster.ask(staying[0], ReadRequest(key)) for key in KEYS]
    assert not any(outcome.failure for outcome in outcomes)
    return sum(outcome.record is None for outcome in outcomes)


def admitted_keys(exits):
    return sum(int(re.search(r"(\d+) keys", reason)[1]) for code, reason in exits if code)


def test_a_handoff_goes_on_for_as_long_as_it_advances():
    cluster = filled(5, value_bytes=60_000)
    cluster.copy_s = SLOW_PAGE_S
    exits, took_s = stop(cluster, "n3", "n4", "n5")
    assert took_s > STALL_MAX_S + 5
    assert [code for code, _ in exits] == [0, 0, 0]
    assert lost_keys(cluster, ["n1", "n2"]) == 0


@pytest.mark.smoke
def test_a_handoff_that_stalls_ends_and_says_how_many_keys_it_leaves_behind():
    cluster = filled(2, replicas=1)
    held, cluster.copy_s = cluster.node("n2").store.items, 1000.0
    [(code, reason)], took_s = stop(cluster, "n2")
    assert STALL_MAX_S < took_s < STALL_MAX_S + 5
    assert code == EXIT_DATA_LOST
    assert f"up to {held} keys" in reason
    assert lost_keys(cluster, ["n1"]) == held


def test_a_node_with_the_only_copies_waits_for_etcd_to_hand_them_off():
    cluster = filled(2, replicas=1)
    cluster.switch_etcd(is_up=False)
    cluster.wait(5)
    cluster.at(cluster.now_s + 10, lambda: cluster.switch_etcd(is_up=True))
    assert [code for code, _ in stop(cluster, "n2")[0]] == [0]
    assert lost_keys(cluster, ["n1"]) == 0


def test_an_unfinished_handoff_is_no_error_if_other_owners_of_each_slot_remain():
    cluster = filled(4, drain_timeout=3.0)
    cluster.copy_s = 1000.0
    assert [code for code, _ in stop(cluster, "n4")[0]] == [0]
    assert lost_keys(cluster, IDS[:3]) == 0


@pytest.mark.parametrize("settings", [{}, {"replicas": 1}, {"state_dir": "state"}], ids=["3", "1", "saving"])
def test_stopping_all_nodes_is_quick_and_no_error(settings):
    exits, took_s = stop(filled(5, **settings), *IDS)
    assert [code for code, _ in exits] == [0] * 5
    assert took_s < 8


@pytest.mark.nightly(but=["1", "2", "3", "4"])
@pytest.mark.parametrize("seed", range(1, 41))
def test_a_scale_down_loses_only_the_keys_that_its_exit_codes_admit(seed):
    rng = random.Random(seed)
    count, drain_timeout = rng.randint(2, 5), inf if seed % 2 else rng.uniform(2.0, 20.0)
    cluster = filled(count, seed=seed, replicas=rng.randint(1, 3), drain_timeout=drain_timeout)
    leaving = rng.sample(IDS[:count], rng.randint(1, count - 1))
    cluster.copy_s, processes = rng.uniform(0.0, SLOW_PAGE_S), [cluster.nodes[node_id] for node_id in leaving]
    for node_id in leaving:
        cluster.leave(node_id)
        cluster.wait(rng.choice([0.0, 0.3, 4.0]))
    cluster.until(lambda: all(process.stopped for process in processes), within_s=400)
    exits = [(process.exit_code, process.stopped) for process in processes]
    lost = lost_keys(cluster, [node_id for node_id in IDS[:count] if node_id not in leaving])
    assert lost <= admitted_keys(exits)
    assert drain_timeout < inf or admitted_keys(exits) == 0


@pytest.mark.parametrize("pieces", [3, 20, 40])
def test_a_full_stop_that_is_killed_while_it_saves_keeps_the_slots_that_are_written(pieces):
    cluster = filled(3, value_bytes=5000, state_dir="state")
    assert cluster.ask("n1", WriteRequest(KEYS[0], None)).failure is None
    for node_id in IDS[:3]:
        cluster.leave(node_id)
    while not cluster.nodes["n1"].unfinished_file:
        cluster.wait(SAVE_PIECE_S)
    cluster.wait(pieces * SAVE_PIECE_S)
    cluster.restart(*IDS[:3])
    assert 1 < lost_keys(cluster, IDS[:3]) <= len(KEYS) - pieces // 4
    assert cluster.ask("n1", ReadRequest(KEYS[0])).record is None
