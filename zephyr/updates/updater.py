"""The update function: from a record and a list of updates to at most one new record, and an outcome for each update.

The updates apply in order, and each sees the changes before it. Only the last change is stored, so only it gets the
record's version as its ETag. Earlier changes get versions that no record ever has. Otherwise an `If-Match` with their
ETag would overwrite a value that its client has never seen.

A key that is absent at a quorum may still have a value at another owner: one that the others have evicted, or one whose
write has failed. So a command that removes data writes a tombstone even if it finds nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from zephyr.config import Settings
from zephyr.protocol.keys import Key
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Condition, Failure, Outcome, UpdateRequest, Version
from zephyr.redis.blocks import has_script, objection, run_block
from zephyr.redis.draft import Draft
from zephyr.redis.large import Growth
from zephyr.store.entry import Entry, pack_entry, unpack_entry
from zephyr.store.large.body import Body
from zephyr.store.record import VERSION_BYTES
from zephyr.updates.http import run_http

if TYPE_CHECKING:
    from zephyr.redis.scripts import Scripts

ROUND_WORK_MAX: Final = 16 << 20
"""Bytes that a round may copy before it leaves the remaining updates to the next one. That takes a few milliseconds."""
SLOW_SCRIPTS_MAX: Final = 64
ROUND_STEP_BYTES_USUAL: Final = 256 << 10
"""A round also ends with the update that makes the head of a large collection this long."""


class Base:
    """What a round has found at a quorum."""

    def __init__(self, record: bytes, origin: Version = b"", *, is_ghost: bool = False) -> None:
        self.record = record
        """A value or a tombstone. Empty without either."""
        self.origin = origin
        """The origin of the new record (`zephyr.store.record`). Empty before cluster version 3."""
        self.is_ghost = is_ghost
        """Whether only a ghost was found. Updates then act on a miss, which a tombstone must make final."""
        self.body: Body | None = None
        """That of the record, if it is a head."""
        self.applied: tuple[Version, ...] = ()
        """The contested plain writes that have taken effect before the record. They succeed if it is written again."""

    def entry(self) -> Entry | None:
        """Return the entry, with its body if it has one."""
        entry = unpack_entry(self.record)
        return entry if entry is None or self.body is None else entry.with_body(self.body)


class Decision:
    """What the updates of a round come to."""

    def __init__(self) -> None:
        self.record = b""
        """The record to write. Empty without a change."""
        self.body: Body | None = None
        """That of the record, if it is a head."""
        self.outcomes: list[Outcome] = []
        """One for each update, or for the first ones if `ROUND_WORK_MAX` is used up."""
        self.work = 0
        """In the unit of `zephyr.redis.draft.WORK_MAX`."""
        self.fault = ""
        """Describes an unexpected exception in one of the updates, which has failed alone."""


class Updater:
    """Runs updates within the limits of one node."""

    def __init__(
        self,
        settings: Settings,
        is_too_large: Callable[[Key, bytes], bool],
        cluster_version: Callable[[], int] = lambda: CLUSTER_VERSION_MAX,
    ) -> None:
        """`is_too_large` returns whether a key and its record can never fit into memory."""
        self._value_max = settings.value_max
        self._is_too_large = is_too_large
        self._cluster_version = cluster_version
        self._growth = Growth(settings)
        self._slow_scripts: set[int] = set()
        """Hashes of the scripts that have taken the work of a whole round."""
        self._scripts: Scripts | None = None
        if settings.runs_scripts:
            from zephyr.redis import scripts  # noqa: PLC0415  # other nodes do not even load Lua

            self._scripts = scripts.Scripts()

    def objection(self, request: UpdateRequest) -> str:
        """Return why this node cannot run an update, or an empty string. Another node may be able to."""
        return objection(request.commands, self._cluster_version(), runs_scripts=self._scripts is not None)

    def is_slow(self, request: UpdateRequest) -> bool:
        """Return whether an update calls a script that has been slow."""
        return bool(self._slow_scripts) and not self._slow_scripts.isdisjoint(_script_hashes(request))

    def apply(self, base: Base, requests: Sequence[UpdateRequest], version: Version, now_unix_ms: int) -> Decision:
        """Run the updates of a round. The new record gets this version."""
        entry, etag, must_write = base.entry(), base.record[:VERSION_BYTES], base.is_ghost
        decision, cluster_version = Decision(), self._cluster_version()
        self._growth.state, outcomes = version, decision.outcomes
        growth = self._growth if cluster_version >= 3 else None
        last_change: Outcome | None = None
        for request in requests:
            if decision.work > ROUND_WORK_MAX or (decision.body and len(decision.record) > ROUND_STEP_BYTES_USUAL):
                break
            if request.sent_version in base.applied and request.sent_version != etag:
                outcomes.append(Outcome(version=request.sent_version))
                must_write = True
                continue
            if request.conditions and not _are_met(request.conditions, None if entry is None else etag):
                found = "the key has no value" if entry is None else "the key has another value"
                outcomes.append(Outcome(Failure.PRECONDITION, f"the condition is not met: {found}"))
                continue
            draft = Draft(entry, now_unix_ms, self._value_max, request.seed, cluster_version)
            draft.growth, draft.borrowed = growth, request.borrowed
            try:
                changed, outcome = self._run(draft, request)
                is_change = changed is not entry or request.kind == "delete"
                packed = pack_entry(changed, version, base.origin) if is_change else b""
            except Exception as error:  # noqa: BLE001  # only the draft has changed
                changed, outcome, packed = entry, Outcome(Failure.UNAVAILABLE, draft.abandon(error)), b""
            decision.work += draft.work + len(packed)
            decision.fault = draft.fault or decision.fault
            must_write = must_write or (draft.has_removed and entry is None)
            if packed:
                if changed is not None and self._is_too_large(request.key, packed):
                    outcome = Outcome(Failure.TOO_LARGE, "the item is larger than the memory bound")
                else:
                    outcome.existed = entry is not None
                    outcome.record = packed if request.kind == "increment" else None
                    etag = outcome.version = unstored_version(version, len(outcomes))
                    entry, decision.record, last_change = changed, packed, outcome
                    decision.body = None if entry is None else entry.body
            outcomes.append(outcome)
        if last_change is not None:
            last_change.version = version
        elif must_write:
            decision.record, decision.body = pack_entry(entry, version, base.origin), base.body
        return decision

    def _run(self, draft: Draft, request: UpdateRequest) -> tuple[Entry | None, Outcome]:
        if request.kind != "commands":
            outcome = run_http(draft, request)
            return draft.entry(), outcome
        outcome = Outcome()
        entry, outcome.replies = run_block(draft, request.commands, self._scripts)
        if draft.work > ROUND_WORK_MAX:
            if len(self._slow_scripts) >= SLOW_SCRIPTS_MAX:
                self._slow_scripts.clear()
            self._slow_scripts.update(_script_hashes(request)[:SLOW_SCRIPTS_MAX])
        return entry, outcome


def unstored_version(version: Version, position: int) -> Version:
    """Return a version that no record has: the round's clock value, with a position in place of the writer's tag."""
    return version[:8] + position.to_bytes(8, "big")


def _script_hashes(request: UpdateRequest) -> list[int]:
    return [hash(words[1]) for words in request.commands if len(words) > 1 and has_script([words])]


def _are_met(conditions: Sequence[Condition], etag: Version | None) -> bool:
    return all(
        (etag is not None and (not versions or etag in versions)) == is_match for is_match, versions in conditions
    )
