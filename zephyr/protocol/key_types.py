"""The types of keys. msgspec reads their annotations, so this module is never compiled."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct

from zephyr.config import DATABASES, KEY_BYTES_MAX

ORDINARY_DATABASES: Final = 16
"""As in Redis. HTTP uses database 0 by default. The further ones are atomic (`zephyr.protocol.keys`)."""


KeyName: TypeAlias = Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
"""A key as the user wrote it."""


class DatabaseKey(Struct, array_like=True, frozen=True, gc=False):
    """A key of a database other than 0."""

    database: Annotated[int, Meta(ge=1, lt=DATABASES)]
    name: KeyName

    def __len__(self) -> int:
        """Return the length of the name."""
        return len(self.name)

    def __bytes__(self) -> bytes:
        """Return bytes to hash where a collision does no harm. A key of database 0 may have the same."""
        return b"%c%b" % (self.database, self.name)


Key: TypeAlias = KeyName | DatabaseKey
