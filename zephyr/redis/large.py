"""The large form of hashes, sets and sorted sets: a working copy on top of a body (`zephyr.store.large`).

A collection becomes large with the change that takes it beyond `--packed-max`, and stays so until it is empty, or
one command removes most of a sorted set.
"""

# ruff: noqa: D102  # `zephyr.redis.collection` describes the methods
from __future__ import annotations

from typing import Final

from zephyr.config import Settings
from zephyr.protocol.limits import step_bytes_max
from zephyr.protocol.model import Version
from zephyr.protocol.versions import needs_version
from zephyr.redis.collection import Collection, Kind, Members, Ranked
from zephyr.redis.replies import CommandError, LimitError
from zephyr.store.entry import Entry
from zephyr.store.large.body import Body, Changes, empty_body
from zephyr.store.large.head import NO_STATE, join_steps, pack_step, state_of
from zephyr.store.record import head_extensions

PACKED_MEMBER_BYTES: Final = 32
"""A member counts as at least this large for `--packed-max`, because decoding costs by the member."""
MEMBER_BYTES: Final = 16
"""About what an entry of a body takes beyond its member and its value."""
PAGE_BYTES_USUAL: Final = 512 << 10
"""A page of a scan has fewer members than its COUNT if that many of average size exceed this."""


class Growth:
    """The limits of large collections at one node, and the round that changes them."""

    def __init__(self, settings: Settings) -> None:
        self.state: Version = NO_STATE
        """The version of the round."""
        self._packed_max = settings.packed_max
        self._value_max = settings.value_max
        self._collection_max = max(settings.collection_max, settings.value_max)
        self.step_bytes_max = step_bytes_max(settings.value_max)

    def check(self, members: Members, more_bytes: int) -> None:
        """Refuse a change that makes a collection too large."""
        if members.size_bytes + more_bytes > self._collection_max:
            raise CommandError(
                f"ERR the collection would be larger than {self._collection_max} bytes (--collection-max)"
            )

    def is_large(self, collection: Collection) -> bool:
        """Return whether a changed collection is stored in the large form."""
        if isinstance(collection, LargeMembers) or not isinstance(collection, Members):
            return isinstance(collection, LargeMembers)
        size_bytes = collection.size_bytes
        return (
            size_bytes > self._value_max or max(size_bytes, collection.count() * PACKED_MEMBER_BYTES) > self._packed_max
        )

    def head_entry(self, entry: Entry, members: Members) -> Entry:
        """Return the entry of a changed collection. Its step includes the earlier changes of the round."""
        if isinstance(members, LargeMembers):
            body, before = members.body(), members.step
            step = pack_step(state_of(before), self.state, members.changes, body)
            step = join_steps([before, step]) if state_of(before) == self.state else step
        else:
            _check_step(members.size_bytes, self.step_bytes_max)
            changes: Changes = {**members.items()}
            body = empty_body(is_ranked=isinstance(members, Ranked)).changed(changes)
            step = pack_step(NO_STATE, self.state, changes, body)
        extensions = head_extensions(entry.value_type)
        return Entry(step, entry.content_type, entry.expires_unix_ms, entry.value_type, extensions, body)


def _check_step(size_bytes: int, bytes_max: int) -> None:
    if size_bytes > bytes_max:
        raise LimitError(f"ERR one atomic step may change {bytes_max} bytes of members; nothing was changed")


class LargeMembers(Ranked):
    """A large collection of any kind. Only a sorted set has ranks. Changes reach the body together, and late."""

    def __init__(self, kind: Kind, body: Body, step: bytes, growth: Growth | None) -> None:
        super().__init__(kind, body.entries.size_bytes)
        self.step = step
        """The step that has led to the body as it was opened."""
        self.changes: Changes = {}
        self._growth = growth
        self._changed_bytes = 0
        self._body = body
        self._count = body.count
        self._pending: Changes = {}
        """The changes that `_body` does not have yet."""
        self._known: Changes = {}
        """The members that were read or changed, because commands do both."""

    def body(self) -> Body:
        """Return the body with all changes so far."""
        if self._pending:
            self._body, self._pending = self._body.changed(self._pending), {}
            self.size_bytes = self._body.entries.size_bytes
        return self._body

    def count(self) -> int:
        return self._count

    def get(self, member: bytes) -> bytes | None:
        if member in self._known:
            return self._known[member]
        value = self._known[member] = self._body.get(member)
        return value

    def set(self, member: bytes, value: bytes) -> None:
        self._change(member, value)

    def delete(self, member: bytes) -> bool:
        exists = self.get(member) is not None
        if exists:
            self._change(member, None)
        return exists

    def _change(self, member: bytes, value: bytes | None) -> None:
        if self._growth is None:
            raise LimitError(f"ERR {needs_version(3, 'a large collection')}")
        old = self.get(member)
        self._count += (value is not None) - (old is not None)
        self.size_bytes += self._memory(member, value) - self._memory(member, old)
        if member in self.changes:
            self._changed_bytes -= self.kind.item_bytes(member, self.changes[member] or b"")
        self._changed_bytes += self.kind.item_bytes(member, value or b"")
        _check_step(self._changed_bytes, self._growth.step_bytes_max)
        self._known[member] = self._pending[member] = self.changes[member] = value

    def _memory(self, member: bytes, value: bytes | None) -> int:
        return 0 if value is None else (len(member) + len(value) + MEMBER_BYTES) * (2 if self._body.is_ranked else 1)

    def items(self) -> dict[bytes, bytes]:
        return self.body().items(0, self._count)

    def some_items(self, start: int, stop: int) -> dict[bytes, bytes]:
        return self.body().items(start, stop)

    def member_at(self, index: int) -> bytes:
        return next(iter(self.body().items(index, index + 1)))

    def scan(self, cursor: int, count: int) -> tuple[int, dict[bytes, bytes]]:
        body = self.body()
        return body.scan(cursor, min(count, 1 + PAGE_BYTES_USUAL * body.count // body.entries.size_bytes))

    def rank(self, sort_key: bytes) -> int:
        return self.body().rank(sort_key)

    def between(self, start: int, stop: int) -> list[bytes]:
        return self.body().sort_keys(start, stop)
