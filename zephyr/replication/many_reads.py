"""Reads many keys with one call to each peer, where a `QuorumRead` for each key would cost several times as much.

Each key asks the same owners as its own read would: the first for the record, and the others for the version. The job
decides only the keys on which they agree (`zephyr.replication.agreement`). Any other key is *undecided*, and its caller
reads it by itself. So are the keys of groups, long keys, and the values that exceed `VALUES_BYTES_MAX`.

If a peer is slow, the job asks the next owner of each of its keys, again with one call to each.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from zephyr.config import SHORT_KEY_BYTES_MAX
from zephyr.protocol.calls import Services
from zephyr.protocol.keys import Key, is_group
from zephyr.protocol.limits import BATCH_BYTES_MAX, READ_KEYS_MAX
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, RingVersion, Version
from zephyr.protocol.operations.message import Message
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.single_keys import FoundKeys, FoundRecord, ReadKeys, ReadRecord, ReadVersion
from zephyr.protocol.peer import Operation
from zephyr.protocol.requests import ManyReadRequest
from zephyr.replication.agreement import is_agreed, is_ghost, read_outcome
from zephyr.replication.hedging import hedge_due_s, note_slow_owners, takes_hedge
from zephyr.replication.jobs import JobContext
from zephyr.replication.miss_causes import OwnerCopy
from zephyr.replication.placement import ReplicaPlacement
from zephyr.replication.replica import Replica
from zephyr.replication.requests import Waiter
from zephyr.replication.routes import HEDGE_DELAY_MAX_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_expanded_bytes, record_is_valid

VALUES_BYTES_MAX: Final = 1 << 20
"""Limit of the values that one job holds, by their expanded length. Its caller expands them all in one turn."""
_READ_KEYS: Final = int(Operation.READ_KEYS)
_ReadRecord: Final = ReadRecord
_ReadVersion: Final = ReadVersion

assert READ_KEYS_MAX * SHORT_KEY_BYTES_MAX <= BATCH_BYTES_MAX


def register(replica: Replica, services: Services) -> None:
    """Register the owner's side."""
    services.add(ReadKeys, partial(_serve, replica))


def _serve(replica: Replica, request: ReadKeys, version: RingVersion, now: Instant) -> FoundKeys:
    entries: list[bytes] = []
    marks: list[bytes] = []
    room_bytes, record_count = BATCH_BYTES_MAX, request.record_count
    for key in request.keys:
        entry, mark = _found(replica, key, version, now, wants_record=len(entries) < record_count)
        if len(entry) > max(room_bytes, VERSION_BYTES):
            entry = mark = b""
        room_bytes -= len(entry)
        entries.append(entry)
        marks.append(mark)
    return FoundKeys(tuple(entries), tuple(marks))


def _found(
    replica: Replica, key: Key, version: RingVersion, now: Instant, *, wants_record: bool
) -> tuple[bytes, bytes]:
    """Return an entry and a mark of `FoundKeys`."""
    found = replica.read(_ReadRecord(key) if wants_record else _ReadVersion(key), version, now)
    return (found.entry or b"", found.mark) if type(found) is FoundRecord and found.is_in_sync else (b"", b"")


class _KeyRead:
    """What the owners of one key have answered so far."""

    def __init__(self, place: int, key: Key, order: tuple[NodeId, ...], need: int) -> None:
        self.place = place
        self.key = key
        self.order = order
        self.need = need
        self.is_open = True
        self.copies: dict[NodeId, OwnerCopy] = {}
        self.version: Version = b""
        self.best = b""
        self.mark: Version = b""


class _Questions:
    """The keys of one call."""

    def __init__(self) -> None:
        self.for_records: list[_KeyRead] = []
        self.for_versions: list[_KeyRead] = []


