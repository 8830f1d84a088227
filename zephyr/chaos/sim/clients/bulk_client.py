"""Scans and flushes for the random simulations: one client that issues them through random nodes, and their checks.

The client works in rounds. It writes a few new keys, flushes their prefix in some rounds, and then scans it. Each step
follows the previous one at once, so that differences between clocks matter. A complete scan must list:

- every key whose write was acknowledged, unless a flush may have removed it since (`scans`);
- no key whose write was acknowledged before a successful flush began (`flushes`).
"""

import random
from collections.abc import Callable, Generator
from itertools import count
from typing import Any, NamedTuple, TypeAlias

from zephyr.chaos.checks.verdicts import Verdict
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.config import SLOTS
from zephyr.protocol.model import Failure, FlushRequest, Outcome, ScanCursor, ScanRequest, WriteRequest
from zephyr.ring.slots import key_slot

PREFIX = b"bulk-"
FIRST_SLOT = SLOTS - 512
"""The keys lie in the slots from here on, because scans of all slots would dominate the time of a run."""
WRITES_PER_ROUND = 2
FLUSH_SHARE = 0.25
FLUSH_TIMEOUT_S = 10.0
PAGE_KEYS = 8
THINK_S = 0.4
"""Average time between two rounds."""
POLL_S = 0.005

Steps: TypeAlias = Generator[float, None, Any]
"""A coroutine in virtual time. It yields the seconds to sleep."""
Period: TypeAlias = Callable[[float, float], bool]
"""(from, until) in virtual seconds -> whether a guarantee applied for all of that time."""


class _Scan(NamedTuple):
    """A complete scan, and the keys that it must and must not list, each with the time of its write."""

    ended_s: float
    listed: set[bytes]
    live: dict[bytes, float]
    flushed: dict[bytes, float]


class BulkClient:
    """The client of one run."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._rng = random.Random(f"bulk/{simulation.seed}")
        self._keys = (key for key in (b"%b%d" % (PREFIX, number) for number in count()) if key_slot(key) >= FIRST_SLOT)
        self._live: dict[bytes, float] = {}
        self._unsure: dict[bytes, float] = {}
        """Keys that a flush with an unknown outcome may have removed."""
        self._flushed: dict[bytes, float] = {}
        self._scans: list[_Scan] = []

    def start(self, from_s: float, until_s: float) -> None:
        """Run rounds between these virtual seconds."""
        simulation, steps = self._simulation, self._rounds(until_s)

        def step() -> None:
            sleep_s = next(steps, None)
            if sleep_s is not None:
                simulation.at(simulation.now_s + sleep_s, step)

        simulation.at(from_s, step)

    def verdicts(self, keeps_data: Period) -> list[Verdict]:
        """Judge all scans, for the periods in which the faults stayed within the guarantees."""
        scans, flushes = Verdict("scans"), Verdict("flushes")
        for scan in self._scans:
            for verdict, keys, wrong, verb in (
                (scans, scan.live, scan.live.keys() - scan.listed, "omits"),
                (flushes, scan.flushed, scan.listed, "lists the flushed key"),
            ):
                for key, written_s in keys.items():
                    if verdict is scans and not keeps_data(written_s, scan.ended_s):
                        verdict.unknown += 1
                        continue
                    verdict.judged += 1
                    if key in wrong:
                        verdict.add(f"the scan at {scan.ended_s:.3f} s {verb} {key.decode()} of {written_s:.3f} s")
        return [scans.close(), flushes.close()]

    def _rounds(self, until_s: float) -> Steps:
        while self._simulation.now_s < until_s:
            for _ in range(WRITES_PER_ROUND):
                key, began_s = next(self._keys), self._simulation.now_s
                outcome = yield from self._ask(self._pick(), WriteRequest(key, b"value"))
                if outcome.failure is None:
                    self._live[key] = began_s
            if self._rng.random() < FLUSH_SHARE:
                yield from self._flush()
            yield from self._scan()
            yield self._rng.expovariate(1 / THINK_S)

    def _flush(self) -> Steps:
        """Flush as the HTTP API does: with the version of a deletion that owners have acknowledged."""
        host = self._pick()
        stamp = yield from self._ask(host, WriteRequest(PREFIX + b"\0", None))
        if stamp.failure is not None:
            return
        outcome = yield from self._ask(host, FlushRequest(PREFIX, stamp.version, FLUSH_TIMEOUT_S))
        if outcome.failure is None:
            self._flushed |= self._live | self._unsure
            self._live, self._unsure = {}, {}
        elif outcome.failure is Failure.UNKNOWN:
            self._live, self._unsure = {}, self._unsure | self._live

    def _scan(self) -> Steps:
        """List all keys, each page through another node."""
        listed: set[bytes] = set()
        cursor: ScanCursor | None = ScanCursor(FIRST_SLOT, b"")
        while cursor is not None:
            page = yield from self._ask(self._pick(), ScanRequest(PREFIX, PAGE_KEYS, cursor))
            if page.failure is not None:
                return
            listed.update(page.keys)
            cursor = page.cursor
        self._scans.append(_Scan(self._simulation.now_s, listed, dict(self._live), dict(self._flushed)))

    def _pick(self) -> str:
        return self._rng.choice([*self._simulation.nodes] or [""])

    def _ask(self, host: str, request: WriteRequest | ScanRequest | FlushRequest) -> Steps:
        """Send a request, and return its result. It is unknown if none comes within the deadline and a second."""
        simulation = self._simulation
        if not simulation.is_running(host):
            return Outcome(Failure.UNAVAILABLE)
        result: Any = simulation.submit(host, request)
        if not isinstance(result, Outcome):
            results = simulation.surveys if isinstance(request, ScanRequest) else simulation.outcomes
            give_up_s = simulation.now_s + (request.timeout_s or simulation.settings.request_timeout) + 1
            while result not in results and simulation.now_s < give_up_s:
                yield POLL_S
            result = results.pop(result, Outcome(Failure.UNKNOWN))
        simulation.record("bulk", f"{request} at {host}: {result}")
        return result
