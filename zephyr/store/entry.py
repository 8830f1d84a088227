"""The unpacked form of a live record, for updates (atomic read-modify-writes). None is an absent or deleted key."""

from typing import ClassVar

from zephyr.protocol.model import Version
from zephyr.protocol.plain import Plain
from zephyr.store.compression import compress, expand
from zephyr.store.large.body import Body
from zephyr.store.large.head import empty_delta
from zephyr.store.record import (
    FLAG_COMPRESSED,
    FLAG_LARGE,
    FLAG_LOCK,
    LOCK_BYTES_MAX,
    ValueType,
    compressed_extension,
    pack_record,
    record_extensions,
    record_is_tombstone,
    record_type,
    split_compressed,
    unpack_stored,
    with_lock_extension,
)


class UnpackedEntry(Plain):
    """An immutable value with its content type, expiry and Redis type."""

    FIELDS: ClassVar[tuple[str, ...]] = ("value", "content_type", "expires_unix_ms", "value_type", "extensions")

    def __init__(  # noqa: PLR0917
        self,
        value: bytes,
        content_type: bytes = b"",
        expires_unix_ms: int = 0,
        value_type: ValueType = ValueType.STRING,
        extensions: bytes = b"",
        body: Body | None = None,
    ) -> None:
        self.value = value
        """The stored bytes, so that an update that keeps a compressed string need not expand it."""
        self.content_type = content_type
        """Empty for application/octet-stream."""
        self.expires_unix_ms = expires_unix_ms
        """0 for no expiry."""
        self.value_type = value_type
        self.extensions = extensions
        """As `record_extensions` returns them. They encode the type, and whatever a later release adds."""
        self.body = body
        """The members of a large collection, whose `value` is then a delta (`zephyr.store.large.head`)."""

    @property
    def is_head(self) -> bool:
        """Whether this is a large collection."""
        return bool(self.extensions) and self.extensions[0] & FLAG_LARGE != 0

    @property
    def is_compressed(self) -> bool:
        """Whether this is a string that only `expanded` can read."""
        return len(self.extensions) > 0 and self.extensions[0] & FLAG_COMPRESSED != 0

    @property
    def is_lock(self) -> bool:
        """Whether the value was created only if absent."""
        return len(self.extensions) > 0 and self.extensions[0] & FLAG_LOCK != 0

    def as_lock(self) -> UnpackedEntry:
        """Return the entry as a lock, unless it is too large for one."""
        if self.is_head or self.value_bytes() > LOCK_BYTES_MAX:
            return self
        extensions = with_lock_extension(self.extensions)
        return UnpackedEntry(self.value, self.content_type, self.expires_unix_ms, self.value_type, extensions)

    def value_bytes(self) -> int:
        """Return the length of the value as it was written."""
        return split_compressed(self.extensions)[0] if self.is_compressed else len(self.value)

    def compressed(self) -> UnpackedEntry:
        """Return the entry of a new string, compressed if that is worth it."""
        frame = None if self.extensions else compress(self.value)
        if frame is None:
            return self
        extensions = compressed_extension(len(self.value))
        return UnpackedEntry(frame, self.content_type, self.expires_unix_ms, self.value_type, extensions)

    def expanded(self) -> UnpackedEntry:
        """Return the entry with its value as it was written. Raises `DamagedValueError`."""
        return self.with_value(expand(self.value, self.value_bytes())) if self.is_compressed else self

    def with_body(self, body: Body) -> UnpackedEntry:
        """Return the entry of a head with its body, and without the change that has led to it."""
        delta = empty_delta(self.value)
        return UnpackedEntry(delta, self.content_type, self.expires_unix_ms, self.value_type, self.extensions, body)

    def with_expiry(self, expires_unix_ms: int) -> UnpackedEntry:
        """Return the entry with another expiry."""
        return UnpackedEntry(
            self.value, self.content_type, expires_unix_ms, self.value_type, self.extensions, self.body
        )

    def with_value(self, value: bytes) -> UnpackedEntry:
        """Return the entry with another value of the same type, which is not compressed."""
        extensions = split_compressed(self.extensions)[1] if self.is_compressed else self.extensions
        return UnpackedEntry(value, self.content_type, self.expires_unix_ms, self.value_type, extensions)


def unpack_entry(record: bytes | None) -> UnpackedEntry | None:
    """Return the entry in a record."""
    if not record or record_is_tombstone(record):
        return None
    expires_unix_ms, content_type, value = unpack_stored(record)
    return UnpackedEntry(value, content_type, expires_unix_ms, record_type(record), record_extensions(record))


def pack_entry(entry: UnpackedEntry | None, version: Version, origin: Version = b"", cause: bytes = b"") -> bytes:
    """Return the record of an entry, or a tombstone with `cause` as its value (`zephyr.store.removals`)."""
    if entry is None:
        return pack_record(version, cause, tombstone=True, origin=origin)
    return pack_record(
        version, entry.value, entry.expires_unix_ms, entry.content_type, extensions=entry.extensions, origin=origin
    )
