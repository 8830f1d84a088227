"""Admission control: decides whether a client's request starts now, waits or is refused, in both protocols.

An admission gate limits event loop time and operations in flight. The accounts `bodies` and `responses` limit memory.
All clients of a node share them. A request passes them in this order, and may wait at each
(`zephyr.api.admission.queues`):

    gate        once its size and kind are known, before its body is read
    bodies      if its body is larger than `SMALL_BYTES`
    gate        again, if it had to wait for its body; and for each wave of a batch
    responses   when the values and replies for it exceed `SMALL_BYTES`

There are two gates, as bulkheads, so that heavy requests cannot starve light ones, nor the reverse. A light request has
one key and a small body. Probes and admin endpoints pass neither gate.
"""

import asyncio
import os
from collections import Counter
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, Protocol

from zephyr.api.access import Token
from zephyr.api.admission.memory_queue import MemoryQueues
from zephyr.api.admission.queues import AdmissionGate, InFlightLimit, QueuedWork, RequestStage, TurnBudget
from zephyr.api.admission.reservation import SMALL_BYTES, TINY_BYTES, Reservation
from zephyr.api.errors import RefusedError
from zephyr.api.faults import report_fault
from zephyr.api.service_timer import ServiceTimer
from zephyr.config import Settings
from zephyr.resources.ledger import ClientAccount, MemoryLedger
from zephyr.resources.request_policy import BATCH_CLAIMS_MAX, fits_small
from zephyr.store.signatures import SIGNATURE_BYTES
from zephyr.system.clock import monotonic_s
from zephyr.system.pauses import Pauses

LIGHT_OPERATIONS_MAX: Final = 1024
HEAVY_OPERATIONS_MAX: Final = 512
"""In-flight limits of the two gates. More heavy operations would only queue up at the peers, ahead of light ones."""
LIGHT_TURN: Final = TurnBudget(slice_s=0.02, new_max=512)
"""Queueing adds a third to the cost of a small request, so a few hundred of them start without it."""
HEAVY_TURN: Final = TurnBudget(slice_s=0.01, new_max=8)
RUNNING_TIMEOUT_FACTOR: Final = 5
"""A batch that has begun waits this many times `--request-timeout` in a queue, unless the client set a deadline."""
WINDOW_SHARE: Final = 1 / 4
"""Share of a peer's queue that the operations of each gate may fill. The last one to start can double that."""


