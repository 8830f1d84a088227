"""The surplus scan: before a nearly full node evicts for new copies, it finds out which of its own are surplus.

The node asks the owners before it in each slot's order (`zephyr.replication.repair.retention.holders`) for the versions
in each slot that it has entries of. That is the first half of a transfer, so no value travels.

A member that is dead or does not answer is left out. The copies that only it could confirm then count as last ones.
"""

from collections.abc import Container
from functools import partial
from math import inf
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.events import Effect, PeerAnswered
from zephyr.protocol.model import Instant, NodeId
from zephyr.replication import pacing
from zephyr.replication.pacing import PacedCaller
from zephyr.replication.repair.retention.holders import CopyHolders, RetentionStage
from zephyr.replication.repair.transfer import Transfer, TransferContext

SCAN_SLOTS: Final = 2048
"""Slots that one slice assigns to the members to ask."""


class _VersionListing(Transfer):
    """The versions that one member still has to list. It stores nothing."""

    def __init__(self, transfers: TransferContext, holders: CopyHolders, node_id: NodeId) -> None:
        super().__init__(transfers, lambda _slot: False, is_needed=False, holders=holders)
        self.source = node_id
        self.caller = PacedCaller(transfers.calls, pacing.SURPLUS_SCAN)


class SurplusScan:
    """Runs a surplus scan: lists the versions at the other owners, with one call at a time to each."""

    def __init__(self, transfers: TransferContext, holders: CopyHolders) -> None:
        self._transfers = transfers
        self._holders = holders
        self._number = 0
        self._cursor = 0
        """The next slot to assign."""
        self._listings: dict[NodeId, _VersionListing] = {}
        self._is_merged = False
        """Whether the eviction order has taken in all pages of copies, so that it can give up any surplus one."""

    @property
    def is_running(self) -> bool:
        """Whether copies must wait."""
        return self._holders.stage is RetentionStage.COUNTING

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work, while the surplus scan is running."""
        if self._number != self._holders.scan_number or self._cursor < SLOTS or not self._is_merged:
            return -inf
        return min((listing.caller.due_s for listing in self._listings.values()), default=-inf)

    def poll(self, living: Container[NodeId], now: Instant) -> list[Effect]:
        """Assign the next slots. When all are assigned, ask for the next pages."""
        if self._number != self._holders.scan_number:
            self._number, self._cursor, self._listings = self._holders.scan_number, 0, {}
        if self._cursor < SLOTS:
            self._scan()
            return []
        protection = self._transfers.store.values.protection
        self._is_merged = protection.ordinary.merge_copies() and protection.kept.merge_copies()
        effects: list[Effect] = []
        for node_id, listing in list(self._listings.items()):
            if not listing.slots or node_id not in living or listing.caller.has_failed(now):
                del self._listings[node_id]
            elif listing.caller.is_due(now):
                effects.append(
                    listing.caller.call(node_id, listing.request(b""), partial(self._take_page, listing), now)
                )
        if not self._listings and self._is_merged:
            self._holders.end_scan()
        return effects

    def _scan(self) -> None:
        first, self._cursor = self._cursor, self._cursor + SCAN_SLOTS
        for slot in self._transfers.store.occupied_slots(first, self._cursor):
            for node_id in self._holders.owners_ahead(slot):
                if node_id not in self._listings:
                    self._listings[node_id] = _VersionListing(self._transfers, self._holders, node_id)
                self._listings[node_id].slots[slot] = None

    def _take_page(self, listing: _VersionListing, event: PeerAnswered, now: Instant) -> None:
        """Note a page of versions. It counts only if the member knows the current owners."""
        if self._listings.get(listing.source) is not listing or self._number != self._holders.scan_number:
            return
        listing.take(event, now)
        if listing.version < self._holders.version:
            listing.restart()
            return
        listing.complete()
        listing.caller.accept(now, listing.pause_s(now.monotonic_s - listing.caller.asked_s))
        self._transfers.progress += 1
