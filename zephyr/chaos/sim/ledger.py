"""Durability checks for restarts, on keys that stay unchanged or change once.

- `none-revived`: no read returns a value that an acknowledged write or deletion has replaced, whatever was lost.
  The exception is that of the guarantees: an owner has missed the write, and the others forget it before the repair.
- `none-lost`: each key keeps its value, unless half of its owners or more have lost their data. For the keys
  that it lacks, the file of an owner that was away during a further stop counts as lost.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Container, Sequence
from functools import partial

from zephyr.chaos.checks.checkers import Verdict
from zephyr.chaos.sim.recorded import RecordedSimulation
from zephyr.chaos.values import around_threshold
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import Failure, NodeId, Outcome, ReadRequest, Request, Version, WriteRequest
from zephyr.redis.requests import replies_for, request_for
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_is_tombstone, record_value, record_version
from zephyr.store.tombstones import TOMBSTONE_OVERHEAD_BYTES

SLOT_COUNT = 8
KEYS = tuple(b"ledger/{%d}/%d" % (number % SLOT_COUNT, number) for number in range(40))
HASHES = frozenset(KEYS[::3])
"""These have their value in a field, so they are large collections where `--packed-max` is low."""
CHANGED_SHARE = 0.3


class Ledger:
    """What each key may hold."""

    def __init__(
        self, simulation: RecordedSimulation, rng: random.Random, wait_until: Callable[[Callable[[], bool], str], None]
    ) -> None:
        self._simulation = simulation
        self._rng = rng
        self._wait_until = wait_until
        self._acknowledged: dict[bytes, bytes | None] = dict.fromkeys(KEYS)
        self._unknown: dict[bytes, set[bytes | None]] = {key: set() for key in KEYS}
        """The values of writes with an unknown outcome since the acknowledged one, and those of that exception."""
        self._values: dict[Version, bytes | None] = {}
        """What each acknowledged version has written."""
        self._count = 0
        self._revived, self._lost = Verdict("none-revived"), Verdict("none-lost")

    def verdicts(self) -> list[Verdict]:
        """Return the results."""
        return [self._revived.close(), self._lost.close("each episode lost too many owners")]

    def fill(self) -> None:
        """Give each key a new value at all its owners."""
        self._write({key: self._value() for key in KEYS}, "all")

    def change(self) -> set[bytes]:
        """Overwrite some keys, and delete some, among them overwritten ones. Return those that had no value before."""
        rng = self._rng
        absent = {key for key in KEYS if self._acknowledged[key] is None or None in self._unknown[key]}
        self._write({key: self._value() for key in KEYS if rng.random() < CHANGED_SHARE})
        self._write({key: None for key in KEYS if rng.random() < CHANGED_SHARE})
        return {key for key in absent if self._acknowledged[key] is not None}

    def delete_many(self) -> None:
        """Delete so many other keys that the nodes forget the deletions before them."""
        settings, nodes = self._simulation.settings, len(self._simulation.history.run.nodes)
        shares = memory_shares(settings)
        remembered = shares.ghosts_max + shares.tombstones // TOMBSTONE_OVERHEAD_BYTES
        count = int(1.2 * remembered * max(1, nodes / settings.replicas))
        before = self._missed()
        self._ask([WriteRequest(b"many/" + self._value(), None) for _ in range(count)])
        for _, key, value in before & self._missed():
            self._unknown[key].add(value)

    def _missed(self) -> set[tuple[NodeId, bytes, bytes | None]]:
        """Return each running node that has missed a write of a key, with the value that it still serves."""
        simulation = self._simulation
        return {
            (node_id, key, value)
            for node_id in filter(simulation.is_running, simulation.nodes)
            for key in KEYS
            if (record := simulation.node(node_id).store.stored(key_slot(key), key))
            and not record_is_tombstone(record)
            and (value := self._values.get(record_version(record), record_value(record))) != self._acknowledged[key]
        }

    def read_back(self, *, may_lose: bool, may_fail: bool = False, at_risk: Container[bytes] = ()) -> None:
        """Read each key, and judge the answers. Without `may_lose`, only the keys `at_risk` may be lost."""
        requests = [self._command(key, b"hget") if key in HASHES else ReadRequest(key) for key in KEYS]
        for key, request, outcome in zip(KEYS, requests, self._ask(requests), strict=True):
            if outcome.failure is not None:
                assert may_fail, f"a read failed although enough owners run: {outcome.detail}"
                continue
            value = self._found(key, request, outcome)
            expected = self._acknowledged[key]
            verdict = self._lost if value is None else self._revived
            self._revived.judged += 1
            may_be_gone = may_lose or key in at_risk
            self._lost.judged += not may_be_gone and expected is not None
            if value != expected and value not in self._unknown[key] and not (may_be_gone and value is None):
                verdict.add(f"{key.decode()} holds {value!r} at {self._simulation.now_s:.2f} s, and not {expected!r}")

    def _value(self) -> bytes:
        self._count += 1
        return b"%d" % self._count

    def _command(self, key: bytes, name: bytes, *value: bytes) -> Request:
        return request_for(key, [[name, key, b"value", *value]], self._simulation.settings.value_max)

    def _found(self, key: bytes, request: Request, outcome: Outcome) -> bytes | None:
        if key not in HASHES:
            return record_value(outcome.record) if outcome.record else None
        now_unix_ms, value_max = self._simulation.instant().unix_ms, self._simulation.settings.value_max
        reply = replies_for(request, [[b"hget", key, b"value"]], outcome, now_unix_ms, value_max)[0]
        assert reply is None or isinstance(reply, bytes), reply
        return reply

    def _write(self, values: dict[bytes, bytes | None], quorum: str | None = None) -> None:
        values = {
            key: value if value is None or key in HASHES else around_threshold(value, int(value))
            for key, value in values.items()
        }
        requests = [
            self._command(key, b"hset", value) if value is not None and key in HASHES else WriteRequest(key, value)
            for key, value in values.items()
        ]
        for request in requests:
            request.quorum = quorum
        for (key, value), outcome in zip(values.items(), self._ask(requests), strict=True):
            if outcome.failure is None:
                self._acknowledged[key], self._unknown[key], self._values[outcome.version] = value, set(), value
            elif outcome.failure is Failure.UNKNOWN:
                self._unknown[key].add(value)

    def _ask(self, requests: Sequence[Request]) -> list[Outcome]:
        """Send requests through one node that runs, and wait for all outcomes."""
        simulation = self._simulation
        simulated = simulation.nodes[self._rng.choice(list(filter(simulation.is_running, sorted(simulation.nodes))))]
        ended: dict[int, Outcome] = {}
        for number, request in enumerate(requests):
            simulation.submit_then(simulated, request, partial(ended.__setitem__, number))
        self._wait_until(lambda: len(ended) == len(requests), "a request was never answered")
        return [ended[number] for number in range(len(requests))]
