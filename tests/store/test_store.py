"""The store against a naive model, over random sequences of operations; and its promises one by one."""

import random
from sys import getsizeof

import pytest

from tests.support.store.builders import GRACE_MS, START_MS, Writer, make, put
from zephyr.config import SLOTS
from zephyr.protocol.model import Applied, FlushMark
from zephyr.ring.slots import key_slot
from zephyr.store.ghosts import GHOSTS_OF_SLOT_MAX
from zephyr.store.memory import COLD_FILL_MAX
from zephyr.store.record import (
    VERSION_ZERO,
    pack_record,
    record_expires_unix_ms,
    record_is_tombstone,
    record_value,
    record_version,
    version_unix_ms,
)
from zephyr.store.store import Store
from zephyr.store.tombstones import TOMBSTONE_OVERHEAD_BYTES


def get(store: Store, key: bytes, at_ms: int) -> bytes | None:
    record = store.get(key_slot(key), key, at_ms)
    return None if record is None else record_value(record)


@pytest.mark.parametrize("policy", ["slru", "sieve", "lru"])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 12))])
def test_random_operations_agree_with_a_naive_model(policy: str, seed: int):
    """The model keeps the highest version ever seen of each key, and never forgets.

    The store returns the value of the model, or nothing (a cache may miss). With room for everything, it misses
    nothing, and forgets a deletion only after its grace time. After each step, the store's own counts must agree.
    """
    rng = random.Random(f"{policy}/{seed}")
    roomy = seed % 2 == 0
    store = make(
        policy, memory=1 << 20 if roomy else 6000, tombstones=1 << 16 if roomy else 1500, ghosts=10_000 if roomy else 8
    )
    writer, now_ms = Writer(), START_MS
    newest: dict[bytes, bytes] = {}
    history: list[tuple[bytes, bytes]] = []
    dropped: dict[bytes, bool] = {}
    for step in range(400):
        now_ms += rng.choice([0, 1, 10, 400, 3000])
        key = b"key-%d" % rng.randrange(30)
        action = rng.random()
        if action < 0.35:
            ttl_ms = rng.choice([0, 0, 5, 1000, 20_000, 3_600_000])
            record = writer.value(now_ms, b"%d" % step * rng.randrange(1, 40), ttl_ms)
            history.append((key, record))
            applied = put(store, key, record, now_ms)
            assert applied.applied
            assert applied.newest == record_version(record)
            newest[key] = record
            dropped.pop(key, None)
        elif action < 0.45:
            record = writer.tombstone(now_ms)
            history.append((key, record))
            assert put(store, key, record, now_ms).applied
            newest[key] = record
        elif action < 0.65 and history:
            key, record = rng.choice(history)  # An old record arrives again: a late write, or repair.
            latest = newest[key]
            standing, mark = store.current(key_slot(key), key, now_ms)
            known = record_version(standing) if standing is not None else mark
            applied = put(store, key, record, now_ms, is_copy=rng.random() < 0.5)
            if applied.applied and record_version(record) < record_version(latest) and key not in dropped:
                assert known < record_version(record), "the store refuses all that is older than what it knows"
                grace_ends_ms = version_unix_ms(record_version(latest)) + GRACE_MS
                assert not roomy or (record_is_tombstone(latest) and grace_ends_ms <= now_ms)
                dropped[key] = True
        elif action < 0.70:
            store.expire(now_ms, rng.choice([1, 1000]))
        elif action < 0.72:
            store.drop_slot(key_slot(key))
            dropped[key] = True
        found = get(store, key, now_ms)
        expected = newest.get(key)
        live = expected is not None and not record_is_tombstone(expected)
        live = live and not 0 < record_expires_unix_ms(expected) <= now_ms
        if found is not None and key not in dropped:
            assert live, f"step {step}: {key!r} came back"
            assert found == record_value(expected)
        if roomy and live and key not in dropped:
            assert found is not None, f"step {step}: {key!r} is missing though there is room"
        store.check_invariants()


