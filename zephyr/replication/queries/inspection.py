"""Reports the type, size, expiry and optionally a preview of some keys, for the key browser.

An inspection finds what a read would (`zephyr.replication.reads`): the newest version among the owners, unless that is
a deletion, has expired, or is below an owner's version floor. It needs as many owners in sync. Unlike a read, it asks
all owners, repairs none, and does not count as a use.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from zephyr.protocol.keys import Key, is_group, record_key
from zephyr.protocol.model import (
    Failure,
    Inspection,
    InspectRequest,
    Instant,
    NodeId,
    Preview,
    RingVersion,
    ValueFacts,
    Version,
)
from zephyr.protocol.operations.queries import Inspect, Inspected, KeyFacts
from zephyr.protocol.operations.refusals import Refusal, bad_request
from zephyr.replication.jobs import JobContext
from zephyr.replication.queries.confirmations import Confirmers, SlotsSaid
from zephyr.replication.queries.coverage import CoverageQuery, ring_refusal
from zephyr.replication.routes import SEARCH_S
from zephyr.ring.slots import key_slot
from zephyr.store.entry import pack_entry
from zephyr.store.group import cell_entry, live_cells
from zephyr.store.large.body import Body
from zephyr.store.large.head import is_head, revision_of, value_bytes
from zephyr.store.record import record_expires_unix_ms, record_is_tombstone, record_type, record_version

TIMEOUT_S: Final = 1.0
"""After this time, the query uses the replies that have arrived. It waits for a silent owner as long as a read does."""

_TOO_FEW: Final = Inspection((), Failure.UNAVAILABLE, "too few replicas of some keys answered")


def inspect(
    context: JobContext, request: InspectRequest, is_routable: Callable[[NodeId], bool], now: Instant
) -> CoverageQuery:
    """Return the coverage query that asks the owners of the keys."""
    slots = [key_slot(name) for name in request.names]

    def is_asked(node_id: NodeId) -> bool:
        return is_routable(node_id) and any(node_id in context.placements.of(slot).owners for slot in slots)

    message = Inspect(request.database, request.names, request.wants_preview)
    conclude = partial(_inspection, context, slots)
    return CoverageQuery(message, now.monotonic_s + TIMEOUT_S, conclude, is_asked, lambda _: SEARCH_S)


def _inspection(context: JobContext, slots: list[int], replies: dict[NodeId, Inspected]) -> Inspection:
    values: list[ValueFacts | None] = []
    replies = {node_id: reply for node_id, reply in replies.items() if len(reply.keys) == len(slots)}
    owners = Confirmers(context, {node_id: _said(slots, reply) for node_id, reply in replies.items()})
    for at, slot in enumerate(slots):
        placement = context.placements.of(slot)
        found: list[KeyFacts] = []
        holders: dict[NodeId, Version] = {}
        for owner in placement.owners:
            reply = replies.get(owner)
            if reply is not None and (facts := reply.keys[at]) is not None:
                found.append(facts)
                if facts.value is not None:
                    holders[owner] = facts.version
        if len([copy for copy in found if copy.is_in_sync]) < max(1, placement.read_need()):
            return _TOO_FEW
        is_confirmed = not holders or owners.confirm(slot, max(holders.values()), holders)
        values.append(_newest_value(found) if is_confirmed else None)
    return _TOO_FEW if owners.undecided else Inspection(tuple(values))


def _said(slots: list[int], reply: Inspected) -> SlotsSaid:
    rows = zip(slots, reply.keys, strict=True)
    return SlotsSaid(reply.states, [slot for slot, facts in rows if facts is None or not facts.is_in_sync])


def _newest_value(found: list[KeyFacts]) -> ValueFacts | None:
    """Return the value with the highest version. At an owner that has only lost it, that version has no value."""
    newest = max([copy.version for copy in found])
    best: ValueFacts | None = None
    for copy in found:
        if copy.version == newest and copy.value is not None and (best is None or best.preview is None):
            best = copy.value
    return best


def serve_inspect(
    context: JobContext,
    preview_of: Callable[[bytes, Body | None], Preview | None],
    request: Inspect,
    version: RingVersion,
    now: Instant,
) -> Inspected | Refusal:
    """Return what this node has of the keys that it owns."""
    if request.wants_preview and len(request.names) > 1:
        return bad_request("a preview is of one key")
    if refusal := ring_refusal(context, version, now):
        return refusal
    replica, unix_ms = context.replica, context.clock.now_unix_ms(now.unix_ms)
    group = _OpenGroup(unix_ms)
    rows: list[KeyFacts | None] = []
    for name in request.names:
        key, slot = record_key(request.database, name), key_slot(name)
        if not context.placements.of(slot).is_owner:
            rows.append(None)
            continue
        record, mark = context.store.current(slot, key, unix_ms)
        facts = KeyFacts(mark if record is None else record_version(record), replica.knows(slot, key))
        if record is not None and is_group(key):
            record = group.record_of(record, name)
        if record is not None and not record_is_tombstone(record):
            preview = preview_of(record, _body(context, key, record)) if request.wants_preview else None
            type_name = record_type(record).name.lower()
            facts.value = ValueFacts(type_name, value_bytes(record), record_expires_unix_ms(record), preview)
        rows.append(facts)
    return Inspected(tuple(rows), replica.own_slots.pack({key_slot(name) for name in request.names}))


class _OpenGroup:
    """The last group that was unpacked. A listing has the keys of a group side by side."""

    def __init__(self, unix_ms: int) -> None:
        self._unix_ms = unix_ms
        self._record = b""
        self._cells: dict[bytes, bytes] = {}

    def record_of(self, group: bytes, name: bytes) -> bytes | None:
        """Return a key of a group as a record of its own."""
        if group is not self._record:
            self._record, self._cells = group, live_cells(group, self._unix_ms)
        cell = self._cells.get(name)
        return None if cell is None else pack_entry(cell_entry(cell), record_version(group))


def _body(context: JobContext, key: Key, record: bytes) -> Body | None:
    return context.store.bodies.find(key, revision_of(record)) if is_head(record) else None
