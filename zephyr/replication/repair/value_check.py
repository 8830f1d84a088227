"""Checks single values with the other owners, where the watermarks of their slots leave them unverified.

Usually a whole slot is confirmed at once, because its owners have verified more than they have forgotten. If one of
them has forgotten more, it confirms only the values that it holds itself, and so it must be asked about each key.

    a value                                              is
    of which any owner knows a newer version             dropped
    that enough owners confirm                           kept
    otherwise, while an owner has not answered           undecided; it stays, and its slot is not verified
    otherwise                                            dropped

A dropped value was deleted, or was the last copy of a cold key. But if one of its owners is lost, it may also be an
acknowledged write that only that owner and the holder had. Its slot is then reported, unless the cache evicts:
the last copy of a cold key looks the same, and is common there. A slot is also reported if losses have left too
few owners for a value that is kept. The audit may not see that, because an owner can be lost after its pages.

A new owner's copy that the store has not admitted is checked in the same way, and stored if it is confirmed.
"""

from collections.abc import Callable, Iterable
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Instant, NodeId, Version
from zephyr.protocol.operations.message import Fields, Message
from zephyr.protocol.operations.repair import Confirmations, ConfirmValues
from zephyr.protocol.slot_states import SlotState, unpack_states
from zephyr.replication.confirmation import Tally, Voters, voters_of
from zephyr.replication.loss.audit import LossAudit
from zephyr.replication.repair.own_slots import OwnSlots
from zephyr.replication.repair.transfer import TransferContext
from zephyr.replication.repair.value_query import UnverifiedValue, ValueQuery, asked_values, keys_and_versions
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_is_tombstone

# What an owner has of a key, in one byte.
NO_VALUE: Final = 0
OLDER_VALUE: Final = 1
SAME_VALUE: Final = 2
NEWER_VERSION: Final = 3


class UnverifiedSlot:
    """The values of one slot that are unverified: those that are not known to be current up to the version `below`."""

    def __init__(self, known: Version, below: Version, done: Callable[[int, UnverifiedSlot, Instant], None]) -> None:
        self.known = known
        """All values of the slot are known to be current up to this version."""
        self.below = below
        self.done = done
        self.closed = below
        """The version up to which the kept ones are verified."""
        self.is_emptied = False
        """Whether no owner was left to decide. The writes that were under way then stay, although they are older."""
        self.is_decided = True


