"""Reads a group (`zephyr.store.group`), and never misses a key that another node could still show.

The keys of a group expire inside their record, so no replica leaves a ghost for them. If a coordinator skipped them by
its own clock, the next read could find them again at a node whose clock is behind. A read that finds an expired key
therefore becomes an update, which drops what has expired at the owner, and returns the rest.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from zephyr.protocol.keys import key_name
from zephyr.protocol.model import Instant, Outcome, ReadRequest, UpdateRequest
from zephyr.replication.jobs import JobContext, refused
from zephyr.replication.paxos.dispatch import UpdateDispatcher
from zephyr.replication.reads import QuorumRead
from zephyr.store.entry import unpack_entry
from zephyr.store.group import READ_GROUP, group_record, has_expired_keys
from zephyr.store.record import record_version

_NOT_DROPPED: Final = "a key of the group has expired, and the owners could not remove it"


class GroupRead:
    """A quorum read of a group, and the update that may follow it."""

    def __init__(
        self, context: JobContext, updates: UpdateDispatcher, request: ReadRequest, slot: int, deadline_s: float
    ) -> None:
        self.request_id = 0
        self.outcome: Outcome | None = None
        self.done: Callable[[Any, Outcome, Instant], None] | None = None
        """As in `QuorumJob`."""
        self._context = context
        self._updates = updates
        self._request = request
        self._slot = slot
        self._deadline_s = deadline_s
        self._version = b""
        """The version that the read has found."""

    def start(self, now: Instant) -> None:
        """Start the read. Afterwards, it has an outcome or an id."""
        read = QuorumRead(self._context, self._request, self._slot, self._deadline_s, self._on_read)
        read.start(now)
        self.request_id = self.request_id or read.request_id

    def _on_read(self, _read: QuorumRead, found: Outcome, now: Instant) -> None:
        record = found.record
        if record is None or not has_expired_keys(unpack_entry(record), self._context.clock.now_unix_ms(now.unix_ms)):
            self._end(found, now)
            return
        key, self._version = self._request.key, record_version(record)
        request = UpdateRequest(key, "commands", commands=[[READ_GROUP, key_name(key)]])
        update = self._updates.job(request, self._slot, self._deadline_s)
        update.done = self._on_update
        update.start(now)
        self.request_id = self.request_id or update.request_id

    def _on_update(self, _update: object, outcome: Outcome, now: Instant) -> None:
        """End with the owner's value. Unless the update has written it, its version may be too old, but never too new.

        A WATCH on that version then fails, which it always may if the group has changed.
        """
        replies = outcome.replies
        value: object = replies[0] if type(replies) is list else False
        if type(value) is bytes:
            self._end(Outcome(record=group_record(outcome.version or self._version, value)), now)
        elif value is None:
            self._end(Outcome(), now)
        else:
            self._end(refused(f"{_NOT_DROPPED}: {outcome.detail or 'the group is malformed'}"), now)

    def _end(self, outcome: Outcome, now: Instant) -> None:
        self.outcome = outcome
        if self.done is not None:
            self.done(self, outcome, now)
