"""Updates: changes that depend on the current record, such as conditional writes, counters and new deadlines.

The first live owner of a key makes all updates of that key, one after another. Other nodes forward updates to it. An
update has three steps:

1. The update chooses its version, and reads the key from a quorum. The replicas that answer promise to accept no older
   write (`zephyr.replication.promises`).
2. `decide` returns the new record, or the reason to write nothing.
3. A quorum write stores the new record. It fails if a replica with a newer record or promise refuses it first.

Nodes can disagree for a moment about which owner is the first live one. The promises keep updates correct then: of two
updates that read the same value, only one succeeds, and the other one starts again.

Some replica may have applied the record of an update that did not succeed. So the update remembers it as an *attempt*.
The next read shows which one of three things happened:

- The record of the attempt stands. The update writes that value again.
- An older record stands, or a plain write has replaced all earlier ones. The update makes its change to that record.
- The record of a newer update stands. It may include the attempt or not, so the result of this update is unknown.

The step from one ring to the next also interrupts an update, and this update continues in the same way.

    UPDATE request   (key, kind, conditions, value, content type, ttl ms or None, step, quorum or None, ms left)
    conditions       pairs of (is_match, versions); no versions: any
    reply            (failure or "", detail, record or None, version, existed, answered, asked, hinted)
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Literal, TypeAlias

from msgspec import Meta
from msgspec.structs import astuple

from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.events import Effect
from zephyr.protocol.limits import FRAME_OVERHEAD_BYTES
from zephyr.protocol.model import Condition, Failure, Instant, NodeId, Outcome, UpdateRequest
from zephyr.protocol.peer import Operation, checked
from zephyr.replication.reads import NO_VERSION, Read
from zephyr.replication.replica import Answer
from zephyr.replication.requests import FAILURES, OK, UPDATES_IN_LINE_MAX, Machine, Running, described, refused
from zephyr.replication.writes import Change, Write, new_version, pack_write, second_group
from zephyr.store.record import (
    CONTENT_TYPE_BYTES_MAX,
    DEFAULT_CONTENT_TYPE,
    VERSION_BYTES,
    record_content_type,
    record_expires_unix_ms,
    record_is_tombstone,
    record_is_valid,
    record_value,
    record_version,
    version_is_of_update,
)

COUNTER_MIN = -(1 << 63)
COUNTER_MAX = (1 << 63) - 1
"""Counters are integers of 64 bits, as in Redis."""
UPDATE_ROUNDS_MAX = 8
"""Limit of reads by one update. It reads again if another write came in between."""
CONFLICT_PAUSE_S = 0.01
"""Longest pause after the first conflict of an update. It depends on the node, so that two nodes do not refuse each
other again and again."""
CONDITIONS_MAX = 8
VERSIONS_MAX = 256
"""Limit of versions in one condition. A header block has room for fewer."""
assert CONDITIONS_MAX * VERSIONS_MAX * (VERSION_BYTES + 2) + 2 * KEY_BYTES_MAX <= FRAME_OVERHEAD_BYTES
TIMEOUT_MS_MAX = 600_000
_Version = Annotated[bytes, Meta(max_length=VERSION_BYTES)]
_Condition = tuple[bool, Annotated[tuple[_Version, ...], Meta(max_length=VERSIONS_MAX)]]
_Arguments: TypeAlias = tuple[
    Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)],
    Literal["put", "delete", "increment", "expire"],
    Annotated[tuple[_Condition, ...], Meta(max_length=CONDITIONS_MAX)],
    bytes,
    Annotated[bytes, Meta(max_length=CONTENT_TYPE_BYTES_MAX)],
    Annotated[int, Meta(ge=1)] | None,
    Annotated[int, Meta(ge=COUNTER_MIN, le=COUNTER_MAX)],
    Annotated[str, Meta(pattern=r"^(quorum|all|[0-9]{1,3})\Z")] | None,
    Annotated[int, Meta(ge=1, le=TIMEOUT_MS_MAX)],
]
"""The arguments of an UPDATE call, as in the table above."""
_Reply: TypeAlias = tuple[str, str, bytes | None, bytes, bool, int, int, tuple[NodeId, ...]]
_COUNTER = re.compile(rb"-?[0-9]{1,20}")


def decide(request: UpdateRequest, record: bytes | None, now_unix_ms: int) -> Change | Outcome:
    """Return the record to write over the live record (None without one), or the reason to write nothing."""
    for condition in request.conditions:
        if not _is_met(condition, record):
            found = "the key has another value" if record is not None else "the key has no value"
            return Outcome(Failure.PRECONDITION, f"the condition is not met: {found}")
    expires_unix_ms = now_unix_ms + request.ttl_ms if request.ttl_ms is not None else 0
    match request.kind:
        case "put":
            return Change(request.value, request.content_type or DEFAULT_CONTENT_TYPE, expires_unix_ms)
        case "delete":
            return Change(None, b"", 0)
        case "expire":
            if record is None:
                return Outcome(Failure.ABSENT, "no value is stored under this key")
            return Change(record_value(record), record_content_type(record), expires_unix_ms)
        case "increment":
            return _incremented(request, record, expires_unix_ms)


def _is_met(condition: Condition, record: bytes | None) -> bool:
    is_named = record is not None and (not condition.versions or record_version(record) in condition.versions)
    return is_named == condition.is_match


def _incremented(request: UpdateRequest, record: bytes | None, expires_unix_ms: int) -> Change | Outcome:
    if record is None:
        return Change(b"%d" % request.step, request.content_type or DEFAULT_CONTENT_TYPE, expires_unix_ms)
    value = record_value(record)
    standing = int(value) if _COUNTER.fullmatch(value) else COUNTER_MAX + 1
    if not COUNTER_MIN <= standing <= COUNTER_MAX:
        return Outcome(Failure.NOT_A_NUMBER, "the value is not an integer of 64 bits")
    number = standing + request.step
    if not COUNTER_MIN <= number <= COUNTER_MAX:
        return Outcome(Failure.NOT_A_NUMBER, "the sum would not be an integer of 64 bits")
    return Change(b"%d" % number, record_content_type(record), record_expires_unix_ms(record))


def start_update(running: Running, owners: tuple[NodeId, ...], now: Instant) -> Machine | Outcome | None:
    """Let the first live owner of the key make an update. None if earlier updates of the key must end first."""
    shared, request, request_id = running.shared, running.request, running.request_id
    machine = running.machine
    if type(machine) is UpdateWrite and machine.may_be_applied:
        running.attempts += (machine,)
    first = shared.routes.first_of(owners)
    if first != shared.id and not running.attempts:
        shared.update_queues.leave(request.key, request_id)
        return Forward(first)
    if not shared.update_queues.join(request.key, request_id):
        return refused(f"{UPDATES_IN_LINE_MAX} updates of this key are already waiting", Failure.OVERLOADED)
    if not shared.update_queues.is_first(request.key, request_id):
        running.state = "line"
        running.fallback = refused("other updates of this key took all of the time")
        return None
    running.rounds += 1
    if running.rounds > UPDATE_ROUNDS_MAX:
        return refused("other writes of this key came in between, again and again", Failure.CONFLICT)
    need = shared.replica.read_need(shared.settings.read_quorum, owners)
    version = new_version(running, owners, now, is_update=True)
    return UpdateRead(shared.routes.preferred(owners, need, now), need, version)


class UpdateRead(Read):
    """The first step of an update: a read of the current record."""

    __slots__ = ()

    def next_step(self, running: Running, read: Outcome, now: Instant) -> Machine | Outcome | None:
        """Decide by the current record: write, read again, or end."""
        if read.failure is not None or read.is_unconfirmed:
            return read
        shared, request = running.shared, running.request
        assert type(request) is UpdateRequest
        shared.requests.release_calls(running)
        version = (read.record or NO_VERSION)[:VERSION_BYTES]
        # The promises count only for a write by the same ring, and only above the current record.
        if running.ring_version != shared.replica.version or version >= self.promised:
            shared.requests.wait(running, now, 0.0)
            return None
        attempt: UpdateWrite | None = next((item for item in running.attempts if item.version == version), None)
        if attempt is None and any(item.version < version for item in running.attempts):
            if version_is_of_update(version):
                return Outcome(Failure.UNKNOWN, "another write came in between, which may include this one")
            running.attempts = tuple(item for item in running.attempts if item.version > version)
        if attempt is not None:
            change: Any = attempt.content
            existed = attempt.existed
        else:
            standing = read.record if read.record is not None and not record_is_tombstone(read.record) else None
            change = decide(request, standing, shared.replica.clock.now_unix_ms(now.unix_ms))
            existed = standing is not None
        if type(change) is Outcome:
            change.answered, change.asked = read.answered, read.asked
            return change
        assert type(change) is Change
        owners = shared.replica.ring.owners(running.slot)
        need = shared.settings.quorum(request.quorum or shared.settings.write_quorum, len(owners))
        machine = UpdateWrite(change)
        machine.use(owners, need, second_group(running))
        machine.existed, machine.was_absent = existed, not existed
        machine.record = pack_write(shared, change, self.promised, now)
        return machine


class UpdateWrite(Write):
    """The second step of an update: a write that fails if a newer record or update has appeared meanwhile."""

    __slots__ = ()
    is_update = True

    def next_step(self, running: Running, written: Outcome, now: Instant) -> Machine | Outcome | None:
        """End the update, or start it again after a pause, because another write came in between."""
        if written.failure is Failure.CONFLICT:
            pause_s = CONFLICT_PAUSE_S * running.rounds * self.version[-1] / 255  # the last byte depends on the node
            running.shared.requests.wait(running, now, pause_s)
            return None
        if written.failure is None and running.request.kind == "increment":  # type: ignore[union-attr]
            written.record = self.record
        return written


class Forward(Machine):
    """An update that another node makes."""

    __slots__ = ("_end", "_node_id")
    is_measured = False

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._end: Outcome | None = None

    def proceed(self, running: Running, now: Instant) -> tuple[list[Effect], Outcome | None]:
        """Send the update, once."""
        if self._end is not None:
            return [], self._end
        assert type(running.request) is UpdateRequest
        left_ms = max(1, int((running.deadline_s - now.monotonic_s) * 1000))
        arguments = encode_update(running.request, left_ms)
        return [running.shared.requests.call(running, self._node_id, Operation.UPDATE, arguments, now)], None

    def take_answer(self, _running: Running, node_id: NodeId, answer: Answer, _now: Instant) -> list[Effect]:
        """Take the outcome from the other node's answer."""
        status, payload = answer
        self._end = decode_outcome(payload) if status == OK else None
        if self._end is None:
            failure = FAILURES.get(status, Failure.UNAVAILABLE)
            self._end = Outcome(failure, described(node_id, status, payload), answered=0)
        return []

    def timed_out(self) -> Outcome:
        """Return the outcome of an update after its deadline."""
        return Outcome(Failure.UNKNOWN, "the key's first owner did not answer in time", answered=0)


