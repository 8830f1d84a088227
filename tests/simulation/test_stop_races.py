"""A full stop that etcd has not accepted loses nothing, although another member writes to etcd at that moment."""

import random

import pytest

from tests.support.simulation.restarts import read, saving_cluster, write
from zephyr.protocol.events import LeaveRequested, TransactKey

KEYS = [b"key-%d" % number for number in range(30)]
DELAY_S = 1.0


def filled_cluster(count, seed=1):
    cluster = saving_cluster(count, seed=seed, shutdown_delay=DELAY_S, drain_timeout=10.0)
    for key in KEYS:
        write(cluster, key, key, quorum="all")
    return cluster


def wait_for_exit(cluster, hosts):
    cluster.until(lambda: all(cluster.nodes[host].stopped for host in hosts))


def assert_restart_keeps_all(cluster, order):
    wait_for_exit(cluster, order)
    for host in order:
        cluster.crash(host)
    cluster.heal()
    cluster.copy_s, cluster.tcp_stalled = 0, {}
    for host in order:
        cluster.start(host)
        cluster.wait(0.5)
    cluster.until(lambda: cluster.is_serving(order))
    assert [read(cluster, key) for key in KEYS] == KEYS


def cluster_with_etcd_at_n4_alone():
    cluster = filled_cluster(4)
    cluster.cut_etcd("n1", "n2", "n3")
    cluster.until(lambda: all(cluster.node(host).reconciler.objection() for host in cluster.cut_from_etcd))
    return cluster


def signal_all(cluster):
    """n4 has a longer shutdown delay, so the nodes without etcd decide."""
    cluster.order("n4", LeaveRequested(4 * DELAY_S))
    for host in cluster.cut_from_etcd:
        cluster.leave(host)


def hand_off_in_etcd(cluster, record):
    """Let a proposal arrive that n4 has sent when it knew this record. It outranks the stop, whatever its digest."""
    [pair] = [pair for pair in cluster.etcd.pairs.values() if pair.value == record.text]
    rival = record.next("n4", "n4 removed", remove=["n4"], above=record.number + 1)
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


@pytest.mark.thorough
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
