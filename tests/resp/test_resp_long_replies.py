"""Replies that take several turns of the event loop."""

import gc
import itertools

import pytest

from tests.support.waiting import until
from zephyr.api.resp.wire import encoding
from zephyr.api.resp.wire.encoding import ChunkedReply, encode, encode_into
from zephyr.protocol.model import Failure
from zephyr.redis import listings
from zephyr.redis.replies import Array, Error, PackedItems, opened, pack_reply, unpack_reply, unpacking_reply
from zephyr.redis.types import combining
from zephyr.resources.slices import Meter, at_once
from zephyr.system.heap import YOUNG_COLLECTIONS_MAX, YOUNG_COLLECTIONS_USUAL

ITEMS = [b"%d" % number for number in range(10)]


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    "reply",
    [
        ITEMS,
        [None, 1, 1.5, "OK", Error("ERR no"), [], [ITEMS, [ITEMS]], ChunkedReply([b":1", b"\r\n"]), (b"a", b"b")],
        Array(ITEMS, is_pairs=False),
        Array([b"a", 1.0] * 5, is_pairs=True),
        dict(zip(ITEMS, ITEMS, strict=True)),
    ],
)
def test_a_reply_in_pieces_has_the_bytes_of_one_that_is_encoded_at_once(monkeypatch, reply, protocol):
    monkeypatch.setattr(encoding, "PIECE_ITEMS_MAX", 4)
    pieces = []
    pauses = len([*encode_into(pieces, reply, protocol)])
    assert (b"".join(pieces), pauses >= 3) == (encode(reply, protocol), True)


@pytest.mark.parametrize(
    ("combine", "model"),
    [(combining.union, set.union), (combining.intersection, set.intersection), (combining.difference, set.difference)],
)
@pytest.mark.parametrize("bucket_bytes", [8, 1 << 20])
def test_sets_combine_in_buckets_as_they_would_at_once(monkeypatch, combine, model, bucket_bytes):
    monkeypatch.setattr(combining, "ITEMS_PER_STEP", 2)
    monkeypatch.setattr(combining, "BUCKET_BYTES_USUAL", bucket_bytes)
    monkeypatch.setattr(listings, "UNPACKED_ITEMS_MAX", 1)
    subsets = [[*subset] for size in range(4) for subset in itertools.combinations(ITEMS[:3], size)]
    for sets in itertools.product(subsets, repeat=3):
        combined = at_once(combine([listings.compacted(Array(one, is_pairs=False)) for one in sets]))
        assert sorted(opened(combined).items) == sorted(model(*map(set, sets)))


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("count", [10, 32, 5000])
@pytest.mark.parametrize(
    "make",
    [
        lambda items: [*items, None, 1, 1.5],
        lambda items: Array(items, is_pairs=False),
        lambda items: Array([part for item in items for part in (item, 1.0)], is_pairs=True),
        lambda items: dict(zip(items, items, strict=True)),
    ],
)
def test_a_packed_reply_is_the_same_for_clients_and_peers(make, count, protocol):
    reply = make([b"%d" % number for number in range(count - 1)] + [bytes(300_000)])
    packed, pieces = listings.compacted(reply), []
    assert (type(packed), opened(packed)) == (PackedItems, reply)
    assert unpack_reply(pack_reply([packed])) == unpack_reply(pack_reply([packed, 1]))[:1] == [reply]
    for sent in packed, reply:
        assert [*map(opened, at_once(unpacking_reply(pack_reply([sent]), Meter())))] == [reply]
    at_once(encode_into(pieces, packed, protocol))
    assert (b"".join(pieces), packed.pieces) == (encode(reply, protocol), [])


async def test_replies_keep_their_order_when_every_step_takes_a_turn(served, redis, monkeypatch):
    many = range(3000)
    await redis(["RPUSH", "l", *many], ["SADD", "s", *many], "SADD t 7 x", ["SET", "v", bytes(100_000)])
    commands = [
        "LRANGE l 0 -1", "GET v", "INCR l", "SINTER s t", "PING", "SUNION t s", "MGET v none", "LRANGE l 1 -1",
        ["MGET", *many], ["SMISMEMBER", "none", *many], "NONSENSE", "MULTI", "LRANGE l 0 -1", "SDIFF s t", "EXEC",
        ["SCRIPT", "EXISTS", *many], "ECHO end",
    ]  # fmt: skip
    expected = [await redis(command) for command in commands]
    monkeypatch.setattr("zephyr.api.resp.pace.SLICE_S", -1.0)
    other = await served.connect()
    other.send(*commands)
    assert await redis(*commands) == expected == await other.read(len(commands))
    await until(lambda: not (served.admission.responses.used_bytes or served.api.listener.tasks))


async def test_older_objects_are_not_collected_while_long_work_holds_them(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.pace.SLICE_S", -1.0)
    served.holding = {b"a"}
    redis.send("MSET a 1 b 1")
    await until(served.held)
    assert gc.get_threshold()[1] == YOUNG_COLLECTIONS_MAX
    served.release()
    await redis.read()
    await until(lambda: gc.get_threshold()[1] == YOUNG_COLLECTIONS_USUAL)


async def test_a_command_on_many_keys_runs_in_parts_with_the_same_replies(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.fan_out.KEYS_AT_ONCE_MAX", 7)
    names = [b"%d" % number for number in range(50)]
    served.holding = {names[0]}
    redis.send(["MSET", *(word for name in names for word in (name, name))])
    await until(served.held)
    assert len(served.asked) == 7
    served.release()
    assert await redis.read() == "+OK"
    assert await redis(["MGET", *names, "none", *names]) == [*names, "$-1", *names]
    served.failing = {names[-1]: Failure.UNAVAILABLE}
    assert (await redis(["DEL", *names[30:]])).startswith("-ERR outcome unknown: 1 of 20 keys failed")
    assert await redis(["DEL", *names[:40], *names[:40]]) == 30
