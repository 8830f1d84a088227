"""A node with a state folder that wakes from a long pause waits for the others, or else reports their loss."""

from dataclasses import replace

import pytest

from tests.support.simulation.cluster import gossip_seeds
from tests.support.simulation.forgetting import reported
from tests.support.simulation.restarts import saving_cluster, stop_and_save, write
from zephyr.chaos.sim.world.admin import cluster_health
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.node.view import NodeView
from zephyr.protocol.events import EvictionRequested
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value

KEYS = [b"key-%d" % number for number in range(30)]
NEW_KEYS = [b"new-%d" % number for number in range(10)]
LEASE_S = 3.0
GRACE_S = 20.0


def filled_cluster(count=3, *, has_etcd=True, **options):
    options = {"lease_ttl": LEASE_S, "restart_grace": GRACE_S, "drain_timeout": 15.0, "evict_after": 1.0, **options}
    cluster = saving_cluster(count, **options, **({} if has_etcd else {"etcd": (), "join": gossip_seeds(count)}))
    for key in KEYS:
        write(cluster, key, b"old", quorum="all")
    return cluster


def replace_all(cluster, by):
    """Return the keys that enough owners have taken."""
    tickets = {key: cluster.submit(by, WriteRequest(key, b"new")) for key in KEYS + NEW_KEYS}
    return [key for key, ticket in tickets.items() if cluster.finish(ticket).failure is None]


def slept_through_a_stop(count=3, sleepers=("n1",), *, has_etcd=True, **options):
    """The others write and then save, and etcd hears of none of it. Return the cluster and the written keys."""
    cluster = filled_cluster(count, has_etcd=has_etcd, **options)
    others = [host for host in cluster.hosts if host not in sleepers]
    cluster.switch_etcd(is_up=False)
    for host in sleepers:
        cluster.stop(host)
    cluster.split(*sleepers)  # Nothing waits in their sockets.
    cluster.wait(12)
    written = replace_all(cluster, others[0])
    stop_and_save(cluster, *others)
    cluster.heal()
    cluster.switch_etcd(is_up=True)
    for host in sleepers:
        cluster.resume(host)
    return cluster, written


def restart_beside_the_sleeper(cluster):
    cluster.start_nodes("n2", "n3")
    cluster.until(lambda: not cluster.is_running("n1") or cluster.is_serving(cluster.hosts))
    if not cluster.is_running("n1"):  # The stop has named it, so it has saved too.
        cluster.restart("n1")
    cluster.until(lambda: cluster.is_serving(cluster.hosts))


def outlived_the_others(count=3, dead=("n2", "n3"), **options):
    """They really die, during a pause that is too short for a removal."""
    cluster = filled_cluster(count, **options)
    cluster.stop("n1")
    for host in dead:
        cluster.crash(host)
    cluster.wait(LEASE_S)
    cluster.resume("n1")
    return cluster


def values(cluster, keys, by="n1"):
    outcomes = [cluster.ask(by, ReadRequest(key)) for key in keys]
    assert [outcome.detail for outcome in outcomes if outcome.failure] == []
    return {outcome.record and record_value(outcome.record) for outcome in outcomes}


def stored(cluster, host="n1"):
    return [key for key in KEYS if cluster.node(host).store.stored(key_slot(key), key)]


def notes(cluster, kind):
    return [line for line in cluster.log if f" note {kind} " in line]


def evict(cluster, member, by="n1"):
    assert cluster.node(by).eviction_refusal_reason(member) == ""
    cluster.order(by, EvictionRequested(member))


def reported_as_lost(cluster, host="n1"):
    reports = cluster.node(host).status(cluster.instant()).data_loss.reports
    return [key for key in KEYS if any(report.state_of(key_slot(key)) == "lost" for report in reports)]


# --- the wait -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
def test_the_members_that_have_saved_during_the_pause_return_with_all_their_writes(has_etcd):
    cluster, written = slept_through_a_stop(has_etcd=has_etcd)
    assert written == KEYS + NEW_KEYS
    cluster.wait(GRACE_S / 2)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")
    assert cluster.ask("n1", ReadRequest(KEYS[0])).failure is not None
    restart_beside_the_sleeper(cluster)
    assert values(cluster, written) == {b"new"}
    assert not notes(cluster, "values-dropped")


