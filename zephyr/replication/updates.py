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
"""

from __future__ import annotations

import re
from collections import deque
from typing import NamedTuple

from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.calls import Later
from zephyr.protocol.limits import FRAME_OVERHEAD_BYTES
from zephyr.protocol.model import (
    Condition,
    Failure,
    Instant,
    NodeId,
    Outcome,
    ReadRequest,
    RingVersion,
    UpdateRequest,
    WriteRequest,
)
from zephyr.protocol.operations import (
    CONDITIONS_MAX,
    MALFORMED,
    VERSIONS_MAX,
    ForwardUpdate,
    Message,
    Refusal,
    UpdateOutcome,
)
from zephyr.replication.jobs import FAILURES, OTHER_RING_PAUSE_S, Context, Job, refused
from zephyr.replication.placement import Placement
from zephyr.replication.reads import Read
from zephyr.replication.writes import Write, new_version
from zephyr.ring.slots import key_slot
from zephyr.store.record import (
    DEFAULT_CONTENT_TYPE,
    VERSION_BYTES,
    pack_record,
    record_content_type,
    record_expires_unix_ms,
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
UPDATES_IN_LINE_MAX = 1000
"""Limit of updates of one key that wait for each other."""
assert CONDITIONS_MAX * VERSIONS_MAX * (VERSION_BYTES + 2) + 2 * KEY_BYTES_MAX <= FRAME_OVERHEAD_BYTES
_COUNTER = re.compile(rb"-?[0-9]{1,20}")


class Change(NamedTuple):
    """The record that an update decided to write."""

    value: bytes | None
    """None for a tombstone."""
    content_type: bytes
    expires_unix_ms: int
    """0 for no expiry."""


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


class Updates:
    """The order of updates of the same key. Each key has a line, and only the first update in it runs."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._lines: dict[bytes, dict[Update, None]] = {}
        self._freed: deque[Update] = deque()
        """Updates that have become the first of their line, and are being started."""

    def check_invariants(self) -> None:
        """Assert what must hold between any two calls."""
        assert all(self._lines.values())
        assert all(update.outcome is None for line in self._lines.values() for update in line)

    def job(self, request: UpdateRequest, slot: int, deadline_s: float) -> Update:
        """Return an update that has not started."""
        return Update(self._context, request, slot, deadline_s, lines=self)

    def serve(self, message: ForwardUpdate, version: RingVersion, now: Instant) -> Message | Refusal | Later[int]:
        """Run an update for a peer, or pass it on to an earlier owner that only the peer cannot reach."""
        slot, requests = key_slot(message.key), self._context.requests
        objection = self._context.replica.objection(slot, version, now)
        if objection is not None:
            return objection
        update = self.job(decode_update(message), slot, now.monotonic_s + message.left_ms / 1000)
        update.start(now)
        if update.outcome is not None:
            return encode_outcome(update.outcome)
        update.done = lambda job, outcome, _now: requests.answer_later(job.request_id, encode_outcome(outcome))
        return Later(update.request_id)

    def join(self, update: Update) -> Update | None:
        """Put an update into the line of its key, and return the first of that line. None if the line is full."""
        line = self._lines.setdefault(update.request.key, {})
        if update not in line and len(line) >= UPDATES_IN_LINE_MAX:
            return None
        line[update] = None
        return next(iter(line))

    def leave(self, update: Update, now: Instant) -> None:
        """Remove an update from its line, if it is there. If it was the first, start the next."""
        line = self._lines.get(update.request.key, {})
        was_first = next(iter(line), None) is update
        line.pop(update, None)
        if was_first and not line:
            del self._lines[update.request.key]
        elif was_first:
            is_nested = bool(self._freed)
            self._freed.append(next(iter(line)))
            while self._freed and not is_nested:
                self._freed[0].start(now)
                self._freed.popleft()


