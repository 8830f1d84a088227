"""Throttles background transfers: one call at a time, with a timeout, a pause and retries.

A transfer asks `is_due`, sends its next request with `call`, and gets the reply unless it has given up that call. The
call counts as failed until the transfer calls `accept`.

    event       the next call is due
    `call`      at the timeout
    a reply     after `TransferPace.retry_s`
    `accept`    after `TransferPace.pause_s`, or a longer pause that the transfer names

A reply that has waited in the socket through a pause of this node is ignored, like any other that is overdue. Its page
may have values whose deletion the other owners have forgotten since.
"""

from functools import partial
from math import inf
from typing import Final, NamedTuple

from msgspec import ValidationError

from zephyr.protocol.calls import SWEEP_PERIOD_S, Calls, OnAnswered
from zephyr.protocol.events import Effect, PeerAnswered, SendPeer
from zephyr.protocol.limits import transfer_s
from zephyr.protocol.model import Instant, NodeId
from zephyr.protocol.operations.message import Message


class TransferPace(NamedTuple):
    """The time constants of one kind of transfer."""

    timeout_s: float = 2.0
    """Each call gets more time for the bytes that it may carry."""
    pause_s: float = 0.002
    retry_s: float = 0.5
    tries_max: int = 1
    """Failed calls in a row after which `has_failed` is true. A transfer that never gives up does not ask that."""
    is_control: bool = True
    """See `Calls.expect`."""


REBALANCING: Final = TransferPace(tries_max=10)
"""Only a hand-over gives up."""
SURPLUS_SCAN: Final = TransferPace(tries_max=5)
ANTI_ENTROPY: Final = TransferPace(pause_s=0.005, retry_s=0.0)
"""A member that fails is left for the next round. The pause is this short only while there is a reason to hurry."""
VALUE_QUERY: Final = TransferPace(pause_s=0.0, retry_s=0.1, tries_max=5)
HINTS: Final = TransferPace(retry_s=1.0)
LOSSES: Final = TransferPace(retry_s=1.0)
USE_REPORTS: Final = TransferPace(pause_s=0.0, retry_s=2.0, is_control=False)
BODIES: Final = TransferPace(timeout_s=1.0, pause_s=0.0, retry_s=0.1, is_control=False)
"""Requests may wait for a body. So the next source is asked at once, and `retry_s` passes only after the last one."""

RETRY_SCALE_MEMBERS: Final = 4


def retry_pause_s(retry_s: float, member_count: int) -> float:
    """Scale a retry's pause by the number of members asked. Faster retries would delay the work that they wait for."""
    return retry_s * max(1.0, member_count / RETRY_SCALE_MEMBERS)


class PacedCaller:
    """Sends the calls of one transfer, one at a time, and tracks when the next is due."""

    def __init__(self, calls: Calls, pace: TransferPace) -> None:
        self.due_s = -inf
        """Monotonic second of the next call. While one is open, it is that call's timeout."""
        self.tries = 0
        """Number of calls since the last accepted reply."""
        self.asked_s = -inf
        """Monotonic second of the last call."""
        self._calls = calls
        self._pace = pace
        self._call_id = 0
        self._silent_from_s = inf

    @property
    def is_open(self) -> bool:
        """Whether a call waits for its reply."""
        return self._call_id != 0

    def is_due(self, now: Instant) -> bool:
        """Return whether the pause is over, or the open call has timed out."""
        return now.monotonic_s >= self.due_s

    def is_silent(self, now: Instant) -> bool:
        """Return whether the calls of a whole timeout have brought no accepted reply."""
        return now.monotonic_s >= self._silent_from_s

    def has_failed(self, now: Instant) -> bool:
        """Return whether all tries are used up."""
        return self.tries >= self._pace.tries_max and self.is_due(now)

    def call(self, node_id: NodeId, request: Message, take: OnAnswered, now: Instant, size_bytes: int = 0) -> SendPeer:
        """Send a request, instead of any open one. `take` gets its reply, and may raise ValidationError."""
        self.asked_s, self.due_s = now.monotonic_s, now.monotonic_s + self._pace.timeout_s + transfer_s(size_bytes)
        self._silent_from_s = min(self._silent_from_s, self.due_s)
        self.tries += 1
        on_answered = partial(self._on_answered, take, self.due_s + SWEEP_PERIOD_S)
        call = self._calls.open(node_id, request, self.due_s, on_answered, is_control=self._pace.is_control)
        self._call_id = call.call_id
        return call

    def _on_answered(self, take: OnAnswered, until_s: float, event: PeerAnswered, now: Instant) -> list[Effect] | None:
        if event.call_id != self._call_id or now.monotonic_s > until_s:
            return None
        self._call_id, self.due_s = 0, now.monotonic_s + self._pace.retry_s
        try:
            return take(event, now)
        except ValidationError:
            return None

    def accept(self, now: Instant, pause_s: float = 0.0) -> None:
        """Count the last call as a success, and pause for at least this long."""
        self.begin_at(now.monotonic_s + max(self._pace.pause_s, pause_s))

    def begin_at(self, due_s: float) -> None:
        """Forget the open call and all failures."""
        self._call_id, self.tries, self._silent_from_s, self.due_s = 0, 0, inf, due_s

    def reset_tries(self) -> None:
        """Count no call so far towards `has_failed`."""
        self.tries = 0

    def pause_until(self, due_s: float) -> None:
        """Make the next call due at this monotonic second."""
        self.due_s = due_s

    def put_off(self, now: Instant) -> None:
        """Wait at least as long as after a failed call."""
        self.due_s = max(self.due_s, now.monotonic_s + self._pace.retry_s)

    def cancel(self) -> None:
        """Give up the open call, if there is one. The next one is then due at once."""
        if self._call_id:
            self._call_id, self.due_s = 0, -inf
