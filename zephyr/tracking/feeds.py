"""Tracks this node's position in each member's journal, and decides which reads to invalidate after a gap.

A read is covered if this node will learn of each later acknowledged write of its key. By quorum intersection, the read
meets each such write at some owner. So it is covered while the journals of the owners that could serve it are followed.
One `--request-timeout` later, all writes that began before the read have ended, and any other write leaves lines in W
journals after the read. So a read of that age is covered while fewer than W journals have a gap at a time.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from zephyr.protocol.model import NO_RING, NodeId

SILENCE_S: Final = 2.0
"""A reply counts for this long, from the time at which its request was sent."""


class Feed:
    """This node's cursor in one member's journal."""

    def __init__(self, node_id: NodeId) -> None:
        self.node_id = node_id
        self.epoch = self.position = 0
        """The generation of the member, and the next chunk of its journal."""
        self.ring_version = NO_RING
        self.ask_s = -inf
        """No request is sent before this monotonic second, because one is in flight, or its reply is being read."""
        self.heard_s = -inf
        """All lines from before this monotonic second have been read."""
        self.gap_until_s = inf
        """When the last gap ended. Infinite while the journal is not followed."""
        self.write_volume = 0
        self.write_volume_changed_s = -inf
        """When the member's `Changes.write_volume` last changed."""


class Feeds:
    """Decides from the feeds of all ring members which reads are still covered."""

    def __init__(self, write_s: float, invalidate_since: Callable[[float], None]) -> None:
        """`invalidate_since` gets the monotonic second from which reads are no longer covered; -inf for all."""
        self.all: list[Feed] = []
        self.generation = 0
        """Grows when a journal is lost or found, and when the ring changes."""
        self._by_id: dict[NodeId, Feed] = {}
        self._write_s = write_s
        self._write_need = 0
        self._invalidate_since = invalidate_since
        self._left_s: dict[NodeId, float] = {}
        """When recent members have left the ring. Their last lines may be unread."""
        self._confirmed_s = -inf
        """The time of the last request to a member that confirmed the ring. -inf if that is too long ago."""

    def follow(self, members: list[NodeId], write_need: int, now_s: float) -> None:
        """Use new rings, whose writes reach at least `write_need` members."""
        self.check(now_s)
        recent_s = now_s - SILENCE_S - self._write_s
        left_s = self._left_s | dict.fromkeys(self._by_id, now_s)
        self._left_s = {node_id: at_s for node_id, at_s in left_s.items() if node_id not in members and at_s > recent_s}
        heard_s = min([now_s, *[feed.heard_s for feed in self.all if feed.gap_until_s < inf]])
        self.all = [self._by_id.get(node_id) or Feed(node_id) for node_id in members]
        self._by_id = {feed.node_id: feed for feed in self.all}
        if left_s:
            self._write_need = min(self._write_need, write_need)  # A write may have ended by the earlier ring.
            self._lose(heard_s)
        self._write_need = write_need

    def forget(self) -> None:
        """Drop all feeds."""
        self.all, self._by_id = [], {}

    def has(self, feed: Feed) -> bool:
        """Return whether a feed is still in use."""
        return self._by_id.get(feed.node_id) is feed

    def covers(self, members: Iterable[NodeId]) -> bool:
        """Return whether the ring is confirmed, and the journals of all these members are followed."""
        for node_id in members:
            feed = self._by_id.get(node_id)
            if feed is None or feed.gap_until_s == inf:
                return False
        return self._confirmed_s > -inf

    def all_heard_s(self) -> float:
        """Return the monotonic second up to which all journals have been read, under a ring that was confirmed."""
        return min([self._confirmed_s, *[feed.heard_s for feed in self.all]])

    def heard(self, feed: Feed, asked_s: float, now_s: float, *, is_confirmed: bool) -> None:
        """Note that all lines from before `asked_s` have been read."""
        if now_s > asked_s + SILENCE_S:
            return
        feed.heard_s = max(feed.heard_s, asked_s)
        if feed.gap_until_s == inf:
            feed.gap_until_s = now_s
            self.generation += 1
        if is_confirmed:
            self.generation += self._confirmed_s == -inf
            self._confirmed_s = max(self._confirmed_s, asked_s)

    def check(self, now_s: float) -> None:
        """Give up the journals of silent members, and a ring that nobody confirms."""
        for feed in self.all:
            if now_s > feed.heard_s + SILENCE_S:
                self.lose(feed)
        if -inf < self._confirmed_s < now_s - SILENCE_S:
            self._confirmed_s = -inf
            self.generation += 1
            self._invalidate_since(-inf)

    def lose(self, feed: Feed) -> None:
        """Note that lines of a journal are missing."""
        if feed.gap_until_s < inf:
            feed.gap_until_s = inf
            self._lose(feed.heard_s)

    def _lose(self, heard_s: float) -> None:
        """Invalidate the reads that a write logged after `heard_s` may overlap; or all, if W journals have gaps."""
        since_s = heard_s - self._write_s
        gap_ends_s = [*[feed.gap_until_s for feed in self.all], *self._left_s.values()]
        self.generation += 1
        self._invalidate_since(-inf if sum([end_s > since_s for end_s in gap_ends_s]) >= self._write_need else since_s)
