"""Keeps deleted values from returning at cluster version 10, whose nodes tell each other no watermarks.

Without them, a value wins over its absence. So a node that knows that it has been away asks the other owners about
each older value (`zephyr.version_10.replies`), and gives none out before it has their answers:

    the node                          keeps a value if                                otherwise
    has lost its place, or has        an owner that did neither has the key           it drops the value, if N - W + 1
    noticed a long pause                                                              such owners lack it
    has started with a state file     an owner in sync has the key, or, after a       it drops the value
                                      stop of all members, a majority of the files

That costs a full cache its last copies. If the ring has too few owners that did neither, the value stays, and its slot
is reported if any of them has run meanwhile. A value that an absent owner might confirm waits for that owner.

A pause that is too short to notice goes unchecked, which is why cluster version 11 has its rule. The upgrade counts all
slots as verified up to the lag.
"""

from collections.abc import Container
from math import inf
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.events import Effect
from zephyr.protocol.keys import Key
from zephyr.protocol.model import Instant, NodeId, Version
from zephyr.protocol.operations.message import Fields, Message
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.repair import CheckKeys, CheckSavedKeys, KeyStatements, RangePage
from zephyr.protocol.pages import SlotPart, pack_page, unpack_page
from zephyr.protocol.peer import Status
from zephyr.replication.loss.completeness import LACKS_VALUES, PARTIAL
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.value_query import UnverifiedValue, ValueQuery, keys_and_versions
from zephyr.ring.record import RingRecord
from zephyr.store.record import VERSION_BYTES, record_is_tombstone, version_after
from zephyr.version_10 import replies
from zephyr.version_10.partitions import applies_to
from zephyr.version_10.unchecked import UncheckedValues

RETRY_S: Final = 0.5
"""Pause before the values that wait for an absent owner are looked at again."""

_UNCHECKED: Final = Refusal(Status.UNCONFIRMED, ("may have stale values",))


