"""Reads of large collections. A quorum read has found a head; the commands then run where its body is.

They run on exactly the state that the head names, so it does not matter which node has it, or what was written since.
This node comes first, and then the owners in the order of reads. If none has the state, because all are catching up or
have moved on, the key is read again.
"""

from __future__ import annotations

from typing import Any, Final

from zephyr.protocol import features
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, ReadRequest
from zephyr.protocol.operations import MALFORMED, BodyReplies, Message, Refusal, call_of
from zephyr.replication.jobs import Job, refused
from zephyr.replication.large._parts import TOO_MANY, Parts, PartTask
from zephyr.replication.reads import Read
from zephyr.store.large.head import is_head
from zephyr.updates.large_reads import Part, Reading

PATIENCE_S: Final = 0.05
"""Least time for which an owner may take to answer before the next one is asked too."""
PAUSE_S: Final = 0.002
PAUSE_MAX_S: Final = 0.1
"""The pause before the key is read again doubles from the first value to the second."""
WORD_S: Final = 20e-6
"""Time that an owner gets for each word of a command, before the next one is asked. The deadline moves by more."""
DEADLINE_FACTOR: Final = 10


class BodyRead(Job[ReadRequest]):
    """The commands of one read. It is `asking` while a peer runs a part, and otherwise `idle`."""

    def __init__(self, parts: Parts, request: ReadRequest, slot: int, deadline_s: float, found: Outcome) -> None:
        super().__init__(parts.context, request, slot, deadline_s)
        self._parts = parts
        self._attempts = 0
        self._take_head(found)

    def _take_head(self, found: Outcome) -> None:
        self._found = found
        self._reading = Reading(self.request, found.record or b"", self.context.settings.value_max)
        self._source: NodeId = ""
        self._lacking: tuple[NodeId, ...] = ()
        """The nodes that were asked for the current part."""
        self._is_stale = False
        """Whether the key must be read again."""

    def start(self, now: Instant) -> None:
        """Run the first part."""
        self.placement = self.context.placements.of(self.slot)
        self._ask_next(now)

    def _ask_next(self, now: Instant) -> None:
        """Run the next part here, or ask the next node for it."""
        context = self.context
        if context.id not in self._lacking:
            self._lacking += (context.id,)
            task = self._parts.task(self.request.key, self._reading, now)
            if task is not None:
                self._run_here(task, now)
                return
        self.placement = context.placements.of(self.slot)
        owners = (self._source, *context.routes.read_order(self.placement, now), *self.placement.peers)
        owner = next((owner for owner in owners if owner and owner not in self._lacking), "")
        if owner and context.calls.has(features.LARGE_COLLECTIONS):
            self._lacking += (owner,)
            self.state = "asking"
            message = self._reading.message()
            work_s = WORD_S * max(map(len, self._reading.next_commands()))
            self.deadline_s += DEADLINE_FACTOR * work_s if work_s > PAUSE_S and not self._attempts else 0.0
            if message.start:
                self.ask_alone(owner, message, now)
            else:
                self.ask(owner, call_of(message), len(message.key) + len(message.head) + len(message.commands), now)
            self.wake_at(now.monotonic_s + work_s + max(PATIENCE_S, context.routes.latencies.hedge_delay_s((owner,))))
        elif self.waiting:
            self.wake_at(self.deadline_s)
        else:
            self.state, self._is_stale = "idle", True
            self._attempts += 1
            self.wake_at(now.monotonic_s + min(PAUSE_S * (1 << min(self._attempts - 1, 8)), PAUSE_MAX_S))

    def _run_here(self, task: PartTask, now: Instant) -> None:
        part = self._parts.first_slice(task)
        if part is not None:
            self._on_part(part, now)
        elif self._parts.continues(task):
            task.on_turn, task.on_part = self._on_turn, self._on_part
            self.state = "idle"
            self._on_turn(now)
        else:
            self.end(refused(TOO_MANY, Failure.OVERLOADED), now)

    def _on_turn(self, now: Instant) -> bool:
        """Move the deadline while this node works through its parts."""
        if self.outcome is None:
            self.deadline_s = max(self.deadline_s, now.monotonic_s + self.context.settings.request_timeout)
            self.wake_at(self.deadline_s)
        return self.outcome is None

    def _on_part(self, part: Part, now: Instant) -> None:
        try:
            self._reading.add(part.replies, part.following)
        except ValueError:  # A peer has sent the parts before.
            self._ask_next(now)
            return
        if self._reading.size_bytes:
            self._parts.pin(self._reading)
        self._go_on(now)

    def on_answer(self, node_id: NodeId, reply: Message | Refusal, now: Instant) -> None:
        """Take a part, or ask the next node."""
        del self.waiting[node_id]
        if not isinstance(reply, BodyReplies):
            self._ask_next(now)
        elif self._reading.takes(reply):
            self._source = node_id
            self.waiting.clear()
            self._go_on(now)
        else:
            self.end(refused(MALFORMED.describe(node_id)), now)

    def _go_on(self, now: Instant) -> None:
        """End with the last part, or let the event loop turn before the next one."""
        self.state, self._lacking = "idle", ()
        if self._reading.completes(self._found) or not self._reading.reserves(self._found):
            self.end(self._found, now)
        else:
            self.deadline_s = max(self.deadline_s, now.monotonic_s + self.context.settings.request_timeout)
            self.wake_at(now.monotonic_s)

    def wake(self, now: Instant) -> None:
        """Continue after a pause, or ask one more node because one is slow."""
        if now.monotonic_s >= self.deadline_s:
            self.end(self.timed_out(), now)
        elif self._is_stale:
            self.wake_at(self.deadline_s)
            Read(self.context, self.request, self.slot, self.deadline_s, self._on_read).start(now)
        else:
            self._ask_next(now)

    def _on_read(self, _read: Any, outcome: Outcome, now: Instant) -> None:
        if self.outcome is not None:
            return
        if outcome.failure is not None or not is_head(outcome.record):
            self.end(outcome, now)
        else:
            self._take_head(outcome)
            self._ask_next(now)

    def timed_out(self) -> Outcome:
        """Return the outcome after the deadline."""
        return refused("no owner that has the collection answered in time; others are still fetching it")
