"""A store that knows its surplus copies evicts them before any entry that may be a last copy."""

import pytest

from tests.support.store.small_cache import MEMORY, POLICIES, ROOM, Cache, declare
from zephyr.ring.slots import key_slot
from zephyr.store.uses import IN_USE_MS


def full(policy="slru"):
    """Return a full cache, its older keys, and its newer ones, which are surplus."""
    cache = Cache(policy)
    keys = [key for key in cache.fill(ROOM + 20) if cache.has(key)]
    last, surplus = keys[: ROOM // 2], keys[ROOM // 2 :]
    declare(cache, surplus)
    return cache, last, surplus


def clears(cache, used_ms=0, size=1000):
    return cache.store.memory.clear_for_extra(b"extra", cache.record(size), b"", used_ms, is_third=False)


@pytest.mark.parametrize("policy", POLICIES)
def test_writes_evict_the_coldest_surplus_copies_first(policy):
    cache, last, surplus = full(policy)
    cache.fill(30)
    assert all(map(cache.has, last + surplus[60:]))
    assert not any(map(cache.has, surplus[:29]))
    cache.store.check_invariants()


def test_a_fresh_surplus_copy_stays_like_any_new_entry():
    cache, last, surplus = full()
    cache.fill(ROOM // 2)
    assert all(map(cache.has, surplus[-ROOM // 15 :]))
    assert not cache.has(last[0])


def test_a_copy_that_was_written_or_is_being_used_is_no_longer_surplus():
    cache, _, surplus = full()
    cache.put(surplus[0])
    cache.get(surplus[1])
    cache.fill(ROOM)
    assert all(map(cache.has, surplus[:2]))


def test_a_newer_value_than_the_other_owners_is_not_surplus():
    cache = Cache()
    older = cache.record()
    keys = cache.fill(ROOM // 2)
    surplus = cache.store.memory.new_surplus()
    for key in keys:
        surplus.add(key_slot(key), {key: older[:16]}, is_third=False)
    assert surplus.front() is None


def test_third_copies_of_cold_keys_go_before_older_second_ones():
    cache = Cache()
    keys = [key for key in cache.fill(ROOM + 20) if cache.has(key)]
    declare(cache, keys[::2])
    declare(cache, keys[1::2], is_third=True)
    cache.fill(30)
    assert all(map(cache.has, keys[::2]))
    cache.fill(40)
    assert not cache.has(keys[0])
    assert all(map(cache.has, keys[ROOM // 2 :]))


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("idle_ms", [None, IN_USE_MS, 0])
def test_no_extra_copy_displaces_last_ones_however_large_it_is(policy, idle_ms):
    cache, last, _ = full(policy)
    used_ms = 0 if idle_ms is None else cache.now_ms - idle_ms
    assert clears(cache, used_ms)
    assert all(map(cache.has, last))
    assert not clears(cache, used_ms, MEMORY // 2)
    assert all(map(cache.has, last))


def test_defragmentation_keeps_the_surplus_copies_listed():
    cache, last, _ = full()
    for _ in cache.store.compact(MEMORY):
        cache.fill(1)
    cache.fill(10)
    assert all(map(cache.has, last))
    cache.store.check_invariants()


@pytest.mark.parametrize("since", ["nothing", "read", "written"])
def test_a_copy_that_needs_many_surplus_ones_costs_no_last_copy_however_outdated_the_list_is(monkeypatch, since):
    monkeypatch.setattr("zephyr.store.memory.EVICTED_MAX", 2)
    cache, last, surplus = full()
    for key in surplus[5:] if since != "nothing" else []:
        (cache.get if since == "read" else cache.put)(key)
    store, record = cache.store, cache.record(MEMORY // 20)
    assert store.memory.clear_for_read(b"extra", record, is_steady=False)
    store.apply(key_slot(b"extra"), b"extra", record, cache.now_ms)
    while store.memory.evict_slice():
        pass
    assert all(map(cache.has, last))
    assert cache.has(b"extra") == (since != "written")
    assert store.bytes_used <= MEMORY
