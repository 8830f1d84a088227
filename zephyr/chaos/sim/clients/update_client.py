"""Updates for the random simulations: a client that sends bursts of increments through random nodes, and their checks.

The increments of a burst arrive together, so they share rounds. The n-th increment of a counter adds 4 to the power of
n. Each reply therefore shows which increments it includes, and how often.

- `updates-once`: no reply includes an increment twice, or one that was refused. An increment with `If-Match` builds on
  exactly the value that came with its ETag. This holds under any fault.
- `updates-atomic`: of two successful increments, one builds on the other, and a later one builds on an earlier one.
"""

import random
from dataclasses import dataclass
from itertools import pairwise
from math import inf

from zephyr.chaos.checks.verdicts import Verdict
from zephyr.chaos.sim.clients.bulk_client import Period
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.model import Condition, Failure, Outcome, UpdateRequest
from zephyr.store.record import record_value

STEPS_MAX = 31
"""Increments of one counter, at two bits each."""
BURST_MAX = 5
CONDITIONAL_SHARE = 0.2
THINK_S = (0.002, 0.01, 0.3, 0.8)
"""Times between two bursts. After the short ones, bursts overlap."""


@dataclass
class _Increment:
    step: int
    began_s: float
    result: Outcome | tuple[str, int]
    """The outcome, or its key in `Simulation.outcomes`."""
    expected: int | None
    """The value whose ETag is the condition."""
    ended_s: float = inf
    value: int = 0
    """The reply; 0 without success."""
    etag: bytes = b""

    @property
    def is_refused(self) -> bool:
        return isinstance(self.result, Outcome) and self.result.failure not in (None, Failure.UNKNOWN)


class UpdateClient:
    """The client of one run."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._rng = random.Random(f"updates/{simulation.seed}")
        self._prefix = f"counter-{simulation.now_s:.0f}-"
        self._counters: list[list[_Increment]] = [[]]

    def start(self, from_s: float, until_s: float) -> None:
        """Send bursts between these virtual seconds."""
        while from_s < until_s:
            self._simulation.at(from_s, self._burst)
            from_s += self._rng.choice(THINK_S)

    def _burst(self) -> None:
        simulation, rng = self._simulation, self._rng
        host = rng.choice([*simulation.nodes] or [""])
        if not simulation.is_running(host):
            return
        if len(self._counters[-1]) + BURST_MAX > STEPS_MAX:
            self._counters.append([])
        counter, key = self._counters[-1], f"{self._prefix}{len(self._counters)}".encode()
        latest = self._successes(counter)[-2:]
        for _ in range(rng.randint(1, BURST_MAX)):
            request, expected = UpdateRequest(key, "increment", step=4 ** len(counter)), None
            request.quorum = rng.choices((None, "all"), (97, 3))[0]
            if latest and rng.random() < CONDITIONAL_SHARE:
                seen = rng.choice(latest)
                request.conditions, expected = (Condition(is_match=True, versions=(seen.etag,)),), seen.value
            simulation.record("updates", f"{key.decode()} + {request.step:#x} at {host}")
            counter.append(_Increment(request.step, simulation.now_s, simulation.submit(host, request), expected))

    def _successes(self, counter: list[_Increment]) -> list[_Increment]:
        """Collect the outcomes that have arrived. Return the successful increments, by their value."""
        for item in counter:
            outcome = item.result if isinstance(item.result, Outcome) else self._simulation.outcomes.get(item.result)
            if outcome is not None and item.ended_s == inf:
                item.result, item.ended_s = outcome, self._simulation.now_s
                if outcome.failure is None and outcome.record is not None:
                    item.value, item.etag = int(record_value(outcome.record)), outcome.version
        return sorted((item for item in counter if item.value), key=lambda item: item.value)

    def verdicts(self, is_atomic: Period) -> list[Verdict]:
        """Judge all counters. `is_atomic` tells the periods in which the faults stayed within the guarantees."""
        once, atomic = Verdict("updates-once"), Verdict("updates-atomic")
        for number, counter in enumerate(self._counters, 1):
            name, successes = f"{self._prefix}{number}", self._successes(counter)
            allowed = sum(item.step for item in counter if not item.is_refused)
            for item in successes:
                once.judged += 1
                if item.value & ~allowed or not item.value & item.step:
                    once.add(f"{name} + {item.step:#x} gave {item.value:#x}; only {allowed:#x} may have been added")
                elif item.expected not in (None, item.value - item.step):
                    once.add(f"{name} + {item.step:#x} gave {item.value:#x} with the ETag of {item.expected:#x}")
            for lower, higher in pairwise(successes):
                until_s = max(lower.began_s, higher.began_s) + self._simulation.settings.request_timeout
                if not is_atomic(counter[0].began_s, until_s):
                    atomic.unknown += 1
                    continue
                atomic.judged += 1
                if lower.value & ~(higher.value - higher.step) or higher.ended_s < lower.began_s:
                    atomic.add(f"{name} gave {lower.value:#x} at {lower.began_s:.3f} s, and also {higher.value:#x}")
        return [once.close(), atomic.close()]
