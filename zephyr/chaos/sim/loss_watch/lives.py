"""Follows one process, and says why its copies no longer count when it has ended or was removed.

a node                                                        cause
is killed, or is removed while it is paused or cut off        owner lost
stays away for longer than the restart grace, unless it is    owner lost
of a full stop, and one of its slots has too few owners back
has no state folder, and stops while it cannot reach etcd,    owner lost
or any node that stays
runs out of time while others could take its data             owner lost, drain timeout ran out
has saved, and a member that missed that changes the ring     stop missed
has saved while etcd was down, and is removed                 no owner stayed, for the keys of which that is true
is a sole owner, and stops during another change of the ring  sole owner stopped
has saved, and loses its place in any other way               file outdated, which excuses nothing by itself
exits without a handoff or loses its place in any other way   none
"""

from collections.abc import Collection
from math import inf
from typing import Final

from zephyr.chaos.checks.excuses import has_timed_out
from zephyr.chaos.sim.loss_watch.copies import LOST, NO_CAUSE, OUTDATED, Cause
from zephyr.chaos.sim.loss_watch.sync_state import SyncState, is_loading
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.protocol.model import NodeId
from zephyr.ring.record import RingRecord

REMOVAL_S: Final = 1.0
"""The removal of an unresponsive node may take effect so long after it has come back."""
TIMED_OUT: Final[Cause] = LOST | {"drain timeout ran out"}
STOP_MISSED: Final[Cause] = frozenset({"stop missed"})
NO_OWNER_STAYED: Final[Cause] = frozenset({"no owner stayed"})
SOLE_OWNER_STOPPED: Final[Cause] = frozenset({"sole owner stopped"})


