"""Follows which nodes have the last acknowledged write of a key, and why each missing copy has gone.

    the copy of a node that                        has the cause
    is hit by a fault (`loss_watch.lives`)         that fault
    has saved it, until it is in sync again        copy in a file, which excuses nothing by itself
    has saved it, and its slot is emptied          the same, and unchecked file (`loss_watch.sync_state`)
    has saved it in a file that does not count     the same, and file outdated
    ceases to own the key, and has handed it on    is not missing
    drops it as an owner, or does not hand it on   none, so that no wrong answer is excused

A write *lapses* when no owner has it in memory. The causes of that moment decide whether reads may be wrong from then
on. They end when the cluster has healed, and most owners have the write again. An older value is excused only if
an owner that may decide the slot alone had it at that moment.

A write can also miss without a lapse: when an owner that lacks it has forgotten newer versions, and a holder is lost.
"""

from collections.abc import Collection, Container, Mapping
from dataclasses import dataclass, field
from typing import Final, TypeAlias, get_args

from zephyr.chaos.checks.excuses import Fact, LossFact, facts_of_copies
from zephyr.chaos.sim.loss_watch.sync_state import SyncState, SyncStates, is_emptied, is_loading
from zephyr.node import Node
from zephyr.protocol.model import NodeId, Version
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_is_tombstone, record_value

Cause: TypeAlias = frozenset[Fact]
"""Why one copy has gone."""

