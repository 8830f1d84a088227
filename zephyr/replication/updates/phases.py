"""The two phases of a round (docs/write-protocol.md). `zephyr.replication.updates.rounds` runs them.

A head without its body counts for neither phase (`zephyr.store.large`), so both wait for owners that are fetching one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, WriteRequest
from zephyr.protocol.operations import WriteRecord, call_of
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import BODY_PAUSE_S, OTHER_RING_PAUSE_S, Context
from zephyr.replication.write_states import Facts, OwnerState, Step, owners_in
from zephyr.replication.writes import Write
from zephyr.store.large.head import is_head, without_change

BODY_PAUSE_MAX_S: Final = 0.1
"""Longest pause before an owner that is fetching a body gets the write again."""


class Accept(Write):
    """The second phase: a write of the record that the round has decided on, under its ballot.

    It makes one attempt, because the record depends on what the round has read. Where a plain write would make
    another, it ends with `Failure.CONFLICT`.
    """

    def __init__(
        self,
        context: Context,
        request: WriteRequest,
        slot: int,
        deadline_s: float,
        done: Callable[[Any, Outcome, Instant], None] | None = None,
        *,
        record: bytes,
    ) -> None:
        super().__init__(context, request, slot, deadline_s, done)
        self.record = record
        self.awaits_ring = False
        """Whether the cause of a conflict was the ring, and not another round."""
        self._pause_s = BODY_PAUSE_S / 2

    def take_failure(self, owner: NodeId, status: int, reason: str) -> None:
        """Do not give up on an owner that lacks only the body."""
        Write.take_failure(self, owner, status, reason)
        if status == Status.NO_BODY and is_head(self.record):
            self.states[owner] = OwnerState.FETCHING

    def take_step(self, step: Step, facts: Facts, now: Instant) -> None:
        """Report a conflict, and set the timer for the owners that are fetching."""
        if step is Step.CONFLICT:
            self.end(self.failed(Failure.CONFLICT, "another write came in between"), now)
        elif step is Step.WAIT and self.is_troubled and OwnerState.FETCHING in self.states.values():
            self.state = "asking" if self.waiting else "idle"
            self.wake_at(min(self.due_s, now.monotonic_s + self._pause_s))
        else:
            Write.take_step(self, step, facts, now)

    def wait(self, now: Instant, fallback: Outcome | None = None, pause_s: float = OTHER_RING_PAUSE_S) -> None:  # noqa: ARG002
        """End instead of waiting for the next ring, whose owners have promised nothing."""
        self.end_attempt()
        self.awaits_ring = True
        detail = "the key's owners are changing" if fallback is None else fallback.detail
        self.end(self.failed(Failure.CONFLICT, detail), now)

    def wake(self, now: Instant) -> None:
        """Ask the owners again that were fetching the body."""
        fetching, key = owners_in(OwnerState.FETCHING, self.states), self.request.key
        if not fetching or self.state == "tail":
            super().wake(now)
        elif now.monotonic_s >= self.deadline_s:
            self.fail(self.failed(Failure.UNKNOWN, f"{self.progress()}; {fetching[0]} is catching up"), now)
        else:
            self.state, self._pause_s = "asking", min(2 * self._pause_s, BODY_PAUSE_MAX_S)
            head = without_change(self.record)  # They have the change, which may be megabytes.
            for owner in fetching:
                self.states[owner] = OwnerState.ASKED
                if owner == self.context.id:
                    self.store_here(now)
                else:
                    self.ask(owner, call_of(WriteRecord(key, head)), len(key) + len(head), now)
            self.advance(now)
