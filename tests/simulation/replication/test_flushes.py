"""Flushes of many keys, on whole nodes in virtual time: no replica brings a flushed key back."""

import random

import pytest

from tests.support.simulation.cluster import IDS, gossip_seeds, start_cluster
from tests.support.simulation.membership import (
    KEYS,
    empty_cluster,
    member_row,
    read_all,
    ring_of_all,
    seeded_cluster,
    stale_reads,
    write_all,
)
from zephyr.chaos.sim.world.network import Constant, Path
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.model import Failure, FlushRequest, Outcome, ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot


def flush(cluster: Simulation, node_id: str, prefix: bytes = b"key-", timeout_s: float = 20.0) -> tuple[str, int]:
    """Begin a flush as the HTTP API does: with the version of a deletion that owners acknowledged."""
    stamp = cluster.ask(node_id, WriteRequest(prefix + b"\0", None), wait_s=3)
    assert stamp.failure is None
    return cluster.submit(node_id, FlushRequest(prefix, stamp.version, timeout_s))


@pytest.mark.parametrize("by", ["n1", pytest.param("n5", marks=pytest.mark.nightly)])
def test_flushed_keys_are_gone_at_every_replica_when_the_flush_is_answered(cluster, by):
    write_all(cluster, b"old")
    other = cluster.ask("n1", WriteRequest(b"other", b"stays"), wait_s=3)
    begun_s = cluster.now_s + 3
    assert cluster.finish(flush(cluster, by)).failure is None
    assert cluster.now_s < begun_s + 1
    assert stale_reads(cluster, "n1", 0.2) == 0
    for node_id in IDS:
        assert read_all(cluster, node_id) == KEYS
        assert cluster.node(node_id).store.tombstones <= 1
    assert cluster.ask("n2", ReadRequest(b"other"), wait_s=3).record[:16] == other.version
    write_all(cluster, b"new")
    for node_id in IDS:
        assert read_all(cluster, node_id) == []


def test_a_flush_ends_while_later_flushes_keep_changing_the_record():
    """Without etcd, the records here follow each other faster than a ping returns."""
    cluster = start_cluster(3, etcd=(), join=gossip_seeds(3))
    cluster.set_path(Path(Constant(0.01)))

    def flush_database(database: int) -> tuple[str, int]:
        version = cluster.node("n1").clock.stamp(cluster.instant("n1").unix_ms)
        return cluster.submit("n1", FlushRequest(b"", version, 20.0, database))

    first, later = flush_database(0), []
    while not cluster.has_ended(first):
        assert len(later) < 60, "it waits for the later flushes"
        later.append(flush_database(1 + len(later) % 15))
        cluster.wait(0.005)
    marks = {cluster.node(node_id).store.flush_version(b"key") for node_id in IDS[:3]}
    assert marks == {cluster.outcome(first).version}
    assert {cluster.finish(item).failure for item in (first, *later)} == {None}


def reads_after(cluster: Simulation, duration_s: float) -> list[Outcome]:
    """Read some keys through every node, again and again."""
    asked = []
    for _ in range(round(duration_s / 0.05)):
        asked += [cluster.submit(node_id, ReadRequest(key)) for node_id in IDS for key in KEYS[:6]]
        cluster.wait(0.05)
    cluster.wait(5)
    return [cluster.outcome(item) for item in asked]