NO_CAUSE: Final[Cause] = frozenset()
LOST: Final[Cause] = frozenset({"owner lost"})
IN_A_FILE: Final[Cause] = frozenset({"copy in a file"})
UNCHECKED: Final[Cause] = IN_A_FILE | {"unchecked file"}
OUTDATED: Final[Cause] = IN_A_FILE | {"minority left", "file outdated"}
"""A file whose node has lost its place, or was still fetching the slot."""
_FAULTS: Final[Cause] = frozenset(get_args(LossFact))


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
        """The older values that the deciders of its slot had when a fault made it lapse."""
        self.out_of_ring: set[bytes] = set()
        """The older values that removed nodes had during a mass deletion, before reads came from them again."""
        self._owners: Collection[NodeId] = ()
        self._holders: set[NodeId] = set()
        """The nodes that have the write, in memory or in a file, whether their copies count or not."""
        self._latecomers: set[NodeId] = set()
        """Those that have got it after its acknowledgement."""
        self._saved: set[NodeId] = set()
        """Those that have exited with it, and have not had it in sync since."""
        self._passed_over: dict[NodeId, Node] = {}
        """The owners that had a process at its acknowledgement, have yet to get it, and have not been lost since."""
        self._forgetful: set[NodeId] = set()
        """The owners that have lacked it during a mass deletion, and ever since."""
        self._causes: dict[NodeId, Cause] = {}
        """Why the copy of a node has gone, or does not count."""
        self._is_seen = self._has_new_loss = False
        self._is_outlived = False
        """Whether an owner has taken part in a mass deletion while only the files of a minority had the write."""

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
        return self.has_lost_owner and self._is_with_minority

    @property
    def _is_with_minority(self) -> bool:
        return "minority left" in facts_of_copies(len(self.holders.intersection(self._owners)), len(self._owners))

    @property
    def _is_only_in_few_files(self) -> bool:
        left = self.holders.intersection(self._owners)
        return bool(left) and left <= self._saved and self._is_with_minority

    # --- what happens to nodes --------------------------------------------------------------------------

    def see(self, nodes: Mapping[NodeId, Node], sync_states: SyncStates) -> None:
        """Note which of these nodes have got the write. A later copy, or one from a file, counts once in sync."""
        is_late = self._is_seen
        for node_id, node in nodes.items():
            is_back = node_id in self._saved and not node.swim.is_leaving and self._is_in_memory(node_id, node)
            is_new = node_id not in self._holders and self._is_stored(node)
            if (is_back or is_new) and (not is_late or sync_states.sync_state(node_id, self.slot) == SyncState.IN_SYNC):
                self._is_seen = True
                self._holders.add(node_id)
                self._latecomers.update([node_id] * (is_new and is_late))
                self._saved.discard(node_id)
                self._causes.pop(node_id, None)
                self._forget_lack(node_id)
            elif not is_late and node.rebalancing.owns(self.slot):
                self._passed_over[node_id] = node

    def note_mass_deletion(self, members: Mapping[NodeId, Node], removed: Mapping[NodeId, Node]) -> None:
        """Take note of the processes that lack the write after a mass deletion. `removed` have once lost a place."""
        not_back = {
            node_id: node for node_id, node in removed.items() if node_id not in self._owners or node_id not in members
        }
        self.out_of_ring.update(self.older_values(not_back).values())
        for node_id, node in members.items() if self.value is not None else ():
            if node_id not in self._holders and node.rebalancing.owns(self.slot) and not self._is_stored(node):
                self._forgetful.add(node_id)
            if node_id not in self._saved and node.rebalancing.owns(self.slot):
                self._is_outlived |= self._is_only_in_few_files

    def note_forgotten(self, deletions: Container[Version], sync_states: SyncStates) -> None:
        """Take note of the owners that have missed the write, and have since forgotten a newer one of these deletions.

        After a mass deletion, the ghosts that rebalancing copies can displace even the newest deletion.
        """
        for node_id, node in self._passed_over.items() if self.value is not None else ():
            forgotten = node.store.watermarks.forgotten(self.slot)
            if forgotten > self.version and forgotten in deletions and not self._is_stored(node):
                self._forgetful.add(node_id)
                if self.holders.intersection(self._owners) and self._is_unconfirmed(sync_states):
                    self.facts |= {"deletions forgotten", "too few can confirm"}

    def lose(self, node_id: NodeId, cause: Cause) -> None:
        """Take note of a node whose copy no longer counts. The first cause stays, and only a file can get more."""
        self._forget_lack(node_id)
        if node_id in self.holders or (node_id in self._saved and self._causes[node_id]):
            self._causes[node_id], self._has_new_loss = self._causes.get(node_id, NO_CAUSE) | cause, True

    def _forget_lack(self, node_id: NodeId) -> None:
        self._passed_over.pop(node_id, None)
        self._forgetful.discard(node_id)

    def end(self, node_id: NodeId, *, has_saved: bool, is_fetching: bool = False) -> None:
        """Take note of a process that has ended. Nobody trusts what it has saved of a slot that it was fetching."""
        if has_saved and node_id in self._holders:
            self._saved.add(node_id)
            if is_fetching:
                self.lose(node_id, OUTDATED)
        elif node_id not in self._saved:
            self._holders.discard(node_id)

    def follow(
        self,
        nodes: Mapping[NodeId, Node],
        owners: Collection[NodeId],
        in_sync: Collection[NodeId],
        sync_states: SyncStates,
    ) -> None:
        """Look for copies that have gone, and for a lapse. `nodes` are all processes that run or are paused."""
        former, self._owners = self._owners, owners
        self._hand_on([item for item in former if item not in owners], nodes)
        for node_id in [item for item in self._holders if item in nodes]:
            if self._has_dropped(nodes[node_id]):
                self._note_drop(node_id, sync_states)
            elif node_id in in_sync and node_id in owners and self._is_stored(nodes[node_id]):
                self._causes.pop(node_id, None)
        left = self.holders.intersection(owners)
        if self._is_outlived or (left and self._is_unconfirmed(sync_states)):
            self.facts |= {"deletions forgotten", "too few can confirm"}
        if left.issubset(self._saved):
            self._note_lapse(left, sync_states)
        if not left and self._has_new_loss:
            self._note_older_values(nodes, sync_states)
        self._has_new_loss = False

    def heal(self, nodes: Mapping[NodeId, Node]) -> None:
        """End the excuses of a write that is safe again. The cluster must have healed."""
        if self.value is None:
            is_safe = not self.older_values(nodes)
        else:
            is_safe = 2 * len(self.holders.intersection(self._owners).difference(self._saved)) > len(self._owners)
        if is_safe:
            self._holders = set(self._owners) if self.value is None else self.holders.difference(self._saved)
            for known in (self._causes, self._saved, self.facts, self.lapses, self.older, self.out_of_ring):
                known.clear()
            self._is_outlived = False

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
        is_given_back = self.value is None and node_id not in self._causes and not is_loading(node)
        return is_given_back or self._is_stored(node)

    def _has_dropped(self, node: Node) -> bool:
        """One that has not loaded its file, or has left, keeps what it had. So does each holder of a deletion."""
        return not (self.value is None or node.swim.is_leaving or is_loading(node) or self._is_stored(node))

    # --- causes -----------------------------------------------------------------------------------------

    def _hand_on(self, former: list[NodeId], nodes: Mapping[NodeId, Node]) -> None:
        """Forget the copies of these former owners, if the write would be at a majority without its faults."""
        if not (givers := self.holders.intersection(former)):
            return
        if self.value is None:
            self._holders.update(nodes.keys() & self._owners - self.older_values(nodes).keys())
        new_owners = (self._holders | self._causes.keys()).intersection(self._owners)
        is_handed_on = bool(new_owners) and 2 * len(new_owners | self._causes.keys()) > len(self._owners)
        for node_id in givers:
            if is_handed_on:
                self._holders.remove(node_id)
                self._saved.discard(node_id)
            else:
                self._causes[node_id] = NO_CAUSE

    def _note_drop(self, node_id: NodeId, sync_states: SyncStates) -> None:
        if node_id in self._saved:
            self._causes.setdefault(node_id, self._cause_of_files(sync_states))
        elif node_id in self._owners:
            self._causes.setdefault(node_id, NO_CAUSE)
        self._holders.remove(node_id)
        self._saved.discard(node_id)

    def _cause_of_files(self, sync_states: SyncStates) -> Cause:
        of_owners = [sync_states.sync_state(item, self.slot) for item in self._owners]
        has_no_decider = is_emptied(of_owners, sync_states.confirmations(len(of_owners)))
        return UNCHECKED if has_no_decider and SyncState.SAVED in of_owners else IN_A_FILE

    def _is_unconfirmed(self, sync_states: SyncStates) -> bool:
        """Return whether losses have left too few holders, beside a trusted owner that can confirm no value.

        During a change, that may be an owner by either ring.
        """
        causes = self._causes.values()
        if not (self._forgetful and causes and IN_A_FILE not in causes and all(causes) and self._is_with_minority):
            return False
        return any(
            sync_states.sync_state(item, self.slot) != SyncState.NONE
            and not self.older_values({item: sync_states.last_node(item)})
            for item in self._forgetful
        )

    def _note_lapse(self, files: set[NodeId], sync_states: SyncStates) -> None:
        causes = self._causes | (dict.fromkeys(files, self._cause_of_files(sync_states)) if files else {})
        faulted = {node_id for node_id, cause in causes.items() if cause & _FAULTS}
        for node_id in causes:
            causes[node_id] |= {"no copy left", "another copy lost"} if faulted - {node_id} else {"no copy left"}
        if causes:
            self.lapses.add(frozenset(causes.values()))

    def _note_older_values(self, nodes: Mapping[NodeId, Node], sync_states: SyncStates) -> None:
        """An owner that was catching up at the write may yet pass its check, with pages from before the write.

        During a change, a write also reaches the owners by the other ring. They do not count among the lost ones.
        """
        if len((self._causes.keys() & self._owners) - self._latecomers) > sync_states.lost_holders_max:
            return
        deciders = {item: sync_states.last_node(item) for item in sync_states.deciders(self.slot)}
        catching_up = {
            item: node for item, node in self._passed_over.items() if nodes.get(item) is node and item not in deciders
        }
        self.older.update(self.older_values(deciders | catching_up).values())
        if catching_up and self.earlier and (previous := self.earlier[max(self.earlier)]) is not None:
            self.older.add(previous)
        if (deciders or catching_up) and any(node.hints.pending for node in nodes.values()):
            self.older.update(self.hinted)
