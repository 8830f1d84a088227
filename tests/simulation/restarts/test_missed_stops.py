"""A node that starts after a full stop which etcd has missed waits for the members that have saved."""

import pytest

from tests.support.simulation.cluster import LISTED, gossip_seeds
from tests.support.simulation.restarts import (
    assert_losses_are_reported,
    forget_deletions,
    read,
    saving_cluster,
    stop_and_save,
    write,
)
from zephyr.chaos.sim.world.admin import cluster_health
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.node.view import NodeView
from zephyr.protocol.events import EvictionRequested, StopRequested
from zephyr.protocol.model import FlushRequest, WriteRequest

KEYS = [b"key-%d" % number for number in range(30)]
ABSENT_S = 3.0
GRACE_S = 20.0


def filled_cluster(count=3, **options):
    options = {"lease_ttl": ABSENT_S, "restart_grace": GRACE_S, "drain_timeout": 6.0, "evict_after": 1.0, **options}
    cluster = saving_cluster(count, **options)
    for key in KEYS:
        write(cluster, key, key, quorum="all")
    return cluster


def stopped_without_etcd(count=3, *, crashed=(), **options):
    """Return a cluster of which only etcd runs again."""
    cluster = filled_cluster(count, **options)
    cluster.switch_etcd(is_up=False)
    for host in crashed:
        cluster.crash(host)
    cluster.wait(1)
    stop_and_save(cluster, *cluster.nodes)
    cluster.switch_etcd(is_up=True)
    return cluster


def crashed_cluster(count=3, **options):
    cluster = filled_cluster(count, **options)
    for host in cluster.hosts:
        cluster.crash(host)
    return cluster


def start_until_ready(cluster, host):
    cluster.start(host)
    cluster.until(lambda: not cluster.node(host).readiness(), GRACE_S / 2)


def takes_writes(cluster, host):
    return cluster.ask(host, WriteRequest(b"new", b"value", timeout_s=0.2)).failure is None


def assert_keeps_all(cluster):
    cluster.until(lambda: cluster.is_serving(cluster.hosts))
    assert [read(cluster, key) for key in KEYS] == KEYS


@pytest.mark.nightly(but=["a crashed member", "a new node"])
@pytest.mark.parametrize(
    ("count", "crashed", "first"),
    [
        pytest.param(3, ["n3"], ["n3"], id="a crashed member"),
        pytest.param(3, [], ["n4"], id="a new node"),
        pytest.param(1, [], ["n2"], id="a new node beside a ring of one"),
        pytest.param(3, ["n3"], ["n3", "n4"], id="both"),
        pytest.param(3, [], ["n4", "n5"], id="two new nodes"),
        pytest.param(5, ["n1"], ["n1"], id="one of five"),
    ],
)
def test_nodes_without_files_may_start_first_although_each_next_waits_until_they_are_ready(count, crashed, first):
    cluster = stopped_without_etcd(count, crashed=crashed)
    for host in first:
        start_until_ready(cluster, host)
        cluster.wait(ABSENT_S)
    for host in [host for host in cluster.hosts if host not in first]:
        start_until_ready(cluster, host)
    assert_keeps_all(cluster)


def test_the_members_that_are_still_silent_get_their_usual_time_once_half_are_heard():
    cluster = crashed_cluster()
    start_until_ready(cluster, "n1")
    cluster.start("n2")
    cluster.wait(ABSENT_S - 0.5)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")
    cluster.until(lambda: cluster.is_serving(["n1", "n2"]), ABSENT_S)


def test_ordered_starts_after_a_crash_spend_the_time_before_the_announcement_only_once():
    cluster = crashed_cluster(5)
    cluster.wait(ABSENT_S + 1)
    start_until_ready(cluster, "n1")
    began_s = cluster.now_s
    start_until_ready(cluster, "n2")
    assert cluster.now_s - began_s < ABSENT_S / 2


