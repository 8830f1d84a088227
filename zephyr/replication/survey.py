"""Surveys: questions to all members at once.

There are two kinds: a page of all keys, and the state of one key at each member. This module collects the answers,
decides when they are enough, and combines them. It never changes stored data.

A page of keys covers a range of slots, from a cursor on. Each member lists its keys in the slots that it owns, until
its part of the page is full. The combined page ends where the first of these parts ended.

Each slot of the page needs answers from as many owners in sync as a quorum read does. The page ends before the first
slot with fewer answers. A key that exists during the whole listing is therefore never left out. The newest version of a
key decides whether it is listed.

A reply does not name the slots that it covers: they follow from the ring. So a member lists keys only for a caller with
the same ring, and only while that ring is confirmed. If refusals leave too few answers, or the ring changes meanwhile,
the survey asks again until its deadline.

    LIST request   (first slot, key to go on after or empty, end slot, prefix, limit of keys)
    reply          (triples of key, version, whether it is a tombstone; the slot and the key after which it goes on;
                    the slots that are not in sync at this member)
    EXPLAIN        (key,) -> (state, version, deadline in unix ms or 0, whether in sync, whether an owner, members with
                    a hint)
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from typing import Annotated, Any

from msgspec import Meta, ValidationError
from msgspec.structs import replace

from zephyr.config import SLOTS, Settings
from zephyr.protocol.events import CONTROL_CALL_ID_MIN, CompleteSurvey, Effect, PeerAnswered, SendPeer
from zephyr.protocol.limits import LIST_PAGE_BYTES_MAX, LIST_PAGE_KEYS_MAX, LIST_PAGE_SLOTS_MAX
from zephyr.protocol.model import (
    NO_RING,
    Explanation,
    Failure,
    Instant,
    NodeId,
    ReplicaState,
    RingVersion,
    ScanCursor,
    ScanPage,
    ScanRequest,
    Version,
)
from zephyr.protocol.peer import Key, Operation, Slot, Status, checked
from zephyr.replication.replica import Answer, Replica
from zephyr.replication.requests import Pending
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_expires_unix_ms, record_is_tombstone, record_version

CALL_ID_MIN = CONTROL_CALL_ID_MIN + (1 << 61) + (1 << 59)
"""The calls and surveys of this machine have ids above this number."""
SURVEYS_MAX = 64
"""Limit of open surveys at one node. Any further one is refused as overload."""
TIMEOUT_S = 1.0
"""Timeout of a survey, unless the client sets its own. The result names the members that did not answer."""
ASK_AGAIN_S = 0.05
"""Pause before a survey asks again after refusals. A new ring record reaches all members within milliseconds."""
LOOKED_MAX = 5000
"""Limit of examined entries in a page, which then ends with the current slot. Few of them may match a prefix."""

_Version = Annotated[bytes, Meta(min_length=VERSION_BYTES, max_length=VERSION_BYTES)]
_Listed = tuple[Key, _Version, bool]

_LIST_ARGUMENTS = tuple[Slot, bytes, Slot, bytes, Annotated[int, Meta(ge=1, le=LIST_PAGE_KEYS_MAX)]]
_EXPLAIN_ARGUMENTS = tuple[Key]
_FORMS: dict[Operation, Any] = {
    Operation.LIST: tuple[NodeId, tuple[_Listed, ...], Slot, bytes, frozenset[int]],
    Operation.EXPLAIN: ReplicaState,
}
"""Forms of the answers, with the member in front."""


@dataclass
class _Survey:
    """One open survey."""

    request_id: int
    deadline_s: float
    operation: Operation
    arguments: tuple[Any, ...]
    conclude: Callable[[dict[NodeId, Any]], ScanPage | Explanation]
    """Makes the result from the answers."""
    is_reachable: Callable[[NodeId], bool]
    ring_version: RingVersion = NO_RING
    """Version of the ring by which the members were asked."""
    is_refused: bool = False
    """Whether a member had another ring, or an unconfirmed one."""
    due_s: float = inf
    """Monotonic second of the next round, or the deadline."""
    answers: dict[NodeId, Any] = field(default_factory=dict)
    waiting: dict[int, NodeId] = field(default_factory=dict)
    """Id of each call without an answer -> member."""

    def take(self, node_id: NodeId, status: int | None, payload: tuple[Any, ...]) -> None:
        """Keep the answer of a member, unless it is a refusal or has another form."""
        self.is_refused = self.is_refused or status in (Status.OTHER_RING, Status.UNCONFIRMED)
        if status == Status.OK:
            with suppress(ValidationError):
                self.answers[node_id] = checked((node_id, *payload), _FORMS[self.operation])


class Survey:
    """The open surveys of one node, and its answers to surveys of others."""

    def __init__(self, settings: Settings, replica: Replica, ask_for_ring: Callable[[NodeId], None]) -> None:
        """Create the table. `ask_for_ring` fetches the ring record of a peer, if it is newer."""
        self._ask_for_ring = ask_for_ring
        self._settings = settings
        self._id = settings.id
        self._replica = replica
        self._ids = count(CALL_ID_MIN + 1)
        self._surveys: dict[int, _Survey] = {}

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return min((survey.due_s for survey in self._surveys.values()), default=inf)

    # --- questions ------------------------------------------------------------------------------------

    def begin_scan(self, request: ScanRequest, is_routable: Callable[[NodeId], bool], now: Instant) -> Pending:
        """Ask each reachable member of the ring for its part of a page."""
        cursor = request.cursor
        end_slot = min(cursor.slot + LIST_PAGE_SLOTS_MAX, SLOTS)
        arguments = (cursor.slot, cursor.after_key, end_slot, request.prefix, min(request.limit, LIST_PAGE_KEYS_MAX))
        deadline_s = now.monotonic_s + (request.timeout_s or self._settings.request_timeout)
        conclude = partial(self._page, request)
        return self._begin(_Survey(next(self._ids), deadline_s, Operation.LIST, arguments, conclude, is_routable), now)

    def begin_explain(self, key: bytes, is_living: Callable[[NodeId], bool], now: Instant) -> Pending:
        """Ask each member of the ring for its state of a key."""
        conclude = partial(self._explanation, key)
        survey = _Survey(next(self._ids), now.monotonic_s + TIMEOUT_S, Operation.EXPLAIN, (key,), conclude, is_living)
        return self._begin(survey, now)

    def _begin(self, survey: _Survey, now: Instant) -> Pending:
        if len(self._surveys) >= SURVEYS_MAX:
            detail = f"{SURVEYS_MAX} listings and explanations are under way"
            refusal = replace(survey.conclude({}), failure=Failure.OVERLOADED, detail=detail)
            return Pending(survey.request_id, [CompleteSurvey(survey.request_id, refusal)])
        self._surveys[survey.request_id] = survey
        return Pending(survey.request_id, self._ask(survey, now))

    def _ask(self, survey: _Survey, now: Instant) -> list[Effect]:
        """Ask all members by the current ring, and forget the answers of an earlier round."""
        version = survey.ring_version = self._replica.version
        survey.answers, survey.waiting, survey.is_refused, survey.due_s = {}, {}, False, survey.deadline_s
        effects: list[Effect] = []
        for node_id in filter(survey.is_reachable, self._replica.member_ids()):
            if node_id == self._id:
                serve = self.serve_list if survey.operation is Operation.LIST else self.serve_explain
                survey.take(node_id, *serve(survey.arguments, version, now))
                continue
            call_id = next(self._ids)
            survey.waiting[call_id] = node_id
            effects.append(SendPeer(node_id, call_id, survey.operation, survey.arguments, survey.deadline_s, version))
        return effects if survey.waiting else self._conclude(survey, now)

    def on_answered(self, event: PeerAnswered, now: Instant) -> list[Effect]:
        """Handle the answer of a member, or a member without an answer."""
        for survey in self._surveys.values():
            if event.call_id in survey.waiting:
                node_id = survey.waiting.pop(event.call_id)
                survey.take(node_id, event.status, event.payload)
                if event.status == Status.OTHER_RING:
                    self._ask_for_ring(node_id)
                return [] if survey.waiting else self._conclude(survey, now)
        return []

    def poll(self, now: Instant) -> list[Effect]:
        """End the surveys whose deadline has passed. Repeat those that were refused, or asked by a former ring."""
        effects: list[Effect] = []
        for survey in list(self._surveys.values()):
            if now.monotonic_s >= survey.deadline_s:
                effects += self._conclude(survey, now)
            elif now.monotonic_s >= survey.due_s or survey.ring_version != self._replica.version:
                effects += self._ask(survey, now)
        return effects

    def _conclude(self, survey: _Survey, now: Instant) -> list[Effect]:
        result = survey.conclude(survey.answers if survey.ring_version == self._replica.version else {})
        if result.failure is not None and survey.is_refused and now.monotonic_s + ASK_AGAIN_S < survey.deadline_s:
            survey.due_s = now.monotonic_s + ASK_AGAIN_S
            return []
        del self._surveys[survey.request_id]
        return [CompleteSurvey(survey.request_id, result)]

    # --- results --------------------------------------------------------------------------------------

    def _page(self, request: ScanRequest, answers: dict[NodeId, Any]) -> ScanPage:
        cursor = request.cursor
        end = min((ScanCursor(slot, key) for _, _, slot, key, _ in answers.values()), default=cursor)
        end = min(end, self._counted_end(cursor, end, answers))
        if end <= cursor:
            has_ring = bool(self._replica.ring.members)
            detail = "too few replicas of some keys answered" if has_ring else self._replica.no_ring_detail()
            return ScanPage(Failure.UNAVAILABLE, detail)
        newest: dict[tuple[int, bytes], tuple[Version, bool]] = {}
        for _, entries, _, _, _ in answers.values():
            for key, version, is_tombstone in entries:
                place = (key_slot(key), key)
                if cursor < place <= end and (place not in newest or newest[place][0] < version):
                    newest[place] = (version, is_tombstone)
        places = sorted(place for place, (_, is_tombstone) in newest.items() if not is_tombstone)
        if len(places) > request.limit:
            places = places[: request.limit]
            end = ScanCursor(*places[-1])
        return ScanPage(keys=tuple(key for _, key in places), cursor=end if end.slot < SLOTS else None)

    def _counted_end(self, start: ScanCursor, end: ScanCursor, answers: dict[NodeId, Any]) -> ScanCursor:
        """Return the place up to which enough owners in sync have answered for each slot."""
        ring = self._replica.ring
        out_of_sync = {node_id: slots for node_id, _, _, _, slots in answers.values()}
        if len(answers) == len(self._replica.member_ids()) and not any(out_of_sync.values()):
            return end
        for slot in range(start.slot, min(end.slot + 1, SLOTS)):
            owners = ring.owners(slot)
            level = sum(item in answers and slot not in out_of_sync[item] for item in owners)
            if level < self._replica.read_need(self._settings.read_quorum, owners):
                return ScanCursor(slot, b"")
        return end

    def _explanation(self, key: bytes, answers: dict[NodeId, ReplicaState]) -> Explanation:
        slot = key_slot(key)
        owners = self._replica.ring.owners(slot)
        silent = ReplicaState("", "unreachable", b"", 0, is_in_sync=False, is_owner=True, hinted=())
        rows = [answers.get(node_id) or silent._replace(node_id=node_id) for node_id in owners]
        rows += [
            state
            for node_id, state in sorted(answers.items())
            if node_id not in owners and (state.state != "absent" or state.hinted)
        ]
        return Explanation(key, slot, owners, tuple(rows))

    # --- answers to peers -----------------------------------------------------------------------------

    def serve_list(self, arguments: tuple[Any, ...], version: RingVersion, now: Instant) -> Answer:
        """Answer a peer with this node's part of a page, as (status, payload). Raises ValidationError."""
        first, after_key, end, prefix, limit = checked(arguments, _LIST_ARGUMENTS)
        if not first < end <= first + LIST_PAGE_SLOTS_MAX:
            raise ValidationError("slots")
        replica = self._replica
        if version != replica.version:
            return replica.other_ring(version)
        if now.monotonic_s >= replica.confirmed_until_s:
            return Status.UNCONFIRMED, ()
        return self._list(range(first, end), after_key, prefix, limit, replica.clock.now_unix_ms(now.unix_ms))

    def _list(self, slots: range, after_key: bytes, prefix: bytes, limit: int, unix_ms: int) -> Answer:
        replica = self._replica
        entries: list[_Listed] = []
        out_of_sync: list[int] = []
        looked = size_bytes = 0
        for slot in slots:
            if self._id not in replica.ring.owners(slot):
                continue
            if not replica.is_in_sync(slot):
                out_of_sync.append(slot)
            if looked >= LOOKED_MAX:
                return Status.OK, (tuple(entries), slot, b"", tuple(out_of_sync))
            if replica.store.is_blank(slot):
                continue
            after = after_key if slot == slots.start else b""
            keys = replica.store.keys(slot)
            looked += len(keys)
            room = limit - len(entries)
            # A slot may be far larger than a page, and sorting all its keys would block the node.
            for key in heapq.nsmallest(room + 1, (key for key in keys if key > after and key.startswith(prefix))):
                if room == 0 or size_bytes > LIST_PAGE_BYTES_MAX:
                    return Status.OK, (tuple(entries), slot, after, tuple(out_of_sync))
                after = key
                room -= 1
                record = replica.store.stored(slot, key)
                if record and not 0 < record_expires_unix_ms(record) <= unix_ms:
                    entries.append((key, record_version(record), record_is_tombstone(record)))
                    size_bytes += len(key) + VERSION_BYTES
        return Status.OK, (tuple(entries), slots.stop, b"", tuple(out_of_sync))

    def serve_explain(self, arguments: tuple[Any, ...], _version: RingVersion, now: Instant) -> Answer:
        """Answer a peer with this node's state of a key, as (status, payload). Raises ValidationError."""
        (key,) = checked(arguments, _EXPLAIN_ARGUMENTS)
        replica, slot = self._replica, key_slot(key)
        record, _ = replica.store.standing(slot, key, replica.clock.now_unix_ms(now.unix_ms))
        if record is None:
            ghost = replica.store.ghost(slot, key)
            found = ("absent", b"", 0) if ghost is None else ("ghost", ghost, 0)
        else:
            state = "tombstone" if record_is_tombstone(record) else "value"
            found = (state, record_version(record), record_expires_unix_ms(record))
        is_owner = self._id in replica.ring.owners(slot)
        is_in_sync = is_owner and replica.is_in_sync(slot)
        return Status.OK, (*found, is_in_sync, is_owner, replica.hints.targets_of(key))
