"""Generated commands, scripts and transactions on groups give the replies and the keys that redis-server gives.

The generator leaves out what the rules of groups refuse, which test_resp_groups.py tests: a move or a script across
groups, and a WATCH that fails because of another key of its group. test_resp_newer_commands.py has the commands that
Redis 7.0 lacks.
"""

import asyncio
import os
import random
import time
from collections import defaultdict
from hashlib import sha1
from itertools import count, product

import pytest

from tests.support.resp import basic_commands
from tests.support.resp.newer_commands import NAMES
from tests.support.resp.recording import ANY_TYPE, FORMS, UNORDERED, WHOLE, filled, in_order, observe
from tests.support.resp.wire import connected
from zephyr.api.resp.run.table import TABLE
from zephyr.api.resp.spec import CommandKind
from zephyr.protocol.keys import is_atomic
from zephyr.redis.commands import COMMANDS
from zephyr.redis.group_commands import GROUP_COMMANDS

DATABASES = (16, 31, 1)
PLACES = ("{a}%s", "%s{b}{a}", "%s")
"""Two groups, and the keys without a tag."""
TYPES = [kind for kind in FORMS if kind != "lex"]
"""No other value may reach the key `lex`, because Redis leaves lexical ranges over unequal scores unspecified."""
KEYS = (*FORMS, "other", "absent", "copy")
SPECS = {spec.name: spec for top in TABLE.values() for spec in (top, *top.subcommands.values())}
SCRIPTS = {name for name, spec in SPECS.items() if spec.kind is CommandKind.SCRIPT}
ON_KEYS = {name for name, spec in SPECS.items() if spec.keys[0] and "pubsub" not in spec.flags} - NAMES | SCRIPTS
IN_SCRIPTS = {name.decode() for name in (*COMMANDS, *GROUP_COMMANDS)} - NAMES
ACROSS_KEYS = {name.decode() for name in GROUP_COMMANDS}
BY_CHANCE = {"spop", "srandmember", "hrandfield", "zrandmember", "hscan", "sscan", "zscan"}
"""Their replies need further commands to be compared, so they run alone."""
OF_TIME = {"ttl": 1, "expiretime": 1, "pttl": 1000, "pexpiretime": 1000}
LAG_MAX_S = 100
"""Between the two servers. Any two relative expiries are ten times as far apart."""
WATCHED_TTL_MS = 30
PATTERNS = ("*", "{a}*", "*{a}", "*s*", "{a}set", "{a}", "hash{b}{a}", "?et*")
ANY_KEY = """
    MSET o v o v, MSET string v copy v, MGET o copy o, DEL o o, UNLINK copy o, EXISTS o o copy, TOUCH o absent,
    MSETNX copy v other v, MSETNX copy v copy v, MSETNX o v copy v, RENAME o copy, RENAME copy K, RENAME K K,
    RENAME absent K, RENAMENX o copy, RENAMENX copy K, RENAMENX K K, COPY o o REPLACE, COPY copy K, COPY K copy x,
    MEMORY USAGE o, MEMORY USAGE o SAMPLES 0, OBJECT ENCODING o, OBJECT REFCOUNT o
"""
MORE_FORMS = {
    "list": "LPOP k n n",
    "zset": """
        ZINTERSTORE copy 1 k, ZINTERSTORE K 2 K set, ZINTERSTORE K 1 K WEIGHTS s, ZINTERSTORE copy j k lex,
        ZINTERSTORE copy 2 k K WEIGHTS s s, ZINTERSTORE copy 3 K lex set WEIGHTS s s s AGGREGATE g,
        ZINTERSTORE copy 2 K K AGGREGATE g WEIGHTS s s, ZINTERSTORE string 2 K absent, ZINTERSTORE copy 2 K K WEIGHTS s,
        ZINTERSTORE copy 2 copy K AGGREGATE g, ZINTERSTORE copy 1 K w, ZINTERSTORE copy 2 K K WEIGHTS inf -inf,
        ZINTERSTORE copy 2 K K WEIGHTS 0 0 AGGREGATE g
    """,
}
FILLING = {
    "string": "SET K v",
    "hash": "HSET K m v m v m v",
    "set": "SADD K m m m m m",
    "zset": "ZADD K inf m 0 m -inf m 2.5 m s m",
    "lex": "ZADD K 3 m 3 m 3 m 3 m",
    "list": "RPUSH K e e e e",
}
SCRIPT = """
local replies, at = {}, 2
while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis[ARGV[1]](unpack(ARGV, at + 1, last))
    at = last + 1
end
return replies"""


