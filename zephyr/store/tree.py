"""The store's index: a hash trie for each slot, with dicts of records as leaves, and digests for anti-entropy.

A slot is one *leaf* until it has more than `LEAF_ENTRIES_MAX` entries. It then splits into its children, which may
split in turn (`zephyr.store.ranges`). No dict is therefore so large that growing, copying or listing it blocks the
node.

Each node of the tree has two sums of `record_digest`, which every change keeps up to date:

    held    of the entries that the range has now
    seen    of all records that it has accepted. Eviction and expiry, which each owner decides alone, do not change it.

These are the lower levels of the Merkle tree by which owners compare their data (`zephyr.replication.repair.merkle`).
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from zephyr.config import SLOTS
from zephyr.protocol.keys import DATABASES, ORDINARY_DATABASES, Key, is_group
from zephyr.store.defragmentation import Move
from zephyr.store.digest import DIGEST_MASK, record_digest
from zephyr.store.ranges import (
    CHILD_BITS,
    CHILDREN,
    POSITION_BITS,
    key_position,
    range_children,
    range_contains,
    range_parent,
    range_positions,
    range_slot,
)
from zephyr.store.untracked import untracked

if TYPE_CHECKING:
    from mypy_extensions import i64

LEAF_ENTRIES_MAX: Final = 1024
"""A leaf with more entries splits, in about 1 ms."""
MERGED_ENTRIES_MAX: Final = LEAF_ENTRIES_MAX // 4
"""A split range with no more entries becomes a leaf again."""
_COUNT_BITS: Final = 40
_GROUP_COUNTS: Final = DATABASES - ORDINARY_DATABASES
"""The number of an atomic database's groups lies this many counts after that of its values."""


