"""Detects changes that race with a reader's request, by recording the versions reported while it is in flight."""

from math import inf
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.store.record import VERSION_ZERO
from zephyr.tracking.readers import TrackedRead, TrackingReader

HELD_MAX_S: Final = 0.5
"""With NOLOOP, an invalidation waits this long for the outcome that tells whether the change is the reader's own."""


class InFlightRequest:
    """A reader's running request, and the newest version of its key that was reported since it began."""

    def __init__(self, tracked_read: TrackedRead, key: Key, generation: int, *, is_read: bool, is_quiet: bool) -> None:
        self.tracked_read = tracked_read
        self.key = key
        self.generation = generation
        """The sum of the change counters of the feeds and the placements when the request began."""
        self.is_read = is_read
        self.is_quiet = is_quiet
        """Whether the request may write, and its reader has set NOLOOP."""
        self.newest = VERSION_ZERO
        """The highest version that was reported."""


class InFlightRequests:
    """Indexes the readers' running requests by key, and holds invalidations back for NOLOOP."""

    def __init__(self) -> None:
        self._by_key: dict[Key, dict[InFlightRequest, None]] = {}
        self._held_s: dict[InFlightRequest, float] = {}
        """Request that holds an invalidation back -> time of the first `poll` since then; infinite before that."""

    def add(self, flight: InFlightRequest) -> None:
        """Note a request, before any owner is asked."""
        self._by_key.setdefault(flight.key, {})[flight] = None

    def remove(self, flight: InFlightRequest) -> bool:
        """Remove a finished request. Return whether it has held an invalidation back."""
        del self._by_key[flight.key][flight]
        if not self._by_key[flight.key]:
            del self._by_key[flight.key]
        return self._held_s.pop(flight, None) is not None

    def report(self, key: Key, version: Version) -> int:
        """Note a version, and return the number of its key's requests."""
        flights = self._by_key.get(key)
        if flights is None:
            return 0
        for flight in flights:
            flight.newest = max(flight.newest, version)
        return len(flights)

    def holds_back(self, reader: TrackingReader, key: Key) -> bool:
        """Return whether an invalidation waits for the outcome of the reader's own write to this key."""
        for flight in self._by_key.get(key) or {}:
            if flight.is_quiet and flight.tracked_read.reader is reader:
                self._held_s.setdefault(flight, inf)
                return True
        return False

    def poll(self, now_s: float) -> None:
        """Release the invalidations that slow writes hold back."""
        for flight, since_s in [*self._held_s.items()]:
            self._held_s[flight] = min(since_s, now_s)
            if now_s > since_s + HELD_MAX_S:
                del self._held_s[flight]
                flight.tracked_read.reader.tell(flight.key, "change")