def test_a_record_comes_back_as_it_was_put():
    store, writer = make(), Writer()
    record = pack_record(writer.clock.stamp(START_MS), bytes(range(256)), content_type=b"text/plain")
    expected = Applied(applied=True, existed=False, newest=record_version(record))
    assert put(store, b"\x00\xff{", record, START_MS) == expected
    assert store.get(key_slot(b"\x00\xff{"), b"\x00\xff{", START_MS) == record
    assert put(store, b"\x00\xff{", record, START_MS).applied, "the same record again changes nothing"
    assert store.items == 1


def test_the_higher_version_wins_in_either_order():
    writer = Writer()
    older, newer = writer.value(START_MS, b"older"), writer.value(START_MS + 1, b"newer")
    for order in ((older, newer), (newer, older)):
        store = make()
        results = [put(store, b"key", record, START_MS + 2) for record in order]
        assert get(store, b"key", START_MS + 2) == b"newer"
        assert results[-1].newest == record_version(newer)


def test_a_deadline_is_kept_to_the_millisecond_without_active_expiry():
    store, writer = make(), Writer()
    put(store, b"key", writer.value(START_MS, b"v", ttl_ms=100), START_MS)
    assert get(store, b"key", START_MS + 99) == b"v"
    assert get(store, b"key", START_MS + 100) is None
    assert store.items == 1, "active expiry has not come by yet"
    assert store.expire(START_MS + 2000, 100) == 1
    assert (store.items, store.expired) == (0, 1)
    store.check_invariants()


def test_active_expiry_takes_no_more_than_its_limit_and_forgets_nothing():
    store, writer = make(), Writer()
    for number in range(100):
        put(store, b"key-%d" % number, writer.value(START_MS, b"v", ttl_ms=10 + number), START_MS)
    counts = [store.expire(START_MS + 5000, 30) for _ in range(5)]
    assert counts == [30, 30, 30, 10, 0]
    store.check_invariants()


def test_a_deadline_that_is_replaced_or_removed_no_longer_counts():
    store, writer = make(), Writer()
    put(store, b"key", writer.value(START_MS, b"short", ttl_ms=100), START_MS)
    put(store, b"key", writer.value(START_MS + 1, b"endless"), START_MS + 1)
    assert store.expire(START_MS + 10_000, 10) == 0
    assert get(store, b"key", START_MS + 10_000) == b"endless"
    store.check_invariants()


@pytest.mark.parametrize("policy", ["slru", "sieve", "lru"])
def test_an_item_larger_than_the_bound_is_refused_and_evicts_nothing(policy):
    store, writer = make(policy, memory=100_000), Writer()
    for number in range(100):
        put(store, b"key-%d" % number, writer.value(START_MS, bytes(100)), START_MS)
    before = (store.items, store.bytes_used)
    refused = put(store, b"large", writer.value(START_MS, bytes(100_000)), START_MS)
    assert refused.too_large
    assert not refused.applied
    assert (store.items, store.bytes_used) == before
    assert store.evictions == 0


@pytest.mark.parametrize("policy", ["slru", "sieve", "lru"])
def test_the_bound_holds_for_items_of_any_size_that_is_taken(policy):
    store, writer, rng = make(policy, memory=50_000), Writer(), random.Random(1)
    for number in range(2000):
        size = rng.choice([0, 10, 1000, 24_000])
        key = b"key-%d" % number
        assert put(store, key, writer.value(START_MS + number, bytes(size)), START_MS + number).applied
        assert store.bytes_used <= store.bytes_max
        assert get(store, key, START_MS + number) is not None, "the newest entry is not the one that is evicted"
    assert store.evictions > 0
    store.check_invariants()


