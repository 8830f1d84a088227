"""Which faults the judge of lost keys takes for an excuse, and for which keys."""

import pytest

from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.checks.excuses import Excuse
from zephyr.chaos.sim.copies import Copies
from zephyr.chaos.sim.loss_scenarios import LossCluster
from zephyr.chaos.sim.loss_watch import LossWatch
from zephyr.protocol.events import Stop
from zephyr.protocol.model import WriteRequest

KEYS = [b"key-%d" % number for number in range(12)]


def watched(**settings):
    cluster = start_cluster(3, state_dir="state", **settings)
    watch = LossWatch(cluster)
    watch.look()
    write(cluster, watch, b"old")
    return cluster, watch


def write(cluster, watch, value):
    versions = {key: cluster.ask("n3", WriteRequest(key, value)).version for key in KEYS}
    cluster.wait(0.05)
    for key, version in versions.items():
        watch.note_write(Copies(key, version, value))
    watch.follow()


def misses(watch):
    watch.look()
    return {key: excuse for key in KEYS if (excuse := watch.excuse_miss(key))}


def stale_values(watch):
    watch.look()
    return {watch.excuse_stale(key, b"old") for key in KEYS}


@pytest.mark.parametrize(("left_s", "excuse"), [(3.0, None), (1.0, Excuse.LATE_HAND_OFF)], ids=["early", "late"])
def test_an_unfinished_handoff_excuses_only_the_keys_of_its_node_and_only_at_the_timeout(left_s, excuse):
    cluster, watch = watched(replicas=1)
    own = [key for key in KEYS if watch.owners(key) == ("n1",)]
    assert 0 < len(own) < len(KEYS)
    cluster.cut_etcd("n1")
    cluster.nodes["n1"].signalled_s = cluster.now_s - cluster.settings.drain_timeout + left_s
    cluster._carry_out(cluster.nodes["n1"], [Stop(0, "gave up")])
    assert misses(watch) == (dict.fromkeys(own, excuse) if excuse else {})
    assert watch.to_report == (set(own) if excuse else set())


def test_one_kill_excuses_nothing_and_a_later_write_is_safe_from_earlier_ones():
    cluster, watch = watched()
    cluster.restart("n1")
    assert misses(watch) == {}
    cluster.restart("n1", "n2", "n3")
    assert misses(watch) == dict.fromkeys(KEYS, Excuse.OWNERS_KILLED)
    cluster.until(lambda: cluster.is_serving(["n1", "n2", "n3"]))
    write(cluster, watch, b"new")
    assert misses(watch) == {}


@pytest.mark.parametrize("stopped", [["n1"], ["n1", "n2"]], ids=["one stays", "none stays"])
def test_a_stop_without_a_state_folder_excuses_misses_only_if_no_node_stays(stopped):
    cluster = LossCluster(1, 2)
    cluster.heal()
    cluster.write_to_majorities()
    keys = cluster.acknowledged()
    for node_id in stopped:
        cluster.stop([node_id])
    excused = {key for key in keys if cluster.watch.excuse_miss(key)}
    assert excused == cluster.watch.to_report == (set() if cluster.nodes() else keys)


def test_forgotten_deletions_excuse_the_values_of_a_paused_owner_only_while_it_keeps_its_place():
    cluster, watch = watched()
    cluster.stop("n1")
    write(cluster, watch, None)
    assert stale_values(watch) == {None}
    with watch.forgetting():
        pass
    assert stale_values(watch) == {Excuse.UNREPAIRED_OWNER}
    cluster.until(lambda: "n1" not in cluster.node("n3").record.ids, poll_s=0.1)
    assert stale_values(watch) == {None}


@pytest.mark.parametrize(("replicas", "excuse"), [(3, None), (1, Excuse.UNCHECKED_OWNER)])
def test_the_values_of_a_removed_owner_are_excused_at_its_return_only_without_a_witness(replicas, excuse):
    cluster, watch = watched(replicas=replicas, lease_ttl=3.0, evict_after=1.0)
    key = next(key for key in KEYS if "n1" in watch.owners(key))
    cluster.stop("n1")
    cluster.until(lambda: watch.look() or cluster.is_serving(["n2", "n3"]), poll_s=0.05)
    write(cluster, watch, None)
    with watch.forgetting():
        pass
    cluster.resume("n1")
    cluster.until(lambda: watch.look() or "n1" in watch.record.ids, poll_s=0.05)
    assert watch.excuse_stale(key, b"old") == excuse


@pytest.mark.parametrize(("pause_s", "excuse"), [(0.5, None), (2.0, Excuse.LONE_SLEEPER)], ids=["short", "long"])
def test_the_survivor_of_two_kills_may_lose_its_values_only_after_a_long_pause(pause_s, excuse):
    cluster, watch = watched(lease_ttl=3.0, evict_after=1.0, restart_grace=5.0)
    cluster.pause("n1", pause_s)
    cluster.crash("n2")
    cluster.crash("n3")
    cluster.until(lambda: watch.look() or watch.record.holder_ids == ("n1",), poll_s=0.05)
    assert set(map(watch.excuse_miss, KEYS)) == {excuse}
