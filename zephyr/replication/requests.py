"""The table of client requests in flight: the state of each request, its calls to peers, and the timers.

A request is in one state at a time:

    state          the request waits for                          and continues
    asking         answers of the key's owners                    with each answer, until its outcome is known
    ring           a ring whose owners accept it                  with a new or confirmed ring, or after a pause
    line           earlier updates of the same key                when those have ended
    tail           the other owners; its client has the answer    when all have answered

Each state ends at the request's deadline at the latest. The coordinator decides how the request continues then. This
module only keeps the table.

A request in state `asking` has a machine, which decides which calls go to which nodes. The machine is a `Read`, a
`Write`, or the current step of an update.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf
from operator import itemgetter
from typing import Any, ClassVar, Literal, TypeAlias

from zephyr.config import Settings
from zephyr.protocol.events import Effect, SendPeer
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import NO_RING, Failure, Instant, NodeId, Outcome, Request, RingVersion, TracedCall
from zephyr.protocol.peer import Operation, Status, status_name
from zephyr.replication.replica import Answer, Replica
from zephyr.replication.routes import Routes
from zephyr.replication.skew import Skew

REQUESTS_MAX = 10_000
"""Limit of client requests in flight. A node refuses one more as overload. At `connections_max`, it is one request per
connection."""
TAILS_MAX = 10_000
"""Limit of answered requests that wait for the other owners. Beyond it, those owners get their hints at once."""
TIMERS_SPARE = 1024
"""Number of timers that may remain from finished requests before the table removes them. The removal looks at all
timers, so it must be rare."""
OTHER_RING_PAUSE_S = 0.25
"""Longest wait for the ring to change here, after a peer refused a request because of its ring. The new record arrives
within milliseconds."""
UPDATES_IN_LINE_MAX = 1000
"""Limit of updates of one key that wait for each other."""

State: TypeAlias = Literal["asking", "ring", "line", "tail"]
WAIT, HEDGE, DEADLINE = range(3)
"""Kinds of timers. After a pause, many timers are due at once. The table handles them in this order."""

OK = int(Status.OK)
UNANSWERED, UNSENT = -(1 << 65), -(1 << 64)
"""Values in place of a status, for a call without an answer. `UNANSWERED`: the peer may have received the call.
`UNSENT`: it has not. The payload is (reason,). No peer can send these numbers, because msgpack has 64 bits."""
FAILURES: dict[int, Failure] = {
    OK: Failure.UNKNOWN,
    UNANSWERED: Failure.UNKNOWN,
    Status.CLOCK_SKEW: Failure.CLOCK_SKEW,
    Status.TOO_LARGE: Failure.TOO_LARGE,
    Status.OVERLOADED: Failure.OVERLOADED,
}
"""Status of a call without success -> the failure that the client gets. Any other status is `UNAVAILABLE`. `OK` stands
for a malformed answer."""


def refused(detail: str, failure: Failure = Failure.UNAVAILABLE) -> Outcome:
    """Return the outcome of a request for which no call was sent."""
    return Outcome(failure, detail, answered=0, asked=0)


def described(node_id: NodeId, status: int, payload: tuple[Any, ...]) -> str:
    """Return a text about a call without success."""
    return f"{node_id}: {payload[0]}" if status <= UNSENT else f"{node_id} answered {status_name(status)}"


class Machine:
    """Decides a request and carries it out. This base class stands for a request that has not started."""

    __slots__ = ()
    is_update: ClassVar[bool] = False
    """Whether the machine writes a record that depends on the earlier one (`zephyr.replication.updates`)."""
    is_measured: ClassVar[bool] = True
    """Whether the time until an answer counts as a latency of that node."""
    record = b""
    """The record that this machine writes."""

    def proceed(self, running: Running, now: Instant) -> tuple[list[Effect], Outcome | None]:
        """Return the effects to carry out now, and the outcome. The outcome is None while it is unknown."""
        raise NotImplementedError

    def take_answer(self, running: Running, node_id: NodeId, answer: Answer, now: Instant) -> list[Effect]:
        """Handle an answer. A call of `proceed` follows, unless the client already has its answer."""
        raise NotImplementedError

    def timed_out(self) -> Outcome:
        """Return the outcome of a request whose deadline has passed."""
        raise NotImplementedError

    def hint(self, running: Running, now: Instant) -> None:
        """Keep the written record for the owners that missed it. The request waits for no other answers."""


NOT_STARTED = Machine()


class Shared:
    """State that all requests of a node share. The coordinator extends it."""

    def __init__(self, settings: Settings, replica: Replica, routes: Routes) -> None:
        self.settings = settings
        self.id = settings.id
        self.replica = replica
        self.routes = routes
        self.skew = Skew()
        self.requests = Requests(settings)
        self.update_queues = UpdateQueues()
        self.repaired_count = 0
        """Number of records sent to replicas that lacked them, as a read found out."""


@dataclass(slots=True, eq=False)
class Running:
    """One request in the table."""

    shared: Shared
    request_id: int
    request: Request
    slot: int
    deadline_s: float
    state: State = "asking"
    machine: Machine = NOT_STARTED
    ring_version: RingVersion = NO_RING
    """Version of the ring from which the machine has its owners."""
    calls: dict[int, NodeId] = field(default_factory=dict)
    """Open call -> the node that was called."""
    asked_s: float = 0.0
    """Monotonic second at which the last call was sent."""
    restarts: int = 0
    """Number of waits for a new ring, because a peer had another one."""
    has_unready_owner: bool = False
    """Whether an owner was not ready since the last start: its ring is unconfirmed, or it has not copied its data
    yet."""
    unready_until_s: float = inf
    """Monotonic second at which the waits for such an owner end. Infinite before the first one."""
    rounds: int = 0
    """Number of reads by an update."""
    attempts: tuple[Any, ...] = ()
    """Earlier writes of an update that some owner may have applied."""
    starts_s: float = 0.0
    """Monotonic second at which a request in state `ring` starts again."""
    fallback: Outcome | None = None
    """The outcome if the deadline passes while the request waits. None if the change of the ring is the reason."""

    def leave_fast_path(self) -> None:
        """Continue with a machine, if the request has none yet (`zephyr.replication.fast_path`)."""


@dataclass(slots=True)
class Pending:
    """A request that waits for peers.

    The caller carries out `effects`. A `CompleteRequest` with this id ends the request.
    """

    request_id: int
    effects: list[Effect]


class Requests:
    """The requests in flight, by id."""

    def __init__(self, settings: Settings) -> None:
        self.next_id = count(1).__next__
        """Requests and calls share one sequence of ids."""
        self.due_s = inf
        """A lower limit of the next deadline. It is never later than `deadline`, nor than the deadline of any hint kept
        since the last call of `deadline`. After each request, the shell reads only this value, and moves a later timer
        forward. Asking all machines of the node would take longer."""
        self.running: dict[int, Running] = {}
        self.calls: dict[int, Running] = {}
        """Call in flight -> the request that made it."""
        self._timers: list[tuple[float, int, int]] = []
        """A heap of (monotonic second, kind, request id). A timer stays in it when its request no longer needs it, and
        is removed later."""
        self._timers_max = TIMERS_SPARE
        self._tails: dict[int, int] = {}
        """Request in state `tail` -> size of the record that it writes."""
        self._tail_bytes = 0
        self._tail_bytes_max = memory_shares(settings).buffer

    def check_invariants(self) -> None:
        """Assert what must hold between any two calls. Tests and the simulator call this."""
        for call_id, running in self.calls.items():
            assert self.running.get(running.request_id) is running
            assert call_id in running.calls
        for running in self.running.values():
            is_asking = running.state in ("asking", "tail")
            assert bool(running.calls) == is_asking, "a request in flight waits for something"
        timers_max = 2 * (REQUESTS_MAX + TAILS_MAX) + TIMERS_SPARE
        assert len(self._timers) <= min(self._timers_max, timers_max), "timers of finished requests pile up"
        assert {*self._tails} == {request_id for request_id, running in self.running.items() if running.state == "tail"}
        assert self._tail_bytes == sum(self._tails.values())
        due_s = self.due_s
        assert due_s <= self.deadline(), "a request waits for a moment that nobody has heard of"
        self.due_s = due_s

    @property
    def unanswered_count(self) -> int:
        """Number of requests whose clients have no answer yet."""
        return len(self.running) - len(self._tails)

    # --- coming and going -----------------------------------------------------------------------------

    def enter(self, running: Running) -> None:
        """Put a request into the table."""
        self.running[running.request_id] = running
        self.set_timer(running, DEADLINE, running.deadline_s)

    def wait(
        self, running: Running, now: Instant, pause_s: float = OTHER_RING_PAUSE_S, fallback: Outcome | None = None
    ) -> None:
        """Let a request wait for a ring before it starts again, but not longer than `pause_s`."""
        self.release_calls(running)
        running.state, running.starts_s, running.fallback = "ring", now.monotonic_s + pause_s, fallback
        self.set_timer(running, WAIT, running.starts_s)

    def keep_as_tail(self, running: Running, record: bytes) -> bool:
        """Keep an answered request until all owners have answered. Return False if there is no room for its record."""
        size_bytes = len(record)
        if len(self._tails) >= TAILS_MAX or self._tail_bytes + size_bytes > self._tail_bytes_max:
            return False
        running.state = "tail"
        self._tails[running.request_id] = size_bytes
        self._tail_bytes += size_bytes
        return True

    def remove(self, running: Running) -> None:
        """Remove a request from the table."""
        if running.state == "tail":
            self._tail_bytes -= self._tails.pop(running.request_id)
        self.release_calls(running)
        del self.running[running.request_id]

    # --- calls ----------------------------------------------------------------------------------------

    def call(
        self, running: Running, node_id: NodeId, operation: Operation, arguments: tuple[Any, ...], now: Instant
    ) -> SendPeer:
        """Return a call, and record that this request waits for its answer."""
        call_id = self.next_id()
        self.calls[call_id] = running
        running.calls[call_id] = node_id
        running.asked_s = now.monotonic_s
        trace = running.request.trace
        if trace is not None:
            trace[call_id] = TracedCall(node_id, now.monotonic_s)
        return SendPeer(node_id, call_id, operation, arguments, running.deadline_s, running.ring_version)

    def release_calls(self, running: Running) -> None:
        """Stop waiting for answers to this request's calls."""
        for call_id in running.calls:
            del self.calls[call_id]
        running.calls.clear()

    # --- time -----------------------------------------------------------------------------------------

    def set_timer(self, running: Running, kind: int, at_s: float) -> None:
        """Let `take_due` return this request at that monotonic second, if it is still in flight."""
        heappush(self._timers, (at_s, kind, running.request_id))
        if at_s < self.due_s:  # noqa: PLR1730  # `min` takes three times as long
            self.due_s = at_s
        if len(self._timers) > self._timers_max:
            self._timers = [timer for timer in self._timers if self._is_live(timer)]
            heapify(self._timers)
            self._timers_max = 2 * len(self._timers) + TIMERS_SPARE

    def _is_live(self, timer: tuple[float, int, int]) -> bool:
        at_s, kind, request_id = timer
        running = self.running.get(request_id)
        return running is not None and (kind != WAIT or (running.state == "ring" and running.starts_s == at_s))

    def deadline(self) -> float:
        """Return the monotonic second of the next timer."""
        timers = self._timers
        while timers and not self._is_live(timers[0]):
            heappop(timers)
        self.due_s = timers[0][0] if timers else inf
        return self.due_s

    def take_due(self, now_s: float) -> Iterator[tuple[int, Running]]:
        """Iterate over the timers that are due, as (kind, request)."""
        due = []
        while self.deadline() <= now_s:
            due.append(heappop(self._timers))
        for timer in sorted(due, key=itemgetter(1)):
            if self._is_live(timer):
                yield timer[1], self.running[timer[2]]


