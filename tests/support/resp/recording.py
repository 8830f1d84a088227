"""Seeded random commands of all types, and what a server makes of them.

`python -m tests.support.resp.recording` records the replies of redis-server 7.0 anew.
"""

import asyncio
import contextlib
import gzip
import json
import random
import subprocess
import tempfile
from hashlib import sha256
from itertools import pairwise
from pathlib import Path

from tests.support.resp.wire import connected, listens
from tests.support.waiting import until
from zephyr.local.etcd import free_port

RECORDING = Path(__file__).parents[2] / "resp/redis_replies.json.gz"
LARGE_COUNT = 1500
LINE_MAX = 160
INTEGERS = [0, 0, 1, 1, 2, 3, 5, -1, -1, -2, -4, 9, 700, -700]
SCORES = [0, 1, 1, 2, 2.5, -3, 0.1, 7, 600, 1e-7, 1.5e300, 1.7e15, "inf", "-inf", "+INF", "0x1.8p1", "1e2", ".5", "5."]
WORDS = {
    "m": [b"a", b"b", b"ab", b"a\0", b"", b"1", b"\xff\r\n", b"member 7", b"member 1499"],
    "e": [b"a", b"a", b"b", b"", b"c\r\n"],
    "v": [b"text", b"", 1, -7, 10.5, "5.0e3", 2**63 - 1, "inf"],
    "i": [*INTEGERS * 4, "x", "", 1.5, 2**63 - 1, -(2**63), 2**63],
    "n": [*INTEGERS * 4, "x", -(2**63)],
    "j": [*INTEGERS, "x"],
    "s": [*SCORES * 4, "nan", "", " 1", "1 ", "1e999", "1e-999", "1_0", "x"],
    "r": [*SCORES * 2, *(f"({score}" for score in SCORES), "-0", "nan", "", "(", " 1", "1e999", "[1"],
    "x": [*["-", "+", "[a", "(a", "[b", "(ab", "[", "(", "[member 3", "(member 31"] * 4, "a", "", "+a"],
    "f": [*[0.1, 0.2, -0.3, 1, 3.0e3, 1e-18, "1e17", "-1e25", "0x.8p-3", "1.23456789012345678901234"] * 3, "inf", "nan",
          "x", "", " 1", "1e4932", "1e4933", "1e-4940", "1e-4999"],
    "a": ["NX", "xx", "GT", "lt", "ch", "INCR"],
    "w": ["WITHSCORES"] * 5 + ["withvalues", "rev", "byscore", "limit"],
    "p": ["*", "a*", "?", "member 1?"],
    "l": ["RANK", "count", "MAXLEN"] * 4 + ["x"],
    "b": ["BEFORE", "after", "x"],
    "t": [4102444800, 4102444801],
}  # fmt: skip
"""The letters of the forms below. K is the key of the form's type, k now and then another, and o any."""
FORMS = {
    "string": """
        SET o v, GET k, APPEND k v, INCR k, INCRBYFLOAT k f, INCRBYFLOAT k f, INCRBYFLOAT k f, DEL K, MSETNX k v,
        MGET o o
    """,
    "hash": """
        HSET k m v, HSET k m v m v, HSETNX k m v, HGET k m, HMGET k m m, HDEL k m m, HLEN k, HEXISTS k m, HSTRLEN k m,
        HINCRBY k m i, HINCRBYFLOAT k m f, HINCRBYFLOAT k m f, HGETALL k, HKEYS k, HVALS k, HSCAN k 0 MATCH p COUNT n,
        HSCAN k 0, HRANDFIELD k, HRANDFIELD k n, HRANDFIELD k n WITHVALUES, HRANDFIELD k n w
    """,
    "set": """
        SADD k m, SADD k m m m, SADD k m m, SREM k m m, SCARD k, SISMEMBER k m, SMISMEMBER k m m, SMEMBERS k, SPOP k,
        SPOP k n, SPOP k n n, SRANDMEMBER k, SRANDMEMBER k n, SRANDMEMBER k n w, SSCAN k 0, SSCAN k 0 MATCH p COUNT n,
        SADD other m m, SREM other m, SUNION k other, SINTER k other, SDIFF k other, SDIFF other k absent, SINTER k,
        SINTER absent o
    """,
    "zset": """
        ZADD k s m, ZADD k s m s m s m, ZADD k s m s m s m, ZADD k a s m, ZADD k a a s m, ZADD k a a s m s m,
        ZADD k a s, ZADD k a CH s m s m, ZINCRBY k s m, ZREM k m m, ZCARD k, ZSCORE k m, ZMSCORE k m m, ZRANK k m,
        ZREVRANK k m, ZCOUNT k r r, ZRANGE k i i, ZRANGE k i i w, ZRANGE k i i REV w, ZRANGE k i i LIMIT i i,
        ZRANGE k r r BYSCORE w, ZRANGE k r r BYSCORE REV LIMIT i i w, ZRANGE k -inf inf BYSCORE LIMIT i i,
        ZREVRANGE k i i w, ZRANGEBYSCORE k r r, ZRANGEBYSCORE k r r w LIMIT i i, ZREVRANGEBYSCORE k r r w,
        ZREVRANGEBYSCORE k inf r LIMIT i i, ZPOPMIN k, ZPOPMAX k, ZPOPMIN k i, ZPOPMAX k i, ZPOPMAX k i i,
        ZREMRANGEBYRANK k i i, ZREMRANGEBYSCORE k r r, ZSCAN k 0, ZSCAN k 0 COUNT n MATCH p, ZRANDMEMBER k,
        ZRANDMEMBER k n, ZRANDMEMBER k n w
    """,
    "lex": """
        ZADD K 3 m 3 m 3 m, ZADD K 3 m 3 m, ZLEXCOUNT K x x, ZRANGEBYLEX K x x, ZRANGEBYLEX K x + LIMIT i i,
        ZREVRANGEBYLEX K x x, ZREVRANGEBYLEX K + x LIMIT i i, ZRANGE K x x BYLEX REV, ZRANGE K x x BYLEX w,
        ZREMRANGEBYLEX K x x
    """,
    "list": """
        LPUSH k e e e, RPUSH k e e e, LPUSH k e, LPUSHX k e e, RPUSHX k e, LLEN k, LINDEX k i, LRANGE k i i,
        LRANGE k 0 -1, LSET k i e, LTRIM k i i, LREM k n e, LINSERT k b e e, LPOS k e, LPOS k e l j,
        LPOS k e l j l j l j, LPOS k e l, LPOP k, RPOP k, LPOP k n, RPOP k n, RPOP k n n
    """,
}
ANY_TYPE = "TYPE k, EXISTS k, EXPIREAT k t, EXPIRETIME k, PERSIST k, COPY K copy, COPY K copy REPLACE, COPY K K DB i"
_CALL = "return redis.call(unpack(ARGV))"
_SCANS = ("HSCAN", "SSCAN", "ZSCAN")
_LOOKUPS = {"HRANDFIELD": "HGET", "SRANDMEMBER": "SISMEMBER", "ZRANDMEMBER": "ZSCORE"}
WHOLE = {"string": "GET", "hash": "HGETALL", "set": "SMEMBERS", "list": "LRANGE 0 -1"}
UNORDERED = ("HGETALL", "HKEYS", "HVALS", "SMEMBERS", "SUNION", "SINTER", "SDIFF")