def test_a_node_that_cannot_see_the_leases_does_not_announce_its_wait_early():
    cluster = filled_cluster(5, join=gossip_seeds(5))
    cluster.switch_etcd(is_up=False)
    for host in cluster.hosts[1:]:
        cluster.crash(host)
    cluster.until(lambda: not any(map(cluster.node("n1").swim.is_live, cluster.hosts[1:])))
    cluster.start("n5")
    cluster.until(lambda: cluster.node("n5").record)
    cluster.wait(ABSENT_S / 2)
    cluster.node("n5").reconciler.proposer.hurry()  # It has heard n1 by now, and looks again.
    cluster.wait(ABSENT_S / 4)
    assert not [line for line in cluster.log if " note waiting-for-members " in line]


def test_a_waiting_node_records_no_admin_command_that_would_outrank_the_stop():
    cluster = stopped_without_etcd(crashed=["n3"])
    start_until_ready(cluster, "n3")
    assert "waits for n1, n2" in cluster.ask("n3", FlushRequest(b"other", b"", 1.0)).detail
    assert "waits for n1, n2" in cluster.node("n3").drain_refusal_reason("n1", is_drained=True)


def test_a_starting_node_records_no_admin_command_before_it_has_heard_half_of_the_ring():
    cluster = stopped_without_etcd(crashed=["n3"])
    cluster.start("n3")
    cluster.until(lambda: cluster.node("n3").record)
    record = cluster.node("n3").record
    cluster.drain("n1", by="n3")
    cluster.wait(2 * ABSENT_S)
    assert cluster.node("n3").record == record


@pytest.mark.nightly(but=["n1"])
@pytest.mark.parametrize("host", ["n1", "n4"])
def test_the_wait_for_members_that_are_not_listed_ends_with_the_grace_time(host):
    cluster = crashed_cluster(**LISTED)
    cluster.start(host)
    cluster.wait(GRACE_S - 0.5)
    assert cluster.node(host).record.ids == ("n1", "n2", "n3")
    cluster.until(lambda: cluster.is_serving([host]), ABSENT_S + 2)
    assert takes_writes(cluster, host)


@pytest.mark.parametrize(("count", "host"), [(3, "n3"), (3, "n4"), (1, "n2")])
def test_an_eviction_ends_the_wait(count, host):
    cluster = crashed_cluster(count)
    start_until_ready(cluster, host)
    assert not takes_writes(cluster, host)
    assert cluster.node(host).eviction_refusal_reason("n1") == ""
    cluster.order(host, EvictionRequested("n1"))
    cluster.until(lambda: cluster.is_serving([host]), 2)
    assert takes_writes(cluster, host)


def test_a_node_outside_the_ring_leaves_an_eviction_to_a_member_that_runs():
    cluster = crashed_cluster()
    cluster.start("n3")
    start_until_ready(cluster, "n4")
    assert "ask a member of the ring" in cluster.node("n4").eviction_refusal_reason("n1")


@pytest.mark.parametrize("host", ["n3", "n4"])
def test_the_log_and_health_say_what_the_node_waits_for(host):
    cluster = crashed_cluster(kind=MachineSimulation)
    start_until_ready(cluster, host)
    absent = [item for item in ("n1", "n2", "n3") if item != host]
    [line] = [line for line in cluster.log if " note waiting-for-members " in line]
    assert ", ".join(absent) in line
    assert NodeView(cluster.node(host)).awaits_members
    health = cluster_health(cluster, host)
    first, *others = [found for found in health["findings"] if not found["past"]]
    assert (first["code"], first["severity"], first["nodes"], others) == ("members-awaited", "critical", absent, [])
    assert "zephyr evict" in first["next_step"]
    assert not health["healthy"]
    assert any(f"{host} waits" in problem for problem in health["problems"])


