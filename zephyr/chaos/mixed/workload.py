"""The request generator of the mixed workload. This module has no clock and sends nothing.

Clients come in *bursts*: a few of them begin on one key within a network latency, each through its own nodes. Between
two bursts a key rests, so that a full cache evicts it. A client is a generator. It yields a call and gets it back with
its answer, or it yields seconds to sleep.
"""

import random
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from typing import TypeAlias

from zephyr.chaos.checks.calls import Call, Step, key_text, split_key
from zephyr.chaos.checks.key_model import WRONG_TYPE
from zephyr.chaos.mixed.keys import (
    BIG_KEYS,
    KEY_WEIGHTS,
    KEYS,
    OTHER_DATABASE,
    PREFIX,
    collection_of,
    in_other_database,
    long_ones,
    moved,
    spare_for,
    twin,
    with_targets,
)
from zephyr.chaos.mixed.steps import COUNTS, LISTINGS, TTLS_MS, Steps
from zephyr.protocol.model import NodeId

Client: TypeAlias = Generator[Call | float, Call]

FLUSHED = (PREFIX + "a/", PREFIX + "b/", PREFIX, "", "")
CLIENTS = (1, 2, 2, 3, 3, 4, 5)
"""Sizes of a burst."""
SPREAD_S = 0.006
"""The clients of a burst begin within this time."""
FLUSH_SHARE = 0.04
"""Share of bursts in which one client flushes, while the others keep updating."""
MOVE_SHARE = 0.1
"""Share of bursts in which a key is renamed or copied, while the others use it."""
RENAMENX_ONE_IN = 3
RACE_SHARE = 0.3
"""Share of bursts in which a plain write races with one update."""
OPEN_MAX = 6
"""Limit of a key's writes and updates that are open, or have just ended as unknown. The search grows with them."""
UNKNOWN_OPEN_S = 1.5
OPEN_AT_NODE_MAX = 8
"""Clients avoid a node with this many open calls, so that a paused one does not take them all."""
FILLER_SHARE = 0.27
"""Size of a value that makes nodes evict, as a share of `--memory`. A node has room for two."""
FILLED_SLOTS = 12
_HTTP_STEPS = frozenset(["get", "set", "delete", "incr", "expire", "keep"])
_COMPARING = ("delifeq", "setifeq")
_IN_REDIS = {"delete": "del", "keep": "persist"}
"""What replaces a step of HTTP in another database."""


