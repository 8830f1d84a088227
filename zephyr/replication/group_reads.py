"""Reads a group (`zephyr.store.group`). Once a read has called a key expired, no node returns that key again.

The keys of a group expire inside their record, so no replica leaves a ghost for them. If a coordinator skipped them by
its own clock, the next read could find them again at a node whose clock is behind. A read that finds an expired key
therefore forgets the record, and begins a *purge*:

1. An update drops what has expired at the owner. Its reply is brief, so it needs no reservation of memory.
2. A second read fetches the record, with the version that belongs to it.

No other read of this coordinator asks for the group meanwhile. The purge's write would come between its replies, and
each such read would hold a copy of the group while it repaired an owner.

    a read that began    is           and when the purge has ended, it
    before the purge     `served`     has the purge's outcome
    during the purge     `deferred`   starts

Whatever the purge's record holds was alive after the served reads began. So they do not look for expired keys again,
which in a busy group would never end.
"""

from typing import Final

from zephyr.protocol.keys import Key, key_name
from zephyr.protocol.model import Instant, Outcome, ReadRequest, UpdateRequest
from zephyr.replication.jobs import JobContext, QuorumJob, refused
from zephyr.replication.paxos.dispatch import Update, UpdateDispatcher
from zephyr.replication.reads import QuorumRead
from zephyr.store.group import record_has_expired_keys

_PURGING_COMMAND: Final = b"exists"
"""Any update of a group drops its expired keys. This one does nothing else."""
_NOT_DROPPED: Final = "a key of the group has expired, and the owners could not remove it"


class GroupRead(QuorumRead):
    """A quorum read of a group. It is `idle` while it waits for a purge."""

    def __init__(self, readers: GroupReaders, request: ReadRequest, slot: int, deadline_s: float) -> None:
        super().__init__(readers.context, request, slot, deadline_s)
        self._readers = readers

    def end(self, outcome: Outcome, now: Instant) -> None:
        """Ask for a purge instead, if the record has an expired key."""
        record = outcome.record
        if record is None or not record_has_expired_keys(record, self.context.clock.now_unix_ms(now.unix_ms)):
            self.finish(outcome, now)
        else:
            self._readers.purge_for(self, now)

    def finish(self, outcome: Outcome, now: Instant) -> None:
        """End, whatever the record holds."""
        self._readers.remove(self)
        QuorumJob.end(self, outcome, now)

    def await_purge(self) -> None:
        """Hold nothing of the group, and wait until the deadline."""
        self.stop_waiting()
        self.forget_replies()
        self.state = "idle"
        self.waits().fallback = refused(f"{_NOT_DROPPED} in time")
        self.wake_at(self.deadline_s)


class _Reads:
    """The reads of one group that have no outcome. They are in the table of requests, which limits their number."""

    def __init__(self) -> None:
        self.is_purging = False
        self.served: dict[GroupRead, None] = {}
        self.others: dict[GroupRead, None] = {}
        """The reads that run by themselves, or are deferred."""


class GroupReaders:
    """Starts the reads of groups at this coordinator, and runs one purge of each group at a time."""

    def __init__(self, context: JobContext, updates: UpdateDispatcher) -> None:
        self.context = context
        self._updates = updates
        self._reads: dict[Key, _Reads] = {}

    def check_invariants(self) -> None:
        """Assert what must hold between any two calls. Tests and the simulator call this."""
        for reads in self._reads.values():
            assert reads.is_purging or (reads.others and not reads.served), "a group without reads was left behind"
            for read in [*reads.served, *reads.others]:
                assert read.outcome is None, "a read that has ended is held"
                assert reads.is_purging or read.state != "idle", "a read waits for a purge that has ended"

    def start(self, request: ReadRequest, slot: int, deadline_s: float, now: Instant) -> GroupRead:
        """Start or defer a read. Afterwards, it has an outcome or an id."""
        read, reads = GroupRead(self, request, slot, deadline_s), self._reads.get(request.key)
        if reads is None:
            reads = self._reads[request.key] = _Reads()
        reads.others[read] = None
        if reads.is_purging and read.admit(self.context.placements.of(slot)) is None:
            read.await_purge()
        else:
            read.start(now)
        return read

    def remove(self, read: GroupRead) -> None:
        """Forget a read that ends."""
        reads = self._reads[read.request.key]
        reads.served.pop(read, None)
        reads.others.pop(read, None)
        if not (reads.is_purging or reads.others):
            del self._reads[read.request.key]

    def purge_for(self, read: GroupRead, now: Instant) -> None:
        """Begin a purge, because a read has found an expired key. If one is running, defer that read."""
        key = read.request.key
        reads = self._reads[key]
        read.await_purge()
        if reads.is_purging:
            return
        reads.is_purging = True
        for other in list(reads.others):
            if other.state != "ring":  # A new ring may be about to start that one.
                other.await_purge()
                del reads.others[other]
                reads.served[other] = None
        request = UpdateRequest(key, "commands", commands=[[_PURGING_COMMAND, key_name(key)]])
        update = self._updates.job(request, read.slot, max(served.deadline_s for served in reads.served))
        update.done = self._on_updated
        update.start(now)

    def _on_updated(self, update: Update, outcome: Outcome, now: Instant) -> None:
        key, slot = update.request.key, update.slot
        if type(outcome.replies) is list:
            request = ReadRequest(key, self._quorum_after_write(slot))
            QuorumRead(self.context, request, slot, update.deadline_s, self._on_read).start(now)
        else:
            self._end_purge(key, refused(f"{_NOT_DROPPED}: {outcome.detail or 'the group is malformed'}"), now)

    def _quorum_after_write(self, slot: int) -> str | None:
        """Return the quorum of a read that meets the last write, even if the cluster's quorums do not overlap."""
        placement, peers = self.context.placements.of(slot), self.context.peers
        answering = [owner for owner in placement.reachable if not peers.is_avoided(owner)]
        need = min(len(placement.owners) - placement.default_write_need + 1, len(answering))
        return str(need) if need > placement.default_read_need else None

    def _on_read(self, read: QuorumRead, found: Outcome, now: Instant) -> None:
        self._end_purge(read.request.key, found, now)

    def _end_purge(self, key: Key, outcome: Outcome, now: Instant) -> None:
        reads = self._reads[key]
        for served in list(reads.served):
            served.finish(outcome, now)
        reads.is_purging = False
        if not reads.others:
            del self._reads[key]
        for deferred in list(reads.others):
            if deferred.state == "idle" and deferred in reads.others:  # One of them may begin the next purge.
                deferred.start(now)