def test_a_node_that_does_not_hear_registered_members_is_not_ready():
    """Otherwise a rolling restart with a wrong keyring would go on through all nodes."""
    cluster = filled_cluster()
    cluster.crash("n3")
    cluster.cut("n3", "n1", "n2")
    cluster.start("n3")
    for _ in range(100):
        cluster.wait(0.1)
        assert cluster.node("n3").readiness()


@pytest.mark.nightly(but=["a node keeps running"])
@pytest.mark.parametrize("case", ["a node keeps running", "half return", "no state folders"])
def test_other_clusters_heal_without_the_wait(case):
    cluster = filled_cluster(4, restart_grace=300.0, **({"state_dir": "", **LISTED} if "folders" in case else {}))
    back = ["n1", "n2"] if case == "half return" else ["n1"]
    for host in cluster.hosts[case == "a node keeps running" :]:
        cluster.crash(host)
    cluster.start_nodes(*[host for host in back if host not in cluster.nodes])
    cluster.until(lambda: cluster.is_serving(back), 60)
    assert not [line for line in cluster.log if " note waiting-for-members " in line]


def test_a_member_that_misses_the_stop_and_goes_on_revives_nothing_and_the_loss_is_reported():
    """This is the exception of guarantee 10."""
    cluster, deleted = filled_cluster(5), KEYS[:10]
    for key in deleted:
        write(cluster, key, None, quorum="all")
    forget_deletions(cluster)
    cluster.switch_etcd(is_up=False)
    cluster.split("n5")
    missed = {**dict.fromkeys(KEYS[10:15]), **dict.fromkeys(KEYS[15:20], b"newer")}
    for key, value in missed.items():
        write(cluster, key, value)
    cluster.wait(8)
    stop_and_save(cluster, "n1", "n2", "n3", "n4")
    cluster.heal()
    cluster.switch_etcd(is_up=True)
    cluster.until(lambda: cluster.is_serving(["n5"]))
    write(cluster, KEYS[-1], b"later", by="n5")
    cluster.start_nodes("n1", "n2", "n3", "n4")
    cluster.until(lambda: cluster.is_serving(cluster.hosts))
    assert [read(cluster, key) for key in (*deleted, KEYS[-1])] == [None] * len(deleted) + [b"later"]
    assert [key for key, value in missed.items() if read(cluster, key) not in (value, None)] == []
    assert_losses_are_reported(cluster, KEYS[20:-1])


def test_an_operators_stop_reaches_a_member_that_cannot_reach_etcd():
    cluster = filled_cluster()
    cluster.cut_etcd("n3")
    cluster.until(cluster.node("n3").reconciler.refusal_reason)
    cluster.order("n1", StopRequested())
    cluster.until(lambda: not any(map(cluster.is_running, cluster.hosts)), 3)
    assert sorted(cluster.files) == cluster.hosts


def test_a_node_without_etcd_hands_off_the_only_copies_if_the_others_can_take_them():
    cluster = filled_cluster(replicas=1)
    cluster.cut_etcd("n3")
    cluster.until(cluster.node("n3").reconciler.refusal_reason)
    cluster.leave("n3")
    cluster.until(lambda: not cluster.is_running("n3") and cluster.is_serving(["n1", "n2"]))
    assert [read(cluster, key) for key in KEYS] == KEYS


def test_it_saves_them_if_no_node_reaches_etcd():
    cluster = filled_cluster(replicas=1)
    cluster.switch_etcd(is_up=False)
    stop_and_save(cluster, "n3")
    cluster.start("n3")
    cluster.wait(1)
    cluster.switch_etcd(is_up=True)
    assert_keeps_all(cluster)


def test_a_new_node_leaves_an_eviction_after_a_recorded_stop_to_the_members():
    """Its takeover would give up all files, and not only that of the evicted member."""
    cluster = filled_cluster()
    stop_and_save(cluster, *cluster.hosts)
    start_until_ready(cluster, "n4")
    cluster.wait(ABSENT_S)
    assert "ask a member of the ring" in cluster.node("n4").eviction_refusal_reason("n3")
