"""A full stop that etcd has not accepted loses nothing, although another member writes to etcd at that moment."""

import itertools
import random

import pytest

from tests.support.simulation.cluster import gossip_seeds
from tests.support.simulation.restarts import (
    KEY,
    assert_losses_are_reported,
    read,
    saving_cluster,
    stop_and_save,
    write,
)
from zephyr.protocol.events import LeaveRequested, PeerConnected, SendPeer, StopRequested, TransactKey
from zephyr.protocol.operations.cluster import RingText

KEYS = [b"key-%d" % number for number in range(30)]
DELAY_S = 1.0


def filled_cluster(count, seed=1, **options):
    cluster = saving_cluster(count, seed=seed, shutdown_delay=DELAY_S, drain_timeout=10.0, **options)
    for key in KEYS:
        write(cluster, key, key, quorum="all")
    return cluster


def wait_for_exit(cluster, hosts):
    cluster.until(lambda: all(cluster.nodes[host].stopped for host in hosts))


def restart(cluster, order):
    wait_for_exit(cluster, cluster.nodes)
    for host in list(cluster.nodes):
        cluster.crash(host)
    cluster.heal()
    cluster.copy_s, cluster.tcp_stalled = 0, {}
    for host in order:
        cluster.start(host)
        cluster.wait(0.5)
    cluster.until(lambda: cluster.is_serving(order))


def assert_restart_keeps_all(cluster, order):
    restart(cluster, order)
    assert [read(cluster, key) for key in KEYS] == KEYS


def cluster_with_etcd_at_n4_alone():
    cluster = filled_cluster(4)
    cluster.cut_etcd("n1", "n2", "n3")
    cluster.until(lambda: all(cluster.node(host).reconciler.refusal_reason() for host in cluster.cut_from_etcd))
    return cluster


def signal_all(cluster):
    """n4 has a longer shutdown delay, so the nodes without etcd decide."""
    cluster.order("n4", LeaveRequested(4 * DELAY_S))
    for host in cluster.cut_from_etcd:
        cluster.leave(host)


def hand_off_in_etcd(cluster, record):
    """Let a proposal arrive that n4 has sent when it knew this record. It outranks the stop, whatever its digest."""
    replace_in_etcd(cluster, record, record.next("n4", "n4 removed", remove=["n4"], above=record.number + 1))


def replace_in_etcd(cluster, record, rival):
    [pair] = [pair for pair in cluster.etcd.pairs.values() if pair.value == record.text]
    write_rival = TransactKey("ring", pair.key, rival.text, lease_id=0, expected_mod_revision=pair.mod_revision)
    assert cluster.etcd.execute("n4", write_rival, cluster.now_s, cluster.now_s, None).succeeded


def stop_that_etcd_misses():
    """Return the cluster at the moment when all nodes know the stop, and the record before it."""
    cluster = cluster_with_etcd_at_n4_alone()
    record = cluster.node("n4").record
    signal_all(cluster)
    cluster.until(lambda: all(cluster.node(host).reconciler.record.full_stop for host in cluster.hosts))
    return cluster, record


def test_a_stopping_node_upholds_the_stop_against_a_handoff():
    cluster, record = stop_that_etcd_misses()
    hand_off_in_etcd(cluster, record)
    wait_for_exit(cluster, cluster.hosts)
    assert all(cluster.node(host).record.full_stop for host in cluster.hosts)
    assert_restart_keeps_all(cluster, cluster.hosts)


def test_a_state_file_upholds_the_stop_against_a_handoff():
    cluster, record = stop_that_etcd_misses()
    wait_for_exit(cluster, cluster.hosts)
    hand_off_in_etcd(cluster, record)
    assert_restart_keeps_all(cluster, cluster.hosts)


def test_a_stopping_node_that_has_missed_the_stop_removes_nobody_who_saved():
    cluster = cluster_with_etcd_at_n4_alone()
    cluster.tcp_stalled = {"n4": True}
    signal_all(cluster)
    assert_restart_keeps_all(cluster, cluster.hosts)


