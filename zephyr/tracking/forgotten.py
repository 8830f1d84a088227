"""Follows an invalidation of everything with an invalidation of each key by name.

Lettuce and Redisson ignore the first kind, and would keep their copies for ever. Copies that wait for the second kind
are called forgotten. Their names are sent as fast as the reader takes them. Until then they stay in the tracking
table's memory, so a slow reader needs no further memory.
"""

from collections import OrderedDict

from zephyr.tracking.entries import ReaderCopies, TrackedEntry
from zephyr.tracking.readers import TrackedRead, TrackingReader


class FlushedCopies:
    """Queues each reader's forgotten copies until their keys have been invalidated by name."""

    def __init__(self) -> None:
        self._by_reader: dict[TrackingReader, list[ReaderCopies]] = {}
        """Each list is processed from its end."""
        self._ready: OrderedDict[TrackingReader, None] = OrderedDict()
        """The readers that may take further names."""

    def add(self, copies: ReaderCopies) -> None:
        """Queue a non-empty set of copies."""
        queue = self._by_reader.setdefault(copies.reader, [])
        queue.insert(len(queue) if copies.tracked_read is None else 0, copies)
        copies.reader.awaits_names = True
        self.resume(copies.reader)

    def of(self, tracked_read: TrackedRead) -> ReaderCopies | None:
        """Return the latest copies that wait for a reply, if they belong to this tracked read."""
        queue = self._by_reader.get(tracked_read.reader)
        return queue[0] if queue is not None and queue[0].tracked_read is tracked_read else None

    def resume(self, reader: TrackingReader) -> None:
        """Retry sending names to a reader."""
        if reader.awaits_names:
            self._ready[reader] = None

    def resume_all(self) -> None:
        """Retry sending names to all readers."""
        for reader in self._by_reader:
            self.resume(reader)

    def name_one(self) -> TrackedEntry | None:
        """Invalidate one copy by name, remove it, and return its entry. None if no reader is ready."""
        while self._ready:
            reader = next(iter(self._ready))
            tracked_read = self._by_reader[reader][-1].tracked_read
            if reader.takes_names() and (tracked_read is None or tracked_read.is_replied):
                entry = self._pop(reader)
                reader.name(entry.key)
                return entry
            del self._ready[reader]
        return None

    def drop_one(self) -> TrackedEntry | None:
        """Remove a copy without naming it, of the reader that has been behind for the longest time."""
        return self._pop(next(iter(self._by_reader))) if self._by_reader else None

    def _pop(self, reader: TrackingReader) -> TrackedEntry:
        queue = self._by_reader[reader]
        entry = queue[-1].pop()
        if not queue[-1].by_key:
            queue.pop()
        if not queue:
            del self._by_reader[reader]
            self._ready.pop(reader, None)
            reader.awaits_names = False
            reader.wake()
        return entry
