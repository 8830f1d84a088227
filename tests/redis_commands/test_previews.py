"""Previews show the beginning of each type in each form, and copy little of a huge value."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.msgpack import encode

from zephyr.protocol.limits import PREVIEW_ITEMS_MAX, PREVIEW_STRING_BYTES_MAX, PREVIEW_WORD_BYTES_MAX
from zephyr.protocol.model import Preview, PreviewText
from zephyr.redis.previews import COPIED_BYTES_MAX, preview_of
from zephyr.redis.types.kinds import KINDS
from zephyr.redis.types.score_ranges import pack_score
from zephyr.store.large.body import empty_body
from zephyr.store.large.head import NO_REVISION, pack_delta
from zephyr.store.record import ValueType, head_extensions, pack_record, type_extension

VERSION = bytes(range(16))
HASH, SET, ZSET, LIST = ValueType.HASH, ValueType.SET, ValueType.ZSET, ValueType.LIST


def packed(value_type, value):
    return pack_record(VERSION, value, 5, extensions=type_extension(value_type), origin=VERSION), None


def large(value_type, items):
    body = empty_body(is_ranked=value_type is ZSET).changed(items)
    return pack_record(
        VERSION, pack_delta(NO_REVISION, VERSION, {}, body), extensions=head_extensions(value_type)
    ), body


def word(data):
    return PreviewText(data[:PREVIEW_WORD_BYTES_MAX], len(data))


@pytest.mark.parametrize("member_bytes", [3, 248, 255, 256, 257, 65_536])
@pytest.mark.parametrize("count", [1, 15, 16, PREVIEW_ITEMS_MAX, PREVIEW_ITEMS_MAX + 1])
def test_each_collection_shows_its_first_items_in_either_form(count, member_bytes):
    members = [(b"%03d" % number).ljust(member_bytes if number < 2 else 3, b"\xff") for number in range(count)]
    fields = {member: member[::-1] for member in members}
    scores = {member: pack_score(number / 2 - 1) for number, member in enumerate(members)}
    first = members[:PREVIEW_ITEMS_MAX]
    plain = Preview(count, tuple(map(word, first)))
    assert preview_of(*packed(LIST, encode(members))) == plain
    assert preview_of(*packed(SET, KINDS[SET].encode(dict.fromkeys(members, b"")))) == plain
    pairs = Preview(count, tuple(word(item) for member in first for item in (member, fields[member])))
    assert preview_of(*packed(HASH, KINDS[HASH].encode(fields))) == pairs
    ranked = Preview(count, tuple(word(item) for at, name in enumerate(first) for item in (name, b"%g" % (at / 2 - 1))))
    assert preview_of(*packed(ZSET, KINDS[ZSET].encode(scores))) == preview_of(*large(ZSET, scores)) == ranked

    of_set, of_hash = preview_of(*large(SET, dict.fromkeys(members, b""))), preview_of(*large(HASH, fields))
    assert (of_set.length, of_hash.length, len(of_set.words)) == (count, count, len(first))
    assert of_hash.words[::2] == of_set.words
    known = [(word(member), word(value)) for member, value in fields.items()]
    assert all(pair in known for pair in zip(of_hash.words[::2], of_hash.words[1::2], strict=True))


@pytest.mark.parametrize("value_type", [ValueType.STRING, LIST])
def test_a_huge_packed_value_is_neither_decoded_nor_copied(value_type):
    record, _ = packed(value_type, encode([bytes(1 << 20), *[b"item"] * 100_000]))
    tracemalloc.start()
    try:
        preview = preview_of(record, None)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1 << 19
    shown = PREVIEW_WORD_BYTES_MAX if value_type else PREVIEW_STRING_BYTES_MAX
    assert (len(preview.words[0].start), preview.length) == (shown, 100_001 if value_type else 1)


@pytest.mark.parametrize(("value_bytes", "shown"), [(COPIED_BYTES_MAX // 3, 2), (COPIED_BYTES_MAX, 0)])
def test_fewer_huge_members_of_a_large_collection_are_shown(value_bytes, shown):
    preview = preview_of(*large(HASH, {b"%d" % number: bytes(value_bytes) for number in range(4)}))
    assert (preview.length, len(preview.words)) == (4, 2 * shown)


def test_a_head_without_its_body_and_a_later_type_have_no_preview():
    assert preview_of(large(SET, {b"a": b""})[0], None) is None
    assert preview_of(*packed(77, encode([b"a"]))) is None


@given(st.sampled_from([HASH, SET, ZSET, LIST]), st.integers(0, 40), st.integers(0, 40), st.binary(max_size=3))
def test_a_damaged_collection_raises_nothing(value_type, at, end, other):
    whole = encode([pack_score(1) + b"a", b"short", pack_score(2) + b"b", bytes(9)])
    preview = preview_of(*packed(value_type, whole[:at] + other + whole[at + len(other) : end]))
    assert preview is None or all(len(item.start) == item.size_bytes for item in preview.words)
