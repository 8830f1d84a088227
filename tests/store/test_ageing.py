"""Under the default policy, entries that were used long ago age, and those in steady use do not."""

import random

import pytest

from tests.support.store.small_cache import MEMORY, ROOM, Cache, declare
from zephyr.ring.slots import key_slot
from zephyr.store import queues
from zephyr.store.pages import PageApplier, slot_parts
from zephyr.store.protected import GRACE_MAX_MS, GRACE_MIN_MS, NEVER_MS, TIERS, ProtectedSegment, grace_ms
from zephyr.store.record import VERSION_MAX
from zephyr.store.uses import IN_USE_MS

SECOND_MS, MINUTE_MS, HOUR_MS, DAY_MS = 1000, 60_000, 3_600_000, 86_400_000


@pytest.fixture(autouse=True)
def short_segments(monkeypatch):
    monkeypatch.setattr(queues, "SEGMENT_KEYS", 8)


def read(cache, key, _size=1000):
    assert cache.get(key)


def overwrite(cache, key, size=1000):
    assert cache.has(key)
    cache.put(key, size)


def read_and_overwrite(cache, key, size=1000):
    read(cache, key)
    overwrite(cache, key, size)


def report(cache, key, _size=1000):
    cache.now_ms += 1
    assert cache.store.note_use(key_slot(key), key, cache.now_ms, cache.now_ms)


USES = [read, overwrite, read_and_overwrite, report]


def write(cache, share, size=1000):
    """Write this share of the memory, and return the keys."""
    return cache.fill(int(share * MEMORY / (size + 600)), size)


def old_pages(use=read, size=1000, span_ms=100, idle_ms=5 * SECOND_MS):
    """Return a cache full of pages that were each used once, and their keys."""
    cache, pages = Cache(), []
    for _ in range(20):
        keys = write(cache, 0.06, size)
        cache.now_ms += span_ms
        for key in keys:
            use(cache, key, size)
        pages += keys
    assert cache.store.evictions
    cache.now_ms += idle_ms
    return cache, pages


def restarted(cache):
    """Return a cache with the same entries, loaded by pages, as from a state file or another owner."""
    new = Cache()
    new.now_ms, new._numbers = cache.now_ms, cache._numbers
    new.store.uses.set_clock(new.now_ms)
    applier = PageApplier(new.store, new.now_ms + 1)
    for slot in cache.store.occupied_slots():
        for part in slot_parts(cache.store, slot):
            applier.add(part, VERSION_MAX)
    applier.finish()
    assert new.store.items > 0.95 * cache.store.items
    return new


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize(("page_size", "session_size"), [(4000, 300), (300, 4000), (20_000, 10)])
def test_unread_sessions_outlast_pages_that_were_used_once_long_ago(use, page_size, session_size):
    cache, _ = old_pages(use, page_size)
    sessions = write(cache, 0.1, session_size)
    write(cache, 0.7, page_size)
    assert all(map(cache.has, sessions))
    cache.store.check_invariants()


@pytest.mark.parametrize(
    ("span_ms", "idle_ms"), [(0, 3 * SECOND_MS), (MINUTE_MS, 5 * MINUTE_MS), (8 * HOUR_MS, 3 * HOUR_MS)]
)
def test_a_page_ages_after_four_times_its_span_and_within_three_hours(span_ms, idle_ms):
    cache, pages = old_pages(span_ms=span_ms, idle_ms=idle_ms)
    sessions = write(cache, 0.8)
    assert all(map(cache.has, sessions))
    write(cache, 0.4)
    assert not any(map(cache.has, pages))


@pytest.mark.parametrize("use", [read, overwrite])
def test_loaded_entries_age_and_stay_as_they_would_have(use):
    cache, _ = old_pages(use)
    steady = write(cache, 0.1)
    cache.now_ms += MINUTE_MS
    assert all(map(cache.get, steady))
    cache = restarted(cache)
    cache.now_ms += MINUTE_MS
    sessions = write(cache, 0.6)
    assert all(map(cache.has, sessions))
    write(cache, 1.5)
    assert all(map(cache.has, steady))
    cache.store.check_invariants()


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("period_ms", [pytest.param(SECOND_MS, marks=pytest.mark.nightly), HOUR_MS])
def test_entries_in_steady_use_survive_floods_between_their_uses(use, period_ms):
    cache = Cache()
    steady = write(cache, 0.75)
    for turn in range(4):
        cache.now_ms += period_ms
        if turn:
            write(cache, 1.1)
        for key in steady:
            use(cache, key)
    cache.store.check_invariants()