class StaleValues:
    """Checks this node's older values after a pause, a removal or a start with a state file."""

    def __init__(self, rebalancing: Rebalancing, now: Instant) -> None:
        self.unchecked = UncheckedValues(self._has_older_value)
        self.past = replies.OwnPast(now)
        self.dropped_count = 0
        self._rebalancing = rebalancing
        self._transfers = transfers = rebalancing.transfers
        self._settings = transfers.settings
        self._store = transfers.store
        self._query = ValueQuery(transfers.store, transfers.calls, rebalancing.others, self)
        self._record: RingRecord | None = None
        self._place: tuple[int, int] | None = None
        self._heard_unix_ms = now.unix_ms
        """When this node last knew that it had that place."""
        self._before: Version = b""
        """The values below this version are checked."""
        self._since_unix_ms = 0  # pragma: no mutate (it is set before any question names it)
        self._files_needed: int | None = None
        """None unless the values are from a state file. Then the files that confirm a value, or 0 if none can."""
        self._stop = ""
        self._unsearched: set[int] = set()
        self._searching: set[int] = set()
        self._undecided: dict[int, set[Key]] = {}
        self._silent: dict[int, frozenset[NodeId]] = {}
        """The slots with undecided values -> the owners that have not answered about them."""
        self._retry_s = inf

    # --- state for other modules ----------------------------------------------------------------------

    @property
    def is_checking(self) -> bool:
        """Whether slots are left that have not been searched once."""
        return bool(self._unsearched)

    @property
    def waiting_count(self) -> int:
        """Number of the values that wait for an absent owner."""
        return sum(map(len, self.unchecked.slots.values()))

    @property
    def waiting_for(self) -> set[NodeId]:
        """The absent owners that values wait for."""
        return {owner for owners in set(self._silent.values()) for owner in owners}

    @property
    def has_slices(self) -> bool:
        """Whether `poll` needs time."""
        return bool(self._searching) and self._query.has_slices and self._may_ask

    @property
    def _may_ask(self) -> bool:
        """Whether the ring in use is the newest, and has a place for this node."""
        record = self._record
        is_in_use = record is not None and record.version == self._rebalancing.version
        return record is not None and is_in_use and record.owner_place(self._settings.id) is not None

    def _has_older_value(self, slot: int, key: Key) -> bool:
        return b"" < (self._store.stored(slot, key) or b"")[:VERSION_BYTES] < self._before

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has other work."""
        return min(self._query.deadline(), self._retry_s) if self.unchecked.slots and self._may_ask else inf

    def refusal(self) -> Refusal | None:
        """Return the reply to a peer that wants values, while it must get none."""
        return _UNCHECKED if self._unsearched else None

    def hide_waiting(self, page: RangePage | Refusal) -> RangePage | Refusal:
        """Take the values that wait for an absent owner out of a page."""
        if self.unchecked.slots and isinstance(page, RangePage):
            parts = unpack_page(page.parts)
            page.parts = pack_page([it.only(it.entries.keys() - self.unchecked.slots.get(it.slot, ())) for it in parts])
        return page

    def for_file(self, part: SlotPart) -> SlotPart:
        """Return what may be saved of a slot that is still being fetched.

        At cluster version 10, a value in a file says that its node has acknowledged no later deletion. That is known
        only of the values that were written while this node was an owner.
        """
        if self._store.watermarks.is_in_force:
            return part
        since = version_after(self._rebalancing.changed_unix_ms)
        return part.only(
            {key for key, record in part.entries.items() if record >= since or record_is_tombstone(record)}
        )

    # --- when -----------------------------------------------------------------------------------------

    def follow(self, record: RingRecord | None, now: Instant) -> None:
        """Take note of the newest record, before its ring is in use."""
        if record is None:
            return
        self._record, place = record, record.owner_place(self._settings.id)
        held = None if place is None else (record.created_unix_ms, place.since)
        if held != self._place and self._place is not None:
            self._on_return(self._heard_unix_ms - round(1000 * self._settings.lease_ttl), now)
        if held is not None and held != self._place and self._unsearched:
            self.past.returned_unix_ms = now.unix_ms
        self._place, self._heard_unix_ms = held, now.unix_ms

    def on_pause(self, began_unix_ms: int, now: Instant) -> None:
        """Check all values, unless no write can have been acknowledged without this node."""
        self._heard_unix_ms = min(self._heard_unix_ms, began_unix_ms)
        if self._settings.confirmations(max(1, self._rebalancing.audit.holders.owners_per_slot)) > 1:
            self._on_return(began_unix_ms, now)

    def _on_return(self, since_unix_ms: int, now: Instant) -> None:
        # The ring in use counts, and not the newest record: the others may have finished the upgrade meanwhile.
        if self._record is not None and not self._store.watermarks.is_in_force and self._record.config.replicas > 1:
            self._since_unix_ms = min(since_unix_ms, self._since_unix_ms) if self._unsearched else since_unix_ms
            self._since_unix_ms = self._since_unix_ms or since_unix_ms
            self._files_needed = self._files_needed if self.unchecked.slots else None
            self.past.returned_unix_ms = now.unix_ms
            self._begin(now)

    def on_file(self, stop: str, files_needed: int, now: Instant) -> None:
        """Check the values of a state file. The arguments are set if it is of a stop that all members may have had."""
        if self._record is not None and applies_to(self._record):
            self._stop, self._files_needed, self.past.has_voting_file = stop, files_needed, bool(stop)
            self._begin(now)

    def _begin(self, now: Instant) -> None:
        slots = self._store.occupied_slots()
        self._before = version_after(self._transfers.clock.latest_unix_ms(now.unix_ms))
        self.unchecked.slots.clear()
        self.unchecked.slots.update({slot: set() for slot in slots})
        self._query.remove(self._searching)
        self._unsearched, self._searching, self._undecided, self._silent = set(slots), set(slots), {}, {}
        self._query.add(slots)

    def ring_changed(self, record: RingRecord, now: Instant) -> None:
        """Put the watermarks into force with cluster version 11, before anything else follows a ring."""
        watermarks, closing = self._store.watermarks, self._transfers.closing
        is_upgrade = not watermarks.is_in_force and not applies_to(record)
        if watermarks.is_in_force and applies_to(record):
            watermarks.unverify_all()
        watermarks.is_in_force = not applies_to(record)
        if is_upgrade:
            closing.close(closing.proposal(now), now)
            rebalancing = self._rebalancing
            slots = [slot for slot in range(SLOTS) if slot not in self.unchecked.slots and rebalancing.is_whole(slot)]
            watermarks.verify(slots, watermarks.closed)

    def poll(self, living: Container[NodeId], now: Instant, *, has_time: bool) -> list[Effect]:
        """Take the next step."""
        if not self.unchecked.slots or not self._may_ask:
            return []
        if now.monotonic_s >= self._retry_s:
            waiting = self.unchecked.slots.keys() - self._searching
            due = sorted([slot for slot in waiting if self._may_be_decided(slot, living)])
            for slot in due:
                del self._silent[slot]
            self._searching.update(due)
            self._query.add(due)
            self._retry_s = now.monotonic_s + RETRY_S if len(due) < len(waiting) else inf
        return self._query.poll(living, now, has_time=has_time)

    def _may_be_decided(self, slot: int, living: Container[NodeId]) -> bool:
        """Return whether an owner that a slot waits for runs again, or has lost its place."""
        others = self._rebalancing.others(slot)
        return any(owner in living or owner not in others for owner in self._silent[slot])

    # --- the rules of the value query ----------------------------------------------------------------------

    def is_unverified(self, slot: int, key: Key, version: Version) -> bool:
        """Return whether to ask about a value."""
        return version < self._before and self.unchecked.has(slot, key)

    def question(self, values: list[UnverifiedValue], _now: Instant) -> Message:
        """Return the call to one owner."""
        keys, versions = keys_and_versions(values)
        if self._files_needed is None:
            return CheckKeys(keys, versions, max(0, self._since_unix_ms))
        return CheckSavedKeys(keys, versions, self._stop)

    def read(self, _node_id: NodeId, payload: Fields) -> bytes:
        """Return an owner's statements."""
        return KeyStatements.decode(payload).statements

    def decide(self, values: list[UnverifiedValue], now: Instant) -> None:
        """Drop the values that are stale, and note those that must wait."""
        audit, at_risk, missing = self._rebalancing.audit, set[int](), set[NodeId]()
        for value in values:
            said, others = list(value.said.values()), self._rebalancing.others(value.slot)
            is_outdated = replies.NEWER in said
            if not is_outdated and self._is_confirmed(said):
                continue
            need = self._settings.confirmations(max(1, audit.holders.owners_per_slot))
            is_refuted = is_outdated or (self._files_needed is None and said.count(replies.ABSENT) >= need)
            if not is_refuted and (silent := others.keys() - value.said.keys()):
                self._undecided.setdefault(value.slot, set()).add(value.key)
                self._silent[value.slot] = self._silent.get(value.slot, frozenset()) | silent
            elif is_refuted or self._files_needed is not None:
                self._drop(value, is_outdated=is_outdated)
            elif replies.ABSENT in said:
                at_risk.add(value.slot)
                missing.update([owner for owner, statement in value.said.items() if statement != replies.ABSENT])
        self._transfers.progress += 1
        if at_risk:
            audit.report_unconfirmed(sorted(at_risk), missing | {self._settings.id}, now)

    def _is_confirmed(self, said: list[int]) -> bool:
        if self._files_needed is None:
            return replies.KNOWN in said
        return replies.IN_SYNC in said or (self._has_enough_files(said) and replies.STAYED_WITHOUT not in said)

    def _has_enough_files(self, said: list[int]) -> bool:
        return 0 < (self._files_needed or 0) <= 1 + said.count(replies.IN_FILE)

    def _drop(self, value: UnverifiedValue, *, is_outdated: bool) -> None:
        if self._store.drop_unconfirmed(value.slot, value.key, value.version) and not is_outdated:
            self.dropped_count += 1
            copies = self._rebalancing.audit.copies
            if self._files_needed is not None:
                # If enough files have the value, a majority may have acknowledged it.
                copies.lower_file_level(
                    value.slot, PARTIAL if self._has_enough_files([*value.said.values()]) else LACKS_VALUES
                )
            elif not copies.is_audited(value.slot):
                copies.forget([value.slot])  # It must not seem to have come back with data that was lost.

    def end_slot(self, slot: int, now: Instant) -> None:
        """Give a slot out again, apart from the values that wait."""
        self._unsearched.discard(slot)
        self._searching.discard(slot)
        if undecided := self._undecided.pop(slot, None):
            self.unchecked.slots[slot] = undecided
            self._retry_s = min(self._retry_s, now.monotonic_s + RETRY_S)
        else:
            del self.unchecked.slots[slot]