class Workload:
    """The clients of one run."""

    def __init__(
        self,
        rng: random.Random,
        nodes: Sequence[NodeId],
        *,
        has_scripts: bool,
        flushes_all: bool = True,
        is_simulated: bool = False,
        has_long_keys: bool = False,
    ) -> None:
        """Without `flushes_all`, the clients leave all keys alone but their own.

        Only simulated clients use a second database, and RENAME and COPY, whose replies do not show what was moved.
        """
        self._rng = rng
        self._steps = Steps(rng)
        self._nodes = nodes
        self._has_scripts = has_scripts
        self._is_simulated = is_simulated
        self.small_keys = small = long_ones(KEYS) if has_long_keys else KEYS
        self.big_keys = long_ones(BIG_KEYS) if has_long_keys else BIG_KEYS
        self._busy = small + in_other_database(small) if is_simulated else small
        self.keys = with_targets(self._busy + self.big_keys) if is_simulated else small
        """All that the clients may use."""
        self._flushed = [prefix for prefix in FLUSHED if prefix or flushes_all]
        self._flushed += [key_text(OTHER_DATABASE, "")] if is_simulated else []
        self._calls = 0
        self._open: dict[int, Call] = {}
        self._unknown: list[Call] = []

    def burst(self, now_s: float) -> list[Client]:
        """Return the clients of the next burst."""
        rng = self._rng
        self._unknown = [call for call in self._unknown if call.completed_s > now_s - UNKNOWN_OPEN_S]
        [key] = rng.choices(self._busy, [*KEY_WEIGHTS, 1, 1][: len(self._busy)])
        share = rng.random()
        if share < FLUSH_SHARE:
            prefix = rng.choice(self._flushed)
            return [self._flush(prefix), *(self._keep_alive(key) for key in self._busy if key.startswith(prefix))]
        if share < FLUSH_SHARE + RACE_SHARE and not collection_of(key):
            return [self._hand_out(key), self._later(self._take(key), SPREAD_S / 2)]
        if share > 1 - MOVE_SHARE and self._is_simulated:
            return [self._keep_alive(key), self._later(self._move(key), 4 * SPREAD_S), self._write_during_move(key)]
        kinds: dict[Callable[[str], Client], int] = {
            self._read: 4, self._write: 5, self._update: 7, self._remove: 3, self._watch: 2, self._lock: 1,
            self._compare_and_set: 0 if split_key(key)[0] else 2,
        }  # fmt: skip
        chosen = rng.choices(list(kinds), list(kinds.values()), k=rng.choice(CLIENTS))
        return [self._later(kind(key)) for kind in chosen]

    def big_burst(self, count: int) -> list[Client]:
        """Return clients that fill a collection with that many members, prune it and move it, amid small changes."""
        key = self._rng.choice(self.big_keys)
        return [self._fill_and_move(key, count), self._nibble(key)]

    def rename_later(self, key: str, node_id: NodeId, after_s: float, count: int) -> Client:
        """Return a client that fills a collection with that many members, and later renames it through this node."""
        yield from self._ask(key, self._steps.fill(collection_of(key), count))
        yield after_s
        yield from self._collect(key, ("rename", moved(key)), node_id)

    def read_back(self) -> list[Client]:
        """Return clients that read each busy key through each node, and each other key once."""
        rest = [self._list(key) for key in self.keys if key not in self._busy]
        return [self._read(key, node_id) for key in self._busy for node_id in self._nodes] + rest

    def after_eviction(self, key: str) -> Client:
        """Return a client whose update may find nothing, and that then looks for the old value."""
        removal = self._steps.removal(collection_of(key))
        steps: list[Step] = [removal, ("del",), ("del",), ("expire", str(TTLS_MS[0])), self._steps.update(key)]
        yield from self._ask(key, self._rng.choice(steps))
        for _ in range(3):
            yield from self._ask(key, self._steps.read(key))

    # --- clients of one key -------------------------------------------------------------------------------

    def _later(self, client: Client, within_s: float = SPREAD_S) -> Client:
        yield self._rng.uniform(0, within_s)
        yield from client

    def _read(self, key: str, node_id: NodeId = "") -> Client:
        for _ in range(self._rng.randint(1, 2)):
            yield from self._ask(key, self._steps.read(key), node_id=node_id)

    def _list(self, key: str) -> Client:
        yield from self._ask(key, (LISTINGS[collection_of(key)],))

    def _add(self, key: str) -> Client:
        yield from self._ask(key, self._steps.addition(collection_of(key)))

    def _write(self, key: str) -> Client:
        is_deletion = self._rng.random() < (0.7 if collection_of(key) else 0.15)
        yield from self._ask(
            key, ("delete",) if is_deletion else ("set", self._steps.value(), *self._steps.maybe_ttl())
        )

    def _update(self, key: str) -> Client:
        """Send an update, or a transaction."""
        rng = self._rng
        for _ in range(rng.randint(1, 2)):
            steps = [("keep",) if rng.random() < 0.03 else self._steps.update(key)]
            if collection_of(key) == "zset" and rng.random() < 0.1:
                steps = self._steps.range_by_name()
            elif steps[0][0] != "keep" and rng.random() < 0.25:
                steps += [rng.choice([self._steps.read, self._steps.update])(key) for _ in range(2)]
            yield from self._ask(key, *steps)

    def _remove(self, key: str) -> Client:
        """Invalidate a key, and look for it."""
        step = self._steps.removal(collection_of(key))
        yield from self._ask(key, self._rng.choice([step, ("del",)]))
        yield from self._read(key)

    def _compare_and_set(self, key: str) -> Client:
        """Use a condition of HTTP."""
        rng, value = self._rng, self._steps.value
        condition, tag = rng.choice(["if-absent", "if-present"]), 0
        if rng.random() < 0.75:
            first = yield from self._ask(key, rng.choice([("get",), ("get",), ("set", value())]), protocol="http")
            if first.outcome == "ok" and first.replies[0] not in (None, WRONG_TYPE):
                condition, tag = "if-same" if rng.random() < 0.85 else "if-changed", first.number
        steps: list[Step] = [("set", value()), ("set", value(), self._steps.ttl()), ("delete",), self._steps.incr()]
        yield from self._ask(key, rng.choice(steps), protocol="http", condition=condition, tag=tag)

    def _watch(self, key: str) -> Client:
        watch = yield from self._ask(key, ("watch",))
        if watch.outcome == "ok":
            steps = [self._steps.update(key), self._steps.read(key)]
            self._rng.shuffle(steps)
            yield from self._ask(key, *steps, node_id=watch.coordinator, condition="if-same", tag=watch.number)

    def _lock(self, key: str) -> Client:
        """Take a lock, look at it shortly before it ends, and release it or hand it on, with a command or a script."""
        rng, token, ttl_ms = self._rng, self._steps.value(), self._rng.choice(TTLS_MS[:2])
        yield from self._ask(key, (rng.choice(["set", "setnx"]), token, str(ttl_ms)))
        yield rng.uniform(0, ttl_ms / 1000)
        yield from self._ask(key, ("get",))
        release, swap = ("release", "swap") if self._has_scripts and self._calls % 2 else _COMPARING
        yield from self._ask(key, rng.choice([(release, token), (swap, token, self._steps.value())]))

    def _flush(self, prefix: str) -> Client:
        yield self._rng.uniform(0, 3 * SPREAD_S)
        yield from self._ask(prefix, ("flush",))

    def _keep_alive(self, key: str) -> Client:
        """Update a key again and again without replacing its value, as for a session."""
        collection, steps = collection_of(key), self._steps
        yield from self._ask(key, steps.addition(collection) if collection else ("set", steps.value()))
        for _ in range(4):
            yield from self._ask(key, self._rng.choice([steps.addition(collection), ("expire", str(TTLS_MS[-1]))]))
        yield from self._read(key)

    def _hand_out(self, key: str) -> Client:
        """Write a token just before the round of `_take` begins, so that its messages may overtake the write."""
        yield self._rng.uniform(SPREAD_S / 3, 2 * SPREAD_S / 3)
        yield from self._ask(key, ("set", self._steps.value()))
        yield from self._take(key)

    def _take(self, key: str) -> Client:
        yield from self._ask(key, self._rng.choice([("getdel",), ("getset", self._steps.value()), self._steps.incr()]))

    # --- clients of two keys ------------------------------------------------------------------------------

    def _move(self, key: str) -> Client:
        """Rename or copy a key. Then look at the target, and mostly delete it, as a job does that collects counts."""
        rng, new = self._rng, moved(key)
        copy = rng.choice(["copy", "copyover"]), rng.choice([new, twin(new)])
        yield from self._collect(key, (self._renaming(), new) if rng.random() < 0.7 else copy)

    def _renaming(self) -> str:
        return "rename" if self._calls % RENAMENX_ONE_IN else "renamenx"

    def _collect(self, key: str, step: Step, node_id: NodeId = "") -> Client:
        yield from self._ask(key, step, node_id=node_id)
        yield from self._list(step[1])
        if self._rng.random() < 0.6:
            yield from self._ask(step[1], ("del",))

    def _write_during_move(self, key: str) -> Client:
        """Use one of the two keys of `_move` at the same time."""
        new = moved(key)
        name = self._renaming()
        clients = [
            self._collect(key, (name, spare_for(key))), self._collect(key, (name, new)),
            self._collect(new, (name, key)), self._write(key), self._update(key), self._update(new),
            self._lock(key), self._read(new),
        ]  # fmt: skip
        return self._later(self._rng.choice(clients), 6 * SPREAD_S)

    def _fill_and_move(self, key: str, count: int) -> Client:
        collection = collection_of(key)
        yield from self._ask(key, self._steps.fill(collection, count))
        for client in self._rng.sample([self._prune(key, count), self._move(key)], 2):
            yield from client
        yield from self._list(key)

    def _prune(self, key: str, count: int) -> Client:
        yield from self._ask(key, self._steps.cut(collection_of(key), count))

    def _nibble(self, key: str) -> Client:
        for _ in range(5):
            yield from self._later(self._add(key), 3 * SPREAD_S)
        yield from self._ask(key, (COUNTS[collection_of(key)],))

    # --- calls --------------------------------------------------------------------------------------------

    def _ask(
        self, key: str, *steps: Step, protocol: str = "", node_id: NodeId = "", condition: str = "", tag: int = 0
    ) -> Generator[Call, Call, Call]:
        """Send a call, and return it with its answer. If too many are open, it fails without being sent."""
        self._calls += 1
        if split_key(key)[0]:
            protocol, steps = "redis", tuple((_IN_REDIS.get(name, name), *rest) for name, *rest in steps)
        call = Call(
            self._calls, protocol or self._protocol(key, steps, condition), node_id or self._node(), key, steps,
            condition, tag,
        )  # fmt: skip
        is_counted = not call.is_read
        if is_counted and sum(not item.is_read and item.touches(key) for item in self._unsettled()) >= OPEN_MAX:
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
