"""The format of removals: why a key lost its value, and when. A miss reports this cause.

A removal is seven bytes, or empty if the cause is not known. A later removal compares higher.

    0..6   unix ms
    6      the cause. `RETOLD` is added if an update has copied the removal from what it read

Ghosts, tombstones and version floors only carry removals along. A removal never decides which record wins.

The value of a tombstone is empty, a removal, or only the cause `DELETED`, whose time is that of the version. Updates
write such values from cluster version 4 on. An empty value is a deletion unless an update has made it, because updates
also write tombstones that only make a miss final.
"""

from typing import Final

from zephyr.protocol.model import Version
from zephyr.store.record import (
    DEADLINE_END,
    FLAG_ORIGIN,
    FLAG_TOMBSTONE,
    FLAGS_AT,
    HEADER_BYTES,
    VERSION_BYTES,
    record_value_at,
    version_is_of_update,
)

UNKNOWN: Final = 0
"""Causes are numbers, which index `CAUSES`."""
EXPIRED: Final = 1
EVICTED: Final = 2
DELETED: Final = 3
FLUSHED: Final = 4
CAUSES: Final[tuple[str, ...]] = ("unknown", "expired", "evicted", "deleted", "flushed")
"""The names of the causes in headers, metrics and admin endpoints."""
RETOLD: Final = 8
TIME_BYTES: Final = 6
REMOVAL_BYTES: Final = TIME_BYTES + 1
DELETION: Final = bytes([DELETED])
"""The value of the tombstone of an update that has deleted its key."""
_CAUSE_BITS: Final = 0xFF ^ RETOLD
_ORIGIN_END: Final = HEADER_BYTES + 1 + VERSION_BYTES
_EXPIRY: Final = bytes([EXPIRED])
_EVICTION: Final = bytes([EVICTED])
_FLUSH: Final = bytes([FLUSHED])


def removal_cause(removal: bytes) -> int:
    """Return the cause in a removal. Bytes from a peer may be anything, and then it is `UNKNOWN`."""
    if len(removal) != REMOVAL_BYTES:
        return UNKNOWN
    cause = removal[TIME_BYTES] & _CAUSE_BITS
    return cause if cause <= FLUSHED else UNKNOWN


def removal_unix_ms(removal: bytes) -> int:
    """Return the time of a removal."""
    return int.from_bytes(removal[:TIME_BYTES], "big")


def is_retold(removal: bytes) -> bool:
    """Return whether an update copied this known removal, which then says nothing of its node or of its version."""
    return removal[TIME_BYTES] & RETOLD != 0


def retold(removal: bytes) -> bytes:
    """Return the value of a tombstone that makes a miss with this removal final."""
    return removal[:TIME_BYTES] + bytes([removal[TIME_BYTES] | RETOLD]) if removal_cause(removal) else b""


def expiry_removal(record: bytes) -> bytes:
    """Return the removal of a value whose TTL has ended."""
    return record[HEADER_BYTES:DEADLINE_END] + _EXPIRY


def eviction_removal(now_unix_ms: int) -> bytes:
    """Return the removal of a value that is evicted now."""
    return now_unix_ms.to_bytes(TIME_BYTES, "big") + _EVICTION


def flush_removal(version: Version) -> bytes:
    """Return the removal of the keys under a flush mark."""
    return version[:TIME_BYTES] + _FLUSH


def tombstone_removal(record: bytes) -> bytes:
    """Return the removal in a tombstone."""
    if len(record) == HEADER_BYTES:
        return b"" if version_is_of_update(record) else record[:TIME_BYTES] + DELETION
    is_usual = record[FLAGS_AT] == FLAG_TOMBSTONE | FLAG_ORIGIN and record[HEADER_BYTES] == VERSION_BYTES
    start = _ORIGIN_END if is_usual else record_value_at(record)
    if len(record) == start + 1 and record[start] == DELETED:
        return record[:TIME_BYTES] + DELETION
    value = record[start:]
    return value if removal_cause(value) else b""


def after_all_removals(unix_ms: int) -> bytes:
    """Return bytes that are higher than all removals up to that millisecond, and lower than all later ones."""
    return unix_ms.to_bytes(TIME_BYTES, "big") + b"\xff"
