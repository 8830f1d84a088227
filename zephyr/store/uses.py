"""When each value was last used, and which uses the key's other owners should hear of.

A *use* is a read that finds the value, or an overwrite. The times are kept in packed buckets, as a fingerprint of the
key and unix ms. That takes `USE_BYTES` for a used key and nothing for the others; a dict would take 40 for each.

Only one owner serves a read, so it reports the use to the others (`zephyr.replication.repair.use_reports`). It reports
the first read of a key in each *period*. A period ends when a share of the memory has been written, so reports keep
pace with eviction, and a hot key costs no more than a lukewarm one.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Iterator
from typing import Final

from mmh3 import mmh3_32_digest

from zephyr.protocol.keys import Key
from zephyr.store.compaction import Move

_FINGERPRINT_BYTES: Final = 4
_TIME_BYTES: Final = 6
USE_BYTES: Final = _FINGERPRINT_BYTES + _TIME_BYTES
MEMORY_PER_BUCKET_BYTES = 32 << 10
"""With the smallest entries, a bucket has about 150 keys."""
BUCKETS_MAX = 1 << 20
PERIOD_SHARE = 1 / 16
"""A period ends when new entries have taken this share of the memory, or after `PERIOD_MAX_MS`."""
PERIOD_MAX_MS = 60_000
UNREPORTED_MAX: Final = 16_384
"""Limit of reads that wait to be reported. Further keys are reported when they are read in a later period."""


class Uses:
    """The last use of each used value."""

    def __init__(self, memory_bytes: int) -> None:
        self.unreported: list[tuple[int, Key]] = []
        """(slot, key) of the reads to report."""
        self.now_ms = 0
        """The store's latest reading of the clock."""
        self._now = bytes(_TIME_BYTES)
        self._count = min(memory_bytes // MEMORY_PER_BUCKET_BYTES, BUCKETS_MAX) | 1
        self._buckets: list[bytearray | None] = [None] * self._count
        self._period_bytes = self._period_left_bytes = int(memory_bytes * PERIOD_SHARE)
        self._period_start_ms = 0
        self._period_start = self._now

    def touch(self, key: Key, now_unix_ms: int) -> bool:
        """Record a use. Return whether it is the key's first one in this period."""
        if now_unix_ms != self.now_ms:
            self.set_clock(now_unix_ms)
        if not isinstance(key, bytes):
            key = bytes(key)
        bucket = self._buckets[crc32(key) % self._count]
        at = bucket.find(mmh3_32_digest(key)) if bucket else -1
        if bucket is None or at % USE_BYTES:  # Not found, or found across two fields.
            self._set(key, self._now)
            return True
        time = slice(at + _FINGERPRINT_BYTES, at + USE_BYTES)
        is_first = not self._period_start <= bucket[time] <= self._now
        bucket[time] = self._now
        return is_first

    def merge(self, key: Key, used_ms: int) -> bool:
        """Record a use that another owner has seen. Return whether it is later than the known one."""
        used_ms = min(used_ms, self.now_ms)
        is_later = used_ms > self.last_ms(key)
        if is_later:
            self._set(bytes(key), used_ms.to_bytes(_TIME_BYTES, "big"))
        return is_later

    def last_ms(self, key: Key) -> int:
        """Return unix ms of a key's last use; 0 if it has none."""
        if not isinstance(key, bytes):
            key = bytes(key)
        bucket = self._buckets[crc32(key) % self._count]
        if not bucket or (at := _find(bucket, key)) < 0:
            return 0
        return int.from_bytes(bucket[at + _FINGERPRINT_BYTES : at + USE_BYTES], "big")

    def forget(self, key: Key) -> None:
        """Forget the use of a value that is gone."""
        if not isinstance(key, bytes):
            key = bytes(key)
        bucket = self._buckets[crc32(key) % self._count]
        if bucket and (at := _find(bucket, key)) >= 0:
            del bucket[at : at + USE_BYTES]

    def set_clock(self, now_unix_ms: int) -> None:
        """Take note of the time."""
        self.now_ms, self._now = now_unix_ms, now_unix_ms.to_bytes(_TIME_BYTES, "big")
        if not 0 <= now_unix_ms - self._period_start_ms < PERIOD_MAX_MS:
            self._begin_period()

    def count_written(self, size_bytes: int) -> None:
        """Count the memory of a new entry towards the end of the period."""
        self._period_left_bytes -= size_bytes
        if self._period_left_bytes <= 0:
            self._begin_period()

    def _begin_period(self) -> None:
        self._period_start_ms, self._period_start = self.now_ms, self._now
        self._period_left_bytes = self._period_bytes

    def _set(self, key: bytes, time: bytes) -> None:
        number = crc32(key) % self._count
        bucket = self._buckets[number]
        if bucket is None:
            bucket = self._buckets[number] = bytearray()
        at = _find(bucket, key)
        if at < 0:
            bucket += mmh3_32_digest(key) + time
        else:
            bucket[at + _FINGERPRINT_BYTES : at + USE_BYTES] = time

    def relocate(self, move: Move) -> Iterator[None]:
        """Move the buckets for compaction."""
        for number, bucket in enumerate(self._buckets):
            self._buckets[number] = move(bucket) if bucket else None
            yield

    def __len__(self) -> int:
        """Count the used keys. For tests."""
        return sum(len(bucket) for bucket in self._buckets if bucket) // USE_BYTES


def _find(bucket: bytearray, key: bytes) -> int:
    fingerprint = mmh3_32_digest(key)
    at = bucket.find(fingerprint)
    while at > 0 and at % USE_BYTES:
        at = bucket.find(fingerprint, at + 1)
    return at
