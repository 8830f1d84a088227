"""The unpacked form of a live record, on which updates work. None stands for an absent or deleted key."""

from __future__ import annotations

from typing import NamedTuple

from zephyr.protocol.model import Version
from zephyr.store.record import (
    ValueType,
    pack_record,
    record_extensions,
    record_is_tombstone,
    record_type,
    unpack_record,
)


class Entry(NamedTuple):
    """A value and its attributes."""

    value: bytes
    content_type: bytes = b""
    """Empty for application/octet-stream."""
    expires_unix_ms: int = 0
    """0 for no expiry."""
    value_type: ValueType = ValueType.STRING
    extensions: bytes = b""
    """As `record_extensions` returns them. They encode the type, and whatever a later release adds."""

    def with_value(self, value: bytes) -> Entry:
        """Return the entry with another value of the same type."""
        return Entry(value, self.content_type, self.expires_unix_ms, self.value_type, self.extensions)


def unpack_entry(record: bytes | None) -> Entry | None:
    """Return the entry in a record."""
    if not record or record_is_tombstone(record):
        return None
    expires_unix_ms, content_type, value = unpack_record(record)
    return Entry(value, content_type, expires_unix_ms, record_type(record), record_extensions(record))


def pack_entry(entry: Entry | None, version: Version, origin: Version = b"") -> bytes:
    """Return the record of an entry, or a tombstone."""
    if entry is None:
        return pack_record(version, b"", tombstone=True, origin=origin)
    return pack_record(
        version, entry.value, entry.expires_unix_ms, entry.content_type, extensions=entry.extensions, origin=origin
    )