def name_of(words):
    name = (words[0].decode() if isinstance(words[0], bytes) else words[0]).lower()
    return f"{name}|{words[1].lower()}" if name in ("memory", "object") else name


def forms_by_name():
    forms = defaultdict(list)
    for kind, text in [*FORMS.items(), *MORE_FORMS.items(), *product(TYPES, [ANY_TYPE, ANY_KEY])]:
        for form in map(str.split, text.split(",")):
            if "DB" not in form:
                forms[name_of(form)].append((kind, form))
    return forms


class Script(list):
    """The words of a script, which knows the commands that it calls."""

    calls = ()


class Generator:
    """Makes commands. It deals the names of the table like cards, so a short run has each of them."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.database = DATABASES[0]
        self.tried = defaultdict(set)
        """The names of the commands on groups, by whether a script has called them."""
        self._forms = forms_by_name()
        self._decks = defaultdict(list)
        self._far = (number * 1_000_000 for number in count(2001) if number % 1000)

    def is_group(self, place):
        return is_atomic(self.database) and "{" in place

    def place(self):
        return self.rng.choice([*PLACES, *PLACES[:2] * 2])

    def key(self, place):
        return place % self.rng.choice(TYPES)

    def deal(self, names, place, *, in_script=False):
        deck = self._decks[frozenset(names), self.is_group(place)]
        if not deck:
            deck += self.rng.sample(sorted(names), len(names))
        if self.is_group(place):
            self.tried[in_script].add(deck[-1])
        return deck.pop()

    def filling(self, place, kind):
        return [place % word if word == kind else word for word in filled(self.rng, FILLING[kind].split(), kind)]

    def command(self, name, place, *, may_spread=False):
        """Return a command. Its keys are in one place, unless they `may_spread` and Redis Cluster's rules allow it."""
        rng, forms = self.rng, self._forms.get(name)
        if name in SCRIPTS:
            return self._script(name, place)
        if name.encode() in basic_commands.NAMES and (not forms or rng.random() < 0.5):
            words = basic_commands.random_command(rng, name.encode())
            kind = "hash" if name.startswith("h") else rng.choice(["string"] * 8 + [*FORMS])
            rest = [next(self._far) if word in basic_commands.WORDS["t"][-3:] else word for word in words[2:]]
            return [words[0], place % kind, *rest]
        assert forms, f"no form has the command {name}"
        kind, form = rng.choice(forms)
        words = filled(rng, [rng.choice(["SUM", "min", "MAX", "x"]) if word == "g" else word for word in form], kind)
        may_spread = may_spread and name not in ACROSS_KEYS and rng.random() < 0.5
        return [(self.place() if may_spread else place) % word if word in KEYS else word for word in words]

    def _script(self, name, place):
        rng, way = self.rng, self.rng.choice(["pcall"] * 3 + ["call"])
        is_whole = way == "pcall" and "_ro" not in name  # Otherwise a call may not run, and does not count as tried.
        calls = [self.filling(place, rng.choice([*FORMS]))] * is_whole
        for _ in range(rng.randint(1, 12)):
            names = IN_SCRIPTS - BY_CHANCE
            called = self.deal(names, place, in_script=True) if is_whole else rng.choice(sorted(names))
            calls.append(self.command(called, place))
        keys = [self.key(place) for _ in range(rng.randint(1, 3))]
        text = sha1(SCRIPT.encode(), usedforsecurity=False).hexdigest() if "sha" in name else SCRIPT
        arguments = [word for call in calls for word in (len(call), *call)]
        script = Script([name, text, len(keys), *keys, way, *arguments])
        script.calls = calls
        return script

    def block(self, place=None):
        """Return the commands of a pipeline or a transaction: on one place, or on all of them in any database."""
        rng, commands = self.rng, []
        for _ in range(rng.randint(1, 10)):
            here, names = place or self.place(), ON_KEYS - BY_CHANCE - {"watch"}
            if place is None and rng.random() < 0.04:
                commands.append(["KEYS", rng.choice(PATTERNS)])
            elif place is None and rng.random() < 0.1:
                self.database = rng.choice([*DATABASES, DATABASES[0]])
                commands.append(["SELECT", self.database])
            elif rng.random() < 0.15:
                commands.append(self.filling(here, rng.choice([*FORMS])))
            else:
                name = self.deal(names if self.is_group(here) else names - {*SCRIPTS, "msetnx"}, here)
                words = self.command(name, here, may_spread=place is None)
                if name == "memory|usage":  # In Redis, it counts an expired key that no command has used since.
                    commands.append(["EXISTS", words[2]])
                commands.append(words)
        return commands