@pytest.mark.parametrize(
    "seed",
    # With 0, 3 and 7, the test finds a flush that does not wait for silent members.
    [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 20))],
)
def test_replicas_that_were_cut_off_during_a_flush_bring_nothing_back(seed):
    """Two of the five may own a quorum of a key. They lose etcd with the others, or only when the flush begins."""
    cluster, rng = seeded_cluster(seed=seed), random.Random(seed)
    write_all(cluster, b"old")
    cut_off = rng.choice([("n4", "n5"), ("n2", "n5"), ("n4",)])
    cluster.split(*cut_off)
    if rng.random() < 0.3:
        cluster.cut_etcd(*cut_off)
    cluster.wait(rng.choice([0, 2, 3, 4, 6, 15]))
    stamp = cluster.ask("n1", WriteRequest(b"key-\0", None), wait_s=3)
    cluster.cut_etcd(*cut_off)
    begun = cluster.submit("n1", FlushRequest(b"key-", stamp.version, 20.0))
    cluster.at(cluster.now_s + rng.uniform(0.1, 14), cluster.heal)
    assert cluster.finish(begun).failure is None
    assert not [outcome for outcome in reads_after(cluster, 1.5) if outcome.record is not None]
    cluster.wait(20)
    assert [cluster.node(node_id).store.items for node_id in IDS] == [0] * 5, "nothing comes back later"


def test_a_flush_waits_for_a_member_that_is_called_dead_but_still_serves():
    cluster = seeded_cluster(4)  # Neither half is outvoted.
    write_all(cluster, b"old")
    stamp = cluster.ask("n1", WriteRequest(b"key-\0", None), wait_s=3)
    cluster.split("n3", "n4")
    cluster.until(lambda: all(member_row(cluster, "n1", item).gossip == "dead" for item in ("n3", "n4")), poll_s=0.01)
    cluster.cut_etcd("n3", "n4")
    assert cluster.finish(cluster.submit("n1", FlushRequest(b"key-", stamp.version, 20.0))).failure is None
    assert stale_reads(cluster, "n4", 0.1) == 0


def test_a_write_that_a_replica_missed_is_not_handed_over_after_a_flush(cluster):
    cluster.split("n5")
    cluster.cut_etcd("n5")
    write_all(cluster, b"old")
    cluster.wait(3)
    assert sum(cluster.node(node_id).hints.pending for node_id in IDS) > 0
    assert cluster.finish(flush(cluster, "n2", b"")).failure is None
    cluster.heal()
    cluster.wait(30)
    assert sum(cluster.node(node_id).hints.pending for node_id in IDS) == 0
    assert [cluster.node(node_id).store.items for node_id in IDS] == [0] * 5


def test_a_flush_is_refused_while_etcd_is_unavailable_and_unknown_when_it_fails_meanwhile(cluster):
    write_all(cluster, b"old")
    stamp = cluster.ask("n1", WriteRequest(b"key-", None), wait_s=3)
    cluster.switch_etcd(is_up=False)
    begun = cluster.submit("n1", FlushRequest(b"key-", stamp.version, 3.0))
    assert cluster.finish(begun).failure is Failure.UNKNOWN
    refused = cluster.submit("n1", FlushRequest(b"key-", stamp.version, 3.0))
    assert refused.failure is Failure.UNAVAILABLE
    assert refused.detail.startswith("etcd cannot be reached from here: etcd is unreachable. Get etcd running")
    assert read_all(cluster, "n1") == []


def test_a_flush_during_a_change_of_the_ring_is_answered_and_holds(cluster):
    write_all(cluster, b"old")
    cluster.start("n6")
    cluster.wait(0.5)
    cluster.until(lambda: cluster.node("n1").record.step != "settled", poll_s=0.01)
    assert cluster.finish(flush(cluster, "n3")).failure is None
    cluster.wait(10)
    assert ring_of_all(cluster) == [*IDS, "n6"]
    assert read_all(cluster, "n6") == KEYS


def test_without_etcd_a_flush_is_known_to_every_member():
    cluster = empty_cluster(etcd=())
    cluster.start_nodes(*IDS)
    cluster.wait(6)
    assert ring_of_all(cluster) == IDS
    write_all(cluster, b"old")
    assert cluster.finish(flush(cluster, "n3")).failure is None
    for node_id in IDS:
        assert read_all(cluster, node_id) == KEYS


