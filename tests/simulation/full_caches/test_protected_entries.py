"""Every owner protects locks and kept databases: through floods, kills, healing, restarts and a lower `--memory`."""

import random
from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.full_stores import ROOM, FillingClient
from tests.support.simulation.large_hash import block
from zephyr.chaos.values import incompressible
from zephyr.protocol.keys import DatabaseKey
from zephyr.protocol.model import UpdateRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_is_lock

IF_ABSENT, IF_PRESENT = ((False, ()),), ((True, ()),)
SET_NX = (b"set", b"k", b"token", b"nx", b"ex", b"300")
REDISSON = b"if redis.call('exists', KEYS[1]) == 0 then redis.call('hincrby', KEYS[1], 'owner', 1) end"


def commands(*words):
    return UpdateRequest(b"k", "commands", commands=words)


@pytest.mark.parametrize(
    ("requests", "is_lock"),
    [
        ([commands(SET_NX)], True),
        ([commands((b"setnx", b"k", b"x" * 256))], True),
        ([commands((b"hsetnx", b"k", b"owner", b"me"))], True),
        ([commands((b"eval", REDISSON, b"1", b"k"))], True),
        ([UpdateRequest(b"k", "put", IF_ABSENT, b"token", b"text/plain")], True),
        ([commands(SET_NX), commands((b"pexpire", b"k", b"600000"))], True),
        ([commands(SET_NX), commands((b"get", b"k"), (b"set", b"k", b"token", b"ex", b"600"))], True),
        ([commands(SET_NX), UpdateRequest(b"k", "put", IF_PRESENT, b"token", ttl_ms=9000)], True),
        ([commands((b"setnx", b"k", b"x" * 257))], False),
        ([commands((b"incr", b"k"))], False),
        ([commands(SET_NX), WriteRequest(b"k", b"page")], False),
        ([commands(SET_NX), commands((b"append", b"k", b"x" * 300))], False),
        ([WriteRequest(b"k", b"page"), commands((b"exists", b"k"), (b"expire", b"k", b"9"))], False),
    ],
)
def test_a_lock_is_a_small_value_that_was_created_only_if_absent(requests, is_lock):
    cluster = FillingClient(IDS[:1], redis="6379").cluster
    assert [cluster.ask("n1", request).failure for request in requests] == [None] * len(requests)
    assert record_is_lock(cluster.node("n1").store.stored(key_slot(b"k"), b"k")) == is_lock


def protected_entries(client, sessions=20):
    locks = [b"lock-%d" % number for number in range(20)]
    for key in locks:
        assert client.cluster.ask(client.first(), block((b"set", key, *SET_NX[2:]))).failure is None
    kept = [DatabaseKey(2, b"session-%d" % number) for number in range(sessions)]
    for key in kept:
        assert client.cluster.ask(client.first(), WriteRequest(key, incompressible(4000))).failure is None
    return locks + kept


@pytest.mark.smoke
def test_healing_gives_a_full_node_its_copies_of_the_protected_entries():
    client = FillingClient(IDS[:4], keep_databases=(2,))
    protected = protected_entries(client)
    client.read(client.write(2 * ROOM))
    assert client.copies(protected) == {3}
    client.kill("n4")
    assert client.copies(protected) == {3}
    client.write(ROOM)
    assert client.copies(protected) == {3}


@pytest.mark.nightly(but=["1"])
@pytest.mark.parametrize("seed", range(1, 13))
def test_no_flood_evicts_a_protected_copy_during_stops_and_ring_changes(seed):
    rng = random.Random(seed)
    eviction, state_dir = rng.choice(["slru", "sieve", "lru"]), rng.choice(["", "state"])
    client = FillingClient(IDS, keep_databases=(2,), eviction=eviction, state_dir=state_dir)
    protected = protected_entries(client, sessions=rng.randrange(100))
    for change in rng.sample([client.roll, lambda: client.kill("n5"), lambda: client.kill("n4")], 3):
        client.read(client.write(2 * ROOM)[-ROOM // 2 :])
        change()
        assert client.copies(protected) == {3}


def test_a_file_that_no_longer_fits_gives_up_its_protected_entries_last():
    client = FillingClient(IDS[:1], keep_databases=(2,), state_dir="state", memory=4 << 20)
    cluster, protected = client.cluster, protected_entries(client)
    client.read(client.write(3 * ROOM))
    cluster.leave("n1")
    cluster.until(lambda: cluster.nodes["n1"].stopped)
    cluster.settings = replace(cluster.settings, memory=1 << 20)
    cluster.restart("n1")
    client.settle()
    assert cluster.node("n1").store.items < len(protected) + 2 * ROOM
    assert client.copies(protected) == {1}
