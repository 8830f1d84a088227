"""Says how far an owner's copy of a slot can be trusted, from the starts, stops and removals that the watch has seen.

    state      the owner
    IN_SYNC    has had the slot in sync since its process started, or has a current file of a recorded full stop
    SAVED      has a current file of another stop, and has not caught up since its start
    NONE       was removed, has lost its process without a current file, or is still fetching the slot

A file is *current* while its node keeps its place, however old it is. It is never trusted more than the process that
has saved it. If fewer than N-W+1 owners are trusted, those in sync decide alone. Without one, the slot is emptied.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import Protocol

from zephyr.node import Node
from zephyr.protocol.model import NodeId


class SyncState(IntEnum):
    """A row of the table above."""

    NONE = 0
    SAVED = 1
    IN_SYNC = 2


class SyncStates(Protocol):
    """What the watch knows of all nodes."""

    @property
    def lost_holders_max(self) -> float:
        """The most owners that may have acknowledged a write which an older value replaces after their loss."""

    def sync_state(self, node_id: NodeId, slot: int) -> SyncState:
        """Return that of a node's copy of a slot."""

    def last_node(self, node_id: NodeId) -> Node:
        """Return the core of a node's last process, which may have ended."""

    def deciders(self, slot: int) -> list[NodeId]:
        """Return the nodes that may decide a slot alone if its other owners are lost."""

    def confirmations(self, owner_count: int) -> int:
        """Return N-W+1, which is how many owners must confirm a value."""


def is_loading(node: Node) -> bool:
    """Return whether a node holds pages of its file that it has neither stored nor dropped."""
    return node.restore.pages_left > 0


def is_emptied(sync_states: Collection[SyncState], confirmations: int) -> bool:
    """Return whether a slot with these owners has nobody who may decide which of its values are current."""
    return SyncState.IN_SYNC not in sync_states and sum(item == SyncState.SAVED for item in sync_states) < confirmations
