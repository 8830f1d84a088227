"""What commands see of a collection, whatever its form.

A hash, a set and a sorted set are each a map from members to values: a set's values are empty, and a sorted set's are
its scores. Each type has a *packed* form (`zephyr.redis.packed`), and these three also a *large* one
(`zephyr.redis.large`).
"""

from __future__ import annotations

from typing import Final

from zephyr.redis.replies import ITEM_BYTES, packed_bytes
from zephyr.store.entry import Entry
from zephyr.store.record import ValueType, type_extension

SCORE_BYTES: Final = 8


class Kind:
    """A type of collection, and the codec of its packed form. Each has a module (`zephyr.redis.kinds`)."""

    def __init__(self, value_type: ValueType, tag: bytes, version: int) -> None:
        self.value_type = value_type
        self.name = value_type.name.lower()
        self.tag = tag
        """The start of its DUMP."""
        self.version = version
        """The cluster version from which all members know it."""
        self.new_entry = Entry(b"", value_type=value_type, extensions=type_extension(value_type))

    def empty(self) -> Collection:
        """Return a new collection."""
        raise NotImplementedError

    def decode(self, packed: bytes) -> Collection:
        """Return the collection in a packed form. Raises `ValueError`."""
        raise NotImplementedError

    def encode(self, items: dict[bytes, bytes]) -> bytes:
        """Return the packed form of `Members` with these items."""
        raise NotImplementedError

    def item_bytes(self, member: bytes, value: bytes) -> int:
        """Return what a member adds to the packed form."""
        return packed_bytes(member) + packed_bytes(value)

    def load(self, packed: bytes) -> Collection:
        """Like `decode`, for a client's bytes. It checks all that commands rely on, and finds the exact size."""
        collection = self.decode(packed)
        if isinstance(collection, Members):
            items = collection.items()
            collection.size_bytes = ITEM_BYTES + sum([self.item_bytes(*item) for item in items.items()])
        return collection


class Collection:
    """The value of a key that is no string."""

    def __init__(self, kind: Kind, size_bytes: int = ITEM_BYTES) -> None:
        self.kind = kind
        self.size_bytes = size_bytes
        """An upper bound for the size of the packed form."""

    def count(self) -> int:
        """Return the number of members."""
        raise NotImplementedError

    def encode(self) -> bytes:
        """Return the packed form."""
        raise NotImplementedError


class Members(Collection):
    """A map from members to values."""

    def get(self, member: bytes) -> bytes | None:
        """Return the value of a member."""
        raise NotImplementedError

    def set(self, member: bytes, value: bytes) -> None:
        """Add a member, or change its value."""
        raise NotImplementedError

    def delete(self, member: bytes) -> bool:
        """Remove a member. Return whether it existed."""
        raise NotImplementedError

    def items(self) -> dict[bytes, bytes]:
        """Return a copy of all members and their values."""
        raise NotImplementedError

    def some_items(self, start: int, stop: int) -> dict[bytes, bytes]:
        """Like `items`, for the members that `member_at` numbers from `start` to before `stop`."""
        return self.items() if stop - start == self.count() else dict([*self.items().items()][start:stop])

    def member_at(self, index: int) -> bytes:
        """Return a member by any numbering from 0 that stays the same until the next change."""
        raise NotImplementedError

    def scan(self, cursor: int, count: int) -> tuple[int, dict[bytes, bytes]]:
        """Return the next cursor, which is 0 at the end, and a page of about `count` members.

        A scan from 0 returns each member that is present throughout, whichever owners serve its pages.
        """
        raise NotImplementedError

    def encode(self) -> bytes:
        """Return the packed form."""
        return self.kind.encode(self.items())


class Ranked(Members):
    """Members in the order of their *sort keys*: the value, of `SCORE_BYTES`, and then the member."""

    def rank(self, sort_key: bytes) -> int:
        """Return how many sort keys are lower than these bytes."""
        raise NotImplementedError

    def between(self, start: int, stop: int) -> list[bytes]:
        """Return the sort keys from one rank up to another, which is left out. Neither is negative."""
        raise NotImplementedError