class ManyRead(Waiter):
    """The job of a `ManyReadRequest`. It is `asking` until each key is decided or left to its own read."""

    def __init__(self, context: JobContext, request: ManyReadRequest, deadline_s: float) -> None:
        super().__init__(deadline_s)
        self.outcome: Outcome | None = None
        self.done: Callable[[int, Outcome, Instant], None] | None = None
        """Called with the request's id, unless the outcome is known when `start` returns."""
        self._context = context
        self._request = request
        self._outcomes: list[Outcome | None] = [None] * len(request.keys)
        self._reads: list[_KeyRead] = []
        self._open_count = 0
        self._unsent: dict[NodeId, _Questions] = {}
        self._asked: dict[NodeId, list[_KeyRead]] = {}
        self._asked_s = 0.0
        self._has_hedged = False
        self._room_bytes = VALUES_BYTES_MAX

    def start(self, now: Instant) -> None:
        """Read this node's replica, and ask the preferred peers."""
        context, quorum = self._context, self._request.quorum
        orders: dict[ReplicaPlacement, tuple[NodeId, ...]] = {}
        for place, key in enumerate(self._request.keys):
            if not 0 < len(key) <= SHORT_KEY_BYTES_MAX or is_group(key):
                continue
            placement = self.placement = context.placements.of(key_slot(key))
            need = placement.read_need(quorum) if quorum else placement.default_read_need
            order = orders.get(placement)
            if order is None:
                is_refused = context.refusal(placement, need, is_write=False) is not None
                order = orders[placement] = () if is_refused else context.routes.read_order(placement, now)
            if order:
                self._begin(_KeyRead(place, key, order, need), now)
        self._send()
        self._asked_s = now.monotonic_s
        if self._open_count:
            self._wake_at(hedge_due_s(context, self, now))
        else:
            self._end(now)

    def _begin(self, read: _KeyRead, now: Instant) -> None:
        context = self._context
        self._reads.append(read)
        self._open_count += 1
        for at in range(read.need):
            owner = read.order[at]
            if owner == context.id:
                entry, mark = _found(context.replica, read.key, context.replica.version, now, wants_record=not at)
                self._take(read, owner, entry, mark, now)
            elif read.is_open:
                self._ask(read, owner, wants_record=not at)

    def _ask(self, read: _KeyRead, owner: NodeId, *, wants_record: bool) -> None:
        questions = self._unsent.get(owner)
        if questions is None:
            questions = self._unsent[owner] = _Questions()
        (questions.for_records if wants_record else questions.for_versions).append(read)

    def _send(self) -> None:
        for owner, questions in self._unsent.items():
            reads = self._asked[owner] = questions.for_records + questions.for_versions
            call = _READ_KEYS, (tuple([read.key for read in reads]), len(questions.for_records))
            self._context.batches.add_alone(self, owner, call)
        self._unsent.clear()

    # --- replies --------------------------------------------------------------------------------------

    def on_answer(self, node_id: NodeId, reply: Message | Refusal, now: Instant) -> None:
        """Take a peer's reply. After a failure, the reads of its keys find out what is wrong."""
        del self.waiting[node_id]
        reads = self._asked.pop(node_id)
        entries = marks = (b"",) * len(reads)
        if type(reply) is FoundKeys and len(reply.entries) == len(reply.marks) == len(reads):
            entries, marks = reply.entries, reply.marks
        for at, read in enumerate(reads):
            if read.is_open:
                entry = entries[at]
                is_valid = len(entry) in (0, VERSION_BYTES) or record_is_valid(entry)
                self._take(read, node_id, entry, marks[at] if is_valid else b"", now)
        if not (self._open_count and self.waiting):
            self._end(now)

    def _take(self, read: _KeyRead, owner: NodeId, entry: bytes, mark: bytes, now: Instant) -> None:
        version = entry[:VERSION_BYTES]
        if len(mark) < VERSION_BYTES or not self._agrees(read, version, now) or not self._keeps(read, entry):
            self._close(read, None)
            return
        copy = read.copies[owner] = OwnerCopy(version, mark, counts=True)
        read.version = version
        read.mark = max(read.mark, copy.mark)
        if len(read.copies) < read.need or not is_agreed(version, read.best, read.mark):
            return
        if read.need > 1 and is_ghost(self._context.store, read.key, read.best, read.mark):
            self._close(read, None)
        else:
            self._close(read, read_outcome(read.best, read.mark, read.copies, read.need))

    def _agrees(self, read: _KeyRead, version: Version, now: Instant) -> bool:
        if read.copies:
            return version == read.version
        return not version or self._context.clock.observe(version, now.unix_ms)

    def _keeps(self, read: _KeyRead, entry: bytes) -> bool:
        """Keep a record, if the entry is the first one. Return False if there is no room for it."""
        if len(entry) > VERSION_BYTES and not read.best:
            size_bytes = record_expanded_bytes(entry)
            if size_bytes > self._room_bytes:
                return False
            self._room_bytes -= size_bytes
            read.best = entry
        return True

    def _close(self, read: _KeyRead, outcome: Outcome | None) -> None:
        read.is_open = False
        self._open_count -= 1
        self._outcomes[read.place] = outcome

    # --- slow peers -----------------------------------------------------------------------------------

    def _wake_at(self, at_s: float) -> None:
        self._context.requests.schedule(self, min(at_s, self.deadline_s))

    def wake(self, now: Instant) -> None:
        """Ask the next owners once, within the budget of hedged reads. At the deadline, the open keys fail."""
        context = self._context
        if now.monotonic_s >= self.deadline_s:
            self._time_out(now)
            return
        self._wake_at(self.deadline_s)
        note_slow_owners(context, self, self._asked_s, now)
        if self._has_hedged:
            return
        if not takes_hedge(context, self, self._asked_s, now):
            self._wake_at(self._asked_s + HEDGE_DELAY_MAX_S)
            return
        self._has_hedged = True
        for read in self._reads:
            spares = [owner for owner in read.order[read.need :] if owner not in self.waiting] if read.is_open else []
            if spares:
                self._ask(read, spares[0], wants_record=not read.best)
            elif read.is_open and len(read.order) > read.need:  # Its next owner is slow too, but may answer sooner.
                self._close(read, None)
        self._send()
        if not self._open_count:
            self._end(now)

    def on_silent(self, _node_id: NodeId, now: Instant) -> None:
        """Hedge at once."""
        self.wake(now)

    def _time_out(self, now: Instant) -> None:
        for node_id in self.waiting:
            self._context.latencies.count_unanswered(node_id, len(self._asked[node_id]))
        for read in self._reads:
            if read.is_open:
                detail = f"{len(read.copies)} of the {read.need} replicas needed answered in time"
                self._close(read, Outcome(Failure.UNKNOWN, detail, answered=len(read.copies), asked=read.need))
        self._end(now)

    def _end(self, now: Instant) -> None:
        if self.request_id:
            self._context.requests.remove(self)
        self.stop_waiting()
        self.state = "idle"
        self.outcome = Outcome(replies=self._outcomes)
        if self.done is not None:
            self.done(self.request_id, self.outcome, now)
