"""Scans: the keys of the cluster, page by page.

A page covers a range of slots, from a cursor on. Each member lists its keys in the slots that it owns, until its part
of the page is full. The combined page ends where the first of these parts ended.

Each slot of the page needs answers from as many owners in sync as a quorum read does. The page ends before the first
slot with fewer answers. A key that exists during the whole scan is therefore never left out. The newest version of a
key decides whether it is listed.

A reply does not name the slots that it covers: they follow from the ring. So a member lists keys only for a caller with
the same ring, and only while that ring is confirmed.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial

from zephyr.config import SLOTS
from zephyr.protocol.limits import LIST_PAGE_BYTES_MAX, LIST_PAGE_KEYS_MAX, LIST_PAGE_SLOTS_MAX
from zephyr.protocol.model import Failure, Instant, NodeId, RingVersion, ScanCursor, ScanPage, ScanRequest, Version
from zephyr.protocol.operations import KeyList, ListKeys, Refusal, bad_request
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import Context
from zephyr.replication.survey import Survey
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_expires_unix_ms, record_is_tombstone, record_version

LOOKED_MAX = 5000
"""Limit of examined entries in a page, which then ends with the current slot. Few of them may match a prefix."""


def scan(context: Context, request: ScanRequest, is_routable: Callable[[NodeId], bool], now: Instant) -> Survey:
    """Return the survey that asks each reachable member of the ring for its part of a page."""
    slot, after_key = request.cursor
    end_slot = min(slot + LIST_PAGE_SLOTS_MAX, SLOTS)
    question = ListKeys(slot, after_key, end_slot, request.prefix, min(request.limit, LIST_PAGE_KEYS_MAX))
    deadline_s = now.monotonic_s + (request.timeout_s or context.settings.request_timeout)
    return Survey(question, deadline_s, partial(_page, context, request), is_routable)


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
    if len(places) > request.limit:
        places = places[: request.limit]
        end = ScanCursor(*places[-1])
    return ScanPage(keys=tuple(key for _, key in places), cursor=end if end.slot < SLOTS else None)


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
    replica, prefix = context.replica, request.prefix
    entries: list[tuple[bytes, Version, bool]] = []
    out_of_sync: list[int] = []
    looked = size_bytes = 0
    for slot in range(request.first, request.end):
        if context.id not in replica.ring.owners(slot):
            continue
        if not replica.is_in_sync(slot):
            out_of_sync.append(slot)
        if looked >= LOOKED_MAX:
            return KeyList(tuple(entries), slot, b"", tuple(out_of_sync))
        after = request.after_key if slot == request.first else b""
        keys = [key for key in replica.store.keys(slot) if isinstance(key, bytes)]
        looked += len(keys)
        room = request.limit - len(entries)
        # A slot may be far larger than a page, and sorting all its keys would block the node.
        for key in heapq.nsmallest(room + 1, (key for key in keys if key > after and key.startswith(prefix))):
            if room == 0 or size_bytes > LIST_PAGE_BYTES_MAX:
                return KeyList(tuple(entries), slot, after, tuple(out_of_sync))
            after = key
            room -= 1
            record = replica.store.stored(slot, key)
            if record and not 0 < record_expires_unix_ms(record) <= unix_ms:
                entries.append((key, record_version(record), record_is_tombstone(record)))
                size_bytes += len(key) + VERSION_BYTES
    return KeyList(tuple(entries), request.end, b"", tuple(out_of_sync))
