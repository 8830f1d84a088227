"""How a command on several keys makes one reply of those for each key.

Sets can have millions of members, so each function is a generator that pauses after each full `ITEMS_PER_STEP`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Any, Final, TypeAlias

from zephyr.redis.replies import OK, Array, Reply

Combining: TypeAlias = Generator[None, None, Reply]
Combine: TypeAlias = Callable[[list[Any]], Combining]

ITEMS_PER_STEP: Final = 2048


def _pieces(items: list[Any]) -> Iterator[list[Any]]:
    for start in range(0, len(items), ITEMS_PER_STEP):
        yield items[start : start + ITEMS_PER_STEP]


def total(numbers: list[Any]) -> Combining:
    """DEL and EXISTS."""
    result = 0
    for piece in _pieces(numbers):
        result += sum(piece)
        if len(piece) == ITEMS_PER_STEP:
            yield
    return result


def all_ok(_replies: list[Any]) -> Combining:
    """MSET."""
    yield from ()
    return OK


def joined(arrays: list[Any]) -> Combining:
    """MGET."""
    values: list[Reply] = []
    for piece in _pieces(arrays):
        values += [array[0] for array in piece]
        if len(piece) == ITEMS_PER_STEP:
            yield
    return values


def union(sets: list[Any]) -> Combining:
    """SUNION."""
    seen: set[bytes] = set()
    members: list[bytes | float] = []
    for place, one in enumerate(sets):
        for piece in _pieces(one.items):
            members += [member for member in piece if member not in seen]
            if place < len(sets) - 1:
                seen.update(piece)
            if len(piece) == ITEMS_PER_STEP:
                yield
    return Array(members, is_pairs=False)


def intersection(sets: list[Any]) -> Combining:
    """SINTER."""
    return _filtered(sets, keeps_common=True)


def difference(sets: list[Any]) -> Combining:
    """SDIFF."""
    return _filtered(sets, keeps_common=False)


def _filtered(sets: list[Any], *, keeps_common: bool) -> Combining:
    """Return the members of the first set that each other set has, or that none has."""
    members: list[bytes | float] = sets[0].items
    for other in sets[1:]:
        if not members:
            break
        theirs: set[Any] = set()
        for piece in _pieces(other.items):
            theirs.update(piece)
            if len(piece) == ITEMS_PER_STEP:
                yield
        left: list[bytes | float] = []
        for piece in _pieces(members):
            left += [member for member in piece if (member in theirs) == keeps_common]
            if len(piece) == ITEMS_PER_STEP:
                yield
        members = left
    return Array(members, is_pairs=False)