def agree(words, ours, theirs):
    """Compare two replies, apart from what depends on the clock, on the order of a hash table or on the encoding."""
    name = name_of(words)
    if isinstance(words, Script) and type(ours) is type(theirs) is list:
        return all(agree(*item) for item in zip(words.calls, ours, theirs, strict=True))
    if name in OF_TIME and type(ours) is type(theirs) is int and min(ours, theirs) > 0:
        return abs(ours - theirs) <= LAG_MAX_S * OF_TIME[name]
    if "|" in name and not isinstance(theirs, str):
        return type(ours) is type(theirs)
    if name.upper() in (*UNORDERED, "KEYS"):
        return in_order(name.upper(), ours) == in_order(name.upper(), theirs)
    return ours == theirs


class Pair:
    """A connection to each server."""

    def __init__(self, ours, theirs):
        self.wires = ours, theirs

    async def send(self, commands):
        for wire in self.wires:
            wire.send(*commands)
        return [await wire.read(len(commands)) for wire in self.wires]

    async def pipeline(self, *commands):
        ours, theirs = await self.send(commands)
        for words, one, other in zip(commands, ours, theirs, strict=True):
            assert agree(words, one, other), f"{words}: {one} instead of {other}, in {commands}"
        return theirs

    async def transaction(self, commands):
        """Return whether it has run."""
        await self.pipeline(["MULTI"], *commands)
        [ours], [theirs] = await self.send([["EXEC"]])
        if type(ours) is type(theirs) is list:
            for words, one, other in zip(commands, ours, theirs, strict=True):
                assert agree(words, one, other), f"{words}: {one} instead of {other}, in {commands}"
        else:
            assert ours == theirs, commands
        return type(theirs) is list