@pytest.mark.parametrize("end", ["deleted", "expired", "evicted"])
def test_a_deleted_expired_or_evicted_value_does_not_come_back_through_repair(end: str):
    store, writer = make(memory=20_000, tombstones=1000, ghosts=1000), Writer()
    old = writer.value(START_MS, b"old", ttl_ms=1000 if end == "expired" else 0)
    put(store, b"{tag}victim", old, START_MS)
    now_ms = START_MS + 5000
    if end == "deleted":
        put(store, b"{tag}victim", writer.tombstone(now_ms), now_ms)
    elif end == "expired":
        assert store.expire(now_ms, 10) == 1
    for number in range(500):
        put(store, b"{tag}filler-%d" % number, writer.value(now_ms, bytes(100), ttl_ms=10_000), now_ms)
    assert get(store, b"{tag}victim", now_ms) is None
    store.expire(now_ms + 20_000, 10_000)
    for is_copy in (True, False):
        again = put(store, b"{tag}victim", old, now_ms + 20_000, is_copy=is_copy)
        assert not again.applied
        assert again.newest >= record_version(old)
    assert get(store, b"{tag}victim", now_ms + 20_000) is None
    store.check_invariants()


def test_forgotten_deletions_and_ghosts_remove_no_other_key_and_doubt_only_their_slot():
    store, writer = make(tombstones=1000, ghosts=2), Writer()
    missed = writer.value(START_MS, b"missed")
    for number in range(50):
        put(store, b"{tag}%d" % number, writer.tombstone(START_MS + 1), START_MS + 1)
        put(store, b"{tag}expired-%d" % number, writer.value(START_MS + 1, ttl_ms=1), START_MS + 1)
    store.expire(START_MS + 5000, 1000)
    assert store.tombstones < 50
    assert store.current(key_slot(b"{tag}missed"), b"{tag}missed", START_MS + 5000) == (None, VERSION_ZERO)
    assert put(store, b"{tag}missed", missed, START_MS + 5000, is_copy=True).may_be_stale
    assert put(store, b"{other}missed", missed, START_MS + 5000, is_copy=True).applied
    store.check_invariants()


def test_a_newer_write_lands_over_every_mark():
    store, writer = make(), Writer()
    put(store, b"key", writer.tombstone(START_MS), START_MS)
    fresh = writer.value(START_MS + 1, b"again")
    applied = put(store, b"key", fresh, START_MS + 1)
    assert applied.applied
    assert not applied.existed
    assert (store.tombstones, store.tombstone_bytes) == (0, 0)
    assert get(store, b"key", START_MS + 1) == b"again"
    store.check_invariants()


def test_a_tombstone_is_seen_by_peek_and_hidden_from_get():
    store, writer = make(), Writer()
    tombstone = writer.tombstone(START_MS)
    put(store, b"key", tombstone, START_MS)
    assert store.peek(key_slot(b"key"), b"key", START_MS) == tombstone
    assert store.get(key_slot(b"key"), b"key", START_MS) is None


def test_a_tombstone_goes_after_its_grace_and_leaves_its_version():
    store, writer = make(), Writer()
    missed, tombstone = writer.value(START_MS, b"missed"), writer.tombstone(START_MS)
    put(store, b"key", tombstone, START_MS)
    assert store.expire(START_MS + GRACE_MS - 1, 10) == 0
    assert store.expire(START_MS + GRACE_MS, 10) == 1
    assert store.tombstones == 0
    assert not put(store, b"key", missed, START_MS + GRACE_MS, is_copy=True).applied, (
        "another owner missed the deletion"
    )
    store.check_invariants()


def test_values_never_push_tombstones_out():
    store, writer = make(memory=20_000), Writer()
    for number in range(20):
        put(store, b"gone-%d" % number, writer.tombstone(START_MS), START_MS)
    for number in range(1000):
        put(store, b"key-%d" % number, writer.value(START_MS, bytes(100)), START_MS)
    assert store.tombstones == 20


