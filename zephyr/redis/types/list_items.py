"""The working copy of a list. A short command touches only the items that it names, however long the list is.

The list stays packed for its first few uses: a read decodes only its span, and a change copies the bytes around it.
A block with more uses decodes it once, into a deque, so that each further one at either end costs nothing more.
"""

from collections import deque
from itertools import islice
from typing import Final

from msgspec.msgpack import encode

from zephyr.redis.draft import WORK_MAX, Draft
from zephyr.redis.replies import ITEM_BYTES, UnsupportedError, packed_bytes
from zephyr.redis.types.collection import Collection, CollectionType
from zephyr.redis.types.packed import decode_array
from zephyr.resources.slices import ITEM_WORK
from zephyr.store.packed_items import ARRAY, array_header, read_header, skip

PACKED_USES_MAX: Final = 8
STEP_WORK: Final = 8
"""The work of stepping over an item."""
_MALFORMED: Final = "ERR the stored list is malformed"


class ListItems(Collection):
    """The items of a list. Indexes are within the list, and `key` is the draft that pays for the work."""

    def __init__(self, kind: CollectionType, packed: bytes) -> None:
        """Raises `ValueError` unless the bytes begin like a list."""
        super().__init__(kind, ITEM_BYTES + len(packed))
        self._packed = packed
        self._count, self._first_at = read_header(packed, 0, ARRAY)
        self._known, self._known_at = 0, self._first_at
        """An index whose position is known, and that position."""
        self._uses = 0
        self._decoded: deque[bytes] | None = None

    def count(self) -> int:
        """Return the number of items."""
        return self._count

    def decoded_count(self) -> int:
        """Return 0, because opening a list decodes nothing."""
        return 0

    def encode(self) -> bytes:
        """Return the packed form."""
        return self._packed if self._decoded is None else encode([*self._decoded])

    def span(self, key: Draft, start: int, stop: int) -> list[bytes]:
        """Return the items from one index to before another."""
        if start >= stop:
            return []
        items = self._use(key)
        if items is None:
            begin, end = self._position(key, start), self._position(key, stop)
            return _decoded(b"".join([array_header(stop - start), memoryview(self._packed)[begin:end]]))
        self._turn(key, items, -start)
        found = list(islice(items, stop - start))
        items.rotate(start)
        return found

    def splice(self, key: Draft, start: int, stop: int, new: list[bytes]) -> None:
        """Replace the items from one index to before another."""
        if start == stop and not new:
            return
        items, count = self._use(key), self._count + len(new) - (stop - start)
        if items is None:
            begin, end = self._position(key, start), self._position(key, stop)
            view, header, added = memoryview(self._packed), array_header(count), encode(new)
            key.spend(len(self._packed))
            added = added[len(array_header(len(new))) :]
            self._packed = b"".join([header, view[self._first_at : begin], added, view[end:]])
            self._known, self._known_at, self._first_at = 0, len(header), len(header)
            self.size_bytes += len(added) - (end - begin)
        else:
            self._turn(key, items, -start)
            for _ in range(stop - start):
                self.size_bytes -= packed_bytes(items.popleft())
            items.extendleft(reversed(new))
            items.rotate(start)
            self.size_bytes += sum([packed_bytes(item) for item in new])
        self._count = count

    def _use(self, key: Draft) -> deque[bytes] | None:
        """Return the decoded items, unless the list stays packed for this use."""
        self._uses += 1
        if self._decoded is None and self._uses > PACKED_USES_MAX:
            key.spend(min(self._count * ITEM_WORK, WORK_MAX // 4))
            self._decoded, self._packed = deque(_decoded(self._packed)), b""
        return self._decoded

    def _turn(self, key: Draft, items: deque[bytes], steps: int) -> None:
        """Rotate the deque, which takes the shorter way round."""
        key.spend(min(abs(steps), self._count - abs(steps)) * STEP_WORK)
        items.rotate(steps)

    def _position(self, key: Draft, index: int) -> int:
        if index == self._count:
            return len(self._packed)
        known, at = (self._known, self._known_at) if self._known <= index else (0, self._first_at)
        key.spend((index - known) * STEP_WORK)
        try:
            self._known, self._known_at = index, skip(self._packed, at, index - known)
        except ValueError:
            raise UnsupportedError(_MALFORMED) from None
        return self._known_at


def _decoded(packed: bytes) -> list[bytes]:
    try:
        return decode_array(packed)
    except ValueError:
        raise UnsupportedError(_MALFORMED) from None
