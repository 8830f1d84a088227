"""Follows which nodes have the last acknowledged write of each key, and which facts their losses amount to."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from zephyr.chaos.checks.excuses import Fact, facts_of_copies
from zephyr.node import Node
from zephyr.protocol.model import NodeId, Version
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_is_tombstone, record_value


def has_unchecked(node: Node) -> bool:
    """Return whether a node holds values of its file that it has neither stored nor dropped."""
    return node.restore.pages_left > 0 or node.restore.is_waiting


@dataclass
class Copies:
    """The copies of one write."""

    key: bytes
    version: Version = b""
    value: bytes | None = b""
    """None for a deletion."""
    hinted: frozenset[bytes] = frozenset()
    """Older values that an owner was made to miss, so that hints may have them."""
    earlier: dict[Version, bytes | None] = field(default_factory=dict)
    """What the key's earlier acknowledged writes were. The record of a large collection does not show it."""
    holders: set[NodeId] = field(default_factory=set)
    """The nodes that have the write, in memory or in a file."""
    saved: dict[NodeId, str] = field(default_factory=dict)
    """Those that have exited with it, and have not had it in memory since -> the stop in which they saved."""
    facts: set[Fact] = field(default_factory=set)
    """What has happened to the holders since all owners last had it."""
    older: set[bytes] = field(default_factory=set)
    """The older values that other nodes still had when its last holder was lost."""
    unrepaired: dict[NodeId, bytes] = field(default_factory=dict)
    """The older values that members had while the others were made to forget their deletions."""
    removed: dict[NodeId, bytes] = field(default_factory=dict)
    """The same of nodes that are out of the ring. Whether they may bring those back is decided at their return."""
    unchecked: set[bytes] = field(default_factory=set)
    """Those that have returned without a witness."""

    def __post_init__(self) -> None:
        """Compute the slot once."""
        self.slot = key_slot(self.key)

    def follow(self, nodes: Mapping[NodeId, Node]) -> None:
        """Look at the stores of these nodes. One that has not checked its file, or has left, keeps what it had.

        So does each holder of a deletion, because its tombstone becomes a ghost and then nothing.
        """
        for node_id, node in nodes.items():
            record, has_left = node.store.stored(self.slot, self.key), node.swim.is_leaving
            if record and record[:VERSION_BYTES] >= self.version:
                self.holders.add(node_id)
                if not has_left:
                    self.saved.pop(node_id, None)
            elif not (self.value is None or has_left or has_unchecked(node)):
                self.holders.discard(node_id)

    def older_values(self, nodes: Mapping[NodeId, Node]) -> dict[NodeId, bytes]:
        """Return the older values that these nodes store."""
        return {
            node_id: self.earlier.get(record[:VERSION_BYTES]) or record_value(record)
            for node_id, node in nodes.items()
            if (record := node.store.stored(self.slot, self.key))
            and record[:VERSION_BYTES] < self.version
            and not record_is_tombstone(record)
        }

    def lose(
        self, node_id: NodeId, causes: Iterable[Fact], owners: Collection[NodeId], others: Mapping[NodeId, Node]
    ) -> None:
        """Take note of a node whose copy no longer counts. `others` are the remaining processes."""
        if node_id not in self.holders and node_id not in self.saved:
            return
        self.holders.discard(node_id)
        self.facts.update(causes)
        self._count(owners)
        if self.holders.isdisjoint(owners):
            self.older.update(self.older_values(others).values())
            if any(node.hints.pending for node in others.values()):
                self.older.update(self.hinted)

    def save(self, node_id: NodeId, stop: str, owners: Collection[NodeId]) -> None:
        """Take note of a node that has exited with a file. `stop` is empty if no record shows it."""
        if node_id in self.holders:
            self.saved[node_id] = stop
            if "owner lost" in self.facts:
                self._count(owners)

    def _count(self, owners: Collection[NodeId]) -> None:
        """Count the copies that are left. Files count together only if they are of one stop, and confirm each other."""
        left = self.holders.intersection(owners)
        stops = Counter(self.saved[holder] for holder in left if holder in self.saved)
        self.facts |= facts_of_copies(len(left) - stops.total() + max(stops.values(), default=0), len(owners))

    def facts_of(self, answer: bytes | None) -> set[Fact]:
        """Return the facts for a wrong answer."""
        facts = set(self.facts)
        if self.saved:
            facts.add("copy in a file")
        if answer in self.older:
            facts.add("older copy left")
        if answer in self.unrepaired.values():
            facts.update(("older copy left", "deletions forgotten", "place kept"))
        if answer in self.unchecked:
            facts.update(("older copy left", "deletions forgotten", "no witness"))
        return facts
