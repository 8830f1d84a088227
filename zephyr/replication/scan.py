"""Scans: the keys of the cluster, page by page.

A page covers a range of slots, from a cursor on. Each member lists its keys in the slots that it owns, until its part
of the page is full. The combined page ends where the first of these parts ended.

Each slot of the page needs answers from as many owners in sync as a quorum read does. The page ends before the first
slot with fewer answers. A key that exists during the whole scan is therefore never left out. The newest version of a
key decides whether it is listed.

A reply does not name the slots that it covers: they follow from the ring. So a member lists keys only for a caller with
the same ring, and only while that ring is confirmed.

To count keys, members send only a number for each slot. The median of a slot's owners counts, which hides one replica
that lags behind or has evicted more.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial
from statistics import median_high
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.keys import (
    DatabaseKey,
    Key,
    in_database,
)
from zephyr.protocol.limits import LIST_PAGE_BYTES_MAX, LIST_PAGE_KEYS_MAX, LIST_PAGE_SLOTS_MAX
from zephyr.protocol.model import (
    Failure,
    Instant,
    NodeId,
    Outcome,
    RingVersion,
    ScanCursor,
    ScanPage,
    ScanRequest,
    Version,
)
from zephyr.protocol.operations import KeyList, ListKeys, Refusal, bad_request
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import Context
from zephyr.replication.survey import Survey
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_expires_unix_ms, record_is_tombstone, record_type, record_version
from zephyr.store.store import Store

LOOKED_MAX: Final = 5000
"""Limit of examined entries in a page, which then ends with the current slot. Few of them may match a prefix."""


def scan_refusal(context: Context, request: ScanRequest) -> Outcome | None:
    """Refuse a scan for keys that the cluster's version cannot hold."""
    if request.database:
        return context.version_refusal()
    return context.version_refusal("a type other than string") if request.value_type else None


def scan(context: Context, request: ScanRequest, is_routable: Callable[[NodeId], bool], now: Instant) -> Survey:
    """Return the survey that asks each reachable member of the ring for its part of a page."""
    deadline_s = now.monotonic_s + (request.timeout_s or context.settings.request_timeout)
    return Survey(_question(context, request), deadline_s, partial(_page, context, request), is_routable)


def _question(context: Context, request: ScanRequest) -> ListKeys:
    """Encode a request. Version 1 has only strings in database 0, and counts by listing."""
    slot, after_key = request.cursor
    end_slot = min(slot + LIST_PAGE_SLOTS_MAX, SLOTS)
    question = ListKeys(slot, after_key, end_slot, request.prefix, min(request.limit, LIST_PAGE_KEYS_MAX))
    if context.calls.cluster_version() >= 2:
        question.database, question.value_type = request.database, request.value_type
        question.is_counting = request.is_counting
    return question


def _page(context: Context, request: ScanRequest, replies: dict[NodeId, KeyList]) -> ScanPage:
    cursor, replica = request.cursor, context.replica
    end = min((ScanCursor(reply.slot, reply.after_key) for reply in replies.values()), default=cursor)
    end = min(end, _counted_end(context, cursor, end, replies))
    if end <= cursor:
        detail = "too few replicas of some keys answered" if replica.ring.members else replica.no_ring_detail()
        return ScanPage(Failure.UNAVAILABLE, detail)
    newest: dict[tuple[int, bytes], tuple[Version, bool]] = {}
    for reply in replies.values():
        for key, version, is_tombstone in reply.entries:
            place = (key_slot(key), key)
            if cursor < place <= end and (place not in newest or newest[place][0] < version):
                newest[place] = (version, is_tombstone)
    places = sorted(place for place, (_, is_tombstone) in newest.items() if not is_tombstone)
    places = [place for place in places if _is_covered(context, request, place[0])]
    if len(places) > request.limit:
        places = places[: request.limit]
        end = ScanCursor(*places[-1])
    count = len(places) + _count(context, request, end.slot, replies)
    return ScanPage(keys=tuple(key for _, key in places), cursor=end if end.slot < SLOTS else None, count=count)


def _is_covered(context: Context, request: ScanRequest, slot: int) -> bool:
    return not request.is_primary_only or context.placements.of(slot).reachable[:1] == (context.id,)


def _count(context: Context, request: ScanRequest, end_slot: int, replies: dict[NodeId, KeyList]) -> int:
    """Add up the counts that members have sent for the slots of a page."""
    counts = {node_id: dict(reply.counts) for node_id, reply in replies.items()}
    out_of_sync = {node_id: {*reply.out_of_sync} for node_id, reply in replies.items()}
    total = 0
    for slot in {slot for by_slot in counts.values() for slot in by_slot}:
        if request.cursor.slot <= slot < end_slot and _is_covered(context, request, slot):
            owners = [owner for owner in context.placements.of(slot).owners if owner in replies]
            total += median_high([counts[owner].get(slot, 0) for owner in owners if slot not in out_of_sync[owner]])
    return total


