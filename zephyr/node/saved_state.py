"""Connects the state file to a node: what is saved, and when and how the loaded pages are checked."""

from __future__ import annotations

from math import inf

from zephyr.config import SLOTS, Settings
from zephyr.membership.comeback import Comeback
from zephyr.node.status import StateFileStatus
from zephyr.node.timeline import note
from zephyr.protocol.events import Departure, Effect, SpendState, StateSpent
from zephyr.protocol.model import Instant
from zephyr.protocol.operations import Vouch
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.restore import Restore
from zephyr.ring.record import RingRecord, decode_record
from zephyr.store.record import version_after
from zephyr.store.state_file import StateReader, StateWriter


class SavedState:
    """The state file of one life, from its loading to the end of its use."""

    def __init__(self, settings: Settings, comeback: Comeback, rebalancing: Rebalancing, restore: Restore) -> None:
        self._settings = settings
        self._comeback = comeback
        self._rebalancing = rebalancing
        self._restore = restore
        self._reader: StateReader | None = None
        """None without a file, and when it has been used."""
        self._has_begun = self._has_reported = False
        self._losses: list[str] = []
        """What loading has lost, and why the rest was dropped. Empty while there is a reader."""
        self._is_spending = False
        self.is_on_disk = False
        """Whether a later life could load the file. It would not know what this one acknowledges as an owner."""
        self._ends_s = inf
        """Monotonic second at which the file becomes older than `--tombstone-grace`."""

    def writer(self, departure: Departure, record: RingRecord | None) -> StateWriter:
        """Return the writer of the slots that are in sync. `record` is that of the ring in use.

        Of any other slot, this node may have a value whose deletion it has missed, and the file would vouch for it.
        """
        rebalancing, own_id, last = self._rebalancing, self._settings.id, decode_record(departure.record)
        is_current = record is not None and (record.places, record.shape) == (last.places, last.shape)
        ring = rebalancing.ring

        def is_saved(slot: int) -> bool:
            return own_id in ring.owners(slot) and rebalancing.owns(slot) and rebalancing.is_in_sync(slot)

        return StateWriter(departure, rebalancing.transfers.store, is_saved, range(SLOTS if is_current else 0))

    def reader(self) -> StateReader:
        """Return the reader of the file that this node starts with."""
        self._reader = StateReader(self._restore.has_room, self._restore.keep, self._on_header, self._restore.keep_body)
        return self._reader

    def _on_header(self, departure: Departure) -> None:
        self.is_on_disk = True
        try:
            last = decode_record(departure.record)
        except ValueError:
            return  # `Comeback` refuses the file.
        if last.absence is not None and last.absence.is_full_stop and _majority(last) > 1:
            self._restore.list_versions()

    @property
    def status(self) -> StateFileStatus:
        """What the file has lost so far."""
        losses = self._losses + self._lost_in_loading()
        if self._restore.unconfirmed:
            losses.append(f"{self._restore.unconfirmed} values were dropped, because too few owners confirmed them")
        return StateFileStatus(tuple(losses), waiting_values=0, waiting_for=())

    def _lost_in_loading(self) -> list[str]:
        reader = self._reader
        problem = reader.finish().problem if reader is not None and reader.is_over else ""
        return [problem] if problem else []

    def spend(self) -> list[Effect]:
        """Have the file removed, once."""
        if self._is_spending or not self.is_on_disk:
            return []
        self._is_spending = True
        return [SpendState()]

    def on_spent(self, _event: StateSpent, _now: Instant) -> list[Effect]:
        """Go on, also after a failure, which the runtime reports: no disk may keep a node from serving."""
        self.is_on_disk = False
        return []

    @property
    def is_only_copy(self) -> bool:
        """Whether no other owner has what the unchecked pages have. The node must not act as an owner meanwhile."""
        last = self._comeback.outlook.last
        return self._restore.pages_left > 0 and last is not None and _majority(last) == 1

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        if self._reader is None:
            return inf
        is_checked = self._has_begun and not self._restore.is_checking
        return -inf if is_checked and (not self._has_reported or self._rebalancing.is_done) else self._ends_s

    def poll(self, record: RingRecord | None, now: Instant) -> list[Effect]:
        """Begin or end the check. `record` is that of the ring in use."""
        outlook, restore = self._comeback.outlook, self._restore
        departure = None if self._reader is None or outlook.kind == "none" else self._reader.departure
        if departure is None:
            return []
        if self._ends_s == inf:
            age_s = max(0, now.unix_ms - departure.saved_unix_ms) / 1000
            self._ends_s = now.monotonic_s + self._settings.tombstone_grace - age_s
        if outlook.kind == "refused":
            return self._end(outlook.reason, now)
        if now.monotonic_s >= self._ends_s:
            return self._end("it has become older than --tombstone-grace", now)
        if self._has_begun:
            return self._follow(now)
        if outlook.kind == "unknown" or record is None or record.owner_place(self._settings.id) is None:
            return []
        if not self._rebalancing.transfers.calls.supports(Vouch):
            return self._end(f"the ring record has cluster version {record.cluster_version}", now)
        if not self._rebalancing.transfers.clock.observe(version_after(departure.saved_unix_ms), now.unix_ms):
            return self._end("this machine's clock was set back, so expired values would return", now)
        last, self._has_begun = outlook.last, True
        restore.begin(outlook.stop, 0 if last is None else _majority(last))
        return self._follow(now)

    def _follow(self, now: Instant) -> list[Effect]:
        restore = self._restore
        if restore.is_checking:
            return []
        effects: list[Effect] = []
        if not self._has_reported:
            self._has_reported = True
            text = f"{restore.kept} values kept, {restore.outdated} outdated, {restore.unconfirmed} not confirmed"
            effects.append(note(now, "restored", "", text, source="repair"))
        if restore.versions is None or self._rebalancing.is_done:
            self._end("", now)
        return effects

    def _end(self, reason: str, now: Instant) -> list[Effect]:
        self._losses = self._lost_in_loading()
        if reason and self._restore.pages_left:
            self._losses.append(f"{'the rest' if self._has_begun else 'all'} of it was dropped: {reason}")
        self._restore.abandon()
        self._reader = None
        if self._has_reported:
            return []
        return [note(now, "restored", "", f"the state file is dropped: {reason}", source="repair")]


def _majority(record: RingRecord) -> int:
    """Return the majority of a slot's owners."""
    return min(record.shape.replicas, len(record.places)) // 2 + 1