class ValueCheck:
    """Judges the unverified values of some slots, and answers the same questions of peers."""

    def __init__(
        self,
        transfers: TransferContext,
        own_slots: OwnSlots,
        audit: LossAudit,
        others_of: Callable[[int], Iterable[NodeId]],
    ) -> None:
        self.unverified_slots: dict[int, UnverifiedSlot] = {}
        self.dropped_count = 0
        """Number of values that were dropped for lack of confirmation, since it was last reset."""
        self._transfers = transfers
        self._id = transfers.settings.id
        self._store = transfers.store
        self._own_slots = own_slots
        self._audit = audit
        self._states: dict[NodeId, dict[int, SlotState]] = {}
        """What the owners have said of the slots of the current page."""
        self.query = ValueQuery(transfers.store, transfers.calls, others_of, self)
        self.query.copies = transfers.unverified_copies

    def begin(self, unverified_slots: dict[int, UnverifiedSlot]) -> None:
        """Check these slots, in place of any earlier check of them."""
        self.cancel(unverified_slots)
        self.unverified_slots.update(unverified_slots)
        self.query.add(unverified_slots)

    def cancel(self, slots: Iterable[int]) -> None:
        """Give up the checks of these slots."""
        if self.unverified_slots and (
            cancelled := {slot for slot in slots if self.unverified_slots.pop(slot, None) is not None}
        ):
            self.query.remove(cancelled)

    # --- the rules of the value query ----------------------------------------------------------------------

    def is_unverified(self, slot: int, _key: Key, version: Version) -> bool:
        """Return whether to ask about a value."""
        unverified = self.unverified_slots[slot]
        is_late_write = unverified.is_emptied and version in self._own_slots.late_writes
        return max(version, unverified.known) < unverified.below and not is_late_write

    def question(self, values: list[UnverifiedValue], now: Instant) -> Message:
        """Close the owners up to all that this node has forgotten, because it cannot confirm the values up to there."""
        keys, versions = keys_and_versions(values)
        forgotten = max([self._store.watermarks.forgotten(slot) for slot in {value.slot for value in values}])
        return ConfirmValues(keys, versions, max(self._transfers.closing.proposal(now), forgotten))

    def read(self, node_id: NodeId, payload: Fields) -> bytes:
        """Keep the states that come with an owner's statements."""
        reply = Confirmations.decode(payload)
        self._states[node_id] = unpack_states(reply.states)
        return reply.statements

    def decide(self, values: list[UnverifiedValue], now: Instant) -> None:
        """Drop, keep or store the values of a page."""
        by_slot: dict[int, list[UnverifiedValue]] = {}
        for value in values:
            by_slot.setdefault(value.slot, []).append(value)
        at_risk: list[int] = []
        missing: set[NodeId] = set()
        for slot, found in by_slot.items():
            if lost := self._decide_slot(slot, found, now):
                at_risk.append(slot)
                missing.update(lost)
        self._states = {}
        self._transfers.progress += 1
        if at_risk:
            self._audit.report_unconfirmed(at_risk, missing, now)

    def _decide_slot(self, slot: int, values: list[UnverifiedValue], now: Instant) -> list[NodeId]:
        """Return the lost owners, if one of them may have had a value that is dropped, or deleted one that is kept."""
        audit, unverified = self._audit, None if values[0].record else self.unverified_slots[slot]
        states = {owner: self._states[owner][slot] for owner in values[0].said if slot in self._states[owner]}
        closed = min([state.closed for state in states.values()], default=self._store.watermarks.closed)
        states[self._id] = self._own_slots.state(slot)
        owners = audit.holders.owners(slot)
        voters = voters_of(self._transfers.settings, states, owners, audit.lost)
        is_anybody_silent = any(owner not in states and owner not in audit.lost for owner in owners)
        may_confirm = not (voters.are_too_few and is_anybody_silent)
        was_held = was_kept = False
        for value in values:
            is_outdated = NEWER_VERSION in value.said.values()
            if not is_outdated and may_confirm and self._is_confirmed(value, voters, states):
                was_kept = True
                if value.record:
                    self._transfers.take_confirmed(value, closed, now)
            elif not is_outdated and is_anybody_silent:
                if unverified is not None:
                    unverified.is_decided = False
            elif value.record or self._store.drop_unconfirmed(slot, value.key, value.version):
                self.dropped_count += not (is_outdated or value.record)
                was_held = was_held or (not is_outdated and self._is_held_by(voters, value))
        if unverified is not None:
            unverified.closed = min(unverified.closed, closed)
        is_at_risk = (was_held and not self._store.has_evicted) or (was_kept and voters.are_too_few)
        return [owner for owner in owners if owner not in voters.ids] if is_at_risk else []

    def _is_confirmed(self, value: UnverifiedValue, voters: Voters, states: dict[NodeId, SlotState]) -> bool:
        tally = Tally(value.version)
        for owner, state in states.items():
            statement = self._statement_of(owner, value)
            if statement == SAME_VALUE:
                tally.add_verified(state.verified)
            if owner in voters.ids and statement == NO_VALUE:
                tally.add_other(state.forgotten)
            elif owner in voters.ids:
                tally.add_holder()
        return value.version >= voters.refuted and tally.reaches(voters.need)

    def _statement_of(self, owner: NodeId, value: UnverifiedValue) -> int:
        if owner != self._id:
            return value.said.get(owner, NO_VALUE)
        return NO_VALUE if value.record else SAME_VALUE

    def _is_held_by(self, voters: Voters, value: UnverifiedValue) -> bool:
        return any(self._statement_of(owner, value) == SAME_VALUE for owner in voters.ids)

    def end_slot(self, slot: int, now: Instant) -> None:
        """Tell whoever has asked for the check."""
        unverified = self.unverified_slots.pop(slot)
        unverified.done(slot, unverified, now)

    # --- replies to peers -----------------------------------------------------------------------------

    def serve(self, request: ConfirmValues, now: Instant) -> Confirmations:
        """Tell another owner what this one has of some keys. Raises ValidationError."""
        self._transfers.closing.close(request.close, now)
        unix_ms = self._transfers.clock.now_unix_ms(now.unix_ms)
        statements: list[int] = []
        slots: set[int] = set()
        for key, version in asked_values(request.keys, request.versions):
            slot = key_slot(key)
            slots.add(slot)
            record, mark = self._store.current(slot, key, unix_ms)
            newest = record[:VERSION_BYTES] if record else mark
            if newest > version:
                statements.append(NEWER_VERSION)
            elif record and not record_is_tombstone(record):
                statements.append(SAME_VALUE if newest == version else OLDER_VALUE)
            else:
                statements.append(NO_VALUE)
        return Confirmations(bytes(statements), self._own_slots.pack(slots))
