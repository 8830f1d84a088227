"""Long commands give the same results in slices of bounded work, and count a reply while it grows."""

import copy
import tracemalloc

import msgpack
import pytest

from tests.support.resp.one_key import KEY, OneKey
from zephyr.redis import draft, globs
from zephyr.redis.replies import Error, unpack_reply, unpacking_reply
from zephyr.redis.types import collection, large, members, scans
from zephyr.resources import slices
from zephyr.store.large import ordered

COUNT = 1200
NAMES = [b"m%d" % number for number in range(COUNT)]
PAIRS = [word for number, name in enumerate(NAMES) for word in (b"%d" % number, name)]
SLICE_WORK = 150_000
CALL = b"return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"


def words(text, *more):
    name, *rest = text.encode().split()
    return [name, KEY, *rest, *more]


def in_script(command):
    return [b"eval", CALL, b"1", KEY, command[0], *command[2:]]


FILL = {"hash": words("hset", *PAIRS[::-1]), "set": words("sadd", *NAMES), "zset": words("zadd", *PAIRS)}
CASES = {
    **{f"a new {kind}": ("", [command]) for kind, command in FILL.items()},
    "a packed set that turns large": ("", [words("zadd 1 m7 2 x"), FILL["zset"], words("zrank x")]),
    "hset": ("hash", [words("hset", *PAIRS)]),
    "hdel": ("hash", [words("hdel", *NAMES[1:])]),
    "hmget": ("hash", [words("hmget", *NAMES)]),
    "hrandfield": ("hash", [words("hrandfield -100 withvalues")]),
    "hscan": ("hash", [words("hscan 0 count 1000 match *1?")]),
    "sadd": ("set", [words("sadd", *PAIRS)]),
    "srem": ("set", [words("srem", *NAMES[1:])]),
    "spop": ("set", [words("spop 100")]),
    "spop of all": ("set", [words("spop 9999")]),
    "smismember": ("set", [words("smismember", *PAIRS)]),
    "zadd": ("zset", [words("zadd incr 1 m0"), words("zadd ch", *PAIRS[2:]), words("zrank m7")]),
    "zrem": ("zset", [words("zrem", *NAMES[1:])]),
    "zmscore": ("zset", [words("zmscore", *NAMES)]),
    "zpopmax": ("zset", [words("zpopmax 500")]),
    "a range": ("zset", [words("zremrangebyscore 100 600")]),
    "a range in a script": ("zset", [in_script(words("zremrangebyscore 100 600")), in_script(words("zcard"))]),
    "the changes of a script": ("", [in_script(FILL["set"])]),
    "a transaction": ("zset", [words(text, name) for name in NAMES[:200] for text in ("zincrby 9", "zrank")]),
    **{f"dump of a {kind}": (kind, [words("dump")]) for kind in FILL},
    **{
        f"{text} in an update": (kind, [words("expire 100"), words(text)])
        for kind, text in [("hash", "hgetall"), ("hash", "hvals"), ("set", "smembers"), ("zset", "zrevrange 0 -1")]
    },
}


@pytest.fixture(scope="module")
def filled():
    keys = {kind: OneKey() for kind in ("", *FILL)}
    for kind, command in FILL.items():
        keys[kind](*command)
    return keys


