"""Ranges, their digests and counts, and slots that split and merge."""

import itertools
import random

import pytest

from tests.support.store.builders import START_MS, Writer, make, put
from zephyr.config import SLOTS
from zephyr.protocol.keys import in_database, key_database
from zephyr.protocol.model import FlushMark
from zephyr.ring.slots import key_slot
from zephyr.store import tree, values
from zephyr.store.digest import DIGEST_MASK, record_digest
from zephyr.store.ghosts import hash_key
from zephyr.store.ranges import (
    POSITIONS,
    is_range,
    key_position,
    range_children,
    range_contains,
    range_positions,
    range_slot,
)
from zephyr.store.record import HybridLogicalClock, pack_record, record_is_tombstone, record_version
from zephyr.store.store import GHOSTS_TAKEN_KEYS_MAX
from zephyr.store.tree import LEAF_ENTRIES_MAX

SLOT = key_slot(b"{t}")


def tagged(count: int, first: int = 0) -> list[bytes]:
    return [b"{t}%d" % number for number in range(first, first + count)]


def filled(count: int, writer: Writer, ttl_ms: int = 0):
    store = make(memory=1 << 26)
    for key in tagged(count):
        put(store, key, writer.value(START_MS, ttl_ms=ttl_ms), START_MS)
    return store


