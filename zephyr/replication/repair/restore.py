"""Restore: a restarted node checks the pages of its state file, before it catches up.

The pages stay packed and outside the store, so nothing can serve an unchecked value. For each page, the node asks all
other owners about its values, and stores those that have witnesses (`zephyr.replication.repair.witness`). Tombstones
and ghosts need none, because they can only cause a miss. An unconfirmed value becomes a ghost: it may be a write that
no other owner has, and their older values must not outlive it.

Until the last page is done, the node neither fetches slots nor lets others fetch them. Catching up then brings what has
changed. After a full stop, nobody is therefore in sync before all owners have checked their files.
"""

from __future__ import annotations

from collections.abc import Container
from math import inf
from typing import Final

from msgspec import ValidationError

from zephyr.protocol.events import Effect, PeerAnswered
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import PAGE_KEYS_MAX
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.operations import Refusal, Vouch, Vouched, reply_of
from zephyr.protocol.pages import SlotPart, unpack_page
from zephyr.protocol.peer import Status
from zephyr.replication import pacing
from zephyr.replication.repair.rebalancing import Rebalancing
from zephyr.replication.repair.witness import NEWER, NOTHING, SAVED_VERSION_BYTES, SavedVersions, testify, weigh
from zephyr.ring.slots import key_slot
from zephyr.store.large.body import Body
from zephyr.store.large.head import is_head, state_of
from zephyr.store.pages import check_parts
from zephyr.store.record import VERSION_BYTES, record_is_tombstone

PAGES_ASKED_MAX: Final = 4
"""Limit of pages whose answers are awaited."""
PACKED_SHARE_MAX: Final = 31 / 32
"""Share of the store that unchecked pages may take with all else that cannot be evicted. Writes need the rest."""


class _Part:
    """The entries of a slot in a page, and what the other owners say of its values."""

    def __init__(self, saved: SlotPart) -> None:
        self.saved = saved
        values = {key: record for key, record in saved.entries.items() if not record_is_tombstone(record)}
        self.keys: list[Key] = list(values)
        self.versions = b"".join([record[:VERSION_BYTES] for record in values.values()])
        self.answers: list[bytes] = []


class _Question:
    """A page that waits for answers. They count only if all arrive in time, because they age."""

    def __init__(self, packed: bytes, parts: list[_Part], deadline_s: float, forgotten_count: int) -> None:
        self.packed = packed
        self.parts = parts
        self.deadline_s = deadline_s
        self.forgotten_count = forgotten_count
        """That of the store when the owners were asked (`zephyr.store.forgotten`)."""
        self.calls: dict[int, list[_Part]] = {}
        """The open calls, and the parts that each asks about."""


