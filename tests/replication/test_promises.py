"""Promises of a replica to updates, and their limit."""

from zephyr.replication.promises import GENERATION_KEYS_MAX, Promises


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
    rival, own, later = (bytes([clock]) * 8 + tag * 8 for clock, tag in ((1, b"r"), (2, b"o"), (3, b"o")))
    promises.add(b"key", rival)
    promises.add(b"key", own)
    for number in range(GENERATION_KEYS_MAX):
        promises.add(b"key-%d" % number, version(number))
    assert (promises.of(b"key"), promises.rival(b"key", own)) == (own, rival)
    promises.add(b"key", later)
    assert (promises.of(b"key"), promises.rival(b"key", later)) == (later, rival)