def test_repair_inserts_at_the_cold_end_and_stops_at_high_water():
    store, writer = make(memory=100_000), Writer()
    number = 0
    while not (
        applied := put(store, b"cold-%d" % number, writer.value(START_MS, bytes(100)), START_MS, is_copy=True)
    ).full:
        number += 1
    assert not applied.applied
    assert store.evictions == 0
    assert store.bytes_used <= store.bytes_max * COLD_FILL_MAX
    while store.evictions == 0:
        number += 1
        put(store, b"warm-%d" % number, writer.value(START_MS, bytes(100)), START_MS)
    assert all(get(store, b"warm-%d" % item, START_MS) for item in range(number + 1) if item > number - 10)


def test_a_dropped_slot_is_gone_without_marks():
    store, writer = make(), Writer()
    record = writer.value(START_MS, b"v", ttl_ms=1000)
    put(store, b"{a}1", record, START_MS)
    put(store, b"{a}2", writer.tombstone(START_MS), START_MS)
    put(store, b"{b}1", writer.value(START_MS), START_MS)
    slot = key_slot(b"{a}1")
    assert sorted(store.occupied_slots()) == sorted({slot, key_slot(b"{b}1")})
    assert store.drop_slot(slot) == 2
    assert (store.items, store.tombstones) == (1, 0)
    assert store.digest(slot) == 0
    assert not any(store.stored(slot, key) for key in store.keys(slot))
    assert put(store, b"{a}1", record, START_MS).applied, "it may come back when the slot does"
    store.check_invariants()


def test_equal_entries_give_equal_digests_whatever_their_history():
    writer, rng = Writer(), random.Random(5)
    records = [(b"{t}%d" % rng.randrange(20), writer.value(START_MS + n, b"%d" % n)) for n in range(100)]
    records += [(b"{t}%d" % n, writer.tombstone(START_MS + 200)) for n in range(5)]
    slot = key_slot(b"{t}")
    digests = []
    for _ in range(3):
        store = make()
        rng.shuffle(records)
        for key, record in records:
            put(store, key, record, START_MS + 300)
        digests.append(store.digest(slot))
    assert len(set(digests)) == 1
    assert digests[0] != 0


def test_the_count_of_bytes_is_that_of_keys_records_and_a_named_overhead():
    store, writer = make(), Writer()
    record = writer.value(START_MS, bytes(28))
    put(store, b"k" * 24, record, START_MS)
    assert store.bytes_used >= getsizeof(b"k" * 24) + getsizeof(record) + getsizeof({b"k": record})
    put(store, b"k" * 24, writer.tombstone(START_MS), START_MS)
    assert store.tombstone_bytes == 24 + TOMBSTONE_OVERHEAD_BYTES


def test_emptied_entries_do_not_pile_up():
    store, writer = make(memory=64 << 20), Writer()
    for number in range(20_000):
        key = b"key-%d" % number
        put(store, key, writer.value(START_MS + number), START_MS + number)
        put(store, key, writer.tombstone(START_MS + number), START_MS + number)
    assert store.values._emptied < 2000
    store.check_invariants()


@pytest.mark.parametrize(("tag", "ghosts_max"), [(b"", 1000), (b"{tag}", 10_000)])
def test_ghosts_stay_within_their_bounds_and_the_newest_ones_stay(tag: bytes, ghosts_max: int):
    store, writer = make(ghosts=ghosts_max), Writer()
    keys = [tag + b"k%d" % number for number in range(2 * GHOSTS_OF_SLOT_MAX)]
    for first in range(0, len(keys), 500):
        for key in keys[first : first + 500]:
            assert put(store, key, writer.value(START_MS, ttl_ms=1000), START_MS).applied
        while store.expire(START_MS + 2000, 200):
            pass
    assert store.ghosts == min(ghosts_max, GHOSTS_OF_SLOT_MAX if tag else ghosts_max)
    assert sum(store.ghost(key_slot(key), key) is not None for key in keys) == store.ghosts
    assert all(store.ghost(key_slot(key), key) for key in keys[-200:])
    store.check_invariants()


