"""What the clients of the mixed workload ask. This module has no clock and sends nothing.

Clients come in *bursts*: a few of them begin on one key within a network latency, each through its own nodes. Between
two bursts a key rests, so that a full cache evicts it. A client is a generator. It yields a call and gets it back with
its answer, or it yields seconds to sleep.

Each value and each step of a counter is unique, so a reply shows which calls it descends from.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Callable, Generator, Sequence
from typing import TypeAlias

from zephyr.chaos.checks.calls import Call, Step
from zephyr.chaos.checks.key_model import WRONG_TYPE
from zephyr.protocol.model import NodeId

Client: TypeAlias = Generator[Call | float, Call, None]

PREFIX = "mixed/"
KEYS = tuple(PREFIX + name for name in ("a/1", "a/2", "b/1", "b/hash", "a/set", "b/zset", "b/list"))
KEY_WEIGHTS = (3, 3, 3, 3, 2, 2, 1)
COLLECTIONS = ("hash", "set", "zset", "list")
FLUSHED = (PREFIX + "a/", PREFIX + "b/", PREFIX, "", "")
FIELDS = ("x", "y")
RANKED = ("x", "y", "z")
"""The members of a sorted set. Those of a set or a list are unique values."""
CLIENTS = (1, 2, 2, 3, 3, 4, 5)
"""Sizes of a burst."""
SPREAD_S = 0.006
"""The clients of a burst begin within this time."""
FLUSH_SHARE = 0.05
"""Share of bursts in which one client flushes, while the others keep updating."""
RACE_SHARE = 0.3
"""Share of bursts in which a plain write races with one update."""
TTLS_MS = (40, 100, 300, 1000, 600_000, 600_000, 600_000)
OPEN_MAX = 6
"""Limit of a key's writes and updates that are open, or have just ended as unknown. The search grows with them."""
UNKNOWN_OPEN_S = 1.5
OPEN_AT_NODE_MAX = 8
"""Clients avoid a node with this many open calls, so that a paused one does not take them all."""
FILLER_SHARE = 0.27
"""Size of a value that makes nodes evict, as a share of `--memory`. A node has room for two."""
FILLED_SLOTS = 12
_HTTP_STEPS = frozenset(["get", "set", "delete", "incr", "expire", "keep"])


