"""Follows which nodes have the last acknowledged write of a key, and why each missing copy has gone.

    the copy of a node that                        has the cause
    is hit by a fault (`loss_watch.lives`)         that fault
    has saved it, until it is in memory again      copy in a file; minority left, if too few owners can confirm it
    has saved it in a file that does not count     the same, and file outdated
    ceases to own the key, and has handed it on    is not missing
    drops it as an owner, or does not hand it on   none, so that no wrong answer is excused

A write *lapses* when no owner has it in memory. The causes of that moment decide whether reads may be wrong from then
on. They end when the cluster has healed, and most owners have the write again.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, TypeAlias, get_args

from zephyr.chaos.checks.excuses import Fact, LossFact, facts_of_copies
from zephyr.node import Node
from zephyr.protocol.model import NodeId, Version
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_is_tombstone, record_value

Cause: TypeAlias = frozenset[Fact]
"""Why one copy has gone."""

NO_CAUSE: Final[Cause] = frozenset()
LOST: Final[Cause] = frozenset({"owner lost"})
OUTDATED: Final[Cause] = frozenset({"copy in a file", "minority left", "file outdated"})
"""A file whose node has lost its place, or had stopped before the rest."""
_FAULTS: Final[Cause] = frozenset(get_args(LossFact))


def has_unchecked(node: Node) -> bool:
    """Return whether a node holds values of its file that it has neither stored nor dropped."""
    return node.restore.pages_left > 0


@dataclass
class Copies:
    """The copies of one write."""

    key: bytes
    version: Version = b""
    value: bytes | None = b""
    """None for a deletion."""
    hinted: frozenset[bytes] = frozenset()
    """Older values that an owner was made to miss, so that hints may have them."""
    cluster: int = 0
    """When the cluster that has taken the write was founded."""
    earlier: dict[Version, bytes | None] = field(default_factory=dict)
    """What the key's earlier acknowledged writes were. The record of a large collection does not show it."""
    facts: set[Fact] = field(default_factory=set)
    """What has reached this write as a whole."""

    def __post_init__(self) -> None:
        """Begin without a copy."""
        self.slot = key_slot(self.key)
        self.lapses: set[frozenset[Cause]] = set()
        """For each time that the write has lapsed, the causes of its missing copies."""
        self.older: set[bytes] = set()
        """The older values that other nodes had when a fault made it lapse."""
        self._owners: Collection[NodeId] = ()
        self._holders: set[NodeId] = set()
        """The nodes that have the write, in memory or in a file, whether their copies count or not."""
        self._latecomers: set[NodeId] = set()
        """Those that have got it after its acknowledgement."""
        self._saved: dict[NodeId, str] = {}
        """Those that have exited with it, and have not had it in memory since -> the stop in which they saved."""
        self._causes: dict[NodeId, Cause] = {}
        """Why the copy of a node has gone, or does not count."""
        self._has_new_loss = False

    @property
    def holders(self) -> set[NodeId]:
        """The nodes whose copies count."""
        return self._holders - self._causes.keys()

    @property
    def has_lost_owner(self) -> bool:
        """Whether a copy has gone with its node, and has yet to be replaced."""
        return any(cause >= LOST for cause in self._causes.values())

    @property
    def is_weak(self) -> bool:
        """Whether such a loss has left the write with a minority of its owners."""
        return self.has_lost_owner and "minority left" in self._count()

    # --- what happens to nodes --------------------------------------------------------------------------

    def see(self, nodes: Mapping[NodeId, Node]) -> None:
        """Note which of these nodes have got the write, or have it in memory again."""
        is_late = bool(self._holders)
        for node_id, node in nodes.items():
            if node_id in self._saved and not node.swim.is_leaving and self._is_in_memory(node_id, node):
                del self._saved[node_id]
                self._causes.pop(node_id, None)
            if node_id not in self._holders and self._is_stored(node):
                self._holders.add(node_id)
                self._latecomers.update([node_id] * is_late)
                self._causes.pop(node_id, None)

    def lose(self, node_id: NodeId, cause: Cause) -> None:
        """Take note of a node whose copy no longer counts. The first cause stays, and only a file can get more."""
        if node_id in self.holders or (node_id in self._saved and self._causes[node_id]):
            self._causes[node_id], self._has_new_loss = self._causes.get(node_id, NO_CAUSE) | cause, True

    def end(self, node_id: NodeId, stop: str | None, *, is_fetching: bool = False) -> None:
        """Take note of a process that has ended. `stop` is None without a new file, and empty if no record shows it.

        A node that still fetches the slot must save only what it has acknowledged, or had saved before.
        """
        if stop is not None and node_id in self._holders and not (is_fetching and node_id in self._latecomers):
            self._saved[node_id] = stop
        elif node_id not in self._saved:
            self._holders.discard(node_id)

    def follow(self, nodes: Mapping[NodeId, Node], owners: Collection[NodeId], in_sync: Collection[NodeId]) -> None:
        """Look for copies that have gone, and for a lapse. `nodes` are all processes that run or are paused."""
        former, self._owners = self._owners, owners
        self._hand_on([item for item in former if item not in owners], nodes)
        for node_id in [item for item in self._holders if item in nodes]:
            if self._has_dropped(nodes[node_id]):
                self._note_drop(node_id)
            elif node_id in in_sync and node_id in owners and self._is_stored(nodes[node_id]):
                self._causes.pop(node_id, None)
        if (left := self.holders.intersection(owners)).issubset(self._saved):
            self._note_lapse(left, nodes)
        self._has_new_loss = False

    def heal(self, nodes: Mapping[NodeId, Node]) -> None:
        """End the excuses of a write that is safe again. The cluster must have healed."""
        if self.value is None:
            is_safe = not self.older_values(nodes)
        else:
            is_safe = 2 * len(self.holders.intersection(self._owners).difference(self._saved)) > len(self._owners)
        if is_safe:
            self._holders = set(self._owners) if self.value is None else self.holders.difference(self._saved)
            for known in (self._causes, self._saved, self.facts, self.lapses, self.older):
                known.clear()

    # --- stores -----------------------------------------------------------------------------------------

    def older_values(self, nodes: Mapping[NodeId, Node]) -> dict[NodeId, bytes]:
        """Return the older values that these nodes store."""
        return {
            node_id: self.earlier.get(record[:VERSION_BYTES]) or record_value(record)
            for node_id, node in nodes.items()
            if (record := node.store.stored(self.slot, self.key))
            and record[:VERSION_BYTES] < self.version
            and not record_is_tombstone(record)
        }

    def _is_stored(self, node: Node) -> bool:
        record = node.store.stored(self.slot, self.key)
        return record is not None and record[:VERSION_BYTES] >= self.version

    def _is_in_memory(self, node_id: NodeId, node: Node) -> bool:
        """A tombstone becomes a ghost and then nothing, so a file that counts need not give a deletion back."""
        is_given_back = self.value is None and node_id not in self._causes and not has_unchecked(node)
        return is_given_back or self._is_stored(node)

    def _has_dropped(self, node: Node) -> bool:
        """One that has not checked its file, or has left, keeps what it had. So does each holder of a deletion."""
        return not (self.value is None or node.swim.is_leaving or has_unchecked(node) or self._is_stored(node))

    # --- causes -----------------------------------------------------------------------------------------

    def _hand_on(self, former: list[NodeId], nodes: Mapping[NodeId, Node]) -> None:
        """Forget the copies of these former owners, if the write would be at a majority without its faults."""
        if not (givers := self.holders.intersection(former)):
            return
        if self.value is None:
            self._holders.update(nodes.keys() & self._owners - self.older_values(nodes).keys())
        heirs = (self._holders | self._causes.keys()).intersection(self._owners)
        is_handed_on = bool(heirs) and 2 * len(heirs | self._causes.keys()) > len(self._owners)
        for node_id in givers:
            if is_handed_on:
                self._holders.remove(node_id)
                self._saved.pop(node_id, None)
            else:
                self._causes[node_id] = NO_CAUSE

    def _note_drop(self, node_id: NodeId) -> None:
        if node_id in self._saved:
            self._causes.setdefault(node_id, self._cause_of_files())
        elif node_id in self._owners:
            self._causes.setdefault(node_id, NO_CAUSE)
        self._holders.remove(node_id)
        self._saved.pop(node_id, None)

    def _cause_of_files(self) -> Cause:
        return frozenset({"copy in a file", *self._count()})

    def _count(self) -> set[Fact]:
        """Count the copies that are left. Files count together only if they are of one stop, and confirm each other."""
        left = self.holders.intersection(self._owners)
        stops = Counter(self._saved[holder] for holder in left if holder in self._saved)
        return facts_of_copies(len(left) - stops.total() + max(stops.values(), default=0), len(self._owners))

    def _note_lapse(self, files: set[NodeId], nodes: Mapping[NodeId, Node]) -> None:
        causes = self._causes | dict.fromkeys(files, self._cause_of_files())
        faulted = {node_id for node_id, cause in causes.items() if cause & _FAULTS}
        for node_id in causes:
            causes[node_id] |= {"no copy left", "another copy lost"} if faulted - {node_id} else {"no copy left"}
        if causes:
            self.lapses.add(frozenset(causes.values()))
        if self._has_new_loss:
            self.older.update(self.older_values(nodes).values())
            if any(node.hints.pending for node in nodes.values()):
                self.older.update(self.hinted)