class AdmissionController:
    """Owns the two admission gates and the two memory queues that protect a node from overload."""

    def __init__(
        self,
        settings: Settings,
        ledger: MemoryLedger,
        pauses: Pauses,
        shed: Counter[str],
        are_peers_behind: Callable[[], bool],
    ) -> None:
        """`shed` counts the work that was refused or dropped, by cause."""
        self._shed = shed
        self.pauses = pauses
        self.timeout_s = settings.request_timeout
        self.ledger = ledger
        window_bytes = int(ledger.accounts["peers"].bytes_max * WINDOW_SHARE)
        self.light = AdmissionGate(shed, InFlightLimit(LIGHT_OPERATIONS_MAX, window_bytes), LIGHT_TURN)
        self.heavy = AdmissionGate(
            shed, InFlightLimit(HEAVY_OPERATIONS_MAX, window_bytes), HEAVY_TURN, self._holds_heavy
        )
        self.bodies, self.responses = ledger.bodies, ledger.responses
        memory = self.memory = MemoryQueues(ledger, shed, self._on_progress)
        self.are_peers_behind: Callable[[], bool] = are_peers_behind
        """Returns whether writes reach the queues to peers faster than these empty."""
        self._queues = {
            "light": self.light,
            "heavy": self.heavy,
            "bodies": memory.bodies,
            "responses": memory.responses,
        }

    def _holds_heavy(self, stage: RequestStage) -> bool:
        return (stage is RequestStage.NEW and self._has_too_many_claims()) or self.are_peers_behind()

    def _has_too_many_claims(self) -> bool:
        return self.memory.responses.count(RequestStage.RUNNING) >= BATCH_CLAIMS_MAX

    def _on_progress(self, now_s: float) -> None:
        if self._has_too_many_claims():
            self.heavy.note_progress(now_s)

    def new_caller(self, token: Token, client: CallerConnection | None = None) -> Caller:
        """Return the caller of a new connection."""
        return Caller(self, token, client)

    def wait_for_room(
        self,
        caller: Caller,
        size_bytes: int,
        timeout_s: float | None,
        resume: Callable[[], None],
        refuse: Callable[[RefusedError], None],
    ) -> None:
        """Queue for the memory that `Reservation.take` did not grant."""
        stage = RequestStage.RUNNING if caller.gate is self.heavy else RequestStage.NEW
        granted = partial(_granted, caller.room, size_bytes, resume)
        waiter = caller.waiter(granted, refuse, self.queue_timeout_s(stage, timeout_s))
        self.memory.responses.claim(stage, waiter, caller.room, size_bytes)

    async def reserve(self, caller: Caller, size_bytes: int) -> None:
        """Take memory for a response, and wait for it if need be. Raises `RefusedError`."""
        if not size_bytes or caller.room.take(size_bytes):
            return
        refusals: asyncio.Queue[RefusedError | None] = asyncio.Queue(1)
        self.wait_for_room(
            caller, size_bytes, caller.timeout_s, partial(refusals.put_nowait, None), refusals.put_nowait
        )
        if refused := await refusals.get():
            raise refused

    def queue_timeout_s(self, stage: RequestStage, timeout_s: float | None) -> float:
        """Return how long work may wait in a queue. `timeout_s` is the client's deadline, if it has set one."""
        return timeout_s or self.timeout_s * (RUNNING_TIMEOUT_FACTOR if stage is RequestStage.RUNNING else 1)

    def unreserved_room_bytes(self) -> int:
        """Return the size of the replies that an update may have without a reservation."""
        return SMALL_BYTES if fits_small(self.responses, SMALL_BYTES) else TINY_BYTES

    def is_in_the_way(self, caller: Caller, account: ClientAccount) -> bool:
        """Return whether other requests wait for memory that a client holds in this account."""
        return caller.room in account.held and self.memory.is_short(account)

    def gate_share(self) -> float:
        """Return how full the fuller gate is, from 0 to 1."""
        return max(self.light.share(), self.heavy.share())

    def metrics(self) -> dict[str, dict[str, float]]:
        """Return the length and the delay of each queue, and the work that was shed."""
        now_s = monotonic_s()
        return {
            "zephyr_requests_shed": dict(self._shed),
            "zephyr_queued_requests": {name: queue.waiting for name, queue in self._queues.items()},
            "zephyr_queue_delay_seconds": {name: queue.delay_s(now_s) for name, queue in self._queues.items()},
        }


def _granted(room: Reservation, size_bytes: int, resume: Callable[[], None]) -> None:
    room.note(size_bytes)
    resume()


class CallerConnection(Protocol):
    """The connection behind a `Caller`."""

    def is_gone(self) -> bool:
        """Return whether the work that waits is of no use any more."""
        ...

    def has_closed(self) -> bool:
        """Return whether the client has half-closed the connection."""
        ...

    def is_unreachable(self) -> bool:
        """Return whether the network has lost the responses for longer than the request timeout."""
        ...

    def end_after_fault(self, error: Exception) -> None:
        """End the connection after an unexpected exception."""
        ...