def before_removal():
    """Return a cluster in which n4 has died, and what a member makes of its record next."""
    cluster = filled_cluster(4)
    cluster.crash("n4")
    return cluster, lambda record, by: record.next(by, "n4 removed", lost=["n4"])


def before_switch(cluster):
    cluster.until(lambda: all(item.node.record and item.node.record.step == "copy" for item in cluster.nodes.values()))
    return cluster, lambda record, by: record.advance(by)


def before_end_of_join(*joining, **options):
    cluster = filled_cluster(3, **options)
    cluster.copy_s = 0.2
    cluster.start_nodes("n4", *joining)
    return before_switch(cluster)


def before_end_of_join_with_one_copy():
    return before_end_of_join(replicas=1)


def before_end_of_three_joins():
    return before_end_of_join("n5", "n6")


def before_end_of_healing():
    cluster, _ = before_removal()
    cluster.copy_s = 0.2
    return before_switch(cluster)


def tell_n1(cluster, record):
    cluster.node("n1")._control.serve_ring(RingText(record.text), record.version, cluster.instant())
    cluster.order("n1", LeaveRequested(0))  # A second signal only wakes the node.
    cluster.wait(0.1)


def races():
    """Yield each change, when n1 learns of it, and whether it outranks the stop."""
    quick = before_removal, before_end_of_join_with_one_copy
    moments = "instead of the stop", "before the stop", "before saving", "while saving", "never"
    for case in itertools.product([*quick, before_end_of_join, before_end_of_healing], moments, [True, False]):
        marks = [] if case[0] in quick and case[1] == "never" else [pytest.mark.nightly]
        if case != (before_end_of_join_with_one_copy, "instead of the stop", True):  # The exception has its own test.
            yield pytest.param(*case, marks=marks)


@pytest.mark.parametrize(("prepare", "learned", "rival_wins"), list(races()))
def test_a_stop_outlasts_a_rival_that_changes_whose_data_is_read(prepare, learned, rival_wins):
    cluster = stop_with_rival(prepare, learned, rival_wins)
    assert_restart_keeps_all(cluster, cluster.hosts)
    assert read(cluster, KEY) is None


@pytest.mark.nightly(but=["one copy"])
@pytest.mark.parametrize(
    "prepare", [before_end_of_join_with_one_copy, before_end_of_three_joins], ids=["one copy", "three joins"]
)
def test_a_member_that_misses_the_stop_and_completes_a_join_revives_nothing_and_the_loss_is_reported(prepare):
    """This is the exception of guarantee 10: n1 stops the new ring, whose new members have saved nothing."""
    cluster = stop_with_rival(prepare, "instead of the stop", rival_wins=True)
    restart(cluster, cluster.hosts)
    assert read(cluster, KEY) is None
    assert_losses_are_reported(cluster, KEYS)


def stop_with_rival(prepare, learned, rival_wins):
    """Delete `KEY`, and stop all nodes without etcd, while a rival record gets there."""
    cluster, propose = prepare()
    cluster.cut_etcd(*cluster.hosts)
    cluster.copy_s = 0
    cluster.until(lambda: all(cluster.node(host).reconciler.refusal_reason() for host in cluster.nodes))
    write(cluster, KEY, None)
    record = cluster.node("n1").record
    cluster.tcp_stalled = {"n1": True} if learned.endswith("the stop") else {}
    for host in cluster.nodes:
        cluster.order(host, LeaveRequested(DELAY_S if host == "n2" else 6 * DELAY_S))
    cluster.until(lambda: cluster.node("n2").reconciler.record.full_stop)
    cluster.wait(0.01)
    if learned == "while saving":
        cluster.poll_s = 0.002
        cluster.until(lambda: cluster.node("n1")._shutdown._is_saving)
        cluster.poll_s = 0.05
    stop = cluster.node("n2").reconciler.record
    rivals = (propose(record, f"n{number}") for number in itertools.count(1))  # The name decides the digest.
    rival = next(item for item in rivals if (item.version > stop.version) == rival_wins)
    replace_in_etcd(cluster, record, rival)
    if learned != "never":
        tell_n1(cluster, rival)
    if learned == "before the stop":
        tell_n1(cluster, stop)
    cluster.tcp_stalled = {}
    return cluster


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(40))
def test_nodes_that_stall_and_lose_etcd_during_a_full_stop_lose_nothing(seed):
    rng = random.Random(seed)
    cluster = filled_cluster(rng.randint(3, 6), seed)
    cluster.copy_s, signal_s = rng.choice([0, 1, 30]), cluster.now_s + 3

    def pause(host, duration_s):
        if cluster.is_running(host):
            cluster.pause(host, duration_s)

    for host in cluster.hosts:
        cluster.at(signal_s + rng.choice([0, 0.9, 1]) * DELAY_S, cluster.leave, host)
        at_s = signal_s + rng.uniform(0.1, 1.5)
        for _ in range(rng.randrange(4)):
            cluster.at(at_s, pause, host, duration_s := rng.uniform(0.1, 1.5))
            at_s += duration_s + rng.choice([0.003, 0.02, 0.1, 0.5])
    for at_s in cluster.now_s, signal_s + rng.uniform(0, 2):
        cluster.at(at_s, cluster.cut_etcd, *[host for host in cluster.hosts if rng.random() < 0.5])
    assert_restart_keeps_all(cluster, rng.sample(cluster.hosts, len(cluster.hosts)))


