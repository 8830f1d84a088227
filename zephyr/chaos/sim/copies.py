"""Follows which nodes have the last acknowledged write of each key, and which facts their losses amount to."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field

from zephyr.chaos.checks.excuses import Fact, facts_of_copies
from zephyr.node import Node
from zephyr.protocol.model import NodeId, Version
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_is_tombstone


def has_unchecked(node: Node) -> bool:
    """Return whether a node holds values of its file that it has neither stored nor dropped."""
    return node.restore.pages_left > 0 or node.restore.is_waiting


@dataclass
class Copies:
    """The copies of one write."""

    key: bytes
    version: Version = b""
    is_deletion: bool = False
    hinted: frozenset[Version] = frozenset()
    """Older writes that an owner was made to miss, so that hints may have them."""
    holders: set[NodeId] = field(default_factory=set)
    """The nodes that have the write, in memory or in a file."""
    saved: set[NodeId] = field(default_factory=set)
    """Those that have exited with it, and have not had it in memory since."""
    facts: set[Fact] = field(default_factory=set)
    """What has happened to the holders since all owners last had it."""
    older: set[Version] = field(default_factory=set)
    """The older values that other nodes still had when its last holder was lost."""
    unrepaired: dict[NodeId, Version] = field(default_factory=dict)
    """The older values that members had while the others were made to forget their deletions."""
    removed: dict[NodeId, Version] = field(default_factory=dict)
    """The same of nodes that are out of the ring. Whether they may bring those back is decided at their return."""
    unchecked: set[Version] = field(default_factory=set)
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
                    self.saved.discard(node_id)
            elif not (self.is_deletion or has_left or has_unchecked(node)):
                self.holders.discard(node_id)

    def older_values(self, nodes: Mapping[NodeId, Node]) -> dict[NodeId, Version]:
        """Return the versions of the older values that these nodes store."""
        return {
            node_id: record[:VERSION_BYTES]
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
        self.facts.update(causes, facts_of_copies(len(self.holders.intersection(owners)), len(owners)))
        if self.holders.isdisjoint(owners):
            self.older.update(self.older_values(others).values())
            if any(node.hints.pending for node in others.values()):
                self.older.update(self.hinted)

    def facts_of(self, is_answer: Callable[[Version], bool]) -> set[Fact]:
        """Return the facts for a wrong answer. `is_answer` tells whether a version has the value that was read."""
        facts = set(self.facts)
        if self.saved:
            facts.add("copy in a file")
        if any(map(is_answer, self.older)):
            facts.add("older copy left")
        if any(map(is_answer, self.unrepaired.values())):
            facts.update(("older copy left", "deletions forgotten", "place kept"))
        if any(map(is_answer, self.unchecked)):
            facts.update(("older copy left", "deletions forgotten", "no witness"))
        return facts