class Life:
    """One process, the file that it has started with, and what has gone on between its signal and its exit."""

    def __init__(self, simulation: Simulation, process: SimulatedNode, previous: Life | None) -> None:
        self.process = process
        self.is_over = False
        self.was_suspended = False
        """Whether its clocks stood still in its last pause."""
        self.was_removed = False
        """Whether it has ever lost its place without a handoff."""
        self.is_file_spoiled = False
        self._saver = (
            previous if previous is not None and process.loaded_file and not previous.is_file_spoiled else None
        )
        """The process that has left the file with which this one has started."""
        self._has_caught_up = self._has_new_file = False
        self._simulation = simulation
        self._id = process.host
        self._unresponsive_s = -inf
        """When it was last seen paused or cut off."""
        self._awake: set[str] | None = None
        """The addresses of the processes that ran all that time. None before the signal."""
        self._is_cut_from_etcd = False
        self._lacked_etcd = False
        """Whether it could not reach etcd itself, and whether no node that stayed could."""
        self._is_isolated = False
        """Whether it could not reach any node that stayed."""
        self._met_change = False
        """Whether the ring was changing for another member."""

    @property
    def is_paused(self) -> bool:
        """Whether it has not ended, and does not run."""
        return not self.process.stopped and self.process.resumes_s > self._simulation.now_s

    @property
    def is_unresponsive(self) -> bool:
        """Whether it is paused or cut off."""
        return self.is_paused or (not self.process.stopped and any(self._id in pair for pair in self._simulation.cuts))

    @property
    def was_killed(self) -> bool:
        """Whether it has ended, and not by itself."""
        return bool(self.process.stopped) and self.process.exited_s == inf

    @property
    def has_saved(self) -> bool:
        """Whether it has exited by itself, and its file is on the disk."""
        return self.process.exited_s < inf and self._id in self._simulation.files

    @property
    def stop(self) -> str:
        """The stop in which it has kept its place. Empty if its record shows none."""
        node = self.process.node
        absence = None if node.record is None else node.record.absence
        return absence.stop if absence is not None and absence.stops(node.member) else ""

    # --- watching ---------------------------------------------------------------------------------------

    def look(self, record: RingRecord | None) -> None:
        """See what goes on. `record` is the newest."""
        if self.is_unresponsive:
            self._unresponsive_s = self._simulation.now_s
        process = self.process
        if self.is_paused:
            self.was_suspended = process.suspension is not None
        if process.stopped:
            self._has_new_file = self.has_saved and self._simulation.files[self._id] is not process.loaded_file
        elif not self._has_caught_up and process.node.record is not None:
            self._has_caught_up = process.node.rebalancing.is_done and not is_loading(process.node)
        if min(process.signalled_s, process.exited_s) < inf:
            self._note_stopping(record)

    def _note_stopping(self, record: RingRecord | None) -> None:
        simulation, has_etcd, staying = self._simulation, bool(self._simulation.settings.etcd), self._staying()
        awake = {item.address for item in simulation.nodes.values() if item.resumes_s <= simulation.now_s}
        self._awake = awake if self._awake is None else self._awake & awake
        self._is_cut_from_etcd |= not (has_etcd and simulation.etcd_reachable(self._id))
        is_unreachable = bool(staying) and not any(map(simulation.etcd_reachable, staying))
        self._lacked_etcd |= has_etcd and (is_unreachable or not simulation.etcd_up)
        self._is_isolated |= not self._reached(staying)
        if record is not None and record.former is not None:
            changing = {place.id for place in record.former.places}.symmetric_difference(record.ids)
            self._met_change |= bool(changing - {self._id})

    def _reached(self, node_ids: Collection[NodeId]) -> list[NodeId]:
        simulation = self._simulation
        return [item for item in node_ids if simulation.is_running(item) and simulation.is_open(self._id, item)]

    def _staying(self) -> list[NodeId]:
        simulation = self._simulation
        return [host for host, it in simulation.nodes.items() if simulation.is_running(host) and it.signalled_s == inf]

    # --- sync state: `record` is the newest ---------------------------------------------------------------

    def sync_state(self, slot: int, record: RingRecord | None) -> SyncState:
        """Return how far its copy of a slot can be trusted, or that in its file."""
        is_gone = self.process.stopped and (self.is_file_spoiled or self._id not in self._simulation.files)
        return SyncState.NONE if is_gone or record is None else self._sync_state(slot, record)

    def _sync_state(self, slot: int, record: RingRecord) -> SyncState:
        loaded = SyncState.NONE if self._saver is None else self._saver._sync_state(slot, record)  # noqa: SLF001
        if self.process.stopped and not self._has_new_file:
            return loaded
        sync_state = loaded
        if self._has_caught_up or loaded == SyncState.NONE:
            sync_state = SyncState.IN_SYNC if self._has_place(record) and self.has_in_sync(slot) else SyncState.NONE
        own = self.process.node.record
        is_of_full_stop = bool(self.stop) and own is not None and own.full_stop is not None
        return min(sync_state, SyncState.SAVED) if self.process.stopped and not is_of_full_stop else sync_state

    def has_in_sync(self, slot: int) -> bool:
        """Return whether it owns a slot by its own record, and has nothing of it to load or fetch."""
        node = self.process.node
        return node.rebalancing.owns(slot) and node.rebalancing.is_in_sync(slot) and not is_loading(node)

    def _has_place(self, record: RingRecord) -> bool:
        """Return whether it still has the place that it knows of."""
        own = self.process.node.record
        if own is None or own.created_unix_ms != record.created_unix_ms:
            return False
        known, place = own.owner_place(self._id), record.owner_place(self._id)
        return known is not None and place is not None and known.since == place.since

    # --- causes: None if its copies still count, or were handed off --------------------------------------

    def cause_at_end(self) -> Cause | None:
        """Return the cause for a process that has ended."""
        record = self.process.node.record
        if self.was_killed:
            return LOST
        has_handed_off = self.process.has_handed_off and record is not None and bool(record.places)
        if has_handed_off or self.stop or (record is not None and record.is_handing_over(self._id)):
            return None
        if self._has_timed_out:
            is_handing_off = record is not None and record.place(self._id) is None
            return TIMED_OUT if is_handing_off or self._staying() or not self.has_saved else self._cause_of_stop()
        return None if self.has_saved else self._cause_of_stop()

    def cause_at_removal(self, *, is_awaited: bool) -> Cause | None:
        """Return the cause for a node that has lost its place before its slots were copied.

        `is_awaited`: no timer may remove it.
        """
        process, settings = self.process, self._simulation.settings
        if not process.stopped and self._simulation.now_s < self._unresponsive_s + REMOVAL_S:
            return LOST
        if self.has_saved:
            is_late = self._simulation.now_s > process.signalled_s + settings.restart_grace
            return LOST if is_late and not is_awaited else self._cause_of_stop()
        if not process.stopped and process.node.swim.is_leaving:
            if self._staying() and self._has_timed_out:
                return TIMED_OUT
            return self._cause_of_stop() or (OUTDATED if settings.state_dir else None)  # It may be about to save.
        return None

    @property
    def has_saved_without_etcd(self) -> bool:
        """Whether no node that stayed could reach etcd to keep its place."""
        return self.has_saved and self._lacked_etcd

    def was_missed_by(self, other: Life, members: Collection[NodeId]) -> bool:
        """Return whether etcd and another node have missed its saved stop, and that node has no reason to wait."""
        has_missed = self.has_saved and self._is_cut_from_etcd and other.process.address not in (self._awake or ())
        hears_half = 2 * sum(map(self._simulation.is_running, members)) >= len(members)
        return has_missed and (hears_half or other.was_suspended)

    def _cause_of_stop(self) -> Cause:
        """Return the cause for a node that has not handed its data off, although it had the time."""
        settings = self._simulation.settings
        if not settings.state_dir and (self._is_isolated or (self._is_cut_from_etcd and bool(settings.etcd))):
            return LOST
        if settings.replicas == 1 and self._met_change:
            return SOLE_OWNER_STOPPED
        return OUTDATED if self.has_saved else NO_CAUSE

    @property
    def _has_timed_out(self) -> bool:
        return has_timed_out(self._simulation.stop_left_s(self.process))
