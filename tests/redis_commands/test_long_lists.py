"""A list stays packed for a few commands of a block, and is decoded for more. Both forms behave alike."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.resp.one_key import KEY, OneKey
from zephyr.redis.draft import TOO_MUCH_WORK
from zephyr.redis.types.list_items import PACKED_USES_MAX

ITEM = st.sampled_from([b"", b"a", b"b", bytes(255), bytes(256), bytes(70_000)])
INDEX = st.integers(-20, 20).map(b"%d".__mod__)
COUNT = st.integers(0, 18).map(b"%d".__mod__)
COMMAND = st.one_of(
    st.tuples(st.sampled_from([b"lpush", b"rpush"]), ITEM, ITEM),
    st.tuples(st.sampled_from([b"lpop", b"rpop"]), COUNT),
    st.tuples(st.sampled_from([b"lrange", b"ltrim"]), INDEX, INDEX),
    st.tuples(st.sampled_from([b"lset", b"lrem"]), INDEX, ITEM),
    st.tuples(st.just(b"lindex"), INDEX),
    st.tuples(st.just(b"lpos"), ITEM),
    st.tuples(st.just(b"linsert"), st.sampled_from([b"before", b"after"]), ITEM, ITEM),
).map(lambda words: [words[0], KEY, *words[1:]])
EVERYTHING = [b"lrange", KEY, b"0", b"-1"]


@given(st.lists(ITEM, min_size=1, max_size=18), st.lists(COMMAND, max_size=2 * PACKED_USES_MAX))
def test_a_block_gives_the_replies_and_the_list_that_its_commands_give_one_by_one(items, commands):
    together, alone = OneKey(value_max=8 << 20), OneKey(value_max=8 << 20)
    block = [[b"rpush", KEY, *items], *commands, EVERYTHING]
    assert together.block(block) == [alone(*command) for command in block]
    assert together(*EVERYTHING) == alone(*EVERYTHING)


@pytest.mark.parametrize(("push", "pop"), [(b"rpush", b"lpop"), (b"lpush", b"rpop")])
def test_a_transaction_pays_only_for_the_items_that_it_moves(push, pop):
    key, items = OneKey(), [b"%d" % number for number in range(20_000)]
    assert key.block([[push, KEY, item] for item in items]) == list(range(1, len(items) + 1))
    assert key.block([[pop, KEY]] * len(items)) == items


def test_a_transaction_that_searches_a_long_list_again_and_again_is_refused_with_a_way_out():
    key = OneKey()
    key(b"rpush", KEY, *[b"item"] * 100_000)
    replies = key.block([[b"lpop", KEY], *[[b"lpos", KEY, b"absent"]] * 10_000])
    assert {reply.text for reply in replies} == {TOO_MUCH_WORK}
    assert key(b"llen", KEY) == 100_000
