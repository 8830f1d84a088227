"""Keeps earlier revisions of large collections for their readers, as in MVCC, and accounts for their memory.

    kept as   for                                                 until
    recent    reads that a write has overtaken; undoing a delta   `PAST_MS` have passed, or their memory share is full
    pinned    the next page of a listing or a snapshot            `PIN_MS` after the last page, or memory is short
    lent      RENAME and COPY                                     likewise, but a shortage drops it only if it is idle

The revisions of one key form a chain that ends with its latest body. Each is charged for the leaves and nodes that the
next one does not share, so the charges add up to what the chain keeps alive.

After a RENAME or COPY, two chains end with the same map. Each is charged for all of it, and `shared_bytes` makes up for
that until one of them changes.
"""

from collections import deque
from typing import Final

from zephyr.resources.limits import STORE_PARTS
from zephyr.store.large.body import Body
from zephyr.store.large.ordered import EMPTY, OrderedMap
from zephyr.store.large.sharing import LazyFree, unshared_bytes

PAST_MS: Final = 3000
PINS_MAX: Final = 256
"""Limit of pinned revisions, and of lent ones."""
PIN_MS: Final = 3000
IDLE_MS: Final = 500
KEPT_BYTES: Final = 240
"""Memory of a kept revision or delta beside its content."""
INHERITED_SHARE_MAX: Final = 1 / 64
"""A revision inherits the charge of a dropped successor. Beyond this share of its size, it is measured again."""
_JUST_NOW: Final = -1


class RevisionLink:
    """One revision in the chain of a key."""

    def __init__(self, revision: bytes, body: Body) -> None:
        self.revision = revision
        self.body = body
        self.older: RevisionLink | None = None
        self.newer: RevisionLink | None = None
        self.size_bytes = 0
        """The memory charged to this revision. 0 for the latest body, which the store charges to the head."""
        self.unmeasured_bytes = 0
        self.is_recent = False
        self.is_end = False
        """Whether it has been the end of its chain ever since it was made."""