class Restore:
    """The unchecked pages of one node."""

    def __init__(self, rebalancing: Rebalancing) -> None:
        self.kept = self.outdated = self.unconfirmed = 0
        """Numbers of the values that were checked."""
        self._rebalancing = rebalancing
        self._transfers = rebalancing.transfers
        self._store = rebalancing.transfers.store
        self._pages: list[bytes] = []
        """The last one is checked first, so that the allocator can return its memory."""
        self._questions: list[_Question] = []
        self._has_begun = False
        self._due_s = inf
        self._stop = ""
        self._files_needed = 0
        """The full stop whose files count, and how many of them are a majority. Empty and 0 without one."""
        self.versions: SavedVersions | None = None
        """What this node's file says to the other owners. None unless they need it."""
        self._versions_bytes = 0
        self._bodies: dict[bytes, int] = {}
        """State -> memory of the bodies that wait for their heads."""

    # --- state for other modules ----------------------------------------------------------------------

    @property
    def pages_left(self) -> int:
        """Number of pages that have not been checked."""
        return len(self._pages) + len(self._questions)

    @property
    def is_checking(self) -> bool:
        """Whether the check has begun, and has pages left."""
        return self._has_begun and self.pages_left > 0

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        due_s = self._due_s if self._pages and len(self._questions) < PAGES_ASKED_MAX else inf
        return min(due_s, self._questions[0].deadline_s) if self._questions else due_s

    # --- the file -------------------------------------------------------------------------------------

    def has_room(self, size_bytes: int, count: int) -> bool:
        """Return whether a page with that many entries fits into memory."""
        return self._fits(size_bytes + (0 if self.versions is None else count * SAVED_VERSION_BYTES))

    def _fits(self, size_bytes: int) -> bool:
        store = self._store
        fixed_bytes = store.memory.restored_bytes + store.tombstone_bytes + store.hint_bytes
        return fixed_bytes + size_bytes <= store.memory.limit_bytes * PACKED_SHARE_MAX

    def list_versions(self) -> None:
        """Let the file be a witness. Call this before its first page."""
        self.versions = SavedVersions(self._store.bytes_max)

    def keep(self, packed: bytes, count: int) -> None:
        """Hold a page of the file."""
        self._pages.append(packed)
        self._store.memory.restored_bytes += len(packed)
        if self.versions is not None:
            for part in _unpack(packed):
                self.versions.add(part)
            self._versions_bytes += count * SAVED_VERSION_BYTES
            self._store.memory.restored_bytes += count * SAVED_VERSION_BYTES

    def keep_body(self, state: bytes, body: Body) -> None:
        """Hold the body of a large collection. It needs no check, because only a head can make it a key's value."""
        if state not in self._bodies:
            self._bodies[state], self._store.bodies.offered[state] = body.entries.size_bytes, body
            self._store.memory.restored_bytes += body.entries.size_bytes

    def begin(self, stop: str, files_needed: int) -> None:
        """Begin the check, when this node has a place in the ring. The arguments are those of a full stop."""
        self._has_begun, self._due_s = True, -inf
        self._stop, self._files_needed = stop, files_needed
        if not stop:
            self._forget_versions()

    def abandon(self) -> None:
        """Drop all that is left of the file."""
        self._forget_versions()
        for state in self._bodies:
            self._withdraw(state)
        self._bodies.clear()
        self._pages, self._questions, self._store.memory.restored_bytes = [], [], 0

    def _withdraw(self, state: bytes) -> None:
        bodies = self._store.bodies
        if (body := bodies.offered.pop(state, None)) is not None:
            bodies.unfreed.add(body.entries, body.entries.size_bytes)

    def _forget_versions(self) -> None:
        self._store.memory.restored_bytes -= self._versions_bytes
        self.versions, self._versions_bytes = None, 0

    # --- the check ------------------------------------------------------------------------------------

    def poll(self, living: Container[NodeId], now: Instant) -> list[Effect]:
        """Ask about the next page, or store it if there is nobody to ask."""
        while self._questions and now.monotonic_s >= self._questions[0].deadline_s:
            self._put_back(self._questions[0], now)
        while self._pages and not self._fits(0):
            self._release(self._pages.pop())
        if self._pages and len(self._questions) < PAGES_ASKED_MAX and now.monotonic_s >= self._due_s:
            return self._ask(self._pages.pop(), living, now)
        return []

    def _ask(self, packed: bytes, living: Container[NodeId], now: Instant) -> list[Effect]:
        rebalancing = self._rebalancing
        parts = [_Part(part) for part in _unpack(packed) if rebalancing.owns(part.slot)]
        question = _Question(packed, parts, now.monotonic_s + pacing.RESTORE.timeout_s, self._store.forgotten.count)
        self._questions.append(question)
        asked: dict[NodeId, list[_Part]] = {}
        for part in parts:
            for node_id in rebalancing.others(part.saved.slot) if part.keys else {}:
                asked.setdefault(node_id, []).append(part)
        effects: list[Effect] = []
        if not asked:
            self._store_page(question, now)
        elif not all(node_id in living for node_id in asked):
            self._put_back(question, now)
        else:
            for node_id, shared in asked.items():
                keys = tuple([key for part in shared for key in part.keys])
                request = Vouch(keys, b"".join([part.versions for part in shared]), self._stop)
                call = self._transfers.calls.open(node_id, request, question.deadline_s, self._on_answered)
                question.calls[call.call_id] = shared
                effects.append(call)
        return effects

    def _put_back(self, question: _Question, now: Instant) -> None:
        self._questions.remove(question)
        self._pages.append(question.packed)
        self._due_s = now.monotonic_s + pacing.RESTORE.retry_s

    def _on_answered(self, event: PeerAnswered, now: Instant) -> None:
        question = next((item for item in self._questions if event.call_id in item.calls), None)
        if question is None:
            return
        parts, reply = question.calls.pop(event.call_id), reply_of(event, Vouched)
        statements = reply.statements if isinstance(reply, Vouched) else b""
        is_late = now.monotonic_s >= question.deadline_s
        is_late = is_late or not self._store.forgotten.knows_since(question.forgotten_count)
        if is_late or len(statements) != sum([len(part.keys) for part in parts]):
            self._put_back(question, now)
            return
        at = 0
        for part in parts:
            part.answers.append(statements[at : at + len(part.keys)])
            at += len(part.keys)
        if not question.calls:
            self._store_page(question, now)

    def _store_page(self, question: _Question, now: Instant) -> None:
        self._questions.remove(question)
        self._release(question.packed)
        states = self._release_bodies(question) if self._bodies else []
        owned = [part for part in question.parts if self._rebalancing.owns(part.saved.slot)]
        current = self._store.forgotten.without_outdated([part.saved for part in owned], question.forgotten_count)
        for part, saved in zip(owned, current, strict=True):
            part.saved = saved
        self._transfers.take_page([self._witnessed(part, now) for part in owned], now)
        for state in states:
            self._withdraw(state)
        self._transfers.progress += 1

    def _release_bodies(self, question: _Question) -> list[bytes]:
        """Stop counting the bodies of a page, because their heads need the room. Return their states."""
        records = [record for part in question.parts for record in part.saved.entries.values()]
        states = [state_of(record) for record in records if is_head(record)]
        self._store.memory.restored_bytes -= sum([self._bodies.pop(state, 0) for state in states])
        return states

    def _witnessed(self, part: _Part, now: Instant) -> SlotPart:
        """Return a part without the values that must not be kept."""
        saved, store, versions = part.saved, self._store, self.versions
        dropped: set[Key] = set()
        for number, key in enumerate(part.keys):
            verdict = weigh(part.answers, number, self._files_needed)
            version = part.versions[number * VERSION_BYTES : (number + 1) * VERSION_BYTES]
            is_outdated = verdict == NEWER or key not in saved.entries
            if is_outdated or (versions is not None and versions.statement(key, version) == NEWER):
                self.outdated += 1
                dropped.add(key)
            elif verdict == NOTHING:
                self.unconfirmed += 1
                dropped.add(key)
                is_newest = (store.stored(saved.slot, key) or b"") < version
                if is_newest and self._transfers.clock.observe(version, now.unix_ms):
                    store.discard(saved.slot, key, version)
        self.kept += len(part.keys) - len(dropped)
        return saved.only(saved.entries.keys() - dropped) if dropped else saved

    def _release(self, packed: bytes) -> None:
        self._store.memory.restored_bytes -= len(packed)

    # --- answers to peers -----------------------------------------------------------------------------

    def objection(self) -> Refusal | None:
        """Return the refusal for a peer that fetches slots while this node may still get entries of them."""
        return Refusal(Status.OVERLOADED, ("still checking the state file",)) if self.is_checking else None

    def serve(self, request: Vouch, version: RingVersion, now: Instant) -> Vouched | Refusal:
        """Testify for another owner. One with an older ring may have lost its place, and must learn that first."""
        rebalancing = self._rebalancing
        if version < rebalancing.version:
            return Refusal(Status.OTHER_RING, (rebalancing.version,))
        if request.stop and self.versions is not None and not self._has_begun:
            return Refusal(Status.OVERLOADED, ("does not know yet whether its state file counts",))
        file = self.versions if request.stop == self._stop else None
        unix_ms = self._transfers.clock.now_unix_ms(now.unix_ms)
        return testify(request, self._store, self._is_in_sync, file, unix_ms)

    def _is_in_sync(self, slot: int) -> bool:
        return self._rebalancing.owns(slot) and self._rebalancing.is_in_sync(slot)


def _unpack(packed: bytes) -> list[SlotPart]:
    """Return the parts of a page; none if it is malformed although its checksum fits."""
    try:
        parts = unpack_page(packed)
        check_parts(parts, key_slot)
    except ValidationError:
        return []
    return parts if sum([len(part.entries) for part in parts]) <= PAGE_KEYS_MAX else []