class Workload:
    """The clients of one run."""

    def __init__(
        self, rng: random.Random, nodes: Sequence[NodeId], *, has_scripts: bool, flushes_all: bool = True
    ) -> None:
        """Without `flushes_all`, the clients leave all keys alone but their own."""
        self._rng = rng
        self._nodes = nodes
        self._has_scripts = has_scripts
        self._flushed = [prefix for prefix in FLUSHED if prefix or flushes_all]
        self._calls = self._values = 0
        self._open: dict[int, Call] = {}
        self._unknown: list[Call] = []
        self._added: deque[str] = deque(["none"], maxlen=3)
        """The latest members that were sent to a set."""

    def burst(self, now_s: float) -> list[Client]:
        """Return the clients of the next burst."""
        rng = self._rng
        self._unknown = [call for call in self._unknown if call.completed_s > now_s - UNKNOWN_OPEN_S]
        [key] = rng.choices(KEYS, KEY_WEIGHTS)
        share = rng.random()
        if share < FLUSH_SHARE:
            prefix = rng.choice([prefix for prefix in self._flushed if key.startswith(prefix)])
            return [self._flush(prefix), *(self._keep_alive(key) for key in KEYS if key.startswith(prefix))]
        if share < FLUSH_SHARE + RACE_SHARE and not _collection_of(key):
            return [self._hand_out(key), self._later(self._take(key), SPREAD_S / 2)]
        kinds: dict[Callable[[str], Client], int] = {
            self._read: 4, self._write: 5, self._update: 6, self._remove: 3, self._compare_and_set: 2, self._watch: 2,
            self._lock: 1,
        }  # fmt: skip
        chosen = rng.choices(list(kinds), list(kinds.values()), k=rng.choice(CLIENTS))
        return [self._later(kind(key)) for kind in chosen]

    def read_back(self) -> list[Client]:
        """Return clients that read each key through each node."""
        return [self._read(key, node_id) for key in KEYS for node_id in self._nodes]

    def after_eviction(self, key: str) -> Client:
        """Return a client whose update may find nothing, and that then looks for the old value."""
        removal = self._removal(_collection_of(key))
        steps: list[Step] = [removal, ("del",), ("del",), ("expire", str(TTLS_MS[0])), self._redis_step(key)]
        yield from self._ask(key, self._rng.choice(steps))
        for _ in range(3):
            yield from self._ask(key, self._read_step(key))

    # --- clients ------------------------------------------------------------------------------------------

    def _later(self, client: Client, within_s: float = SPREAD_S) -> Client:
        yield self._rng.uniform(0, within_s)
        yield from client

    def _read(self, key: str, node_id: NodeId = "") -> Client:
        for _ in range(self._rng.randint(1, 2)):
            yield from self._ask(key, self._read_step(key), node_id=node_id)

    def _write(self, key: str) -> Client:
        is_deletion = self._rng.random() < (0.7 if _collection_of(key) else 0.15)
        yield from self._ask(key, ("delete",) if is_deletion else ("set", self._value(), *self._maybe_ttl()))

    def _update(self, key: str) -> Client:
        """Send an update, or a transaction."""
        for _ in range(self._rng.randint(1, 2)):
            steps = [self._update_step(key)]
            if steps[0][0] != "keep" and self._rng.random() < 0.25:
                steps += [self._rng.choice([self._read_step, self._redis_step])(key) for _ in range(2)]
            yield from self._ask(key, *steps)

    def _remove(self, key: str) -> Client:
        """Invalidate a key, and look for it."""
        step = self._removal(_collection_of(key))
        yield from self._ask(key, self._rng.choice([step, ("del",)]))
        yield from self._read(key)

    def _compare_and_set(self, key: str) -> Client:
        """Use a condition of HTTP."""
        rng = self._rng
        condition, tag = rng.choice(["if-absent", "if-present"]), 0
        if rng.random() < 0.75:
            first = yield from self._ask(key, rng.choice([("get",), ("get",), ("set", self._value())]), protocol="http")
            if first.outcome == "ok" and first.replies[0] not in (None, WRONG_TYPE):
                condition, tag = "if-same" if rng.random() < 0.85 else "if-changed", first.number
        steps: list[Step] = [("set", self._value()), ("set", self._value(), self._ttl()), ("delete",), self._incr()]
        yield from self._ask(key, rng.choice(steps), protocol="http", condition=condition, tag=tag)

    def _watch(self, key: str) -> Client:
        watch = yield from self._ask(key, ("watch",))
        if watch.outcome == "ok":
            steps = [self._redis_step(key), self._read_step(key)]
            self._rng.shuffle(steps)
            yield from self._ask(key, *steps, node_id=watch.coordinator, condition="if-same", tag=watch.number)

    def _lock(self, key: str) -> Client:
        """Take a lock, look at it shortly before it ends, and release it or hand it on with a script."""
        rng, token, ttl_ms = self._rng, self._value(), self._rng.choice(TTLS_MS[:2])
        yield from self._ask(key, (rng.choice(["set", "setnx"]), token, str(ttl_ms)))
        yield rng.uniform(0, ttl_ms / 1000)
        yield from self._ask(key, ("get",))
        if self._has_scripts:
            yield from self._ask(key, rng.choice([("release", token), ("swap", token, self._value())]))

    def _flush(self, prefix: str) -> Client:
        yield self._rng.uniform(0, 3 * SPREAD_S)
        yield from self._ask(prefix, ("flush",))

    def _keep_alive(self, key: str) -> Client:
        """Update a key again and again without replacing its value, as for a session."""
        collection = _collection_of(key)
        yield from self._ask(key, self._addition(collection) if collection else ("set", self._value()))
        for _ in range(4):
            step = self._addition(collection) if collection else self._incr()
            yield from self._ask(key, self._rng.choice([step, ("expire", str(TTLS_MS[-1]))]))
        yield from self._read(key)

    def _hand_out(self, key: str) -> Client:
        """Write a token just before the round of `_take` begins, so that its messages may overtake the write."""
        yield self._rng.uniform(SPREAD_S / 3, 2 * SPREAD_S / 3)
        yield from self._ask(key, ("set", self._value()))
        yield from self._take(key)

    def _take(self, key: str) -> Client:
        yield from self._ask(key, self._rng.choice([("getdel",), ("getset", self._value()), self._incr()]))

    # --- steps --------------------------------------------------------------------------------------------

    def _value(self) -> str:
        self._values += 1
        return f"{self._values}000000000"

    def _incr(self) -> Step:
        self._values += 1
        return "incr", str(self._values)

    def _ttl(self) -> str:
        return str(self._rng.choice(TTLS_MS))

    def _maybe_ttl(self) -> tuple[str, ...]:
        return (self._ttl(),) if self._rng.random() < 0.3 else ()

    def _collection(self, key: str) -> str:
        """Return the type of collection that a step expects, or nothing for a string. Mostly it is that of the key."""
        own = _collection_of(key)
        return own if self._rng.random() < (0.9 if own else 0.95) else self._rng.choice(["", *COLLECTIONS])

    def _addition(self, collection: str) -> Step:
        rng, value, number = self._rng, self._value(), self._incr()[1]
        field, member = rng.choice(FIELDS), rng.choice(RANKED)
        if collection == "set":
            self._added.append(value)
        steps: dict[str, list[Step]] = {
            "hash": [("hset", field, value), ("hincr", field, number)],
            "set": [("sadd", value)],
            "zset": [("zadd", member, value), ("zincr", member, number)],
            "list": [("rpush", value)],
        }
        return rng.choice(steps[collection])

    def _removal(self, collection: str) -> Step:
        rng = self._rng
        steps: dict[str, list[Step]] = {
            "": [("getdel",)],
            "hash": [("hdel", field) for field in FIELDS],
            "set": [("srem", member) for member in self._added],
            "zset": [("zrem", rng.choice(RANKED)), ("zpop",)],
            "list": [("ltrim", "1"), ("ltrim", "3")],
        }
        return rng.choice(steps[collection])

    def _read_step(self, key: str) -> Step:
        rng = self._rng
        if rng.random() < 0.15:
            return rng.choice([("exists",), ("ttl",)])
        whole_and_part: dict[str, tuple[Step, Step]] = {
            "": (("get",), ("get",)),
            "hash": (("hgetall",), ("hget", rng.choice(FIELDS))),
            "set": (("smembers",), ("scard",)),
            "zset": (("zrange",), ("zrank", rng.choice(RANKED))),
            "list": (("lrange",), ("lrange",)),
        }
        return whole_and_part[self._collection(key)][rng.random() < 0.2]

    def _update_step(self, key: str) -> Step:
        return ("keep",) if self._rng.random() < 0.03 else self._redis_step(key)

    def _redis_step(self, key: str) -> Step:
        rng, value, incr = self._rng, self._value(), self._incr()
        if rng.random() < 0.2:
            return rng.choice([("expire", self._ttl()), ("expire", self._ttl()), ("persist",), ("del",)])
        if collection := self._collection(key):
            return self._addition(collection) if rng.random() < 0.7 else self._removal(collection)
        steps: list[Step] = [
            incr, incr, incr, ("getdel",), ("getdel",), ("getset", value), ("setnx", value, *self._maybe_ttl()),
            ("setxx", value), ("getex", self._ttl()), ("append", f"+{incr[1]}"),
        ]  # fmt: skip
        return rng.choice(steps)

    # --- calls --------------------------------------------------------------------------------------------

    def _ask(
        self, key: str, *steps: Step, protocol: str = "", node_id: NodeId = "", condition: str = "", tag: int = 0
    ) -> Generator[Call, Call, Call]:
        """Send a call, and return it with its answer. If too many are open, it fails without being sent."""
        self._calls += 1
        call = Call(
            self._calls, protocol or self._protocol(key, steps, condition), node_id or self._node(), key, steps,
            condition, tag,
        )  # fmt: skip
        is_counted = not call.is_read
        if is_counted and sum(not item.is_read and key.startswith(item.key) for item in self._unsettled()) >= OPEN_MAX:
            return call._replace(outcome="fail")
        self._open[call.number] = call
        call = yield call
        del self._open[call.number]
        if call.outcome == "info":
            self._unknown.append(call)
        return call

    def _unsettled(self) -> list[Call]:
        return [*self._open.values(), *self._unknown]

    def _protocol(self, key: str, steps: Sequence[Step], condition: str) -> str:
        name = steps[0][0]
        if name in ("delete", "keep") or (name == "flush" and key):
            return "http"
        is_shared = len(steps) == 1 and not condition and (name in _HTTP_STEPS or name == "flush")
        return self._rng.choice(["http", "redis"]) if is_shared else "redis"

    def _node(self) -> NodeId:
        counts = Counter(call.coordinator for call in self._open.values())
        return self._rng.choice([item for item in self._nodes if counts[item] < OPEN_AT_NODE_MAX] or self._nodes)


def filler_keys(rng: random.Random) -> list[str]:
    """Return where to write large values so that the owners of one slot evict. The second write of a key is a use."""
    slot = rng.randrange(FILLED_SLOTS)
    return [f"filler/{{{slot}}}/{number}" for number in (1, 1, 2, 2, 3, 3)]


def _collection_of(key: str) -> str:
    name = key.rpartition("/")[2]
    return name if name in COLLECTIONS else ""
