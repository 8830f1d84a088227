"""Census: before a nearly full node makes room for copies, it finds out which of its own copies are surplus.

It asks the owners before it (`zephyr.replication.repair.holders`) for the versions in each slot that it has entries of.
That is the first half of a transfer, so members of every release answer, and no value travels.

A member that is dead or does not answer is left out. The copies that only it could vouch for then count as last ones.
"""

from __future__ import annotations

from collections.abc import Container
from math import inf
from typing import Final

from msgspec import ValidationError

from zephyr.config import SLOTS
from zephyr.protocol.events import Effect, PeerAnswered
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.replication.repair.holders import Holders, Stage
from zephyr.replication.repair.transfer import CALL_TIMEOUT_S, RETRY_S, Transfer, TransferContext

SCAN_SLOTS: Final = 2048
"""Slots that one slice assigns to the members to ask."""
TRIES_MAX: Final = 5
"""Limit of calls in a row that bring no page from a member."""


class _Listing(Transfer):
    """The versions that one member still has to list. It stores nothing."""

    def __init__(self, transfers: TransferContext, holders: Holders, node_id: NodeId) -> None:
        super().__init__(transfers, lambda _slot: False, is_refetch=False, holders=holders)
        self.source = node_id
        self.call_id = 0
        self.asked_s = self.due_s = -inf
        self.tries = 0

    def take_listed(self, event: PeerAnswered, version: RingVersion, now: Instant) -> bool:
        """Note a page. Return whether it counts, which needs a ring of this version or a later one."""
        try:
            self.take(event, now)
        except ValidationError:
            return False
        if self.version < version:
            self.restart()
            return False
        self.complete()
        return True


class Census:
    """The calls of a census, one at a time to each member."""

    def __init__(self, transfers: TransferContext, holders: Holders) -> None:
        self._transfers = transfers
        self._holders = holders
        self._number = 0
        self._cursor = 0
        """The next slot to assign."""
        self._listings: dict[NodeId, _Listing] = {}
        self._is_merged = False
        """Whether the eviction order has taken in all pages of copies, so that it can give up any surplus one."""

    @property
    def is_running(self) -> bool:
        """Whether copies must wait."""
        return self._holders.stage is Stage.COUNTING

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work, while the census is running."""
        if self._number != self._holders.census_number or self._cursor < SLOTS or not self._is_merged:
            return -inf
        return min((listing.due_s for listing in self._listings.values()), default=-inf)

    def poll(self, living: Container[NodeId], now: Instant) -> list[Effect]:
        """Assign the next slots. When all are assigned, ask for the next pages."""
        if self._number != self._holders.census_number:
            self._number, self._cursor, self._listings = self._holders.census_number, 0, {}
        if self._cursor < SLOTS:
            self._scan()
            return []
        self._is_merged = self._transfers.store.values.policy.merge_copies()
        effects: list[Effect] = []
        for node_id, listing in list(self._listings.items()):
            is_due = now.monotonic_s >= listing.due_s
            if not listing.slots or node_id not in living or (is_due and listing.tries >= TRIES_MAX):
                del self._listings[node_id]
            elif is_due:
                listing.asked_s, listing.due_s = now.monotonic_s, now.monotonic_s + CALL_TIMEOUT_S
                call = self._transfers.calls.open(node_id, listing.request(), listing.due_s, self.on_answered)
                listing.call_id = call.call_id
                listing.tries += 1
                effects.append(call)
        if not self._listings and self._is_merged:
            self._holders.end_census()
        return effects

    def _scan(self) -> None:
        first, self._cursor = self._cursor, self._cursor + SCAN_SLOTS
        for slot in self._transfers.store.occupied_slots(first, self._cursor):
            for node_id in self._holders.owners_ahead(slot):
                if node_id not in self._listings:
                    self._listings[node_id] = _Listing(self._transfers, self._holders, node_id)
                self._listings[node_id].slots[slot] = None

    def on_answered(self, event: PeerAnswered, now: Instant) -> None:
        """Note a page of versions. Ask a member without a valid answer again later."""
        listing = next((item for item in self._listings.values() if item.call_id == event.call_id), None)
        if listing is None or self._number != self._holders.census_number:
            return
        listing.call_id, listing.due_s = 0, now.monotonic_s + RETRY_S
        if listing.take_listed(event, self._holders.version, now):
            listing.tries, listing.due_s = 0, now.monotonic_s + listing.pause_s(now.monotonic_s - listing.asked_s)
            self._transfers.progress += 1