def test_state_files_without_a_kept_ring_outrank_the_sleeper_too():
    cluster, written = slept_through_a_stop(has_etcd=False)
    cluster.ring_files.clear()  # Release 0.9.0 wrote none.
    cluster.wait(GRACE_S / 2)
    restart_beside_the_sleeper(cluster)
    assert values(cluster, written) == {b"new"}


def test_without_etcd_the_saved_stop_does_not_undo_a_ring_that_the_sleeper_has_made():
    cluster, _ = slept_through_a_stop(has_etcd=False)
    cluster.wait(2)
    evict(cluster, "n2")
    cluster.until(lambda: "n2" not in cluster.node("n1").record.voters)
    evict(cluster, "n3")
    cluster.until(lambda: cluster.node("n1").record.step == "settled")
    sleepers = cluster.node("n1").record
    cluster.start("n3")
    warm_restart = cluster.node("n3").warm_restart
    assert warm_restart.full_stop.number == sleepers.number
    rivals = (replace(sleepers, text=sleepers.text + b" " * more) for more in range(1000))  # Their digests differ.
    sleepers = next(record for record in rivals if warm_restart.full_stop.version > record.version)
    assert warm_restart.newest(sleepers) is sleepers


def test_answers_from_before_the_end_of_the_pause_do_not_end_the_wait():
    cluster = outlived_the_others()
    cluster.wait(GRACE_S - 1)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")


def test_the_grace_time_counts_only_while_the_node_runs():
    cluster = outlived_the_others()
    cluster.wait(GRACE_S / 2)
    cluster.pause("n1", GRACE_S)
    cluster.wait(GRACE_S + GRACE_S / 2 - 2)
    assert cluster.node("n1").record.ids == ("n1", "n2", "n3")
    cluster.until(lambda: cluster.node("n1").record.ids != ("n1", "n2", "n3"), 5)


def test_so_does_the_grace_time_after_a_start():
    cluster = filled_cluster()
    for host in cluster.hosts:
        cluster.crash(host)
    cluster.start("n1")
    cluster.wait(GRACE_S / 2)
    cluster.pause("n1", GRACE_S)
    cluster.wait(GRACE_S + 1)
    assert not cluster.node("n1").reconciler.startup.is_over


def test_a_node_without_a_state_folder_does_not_wait():
    cluster = outlived_the_others(state_dir="", restart_grace=300.0)
    cluster.until(lambda: cluster.is_serving(["n1"]))
    assert values(cluster, KEYS) == {b"old"}


def test_the_log_and_health_say_that_the_node_waits():
    cluster = outlived_the_others(kind=MachineSimulation)
    cluster.until(lambda: NodeView(cluster.node("n1")).awaits_members, GRACE_S - 1)
    cluster.wait(2)
    [line] = notes(cluster, "waiting-for-members")
    assert "waits for n2, n3, which may have saved while this node was paused" in line
    assert not cluster.node("n1").readiness(), "or an orchestrator would not start the others"
    health = cluster_health(cluster, "n1")
    first = next(found for found in health["findings"] if not found["past"])
    assert (first["code"], first["nodes"], health["healthy"]) == ("members-awaited", ["n2", "n3"], False)


# --- its end --------------------------------------------------------------------------------------------


@pytest.mark.nightly(but=["eviction-etcd", "grace-no etcd"])
@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
@pytest.mark.parametrize("end", ["eviction", "grace"])
def test_a_node_that_gives_the_others_up_decides_alone_and_reports_that(end, has_etcd):
    cluster, _ = slept_through_a_stop(has_etcd=has_etcd)
    cluster.wait(2)
    if end == "eviction":
        assert "may have missed writes" in NodeView(cluster.node("n1")).eviction_warning()
        evict(cluster, "n2")
    cluster.until(lambda: cluster.is_serving(["n1"]))
    assert (values(cluster, KEYS), values(cluster, NEW_KEYS)) == ({b"old"}, {None})
    assert reported(cluster, KEYS + NEW_KEYS) == KEYS + NEW_KEYS
    assert NodeView(cluster.node("n1")).eviction_warning() == ""
    write(cluster, KEYS[0], b"later")
    assert values(cluster, KEYS[:1]) == {b"later"}


