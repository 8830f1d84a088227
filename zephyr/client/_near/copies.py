"""The copies that one stream of changes keeps fresh, without I/O or a clock.

See docs/internals/decisions/client.md#near-cache.

A copy is served only within `LEASE_S` of the later of two moments: the start of its read, and the stream's watermark.
That one rule bounds staleness, whatever dies, hangs or is delayed.

    a key has         until                                          and then has
    nothing           a read begins                                  a reservation
    a reservation     that read ends with something to keep          a copy
                      it ends otherwise, or any change is named      nothing
    a copy            a higher version is named, or it is evicted    nothing
                      a read begins while it cannot be served        a reservation

A cached miss is a copy without a version, so any change drops it. A key without a copy may be remembered in `refills`.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Any, NamedTuple

from zephyr.client._near.events import Event
from zephyr.client._near.refills import KEY_BYTES, KEYS_MAX, Refills

STALE_MAX_S = 1.0
CLOCK_JUMP_S = 0.04
"""Clocks that part by less than this count as steady, so a sleep this short can go unnoticed."""
LEASE_S = 0.95
assert LEASE_S + CLOCK_JUMP_S < STALE_MAX_S
CLOCK_RATE = 0.999
"""A node's seconds count as this much, because its clock may run faster than ours."""
COPY_BYTES = 500
"""The memory of a copy beyond its key and value."""
assert KEY_BYTES <= COPY_BYTES  # So remembering the key of a dropped copy needs no room.
LARGEST_SHARE = 1 / 4
"""One copy takes at most this share of the memory."""


class Reading(NamedTuple):
    """What a read has found."""

    body: bytes | None
    """None for a miss."""
    content_type: str = ""
    version: str = ""
    ttl_s: float = inf
    order: str = ""
    """The order that the result of a cached function records (`zephyr.client._memoize.keys`)."""


class Copy:
    """A value or a miss. Until its read has ended, it is only a reservation."""

    __slots__ = (
        "body", "content_type", "decoded", "expires_s", "is_used", "key", "order", "read_s", "size_bytes",
        "unused_refills", "version",
    )  # fmt: skip

    def __init__(self, key: bytes, read_s: float) -> None:
        self.key = key
        self.read_s = read_s
        self.expires_s = -inf
        self.body: bytes | None = None
        self.content_type = self.version = self.order = ""
        self.decoded: tuple[object, Callable[[], Any] | None] = Copy, None
        """Who has last decoded the value, and what gives that reader's callers their result."""
        self.size_bytes = 0
        self.is_used = False
        self.unused_refills = 0
        """The refills of this key since somebody last asked for it. A use of this copy shows only in `is_used`."""


