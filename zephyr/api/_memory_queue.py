"""The queues in which clients wait for the accounts `bodies` and `responses` of the ledger.

Large requests get their memory in order, and modest ones pass them. A request may wait while it holds memory, because
the size of a transaction or of a list of keys shows only piece by piece. If such requests can only go on with each
other's memory, the one that has least is refused. If one alone needs more than the node has, its error says so.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from zephyr.api import errors
from zephyr.api.errors import Problem, RefusedError
from zephyr.api.queues import Queue, Stage, Waiter
from zephyr.api.reservation import Reservation
from zephyr.resources.ledger import ClientAccount, Ledger
from zephyr.system.clock import monotonic_s


class _Claim(NamedTuple):
    holder: Reservation
    size_bytes: int
    """What it needs beyond what it has."""


class MemoryQueue(Queue):
    """The requests that wait for one account."""

    def __init__(
        self, shed: Counter[str], ledger: Ledger, account: ClientAccount, subject: str, problem: Problem
    ) -> None:
        super().__init__(shed, subject, problem)
        self.account = account
        self._ledger = ledger
        self.claims: dict[Waiter, _Claim] = {}
        self.before_sweep: Callable[[], object] = bool

    def claim(self, stage: Stage, waiter: Waiter, holder: Reservation, size_bytes: int) -> None:
        """Queue for the bytes that `ClientAccount.take` did not give. The holder has them when its work resumes."""
        self.claims[waiter] = _Claim(holder, size_bytes)
        self.account.waiting += 1
        self.wait(stage, waiter)

    def refuse_all(self, holder: Reservation, refused: RefusedError) -> None:
        """End the claims of a holder."""
        now_s = monotonic_s()
        for line in self._lines:
            for waiter in [waiter for waiter in line if self.claims[waiter].holder is holder]:
                line.remove(waiter)
                if self._leave(Stage.RECEIVED, waiter, now_s):
                    self._shed["overload"] += 1
                    waiter.refuse(RefusedError(refused.problem, refused.detail))

    def _leave(self, stage: Stage, waiter: Waiter, now_s: float) -> bool:
        del self.claims[waiter]
        self.account.waiting -= 1
        return super()._leave(stage, waiter, now_s)

    def _sweep(self) -> None:
        self.before_sweep()
        super()._sweep()

    def _serve(self) -> None:
        now_s, is_next = monotonic_s(), True
        granted: list[Waiter] = []
        for stage, line in zip(Stage, self._lines, strict=True):
            for _ in range(len(line)):
                waiter = line.popleft()
                holder, size_bytes = self.claims[waiter]
                # One that holds memory already never waits for its place, because those before it may need that.
                has_begun = holder in self._ledger.bodies.held or holder in self._ledger.responses.held
                if not self.account.take(holder, size_bytes, is_next=is_next or has_begun):
                    line.append(waiter)
                    is_next = False
                elif self._leave(stage, waiter, now_s):
                    granted.append(waiter)
                else:
                    self.account.give_back(holder, size_bytes)
        for waiter in granted:
            waiter.resume()


class MemoryQueues:
    """Both queues. They share the total, so a request in one can wait for those in the other."""

    def __init__(self, ledger: Ledger, shed: Counter[str], on_progress: Callable[[float], None]) -> None:
        self.bodies = MemoryQueue(shed, ledger, ledger.bodies, "memory to receive the body", errors.TOO_MANY_BODIES)
        self.responses = MemoryQueue(
            shed, ledger, ledger.responses, "other clients to read their responses", errors.OVERLOADED
        )
        self._ledger = ledger
        self._on_progress = on_progress
        self._both = [self.responses, self.bodies]
        for queue in self._both:
            queue.account.on_freed, queue.before_sweep = self._wake, self._review
        ledger.is_draining = self._is_draining

    def _is_draining(self) -> bool:
        for leader in self._ledger.responses.leader, self._ledger.bodies.leader:
            if isinstance(leader, Reservation) and not leader.commands:
                claims = [*self.responses.claims.values(), *self.bodies.claims.values()]
                if leader.has_unread or not any(claim.holder is leader for claim in claims):
                    return True
        return False

    def is_short(self, account: ClientAccount) -> bool:
        """Return whether requests wait for memory that the holders of this account could free."""
        total = self._ledger.total
        if self._ledger.waiting_tasks and not self._ledger.accounts["work"].used_bytes:
            return True
        free_bytes = total.free_bytes() - total.reserve_bytes
        return account.waiting > 0 or any(
            claim.size_bytes > free_bytes for queue in self._both for claim in queue.claims.values()
        )

    def _wake(self) -> None:
        self.responses.wake()
        self.bodies.wake()

    def _review(self) -> None:
        ledger, now_s = self._ledger, monotonic_s()
        if ledger.bodies.has_moved or ledger.responses.has_moved or self._is_working():
            ledger.bodies.has_moved = ledger.responses.has_moved = False
            self._on_progress(now_s)
            for queue in self._both:
                queue.note_progress(now_s)
        self._end_deadlock()

    def _is_working(self) -> bool:
        """Return whether the node works on the request of a leader, which then has deadlines of its own."""
        leaders = [queue.account.leader for queue in self._both]
        return any(isinstance(leader, Reservation) and leader.operations > 0 for leader in leaders)

    def _held_bytes(self, holder: Reservation) -> int:
        return self._ledger.bodies.held.get(holder, 0) + self._ledger.responses.held.get(holder, 0)

    def _end_deadlock(self) -> None:
        """A holder is *stuck* if nothing of its own is under way that could free memory."""
        claims = [
            (queue.account, claim)
            for queue in self._both
            for claim in queue.claims.values()
            if not (claim.holder.operations or claim.holder.has_unread)
        ]
        stuck: dict[object, int] = {claim.holder: self._held_bytes(claim.holder) for _, claim in claims}
        bytes_max = self._ledger.request_bytes_max()
        for _, claim in claims:
            if (beyond_bytes := stuck[claim.holder] + claim.size_bytes - bytes_max) > 0:
                total = self._ledger.total
                is_passing = beyond_bytes <= total.planned_bytes - total.bytes_max
                detail = f"the request needs more than the {bytes_max} bytes that this node has for one (see --memory)"
                self._refuse(
                    claim.holder, RefusedError(errors.OVERLOADED if is_passing else errors.ANSWER_TOO_LARGE, detail)
                )
                return
        left_bytes = bytes_max - sum(stuck.values())
        half_served = [(account, claim) for account, claim in claims if stuck[claim.holder]]
        for account, claim in half_served:
            if claim.size_bytes <= left_bytes and (account.leader is claim.holder or account.leader not in stuck):
                return
        if half_served:
            loser = min([claim.holder for _, claim in half_served], key=self._held_bytes)
            detail = "other large requests need the memory that this one holds; nothing was applied, try again later"
            self._refuse(loser, RefusedError(errors.OVERLOADED, detail))

    def _refuse(self, holder: Reservation, refused: RefusedError) -> None:
        for queue in self._both:
            queue.refuse_all(holder, refused)
