"""The unpacked form of a live record, on which updates work. None stands for an absent or deleted key."""

from __future__ import annotations

from typing import ClassVar

from zephyr.protocol.model import Version
from zephyr.protocol.plain import Plain
from zephyr.store.record import (
    ValueType,
    pack_record,
    record_extensions,
    record_is_tombstone,
    record_type,
    unpack_record,
)


class Entry(Plain):
    """A value and its attributes. It never changes."""

    FIELDS: ClassVar[tuple[str, ...]] = ("value", "content_type", "expires_unix_ms", "value_type", "extensions")

    def __init__(
        self,
        value: bytes,
        content_type: bytes = b"",
        expires_unix_ms: int = 0,
        value_type: ValueType = ValueType.STRING,
        extensions: bytes = b"",
    ) -> None:
        self.value = value
        self.content_type = content_type
        """Empty for application/octet-stream."""
        self.expires_unix_ms = expires_unix_ms
        """0 for no expiry."""
        self.value_type = value_type
        self.extensions = extensions
        """As `record_extensions` returns them. They encode the type, and whatever a later release adds."""

    def with_expiry(self, expires_unix_ms: int) -> Entry:
        """Return the entry with another expiry."""
        return Entry(self.value, self.content_type, expires_unix_ms, self.value_type, self.extensions)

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
