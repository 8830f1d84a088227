"""Active defragmentation, as in Redis: reallocates the store's small objects so that CPython can free arenas.

CPython keeps objects of up to 512 bytes in *pools* of 16 KiB, and pools in *arenas* of 1 MiB. It frees only empty
arenas, and larger objects cannot use them. When a cache of small values fills up with large ones, the few small values
that stay in use therefore pin all of their former memory.

A new object takes a gap in a pool that is in use, or else a new pool in the fullest arena. Defragmentation replaces
each small object by an equal one, in three passes:

1. The copies fill the gaps of some pools, and the other pools become empty.
2. The originals are kept as *ballast*, so the copies use up the remaining gaps.
3. The same again. Without gaps, the copies go to the fullest arenas. Then the ballast is released.

Only addresses change. With another allocator, defragmentation is useless but harmless.
"""

from collections.abc import Callable, Iterator, Sequence
from copy import copy
from sys import getsizeof
from typing import Any, Final, TypeAlias

from zephyr.protocol.keys import DatabaseKey
from zephyr.store.untracked import untracked

SMALL_BYTES_MAX: Final = 512
SLICE_OBJECTS: Final = 1000
"""Objects that one slice examines, in 1 to 2 ms."""

Move: TypeAlias = Callable[[Any], Any]
"""Returns an equal object at a new address, or the same object if it is large."""


class _Mover:
    def __init__(self) -> None:
        self.count = 0
        self.ballast: list[object] = untracked([])
        self.moved_bytes = self.ballast_left_bytes = 0

    def move(self, original: Any) -> Any:
        self.count += 1
        size_bytes = getsizeof(original)
        if isinstance(original, bytes) and size_bytes > SMALL_BYTES_MAX:
            return original
        self.moved_bytes += size_bytes
        if self.ballast_left_bytes > 0:
            self.ballast_left_bytes -= size_bytes
            self.ballast.append(original)
        if isinstance(original, bytes):
            return bytes(memoryview(original))
        if isinstance(original, DatabaseKey):
            return DatabaseKey(original.database, self.move(original.name))
        if isinstance(original, int):
            return original + 0
        # `dict(original)` can choose a table of twice the size, for which a full store would evict.
        return untracked(dict(original.items())) if isinstance(original, dict) else copy(original)


def compact(parts: Sequence[Callable[[Move], Iterator[None]]], ballast_bytes_max: int) -> Iterator[None]:
    """Compact the objects of `parts`, and yield after each slice. The store may change between two slices."""
    mover = _Mover()
    for more_ballast_bytes in (0, ballast_bytes_max, 0):
        if more_ballast_bytes and 2 * mover.moved_bytes > more_ballast_bytes:
            return  # The arenas are too full: the copies would need new ones.
        mover.ballast_left_bytes += more_ballast_bytes
        for relocate in parts:
            for _ in relocate(mover.move):
                mover.count += 1
                if mover.count >= SLICE_OBJECTS:
                    mover.count = 0
                    yield
    while mover.ballast:
        del mover.ballast[-10 * SLICE_OBJECTS :]
        yield
