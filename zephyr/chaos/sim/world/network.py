"""A discrete-event simulation of the network: virtual time, packet delivery, and the faults of hosts and links.

The network decides when a packet arrives, if ever, and when a process can act on it. It does not interpret the data.
Whole nodes run on it in `simulator`. Gossip alone runs on it in `gossip_world`, behind the kernels of `sockets`.

Invariants:
- The same calls in the same order give the same run. All random choices come from `rng`, and no code iterates over a
  set.
- Time never goes back. Events at the same instant happen in the order in which they were scheduled.
- A paused process acts on nothing. When it runs again, it reads all that has arrived before any timer fires.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import Any, TypeAlias, TypeVar

from zephyr.protocol.model import Instant

Name: TypeAlias = str
"""Name of a host."""

EPOCH_UNIX_MS = 1_700_000_000_000
"""Unix time in ms at virtual second 0."""
TIMER_STEP_S = 1e-6
"""Smallest time between two timer calls of a process, because even a deadline of *now* takes some time."""
REORDER_LATE_S = (0.005, 0.1)
"""Bounds of the extra latency of a datagram that others overtake."""


class Scheduler:
    """A heap of future events, and the clock that jumps from one to the next."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self._queue: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._serial = 0
        self._is_halted = False

    def at(self, at_s: float, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule an action for a virtual second, or for now if that second has passed."""
        self._serial = serial = self._serial + 1
        now_s = self.now_s
        at_s = at_s if at_s > now_s else now_s  # noqa: FURB136  # max() takes four times as long
        heappush(self._queue, (at_s, serial, action, arguments))

    def run_until(self, end_s: float) -> None:
        """Let time pass until `end_s`, or until `halt` is called."""
        queue = self._queue
        self._is_halted = False
        while queue and queue[0][0] <= end_s:
            self.now_s, _, action, arguments = heappop(queue)
            action(*arguments)
            if self._is_halted:
                return
        self.now_s = end_s

    def wait(self, duration_s: float) -> None:
        """Let so much time pass."""
        self.run_until(self.now_s + duration_s)

    def halt(self) -> None:
        """End the current `run_until` after the current action, at the current time."""
        self._is_halted = True


@dataclass(frozen=True, slots=True)
class Constant:
    """All packets have the same latency."""

    latency_s: float

    def sampler(self, rng: random.Random) -> Callable[[], float]:  # noqa: ARG002  # the other classes need it
        """Return a function that gives the latency of the next packet."""
        latency_s = self.latency_s
        return lambda: latency_s


@dataclass(frozen=True, slots=True)
class Uniform:
    """All latencies between two bounds are equally likely."""

    low_s: float
    high_s: float

    def sampler(self, rng: random.Random) -> Callable[[], float]:
        """Return a function that gives the latency of the next packet."""
        low_s, span_s, draw = self.low_s, self.high_s - self.low_s, rng.random
        return lambda: low_s + span_s * draw()


@dataclass(frozen=True, slots=True)
class Lognormal:
    """Most latencies are near the median, and some far above it, as in real networks."""

    median_s: float
    sigma: float
    """Sigma of the logarithm. With 0.5, the 99th percentile is 3.2 times the median; with 1.0, it is 10 times."""
    floor_s: float = 0.0
    """Added to each latency, for the delay of cables and light."""
    most_s: float = 10.0

    def sampler(self, rng: random.Random) -> Callable[[], float]:
        """Return a function that gives the latency of the next packet."""
        median_s, sigma, floor_s, most_s = self.median_s, self.sigma, self.floor_s, self.most_s
        gauss, exp = rng.gauss, math.exp
        return lambda: min(floor_s + median_s * exp(sigma * gauss(0.0, 1.0)), most_s)


Latency: TypeAlias = Constant | Uniform | Lognormal


@dataclass(frozen=True, slots=True)
class Path:
    """Quality of the ways between all hosts."""

    latency: Latency = Uniform(0.0002, 0.005)
    loss: float = 0.0
    """Share of packets that get lost."""
    duplicate: float = 0.0
    """Share of datagrams that arrive twice."""
    reorder: float = 0.0
    """Share of datagrams that take longer, so that later ones overtake them."""


@dataclass(kw_only=True, eq=False)
class Process:
    """One run of a program on a host."""

    timer_s: float = math.inf
    """Virtual second at which its single timer fires."""
    resumes_s: float = 0.0
    """Virtual second at which a pause ends. Events wait until then. Infinite: until `Network._wake`."""
    waiting: list[tuple[float, Callable[[], None]]] = field(default_factory=list)
    """Actions that wait for the end of such a pause, in the order of arrival: (seconds after it, action)."""


_Process = TypeVar("_Process", bound=Process)


class Network(Scheduler):
    """The hosts' clocks and the ways between them. Its attributes cause and end faults; a subclass sends the data."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__()
        self.rng = rng
        self.cuts: dict[tuple[Name, Name], bool] = {}
        """Pairs (from, to) whose packets vanish."""
        self.udp_blocked: dict[Name, bool] = {}
        """Hosts whose datagrams vanish in both directions. TCP still works."""
        self.clock_offsets_ms: dict[Name, int] = {}
        """How far the wall clock of each host is ahead."""
        self.monotonic_lags_s: dict[Name, float] = {}
        """The time that the monotonic clock of each host has not counted, because it stood still."""
        self.set_path(Path())

    def set_path(self, path: Path) -> None:
        """Set the quality of all ways."""
        self._latency_s = path.latency.sampler(self.rng)
        self.loss, self._duplicate, self._reorder = path.loss, path.duplicate, path.reorder

    def instant(self, host: Name = "") -> Instant:
        """Return both clocks as a host reads them, or the exact ones without a host."""
        unix_ms = EPOCH_UNIX_MS + int(self.now_s * 1000) + self.clock_offsets_ms.get(host, 0)
        return Instant(self.now_s - self.monotonic_lags_s.get(host, 0.0), unix_ms)

    # --- packets --------------------------------------------------------------------------------------

    def is_open(self, one: Name, other: Name) -> bool:
        """Return whether packets can pass in both directions between two hosts, except for random loss."""
        return (one, other) not in self.cuts and (other, one) not in self.cuts

    def loss_between(self, _one: Name, _other: Name, /) -> float:
        """Return the share of packets that the two hosts' own faults lose."""
        return 0.0

    def _happens(self, share: float) -> bool:
        return share > 0 and self.rng.random() < share

    def _passes(self, sender: Name, receiver: Name) -> bool:
        """Decide whether the next packet arrives."""
        return not self._happens(self.loss) and (sender, receiver) not in self.cuts

    def _after_latency(self, action: Callable[..., object], *arguments: Any) -> None:
        self.at(self.now_s + self._latency_s(), action, *arguments)

    def _send_once(self, sender: Name, receiver: Name, arrive: Callable[..., object], *arguments: Any) -> None:
        """Send a packet that nobody repeats if it is lost."""
        if self._passes(sender, receiver):
            self._after_latency(arrive, *arguments)

    def _send_datagram(self, sender: Name, receiver: Name, arrive: Callable[..., object], *arguments: Any) -> None:
        """Send a packet by UDP, which may also be blocked, overtaken or duplicated."""
        if sender in self.udp_blocked or receiver in self.udp_blocked or not self._passes(sender, receiver):
            return
        late_s = self.rng.uniform(*REORDER_LATE_S) if self._happens(self._reorder) else 0.0
        self.at(self.now_s + self._latency_s() + late_s, arrive, *arguments)
        if self._happens(self._duplicate):
            self._after_latency(arrive, *arguments)

    # --- processes ------------------------------------------------------------------------------------

    def _is_paused(self, process: Process, action: Callable[[], None], after_s: float = 0.0) -> bool:
        """Return whether a process is paused. If so, schedule the action for its end, in the order of arrival."""
        if self.now_s >= process.resumes_s:
            return False
        if math.isinf(process.resumes_s):
            process.waiting.append((after_s, action))
        else:
            self.at(process.resumes_s + after_s, action)
        return True

    def _wake(self, process: Process) -> None:
        """End a pause that had no planned end."""
        process.resumes_s = self.now_s
        waiting, process.waiting = process.waiting, []
        for after_s, action in waiting:
            self.at(self.now_s + after_s, action)

    def _set_timer(self, process: _Process, at_s: float, fire: Callable[[_Process], None]) -> None:
        """Set the single timer of a process, unless it is set to an earlier time."""
        at_s = max(at_s, self.now_s + TIMER_STEP_S)
        if at_s < process.timer_s:
            process.timer_s = at_s
            self.at(at_s, self._timer_comes, process, at_s, fire)

    def _timer_comes(self, process: _Process, at_s: float, fire: Callable[[_Process], None]) -> None:
        if self._is_paused(process, lambda: self._timer_comes(process, at_s, fire), TIMER_STEP_S):
            return
        if process.timer_s == at_s:
            process.timer_s = math.inf
            fire(process)