class Copies:
    """The copies and reservations of one stream. Only `find` may run beside another method."""

    def __init__(self, asked_s: float, bytes_max: int, refills: Refills | None = None) -> None:
        """`asked_s` is when the stream was requested, by our monotonic clock. `bytes_max` includes the refills."""
        self.asked_s = self.sent_s = asked_s
        """The second is when the latest event was sent, at the earliest."""
        self.size_bytes = 0
        self._bytes_max = bytes_max
        self._refills = refills or Refills(bytes_max)
        self._by_key: OrderedDict[bytes, Copy] = OrderedDict()
        self._lease_ends_s = -inf

    def find(self, key: bytes, now_s: float, stale_s: float = 0.0) -> Copy | None:
        """Return a copy that may be served now, and has more than `stale_s` of its TTL left."""
        lease_ends_s = self._lease_ends_s  # First, because another thread may drop the copy and then renew the lease.
        copy = self._by_key.get(key)
        if copy is None or now_s + stale_s >= copy.expires_s:
            return None
        if now_s >= lease_ends_s and now_s >= copy.read_s + LEASE_S:
            return None
        copy.is_used = True
        return copy

    def reserve(self, key: bytes, now_s: float) -> Copy | None:
        """Reserve a key's place before its read is sent, unless a usable copy or a recent read has it."""
        other = self._by_key.get(key)
        if other is not None and (now_s < other.read_s + LEASE_S if other.expires_s == -inf else self.find(key, now_s)):
            return None
        self.drop(key)
        self._refills.discard(key)
        return self._place(key, now_s)

    def reserve_refills(self, now_s: float) -> list[Copy]:
        """Reserve the places of one batch of remembered keys, unless their copies would last only for a second."""
        if now_s >= self._lease_ends_s:
            return []
        places = []
        for key, unused_refills in self._refills.take():
            places.append(place := self._place(key, now_s))
            place.unused_refills = unused_refills + 1
        return places

    def _place(self, key: bytes, now_s: float) -> Copy:
        copy = self._by_key[key] = Copy(key, now_s)
        self._resize(copy, COPY_BYTES + len(key))
        return copy

    def fill(self, copy: Copy, reading: Reading | None) -> None:
        """End a reservation, if it still stands. Without a reading, its place becomes free."""
        if self._by_key.get(copy.key) is not copy:
            return
        size_bytes = copy.size_bytes + (len(reading.body or b"") + len(reading.content_type) if reading else 0)
        if reading is None or size_bytes > self._bytes_max * LARGEST_SHARE:
            self.drop(copy.key)
            return
        copy.body, copy.content_type, copy.version, ttl_s, copy.order = reading
        copy.expires_s = copy.read_s + ttl_s * CLOCK_RATE - CLOCK_JUMP_S  # Last, because this lets `find` serve it.
        self._resize(copy, size_bytes)

    def try_grow(self, copy: Copy, decoded_bytes: int) -> bool:
        """Count the memory of a copy's decoded form, in the place of an earlier one. Return whether it fits."""
        size_bytes = COPY_BYTES + len(copy.key) + len(copy.body or b"") + len(copy.content_type) + decoded_bytes
        if self._by_key.get(copy.key) is not copy or size_bytes > self._bytes_max * LARGEST_SHARE:
            return False
        self._resize(copy, size_bytes)
        return True

    def apply(self, event: Event) -> None:
        """Drop what an event outdates, and only then prolong the rest."""
        self.sent_s = self.asked_s + event.sent_s * CLOCK_RATE
        if event.is_reset:
            self.clear()
        for key, version in event.changes.items():
            if (copy := self._by_key.get(key)) is not None and copy.version < version:
                self.outdate(key)
        self._lease_ends_s = self.asked_s + event.watermark_s * CLOCK_RATE + LEASE_S

    def outdate(self, key: bytes) -> None:
        """Drop the copy or reservation of a key that has changed, and remember the key if it had a value.

        After a miss or a reservation, nothing is known of the new value's size.
        """
        if (copy := self._by_key.get(key)) is not None:
            self.drop(key)
            if copy.body is not None:
                self._remember(copy, self.sent_s)

    def remember_all(self, now_s: float) -> None:
        """Remember the keys of the latest copies, which are about to end with their stream."""
        for copy in reversed([*islice(reversed(self._by_key.values()), KEYS_MAX)]):
            self._remember(copy, now_s)

    def _remember(self, copy: Copy, now_s: float) -> None:
        if now_s < copy.expires_s:
            self._refills.add(copy.key, len(copy.body or b""), 0 if copy.is_used else copy.unused_refills)

    def drop(self, key: bytes) -> None:
        """Remove a key's copy or reservation."""
        if (copy := self._by_key.pop(key, None)) is not None:
            self.size_bytes -= copy.size_bytes

    def clear(self) -> None:
        """Remove all copies and reservations."""
        self._by_key, self.size_bytes = OrderedDict(), 0

    def _resize(self, copy: Copy, size_bytes: int) -> None:
        """Make room by evicting the oldest copies. This one, and those used since their turn, get a second chance."""
        self.size_bytes += size_bytes - copy.size_bytes
        copy.size_bytes = size_bytes
        chances = len(self._by_key)
        while self.size_bytes + self._refills.size_bytes > self._bytes_max and self._by_key:
            key, oldest = next(iter(self._by_key.items()))
            if (oldest.is_used or oldest is copy) and chances:
                if oldest.is_used:
                    oldest.unused_refills = 0
                oldest.is_used, chances = False, chances - 1
                self._by_key.move_to_end(key)
            else:
                self.drop(key)
