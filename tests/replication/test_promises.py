"""Promises of a replica to updates, and their limit."""

import pytest

from zephyr.replication.paxos.promises import GENERATION_KEYS_MAX, UNFULFILLED_KEYS_MAX, Promises, UnfulfilledPromises


def version(number: int) -> bytes:
    return number.to_bytes(16, "big")


def test_the_highest_promise_counts():
    promises = Promises()
    assert promises.of(b"key") == b""
    promises.add(b"key", version(5))
    promises.add(b"key", version(3))
    assert promises.of(b"key") == version(5)
    assert promises.of(b"other") == b""


def test_a_forgotten_promise_counts_for_all_keys():
    promises = Promises()
    last = 2 * GENERATION_KEYS_MAX + 2
    for number in range(1, last + 1):
        promises.add(b"key-%d" % number, version(number))
    assert promises.of(b"key-1") == promises.of(b"never promised") == version(GENERATION_KEYS_MAX)
    for number in (GENERATION_KEYS_MAX + 1, last):
        assert promises.of(b"key-%d" % number) == version(number)


def test_a_promise_and_its_rival_move_to_the_next_generation_together():
    promises = Promises()
    concurrent_ballot, own, later = (bytes([clock]) * 8 + tag * 8 for clock, tag in ((1, b"r"), (2, b"o"), (3, b"o")))
    promises.add(b"key", concurrent_ballot)
    promises.add(b"key", own)
    for number in range(GENERATION_KEYS_MAX):
        promises.add(b"key-%d" % number, version(number))
    assert (promises.of(b"key"), promises.concurrent_ballot(b"key", own)) == (own, concurrent_ballot)
    promises.add(b"key", later)
    assert (promises.of(b"key"), promises.concurrent_ballot(b"key", later)) == (later, concurrent_ballot)


@pytest.mark.parametrize(
    ("now_s", "promised"), [(9.9, version(5)), (10, b""), (10.1, b"")], ids=["before", "at", "after"]
)
def test_an_inherited_promise_counts_for_all_keys_until_its_time(now_s, promised):
    promises = Promises()
    promises.inherit(version(5), 10)
    promises.expire(now_s)
    assert promises.of(b"key") == promised


@pytest.mark.parametrize("tags", [(b"a", b"b"), (b"b", b"a")])
def test_two_nodes_are_each_others_rivals(tags):
    promises = Promises()
    first, second = (bytes([clock]) * 8 + tag * 8 for clock, tag in enumerate(tags))
    promises.add(b"key", first)
    assert promises.concurrent_ballot(b"key", first) == b""
    promises.add(b"key", second)
    assert (promises.concurrent_ballot(b"key", first), promises.concurrent_ballot(b"key", second)) == (second, first)


@pytest.mark.parametrize(("stored", "remaining"), [(4, 5), (5, 0), (6, 0)])
def test_a_promise_is_fulfilled_by_a_record_that_is_at_least_as_new(stored, remaining):
    promises = UnfulfilledPromises()
    promises.add(b"key", version(5))
    for key in (b"other", b"key"):
        promises.note_record(key, version(stored))
    assert promises.not_signed_by(b"key", b"mine") == version(remaining)


def test_beyond_the_limit_the_oldest_quarter_of_the_unfulfilled_promises_counts_for_all_keys():
    promises = UnfulfilledPromises()
    for number in range(1, UNFULFILLED_KEYS_MAX + 2):
        assert promises.not_signed_by(b"never promised", b"mine") == version(0)
        promises.add(b"key-%d" % number, version(number))
    assert promises.not_signed_by(b"never promised", b"mine") == version(UNFULFILLED_KEYS_MAX // 4)
