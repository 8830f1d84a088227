"""Reads a group (`zephyr.store.group`), and never misses a key that another node could still show.

The keys of a group expire inside their record, so no replica leaves a ghost for them. If a coordinator skipped them by
its own clock, the next read could find them again at a node whose clock is behind. A read that finds an expired key
therefore forgets the record, and waits for a *purge*:

1. An update drops what has expired at the owner. Its reply is brief, so it needs no reservation of memory.
2. A second read fetches the record, with the version that belongs to it. That is the outcome for all who have waited.

A purge serves only reads that began before it. Whatever its record holds was thus alive after they began, and they do
not look for expired keys again: in a busy group, that would never end. A coordinator runs one purge of a group at a
time, and the reads that come meanwhile share the next.
"""

from __future__ import annotations

from typing import Final

from zephyr.protocol.keys import Key, key_name
from zephyr.protocol.model import Instant, Outcome, ReadRequest, UpdateRequest
from zephyr.replication.jobs import JobContext, QuorumJob, refused
from zephyr.replication.paxos.dispatch import Update, UpdateDispatcher
from zephyr.replication.reads import QuorumRead
from zephyr.store.entry import unpack_entry
from zephyr.store.group import has_expired_keys

_PURGING_COMMAND: Final = b"exists"
"""Any update of a group drops its expired keys. This one does nothing else, and every release with groups knows it."""
_NOT_DROPPED: Final = "a key of the group has expired, and the owners could not remove it"


class GroupRead(QuorumRead):
    """A quorum read of a group. It is `idle` while it waits for a purge."""

    def __init__(self, purger: GroupPurger, request: ReadRequest, slot: int, deadline_s: float) -> None:
        super().__init__(purger.context, request, slot, deadline_s)
        self._purger = purger

    def end(self, outcome: Outcome, now: Instant) -> None:
        """Wait for a purge instead, if the record has an expired key."""
        record = outcome.record
        if record is None or not has_expired_keys(unpack_entry(record), self.context.clock.now_unix_ms(now.unix_ms)):
            QuorumJob.end(self, outcome, now)
            return
        self.stop_waiting()
        self.forget_replies()
        self.state = "idle"
        self.waits().fallback = refused(f"{_NOT_DROPPED} in time")
        self.wake_at(self.deadline_s)
        self._purger.add(self, now)

    def end_purged(self, outcome: Outcome, now: Instant) -> None:
        """End with the outcome of a purge, even if further keys have expired since."""
        QuorumJob.end(self, outcome, now)

    def retire(self, now: Instant) -> None:
        """Stop waiting for a purge."""
        self._purger.remove(self)
        QuorumJob.retire(self, now)


class _Readers:
    """The reads that wait for the purges of one group. They are in the table of requests, which limits their number."""

    def __init__(self) -> None:
        self.served: dict[GroupRead, None] = {}
        """Those that began before the running purge."""
        self.later: dict[GroupRead, None] = {}


class GroupPurger:
    """Runs the purges of this coordinator, and hands their outcomes to the reads that wait."""

    def __init__(self, context: JobContext, updates: UpdateDispatcher) -> None:
        self.context = context
        self._updates = updates
        self._readers: dict[Key, _Readers] = {}
        """Has a group for as long as a purge of it runs."""

    def add(self, read: GroupRead, now: Instant) -> None:
        """Let a read wait for the next purge of its group that begins."""
        key = read.request.key
        is_running = key in self._readers
        self._readers.setdefault(key, _Readers()).later[read] = None
        if not is_running:
            self._begin(key, read.slot, now)

    def remove(self, read: GroupRead) -> None:
        """Forget a read that has ended."""
        readers = self._readers.get(read.request.key)
        if readers is not None:
            readers.served.pop(read, None)
            readers.later.pop(read, None)

    def _begin(self, key: Key, slot: int, now: Instant) -> None:
        readers = self._readers[key]
        readers.served, readers.later = readers.later, {}
        request = UpdateRequest(key, "commands", commands=[[_PURGING_COMMAND, key_name(key)]])
        update = self._updates.job(request, slot, max(read.deadline_s for read in readers.served))
        update.done = self._on_updated
        update.start(now)

    def _on_updated(self, update: Update, outcome: Outcome, now: Instant) -> None:
        key, slot = update.request.key, update.slot
        if type(outcome.replies) is list:
            request = ReadRequest(key, self._quorum_after_write(slot))
            QuorumRead(self.context, request, slot, update.deadline_s, self._on_read).start(now)
        else:
            self._finish(key, slot, refused(f"{_NOT_DROPPED}: {outcome.detail or 'the group is malformed'}"), now)

    def _quorum_after_write(self, slot: int) -> str | None:
        """Return the quorum of a read that meets the last write, even if the cluster's quorums do not overlap."""
        placement, peers = self.context.placements.of(slot), self.context.peers
        answering = [owner for owner in placement.reachable if not peers.is_avoided(owner)]
        need = min(len(placement.owners) - placement.default_write_need + 1, len(answering))
        return str(need) if need > placement.default_read_need else None

    def _on_read(self, read: QuorumRead, found: Outcome, now: Instant) -> None:
        self._finish(read.request.key, read.slot, found, now)

    def _finish(self, key: Key, slot: int, outcome: Outcome, now: Instant) -> None:
        readers = self._readers[key]
        for read in list(readers.served):
            read.end_purged(outcome, now)
        if readers.later:
            self._begin(key, slot, now)
        else:
            del self._readers[key]