def test_a_new_process_does_not_join_a_stop_of_which_a_sleeper_has_not_heard():
    cluster = filled_cluster(3, lease_ttl=30.0)
    cluster.copy_s = 0.5
    cluster.start("n4")
    cluster.until(lambda: all("n4" in cluster.node(host).record.ids for host in cluster.hosts))
    cluster.switch_etcd(is_up=False)
    cluster.crash("n4")
    cluster.stop("n3")
    cluster.split("n3")
    stop_and_save(cluster, "n1", "n2")
    cluster.heal()
    cluster.switch_etcd(is_up=True)
    cluster.resume("n3")
    cluster.start("n4")
    cluster.until(lambda: cluster.node("n4").swim.is_live("n2"))  # By the sleeper's word, its old process runs.
    assert "n4" in cluster.node("n4").record.ids
    cluster.start("n1")
    cluster.until(lambda: cluster.node("n4").record.full_stop)
    cluster.wait(3)
    assert cluster.is_running("n4")


def test_a_node_that_connects_just_after_a_full_stop_is_told_of_it():
    cluster = filled_cluster(3, etcd=(), join=gossip_seeds(3))
    cluster.order("n1", StopRequested())
    cluster.until(lambda: cluster.node("n1").record.full_stop)
    node = cluster.node("n1")
    effects = node.handle(PeerConnected(cluster.node("n2").swim.member), cluster.instant("n1"))
    assert any(isinstance(effect, SendPeer) and node.record.text in effect.arguments for effect in effects)


@pytest.mark.parametrize("count", [1, 3])
def test_nodes_that_wake_during_their_full_stop_are_not_back_from_it(count):
    cluster = filled_cluster(count)
    hosts = list(cluster.nodes)
    cluster.order("n1", StopRequested(hold=True))
    cluster.until(lambda: len(cluster.files) == count)
    for host in hosts:
        cluster.pause(host, 6.0)
    cluster.wait(8)
    for host in filter(cluster.is_running, hosts):
        cluster.leave(host)
    assert_restart_keeps_all(cluster, hosts)


@pytest.mark.parametrize("options", [{}, {"etcd": ()}], ids=["etcd", "gossip"])
def test_a_node_that_wakes_during_its_stop_leaves_its_successor_in_place(options):
    cluster = filled_cluster(4, join=gossip_seeds(4), **options)
    cluster.leave("n3")
    cluster.until(lambda: cluster.node("n3").swim.keeps_generation)
    cluster.stop("n3")
    cluster.start("n3", "elsewhere")
    cluster.until(lambda: not cluster.node("elsewhere").readiness())
    for key in KEYS:
        write(cluster, key, b"new")
    cluster.resume("n3")
    wait_for_exit(cluster, ["n3"])
    cluster.wait(3)
    assert not cluster.nodes["elsewhere"].stopped
    assert {read(cluster, key) for key in KEYS} == {b"new"}
