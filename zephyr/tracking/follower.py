"""Polls the members' journals round-robin, and processes the replies in time slices.

A page counts as received only when its last line has been reported. So a node that cannot keep up loses the journal, as
if the member were silent.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import ceil, inf
from typing import Final, TypeAlias

from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.keys import Key
from zephyr.protocol.model import NO_RING, Instant, Version
from zephyr.protocol.operations.refusals import reply_of
from zephyr.protocol.operations.tracking import AskChanges, Changes
from zephyr.replication.jobs import JobContext
from zephyr.resources.scheduler import WorkClass, Worker
from zephyr.ring.transition import AnyRing
from zephyr.store.journal import line_end, line_is_tombstone, line_key
from zephyr.store.record import VERSION_BYTES
from zephyr.tracking.feeds import SILENCE_S, Feed, Feeds
from zephyr.tracking.source import JournalSource

TICK_S: Final = 0.02
"""In each tick, a node reads its own journal and that of one peer, or of enough to ask all in `ROUND_TICKS_MAX`."""
ROUND_TICKS_MAX: Final = 25
HEARTBEAT_TICKS: Final = 13
"""Change streams get an event after this many ticks. A node without other readers merges those ticks into one."""
ASK_AGAIN_S: Final = 0.5
"""An unanswered request is retried after this time. The reply to either attempt counts."""
LINE_WORK: Final = 1024
Report: TypeAlias = Callable[[Key, Version, bool], int]
"""(key, version, is_tombstone) of a journal line -> the work that handling it has cost."""

assert ROUND_TICKS_MAX * TICK_S + ASK_AGAIN_S <= SILENCE_S / 2


class _JournalPage:
    def __init__(self, feed: Feed, asked_s: float, answer: Changes) -> None:
        self.feed = feed
        self.asked_s = asked_s
        self.answer = answer
        self.at = 0
        """The offset of the next line."""


class JournalFollower:
    """Reads all members' journals, and reports each line to the tracker. It exists while the node has readers."""

    def __init__(self, context: JobContext, source: JournalSource, feeds: Feeds, report: Report) -> None:
        self.feeds = feeds
        self.ring_version = NO_RING
        """The version of the ring that the feeds belong to."""
        self.evicted_s = -inf
        """Keys that no owner has served since this monotonic second begin to look cold to eviction."""
        self._context = context
        self._source = source
        self._report = report
        self._rings: tuple[AnyRing, ...] = ()
        self._tick_count = 0
        self._pages: deque[_JournalPage] = deque()
        """At most one for each member."""
        self._run_queue = context.scheduler.shares[WorkClass.INVALIDATIONS]
        self._worker = Worker(context.scheduler, WorkClass.INVALIDATIONS, self._reads_pages)

    def stop(self) -> None:
        """Drop the pages, and ignore later answers."""
        self.feeds.forget()
        while self._pages:
            self._next_page()

    def follow_ring(self, now: Instant) -> None:
        """Use the node's current ring, and ask all its members at once."""
        replica, settings = self._context.replica, self._context.settings
        self.ring_version = replica.version
        if self._rings != replica.rings():
            self._rings = replica.rings()
            owners = min([ring.owners_per_slot for ring in self._rings])
            write_need = min(owners, settings.quorum(settings.write_quorum, owners))
            self.feeds.follow(replica.member_ids(), write_need, now.monotonic_s)
        for feed in self.feeds.all:
            self._ask(feed, now)

    def tick(self, now: Instant, merged_ticks: int = 1) -> None:
        """Ask the members whose turn it is in one of the next ticks."""
        own_id = self._context.id
        peers = [feed for feed in self.feeds.all if feed.node_id != own_id]
        period = max(1, ceil(min(len(peers), ROUND_TICKS_MAX) / merged_ticks))
        self._tick_count += 1
        self.read_own(now)
        for feed in peers[self._tick_count % period :: period]:
            self._ask(feed, now)
        self.feeds.check(now.monotonic_s)

    def read_own(self, now: Instant) -> None:
        """Read this node's own journal, if it is a member."""
        for feed in self.feeds.all:
            if feed.node_id == self._context.id:
                self._ask(feed, now)

    def is_whole(self) -> bool:
        """Return whether all members are followed, and have this node's ring, with its flushes."""
        feeds = self.feeds
        return feeds.covers([]) and all(
            feed.gap_until_s < inf and feed.ring_version == self.ring_version for feed in feeds.all
        )

    def follows_reachable(self) -> bool:
        """Return whether no further journal can be expected soon."""
        unreachable = self._context.placements.unreachable
        return self.feeds.covers([feed.node_id for feed in self.feeds.all if feed.node_id not in unreachable])

    def _ask(self, feed: Feed, now: Instant) -> None:
        context, now_s = self._context, now.monotonic_s
        if now_s < feed.ask_s:
            return
        request, feed.ask_s = AskChanges(feed.epoch, feed.position), now_s + ASK_AGAIN_S
        if feed.node_id == context.id:
            self._take(feed, now_s, self._source.serve(request, NO_RING, now), now)
        else:
            on_answered = partial(self._on_answered, feed, request, now_s)
            call = context.calls.open(feed.node_id, request, now_s + SILENCE_S, on_answered, is_control=False)
            context.outbox.emit(call)

    def _on_answered(self, feed: Feed, request: AskChanges, asked_s: float, event: PeerAnswered, now: Instant) -> None:
        is_next = feed.ask_s < inf and (request.epoch, request.position) == (feed.epoch, feed.position)
        if is_next and self.feeds.has(feed):
            answer = reply_of(event, Changes)
            if isinstance(answer, Changes):
                self._take(feed, asked_s, answer, now)
            else:
                feed.ask_s = -inf

    def _take(self, feed: Feed, asked_s: float, answer: Changes, now: Instant) -> None:
        if answer.has_gap:
            self.feeds.lose(feed)
        if answer.write_volume != feed.write_volume:
            if answer.is_full and answer.epoch == feed.epoch:
                self.evicted_s = max(self.evicted_s, feed.write_volume_changed_s)
            feed.write_volume, feed.write_volume_changed_s = answer.write_volume, now.monotonic_s
        feed.epoch, feed.position, feed.ask_s = answer.epoch, answer.position, inf
        self._pages.append(_JournalPage(feed, asked_s, answer))
        self._context.ledger.accounts["journal"].add(len(answer.lines))
        if not self._worker.is_queued and not self._reads_pages(now):
            self._worker.wake()

    def _reads_pages(self, now: Instant) -> bool:
        """Report lines while the turn has time. Return whether none is left."""
        while self._pages:
            page = self._pages[0]
            lines = page.answer.lines
            while (end := line_end(lines, page.at)) <= len(lines):
                if not self._run_queue.has_time():
                    return False
                at, page.at = page.at, end
                key, version = line_key(lines, at, end), lines[at : at + VERSION_BYTES]
                self._run_queue.spend(LINE_WORK + self._report(key, version, line_is_tombstone(lines, at)))
            self._end(self._next_page(), now)
        return True

    def _next_page(self) -> _JournalPage:
        self._context.ledger.accounts["journal"].add(-len(self._pages[0].answer.lines))
        return self._pages.popleft()

    def _end(self, page: _JournalPage, now: Instant) -> None:
        """Finish a page. One from a newer ring does not count, as that ring may have owners that are not followed."""
        context, feed, answer = self._context, page.feed, page.answer
        feed.ask_s, feed.ring_version = -inf, answer.ring_version
        if not self.feeds.has(feed):
            return
        if page.at != len(answer.lines):
            self.feeds.lose(feed)
        elif not answer.is_last:
            self._worker.wake()  # This node's own next page is then read in a slice, and not by recursion.
            self._ask(feed, now)
        elif answer.ring_version > self.ring_version:
            context.note_newer_ring(feed.node_id, now)
        else:
            self.feeds.heard(feed, page.asked_s, now.monotonic_s, is_confirmed=answer.is_confirmed)
