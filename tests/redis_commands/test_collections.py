"""What a comparison with redis-server cannot show: limits, randomness and payloads."""

import zlib
from collections import Counter

import pytest
from msgspec.msgpack import encode

from tests.support.resp.one_key import KEY, OneKey
from zephyr.config import Settings
from zephyr.redis.blocks import run_block
from zephyr.redis.draft import Draft
from zephyr.redis.requests import request_for
from zephyr.redis.types.score_ranges import pack_score
from zephyr.updates.codec import decode_update, encode_update
from zephyr.updates.updater import Updater

WRITES = [b"hset f v", b"sadd a b", b"zadd 1 a -inf b", b"rpush a a b"]
ONE, TWO = pack_score(1), pack_score(2)


def words(text):
    name, *rest = text.split()
    return [name, KEY, *rest]


def run(*texts, **options):
    return run_block(Draft(None, 1, 1 << 20, **options), [*map(words, texts)], None)[1]


@pytest.mark.parametrize("write", WRITES)
def test_each_type_is_restored_from_its_dump(write):
    old, new = OneKey(), OneKey()
    old(*words(write))
    payload = old(b"dump", KEY)
    assert new(b"restore", KEY, b"0", payload) == "OK"
    assert (new(b"type", KEY), new(b"dump", KEY)) == (old(b"type", KEY), payload)


@pytest.mark.parametrize(
    "sort_keys", [[], [b"short"], [TWO + b"a", ONE + b"b"], [ONE + b"a", TWO + b"a"], [b"\xff" * 8], [1]]
)
def test_a_sorted_set_that_breaks_its_rules_is_not_restored(sort_keys):
    body = b"Zz" + encode(sort_keys)
    assert "checksum" in OneKey()(b"restore", KEY, b"0", body + zlib.crc32(body).to_bytes(4, "big")).text


@pytest.mark.parametrize("write", [b"rpush", b"lpush", b"lset 0", b"linsert before a"])
def test_a_list_stays_within_the_largest_value(write):
    key = OneKey(100)
    key(*words(b"rpush a b"))
    assert "--value-max" in key(*words(write), bytes(100)).text
    assert key(*words(b"lrange 0 -1")) == [b"a", b"b"]


def test_a_command_that_fails_at_its_last_member_adds_none():
    assert run(b"zadd 1 a x b", b"exists")[1] == 0


def test_types_can_follow_each_other_in_one_block():
    assert run(b"scard", b"zadd 1 a", b"zrem a", b"llen", b"append x", b"get", b"del", b"sadd b", b"type")[-4:] == [
        b"x", 1, 1, "set",
    ]  # fmt: skip


def test_a_negative_zero_is_stored_as_zero():
    assert repr(run(b"zadd -0 b 0 a", b"zscore b", b"zrange 0 0")[1:]) == "[0.0, [b'a']]"


def test_random_choices_follow_from_the_seed_and_favour_no_member():
    def popped(seed):
        return run(b"sadd a b c d", b"spop", seed=seed)[1]

    assert [*map(popped, range(20))] == [*map(popped, range(20))]
    assert sorted(round(count / 250) for count in Counter(map(popped, range(1000))).values()) == [1, 1, 1, 1]


def test_the_seed_reaches_the_owner():
    request = request_for(KEY, [words(b"spop")], 100, seed=77)
    assert decode_update(encode_update(request, 1)).seed == 77


def test_a_random_read_that_repeats_in_a_transaction_chooses_anew():
    key = OneKey()
    key(*words(b"sadd a b c d"))
    assert len({*key.block([words(b"srandmember")] * 50)}) == 4


def test_a_huge_random_count_is_refused_at_once():
    assert "too much work" in run(b"sadd a", b"srandmember -4000000000").text


def test_a_node_declines_a_command_of_a_later_release():
    updater = Updater(Settings(), max)
    assert "does not know" in updater.refusal_reason(request_for(KEY, [words(b"future")], 100))