class Comparison:
    """The steps of a run. Each sends the same to both servers."""

    def __init__(self, seed, client, rival):
        self.generator = Generator(seed)
        self._rng = self.generator.rng
        self._client, self._rival = client, rival

    async def pipeline(self):
        await self._client.pipeline(*self.generator.block())

    async def transaction(self):
        database = self.generator.database
        if not await self._client.transaction(self.generator.block()):
            self.generator.database = database

    async def script(self):
        generator = self.generator
        generator.database = self._rng.choice(DATABASES[:2])
        script = generator.command(self._rng.choice(["eval", "evalsha"]), self._rng.choice(PLACES[:2]))
        await self._client.pipeline(["SELECT", generator.database], script)

    async def by_chance(self):
        generator, place, way = self.generator, self.generator.place(), self._rng.choice(["plain", "multi", "script"])
        name = generator.deal(BY_CHANCE, place)
        words = [name.upper(), *generator.command(name, place)[1:]]
        ours, theirs = [await observe(wire, way, words) for wire in self._client.wires]
        assert ours == theirs, (way, words)

    async def scan(self):
        rng, found = self._rng, [set(), set()]
        options = [*rng.choice([[], ["MATCH", rng.choice(PATTERNS)]]), *rng.choice([[], ["TYPE", rng.choice(TYPES)]])]
        options += ["COUNT", rng.choice([3, 1000])]
        for wire, names in zip(self._client.wires, found, strict=True):
            cursor = None
            while cursor != b"0":
                cursor, page = await wire(["SCAN", cursor or 0, *options])
                names.update(page)
        assert found[0] == found[1], options
        [keys] = await self._client.pipeline(["KEYS", "*"])
        size, drawn = await self._client.wires[0]("DBSIZE", "RANDOMKEY")  # Redis's size may count expired keys.
        assert (size, drawn in keys) == (len(keys), True)

    async def dump_and_restore(self):
        """Each server gets its own payload back."""
        old, new = (self.generator.key(self.generator.place()) for _ in range(2))
        options = self._rng.choice([[], ["REPLACE"]])
        replies = []
        for wire in self._client.wires:
            payload = await wire(["DUMP", old])
            replies.append(await wire(["RESTORE", new, 0, payload, *options]) if type(payload) is bytes else payload)
        assert replies[0] == replies[1], (old, new)

    async def expiry(self):
        await self._client.pipeline(["PEXPIRE", self.generator.key(self.generator.place()), 1])
        await asyncio.sleep(0.003)

    async def watch(self):
        generator, rng, place = self.generator, self._rng, self._rng.choice(PLACES[:2])
        generator.database = rng.choice(DATABASES[:2])
        generator.tried[False].add("watch")
        key, select = place % "string", ["SELECT", generator.database]
        event = rng.choice(["none", "write", "write elsewhere", "expiry"])
        end_ms = time.time_ns() // 10**6 + WATCHED_TTL_MS
        expiring = [["SET", key, 1, "PXAT", end_ms]] * (event == "expiry")
        await self._client.pipeline(select, *expiring, ["WATCH", generator.key(place), key])
        if event == "expiry":
            if time.time_ns() // 10**6 >= end_ms:  # Only one server may have watched the key before its expiry.
                await self._client.pipeline(["SET", key, 1], ["DEL", key])
            await asyncio.sleep(end_ms / 1000 - time.time() + 0.002)
        elif event != "none":
            written = key if event == "write" else rng.choice([other for other in PLACES if other != place]) % "string"
            await self._rival.pipeline(select, ["SET", written, 5])
        await self._client.transaction(generator.block(place))

    async def fill(self):
        for database in reversed(DATABASES):
            fillings = [self.generator.filling(place, kind) for place in PLACES for kind in FORMS]
            await self._client.pipeline(["SELECT", database], *fillings)
        self.generator.database = DATABASES[0]

    async def check_keys(self):
        for database in DATABASES:
            _, keys = await self._rival.pipeline(["SELECT", database], ["KEYS", "*"])
            reads = []
            for key, kind in zip(keys, await self._rival.pipeline(*[["TYPE", key] for key in keys]), strict=True):
                name, *rest = WHOLE.get(kind[1:], "ZRANGE 0 -1 WITHSCORES").split()
                reads += [[name, key, *rest], ["PEXPIRETIME", key]]
            await self._rival.pipeline(*reads)


async def compare(served, redis_port, protocol, seed, episodes):
    """Return the names of the commands that have run on groups, by whether a script has called them."""
    async with connected(redis_port) as theirs, connected(redis_port) as their_rival:
        client, rival = Pair(await served.connect(), theirs), Pair(await served.connect(), their_rival)
        await client.send([["HELLO", protocol], ["FLUSHALL"], ["SCRIPT", "LOAD", SCRIPT]])
        run = Comparison(seed, client, rival)
        steps = [run.pipeline, run.transaction] * 22 + [run.script] * 28 + [run.by_chance] * 14
        steps += [run.watch, run.expiry, run.dump_and_restore] * 5 + [run.scan] * 2
        for _ in range(episodes):
            await run.fill()
            for step in run.generator.rng.sample(steps, len(steps)):
                await step()
            await run.check_keys()
        return run.generator.tried


@pytest.mark.parametrize("protocol", [pytest.param(2, marks=pytest.mark.nightly), 3])
async def test_each_command_of_the_table_gives_on_a_group_what_redis_gives(served, redis_port, protocol):
    tried = await compare(served, redis_port, protocol, seed=protocol, episodes=1)
    assert (ON_KEYS - tried[False], IN_SCRIPTS - BY_CHANCE - tried[True]) == (set(), set())


@pytest.mark.nightly
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("seed", range(10, 10 + int(os.environ.get("ZEPHYRCACHE_REDIS_SEEDS", "1"))))
async def test_long_sequences_on_groups_give_what_redis_gives(served, redis_port, protocol, seed):
    await compare(served, redis_port, protocol, seed=2 * seed + protocol, episodes=15)
