"""Commands that may touch most of a large collection."""

import pytest
from one_key import KEY, OneKey

from zephyr.store.large.head import is_head, pairs_in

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


def test_a_scan_of_long_values_takes_short_pages():
    key = OneKey()
    for number in range(40):
        key(b"hset", KEY, b"%d" % number, bytes(500_000))
    cursor, fields = b"0", []
    while cursor != b"0" or not fields:
        cursor, page = key(b"hscan", KEY, cursor, b"count", b"1000")
        fields += page[::2]
    assert sorted(map(int, fields)) == [*range(40)]
