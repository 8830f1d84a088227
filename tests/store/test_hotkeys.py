"""The sketch of hot keys: bounded, and close to the true shares."""

import random
from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from zephyr.store import hotkeys
from zephyr.store.hotkeys import FADE_AFTER, KEYS_MAX, HotKeys


@given(st.integers(0, 2**32))
def test_a_share_is_never_too_high_and_hardly_too_low(seed):
    rng = random.Random(seed)
    keys = [b"%d" % (rng.paretovariate(0.5) * 10) for _ in range(FADE_AFTER - 1)]
    hot, true = HotKeys(), Counter(keys)
    for key in keys:
        hot.see(key, 0)
    assert len(true) > len(hot._counts) <= KEYS_MAX
    found = hot.top(KEYS_MAX, 0)
    assert found
    assert all(0 <= true[key] / len(keys) - share <= 1 / KEYS_MAX for key, share in found)


def test_a_hot_key_is_found_among_very_many():
    rng, hot = random.Random(1), HotKeys()
    for _ in range(FADE_AFTER * 3):
        hot.see(b"hot" if rng.random() < 0.1 else b"%d" % rng.randrange(10**6), 0)
    [(key, share)] = hot.top(5, 0)
    assert key == b"hot"
    assert 0.05 < share <= 0.11


def test_a_key_that_was_hot_long_ago_is_not_hot_now():
    hot = HotKeys()
    for number in range(FADE_AFTER * 5):
        hot.see(b"old" if number < FADE_AFTER else b"new", 0)
    assert [key for key, _ in hot.top(1, 0)] == [b"new"]
    assert dict(hot.top(2, 0)).get(b"old", 0) < 0.1


def test_of_keys_used_in_turn_none_is_hotter(monkeypatch):
    hot, uses = HotKeys(), 0
    for _ in range(200):
        for number in range(64):
            uses += 1
            if not uses % hotkeys.SAMPLED_ONE_IN:
                hot.see(b"%d" % number, 0)
    assert hot.top(1, 0) == []


def test_a_key_that_was_read_hard_gives_way_within_a_minute_also_on_a_node_that_is_idle_since():
    busy, idle = HotKeys(), HotKeys()
    for sample in range(25 * 1000):
        busy.see(b"a", sample)
        idle.see(b"a", sample)
    for sample in range(60 * 2000 // hotkeys.SAMPLED_ONE_IN):  # Of 2,000 reads a second, 60 % are of b.
        busy.see(b"b" if sample % 5 < 3 else b"%d" % sample, 25_000 + sample * hotkeys.SAMPLED_ONE_IN // 2)
    [(key, share)] = busy.top(5, 85_000)
    assert (key, round(share, 1)) == (b"b", 0.6)
    assert (idle.top(5, 25_000), idle.top(5, 85_000)) == ([(b"a", 1.0)], [])