def _command(rng, kind):
    return filled(rng, rng.choice((ANY_TYPE if rng.random() < 0.08 else FORMS[kind]).split(",")).split(), kind)


def filled(rng, form, kind):
    """Replace the letters of a form with random words. Each key is named after its type."""
    others = [name for name in FORMS if name != "lex"]
    choices = WORDS | {"K": [kind], "k": [kind] * 40 + others, "o": [kind] * 20 + others}
    return [rng.choice(choices.get(word, [word])) for word in form]


def _fill(kind):
    """Yield the commands that make a value large."""
    for start in range(0, LARGE_COUNT, 250):
        members = [
            (number, b"member %d" % number + b"." * 200 * (number % 2 == 0)) for number in range(start, start + 250)
        ]
        name, item = {
            "hash": ("HSET", lambda number, member: [member, number]),
            "set": ("SADD", lambda _number, member: [member]),
            "zset": ("ZADD", lambda number, member: [number // 3 - 5, member]),
            "lex": ("ZADD", lambda _number, member: [3, member]),
        }.get(kind, ("RPUSH", lambda _number, member: [member]))
        yield [name, kind, *(word for pair in members for word in item(*pair))]


def steps(seed, count, *, is_large):
    """Yield how each command runs, and its words. Episodes of one type end with a look at the whole value."""
    rng = random.Random(seed)
    kinds = ["hash", "set", "zset", "lex", "zset"] + ([] if is_large else ["string", "list", "zset", "list"])
    for episode in range(count):
        kind = kinds[episode % len(kinds)]
        if is_large or rng.random() < 0.5:
            yield "plain", ["DEL", kind, "copy"]
        if is_large:
            yield from (("plain", words) for words in _fill(kind))
        for _ in range(40):
            words = _command(rng, kind)
            ways = (
                ["plain"] * 4
                + ["multi"]
                + ["script"] * (words[0] not in ("COPY", "MGET") and not {"other", "absent"} & {*words})
            )
            yield rng.choice(ways), words
        name, *rest = WHOLE.get(kind, "ZRANGE 0 -1 WITHSCORES").split()
        yield from (("plain", words) for words in (["RENAME", kind, "moved"], ["RENAME", "moved", kind]))
        for old, new in pairwise([kind, kind, "moved", kind, "copy"]):
            yield "multi" if episode % 3 == 2 else "plain", ["RENAMENX", old, new]
        yield from (("plain", ["RENAMENX", old, kind]) for old in ("copy", "moved"))
        yield from (("plain", words) for words in ([name, kind, *rest], [name, "copy", *rest], ["EXPIRETIME", kind]))


async def _ask(wire, way, words, script=_CALL):
    if way == "script":
        return await wire(["EVAL", script, 1, words[1], *words])
    if way == "multi":  # With a write, the block runs at an owner.
        reply = (await wire("MULTI", ["EXPIREAT", words[1], 4102444800, "XX"], words, "EXEC"))[-1]
        return reply if isinstance(reply, str) else reply[1]
    return await wire(words)


def _pairs(items):
    return [*zip(items[::2], items[1::2], strict=True)]


def in_order(name, reply):
    if isinstance(reply, dict):
        return dict(sorted(reply.items()))
    return reply if isinstance(reply, str) else type(reply)(sorted(_pairs(reply) if name == "HGETALL" else reply))


async def _scan(wire, way, words, reply):
    found = set()
    while True:
        cursor, page = reply
        found.update(page if words[0] == "SSCAN" or "NOVALUES" in words else _pairs(page))
        if cursor == b"0":
            return sorted(found)
        reply = await _ask(wire, way, [*words[:2], cursor, *words[3:]])


async def _drawn(wire, way, words, reply):
    """Describe a random reply by what is not random about it. Popped members are put back."""
    items = [reply] if isinstance(reply, bytes) else [*reply]
    has_values, is_nested = len(words) == 4, any(isinstance(item, list) for item in items)
    pairs = items if is_nested else _pairs(items) if has_values else [(item, None) for item in items]
    members = [member for member, _ in pairs]
    is_distinct = len(words) == 2 or words[2] < 0 or len({*members}) == len(members)
    shape = [type(reply).__name__, len(items), is_nested, is_distinct]
    if words[0] == "SPOP":
        return [*shape, members and await wire(["SADD", words[1], *members])]
    for member, value in pairs[:20]:
        stored = await _ask(wire, way, [_LOOKUPS[words[0]], words[1], member])
        shape[-1] &= stored == value if has_values else stored not in (0, "_", "$-1")
    return shape


async def observe(wire, way, words, script=_CALL):
    """Run a step. Return a line that is the same for all replies that Redis may give."""
    name, reply = words[0], await _ask(wire, way, words, script)
    if name in UNORDERED:
        reply = in_order(name, reply)
    elif name in _SCANS and not isinstance(reply, str):
        reply = await _scan(wire, way, words, reply)
    elif name in ("SPOP", *_LOOKUPS) and not isinstance(reply, str):
        reply = await _drawn(wire, way, words, reply)
    line = repr(reply)
    return line if len(line) <= LINE_MAX else f"{line[:40]}... {len(line)} {sha256(line.encode()).hexdigest()[:12]}"


RUNS = {
    "small-resp2": (2, 1, 36, False),
    "small-resp3": (3, 2, 36, False),
    "large-resp2": (2, 3, 5, True),
    "large-resp3": (3, 4, 5, True),
}
"""The protocol, the seed, the number of episodes, and whether values are large."""


async def replay(wire, protocol, seed, count, is_large):
    """Yield each step of a run, and its line."""
    await wire(["HELLO", protocol], "FLUSHALL")
    for way, words in steps(seed, count, is_large=is_large):
        yield (way, words[:12]), await observe(wire, way, words)


@contextlib.asynccontextmanager
async def started(program, version):
    """Start a real server whose INFO has this `version`, and connect to it."""
    port = free_port()
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with tempfile.TemporaryDirectory() as folder:
        process = await asyncio.create_subprocess_exec(*command, cwd=folder, stdout=subprocess.DEVNULL)
        try:
            await until(lambda: listens(port))
            async with connected(port) as wire:
                assert version in await wire("INFO server")
                yield wire
        finally:
            process.kill()
            await process.wait()


async def record(runs):
    """Return the lines of a redis-server for each run."""
    async with started("redis-server", b"redis_version:7.0.") as wire:
        return {name: [line async for _, line in replay(wire, *run)] for name, run in runs.items()}


if __name__ == "__main__":
    RECORDING.write_bytes(gzip.compress(json.dumps(asyncio.run(record(RUNS)), indent=0).encode(), mtime=0))