def test_the_ghosts_of_another_owner_outdate_what_is_older_and_nothing_else():
    mine, other, writer = make(), make(), Writer()
    old, same, new = (writer.value(START_MS, value, ttl_ms=1000) for value in (b"old", b"same", b"new"))
    put(mine, b"{a}older", old, START_MS)
    put(mine, b"{a}same", same, START_MS)
    put(mine, b"{a}newer", new, START_MS)
    for key in (b"{a}older", b"{a}same", b"{a}newer", b"{a}unknown"):
        put(other, key, same, START_MS)
    assert other.expire(START_MS + 2000, 10) == 4
    slot = key_slot(b"{a}")
    mine.remember_ghosts(slot, other.slot_ghosts(slot))
    assert [get(mine, key, START_MS) for key in (b"{a}older", b"{a}same", b"{a}newer")] == [None, b"same", b"new"]
    assert not put(mine, b"{a}unknown", old, START_MS).applied
    mine.check_invariants()


def test_a_value_that_another_owner_evicted_is_taken_from_an_owner_that_still_has_it():
    store, other, writer = make(), make(memory=2000), Writer()
    older, evicted = writer.value(START_MS, b"older"), writer.value(START_MS, b"evicted")
    put(other, b"key", evicted, START_MS)
    for number in range(20):
        put(other, b"filler-%d" % number, writer.value(START_MS, bytes(100)), START_MS)
    slot = key_slot(b"key")
    assert other.ghost(slot, b"key") == record_version(evicted)
    store.remember_ghosts(slot, other.slot_ghosts(slot))
    assert not put(store, b"key", older, START_MS).applied
    assert put(store, b"key", evicted, START_MS, is_copy=True).applied
    store.check_invariants()


def fetch(store: Store, key: bytes, record: bytes, at_ms: int):
    return store.apply(key_slot(key), key, record, at_ms, is_copy=True, is_needed=True)


def test_an_evicted_or_expired_entry_is_fetched_again_but_none_older_than_a_known_version():
    store, writer = make(), Writer()
    older, expired = (writer.value(START_MS, value, ttl_ms=1000) for value in (b"older", b"expired"))
    put(store, b"{a}1", expired, START_MS)
    put(store, b"{a}3", writer.tombstone(START_MS), START_MS)
    store.expire(START_MS + 2000, 10)
    assert store.ghost(key_slot(b"{a}"), b"{a}1") == record_version(expired)
    assert not put(store, b"{a}1", expired, START_MS, is_copy=True).applied
    assert fetch(store, b"{a}1", expired, START_MS).applied
    assert not fetch(store, b"{a}1", older, START_MS).applied
    assert not fetch(store, b"{a}3", expired, START_MS).applied
    store.check_invariants()


def test_a_deletion_before_a_value_that_expired_elsewhere_says_no_more_than_that_did():
    store, writer = make(), Writer()
    deletion, between, expired = writer.tombstone(START_MS), writer.value(START_MS), writer.value(START_MS, ttl_ms=1)
    put(store, b"key", deletion, START_MS)
    other = make()
    put(other, b"key", expired, START_MS)
    other.expire(START_MS + 2000, 10)
    slot = key_slot(b"key")
    store.remember_ghosts(slot, other.slot_ghosts(slot))
    assert store.current(slot, b"key", START_MS)[1] > record_version(between)
    assert not fetch(store, b"key", between, START_MS).applied
    assert store.digest(slot) == 0
    store.check_invariants()


def test_a_ghost_that_removes_a_value_gets_room():
    store, other, writer = make(ghosts=1), make(), Writer()
    put(store, b"{a}own", writer.value(START_MS, ttl_ms=1000), START_MS)
    put(store, b"{a}key", writer.value(START_MS), START_MS)
    store.expire(START_MS + 2000, 10)
    put(other, b"{a}key", writer.value(START_MS, ttl_ms=1), START_MS)
    other.expire(START_MS + 2000, 10)
    store.remember_ghosts(key_slot(b"{a}"), other.slot_ghosts(key_slot(b"{a}")))
    assert get(store, b"{a}key", START_MS + 2000) is None
    assert store.ghost(key_slot(b"{a}"), b"{a}key")
    store.check_invariants()