class TreeNode:
    """One hash range with its digests and counts: either a leaf with records, or the parent of 16 ranges."""

    __slots__ = ("children", "counts", "held", "key_range", "seen", "size", "tombstones", "values")

    def __init__(self, key_range: int) -> None:
        self.key_range = key_range
        self.children: list[TreeNode] | None = None
        self.values: dict[Key, bytes] | None = None
        self.tombstones: dict[Key, bytes] | None = None
        """Only a leaf has dicts, and none without entries."""
        self.held: i64 = 0
        self.seen: i64 = 0
        self.size = 0
        """Number of values and tombstones."""
        self.counts = 0
        """Number of values by database, as a sum of `one_value`. A list would triple the memory of a node."""

    def __copy__(self) -> TreeNode:
        """Return an equal node with new numbers, for defragmentation."""
        node = TreeNode(self.key_range + 0)
        node.children, node.values, node.tombstones = self.children, self.values, self.tombstones
        node.held, node.seen, node.size, node.counts = self.held + 0, self.seen + 0, self.size + 0, self.counts + 0
        return node

    def value(self, key: Key) -> bytes | None:
        """Return a key's value or empty entry in this leaf."""
        return None if self.values is None else self.values.get(key)

    def tombstone(self, key: Key) -> bytes | None:
        """Return a key's tombstone in this leaf."""
        return None if self.tombstones is None else self.tombstones.get(key)

    def count(self, database: int) -> int:
        """Return the number of values in a database."""
        return self.counts >> database * _COUNT_BITS & (1 << _COUNT_BITS) - 1

    def has_groups(self, database: int) -> bool:
        """Return whether any value of an atomic database is a group."""
        return self.count(database + _GROUP_COUNTS) > 0

    def account(self, added: i64, removed: i64, size: int, counts: int) -> None:
        """Account for a change: the digests of added and removed records, and the growth of `size` and `counts`."""
        self.held = self.held + added - removed & DIGEST_MASK
        self.seen = self.seen + added & DIGEST_MASK
        self.size += size
        self.counts += counts

    def leaves(self) -> list[TreeNode]:
        """Return the leaves of this range in the order of their positions, with or without entries."""
        if self.children is None:
            return [self]
        return [leaf for child in self.children for leaf in child.leaves()]

    def divided(self, key_range: int) -> list[TreeNode]:
        """Return new children with this leaf's entries, for its own range or for one inside it."""
        children = [TreeNode(child) for child in range_children(key_range)]
        first, end = range_positions(key_range)
        width = (end - first) // CHILDREN
        for key, record in (self.values or {}).items():
            if first <= (position := key_position(key)) < end:
                child = children[(position - first) // width]
                if child.values is None:
                    child.values = {}
                child.values[key] = record
                if record:
                    child.account(record_digest(record), 0, 1, one_value(key))
        for key, record in (self.tombstones or {}).items():
            if first <= (position := key_position(key)) < end:
                child = children[(position - first) // width]
                if child.tombstones is None:
                    child.tombstones = {}
                child.tombstones[key] = record
                child.account(record_digest(record), 0, 1, 0)
        for child in children:
            child.seen = self.seen  # It is not known to which child the earlier writes belonged.
        return children

    def is_too_large(self) -> bool:
        """Return whether this leaf should split. Keys with the same position cannot be divided."""
        if (0 if self.values is None else len(self.values)) <= LEAF_ENTRIES_MAX and self.size <= LEAF_ENTRIES_MAX:
            return False
        first, end = range_positions(self.key_range)
        return end - first > 1

    def split(self) -> None:
        """Pass the entries of this leaf to its children."""
        self.children = self.divided(self.key_range)
        self.values = self.tombstones = None
        for child in self.children:
            child.hide_tables()

    def hide_tables(self) -> None:
        """Hide the dicts of this leaf from the garbage collector."""
        for table in (self.values, self.tombstones):
            if table is not None:
                untracked(table)

    def merge(self) -> None:
        """Become a leaf with the entries of the children."""
        leaves = self.leaves()
        self.values = {key: record for leaf in leaves for key, record in (leaf.values or {}).items()} or None
        self.tombstones = {key: record for leaf in leaves for key, record in (leaf.tombstones or {}).items()} or None
        self.children = None
        self.hide_tables()


_UNUSED: Final = TreeNode(0)
"""Stands for each slot that never had an entry, and never changes."""


def one_value(key: Key) -> int:
    """Return what the value of a key adds to `TreeNode.counts`."""
    if isinstance(key, bytes):
        return 1
    database = key.database
    one = 1 << database * _COUNT_BITS
    return one | one << _GROUP_COUNTS * _COUNT_BITS if database >= ORDINARY_DATABASES and is_group(key) else one


class Tree:
    """Finds the node of a key or range. `Values` and `Tombstones` change the dicts, and report that with `account`."""

    def __init__(self) -> None:
        self.slots = [_UNUSED] * SLOTS
        self.is_unused = True
        """Whether no slot has ever had an entry."""
        self._sparse: dict[int, None] = {}
        """Split ranges that may have few enough entries to merge."""
        self._key: Key = b""
        self._position = 0
        """The latest key of a split slot, and its position. A write asks for its leaf several times."""

    def leaf(self, slot: int, key: Key) -> TreeNode:
        """Return the leaf of a key."""
        node = self.slots[slot]
        return node if node.children is None else self.leaf_at(slot, self._position_of(key))

    def leaf_at(self, slot: int, position: int) -> TreeNode:
        """Return the leaf around a position."""
        node, shift = self.slots[slot], POSITION_BITS
        while node.children is not None:
            shift -= CHILD_BITS
            node = node.children[position >> shift & CHILDREN - 1]
        return node

    def _position_of(self, key: Key) -> int:
        if key is not self._key:
            self._key, self._position = key, key_position(key)
        return self._position

    def account(self, slot: int, key: Key, added: i64, removed: i64, size: int, counts: int) -> TreeNode:  # noqa: PLR0917
        """Account for a change in all ranges of a key (`TreeNode.account`), and return its leaf."""
        node, shift = self.slots[slot], POSITION_BITS
        if node is _UNUSED:
            node = self.slots[slot] = TreeNode(slot)
            self.is_unused = False
        node.account(added, removed, size, counts)
        while node.children is not None:
            if size < 0 and node.size <= MERGED_ENTRIES_MAX:
                self._sparse[node.key_range] = None
            shift -= CHILD_BITS
            node = node.children[self._position_of(key) >> shift & CHILDREN - 1]
            node.account(added, removed, size, counts)
        return node

    def note_outdated(self, slot: int, key: Key, record: bytes) -> None:
        """Change the seen digests of a key whose record another owner has shown to be outdated, as that write would."""
        digest = record_digest(record)
        self.account(slot, key, digest, digest, 0, 0)

    def disturb(self, slot: int, digest: i64) -> None:
        """Change the seen digests of all ranges of a slot, so that the other owners compare its entries again."""
        waiting = [] if self.slots[slot] is _UNUSED else [self.slots[slot]]
        while waiting:
            node = waiting.pop()
            node.account(digest, digest, 0, 0)
            waiting += node.children or []

    def stored(self, key_range: int) -> TreeNode | None:
        """Return the node of a range; None if the range is only a part of a leaf."""
        if key_range < SLOTS:
            return self.slots[key_range]
        parent = self.stored(range_parent(key_range))
        return None if parent is None or parent.children is None else parent.children[key_range % CHILDREN]

    def is_split(self, key_range: int) -> bool:
        """Return whether a range has its children as nodes."""
        node = self.stored(key_range)
        return node is not None and node.children is not None

    def node(self, key_range: int) -> TreeNode:
        """Return the node of any range, for reading. For a part of a leaf, this reads the whole leaf."""
        node = self.stored(key_range)
        return self.children(range_parent(key_range))[key_range % CHILDREN] if node is None else node

    def children(self, key_range: int) -> list[TreeNode]:
        """Return the children of any range, for reading. Unless the range is split, this reads a whole leaf."""
        node = self.stored(key_range)
        if node is None:
            node = self.leaf_at(range_slot(key_range), range_positions(key_range)[0])
        return node.divided(key_range) if node.children is None else node.children

    def occupied_slots(self, first: int, end: int) -> list[int]:
        """Return the slots from `first` to before `end` that have entries, in ascending order."""
        slots = self.slots
        return [slot for slot in range(first, min(end, SLOTS)) if slots[slot].size]

    def take_sparse(self) -> TreeNode | None:
        """Return a split range that should merge, if there is one. Children come before their parents."""
        while self._sparse:
            node = self.stored(self._sparse.popitem()[0])
            if node is None or node.children is None or node.size > MERGED_ENTRIES_MAX:
                continue
            split = [child.key_range for child in node.children if child.children is not None]
            if not split:
                return node
            for key_range in [node.key_range, *split]:
                self._sparse.pop(key_range, None)
                self._sparse[key_range] = None
        return None

    def relocate(self, move: Move) -> Iterator[int]:
        """Move the nodes for defragmentation, and yield the range of each. The tree may change meanwhile."""
        waiting = [slot for slot in range(SLOTS) if self.slots[slot] is not _UNUSED]
        while waiting:
            key_range = waiting.pop()
            parent = None if key_range < SLOTS else self.stored(range_parent(key_range))
            siblings = self.slots if key_range < SLOTS else None if parent is None else parent.children
            if siblings is None:
                continue
            index = key_range if key_range < SLOTS else key_range % CHILDREN
            node: TreeNode = move(siblings[index])
            siblings[index] = node
            if node.children is not None:
                node.children = move(node.children)
                waiting += range_children(key_range)
            yield key_range

    def leaves(self) -> list[tuple[int, TreeNode]]:
        """Return (slot, leaf) of all slots that have had entries. For tests."""
        return [(slot, leaf) for slot, node in enumerate(self.slots) if node is not _UNUSED for leaf in node.leaves()]

    def check_invariants(self) -> None:
        """Assert that each entry is in its leaf, and that the digests and counts are those of the entries."""
        assert (_UNUSED.values, _UNUSED.tombstones, _UNUSED.seen) == (None, None, 0)
        waiting = [node for node in self.slots if node is not _UNUSED]
        while waiting:
            node, expected = waiting.pop(), TreeNode(0)
            assert self.stored(node.key_range) is node
            assert node.children is None or (node.values is None and node.tombstones is None)
            for child in node.children or []:
                expected.account(child.held, 0, child.size, child.counts)
                waiting.append(child)
            for table in (node.values, node.tombstones):
                assert table is None or table
                for key, record in (table or {}).items():
                    assert range_contains(node.key_range, key)
                    if record:
                        expected.account(record_digest(record), 0, 1, one_value(key) if table is node.values else 0)
            assert (node.held, node.size, node.counts) == (expected.held, expected.size, expected.counts)
