"""Answers the questions by which a node checks its older values at cluster version 10.

Nodes of release 0.10 ask all three. This release asks `CheckSavedKeys` and `CheckKeys`
(`zephyr.version_10.stale_values`).

    Vouch           after a start with a state file: do you have these keys, in your store or in your own file?
    AskForgotten    after a pause or a removal: in which slots may you have forgotten a deletion since?
    CheckKeys       then: do you know these keys?
"""

from collections.abc import Callable
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.calls import Services
from zephyr.protocol.loss_report import ALL_SLOTS, as_bits, pack_reports, slot_set
from zephyr.protocol.model import NO_RING, Instant, RingVersion
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.repair import AskForgotten, CheckKeys, CheckSavedKeys, ForgottenSlots, KeyStatements
from zephyr.protocol.peer import Status
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.value_query import asked_values
from zephyr.ring.absence import UNRECORDED
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_is_tombstone, version_unix_ms
from zephyr.version_10.unchecked import UncheckedValues

# The statements in reply to `CheckSavedKeys`.
NOTHING: Final = 0
IN_FILE: Final = 1
"""The owner has a value of the key from a file of the same stop."""
IN_SYNC: Final = 2
"""The owner is in sync, and has a value of the key."""
NEWER: Final = 3
STAYED_WITHOUT: Final = 4
"""The owner has run through a stop that was not recorded, and may have forgotten a later deletion."""

# The statements in reply to `CheckKeys`.
UNSURE: Final = 0
KNOWN: Final = 1
"""The owner has a value of the key, or the ghost of this very version."""
ABSENT: Final = 2
"""The owner has missed no time, and knows nothing of the key."""
OUTDATED: Final = 3
UNVERIFIED: Final = 4
"""The owner has a value of the key, which it has yet to check itself."""
EMPTIED: Final = 5
"""The owner has lost its copy of the slot, and has yet to fetch it again."""


class OwnPast:
    """What the replies depend on beside the store."""

    def __init__(self, now: Instant) -> None:
        self.started_unix_ms = now.unix_ms
        self.returned_unix_ms = 0  # pragma: no mutate (no caller names a time between 0 and 1)
        """When this node last woke from a long pause, or got a new place."""
        self.has_voting_file = False
        """Whether its state file is of a stop that all members may have had."""


class Replies:
    """Tells a peer what this node knows of the peer's older values."""

    def __init__(
        self, rebalancing: Rebalancing, unchecked: UncheckedValues, past: OwnPast, is_loading: Callable[[], bool]
    ) -> None:
        self._rebalancing = rebalancing
        self._store = rebalancing.transfers.store
        self._clock = rebalancing.transfers.clock
        self._unchecked = unchecked
        self._past = past
        self._is_loading = is_loading

    def register(self, services: Services) -> None:
        """Register the three operations."""
        services.add(
            CheckSavedKeys, lambda request, version, now: self._refusal(version) or self._check_saved(request, now)
        )
        services.add(CheckKeys, lambda request, version, now: self._refusal(version) or self._check(request, now))
        services.add(AskForgotten, lambda request, version, _now: self._refusal(version) or self._forgotten(request))

    def _refusal(self, version: RingVersion) -> Refusal | None:
        """A caller with an older ring may have lost its place, and must learn so."""
        if version < self._rebalancing.version:
            return Refusal(Status.OTHER_RING, (self._rebalancing.version,))
        if self._rebalancing.version == NO_RING or self._is_loading():
            return Refusal(Status.OVERLOADED, ("has yet to learn the ring, or to load its state file",))
        return None

    def _check_saved(self, request: CheckSavedKeys, now: Instant) -> KeyStatements:
        store, rebalancing, unix_ms = self._store, self._rebalancing, self._clock.now_unix_ms(now.unix_ms)
        has_file = bool(request.stop) and self._past.has_voting_file
        statements = bytearray()
        for key, version in asked_values(request.keys, request.versions):
            slot = key_slot(key)
            record, mark = store.current(slot, key, unix_ms)
            is_in_sync = rebalancing.owns(slot) and rebalancing.is_in_sync(slot) and not self._unchecked.has(slot, key)
            if (record[:VERSION_BYTES] if record else mark) > version:
                statements.append(NEWER)
            elif record and not record_is_tombstone(record):
                statements.append(IN_SYNC if is_in_sync else IN_FILE if has_file else NOTHING)
            elif is_in_sync and request.stop == UNRECORDED and not has_file:
                statements.append(NOTHING if store.watermarks.confirms(slot, version) else STAYED_WITHOUT)
            else:
                statements.append(NOTHING)
        return KeyStatements(bytes(statements))

    def _check(self, request: CheckKeys, now: Instant) -> KeyStatements:
        store, unix_ms = self._store, self._clock.now_unix_ms(now.unix_ms)
        was_away = 0 < request.since_unix_ms < self._past.returned_unix_ms
        statements = bytearray()
        for key, version in asked_values(request.keys, request.versions):
            slot = key_slot(key)
            record, mark = store.current(slot, key, unix_ms)
            newest, is_unchecked = record[:VERSION_BYTES] if record else mark, self._unchecked.has(slot, key)
            if record and not record_is_tombstone(record):
                statements.append(UNVERIFIED if is_unchecked or was_away else KNOWN)
            elif newest > version:
                statements.append(OUTDATED)
            elif is_unchecked or was_away:
                statements.append(UNSURE)
            elif newest == version:
                statements.append(KNOWN)
            elif self._rebalancing.is_whole(slot):
                statements.append(ABSENT)
            else:
                statements.append(EMPTIED if self._rebalancing.audit.is_restoring(slot) else UNSURE)
        return KeyStatements(bytes(statements))

    def _forgotten(self, request: AskForgotten) -> ForgottenSlots | Refusal:
        store, audit, since_ms = self._store, self._rebalancing.audit, request.since_unix_ms
        if request.awaits_sync and not (self._rebalancing.is_done and not audit.unjudged):
            return Refusal(Status.UNCONFIRMED, ("still catching up",))
        watermarks, slots = store.watermarks, ALL_SLOTS if self._past.started_unix_ms > since_ms else 0
        if not slots and version_unix_ms(watermarks.forgotten_anywhere) >= since_ms:
            slots = slot_set([slot for slot in range(SLOTS) if version_unix_ms(watermarks.forgotten(slot)) >= since_ms])
        if request.isolation == "place kept":
            has_evicted = store.evictions > 0 or store.refused > 0 or store.is_nearly_full
            return ForgottenSlots(b"" if has_evicted else as_bits(slots))
        reports = [report for report in audit.log.reports if report.last_unix_ms >= since_ms]
        if request.awaits_sync:
            slots |= audit.copies.begun_after(since_ms) & ~_union([report.emptied for report in reports])
        if request.isolation == "cut":
            slots &= ~_union([slot_set(audit.unjudged), *[report.affected for report in reports]])
        return ForgottenSlots(as_bits(slots), pack_reports(audit.log.reports))


def _union(sets: list[int]) -> int:
    slots = 0
    for found in sets:
        slots |= found
    return slots