class Caller:
    """One client connection as the command layer sees it. The front end keeps it up to date for each request."""

    __slots__ = (
        "_admission",
        "_client",
        "_seen_open_s",
        "address",
        "arrival_reading_s",
        "arrival_s",
        "authorization",
        "gate",
        "is_closed",
        "misses_overlong_keys",
        "room",
        "signature",
        "silence",
        "timeout_s",
        "token",
        "wrote_s",
    )

    def __init__(self, admission: AdmissionController, token: Token, client: CallerConnection | None) -> None:
        self._admission = admission
        self.token = token
        self.authorization = ""
        """The HTTP header that proved the token."""
        self.address = ""
        """The client's HOST:PORT."""
        self.gate = admission.light
        """The admission gate of the current request."""
        self.arrival_reading_s = 0.0
        """The reading of `zephyr.system.pauses.Pauses` from before the current request arrived."""
        self.arrival_s = inf
        """The monotonic time at which the current write has arrived (`zephyr.api.arrivals`)."""
        self.silence: ServiceTimer | None = None
        """None in HTTP, where service extends no deadline."""
        self._seen_open_s = -inf
        self.signature = os.urandom(SIGNATURE_BYTES)
        self.wrote_s = -inf
        """When the client's last write began."""
        self.timeout_s: float | None = None
        """The deadline of the current request. None for `--request-timeout`."""
        self.misses_overlong_keys = False
        """Whether a key that is too long counts as absent (`zephyr.updates.absent`), and is not refused at once."""
        self.room = Reservation(admission.responses)
        self.is_closed = False
        self._client = client

    def close(self) -> None:
        """Note that the connection has ended. Its work that has not begun is dropped."""
        self.is_closed, self._client = True, None
        self.room.close()

    def is_gone(self) -> bool:
        """Return whether no response can reach the client any more."""
        return self.is_closed or (self._client is not None and self.guard(self._client.is_gone) is not False)

    def has_closed(self) -> bool:
        """Return whether the client has half-closed the connection, and so may have moved on to newer writes."""
        return self._client is None or self._client.has_closed()

    def note_served(self) -> None:
        """Note that replies have moved, or that a key of the running command has completed."""
        if self.silence is not None:
            now_s = monotonic_s()
            self.silence.note_served(now_s)
            self._pass_pauses_until(self._admission.pauses.total_s(now_s))

    def extension_s(self, arrival_s: float, now_s: float) -> float:
        """Return how far service has moved the deadline of a write, unless the client has closed or is cut off."""
        if self.silence is None or self._client is None:
            return 0.0
        extension_s = self.silence.extension_s(arrival_s, now_s)
        if extension_s and now_s != self._seen_open_s:  # Writes that start together share the system calls.
            is_old = now_s - arrival_s > self._admission.timeout_s
            if self._client.has_closed() or (is_old and self._client.is_unreachable()):
                self.silence.note_gap(now_s)
                return 0.0
            self._seen_open_s = now_s
        return extension_s

    def pass_pauses(self) -> None:
        """Stop counting old pauses that a long transfer has outlasted."""
        self._pass_pauses_until(self._admission.pauses.caught_up_s)

    def _pass_pauses_until(self, reading_s: float) -> None:
        """Pauses that have exceeded the deadline keep counting."""
        if reading_s > self.arrival_reading_s:
            paused_s = self._admission.pauses.total_s(monotonic_s()) - self.arrival_reading_s
            if paused_s <= (self.timeout_s or self._admission.timeout_s):
                self.arrival_reading_s = reading_s

    def fail(self, error: Exception) -> None:
        """End this client's connection, and nothing else, after an unexpected exception in a callback of its work."""
        if self._client is None:
            report_fault(error)
        else:
            self._client.end_after_fault(error)

    def guard(self, callback: Callable[..., object], *arguments: object) -> object:
        """Run a callback of this client's work, and return its result."""
        try:
            return callback(*arguments)
        except Exception as error:  # noqa: BLE001
            self.fail(error)
            return None

    def waiter(
        self, resume: Callable[[], None], refuse: Callable[[RefusedError], None], timeout_s: float
    ) -> QueuedWork:
        """Return a queue entry for work of this caller that begins to wait now."""
        since_s = monotonic_s()
        on_resume = partial(self.guard, resume)
        return QueuedWork(
            self.is_gone, on_resume, partial(self.guard, refuse), since_s, timeout_s, self.timeout_s is None,
            on_progress=self.pass_pauses, holds_memory=self._holds_memory,
        )  # fmt: skip

    def _holds_memory(self) -> bool:
        return self.room in self._admission.bodies.held or self.room in self._admission.responses.held
