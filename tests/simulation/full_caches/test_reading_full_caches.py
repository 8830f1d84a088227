"""Reading a full cache costs no key its last copy, and still gives the keys in steady use all of theirs."""

import pytest

from tests.support.simulation.full_stores import ROOM, FillingClient
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.redis.requests import update_for
from zephyr.ring.slots import key_slot


def held(client, keys, copies=(1, 2, 3)):
    return [key for key in keys if min(client.copies([key])) in copies]


def full(*, is_healed=True, **changes):
    """Return a cluster in which many keys lack copies, and its keys."""
    client = FillingClient(**changes)
    keys = client.write(2 * ROOM)
    if is_healed:
        client.kill("n5")
    client.cluster.wait(2)
    assert len(held(client, keys, (1, 2))) > 10
    return client, held(client, keys)


def crawl(client, keys):
    for first in range(0, len(keys), 20):
        client.read(keys[first : first + 20])
    client.cluster.wait(2)


def censuses(client):
    return client.total(lambda node: node.rebalancing.holders.scan_number)


@pytest.mark.nightly(but=["1-True-slru"])
@pytest.mark.parametrize("eviction", ["slru", "sieve", "lru"])
@pytest.mark.parametrize("is_healed", [True, False])
@pytest.mark.parametrize("order", [1, -1])
def test_reading_all_keys_again_and_again_loses_none(eviction, is_healed, order):
    client, keys = full(is_healed=is_healed, eviction=eviction)
    for _ in range(4):
        crawl(client, keys[::order])
        assert held(client, keys) == keys
    for item in client.cluster.nodes.values():
        item.node.store.check_invariants()


@pytest.mark.nightly
def test_updates_that_change_nothing_lose_no_key_either():
    client, keys = full()
    for key in keys:
        client.cluster.submit("n1", update_for(key, [[b"setnx", key, b"new"]], 1 << 20))
        client.cluster.wait(0.02)
    assert held(client, keys) == keys
    assert len(held(client, keys, (1, 2))) > 10


def test_reading_before_and_during_the_healing_loses_none():
    client, keys = full(is_healed=False)
    read = keys[len(keys) // 4 :]
    client.read(read)
    keys = held(client, keys, (3,))
    client.meanwhile = lambda: client.read(read)
    client.kill("n5")
    assert held(client, keys) == keys


@pytest.mark.nightly
@pytest.mark.parametrize("begins", ["before", "after"])
def test_keys_in_steady_use_survive_a_crawler_and_a_second_kill(begins):
    client, keys = full()
    steady = keys[:40]
    if begins == "before":
        crawl(client, steady)
    crawl(client, keys[::-1])
    for _ in range(5):
        for item in client.cluster.nodes.values():
            item.node.store.uses.count_written(item.node.store.bytes_max)  # A key is reported once in each period.
        client.read(steady)
    assert min(client.copies(steady)) >= (3 if begins == "before" else 2)
    client.kill("n4")
    assert held(client, steady) == steady


def test_writes_leave_room_for_further_copies_so_that_these_need_no_surplus_scan():
    client = FillingClient(["n1", "n2", "n3"])
    for number in range(5):
        key = b"small-%d" % number
        client.write(ROOM + 10 if number == 0 else 2)
        assert client.cluster.ask("n1", WriteRequest(key, bytes(400), quorum="all"), wait_s=3).failure is None
        client.cluster.node("n3").store.lose(key_slot(key), key)
        client.write(2)
        client.read([key])
        assert client.copies([key]) == {3}
    assert censuses(client) == 0


@pytest.mark.nightly
def test_writes_end_a_surplus_scan_for_reads_so_that_a_healthy_cluster_keeps_its_redundancy():
    client, keys = full(is_healed=False)
    crawl(client, held(client, keys, (1, 2)))
    assert censuses(client)
    client.write(20)
    assert client.total(lambda node: node.store.memory.surplus is not None) == 0


@pytest.mark.nightly
def test_an_owner_without_room_for_a_copy_still_refuses_older_versions():
    client, keys = full()
    cluster = client.cluster
    crawl(client, keys)
    key = held(client, keys, (1, 2))[0]
    slot, record = key_slot(key), cluster.ask("n1", ReadRequest(key, quorum="all"), wait_s=3).record
    older = (int.from_bytes(record[:8]) - 2).to_bytes(8) + record[8:]
    for owner in cluster.node("n1").ring.owners(slot):
        assert not cluster.node(owner).store.apply(slot, key, older, cluster.instant().unix_ms).applied