class UpdateQueues:
    """The order of updates of the same key. Each key has a line, and only the first update in it runs."""

    def __init__(self) -> None:
        self._lines: dict[bytes, dict[int, None]] = {}
        self.freed: deque[int] = deque()
        """Updates that have become the first of their line, and can start."""

    def check_invariants(self, request_ids: Container[int]) -> None:
        """Assert what must hold between any two calls, with these requests in flight.

        Tests and the simulator call this.
        """
        assert not self.freed, "an update waits for nothing"
        assert all(self._lines.values())
        assert all(request_id in request_ids for line in self._lines.values() for request_id in line)

    def join(self, key: bytes, request_id: int) -> bool:
        """Put an update into the line of its key, unless it is already there. Return False if the line is full."""
        line = self._lines.setdefault(key, {})
        if request_id not in line and len(line) >= UPDATES_IN_LINE_MAX:
            return False
        line[request_id] = None
        return True

    def is_first(self, key: bytes, request_id: int) -> bool:
        """Return whether an update is the first of its line."""
        return next(iter(self._lines[key])) == request_id

    def leave(self, key: bytes, request_id: int) -> None:
        """Remove an update from its line, if it is there. If it was the first, the next update can start."""
        line = self._lines.get(key, {})
        was_first = request_id in line and self.is_first(key, request_id)
        line.pop(request_id, None)
        if was_first and line:
            self.freed.append(next(iter(line)))
        elif was_first:
            del self._lines[key]
