"""COPY and RENAME of a large collection. Its body is too large for a message, so RESTORE gets a *reference* instead.

The node that runs the update first borrows that state from the owners of the source key. The round then writes a head
like any other, and the owners of the new key fetch the body. It appears there as a whole, or not at all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Instant, NodeId, Outcome, ReadRequest
from zephyr.protocol.operations import Message, PullSnapshot, Refusal, SnapshotPage
from zephyr.redis.dumps import STATE_PASSED
from zephyr.replication.jobs import Context, Job, refused
from zephyr.ring.slots import key_slot
from zephyr.store.large.body import Body, Snapshot
from zephyr.store.large.head import is_ranked, state_of

PAGE_TIMEOUT_S: Final = 0.5


class Borrowing(Job[ReadRequest]):
    """Gets the body that a reference names, from this node or page by page from one owner after the other."""

    def __init__(
        self, context: Context, key: Key, step: bytes, deadline_s: float, done: Callable[[Any, Outcome, Instant], None]
    ) -> None:
        super().__init__(context, ReadRequest(key), key_slot(key), deadline_s, done)
        self.body: Body | None = None
        self._step = step
        self._sources: list[NodeId] = []
        self._snapshot = Snapshot(state_of(self._step), is_ranked=is_ranked(self._step))

    def start(self, now: Instant) -> None:
        """Look here, or ask the first owner."""
        context = self.context
        self.placement = context.placements.of(self.slot)
        self._sources = sorted(self.placement.peers, key=context.routes.is_suspected)
        self.body = context.replica.store.bodies.find(self.request.key, self._snapshot.state)
        self.advance(now)

    def take(self, _node_id: NodeId, reply: Message | Refusal, _now: Instant) -> None:
        """Add a page."""
        if isinstance(reply, SnapshotPage) and self._snapshot.takes(reply.leaves, reply.following):
            self.body = None if reply.following else self._snapshot.finish()
        else:
            self._pass_over()

    def _pass_over(self) -> None:
        del self._sources[0]
        self.waiting.clear()
        self._snapshot = Snapshot(state_of(self._step), is_ranked=is_ranked(self._step))

    def on_answer(self, node_id: NodeId, reply: Message | Refusal, now: Instant) -> None:
        """Continue with any answer, because a state is the same by every ring."""
        del self.waiting[node_id]
        self.take(node_id, reply, now)
        self.advance(now)

    def advance(self, now: Instant) -> None:
        """Ask for the next page, or end."""
        if self.body is not None:
            self.end(Outcome(), now)
        elif self._sources and self.context.calls.supports(PullSnapshot):
            snapshot = self._snapshot
            self.ask_alone(self._sources[0], PullSnapshot(self.request.key, snapshot.state, snapshot.start), now)
            self.wake_at(now.monotonic_s + PAGE_TIMEOUT_S)
        else:
            self.end(refused(STATE_PASSED), now)

    def wake(self, now: Instant) -> None:
        """Pass over a silent owner."""
        if now.monotonic_s >= self.deadline_s:
            self.end(refused("the source key could not be copied in time"), now)
        else:
            self._pass_over()
            self.advance(now)
