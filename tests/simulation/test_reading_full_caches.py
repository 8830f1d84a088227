"""Reading a full cache costs no key its last copy, and still gives the keys in steady use all of theirs."""

import pytest

from tests.support.simulation.full_cluster import ROOM, FullCluster
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.redis.requests import update_for
from zephyr.ring.slots import key_slot

thorough = pytest.mark.thorough


def held(cluster, keys, copies=(1, 2, 3)):
    return [key for key in keys if min(cluster.copies([key])) in copies]


def full(*, is_healed=True, **changes):
    """Return a cluster in which many keys lack copies, and its keys."""
    cluster = FullCluster(**changes)
    keys = cluster.write(2 * ROOM)
    if is_healed:
        cluster.kill("n5")
    cluster.wait(2)
    assert len(held(cluster, keys, (1, 2))) > 10
    return cluster, held(cluster, keys)


def crawl(cluster, keys):
    for first in range(0, len(keys), 20):
        cluster.read(keys[first : first + 20])
    cluster.wait(2)


def censuses(cluster):
    return cluster.total(lambda node: node.rebalancing.holders.scan_number)


@thorough
@pytest.mark.parametrize("eviction", ["slru", "sieve", "lru"])
@pytest.mark.parametrize("is_healed", [True, False])
@pytest.mark.parametrize("order", [1, -1])
def test_reading_all_keys_again_and_again_loses_none(eviction, is_healed, order):
    cluster, keys = full(is_healed=is_healed, eviction=eviction)
    for _ in range(4):
        crawl(cluster, keys[::order])
        assert held(cluster, keys) == keys
    for item in cluster.simulation.nodes.values():
        item.node.store.check_invariants()


@thorough
def test_updates_that_change_nothing_lose_no_key_either():
    cluster, keys = full()
    for key in keys:
        cluster.simulation.submit("n1", update_for(key, [[b"setnx", key, b"new"]], 1 << 20))
        cluster.wait(0.02)
    assert held(cluster, keys) == keys
    assert len(held(cluster, keys, (1, 2))) > 10


@thorough
def test_reading_before_and_during_the_healing_loses_none():
    cluster, keys = full(is_healed=False)
    read = keys[len(keys) // 4 :]
    cluster.read(read)
    keys = held(cluster, keys, (3,))
    cluster.meanwhile = lambda: cluster.read(read)
    cluster.kill("n5")
    assert held(cluster, keys) == keys


@thorough
@pytest.mark.parametrize("begins", ["before", "after"])
def test_keys_in_steady_use_survive_a_crawler_and_a_second_kill(begins):
    cluster, keys = full()
    steady = keys[:40]
    if begins == "before":
        crawl(cluster, steady)
    crawl(cluster, keys[::-1])
    for _ in range(5):
        cluster.read(steady)
    assert min(cluster.copies(steady)) >= (3 if begins == "before" else 2)
    cluster.kill("n4")
    assert held(cluster, steady) == steady


@pytest.mark.slow
def test_writes_leave_room_for_further_copies_so_that_these_need_no_surplus_scan():
    cluster = FullCluster(["n1", "n2", "n3"])
    for number in range(5):
        key = b"small-%d" % number
        cluster.write(ROOM + 10 if number == 0 else 2)
        assert cluster.ask("n1", WriteRequest(key, bytes(400), quorum="all")).failure is None
        cluster.node("n3").store.lose(key_slot(key), key)
        cluster.write(2)
        cluster.read([key])
        assert cluster.copies([key]) == {3}
    assert censuses(cluster) == 0


@thorough
def test_writes_end_a_surplus_scan_for_reads_so_that_a_healthy_cluster_keeps_its_redundancy():
    cluster, keys = full(is_healed=False)
    crawl(cluster, held(cluster, keys, (1, 2)))
    assert censuses(cluster)
    cluster.write(20)
    assert cluster.total(lambda node: node.store.memory.surplus is not None) == 0


@thorough
def test_an_owner_without_room_for_a_copy_still_refuses_older_versions():
    cluster, keys = full()
    crawl(cluster, keys)
    key = held(cluster, keys, (1, 2))[0]
    slot, record = key_slot(key), cluster.ask("n1", ReadRequest(key, quorum="all")).record
    older = (int.from_bytes(record[:8]) - 2).to_bytes(8) + record[8:]
    assert all(
        cluster.node(owner).store.is_outdated(slot, key, older) for owner in cluster.node("n1").ring.owners(slot)
    )