class RevisionCache:
    """Retains and drops earlier revisions. A revision has the same body everywhere, so lookups need no key."""

    def __init__(self, memory_bytes: int, unfreed: LazyFree) -> None:
        self.kept: dict[bytes, RevisionLink] = {}
        self.latest: dict[bytes, RevisionLink] = {}
        """The revisions whose memory is charged to heads."""
        self.shared_bytes = 0
        """What is charged more than once."""
        self._ends: dict[OrderedMap, int] = {}
        """Map -> the number of chains that end with it."""
        self.recent_bytes = 0
        self.pinned_bytes = 0
        """Memory of the kept revisions that are not recent."""
        self._recent_bytes_max = STORE_PARTS["revisions"].of(memory_bytes)
        self._pinned_bytes_max = STORE_PARTS["pins"].of(memory_bytes)
        """Up to this size, pinned revisions that are not idle displace values."""
        self._unfreed = unfreed
        self._now_ms = 0
        self._recent: deque[tuple[bytes, int]] = deque()
        self._pins: dict[bytes, int] = {}
        self._lent: dict[bytes, int] = {}
        """Revision -> unix ms of its last page, the oldest first. It may still be the latest of its key."""

    # --- chains ---------------------------------------------------------------------------------------

    def succeed(self, latest: RevisionLink | None, revision: bytes, body: Body) -> RevisionLink:
        """Return the new end of a chain. The earlier one becomes a recent revision."""
        link = self.latest[revision] = RevisionLink(revision, body)
        self._count_end(link, is_end=True)
        if latest is not None:
            self._supersede(latest)
            self._count_end(latest, is_end=False)
            link.older, latest.newer, latest.is_recent = latest, link, True
            self._recent.append((latest.revision, self._now_ms))
            self._keep(latest)
            self._trim_recent()
        return link

    def end(self, latest: RevisionLink) -> None:
        """Give up a chain, except for its pinned and lent revisions."""
        self._supersede(latest)
        self._count_end(latest, is_end=True)
        link = latest
        while link.older is not None:
            link = link.older
        while link is not latest:
            following = link.newer
            assert following is not None
            self._age(link)
            link = following
        self._keep(latest)

    def _supersede(self, link: RevisionLink) -> None:
        if self.latest.get(link.revision) is link:
            del self.latest[link.revision]

    def _count_end(self, link: RevisionLink, *, is_end: bool) -> None:
        if link.is_end != is_end:
            link.is_end, entries = is_end, link.body.entries
            before = self._ends.pop(entries, 0)
            if count := before + (1 if is_end else -1):
                self._ends[entries] = count
            if before and count:
                self.shared_bytes += (count - before) * entries.size_bytes

    def _keep(self, link: RevisionLink) -> None:
        if (twin := self.kept.get(link.revision)) is not None:  # Undoing a delta has made this the latest again.
            self._drop(twin)
        self.kept[link.revision] = link
        self._charge(link, self._measure(link))
        self._review(link)

    def _measure(self, link: RevisionLink) -> int:
        following: OrderedMap = EMPTY if link.newer is None else link.newer.body.entries
        link.unmeasured_bytes = 0
        return unshared_bytes(link.body.entries, following) + KEPT_BYTES

    def _charge(self, link: RevisionLink, size_bytes: int) -> None:
        if link.is_recent:
            self.recent_bytes += size_bytes - link.size_bytes
        else:
            self.pinned_bytes += size_bytes - link.size_bytes
        link.size_bytes = size_bytes

    def _age(self, link: RevisionLink) -> None:
        self._end_recency(link)
        self._review(link)

    def _end_recency(self, link: RevisionLink) -> None:
        if link.is_recent:
            link.is_recent = False
            self.recent_bytes -= link.size_bytes
            self.pinned_bytes += link.size_bytes

    def _review(self, first: RevisionLink) -> None:
        """Drop a revision that is neither recent nor pinned. Its predecessor inherits the charge, and may go too."""
        link: RevisionLink | None = first
        while link is not None:
            if link.size_bytes > self._recent_bytes_max:
                self._end_recency(link)
            if link.is_recent or self.is_pinned(link.revision):
                return
            link = self._drop(link)

    def _drop(self, link: RevisionLink) -> RevisionLink | None:
        """Take a revision out of its chain. Return the one before it."""
        older, newer, size_bytes = link.older, link.newer, link.size_bytes
        del self.kept[link.revision]
        self._count_end(link, is_end=False)
        self._charge(link, 0)
        self._unfreed.add(link.body.entries, size_bytes)
        link.older = link.newer = None
        if newer is not None:
            newer.older = older
        if older is not None:
            older.newer = newer
            older.unmeasured_bytes += size_bytes
            inherited_bytes = older.size_bytes + size_bytes
            if older.unmeasured_bytes > older.body.entries.size_bytes * INHERITED_SHARE_MAX:
                inherited_bytes = min(inherited_bytes, self._measure(older))
            self._charge(older, inherited_bytes)
        return older

    # --- pins -----------------------------------------------------------------------------------------

    def is_pinned(self, revision: bytes) -> bool:
        """Return whether a revision is pinned or lent."""
        return revision in self._pins or revision in self._lent

    def pin(self, revision: bytes, *, is_lent: bool = False) -> None:
        """Keep a revision from now on, even if its key is changed or deleted."""
        pins = self._lent if is_lent or revision in self._lent else self._pins
        pins.pop(revision, None)
        pins[revision] = _JUST_NOW
        if len(pins) > PINS_MAX:
            self._unpin(pins, next(iter(pins)))

    def give_way(self, excess_bytes: int) -> None:
        """Drop pinned revisions, the oldest first, until that much memory is free or the rest may displace values."""
        goal_bytes = self.pinned_bytes - excess_bytes
        for pins in self._pins, self._lent:
            for revision in [revision for revision in pins if revision in self.kept]:
                is_idle = pins[revision] != _JUST_NOW and abs(self._now_ms - pins[revision]) > IDLE_MS
                is_surplus = pins is self._pins and self.pinned_bytes > self._pinned_bytes_max
                if self.pinned_bytes <= goal_bytes or not (is_idle or is_surplus):
                    break
                self._unpin(pins, revision)
        self._trim_recent()

    def _unpin(self, pins: dict[bytes, int], revision: bytes) -> None:
        del pins[revision]
        if (link := self.kept.get(revision)) is not None:
            self._review(link)

    # --- time -----------------------------------------------------------------------------------------

    def expire(self, now_ms: int) -> None:
        """Set the clock, and drop what was kept for long enough."""
        self._now_ms = now_ms
        if self._pins or self._lent:
            self._expire_pins(self._pins)
            self._expire_pins(self._lent)
        self._trim_recent()

    def _expire_pins(self, pins: dict[bytes, int]) -> None:
        for revision in reversed(pins):
            if pins[revision] != _JUST_NOW:
                break
            pins[revision] = self._now_ms
        while pins and abs(self._now_ms - pins[revision := next(iter(pins))]) > PIN_MS:
            self._unpin(pins, revision)

    def _trim_recent(self) -> None:
        recent = self._recent
        while recent and (self.recent_bytes > self._recent_bytes_max or abs(self._now_ms - recent[0][1]) > PAST_MS):
            if (link := self.kept.get(recent.popleft()[0])) is not None:
                self._age(link)

    def check_invariants(self) -> None:
        """Assert that the sums are right, and that each kept revision is recent, pinned or lent. For tests."""
        links = self.kept.values()
        assert self.recent_bytes == sum(link.size_bytes for link in links if link.is_recent)
        assert self.pinned_bytes == sum(link.size_bytes for link in links if not link.is_recent)
        assert self.shared_bytes == sum((count - 1) * entries.size_bytes for entries, count in self._ends.items())
        assert sum(self._ends.values()) == len(self.latest) + sum(link.is_end for link in links)
        assert all(link.is_recent or self.is_pinned(link.revision) for link in links)
