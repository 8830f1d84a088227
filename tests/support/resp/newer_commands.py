"""Seeded random commands from after Redis 7.0, and what Redis 8.8 and Valkey 9.1 make of them.

`.ci/newer-servers` installs both, and `python -m tests.support.resp.newer_commands` records their replies anew.

The forms leave out two cases in which we follow Redis 7.0 or Valkey instead of Redis 8: the text of a score that is no
short binary fraction, and SET with both a comparison and XX.
"""

import asyncio
import gzip
import json
import random
from pathlib import Path

from tests.support.resp.recording import observe, started

RECORDING = Path(__file__).parents[2] / "resp/newer_replies.json.gz"
PROGRAMS = Path(__file__).parents[3] / "build/newer-servers"
NAMES = {"delex", "delifeq", "hgetdel"}
"""The commands that Redis 7.0 lacks."""
CHANGED = NAMES | {"zrank", "zrevrank"}
"""Those, and the ones that have another arity there."""
WORDS = {
    "v": [b"me", b"me", b"you", b"", b"get", b"ifeq", 7],
    "m": [b"a", b"b", b"", b"novalues", b"\xff\r\n"],
    "c": ["IFEQ", "ifeq", "IFNE", "IfNe"],
    "n": [0, 1, 1, 2, 9, -1, "x"],
    "s": [0, 1, 2.5, -3, "inf"],
    "t": [4102444800, 4102444801, 0],
    "p": ["*", "?", "novalues"],
}
"""The letters of the forms. K is the key of the form's type, and k now and then another."""
_OF_BOTH = {
    "string": "SET K v, SET k v NX, SET k v IFEQ v, SET k v IFEQ v GET, SET k v EXAT t IFEQ v, SET k v IFEQ, GET K",
    "hash": "HSET K m v m v, HSET K m v, HGETDEL k FIELDS 1 m, HGETDEL k fields 3 m m m, HGETALL K, HSCAN k 0 NOVALUES",
    "zset": "ZADD K s m s m, ZREM K m m, ZRANK k m WITHSCORE, ZREVRANK k m withscore, ZRANK k m, ZREVRANK k m x",
    "list": "RPUSH K m m m, LPOP k, RPOP k, LPOP k n, RPOP k n, LPOP k n n, LRANGE K 0 -1",
}
_OF_ONE = {
    "redis": {
        "string": """
            SET k v c v, SET k v c v GET, SET k v c v KEEPTTL, SET k v c v c v, SET k v NX c v, SET k v c v EXAT t GET,
            DELEX k, DELEX k c v, DELEX k c v, DELEX k c, DELEX k x v, DELEX k c v v
        """,
        "hash": """
            HGETDEL k FIELDS n m m, HGETDEL k x 1 m, HGETDEL k FIELDS 1, HSCAN k 0 MATCH p NOVALUES COUNT n,
            HSCAN k 0 NOVALUES NOVALUES, HSCAN k 0 MATCH p, HSCAN k 0 NOVALUES COUNT
        """,
        "zset": "ZRANK k m WITHSCORE x",
    },
    "valkey": {"string": "DELIFEQ k v, DELIFEQ k v, DELIFEQ k v, SET k v IFEQ v XX, SET k v NX IFEQ v"},
}
_ANY_TYPE = "EXPIREAT K t, EXPIRETIME K, EXISTS K"
_SCRIPTS = {
    "redis": "return redis.pcall(unpack(ARGV))",
    "valkey": "return server == redis and server.pcall(unpack(ARGV))",
}
SERVERS = {"redis": b"redis_version:8.", "valkey": b"valkey_version:9."}
"""What their INFO must have."""
RUNS = [(server, protocol) for server in SERVERS for protocol in (2, 3)]
EPISODES = 16


def steps(server, seed, episodes):
    """Yield how each command runs, and its words. All keys have one hash tag."""
    rng, kinds = random.Random(seed), [*_OF_BOTH]
    for episode in range(episodes):
        kind = kinds[episode % len(kinds)]
        forms = ",".join(filter(None, [_OF_BOTH[kind], _OF_ONE[server].get(kind), _ANY_TYPE])).split(",")
        choices = WORDS | {"K": [f"{{t}}{kind}"], "k": [f"{{t}}{name}" for name in [kind] * 20 + kinds]}
        for form in rng.sample(forms * 4, 4 * len(forms)):
            words = [rng.choice(choices.get(word, [word])) for word in form.split()]
            yield rng.choice(["plain", "plain", "multi", "script"]), words


async def replay(wire, server, protocol, seed=1, episodes=EPISODES, *, database=0):
    """Return each step of a run with its line."""
    await wire(["HELLO", protocol], "FLUSHALL", ["SELECT", database])
    lines = []
    for way, words in steps(server, 10 * seed + protocol, episodes):
        lines.append(f"{way} {words}: {await observe(wire, way, words, _SCRIPTS[server])}")
    return lines


def program_of(server):
    return PROGRAMS / server / "bin" / f"{server}-server"


async def record(server, protocol, seed=1, episodes=EPISODES):
    """Return the lines of a real server, and its description of each command of `CHANGED`."""
    async with started(program_of(server), SERVERS[server]) as wire:
        return {"lines": await replay(wire, server, protocol, seed, episodes), "table": await described(wire)}


async def described(wire):
    rows = await wire(["COMMAND", "INFO", *sorted(CHANGED)])
    return {row[0].decode(): [row[1], [*row[2]], *row[3:6]] for row in rows if isinstance(row, list)}


if __name__ == "__main__":
    recorded = {f"{server}-resp{protocol}": asyncio.run(record(server, protocol)) for server, protocol in RUNS}
    RECORDING.write_bytes(gzip.compress(json.dumps(recorded, indent=0).encode(), mtime=0))
