"""The rule that keeps deleted values from returning: a value counts only if enough owners confirm it.

A write is acknowledged by W of the N owners of its key, so any N - W + 1 owners include one that has acknowledged it.
That owner still has the write or its ghost, and then shows the older value to be outdated. Or it has forgotten the
write, and then does not confirm the older value (`zephyr.store.watermarks`). No owner has to notice its own absence.

Ceph decides in the same way whether a replica is behind the tail of its trimmed log.

An owner is *lost* if it was removed, or has restarted without a current state file. It counts in N until its slots have
healed, but confirms nothing. If that leaves too few owners, those that are in sync decide alone, because a miss of all
their keys would cost far more than the few writes that only the lost owners had. Such slots are reported.

The file of a full stop counts as in sync, because no write was acknowledged without it. That is no longer true if a
write quorum has come back before it. Once those owners have forgotten one of their writes, it may have replaced any
older value, and so the file confirms none.
"""

from collections.abc import Container, Iterable
from typing import NamedTuple

from zephyr.config import Settings
from zephyr.protocol.model import NodeId, Version
from zephyr.protocol.slot_states import IN_SYNC, UNTRUSTED, SlotState


class Tally:
    """Counts the owners that confirm one value. Reads, updates, scans, counts and checks all decide by it."""

    def __init__(self, version: Version) -> None:
        self.known = version
        """The version up to which the value is known to be current."""
        self._holder_count = 0
        self._forgotten: list[Version] = []

    def add_verified(self, verified: Version) -> None:
        """Note how far an owner has verified this very value. That owner need not be in sync."""
        self.known = max(self.known, verified)

    def add_holder(self) -> None:
        """Count an owner in sync that holds any value of the key."""
        self._holder_count += 1

    def add_other(self, forgotten: Version) -> None:
        """Count an owner in sync that holds no value of the key, and has forgotten up to this version."""
        self._forgotten.append(forgotten)

    def reaches(self, need: int) -> bool:
        """Return whether so many owners confirm the value."""
        return self._holder_count + sum([forgotten <= self.known for forgotten in self._forgotten]) >= need


class Voters(NamedTuple):
    """The owners that decide about the values of a slot."""

    ids: tuple[NodeId, ...]
    """Empty if no owner is left that may decide."""
    need: int
    """How many of them must confirm a value."""
    are_too_few: bool
    """Whether they do not meet every write quorum."""
    refuted: Version = b""
    """The version below which they confirm no value."""


def voters_of(
    settings: Settings, states: dict[NodeId, SlotState], owners: Iterable[NodeId], lost: Container[NodeId]
) -> Voters:
    """Return who decides about a slot, given the `states` of those that have answered.

    `owners` are those that should have its data, including the `lost` ones. Any other member is a new owner. It may
    have missed the writes since it began, so it votes only if there are too few others.
    """
    owner_count = width = 0
    trusted: list[NodeId] = []
    for owner in owners:
        owner_count += 1
        state = states.get(owner)
        if state is not None and state.sync_state != UNTRUSTED and owner not in lost:
            trusted.append(owner)
            width = max(width, state.replica_count)
    width = max(width, owner_count, 1)
    need = settings.confirmations(width)
    if len(trusted) >= need:
        return Voters(tuple(trusted), need, are_too_few=False)
    in_sync = tuple([owner for owner, state in states.items() if state.sync_state == IN_SYNC])
    return Voters(in_sync, max(1, len(in_sync)), are_too_few=True, refuted=_refuted(states, in_sync, width - need + 1))


def _refuted(states: dict[NodeId, SlotState], in_sync: tuple[NodeId, ...], write_quorum: int) -> Version:
    """Return when a write quorum began to take writes without the owners in sync, if it has forgotten any of them."""
    back = min([states[owner].since for owner in in_sync], default=b"")
    earlier = [state for state in states.values() if b"" < state.since < back]
    has_forgotten = len(earlier) >= write_quorum and any(state.forgotten > state.since for state in earlier)
    return max([state.since for state in earlier]) if has_forgotten else b""
