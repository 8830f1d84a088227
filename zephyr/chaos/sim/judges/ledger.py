"""Durability checks for restarts, on keys that stay unchanged or change once.

- `none-revived`: no read returns a value that an acknowledged write or deletion has replaced.
- `none-lost`: each key keeps its value.
- `losses-reported`: all nodes report the slot of each wrong answer, and no slot that has lost no owner.

`zephyr.chaos.checks.excuses` has the exceptions.
"""

import random
from collections.abc import Callable, Sequence
from functools import partial

from zephyr.chaos.checks.verdicts import Verdict
from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.chaos.sim.loss_watch import SPREAD_S, LossWatch
from zephyr.chaos.sim.loss_watch.copies import Copies
from zephyr.chaos.values import around_threshold
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import Failure, Outcome, ReadRequest, Request, WriteRequest
from zephyr.redis.requests import replies_for, request_for
from zephyr.store.record import record_value
from zephyr.store.tombstones import TOMBSTONE_OVERHEAD_BYTES

SLOT_COUNT = 8
KEYS = tuple(b"ledger/{%d}/%d" % (number % SLOT_COUNT, number) for number in range(40))
HASHES = frozenset(KEYS[::3])
"""These have their value in a field, so they are large collections where `--packed-max` is low."""
CHANGED_SHARE = 0.3
LOOK_S = 0.02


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
        """The values of writes with an unknown outcome since the acknowledged one."""
        self._count = 0
        self._revived, self._lost, self._reported = map(Verdict, ("none-revived", "none-lost", "losses-reported"))
        self.watch = LossWatch(simulation)
        self._look()

    def _look(self) -> None:
        self.watch.look()
        self._simulation.at(self._simulation.now_s + LOOK_S, self._look)

    def verdicts(self) -> list[Verdict]:
        """Return the results."""
        return [self._revived.close(), self._lost.close("each key was lost with its owners"), self._reported.close()]

    def fill(self) -> None:
        """Give each key a new value at all its owners."""
        self._write({key: self._value() for key in KEYS}, "all")

    def change(self) -> None:
        """Overwrite some keys, and delete some, among them overwritten ones."""
        rng = self._rng
        self._write({key: self._value() for key in KEYS if rng.random() < CHANGED_SHARE})
        self._write({key: None for key in KEYS if rng.random() < CHANGED_SHARE})

    def delete_many(self) -> None:
        """Delete so many other keys that the nodes forget the deletions before them."""
        settings, nodes = self._simulation.settings, len(self._simulation.history.run.nodes)
        shares = memory_shares(settings)
        remembered = shares.ghosts_max + shares.tombstones // TOMBSTONE_OVERHEAD_BYTES
        count = int(1.2 * remembered * max(1, nodes / settings.replicas))
        with self.watch.forgetting():
            self._ask([WriteRequest(b"many/" + self._value(), None) for _ in range(count)])

    def read_back(self, *, may_fail: bool = False) -> None:
        """Read each key, and judge the answers."""
        requests = [self._command(key, b"hget") if key in HASHES else ReadRequest(key) for key in KEYS]
        with self.watch.reading():
            outcomes = self._ask(requests)
        for key, request, outcome in zip(KEYS, requests, outcomes, strict=True):
            if outcome.failure is not None:
                assert may_fail, f"a read failed although enough owners run: {outcome.detail}"
                continue
            self._judge(key, self._found(key, request, outcome))

    def _judge(self, key: bytes, value: bytes | None) -> None:
        expected = self._acknowledged[key]
        self._revived.judged += 1
        if value == expected or value in self._unknown[key]:
            self._lost.judged += value is not None
            return
        text = f"{key.decode()} holds {value!r} at {self._simulation.now_s:.2f} s, and not {expected!r}"
        if value is None and not self.watch.excuse_miss(key):
            self._lost.add(text)
        elif value is not None and not self.watch.excuse_stale(key, value):
            self._revived.add(text)

    def check_reports(self) -> None:
        """Judge the reports by the faults, and by the wrong answers since the last call. All nodes must be in sync."""
        reports = self.watch.reports
        if reports.due:
            self._simulation.wait(SPREAD_S)
        self._reported.judged += 1 + len(reports.due)
        for violation in (*reports.missing(), *reports.false()):
            self._reported.add(violation)
        reports.due.clear()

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
                self._acknowledged[key], self._unknown[key] = value, set()
                self.watch.note_write(Copies(key, outcome.version, value))
            elif outcome.failure is Failure.UNKNOWN:
                self._unknown[key].add(value)
        self.watch.follow()

    def _ask(self, requests: Sequence[Request]) -> list[Outcome]:
        """Send requests through one node that runs, and wait for all outcomes."""
        simulation = self._simulation
        simulated = simulation.nodes[self._rng.choice(list(filter(simulation.is_running, sorted(simulation.nodes))))]
        ended: dict[int, Outcome] = {}
        for number, request in enumerate(requests):
            simulation.submit_then(simulated, request, partial(ended.__setitem__, number))
        self._wait_until(lambda: len(ended) == len(requests), "a request was never answered")
        return [ended[number] for number in range(len(requests))]
