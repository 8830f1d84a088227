"""Keys, and the databases that they belong to.

HTTP can store any bytes as a key, so no prefix is free to name a database. A key of database 0 is plain `bytes`, as in
cluster version 1. A key of another database is a `DatabaseKey`, which travels as the array [database, name]. Most code
only compares, measures and passes on keys, and need not tell the two apart.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from zephyr.config import KEY_BYTES_MAX

DATABASES = 16
"""As in Redis. HTTP uses database 0."""
ALL_DATABASES = -1
"""In place of a database, for a flush."""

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
DATABASE_KEY_BYTES = 32
"""Memory of a `DatabaseKey` without its name."""


def in_database(database: int, name: bytes) -> Key:
    """Return the key with this name in a database."""
    return DatabaseKey(database, name) if database else name


def key_name(key: Key) -> bytes:
    """Return a key without its database."""
    return key if isinstance(key, bytes) else key.name


def key_database(key: Key) -> int:
    """Return the database of a key."""
    return 0 if isinstance(key, bytes) else key.database