def shorten_slices(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_WORK", SLICE_WORK)
    monkeypatch.setattr(collection, "PIECE_MEMBERS_MAX", 50)
    monkeypatch.setattr(large, "PENDING_MEMBERS_MAX", 4)
    monkeypatch.setattr(members, "SORTED_IN_PLACE_MAX", 100)
    monkeypatch.setattr(ordered, "PASS_KEYS_MAX", 50)
    monkeypatch.setattr(ordered, "RUN_KEYS_MAX", 200)


def assert_sliced_alike(monkeypatch, key, block):
    whole, sliced = copy.copy(key), copy.copy(key)
    monkeypatch.setattr(slices, "SLICE_WORK", 1 << 60)
    replies = whole.block(block)
    assert not any(isinstance(reply, Error) for reply in replies)
    shorten_slices(monkeypatch)
    assert sliced.block(block) == replies
    assert len(sliced.works) > 2
    if block[0][0] != b"eval":  # A script's own time counts as work too.
        assert max(sliced.works) < 3 * SLICE_WORK
    assert sliced(b"dump", KEY) == whole(b"dump", KEY)


@pytest.mark.parametrize("name", CASES)
def test_a_long_block_comes_to_the_same_in_short_slices(filled, monkeypatch, name):
    kind, block = CASES[name]
    assert_sliced_alike(monkeypatch, filled[kind], block)


@pytest.mark.parametrize("kind", FILL)
def test_restore_comes_to_the_same_in_short_slices(filled, monkeypatch, kind):
    assert_sliced_alike(monkeypatch, OneKey(), [words("restore 0", filled[kind](b"dump", KEY))])


@pytest.mark.parametrize(("end", "is_match"), [(b"b", True), (b"c", False)])
def test_the_match_of_one_long_member_pauses(monkeypatch, end, is_match):
    key, member = OneKey(packed_max=1), b"a" * 20_000 + end
    key(b"sadd", KEY, member)
    shorten_slices(monkeypatch)
    for module in globs, scans:
        monkeypatch.setattr(module, "STRETCH_BYTES", 1000)
    assert key(*words("sscan 0 match *a?b*")) == [b"0", [member] * is_match]
    assert max(key.works) < 2 * SLICE_WORK < sum(key.works)


def test_a_limit_in_a_late_slice_changes_nothing_and_is_the_reply_to_all(filled, monkeypatch):
    key = copy.copy(filled["zset"])
    shorten_slices(monkeypatch)
    replies = key.block([words("zremrangebyrank 0 500"), words("zrandmember -100000"), words("zcard")])
    assert len(key.works) > 2
    advice = "send fewer commands on this key in one transaction or script, or keep its value smaller"
    assert replies == [Error(f"ERR too much work for one atomic step; {advice}; nothing was changed")] * 3
    assert key.record == filled["zset"].record


def test_reads_that_share_a_request_have_a_limit_of_work_each(filled, monkeypatch):
    monkeypatch.setattr(draft, "WORK_MAX", -2 << 20)
    assert [len(reply) for reply in filled["set"].block([words("srandmember 100")] * 3)] == [100] * 3


def test_other_scripts_run_while_one_has_paused(filled, monkeypatch):
    key, other = copy.copy(filled["zset"]), OneKey()
    other.updater = key.updater
    shorten_slices(monkeypatch)
    key.between_slices = lambda: other(*in_script(words("incr")))
    text = b"local n = redis.call('zremrangebyrank', KEYS[1], 0, 499) return {n, ARGV[1], redis.call('zcard', KEYS[1])}"
    assert key(b"eval", text, b"1", KEY, b"mine") == [500, b"mine", COUNT - 500]
    assert int(other(b"get", KEY)) == len(key.works) - 1 > 2


@pytest.fixture(scope="module")
def uneven():
    """Collections of 24 MB with a short average member, and a limit of replies of 1 MiB in an update."""
    keys = {kind: OneKey() for kind in FILL}
    for kind, key in keys.items():
        key(*FILL[kind])
        for number in range(24):
            long = b"%d" % number + bytes(1_000_000)
            key(
                *{"hash": words(f"hset h{number}", long), "set": words("sadd", long), "zset": words("zadd -1", long)}[
                    kind
                ]
            )
    return keys


def peak_bytes(call):
    tracemalloc.start()
    try:
        return call(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("kind", "text"),
    [("hash", "hgetall"), ("hash", "hvals"), ("hash", "hrandfield -2000 withvalues"), ("set", "smembers"),
     ("hash", "hmget " + " ".join(f"h{number}" for number in range(24))), ("set", "spop 1000"), ("set", "spop 9999"),
     ("set", "srandmember -2000"), ("zset", "zrange 0 -1"), ("zset", "zpopmin 30"), ("zset", "zrandmember 1000")],
    ids=lambda text: text[:20],
)  # fmt: skip
def test_a_reply_stops_growing_at_its_limit(uneven, kind, text):
    replies, peak = peak_bytes(lambda: uneven[kind].block([words("persist"), words(text)]))
    assert "exceed" in replies[1].text
    assert peak < 6 << 20


def test_a_reply_to_a_script_stops_growing_at_its_memory_limit(uneven):
    reply, peak = peak_bytes(lambda: uneven["zset"](*in_script(words("zrange 0 -1"))))
    assert "memory limit" in reply.text
    assert peak < 17 << 20


@pytest.mark.parametrize(
    "text", ["hkeys", "hdel " + " ".join(f"h{number}" for number in range(24))], ids=["keys", "del"]
)
def test_values_that_are_not_in_the_reply_are_not_kept(uneven, text):
    replies, peak = peak_bytes(lambda: copy.copy(uneven["hash"]).block([words("persist"), words(text)]))
    assert not isinstance(replies[1], Error)
    assert peak < 6 << 20


def test_pages_and_windows_go_by_the_bytes_of_their_own_members(uneven):
    key, cursor, sizes = uneven["set"], b"0", []
    while cursor != b"0" or not sizes:
        cursor, page = key(b"sscan", KEY, cursor, b"count", b"1000")
        sizes.append(sum(map(len, page)))
    assert max(sizes) < 1_100_000
    assert sum(sizes) > 24_000_000
    assert len(uneven["zset"](*words("zrange 8 -1"))) == COUNT + 16
    assert max(uneven["zset"].works) < 3_000_000


@pytest.mark.parametrize(
    "call",
    ["'exists', K, K", "'mget', K, K", "'del', K, K", "'touch', K, K, K", "'mset', K, 'a', K, 'b'", "'unlink', K, K",
     "'msetnx', K, 'a', K, 'b'", "'sunion', K, K", "'sinter', K, K", "'sdiff', K, K"],
)  # fmt: skip
def test_a_script_may_name_its_key_twice(server, call):
    for prepare in words("del"), words("set text"), words("sadd one"):
        key, script = OneKey(), [b"eval", b"local K = KEYS[1] return redis.pcall(%b)" % call.encode(), b"1", KEY]
        server(b"del", KEY)
        for command in prepare, script, words("mget"), words("exists"):
            assert key(*command) == server(*command), (prepare, command)
    assert "uses another" in key(b"eval", b"return redis.call('exists', KEYS[1], 'other')", b"1", KEY).text


@pytest.mark.parametrize(
    "data", [b"", b"\x01", b"\x92\xc4\x00", b"\x91\xc4\x00", b"\x92\x90\x90", b"\x90\xc4\x00", b"\x92\xc1", b"\xdd\xff"]
)
def test_malformed_pairs_are_refused_in_slices_too(data):
    packed = msgpack.packb([msgpack.ExtType(3, data)])
    with pytest.raises(ValueError):  # noqa: PT011
        unpack_reply(packed)
    with pytest.raises(ValueError):  # noqa: PT011
        slices.at_once(unpacking_reply(packed, slices.Meter()))