def write_ahead_then_flush(cluster: Simulation, ahead_ms: int, between=lambda: None) -> tuple[bytes, float]:
    """Write through n2, whose clock is ahead, and flush at once through n1, which has not seen that version.

    Return the key, and the duration of the flush.
    """
    ring = cluster.node("n1").ring
    cluster.clock_offsets_ms["n2"] = ahead_ms
    key = next(key for key in KEYS if "n1" not in ring.owners(key_slot(key)))
    assert cluster.finish(cluster.submit("n2", WriteRequest(key, b"old"))).failure is None
    between()
    began_s = cluster.now_s
    stamp = cluster.finish(cluster.submit("n1", WriteRequest(b"key-\0", None)))
    assert cluster.finish(cluster.submit("n1", FlushRequest(b"key-", stamp.version, 20.0))).failure is None
    return key, cluster.now_s - began_s


@pytest.mark.parametrize("ahead_ms", [100, pytest.param(450, marks=pytest.mark.nightly)])
def test_a_flush_removes_a_write_from_a_clock_that_is_ahead_without_waiting_for_it(cluster, ahead_ms):
    key, took_s = write_ahead_then_flush(cluster, ahead_ms)
    assert took_s < 0.15
    assert cluster.finish(cluster.submit("n1", ReadRequest(key, "all"))).record is None
    write_all(cluster, b"new")
    assert read_all(cluster, "n3") == [], "writes after the flush stay"


def test_a_flush_removes_a_write_from_a_clock_that_was_ahead_on_a_node_that_was_killed(cluster):
    key, took_s = write_ahead_then_flush(cluster, 450, lambda: cluster.crash("n2"))
    assert took_s < 0.45, "it waits only until gossip knows of the exit"
    assert cluster.ask("n1", ReadRequest(key), wait_s=3).record is None


def test_a_flush_removes_a_write_that_only_a_silent_owner_has(cluster):
    ring = cluster.node("n1").ring
    key = next(key for key in KEYS if "n2" in ring.owners(key_slot(key)))
    cluster.clock_offsets_ms["n2"] = 200
    cluster.ask("n2", WriteRequest(key, b"lets n2 trust its clock"), wait_s=3)
    cluster.split("n2")
    assert cluster.finish(cluster.submit("n2", WriteRequest(key, b"old", quorum="1"))).failure is None
    stamp = cluster.finish(cluster.submit("n1", WriteRequest(b"key-\0", None)))
    cluster.at(cluster.now_s + 1, cluster.heal)
    assert cluster.finish(cluster.submit("n1", FlushRequest(b"key-", stamp.version, 20.0))).failure is None
    assert cluster.ask("n1", ReadRequest(key, "all"), wait_s=3).record is None


def test_a_clock_far_ahead_does_not_make_a_flush_remove_later_writes(cluster):
    cluster.clock_offsets_ms["n2"] = 60_000
    assert cluster.finish(flush(cluster, "n1")).failure is None
    write_all(cluster, b"new")
    assert read_all(cluster, "n3") == []


def test_an_owner_whose_clock_is_beyond_the_end_of_a_flush_mark_obeys_it(cluster):
    write_all(cluster, b"old")
    store = cluster.node("n2").store
    key = next(key for key in KEYS if store.stored(key_slot(key), key))
    record = store.stored(key_slot(key), key)
    cluster.clock_offsets_ms["n2"] = 24 * 3_600_000
    assert cluster.finish(flush(cluster, "n1")).failure is None
    cluster.wait(3)
    assert store.items == 0
    assert not store.apply(key_slot(key), key, record, cluster.instant("n2").unix_ms).applied


def test_a_flush_does_not_carry_the_fastest_clock_beyond_the_reach_of_the_slowest(cluster):
    cluster.clock_offsets_ms |= {"n2": 490, "n3": -200}
    assert cluster.finish(flush(cluster, "n1")).failure is None
    asked = [cluster.submit("n3", WriteRequest(key, b"new")) for key in KEYS]
    assert [cluster.finish(item).failure for item in asked] == [None] * len(KEYS)