@pytest.mark.parametrize("slot", [0, 1, SLOTS - 1])
@pytest.mark.parametrize("child", [0, 6, 15])
def test_the_children_of_a_range_divide_its_positions(slot, child):
    key_range = slot
    assert range_positions(slot) == (0, POSITIONS)
    for _ in range(8):
        first, end = range_positions(key_range)
        children = range_children(key_range)
        bounds = range(first, end + 1, (end - first) // 16)
        assert [range_positions(each) for each in children] == list(itertools.pairwise(bounds))
        assert all(is_range(each) and range_slot(each) == slot for each in children)
        key_range = children[child]
    assert not is_range(range_children(key_range)[0])
    assert not is_range(-1)


def test_positions_and_digests_are_the_same_in_every_release():
    assert [key_position(key) for key in (b"key", in_database(3, b"key"))] == [0xA0F887F3, 0xA216555]
    assert key_position(b"key") == hash_key(b"key") >> 32
    version = HybridLogicalClock("n1").stamp(START_MS)
    assert [record_digest(pack_record(version, b"", tombstone=each)) for each in (False, True)] == [
        0xCF4005610AC909E,
        0xD732AEFABD92217,
    ]


def test_no_two_sets_of_close_versions_have_the_same_digest():
    clocks = HybridLogicalClock("n1"), HybridLogicalClock("n2")
    versions = [clock.stamp(START_MS + ms) for ms in range(8) for clock in clocks for _ in range(4)]
    digests = [record_digest(pack_record(version, b"")) for version in versions]
    sums = [sum(chosen) & DIGEST_MASK for count in range(4) for chosen in itertools.combinations(digests, count)]
    assert len({*sums}) == len(sums)


@pytest.mark.nightly(but=["0", "1"])
@pytest.mark.parametrize("seed", range(6))
def test_every_range_describes_its_entries_whatever_happens(seed, monkeypatch):
    for module in (tree, values):
        monkeypatch.setattr(module, "LEAF_ENTRIES_MAX", 8)
    monkeypatch.setattr(tree, "MERGED_ENTRIES_MAX", 4)
    rng, writer, now_ms = random.Random(seed), Writer(), START_MS
    store = make(["slru", "sieve", "lru"][seed % 3], memory=60_000, tombstones=10_000)
    keys = [in_database(database, name) for name in tagged(150) for database in (0, 15)]
    compaction = store.compact(1 << 20)
    for step in range(1500):
        now_ms += rng.choice([0, 1, 300])
        key, choice = rng.choice(keys), rng.random()
        if choice < 0.85:
            record = writer.tombstone(now_ms) if choice < 0.15 else writer.value(now_ms, ttl_ms=rng.choice([0, 9000]))
            put(store, key, record, now_ms)
        elif choice < 0.853:
            store.drop_slot(SLOT, rng.choice([30, 300]))
        elif choice < 0.856:
            store.flush((FlushMark(b"{t}1", writer.clock.stamp(now_ms), now_ms + 10**6, rng.choice([0, 15])),))
        elif choice < 0.86:
            next(compaction, None)
        else:
            store.sweep(now_ms, 3)
            store.expire(now_ms, 20)
        if step % 50 == 0:
            store.check_invariants()
            key_range = SLOT
            for _ in range(4):
                check_range(store, key_range, keys)
                key_range = next(each for each in range_children(key_range) if range_contains(each, key))


def check_range(store, key_range, keys):
    counts = [store.count(key_range, database) for database in (0, 15)]
    entries = store.entries(key_range)
    assert entries == {key: r for key in keys if range_contains(key_range, key) and (r := store.stored(SLOT, key))}
    databases = [key_database(key) for key, record in entries.items() if not record_is_tombstone(record)]
    assert counts == [databases.count(0), databases.count(15)]
    assert store.size(key_range) == len(store.keys(key_range)) == len(entries)
    assert store.digest(key_range) == sum(map(record_digest, entries.values())) & DIGEST_MASK
    assert sum(store.size(leaf) for leaf in store.leaves(key_range)) == len(entries)


def test_a_large_slot_is_walked_leaf_by_leaf():
    store, position, keys = filled(3 * LEAF_ENTRIES_MAX, Writer()), 0, []
    assert store.is_split(SLOT)
    while position < POSITIONS:
        leaf = store.leaf_at(SLOT, position)
        assert store.size(leaf) <= LEAF_ENTRIES_MAX
        keys += sorted(store.keys(leaf), key=key_position)
        position = range_positions(leaf)[1]
    assert keys == sorted(tagged(3 * LEAF_ENTRIES_MAX), key=key_position)
    assert store.leaf_at(SLOT + 1, 5) == SLOT + 1


def test_a_split_slot_expires_and_gives_all_memory_back():
    store = filled(2 * LEAF_ENTRIES_MAX, Writer(), ttl_ms=1000)
    seen = store.tree.node(SLOT).seen
    while store.expire(START_MS + 1000, 200):
        pass
    assert (store.items, store.digest(SLOT), store.occupied_slots()) == (0, 0, [])
    assert not store.is_split(SLOT)
    assert store.tree.node(SLOT).seen == seen != 0
    store.check_invariants()


@pytest.mark.parametrize("count", [0, 10, LEAF_ENTRIES_MAX + 1])
def test_values_put_at_once_count_like_single_ones(count):
    writer = Writer()
    store, single = filled(5, Writer()), filled(5, writer)
    entries = {key: writer.value(START_MS, ttl_ms=len(key) % 2 * 1000) for key in tagged(count, 5)}
    store.values.put_new(SLOT, entries)
    for key, record in entries.items():
        put(single, key, record, START_MS)
    store.check_invariants()
    assert store.entries(SLOT) == single.entries(SLOT)
    assert (store.digest(SLOT), store.tree.node(SLOT).seen) == (single.digest(SLOT), single.tree.node(SLOT).seen)


def test_a_range_of_a_huge_slot_accepts_its_own_ghosts():
    writer = Writer()
    store, keys = filled(GHOSTS_TAKEN_KEYS_MAX + 1, writer), tagged(200)
    leaf = store.leaf_at(SLOT, key_position(keys[0]))
    store.remember_ghosts(leaf, {hash_key(key): record_version(writer.value(START_MS)) for key in keys})
    inside = [key for key in keys if range_contains(leaf, key)]
    assert [key for key in keys if not store.stored(SLOT, key)] == inside
    assert {*store.slot_ghosts(leaf)} == {*store.slot_ghosts(SLOT)} == {*map(hash_key, inside)}
