"""Hash ranges, which subdivide a slot in the same way on every node. They are the nodes of its Merkle tree.

A key has a *position* in its slot: 32 bits of its hash. A *range* is a number for a slot and an interval of positions.
The number of a slot is also the range of all its keys. Each range has 16 children, by the next four bits of the
position.
"""

from typing import Final

import mmh3

from zephyr.config import SLOTS
from zephyr.protocol.keys import Key

POSITION_BITS: Final = 32
POSITIONS: Final = 1 << POSITION_BITS
CHILD_BITS: Final = 4
CHILDREN: Final = 1 << CHILD_BITS
_RANGES: Final = SLOTS * (POSITIONS * CHILDREN - 1) // (CHILDREN - 1)
"""Number of ranges, down to those with a single position."""
_digest: Final = mmh3.mmh3_x64_128_digest


def key_hash_bytes(key: Key) -> bytes:
    """Return the 16 bytes of a key's hash, the lowest first."""
    if isinstance(key, bytes):
        return _digest(key)
    return _digest(key.name, key.database)


def key_position(key: Key) -> int:
    """Return the position of a key in its slot: bits 32 to 63 of its hash.

    A ghost (`zephyr.store.ghosts`) keeps only the lowest 64 bits, so its range is known without its key.
    """
    hashed = key_hash_bytes(key)
    return hashed[7] << 24 | hashed[6] << 16 | hashed[5] << 8 | hashed[4]


def is_range(number: int) -> bool:
    """Return whether a number from a peer or a file is a range."""
    return 0 <= number < _RANGES


def range_children(key_range: int) -> range:
    """Return the children of a range with more than one position, in the order of their positions."""
    first = SLOTS + key_range * CHILDREN
    return range(first, first + CHILDREN)


def range_parent(key_range: int) -> int:
    """Return the parent of a range that is not a whole slot."""
    return (key_range - SLOTS) >> CHILD_BITS


def range_slot(key_range: int) -> int:
    """Return the slot of a range."""
    while key_range >= SLOTS:
        key_range = range_parent(key_range)
    return key_range


def range_slots(ranges: list[int]) -> list[int]:
    """Return the slot of each range."""
    return [key_range if key_range < SLOTS else range_slot(key_range) for key_range in ranges]


def range_positions(key_range: int) -> tuple[int, int]:
    """Return the first position of a range, and the one after its last."""
    first, width = 0, POSITIONS
    while key_range >= SLOTS:
        first = (key_range % CHILDREN << POSITION_BITS | first) >> CHILD_BITS
        key_range, width = range_parent(key_range), width >> CHILD_BITS
    return first, first + width


def range_contains(key_range: int, key: Key) -> bool:
    """Return whether a key falls into a range. The key must belong to the slot of that range."""
    if key_range < SLOTS:
        return True
    first, end = range_positions(key_range)
    return first <= key_position(key) < end
