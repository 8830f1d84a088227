"""An immutable sorted map from bytes to bytes: a copy-on-write B+ tree, with subtree counts for access by rank.

A change copies only the path to each leaf that it touches, so an earlier version costs little and stays readable. A
leaf is one `bytes` object. 200,000 entries are therefore some 20,000 objects, which are freed within a millisecond, and
they travel between nodes as they are.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec.msgpack import Decoder, Encoder

from zephyr.resources.slices import ITEM_WORK, Meter, Work
from zephyr.store.untracked import untracked

LEAF_ENTRIES_MAX: Final = 32
LEAF_BYTES_MAX: Final = 4096
"""A leaf with a single entry may be larger."""
CHILDREN_MAX: Final = 48
SPARSE: Final = 4
"""A leaf or node that has shrunk to a quarter of its limit is merged with its neighbor."""
CHILD_BYTES: Final = 112
"""Memory of a child beside the lengths of its leaf and its bound: two object headers, and its places in three lists."""
PLACES_BYTES: Final = 24
"""The part of `CHILD_BYTES` that each parent of a shared child has for itself."""
NODE_BYTES: Final = 288
LEAF_WORK: Final = 16 * ITEM_WORK
"""The work of decoding or encoding a leaf, beside its bytes."""
RUN_KEYS_MAX: Final = 8192
"""Limit of the changed keys that are sorted at once."""
SAMPLED_KEYS: Final = 61
"""One in this many changed keys is sampled to choose the boundaries of the runs."""
PASS_KEYS_MAX: Final = 2048
PASS_BYTES_MAX: Final = 1 << 20
"""Limits of the changes in one pass through the tree. They may all go to one leaf, so the pass cannot end earlier."""

_pack: Final[Callable[[object], bytes]] = Encoder().encode
_unpack: Final[Callable[[bytes], tuple[list[bytes], list[bytes]]]] = Decoder(tuple[list[bytes], list[bytes]]).decode


class SiblingRow:
    """Collects neighboring children of one height, from which new parent nodes are built."""

    def __init__(self, bounds: list[bytes], children: list[Any], counts: list[int]) -> None:
        self.bounds = bounds
        self.children = children
        self.counts = counts

    def add(self, bound: bytes, child: object, count: int) -> None:
        """Append a child."""
        self.bounds.append(bound)
        self.children.append(child)
        self.counts.append(count)

    def extend(self, node: OrderedMap, start: int, stop: int) -> None:
        """Append some children of a node."""
        self.bounds += node.bounds[start:stop]
        self.children += node.children[start:stop]
        self.counts += node.counts[start:stop]

    def add_leaves(self, bound: bytes, keys: list[bytes], values: list[bytes]) -> None:
        """Append entries, in as many leaves as they need."""
        if len(keys) <= LEAF_ENTRIES_MAX:
            leaf = _pack((keys, values))
            if len(leaf) <= LEAF_BYTES_MAX or len(keys) == 1:
                self.add(bound, leaf, len(keys))
                return
        half = len(keys) // 2
        self.add_leaves(bound, keys[:half], values[:half])
        self.add_leaves(bound_between(keys[half - 1], keys[half]), keys[half:], values[half:])

    def add_nodes(self, bound: bytes, below: SiblingRow, height: int) -> None:
        """Append the children of a lower row, in as many nodes as they need."""
        count = len(below.children)
        if 0 < count <= CHILDREN_MAX:
            node = OrderedMap(height, below.bounds, below.children, below.counts)
            self.add(bound, node, node.count)
            return
        parts = (count + CHILDREN_MAX - 1) // CHILDREN_MAX
        for part in range(parts):
            start, stop = count * part // parts, count * (part + 1) // parts
            node = OrderedMap(height, below.bounds[start:stop], below.children[start:stop], below.counts[start:stop])
            self.add(below.bounds[start] if part else bound, node, node.count)

    def root(self, height: int) -> OrderedMap:
        """Return the map that consists of these children. Leaves have height 0."""
        row = self
        while len(row.children) > CHILDREN_MAX:
            above = SiblingRow([], [], [])
            above.add_nodes(b"", row, height)
            row, height = above, height + 1
        node = OrderedMap(height if row.children else 0, row.bounds, row.children, row.counts)
        while node.height and len(node.children) == 1:
            node = node.children[0]
        return node


class _Edit:
    """A sorted batch of changes, and the progress of applying it."""

    def __init__(
        self, changes: dict[bytes, bytes | None], keys: list[bytes], meter: Meter, replaced: dict[bytes, bytes] | None
    ) -> None:
        keys.sort()
        self.changes = changes
        self.keys = keys
        self.replaced = replaced
        self.done = 0
        self.meter = meter
        meter.work += len(keys) * ITEM_WORK

    def pass_end(self) -> int:
        """Return the number of the first key that the next pass leaves out."""
        end, last, size_bytes = self.done, min(len(self.keys), self.done + PASS_KEYS_MAX), 0
        while end < last and size_bytes < PASS_BYTES_MAX:
            size_bytes += len(self.keys[end]) + len(self.changes[self.keys[end]] or b"")
            end += 1
        return end


class OrderedMap:
    """A node of the tree. The root stands for the map."""

    def __init__(self, height: int, bounds: list[bytes], children: list[Any], counts: list[int]) -> None:
        self.height = height
        self.bounds = bounds
        """For each child, a key above those of earlier children, and not above any of its own. The first is unused."""
        self.children = children
        """Packed leaves at height 0, otherwise nodes."""
        self.counts = counts
        if not height:
            for row in (bounds, children, counts):
                untracked(row)
        count, size_bytes = 0, NODE_BYTES + CHILD_BYTES * len(children)
        for at in range(len(children)):
            count += counts[at]
            size_bytes += len(bounds[at])
            if height:
                node: OrderedMap = children[at]
                size_bytes += node.size_bytes
            else:
                leaf: bytes = children[at]
                size_bytes += len(leaf)
        self.count: int = count
        self.size_bytes: int = size_bytes
        """The memory of the node and all below it."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key."""
        if not self.count:
            return None
        node = self
        while node.height:
            node = node.children[node.child_of(key)]
        child = node.child_of(key)
        leaf: bytes = node.children[child]
        if len(leaf) > LEAF_BYTES_MAX and node.counts[child] == 1 and not leaf.startswith(_pack([key]), 1):
            return None  # Decoding would copy a long entry.
        keys, values = _unpack(leaf)
        at: int = bisect_left(keys, key)
        return values[at] if at < len(keys) and keys[at] == key else None

    def rank(self, key: bytes) -> int:
        """Return the number of lower keys."""
        if not self.count:
            return 0
        at = self.child_of(key)
        before: int = sum(self.counts[:at])
        if self.height:
            node: OrderedMap = self.children[at]
            return before + node.rank(key)
        return before + bisect_left(_unpack(self.children[at])[0], key)

    def bytes_between(self, start: int, stop: int) -> int:
        """Return the size of the leaves that `between` decodes. For a long range, it includes the nodes above them."""
        if start <= 0 and stop >= self.count:
            return self.size_bytes
        size_bytes = 0
        for at, count in enumerate(self.counts):
            if stop <= 0 or stop <= start:
                break
            if start < count and self.height:
                node: OrderedMap = self.children[at]
                size_bytes += node.bytes_between(start, stop)
            elif start < count:
                leaf: bytes = self.children[at]
                size_bytes += len(leaf)
            start -= count
            stop -= count
        return size_bytes

    def between(self, start: int, stop: int) -> tuple[list[bytes], list[bytes]]:
        """Return the keys and the values from one rank to before another."""
        keys: list[bytes] = []
        values: list[bytes] = []
        self._collect(start, stop, keys, values)
        return keys, values

    def _collect(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> None:
        for at, count in enumerate(self.counts):
            if stop <= 0:
                return
            if start < count and self.height:
                node: OrderedMap = self.children[at]
                node._collect(start, stop, keys, values)
            elif start < count:
                leaf_keys, leaf_values = _unpack(self.children[at])
                keys += leaf_keys[max(start, 0) : stop]
                values += leaf_values[max(start, 0) : stop]
            start -= count
            stop -= count

    def leaves(self, start: int) -> Iterator[tuple[bytes, int]]:
        """Yield the packed leaves with their numbers of entries, from the one that holds this rank."""
        for at, count in enumerate(self.counts):
            if start < count and self.height:
                node: OrderedMap = self.children[at]
                yield from node.leaves(start)
            elif start < count:
                yield self.children[at], count
            start -= count

    def changing(
        self, changes: dict[bytes, bytes | None], meter: Meter, replaced: dict[bytes, bytes] | None = None
    ) -> Work[OrderedMap]:
        """Make the map with these values. None removes a key. `replaced` gets the values that the keys had."""
        tree, runs = self, [list(changes)]
        if len(changes) > RUN_KEYS_MAX:
            runs = yield from _in_runs(runs[0], meter)
        for run in runs:
            edit = _Edit(changes, run, meter, replaced)
            while edit.done < len(run):
                if tree.count:
                    tree = tree._changed(edit, edit.pass_end()).root(tree.height)
                else:
                    row = SiblingRow([], [], [])
                    _change_leaf(row, b"", _EMPTY_LEAF, edit, edit.pass_end())
                    tree = row.root(0)
                if meter.pauses():
                    yield
        return tree

    def _changed(self, edit: _Edit, end: int) -> SiblingRow:
        """Return this node's children after the changes before `end`, or as many as fit into the time slice."""
        row, done, keys = SiblingRow([], [], []), 0, edit.keys
        while edit.done < end and not (done and edit.meter.is_full()):
            at = self.child_of(keys[edit.done])
            stop: int = end if at + 1 == len(self.bounds) else bisect_left(keys, self.bounds[at + 1], edit.done, end)
            row.extend(self, done, at)
            if self.height:
                node: OrderedMap = self.children[at]
                _add_joined(row, self.bounds[at], node._changed(edit, stop), node.height)
            else:
                _change_leaf(row, self.bounds[at], self.children[at], edit, stop)
            done = at + 1
        row.extend(self, done, len(self.bounds))
        edit.meter.work += LEAF_WORK
        edit.meter.replaced_bytes += NODE_BYTES + PLACES_BYTES * len(self.children)
        return row

    def filtering(self, keeps: Callable[[bytes, bytes], bool], meter: Meter) -> Work[OrderedMap]:
        """Make the map of the entries whose key and value pass a test. It shares the leaves that lose nothing."""
        row, last = SiblingRow([], [], []), b""
        kept_keys: list[bytes] = []
        kept_values: list[bytes] = []
        kept_bytes = 0
        for leaf, count in self.leaves(0):
            keys, values = _unpack(leaf)
            kept = [at for at in range(count) if keeps(keys[at], values[at])]
            is_full = len(kept_keys) + len(kept) > LEAF_ENTRIES_MAX or kept_bytes > LEAF_BYTES_MAX
            if kept_keys and (is_full or len(kept) == count):
                row.add_leaves(bound_between(last, kept_keys[0]), kept_keys, kept_values)
                last, kept_keys, kept_values, kept_bytes = kept_keys[-1], [], [], 0
            meter.replaced_bytes += PLACES_BYTES
            if len(kept) == count:
                row.add(bound_between(last, keys[0]), leaf, count)
                last = keys[-1]
            else:
                meter.replaced_bytes += CHILD_BYTES + len(leaf) if kept else 0
                for at in kept:
                    kept_keys.append(keys[at])
                    kept_values.append(values[at])
                    kept_bytes += len(keys[at]) + len(values[at])
            if meter.pauses(LEAF_WORK + count * ITEM_WORK // 2 + 3 * len(leaf)):
                yield
        if kept_keys:
            row.add_leaves(bound_between(last, kept_keys[0]), kept_keys, kept_values)
        return row.root(0)

    def child_of(self, key: bytes) -> int:
        """Return the number of the child that a key belongs to."""
        return bisect_right(self.bounds, key, 1) - 1


EMPTY: Final = OrderedMap(0, [], [], [])
_EMPTY_LEAF: Final = _pack(([], []))


class Loader:
    """Builds a map from the leaves of another one, which come from a peer or a file."""

    def __init__(self) -> None:
        self.tree = EMPTY
        """The entries up to the last key that has arrived."""
        self._last = b""

    def add(self, leaves: list[bytes]) -> None:
        """Append the next leaves. Raises `ValueError` if they are malformed or out of order.

        The first may begin with keys that have arrived, because two maps with equal entries can differ in their leaves.
        """
        row, last = SiblingRow([], [], []), self._last
        for leaf in leaves:
            keys, values = _unpack(leaf)
            if not 0 < len(keys) == len(values) <= LEAF_ENTRIES_MAX:
                raise ValueError("not a leaf")
            known = 0 if row.children else min(bisect_right(keys, last), len(keys) - 1)
            before = last
            for key in keys[known:]:
                if key <= last:
                    raise ValueError("keys out of order")
                last = key
            new = _pack((keys[known:], values[known:])) if known else leaf
            row.add(bound_between(before, keys[known]), new, len(keys) - known)
        self.tree, self._last = _appended(self.tree, row).root(self.tree.height), last

    def replace(self, tree: OrderedMap) -> None:
        """Continue with a changed `tree`, without its entries beyond the last key that has arrived."""
        self.tree = _up_to(tree, self._last).root(tree.height) if tree.count else EMPTY


def _appended(node: OrderedMap, leaves: SiblingRow) -> SiblingRow:
    """Return the children of a node, with more leaves after its last one."""
    if not node.height:
        return SiblingRow(node.bounds + leaves.bounds, node.children + leaves.children, node.counts + leaves.counts)
    row = SiblingRow([], [], [])
    row.extend(node, 0, len(node.children) - 1)
    row.add_nodes(node.bounds[-1], _appended(node.children[-1], leaves), node.height - 1)
    return row


def _up_to(node: OrderedMap, last: bytes) -> SiblingRow:
    """Return the children of a node, without the entries beyond a key."""
    row, at = SiblingRow([], [], []), node.child_of(last)
    row.extend(node, 0, at)
    if node.height:
        row.add_nodes(node.bounds[at], _up_to(node.children[at], last), node.height - 1)
        return row
    keys, values = _unpack(node.children[at])
    if count := bisect_right(keys, last):
        row.add_leaves(node.bounds[at], keys[:count], values[:count])
    return row


def _in_runs(keys: list[bytes], meter: Meter) -> Work[list[list[bytes]]]:
    """Divide keys into runs of neighbors, so that most leaves are made only once."""
    step = max(1, RUN_KEYS_MAX // SAMPLED_KEYS // 4)
    starts = sorted(keys[::SAMPLED_KEYS])[step::step]
    runs: list[list[bytes]] = [[] for _ in range(len(starts) + 1)]
    for key in keys:
        at: int = bisect_right(starts, key)
        runs[at].append(key)
        if len(runs[at]) == RUN_KEYS_MAX:
            runs.append(runs[at])
            runs[at] = []
        if meter.pauses(2 * ITEM_WORK):
            yield
    return runs


def _change_leaf(row: SiblingRow, bound: bytes, leaf: bytes, edit: _Edit, end: int) -> None:
    """Append a leaf to a row, after the changes before `end`."""
    keys, values = _unpack(leaf)
    count, changed = len(keys), edit.keys[edit.done : end]
    edit.done = end
    edit.meter.work += LEAF_WORK + 2 * len(leaf)
    edit.meter.replaced_bytes += CHILD_BYTES + len(leaf)
    for key in changed:
        at: int = bisect_left(keys, key)
        value, exists = edit.changes[key], at < len(keys) and keys[at] == key
        edit.meter.work += 2 * ITEM_WORK + 8 * (len(key) + len(value or b""))
        if exists and edit.replaced is not None:
            edit.replaced[key] = values[at]
        if value is None:
            if exists:
                del keys[at], values[at]
        elif exists:
            values[at] = value
        else:
            keys.insert(at, key)
            values.insert(at, value)
    if not keys:
        return
    is_sparse = len(keys) < count and len(keys) <= LEAF_ENTRIES_MAX // SPARSE and len(leaf) <= LEAF_BYTES_MAX
    if is_sparse and row.children and len(row.children[-1]) <= LEAF_BYTES_MAX:
        earlier_keys, earlier_values = _unpack(row.children.pop())
        bound, keys, values = row.bounds.pop(), earlier_keys + keys, earlier_values + values
        row.counts.pop()
    row.add_leaves(bound, keys, values)


def _add_joined(row: SiblingRow, bound: bytes, below: SiblingRow, height: int) -> None:
    """Append the children of a changed node to a row. If they are few, merge them into the previous node."""
    if row.children and 0 < len(below.children) <= CHILDREN_MAX // SPARSE:
        earlier: OrderedMap = row.children.pop()
        bounds = [*earlier.bounds, bound, *below.bounds[1:]]
        bound, below = (
            row.bounds.pop(),
            SiblingRow(bounds, earlier.children + below.children, earlier.counts + below.counts),
        )
        row.counts.pop()
    row.add_nodes(bound, below, height)


def bound_between(lower: bytes, key: bytes) -> bytes:
    """Return a short prefix of a key that is above a lower one."""
    length = 8
    while key[:length] <= lower:
        length *= 2
    return key[:length]