def test_a_deletion_stands_where_there_is_no_room_for_what_came_after_it():
    store, writer = make(ghosts=1), Writer()
    before, deletion = writer.value(START_MS), writer.tombstone(START_MS)
    put(store, b"{a}own", writer.value(START_MS, ttl_ms=1000), START_MS)
    put(store, b"{a}key", deletion, START_MS)
    store.expire(START_MS + 2000, 10)
    other = make()
    put(other, b"{a}key", writer.value(START_MS, ttl_ms=1), START_MS)
    other.expire(START_MS + 2000, 10)
    store.remember_ghosts(key_slot(b"{a}"), other.slot_ghosts(key_slot(b"{a}")))
    assert not fetch(store, b"{a}key", before, START_MS).applied
    store.check_invariants()


def test_ghosts_of_others_push_none_of_this_nodes_own_out():
    store, writer = make(ghosts=2), Writer()
    put(store, b"{a}own", writer.value(START_MS, ttl_ms=1000), START_MS)
    store.expire(START_MS + 2000, 10)
    slot = key_slot(b"{a}")
    store.remember_ghosts(slot, dict.fromkeys(range(5), record_version(writer.value(START_MS))))
    store.remember_ghosts(slot, {0: VERSION_ZERO})
    assert store.ghosts == 2
    assert store.ghost(slot, b"{a}own")
    store.check_invariants()


def test_a_full_store_takes_from_repair_what_is_no_larger_and_drops_what_it_would_replace():
    store, writer = make(memory=100_000), Writer()
    put(store, b"a", writer.value(START_MS, bytes(100)), START_MS)
    put(store, b"b", writer.value(START_MS, bytes(100)), START_MS)
    number = 0
    while not put(store, b"cold-%d" % number, writer.value(START_MS, bytes(100)), START_MS, is_copy=True).full:
        number += 1
    assert put(store, b"a", writer.value(START_MS, b"x" * 100), START_MS, is_copy=True).applied
    assert get(store, b"a", START_MS) == b"x" * 100
    larger = writer.value(START_MS, bytes(1000))
    refused = put(store, b"b", larger, START_MS, is_copy=True)
    assert (refused.applied, refused.full) == (False, True)
    assert get(store, b"b", START_MS) is None, "a miss, and nothing outdated"
    assert put(store, b"b", larger, START_MS).applied, "the write itself may come after a repair that was quicker"
    store.check_invariants()


def test_an_eviction_that_was_forgotten_says_nothing_about_the_copies_of_others():
    store, writer = make(ghosts=100), Writer()
    keys = [b"{a}%d" % number for number in range(2000)]
    for key in keys:
        put(store, key, writer.value(START_MS, bytes(1000)), START_MS)
    assert store.ghost(key_slot(keys[0]), keys[0]) is None
    assert store.current(key_slot(keys[0]), keys[0], START_MS) == (None, VERSION_ZERO)


# --- flush marks --------------------------------------------------------------------------------------------


class Flushed:
    """A store with keys under two prefixes, of which one was flushed."""

    def __init__(self, count: int = 50, *, memory: int = 1 << 20) -> None:
        self.store, self.writer = make(memory=memory), Writer()
        self.keys = [b"%s/%d" % (prefix, number) for prefix in (b"a", b"b") for number in range(count)]
        self.old = {key: self.writer.value(START_MS, b"old") for key in self.keys}
        for key, record in self.old.items():
            put(self.store, key, record, START_MS)
        self.mark = FlushMark(b"a/", self.writer.clock.stamp(START_MS), START_MS + GRACE_MS)
        self.store.flush((self.mark,))

    def found(self) -> set[bytes]:
        return {key for key in self.keys if get(self.store, key, START_MS) is not None}

    def sweep(self) -> None:
        while self.store.sweep(START_MS, 10):
            self.store.check_invariants()
        self.store.check_invariants()