class Update(Job[UpdateRequest], kw_only=True):
    """One update: forwarded to the first live owner, or run here as a `Read` and a `Write`."""

    lines: Updates
    _step: Read | Write | None = None
    _rounds: int = 0
    _attempts: tuple[tuple[bytes, Change, bool], ...] = ()
    """(version, change, whether the key existed) of the writes that some owner may have applied."""
    _forwarded: Outcome | None = None

    def admit(self, placement: Placement) -> Outcome | None:
        """Refuse an update whose read or write cannot succeed."""
        self.need = max(placement.write_need(self.request.quorum), placement.read_need())
        return self.context.refusal(placement, self.need, is_write=True)

    def begin(self, now: Instant) -> None:
        """Forward the update, wait for earlier ones, or read the key."""
        context, request, owner = self.context, self.request, self.context.routes.first_of(self.placement)
        self.wake_at(self.deadline_s)
        if owner != context.id and not self._attempts:
            self.ask_alone(owner, encode_update(request, max(1, int((self.deadline_s - now.monotonic_s) * 1000))), now)
            self.lines.leave(self, now)
            return
        self.state, first = "idle", self.lines.join(self)
        if first is None:
            self.fail(
                refused(f"{UPDATES_IN_LINE_MAX} updates of this key are already waiting", Failure.OVERLOADED), now
            )
        elif first is not self:
            self.waits().fallback = refused("other updates of this key took all of the time")
        elif self._rounds == UPDATE_ROUNDS_MAX:
            self.fail(refused("other writes of this key came in between, again and again", Failure.CONFLICT), now)
        else:
            self._rounds += 1
            version = new_version(context, self.placement, now, is_update=True)
            question = ReadRequest(request.key, trace=request.trace)
            self._step = Read(context, question, self.slot, self.deadline_s, self._on_read, promised=version)
            self._step.start(now)

    def _on_read(self, read: Read, outcome: Outcome, now: Instant) -> None:
        """Decide by the current record: write, read again, or end."""
        self._step, version = None, read.best[:VERSION_BYTES]
        if outcome.failure is not None:
            self.fail(outcome, now)
            return
        # The promises count only for a write by the same ring, and only above the current record.
        if read.placement.version != self.context.replica.version or version >= read.promised:
            self.wait(now, None, 0.0)
            return
        for attempted, earlier, existed in self._attempts:
            if attempted == version:
                self._write(read.promised, earlier, now, existed=existed)
                return
        if any(attempt[0] < version for attempt in self._attempts) and version_is_of_update(version):
            self.fail(Outcome(Failure.UNKNOWN, "another write came in between, which may include this one"), now)
            return
        self._attempts = tuple(attempt for attempt in self._attempts if attempt[0] > version)
        change = decide(self.request, outcome.record, self.context.clock.now_unix_ms(now.unix_ms))
        if isinstance(change, Outcome):
            change.answered, change.asked = outcome.answered, outcome.asked
            self.fail(change, now)
        else:
            self._write(read.promised, change, now, existed=outcome.record is not None)

    def _write(self, version: bytes, change: Change, now: Instant, *, existed: bool) -> None:
        self._attempts += ((version, change, existed),)
        value, content_type, expires_unix_ms = change
        record = pack_record(version, value or b"", expires_unix_ms, content_type, tombstone=value is None)
        request = WriteRequest(self.request.key, value, quorum=self.request.quorum, trace=self.request.trace)
        context, deadline_s = self.context, self.deadline_s
        self._step = Write(context, request, self.slot, deadline_s, self._on_written, record=record, is_update=True)
        self._step.start(now)

    def _on_written(self, write: Write, outcome: Outcome, now: Instant) -> None:
        self._step = None
        if not write.may_be_applied:
            self._attempts = self._attempts[:-1]
        if outcome.failure is Failure.CONFLICT:
            pause_s = CONFLICT_PAUSE_S * self._rounds * write.version[-1] / 255  # the last byte depends on the node
            is_same_ring = write.placement.version == self.context.replica.version
            self.wait(now, None, OTHER_RING_PAUSE_S if write.awaits_ring and is_same_ring else pause_s)
        elif outcome.failure is not None:
            self.fail(outcome, now)
        else:
            outcome.existed = self._attempts[-1][2]
            outcome.record = write.record if self.request.kind == "increment" else None
            self.end(outcome, now)

    def take(self, node_id: NodeId, reply: Message | Refusal, _now: Instant) -> None:
        """Take the outcome from the other node's answer."""
        self._forwarded = decode_outcome(reply) if isinstance(reply, UpdateOutcome) else None
        if self._forwarded is None:
            refusal = reply if isinstance(reply, Refusal) else MALFORMED
            failure = FAILURES.get(refusal.status, Failure.UNAVAILABLE)
            self._forwarded = Outcome(failure, refusal.describe(node_id), answered=0)

    def advance(self, now: Instant) -> None:
        """End a forwarded update."""
        assert self._forwarded is not None
        self.conclude(self._forwarded, now)

    def is_timed(self) -> bool:
        """Do not count a forwarded update, which takes several round trips."""
        return False

    def wake(self, now: Instant) -> None:
        """Leave the deadline to the current step, if there is one."""
        if self._step is None:
            super().wake(now)

    def timed_out(self) -> Outcome:
        """Return the outcome of a forwarded update after its deadline."""
        return Outcome(Failure.UNKNOWN, "the key's first owner did not answer in time", answered=0)

    def end(self, outcome: Outcome, now: Instant) -> None:
        """Report the outcome, and let the next update of the key run."""
        if outcome.failure is not None and self._attempts:
            outcome.failure = Failure.UNKNOWN
        super().end(outcome, now)
        self.lines.leave(self, now)


# --- the wire format --------------------------------------------------------------------------------


def encode_update(request: UpdateRequest, left_ms: int) -> ForwardUpdate:
    """Return the message that forwards an update."""
    content = request.value, request.content_type, request.ttl_ms, request.step
    return ForwardUpdate(request.key, request.kind, request.conditions, *content, request.quorum, left_ms)


def decode_update(message: ForwardUpdate) -> UpdateRequest:
    """Return the update in a message."""
    conditions = tuple([Condition(*pair) for pair in message.conditions])
    content = message.value, message.content_type, message.ttl_ms, message.step
    return UpdateRequest(message.key, message.kind, conditions, *content, message.quorum, message.left_ms / 1000)


def encode_outcome(outcome: Outcome) -> UpdateOutcome:
    """Return the reply to a forwarded update."""
    fields = outcome.detail, outcome.record, outcome.version, outcome.existed, outcome.answered, outcome.asked
    return UpdateOutcome("" if outcome.failure is None else outcome.failure.value, *fields, outcome.hinted)


def decode_outcome(reply: UpdateOutcome) -> Outcome | None:
    """Return the outcome in a reply. None if it is malformed."""
    try:
        failure = Failure(reply.failure) if reply.failure else None
    except ValueError:
        return None
    fields = reply.detail, reply.record, reply.version, reply.existed, reply.answered, reply.asked
    return (
        Outcome(failure, *fields, hinted=reply.hinted)
        if reply.record is None or record_is_valid(reply.record)
        else None
    )
