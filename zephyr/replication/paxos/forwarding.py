"""Forwards updates to their proposer. The updates for one owner in the same turn of the event loop share a call.

The owner answers when all of them have ended. So updates share a call only if they wait for the same replicas, with the
same quorum and about the same deadline.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import inf

from zephyr.protocol import features
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import BATCH_BYTES_MAX, BATCH_CALLS_MAX
from zephyr.protocol.model import UNSENT, Instant, NodeId, UpdateRequest
from zephyr.protocol.operations import (
    MALFORMED,
    ForwardUpdate,
    ForwardUpdates,
    Refusal,
    UpdateOutcome,
    UpdateOutcomes,
    reply_of,
)
from zephyr.replication.backlog import LARGE_BYTES
from zephyr.replication.batches import SHARED_DEADLINE_S
from zephyr.replication.jobs import JobContext
from zephyr.replication.paxos.queue import QueuedUpdate
from zephyr.updates.codec import UPDATE_BYTES, encode_update, frame_bytes

assert BATCH_BYTES_MAX // UPDATE_BYTES <= BATCH_CALLS_MAX


class _Call:
    def __init__(
        self, owner: NodeId, room_bytes: int, updates: list[QueuedUpdate], messages: list[ForwardUpdate]
    ) -> None:
        self.owner = owner
        self.room_bytes = room_bytes
        self.updates = updates
        self.messages = messages


class Forwarder:
    """Collects updates for other owners, and hands each its reply."""

    def __init__(self, context: JobContext) -> None:
        self._context = context
        self._unsent: list[_Call] = []
        self._with_room: dict[object, _Call] = {}

    def add(self, update: QueuedUpdate, request: UpdateRequest, owner: NodeId, now: Instant, *, is_long: bool) -> None:
        """Queue an update until the end of the turn. A long one has most of its time only while it makes progress."""
        placement, deadline_s = update.placement, update.deadline_s
        message = encode_update(request, deadline_s - now.monotonic_s)
        size_bytes = frame_bytes(request, message)
        if self._context.cluster_version.has(features.LATE_WRITES):
            message.signature = request.signature
            if request.late_s < inf:
                message.late_unix_ms = now.unix_ms + int((request.late_s - now.monotonic_s) * 1000)
                message.extended_ms = int(max(0.0, request.late_s - request.first_late_s) * 1000)
        if update.offer_id:
            message.offer_id = update.offer_id
            message.witnesses = update.witnesses
        if is_long:
            message.extra_ms = max(1, message.left_ms - int(self._context.settings.request_timeout * 1000))
            message.left_ms = max(1, message.left_ms - message.extra_ms)
        group = owner, placement.version, placement.writer_set, request.quorum, deadline_s // SHARED_DEADLINE_S
        call = self._with_room.get(group)
        if call is None or call.room_bytes < size_bytes:
            call = self._with_room[group] = _Call(owner, BATCH_BYTES_MAX, [], [])
            self._unsent.append(call)
            self._context.outbox.open_turn()
        call.room_bytes -= size_bytes
        call.updates.append(update)
        call.messages.append(message)

    def end_turn(self, now: Instant) -> None:
        """Emit the calls of this turn."""
        calls, emit = self._context.calls, self._context.outbox.emit
        # The cluster version can fall during a turn.
        if self._unsent and not self._context.cluster_version.has(features.REDIS_UPDATES):
            self._unsent = [
                _Call(call.owner, 0, [update], [message])
                for call in self._unsent
                for update, message in zip(call.updates, call.messages, strict=True)
            ]
        for call in self._unsent:
            message = call.messages[0] if len(call.messages) == 1 else ForwardUpdates(tuple(call.messages))
            deadline_s, version = min([item.deadline_s for item in call.updates]), call.updates[0].placement.version
            offer_ids = [item.offer_id for item in call.messages]
            on_answered = partial(self._on_answered, call.owner, call.updates, offer_ids)
            sent = calls.open(call.owner, message, deadline_s, on_answered, ring_version=version, is_control=False)
            emit(sent)
            if large_bytes := sum(len(item.value) for item in call.messages if len(item.value) > LARGE_BYTES):
                self._context.silence.note_long_update(call.owner, sent.call_id, large_bytes, deadline_s, now)
        self._unsent.clear()
        self._with_room.clear()

    def _on_answered(
        self, owner: NodeId, updates: list[QueuedUpdate], offer_ids: list[bytes], event: PeerAnswered, now: Instant
    ) -> None:
        self._context.silence.backlog.remove(event.call_id)
        if event.status <= UNSENT:
            self._context.latencies.count_unanswered(owner, len(updates))
        else:
            self._context.silence.note_reply(owner, now)
        for at, reply in enumerate(_replies(event, len(updates))):
            update = updates[at]
            if owner in update.waiting and update.offer_id == offer_ids[at]:  # A withdrawn offer has no reply.
                update.on_answer(owner, reply, now)


def _replies(event: PeerAnswered, count: int) -> Sequence[UpdateOutcome | Refusal]:
    if count == 1:
        return [reply_of(event, UpdateOutcome)]
    reply = reply_of(event, UpdateOutcomes)
    if isinstance(reply, Refusal):
        return [reply] * count
    return reply.outcomes if len(reply.outcomes) == count else [MALFORMED] * count