OF_B = {b"b/%d" % number for number in range(50)}


def test_a_flush_mark_hides_older_entries_at_once_and_a_sweep_drops_them():
    for is_swept in (False, True):
        flushed = Flushed()
        if is_swept:
            flushed.sweep()
            assert flushed.store.items == len(OF_B)
        listed = {key for key in flushed.keys if flushed.store.stored(key_slot(key), key)}
        assert listed == OF_B
        slot, key = key_slot(b"a/1"), b"a/1"
        assert flushed.store.peek(slot, key, START_MS) is None
        assert flushed.store.current(slot, key, START_MS) == (None, flushed.mark.version), "others learn of the mark"
        assert flushed.found() == OF_B
        flushed.sweep()


def test_the_entries_of_a_slot_leave_out_what_is_hidden():
    flushed, other = Flushed(), make()
    for key in OF_B:
        put(other, key, flushed.old[key], START_MS)
    entries = [other.entries(slot) for slot in range(SLOTS)]
    assert entries == [flushed.store.entries(slot) for slot in range(SLOTS)]
    flushed.sweep()
    assert entries == [flushed.store.entries(slot) for slot in range(SLOTS)]


@pytest.mark.parametrize("is_swept", [False, True])
def test_a_record_older_than_a_flush_mark_is_refused_and_a_newer_one_stays(is_swept):
    flushed = Flushed()
    if is_swept:
        flushed.sweep()
    store, key = flushed.store, b"a/1"
    slot = key_slot(key)
    for options in ({}, {"is_copy": True}, {"is_copy": True, "is_needed": True}):
        applied = store.apply(slot, key, flushed.old[key], START_MS, **options)
        assert (applied.applied, applied.newest) == (False, flushed.mark.version), options
    assert put(store, key, flushed.writer.value(START_MS, b"new"), START_MS).applied
    deleted = b"a/2"
    assert put(store, deleted, flushed.writer.tombstone(START_MS), START_MS).applied
    flushed.sweep()
    assert get(store, key, START_MS) == b"new"
    assert store.peek(key_slot(deleted), deleted, START_MS) is not None, "a newer tombstone stands"


def test_a_flush_removes_tombstones_and_leaves_no_marks_of_single_keys():
    store, writer = make(), Writer()
    put(store, b"a", writer.tombstone(START_MS), START_MS)
    put(store, b"b", writer.value(START_MS), START_MS)
    store.flush((FlushMark(b"", writer.clock.stamp(START_MS), START_MS + GRACE_MS),))
    while store.sweep(START_MS, 10):
        pass
    store.check_invariants()
    assert (store.items, store.tombstones, store.ghosts) == (0, 0, 0)


def test_a_flush_outdates_what_was_evicted_here():
    flushed = Flushed(memory=5000)
    evicted = next(key for key in flushed.keys if key.startswith(b"a/") and flushed.store.ghost(key_slot(key), key))
    assert flushed.store.current(key_slot(evicted), evicted, START_MS) == (None, flushed.mark.version)


def test_a_sweep_takes_no_more_than_its_limit():
    flushed = Flushed(500)
    before = flushed.store.items
    assert flushed.store.sweep(START_MS, 10)
    assert before - 10 <= flushed.store.items < before


def test_a_flush_mark_ends_with_its_grace_and_a_watermark_keeps_its_values_out():
    flushed = Flushed()
    flushed.sweep()
    key = b"a/1"
    assert not put(flushed.store, key, flushed.old[key], START_MS + GRACE_MS - 1).applied
    flushed.store.sweep(START_MS + GRACE_MS, 10)
    assert flushed.store.flush_marks == ()
    assert put(flushed.store, key, flushed.old[key], START_MS + GRACE_MS).may_be_stale
