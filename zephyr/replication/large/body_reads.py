"""Reads of large collections. A quorum read has found a head; the commands then run where its body is.

They run on exactly the state that the head names, so it does not matter which node has it, or what was written since.
This node comes first, and then the owners in the order of reads. If none has the state, because all are catching up or
have moved on, the key is read again.
"""

from __future__ import annotations

from typing import Any, Final

from zephyr.protocol.calls import Services
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, ReadRequest, RingVersion
from zephyr.protocol.operations import MALFORMED, BodyReplies, Message, ReadBody, Refusal, bad_request, call_of
from zephyr.replication.jobs import Context, Job, refused
from zephyr.replication.large.catch_up import NO_BODY
from zephyr.replication.reads import Read
from zephyr.store.large.head import is_head, state_of
from zephyr.store.record import record_is_valid
from zephyr.updates.large_reads import Reading, reading_for

PATIENCE_S: Final = 0.05
"""Least time for which an owner may take to answer before the next one is asked too."""
PAUSE_S: Final = 0.002
PAUSE_MAX_S: Final = 0.1
"""The pause before the key is read again doubles from the first value to the second."""


class BodyReads:
    """What the reads of one node share, and its answers to those of others."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self._bodies = context.replica.store.bodies
        self._listing: dict[BodyRead, int] = {}
        """The reads that need further parts -> the size of their replies so far. The oldest comes first."""
        self._listed_bytes = 0
        self._listed_bytes_max = memory_shares(context.settings).responses

    def offer(self, services: Services) -> None:
        """Register the operation that reads a body."""
        services.add(ReadBody, self._serve)

    def runs_part(self, key: Key, reading: Reading, now: Instant) -> bool:
        """Run the next part of a reading here. Return False without the body."""
        state = state_of(reading.head)
        body = self._bodies.find(key, state)
        if body is None:
            return False
        replies, following = reading.next_part(body, self.context.clock.now_unix_ms(now.unix_ms))
        try:
            reading.add(replies, following)
        except ValueError:  # A peer has sent the parts before.
            return False
        if reading.size_bytes:
            self._bodies.pin(key, state, body)
        return True

    def _serve(self, message: ReadBody, _version: RingVersion, now: Instant) -> BodyReplies | Refusal:
        if not (record_is_valid(message.head) and is_head(message.head)):
            return bad_request("not a head")
        context, state = self.context, state_of(message.head)
        body = self._bodies.find(message.key, state)
        if body is None:
            return NO_BODY
        reading = reading_for(message, context.settings.value_max)
        part, is_last = reading.answer(body, context.clock.now_unix_ms(now.unix_ms))
        if not is_last:
            self._bodies.pin(message.key, state, body)
        return part

    def has_room(self, read: BodyRead, size_bytes: int) -> bool:
        """Count the replies of an unfinished read. Return whether it may go on, as the oldest always may."""
        self._listed_bytes += size_bytes - self._listing.get(read, 0)
        self._listing[read] = size_bytes
        return self._listed_bytes <= self._listed_bytes_max or read is next(iter(self._listing))

    def release(self, read: BodyRead) -> None:
        """Stop counting the replies of a read."""
        self._listed_bytes -= self._listing.pop(read, 0)


class BodyRead(Job[ReadRequest]):
    """The commands of one read. It is `asking` while a peer runs a part, and otherwise `idle`."""

    def __init__(self, reads: BodyReads, request: ReadRequest, slot: int, deadline_s: float, found: Outcome) -> None:
        super().__init__(reads.context, request, slot, deadline_s)
        self._reads = reads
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
            if self._reads.runs_part(self.request.key, self._reading, now):
                self._go_on(now)
                return
        self.placement = context.placements.of(self.slot)
        owners = (self._source, *context.routes.read_order(self.placement, now), *self.placement.peers)
        owner = next((owner for owner in owners if owner and owner not in self._lacking), "")
        if owner and context.calls.supports(ReadBody):
            self._lacking += (owner,)
            self.state = "asking"
            message = self._reading.message()
            if message.start:
                self.ask_alone(owner, message, now)
            else:
                self.ask(owner, call_of(message), len(message.key) + len(message.head) + len(message.commands), now)
            self.wake_at(now.monotonic_s + max(PATIENCE_S, context.routes.latencies.hedge_delay_s((owner,))))
        elif self.waiting:
            self.wake_at(self.deadline_s)
        else:
            self.state, self._is_stale = "idle", True
            self._attempts += 1
            self.wake_at(now.monotonic_s + min(PAUSE_S * (1 << min(self._attempts - 1, 8)), PAUSE_MAX_S))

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
        if self._reading.completes(self._found):
            self.end(self._found, now)
        else:
            self.deadline_s = max(self.deadline_s, now.monotonic_s + self.context.settings.request_timeout)
            self.wake_at(now.monotonic_s)

    def wake(self, now: Instant) -> None:
        """Continue after a pause, or ask one more node because one is slow."""
        if now.monotonic_s >= self.deadline_s:
            self.end(self.timed_out(), now)
        elif self._is_stale:
            self._reads.release(self)
            self.wake_at(self.deadline_s)
            Read(self.context, self.request, self.slot, self.deadline_s, self._on_read).start(now)
        elif self._reading.size_bytes and not self._reads.has_room(self, self._reading.size_bytes):
            self.wake_at(now.monotonic_s + PAUSE_S)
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
        if self._reading.size_bytes and not self._lacking:
            return refused("other long replies have left no room for this one in time", Failure.OVERLOADED)
        return refused("no owner that has the collection answered in time; others are still fetching it")

    def end(self, outcome: Outcome, now: Instant) -> None:
        """Report the outcome."""
        self._reads.release(self)
        super().end(outcome, now)
