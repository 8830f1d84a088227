"""Locks and the entries of kept databases are evicted last, each kind within its share."""

import random

import pytest

from tests.support.store.small_cache import MEMORY, POLICIES, ROOM, Cache, declare
from zephyr.protocol.keys import DatabaseKey
from zephyr.ring.slots import key_slot
from zephyr.store.protection import KEPT_SHARE, LOCKS_SHARE
from zephyr.store.record import with_lock_extension

LOCK = with_lock_extension(b"")
LOCKS_IN_SHARE = int(MEMORY * LOCKS_SHARE) // 300
each_policy = pytest.mark.parametrize("policy", POLICIES)


def lock(cache, key, ttl_s=300, size=20):
    cache.put(key, size, extensions=LOCK, expires_unix_ms=ttl_s and cache.now_ms + 1000 * ttl_s)
    return key


def sessions(cache, count, first=0):
    keys = [DatabaseKey(2, b"session-%d" % number) for number in range(first, first + count)]
    for key in keys:
        cache.put(key)
    return keys


def flood(cache):
    cache.fill(3 * ROOM, are_read=True)
    cache.store.check_invariants()


@pytest.mark.smoke
@each_policy
def test_locks_and_kept_entries_outlast_a_flood_without_being_read(policy):
    cache = Cache(policy, kept_databases=(2,))
    held = [lock(cache, b"lock-%d" % number, ttl_s=number * 60) for number in range(10)]
    held += sessions(cache, ROOM // 2)
    flood(cache)
    assert all(map(cache.get, held))


@each_policy
def test_a_lock_becomes_ordinary_if_it_is_overwritten_or_too_large(policy):
    cache = Cache(policy)
    overwritten, grown, kept = (lock(cache, key) for key in (b"overwritten", b"grown", b"kept"))
    flood(cache)
    cache.put(overwritten, 20)
    lock(cache, grown, size=257)
    lock(cache, kept, size=256)
    for _ in range(20):
        cache.now_ms += 1_000
        cache.fill(ROOM // 5, are_read=True)
    assert [cache.store.values.is_protected(key) for key in (overwritten, grown, kept)] == [False, False, True]
    assert (cache.has(overwritten), cache.has(grown), cache.has(kept)) == (False, False, True)


@pytest.mark.parametrize("is_first", [True, False], ids=["before", "after"])
@pytest.mark.parametrize("ttl_s", [0, 86_400])
def test_in_a_full_share_the_longest_ttl_becomes_ordinary(ttl_s, is_first):
    cache = Cache()
    held = [lock(cache, b"lock-%d" % number) for number in range(5 * is_first)]
    copied = [lock(cache, b"copied-%d" % number, ttl_s) for number in range(10 * LOCKS_IN_SHARE)]
    held = held or [lock(cache, b"lock-%d" % number) for number in range(5)]
    flood(cache)
    assert all(map(cache.has, held))
    assert LOCKS_IN_SHARE // 2 < sum(map(cache.has, copied)) < 2 * LOCKS_IN_SHARE


@each_policy
def test_kept_entries_beyond_their_share_go_oldest_first_and_displace_no_lock(policy):
    cache = Cache(policy, kept_databases=(2,))
    held = [lock(cache, b"lock"), lock(cache, DatabaseKey(2, b"lock"))]
    written = sessions(cache, 2 * ROOM)
    assert cache.store.memory.kept_bytes() > 0.9 * MEMORY, "nothing else needs the memory"
    pages = cache.fill(2 * ROOM)
    assert cache.store.memory.kept_bytes() == pytest.approx(KEPT_SHARE * MEMORY, rel=0.01)
    assert all(map(cache.has, [*held, *written[-ROOM // 2 :], *pages[-ROOM // 10 :]]))


def test_a_value_that_only_fits_in_place_of_kept_entries_is_accepted_and_evicted_itself():
    cache = Cache(kept_databases=(2,))
    written = sessions(cache, ROOM * 2 // 3)
    cache.put(b"large", MEMORY * 9 // 20)
    assert (all(map(cache.has, written)), cache.has(b"large")) == (True, False)


def test_a_full_store_admits_protected_copies_and_never_gives_them_up_as_surplus():
    cache = Cache(kept_databases=(2,))
    copies = {b"lock": cache.record(20, extensions=LOCK), DatabaseKey(2, b"session"): cache.record()}
    copies[b"page"] = cache.record()
    cache.fill(2 * ROOM, are_read=True)
    assert [cache.copy(key, record, 0, is_needed=False) for key, record in copies.items()] == [True, True, False]
    protected = list(copies)[:2]
    declare(cache, protected + cache.fill(ROOM // 20))
    flood(cache)
    assert all(map(cache.has, protected))


@pytest.mark.parametrize("seed", range(6))
def test_any_mix_of_operations_keeps_each_key_listed_once_and_the_shortest_locks_held(seed):
    rng = random.Random(seed)
    cache = Cache(POLICIES[seed % 3], memory=60_000, kept_databases=(2,) * (seed > 2))
    held, store = lock(cache, b"held", ttl_s=100), cache.store
    keys = [DatabaseKey(rng.choice([1, 2]), b"%d" % number) for number in range(150)]
    for step in range(2500):
        key, action = rng.choice(keys), rng.randrange(6)
        if action < 2:
            lock(cache, key, rng.choice([0, 200, 300, 400]), rng.choice([1, 256, 300]))
        elif action == 2:
            cache.put(key, rng.randrange(3000))
        elif action == 3:
            cache.put(key, 0, tombstone=True)
        elif action == 4:
            cache.copy(key, cache.record(9, extensions=LOCK, expires_unix_ms=cache.now_ms + 250_000), cache.now_ms)
        else:
            store.get(key_slot(key), key, cache.now_ms)
        if step % 500 == 0:
            list(store.compact(0))
            store.check_invariants()
    assert cache.has(held)
    store.memory.set_limit(0, 0)
    while store.memory.evict_slice():
        pass
    assert store.items == 0
    store.check_invariants()
