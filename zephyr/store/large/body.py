"""A body: the members of a large collection in one state, each with a value. It never changes.

One ordered map holds up to two entries for each member:

    key                           value        serves
    0, hash of 32 bits, member    its value    lookups, and scans: the hash is a cursor that holds at every owner
    1, value, member              empty        only in a *ranked* body, a sorted set: ranks and ranges
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from mmh3 import mmh3_32_digest
from msgspec.msgpack import Decoder, encode

from zephyr.store.large.ordered import EMPTY, Loader, Ordered

Changes: TypeAlias = dict[bytes, bytes | None]
"""Member -> its new value, or None to remove it."""

PAGE_BYTES_MAX: Final = 256 << 10
PAGE_LEAVES_MAX: Final = 256
"""Limits of a page of a snapshot, unless one leaf is larger. The receiver checks a page in about 1 ms."""
_BY_HASH: Final = b"\0"
_BY_VALUE: Final = b"\1"
_HASH_BYTES: Final = 4
_MEMBER_AT: Final = 1 + _HASH_BYTES
_unpack_page: Final[Callable[[bytes], list[bytes]]] = Decoder(list[bytes]).decode


class Body:
    """The members in one state."""

    def __init__(self, entries: Ordered, *, is_ranked: bool) -> None:
        self.entries = entries
        self.is_ranked = is_ranked
        self.count = entries.count // 2 if is_ranked else entries.count

    def get(self, member: bytes) -> bytes | None:
        """Return the value of a member."""
        return self.entries.get(_place(member))

    def items(self, start: int, stop: int) -> dict[bytes, bytes]:
        """Return members with their values, by their numbers in the order of hashes."""
        keys, values = self.entries.between(start, min(stop, self.count))
        return {keys[at][_MEMBER_AT:]: values[at] for at in range(len(keys))}

    def scan(self, cursor: int, count: int) -> tuple[int, dict[bytes, bytes]]:
        """Return the next cursor, which is 0 at the end, and at least `count` members from a cursor on."""
        start = self._number_at(cursor)
        if start + count >= self.count:
            return 0, self.items(start, self.count)
        last = self.entries.between(start + count - 1, start + count)[0][0]
        following = int.from_bytes(last[1:_MEMBER_AT], "big") + 1  # Members with one hash share a page.
        stop = self._number_at(following)
        return following if stop < self.count else 0, self.items(start, stop)

    def _number_at(self, cursor: int) -> int:
        if cursor >> 8 * _HASH_BYTES:
            return self.count
        return self.entries.rank(_BY_HASH + cursor.to_bytes(_HASH_BYTES, "big"))

    def rank(self, sort_key: bytes) -> int:
        """Return the number of members whose *sort key*, the value and then the member, is lower."""
        return self.entries.rank(_BY_VALUE + sort_key) - self.count

    def sort_keys(self, start: int, stop: int) -> list[bytes]:
        """Return the sort keys from one rank to before another."""
        return [key[1:] for key in self.entries.between(self.count + start, self.count + stop)[0]]

    def changed(self, changes: Changes) -> Body:
        """Return the body after some changes."""
        entries: dict[bytes, bytes | None] = {}
        for member, value in changes.items():
            place = _place(member)
            entries[place] = value
            if self.is_ranked:
                before = self.entries.get(place)
                if before is not None:
                    entries[_BY_VALUE + before + member] = None
                if value is not None:
                    entries[_BY_VALUE + value + member] = b""
        return Body(self.entries.changed(entries), is_ranked=self.is_ranked)

    def page(self, start: int) -> tuple[bytes, int]:
        """Return a page of a snapshot, and the start of the next one, or 0. The first page starts at 0."""
        leaves: list[bytes] = []
        size_bytes = 0
        for leaf, count in self.entries.leaves(start):
            size_bytes += len(leaf)
            if leaves and (size_bytes > PAGE_BYTES_MAX or len(leaves) == PAGE_LEAVES_MAX):
                return encode(leaves), start
            leaves.append(leaf)
            start += count
        return encode(leaves), 0


class Snapshot:
    """A body whose pages are arriving."""

    def __init__(self, state: bytes, *, is_ranked: bool) -> None:
        self.state = state
        self._is_ranked = is_ranked
        self._loader = Loader()

    @property
    def start(self) -> int:
        """The start of the next page."""
        return self._loader.count

    def takes(self, page: bytes, following: int) -> bool:
        """Add the next result of `Body.page`. Return False if it is malformed, and the snapshot is then useless."""
        try:
            leaves = _unpack_page(page)
            for leaf in leaves:
                self._loader.add(leaf)
        except ValueError:
            return False
        return bool(leaves) and following in (0, self.start)

    def finish(self) -> Body:
        """Return the body after its last page."""
        return Body(self._loader.finish(), is_ranked=self._is_ranked)


def empty_body(*, is_ranked: bool) -> Body:
    """Return a body without members."""
    return Body(EMPTY, is_ranked=is_ranked)


def _place(member: bytes) -> bytes:
    return _BY_HASH + mmh3_32_digest(member) + member