def test_an_entry_in_steady_use_does_not_shield_those_that_were_used_after_it():
    cache = Cache()
    cache.put(b"steady")
    cache.now_ms += HOUR_MS
    read(cache, b"steady")
    pages = cache.fill(ROOM // 2, are_read=True)
    cache.now_ms += MINUTE_MS
    write(cache, 1.2)
    assert cache.has(b"steady")
    assert not any(map(cache.has, pages))


def test_keys_that_a_flood_evicts_before_their_first_use_stay_once_they_are_written_again():
    cache, _ = old_pages()
    keys = [b"steady-%d" % number for number in range(20)]
    misses = []
    for _ in range(4):
        cache.now_ms += MINUTE_MS
        write(cache, 1.1)
        misses.append(len([cache.put(key) for key in keys if not cache.get(key)]))
    assert misses == [20, 20, 0, 0]


def test_a_use_after_the_grace_has_ended_still_counts():
    cache, pages = old_pages(idle_ms=DAY_MS)
    write(cache, 0.3)
    kept = [key for key in pages if cache.get(key)]
    write(cache, 1.5)
    assert kept
    assert all(map(cache.has, kept))


def test_an_overwritten_entry_is_fresh_although_all_others_are_used_after_it():
    cache, pages = old_pages()
    pages = [key for key in pages if cache.get(key)]
    write(cache, 0.01)
    for key in pages[-40::-25]:
        if cache.has(key):
            cache.put(key)
            assert [cache.get(other) for other in pages if other != key]
            write(cache, 0.03)
            assert cache.has(key)


def test_a_copy_displaces_an_aged_entry_but_an_aged_copy_no_newer_one():
    cache, _ = old_pages()
    aged, aged_used_ms = cache.record(), cache.now_ms
    cache.now_ms += MINUTE_MS
    unread = cache.record()
    write(cache, 0.3)
    assert cache.copy(b"unread", unread, 0)
    write(cache, 0.3)
    assert cache.has(b"unread")
    write(cache, 1)
    assert not cache.copy(b"aged", aged, aged_used_ms)
    assert cache.copy(b"aged", aged, cache.now_ms)


@pytest.mark.parametrize("idle_ms", [5 * SECOND_MS, IN_USE_MS])
def test_while_surplus_copies_are_known_a_key_in_use_does_not_age(idle_ms):
    cache = Cache()
    pages = cache.fill(ROOM // 2, are_read=True)
    declare(cache, [])
    cache.now_ms += idle_ms
    write(cache, 1.2)
    assert {cache.has(key) for key in pages} == {idle_ms < IN_USE_MS}
    cache.store.memory.surplus = None
    write(cache, 0.6)
    assert not any(map(cache.has, pages))


def test_entries_age_after_the_clock_was_set_back():
    cache, pages = old_pages()
    cache.now_ms -= DAY_MS
    cache.clock.settle(cache.now_ms)
    cache.fill(1)
    cache.now_ms += MINUTE_MS
    write(cache, 1.2)
    assert not any(map(cache.has, pages))


@pytest.mark.parametrize("seed", range(3))
def test_each_victim_obeys_the_rules_whatever_the_pauses(seed):
    """The oracle knows each key's true history, and nothing of queues or tiers."""
    cache, rng = Cache(memory=MEMORY // 4), random.Random(seed)
    first, written, used, counts = {}, {}, {}, {"aged": 0, "unused": 0}

    def on_evicted(victim):
        unused = [written[key] for key in written if key not in used]
        others = {key: at_ms for key, at_ms in used.items() if key != victim}
        if victim not in used:
            counts["unused"] += 1
            for key, at_ms in others.items():
                grace_max_ms = min(max(4 * (at_ms - first[key]), GRACE_MIN_MS), GRACE_MAX_MS)
                assert written[victim] <= at_ms + grace_max_ms, f"{key} has aged"
        elif len(unused) > ROOM // 4 // 5:
            counts["aged"] += 1
            grace_min_ms = min(max(2 * (used[victim] - written[victim]), GRACE_MIN_MS), GRACE_MAX_MS)
            assert used[victim] + grace_min_ms < min(unused), f"{victim} has not aged"
        del written[victim]
        used.pop(victim, None)

    cache.store.memory.on_evicted = on_evicted
    for step in range(3000):
        cache.now_ms += int(10 ** rng.uniform(-1, 2 + 2 * seed))
        if rng.random() < 0.7 or not written:
            key = b"%d" % step
            cache.put(key)
            first[key] = written[key] = cache.now_ms
            continue
        key, use = rng.choice(list(written)[-rng.choice([3, 1000]) :]), rng.choice(USES)
        use(cache, key)
        used[key] = cache.now_ms
        if use in (overwrite, read_and_overwrite):
            written[key] = cache.now_ms
    assert min(counts.values()) > 100
    cache.store.check_invariants()


def test_the_tiers_agree_with_a_dict():
    protected, model, rng = ProtectedSegment(), {}, random.Random(1)
    for step in range(3000):
        action = rng.random()
        if action < 0.55 or not model:
            model[b"%d" % step] = rng.randrange(1, 100_000), rng.choice([0, 0, 1, 5, TIERS - 1])
            protected.insert(b"%d" % step, *model[b"%d" % step])
        elif action < 0.85:
            tier = rng.choice([protected.coldest, protected.lapsing])
            assert (tier.used_ms, tier.number) == model.pop(protected.pop(tier))
        elif action < 0.95:
            key = rng.choice(list(model))
            at_ms, number = model.pop(key)
            assert protected.remove(key, at_ms, rng.randint(0, number))
        else:
            protected.collect(lambda key: key.endswith(b"7") and bool(model.pop(key)))
        assert protected.coldest.used_ms == min((at_ms for at_ms, _ in model.values()), default=NEVER_MS)
        assert not model or protected.lapse_ms == min(at_ms + grace_ms(number) for at_ms, number in model.values())
    for _ in model.copy():
        protected.collect(lambda key: bool(model.pop(key)))
    assert not model