# --- the wire format --------------------------------------------------------------------------------


def encode_update(request: UpdateRequest, left_ms: int) -> tuple[Any, ...]:
    """Return the arguments of an UPDATE call."""
    *fields, _timeout_s, _trace = astuple(request)
    return (*fields, left_ms)


def decode_update(arguments: tuple[Any, ...]) -> UpdateRequest:
    """Decode the arguments of `encode_update`. Raises `ValidationError` if they are malformed."""
    key, kind, pairs, value, content_type, ttl_ms, step, quorum, left_ms = checked(arguments, _Arguments)
    conditions = tuple([Condition(*pair) for pair in pairs])
    return UpdateRequest(key, kind, conditions, value, content_type, ttl_ms, step, quorum, left_ms / 1000)


def encode_outcome(outcome: Outcome) -> tuple[Any, ...]:
    """Return the payload of an UPDATE reply."""
    failure, *fields, _is_unconfirmed, hinted = astuple(outcome)
    return (failure.value if failure is not None else "", *fields, hinted)


def decode_outcome(payload: tuple[Any, ...]) -> Outcome | None:
    """Decode the payload of `encode_outcome`. None if it is malformed."""
    try:
        name, detail, record, version, existed, answered, asked, hinted = checked(payload, _Reply)
        failure = Failure(name) if name else None
    except ValueError:  # A `ValidationError` is one, too.
        return None
    is_valid = record is None or record_is_valid(record)
    return Outcome(failure, detail, record, version, existed, answered, asked, hinted=hinted) if is_valid else None