def test_an_eviction_right_after_the_pause_is_reported_too():
    cluster = outlived_the_others(has_etcd=False)
    cluster.wait(0.01)
    evict(cluster, "n2")
    cluster.until(lambda: cluster.is_serving(["n1"]))
    assert stored(cluster) == reported(cluster, KEYS) == KEYS


@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "no etcd"])
def test_so_is_each_missed_write_if_another_sleeper_gives_the_others_up(has_etcd):
    cluster, written = slept_through_a_stop(5, ("n1", "n2"), has_etcd=has_etcd)
    cluster.wait(2)
    evict(cluster, "n3", by="n2")
    cluster.until(lambda: cluster.is_serving(["n1", "n2"]))
    missed = [key for key in written if values(cluster, [key]) != {b"new"}]
    assert reported(cluster, missed) == missed != []


def test_beside_a_member_that_has_stayed_awake_a_node_reports_only_the_slots_of_which_most_owners_are_gone():
    cluster = filled_cluster(5)
    ring, dead = cluster.node("n1").ring, {"n2", "n3", "n4"}
    owned = [key for key in KEYS if "n1" in ring.owners(key_slot(key))]
    outvoted = [key for key in owned if len(dead.intersection(ring.owners(key_slot(key)))) == 2]
    assert 0 < len(outvoted) < len(owned)
    cluster.stop("n1")
    cluster.cut("n5", *dead)
    cluster.wait(LEASE_S / 2 + 0.2)
    for host in dead:
        cluster.crash(host)
    cluster.resume("n1")
    cluster.until(lambda: cluster.is_serving(["n1", "n5"]))
    assert (values(cluster, owned), reported(cluster, owned)) == ({b"old"}, outvoted)


def test_a_wait_that_has_run_out_drops_nothing_while_the_ring_stays():
    cluster = filled_cluster()
    cluster.switch_etcd(is_up=False)
    for host in cluster.hosts:
        cluster.stop(host)
    cluster.wait(LEASE_S)
    cluster.resume("n1")
    cluster.wait(GRACE_S + 2)
    cluster.resume("n2")
    cluster.crash("n3")
    cluster.switch_etcd(is_up=True)
    cluster.until(lambda: cluster.is_serving(["n1", "n2"]))
    assert not notes(cluster, "values-dropped")


@pytest.mark.nightly(but=["2"])
@pytest.mark.parametrize("replicas", [1, 2])
def test_a_node_keeps_the_values_of_which_no_majority_could_be_written_without_it(replicas):
    cluster = outlived_the_others(replicas=replicas)
    held = stored(cluster)
    cluster.wait(2)
    assert NodeView(cluster.node("n1")).eviction_warning() == ""
    evict(cluster, "n2")
    cluster.until(lambda: cluster.is_serving(["n1"]))
    assert values(cluster, held) == {b"old"}


@pytest.mark.nightly(but=["2"])
@pytest.mark.parametrize("count", [2, 3])
def test_a_node_that_was_removed_takes_the_ring_over_without_its_old_values(count):
    cluster = filled_cluster(count)
    cluster.stop("n1")
    cluster.until(lambda: cluster.is_serving(cluster.hosts[1:]))
    written = replace_all(cluster, "n2")
    for host in cluster.hosts[1:]:
        cluster.crash(host)
    cluster.resume("n1")
    cluster.wait(GRACE_S - 1)
    assert "n1" not in cluster.node("n1").record.ids
    cluster.until(lambda: cluster.is_serving(["n1"]))
    assert values(cluster, written) == {None}
    assert reported_as_lost(cluster) == KEYS
