"""Commands that may touch most of a large collection."""

import random

import pytest

from tests.support.resp.one_key import KEY, OneKey
from zephyr.redis.types import pruning
from zephyr.resources.slices import Meter, at_once
from zephyr.store.large.body import empty_body
from zephyr.store.large.head import NO_REVISION, applying, base_of, is_head, pairs_in
from zephyr.store.record import record_value

COUNT = 2000


@pytest.fixture
def ranked():
    key = OneKey()
    key(b"zadd", KEY, *[word for number in range(COUNT) for word in (b"%d" % number, b"m%d" % number)])
    key(b"expire", KEY, b"100")
    return key


@pytest.mark.parametrize("kept", [4, 600])
def test_removing_most_members_costs_those_that_stay(ranked, kept):
    half = kept // 2
    assert ranked(b"zremrangebyrank", KEY, b"%d" % half, b"%d" % (-half - 1)) == COUNT - kept
    assert (pairs_in(ranked.record) if is_head(ranked.record) else None) == (600 if kept == 600 else None)
    left = [b"m%d" % number for number in (*range(half), *range(COUNT - half, COUNT))]
    assert ranked(b"zrange", KEY, b"0", b"-1") == left
    assert [ranked(b"ttl", KEY), ranked(b"zadd", KEY, b"-1", b"new"), ranked(b"zrank", KEY, b"m1")] == [100, 1, 2]


def run_and_replicate(key, *block):
    """Return the replies, after checking that the delta leads a replica to the same members."""
    before = key.body
    replies = key.block([*block])
    if is_head(key.record) and key.body is not before:
        step = record_value(key.record)
        replica = at_once(
            applying(step, empty_body(is_ranked=True) if base_of(step) == NO_REVISION else before, Meter())
        )
        assert replica.entries.between(0, 1 << 30) == key.body.entries.between(0, 1 << 30)
    return replies


@pytest.mark.smoke
def test_any_range_goes_alone_in_a_transaction_or_in_a_script(monkeypatch):
    monkeypatch.setattr(pruning, "NAMED_BYTES_MAX", 1000)
    monkeypatch.setattr(pruning, "PIECE_MEMBERS_MAX", 20)
    key, rng, names = OneKey(packed_max=320), random.Random(1), []
    for turn in range(60):
        new = {b"%04d" % rng.randrange(10_000) for _ in range(300 - len(names))} | {b"0000"}
        add = [b"zadd", KEY, *[word for name in sorted(new) for word in (name, name)]]
        names = sorted({*names, *new})
        count = rng.choice([1, 8, 100, 200, len(names) - 5, len(names)])
        start = 0 if turn % 5 == 3 else len(names) - count if turn % 5 == 4 else rng.randrange(len(names) - count + 1)
        first, last = names[start], names[start + count - 1]
        remove = [
            [b"zremrangebyrank", KEY, b"%d" % start, b"%d" % (start + count - 1)],
            [b"zremrangebyscore", KEY, first, last],
            [b"zremrangebylex", KEY, b"[" + first, b"[" + last],
            [b"zpopmin", KEY, b"%d" % count],
            [b"zpopmax", KEY, b"%d" % count],
        ][turn % 5]
        if turn % 3 == 1:
            remove = [
                b"eval",
                b"return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))",
                b"1",
                KEY,
                remove[0],
                *remove[2:],
            ]
        if turn % 3 == 2:
            run_and_replicate(key, add, remove, [b"zadd", KEY, first, first])
        else:
            run_and_replicate(key, add)
            run_and_replicate(key, remove)
        names[start : start + count] = [first] if turn % 3 == 2 else []
        assert key(b"zrange", KEY, b"0", b"-1") == names


@pytest.mark.parametrize("count", [4, 6, 8])
def test_a_range_goes_even_if_the_members_on_both_sides_exceed_a_delta(count):
    key = OneKey()
    for number in range(12):
        key(b"zadd", KEY, b"%d" % number, b"%d" % number + bytes(1_000_000))
    assert run_and_replicate(key, [b"zremrangebyscore", KEY, b"0", b"%d" % (count - 1)]) == [count]
    assert key(b"zcard", KEY) == 12 - count


def test_several_ranges_between_the_longest_members_go_in_one_transaction():
    key = OneKey()
    for number in range(18):
        key(b"zadd", KEY, b"0", bytes(1_000_000) + b"%02d" % number)
    block = [[b"zremrangebyrank", KEY, b"%d" % start, b"%d" % (start + 1)] for start in range(1, 7)]
    assert run_and_replicate(key, *block) == [2] * 6
    assert [name[-2:] for name in key(b"zrange", KEY, b"0", b"-1")] == [b"%02d" % number for number in range(0, 18, 3)]


def test_a_pop_may_return_as_much_as_any_command():
    key = OneKey()
    for number in range(20):
        key(b"zadd", KEY, b"%d" % number, b"%d" % number + bytes(1_000_000))
    assert "exceed" in key(b"zpopmin", KEY, b"18").text
    assert key(b"zpopmax", KEY, b"17").items[1::2] == [*range(19, 2, -1)]


@pytest.mark.parametrize("count", [4, 40, 600])
def test_a_range_by_name_is_that_of_redis_although_scores_differ(server, count):
    """Beyond 128 members, the result of Redis depends on chance unless the names ascend."""
    rng, names = random.Random(count), [b"%03d" % number for number in range(count)]
    limits = [b"-", b"+", *[mark + name for mark in (b"[", b"(") for name in rng.sample(names, 4)]]
    for is_shuffled in False, count <= 128:
        key, order = OneKey(), rng.sample(names, count) if is_shuffled else names
        add = [b"zadd", KEY, *[word for at, name in enumerate(order) for word in (b"%d" % (at // 2), name)]]
        server(b"del", KEY)
        assert key(*add) == server(*add)
        for name in b"zrangebylex", b"zrevrangebylex", b"zlexcount":
            for words in [(name, KEY, one, other) for one in limits for other in limits]:
                assert key(*words) == server(*words), words
        for words in (b"zremrangebylex", KEY, *sorted(limits[2:4])), (b"zrange", KEY, b"0", b"-1"):
            assert key(*words) == server(*words), words


def test_a_scan_of_long_values_takes_short_pages():
    key = OneKey()
    for number in range(40):
        key(b"hset", KEY, b"%d" % number, bytes(500_000))
    cursor, fields = b"0", []
    while cursor != b"0" or not fields:
        cursor, page = key(b"hscan", KEY, cursor, b"count", b"1000")
        fields += page[::2]
    assert sorted(map(int, fields)) == [*range(40)]
