"""The owner's side of tracking: opens the journal at the first request, and closes it when no node polls any more."""

from math import inf
from typing import Final

from zephyr.protocol.model import Instant, RingVersion
from zephyr.protocol.operations.tracking import AskChanges, Changes
from zephyr.replication.jobs import JobContext
from zephyr.tracking.feeds import SILENCE_S

KEPT_S: Final = 1.5 * SILENCE_S
"""Lines stay for one or two such periods, and a journal closes after one without a request."""
WRITE_VOLUME_PER_MEMORY: Final = 16
"""The write volume of a store grows by so much while its whole memory is written."""


class JournalSource:
    """Serves pages of this node's journal to the followers on all nodes, including this one."""

    def __init__(self, context: JobContext, epoch: int) -> None:
        self.due_s = inf
        """The monotonic second at which `poll` has work."""
        self._context = context
        self._store = context.store
        self._epoch = epoch
        self._is_asked = False
        self._end_before = 0
        """Where the journal ended at the last `poll`."""

    def serve(self, request: AskChanges, _version: RingVersion, now: Instant) -> Changes:
        """Return the next lines. A follower that has lost its position begins at the end."""
        store, journal, replica = self._store, self._store.journal, self._context.replica
        self._is_asked = True
        if not journal.is_open:
            journal.open()
            self.due_s = now.monotonic_s + KEPT_S
            self._context.outbox.wake_by(self.due_s)
        end = journal.end()
        has_gap = request.epoch != self._epoch or not journal.first <= request.position <= end
        lines, position = journal.page(end if has_gap else request.position)
        return Changes(
            self._epoch,
            position,
            lines,
            has_gap,
            position == end,
            replica.version,
            now.monotonic_s < replica.confirmed_until_s,
            store.uses.written_bytes * WRITE_VOLUME_PER_MEMORY // store.bytes_max,
            store.is_nearly_full,
        )

    def poll(self, now_s: float) -> None:
        """Drop the lines that every follower has read, or has given up."""
        journal = self._store.journal
        if self._is_asked:
            journal.forget_before(self._end_before)
            self._is_asked, self._end_before, self.due_s = False, journal.end(), now_s + KEPT_S
        else:
            journal.close()
            self.due_s = inf