def _counted_end(context: Context, start: ScanCursor, end: ScanCursor, replies: dict[NodeId, KeyList]) -> ScanCursor:
    """Return the place up to which enough owners in sync have answered for each slot."""
    out_of_sync = {node_id: {*reply.out_of_sync} for node_id, reply in replies.items()}
    if len(replies) == len(context.replica.member_ids()) and not any(out_of_sync.values()):
        return end
    for slot in range(start.slot, min(end.slot + 1, SLOTS)):
        placement = context.placements.of(slot)
        if (
            sum(owner in replies and slot not in out_of_sync[owner] for owner in placement.owners)
            < placement.read_need()
        ):
            return ScanCursor(slot, b"")
    return end


# --- one member's part ------------------------------------------------------------------------------


def serve_list(context: Context, request: ListKeys, version: RingVersion, now: Instant) -> KeyList | Refusal:
    """Return this node's part of a page."""
    replica = context.replica
    if not request.first < request.end <= request.first + LIST_PAGE_SLOTS_MAX:
        return bad_request("no range of slots")
    return _objection(context, version, now) or _list(context, request, replica.clock.now_unix_ms(now.unix_ms))


def _objection(context: Context, version: RingVersion, now: Instant) -> Refusal | None:
    if version != context.replica.version:
        return context.replica.other_ring(version)
    return Refusal(Status.UNCONFIRMED) if now.monotonic_s >= context.replica.confirmed_until_s else None


def _list(context: Context, request: ListKeys, unix_ms: int) -> KeyList:
    replica = context.replica
    part = _Part(replica.store, request, unix_ms)
    for slot in range(request.first, request.end):
        if context.id not in replica.ring.owners(slot):
            continue
        if not replica.is_in_sync(slot):
            part.out_of_sync.append(slot)
        if part.looked >= LOOKED_MAX:
            return part.ending_at(slot, b"")
        keys = replica.store.keys(slot)
        if keys and (after_key := part.add(slot, keys)) is not None:
            return part.ending_at(slot, after_key)
    return part.ending_at(request.end, b"")


class _Part:
    """A member's part of a page, while it is being filled."""

    def __init__(self, store: Store, request: ListKeys, unix_ms: int) -> None:
        self.looked = 0
        self.out_of_sync: list[int] = []
        self._store = store
        self._request = request
        self._unix_ms = unix_ms
        self._entries: list[tuple[bytes, Version, bool]] = []
        self._counts: list[tuple[int, int]] = []
        self._size_bytes = 0

    def ending_at(self, slot: int, after_key: bytes) -> KeyList:
        return KeyList(tuple(self._entries), slot, after_key, tuple(self.out_of_sync), tuple(self._counts))

    def add(self, slot: int, keys: list[Key]) -> bytes | None:
        """Add a slot. If the part is full before its end, return the key after which the slot continues."""
        request, database = self._request, self._request.database
        self.looked += len(keys)
        after = request.after_key if slot == request.first else b""
        names = [name for name in _names_in(database, keys) if name > after and name.startswith(request.prefix)]
        if request.is_counting:
            records = [self._store.stored(slot, in_database(database, name)) for name in names]
            if count := sum(self._is_listed(record) for record in records if record):
                self._counts.append((slot, count))
            return None
        room = request.limit - len(self._entries)
        # A slot may be far larger than a page, and sorting all its keys would block the node.
        for number, name in enumerate(heapq.nsmallest(room + 1, names)):
            if number == room or self._size_bytes > LIST_PAGE_BYTES_MAX:
                return after
            after = name
            if record := self._store.stored(slot, in_database(database, name)):
                self._entries.append((name, record_version(record), not self._is_listed(record)))
                self._size_bytes += len(name) + VERSION_BYTES
        return None

    def _is_listed(self, record: bytes) -> bool:
        """Return whether a record is a live value of the wanted type. Any other one hides older versions of its key."""
        if record_is_tombstone(record) or 0 < record_expires_unix_ms(record) <= self._unix_ms:
            return False
        return self._request.value_type is None or self._request.value_type == record_type(record)


def _names_in(database: int, keys: list[Key]) -> list[bytes]:
    if not database:
        return [key for key in keys if type(key) is bytes]
    return [key.name for key in keys if type(key) is DatabaseKey and key.database == database]
