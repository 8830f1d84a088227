"""Applies the rule of `zephyr.replication.confirmation` to the replies of a query that covers many keys."""

from collections.abc import Collection

from msgspec import ValidationError

from zephyr.protocol.model import NodeId, Version
from zephyr.protocol.slot_states import SlotState, unpack_states
from zephyr.replication.confirmation import Tally
from zephyr.replication.jobs import JobContext
from zephyr.store.record import VERSION_ZERO


class SlotsSaid:
    """What one member has said of its slots."""

    def __init__(self, states: bytes, out_of_sync: Collection[int], newest_ghost: Version = b"") -> None:
        """A member that lists no ghosts, and has never evicted, passes the version of its `newest_ghost`."""
        self.out_of_sync = set(out_of_sync)
        self.newest_ghost = newest_ghost
        try:
            self.states: dict[int, SlotState] = unpack_states(states)
        except ValidationError:
            self.states = {}


class Confirmers:
    """Says whether the owners that have answered a query confirm a value."""

    def __init__(self, context: JobContext, said: dict[NodeId, SlotsSaid]) -> None:
        self._context = context
        self._said = said
        self.may_be_unverified = any(
            item.newest_ghost or any(state.forgotten > VERSION_ZERO for state in item.states.values())
            for item in said.values()
        )
        """Whether any of them may fail to."""
        self.undecided: set[int] = set()
        """The slots of the values that only an owner which has not answered could have confirmed."""

    def confirm(
        self, slot: int, version: Version, holders: dict[NodeId, Version], *, has_exact_version: bool = True
    ) -> bool:
        """Return whether enough owners confirm a value. `holders` have a value of its key, of these versions.

        An owner that has never evicted lacks a value only if it has missed it, or if one of its ghosts has replaced it.
        If all owners have answered, those that have not missed an acknowledged value are enough. So such an owner then
        confirms only what is newer than its ghosts.
        """
        placement = self._context.placements.of(slot)
        in_sync = [item for item in placement.owners if item in self._said and slot not in self._said[item].out_of_sync]
        counts_ghosts, tally = (
            has_exact_version and len(in_sync) == self._context.replica.ring.owners_per_slot,
            Tally(version),
        )
        for node_id, held in holders.items():
            if held == version and (state := self._said[node_id].states.get(slot)) is not None:
                tally.add_verified(state.verified)
        for node_id in in_sync:
            said = self._said[node_id]
            forgotten = said.states[slot].forgotten if slot in said.states else VERSION_ZERO
            if node_id in holders:
                tally.add_holder()
            else:
                tally.add_other(max(forgotten, said.newest_ghost) if counts_ghosts else forgotten)
        need = self._context.replica.confirmations_needed(slot, placement)
        if placement.read_need() < need:
            return tally.reaches(1)
        is_confirmed = tally.reaches(need)
        if not (is_confirmed or len(in_sync) == len(placement.owners) or self._context.store.has_evicted):
            self.undecided.add(slot)
        return is_confirmed
