"""Reads from a quorum of a key's owners.

1. The read asks R owners: one for the record, the others only for its version. If an owner fails, it asks the next.
2. If the versions differ, it fetches the newest record.
3. It repairs the owners that answered with an older version, and asks one more owner. It answers the client when R
   owners have the version. A later quorum read can therefore not return an older value.

The read also considers the value of a replica that is still catching up, but such a replica does not count towards R.

In a cache, an absent value is weak evidence, because replicas evict values on their own. A value therefore wins over
its absence, with one exception. A replica without an entry may report a *mark*, the highest version that the key may
have had there (`zephyr.store.store`). If that mark is above the value, the read is a miss, and the replicas with the
value drop it.

If an owner is slower than its hedge delay, the read asks one more owner. The slow owner is repaired when its answer
arrives after all.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from zephyr.protocol.events import Effect, SendPeer
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, Version
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.replica import Answer
from zephyr.replication.requests import HEDGE, OK, Machine, Running, described
from zephyr.store.record import VERSION_BYTES, record_is_valid

NO_VERSION: Version = b""
"""Version of a replica without an entry. It is lower than any other version."""


class _Seen(NamedTuple):
    """The answer of one replica."""

    version: Version
    """Version of its value or tombstone; `NO_VERSION` without an entry."""
    mark: Version
    """Without an entry, the highest version that the replica may have had. `NO_VERSION` if it does not know."""
    is_in_sync: bool

    def is_behind(self, version: Version) -> bool:
        """Return whether the replica lacks that version, and would accept it."""
        return self.version < version and self.mark < version


@dataclass(slots=True, eq=False)
class Read(Machine):
    """A read of one key from `need` of its `owners`, in the given order.

    `calls` decides how the read continues after each answer, in whatever order the answers arrive. `proceed` sends
    these calls, and reads this node's own replica.
    """

    owners: tuple[NodeId, ...]
    need: int
    promised: Version = NO_VERSION
    """Version of an update. All replicas that answer promise to accept no older write."""
    best: bytes = b""
    """The newest record received."""
    answered: int = 0
    """Number of replicas in sync that have the version of the answer or a newer one."""
    asked: int = 0
    """Number of owners asked. They are the first ones."""
    waiting: int = 0
    """Number of replies in flight, both to questions and to repairs."""
    outcome: Outcome | None = None
    background: list[tuple[NodeId, Operation, bytes]] = field(default_factory=list)
    """Repairs to send after the read is decided, with the record or mark of each. The read does not wait for them."""
    _seen: dict[NodeId, _Seen] = field(default_factory=dict)
    _repairing: dict[NodeId, Version] = field(default_factory=dict)
    """Owner that is being repaired -> the version that it receives."""
    _record_source: NodeId = ""
    """The owner that was asked for the full record."""
    _fetching: NodeId = ""
    """The owner that reported a newer version, and was asked for its record."""
    _hedges: int = 0
    """Number of owners asked beyond `need`, because another one is slow or is being repaired."""
    _reason: str = ""
    _unconfirmed: tuple[bytes | None, ...] = ()
    """The answer of an owner that is not confirmed."""

    # --- decisions ------------------------------------------------------------------------------------

    def calls(self) -> list[tuple[NodeId, Operation]]:
        """Return the calls to send now: questions to owners, or repairs of owners that answered.

        If there are none, the read waits for answers, or `outcome` is known.
        """
        calls: list[tuple[NodeId, Operation]] = []
        if self.outcome is not None:
            return calls
        wanted = self.need + self._hedges if self.answered < self.need else 0
        while self.answered + self.waiting < wanted and self.asked < len(self.owners):
            node_id = self.owners[self.asked]
            self.asked += 1
            self.waiting += 1
            calls.append((node_id, Operation.DIGEST if self._record_source else Operation.READ))
            self._record_source = self._record_source or node_id
        if self.answered < self.need:
            if not self.waiting:
                self.outcome = self._failed()
        elif not self._fetching:
            if holder := self._holder_of_newest():
                self.answered -= self._seen.pop(holder).is_in_sync
                self.waiting += 1
                self._record_source = self._fetching = holder
                calls.append((holder, Operation.READ))
            elif not calls:
                return self._repairs()
        return calls

    def _holder_of_newest(self) -> NodeId:
        """Return the owner with the newest version, if its record has not arrived; else an empty string."""
        newest, holder = self.best[:VERSION_BYTES], ""
        for node_id, item in self._seen.items():
            if item.version > newest:
                newest, holder = item.version, node_id
        return holder

    def _repairs(self) -> list[tuple[NodeId, Operation]]:
        """Return the owners that must receive `best` now, so that enough of them have it. Without any, decide the read.

        An owner does not count while it is being repaired. The read also asks the next owner, because the repair may
        never arrive.
        """
        newest, seen = self.best[:VERSION_BYTES], self._seen
        floor = max([item.mark for item in seen.values() if item.is_in_sync])
        if newest < floor:
            holders = [node_id for node_id, item in seen.items() if item.version or node_id in self._repairing]
            self.background = [(node_id, Operation.DROP, floor) for node_id in holders]
            self.best = newest = NO_VERSION
        behind = [id_ for id_, item in seen.items() if item.is_behind(newest) and id_ not in self._repairing]
        awaited = [node_id for node_id in behind if self.need > 1 and seen[node_id].is_in_sync]
        if behind:
            others = (*self.owners[self.asked :], *[node_id for node_id in behind if node_id not in awaited])
            self.background = [(node_id, Operation.REPAIR, self.best) for node_id in others]
            self._repairing |= dict.fromkeys(awaited, newest)
            self.waiting += len(awaited)
            self.answered -= len(awaited)
        if awaited:
            self._hedges = 1
        else:
            self.outcome = Outcome(record=self.best or None, answered=self.answered, asked=self.asked)
        return [(node_id, Operation.REPAIR) for node_id in awaited]

    def _failed(self) -> Outcome:
        """Return the outcome of a read that has no more owners to ask."""
        if self.need == 1 and self._unconfirmed:
            return Outcome(record=self._unconfirmed[0], asked=self.asked, is_unconfirmed=True)
        detail = f"{self.answered} of the {self.need} replicas needed answered; {self._reason}"
        return Outcome(Failure.UNAVAILABLE, detail, answered=self.answered, asked=self.asked)

    def timed_out(self) -> Outcome:
        """Return the outcome of a read after its deadline."""
        detail = f"{self.answered} of the {self.need} replicas needed answered in time"
        return Outcome(Failure.UNKNOWN, detail, answered=self.answered, asked=self.asked)

    @property
    def is_choice_left(self) -> bool:
        """Whether the read may still ask one more owner because of a slow one."""
        return self.outcome is None and not self._hedges and self.asked < len(self.owners)

    def hedge(self) -> None:
        """Let `calls` return one more owner, because one is slow. Requires `is_choice_left`."""
        self._hedges = 1
        if self._record_source not in self._seen:
            self._record_source = ""  # The owner of the full record may be the slow one.

    # --- answers --------------------------------------------------------------------------------------

    def on_found(self, node_id: NodeId, found: bytes, mark: Version = NO_VERSION, *, is_in_sync: bool = True) -> None:
        """Handle an owner's record, or only its version. Both are empty without an entry, and then there is a mark.

        An owner that is not in sync may lack records of the others, so its answer does not count towards the quorum.
        """
        version = found[:VERSION_BYTES]
        if len(found) > VERSION_BYTES and version > self.best[:VERSION_BYTES]:
            self.best = found
        self._seen[node_id] = _Seen(version, mark, is_in_sync)
        self.waiting -= 1
        if node_id == self._fetching:
            self._fetching = ""
        if is_in_sync:
            self.answered += 1
        else:
            self._reason = f"{node_id} is still catching up"
            if node_id == self._record_source and not version:
                self._record_source = ""

    def on_repaired(self, node_id: NodeId) -> None:
        """Count an owner that now has its repair or a newer record, or has no room for it, which is an eviction."""
        self.on_found(node_id, self._repairing.pop(node_id))

    def on_failure(self, node_id: NodeId, reason: str) -> None:
        """Handle an owner without an answer. `calls` returns another owner, if there is one."""
        self.waiting -= 1
        self._reason = reason
        self._seen.pop(node_id, None)
        self._repairing.pop(node_id, None)
        if node_id == self._fetching:
            self._fetching = ""
        if node_id == self._record_source:
            self._record_source = ""

    # --- calls to replicas ----------------------------------------------------------------------------

    def proceed(self, running: Running, now: Instant) -> tuple[list[Effect], Outcome | None]:
        """Ask and repair, until the read waits for answers or is decided."""
        effects: list[Effect] = []
        shared, key = running.shared, running.request.key
        question = (key, self.promised) if self.promised else (key,)
        hedge_delay_s = 0.0
        while calls := self.calls():
            for node_id, operation in calls:
                is_repair = operation is Operation.REPAIR
                shared.repaired_count += is_repair
                arguments = (key, self.best) if is_repair else question
                if node_id == shared.id:
                    answer = shared.replica.serve(operation, arguments, shared.replica.version, now)
                    self.take_answer(running, node_id, answer, now)
                else:
                    effects.append(shared.requests.call(running, node_id, operation, arguments, now))
                    hedge_delay_s = max(hedge_delay_s, shared.routes.latencies.hedge_delay_s(node_id))
        if hedge_delay_s and self.is_choice_left:
            shared.requests.set_timer(running, HEDGE, now.monotonic_s + hedge_delay_s)
        for node_id, operation, argument in self.background if self.outcome is not None else ():
            effects += _send_repair(running, node_id, operation, argument, now)
        return effects, self.outcome

    def take_answer(self, running: Running, node_id: NodeId, answer: Answer, now: Instant) -> list[Effect]:
        """Handle the answer of an owner to a question or a repair."""
        status, payload = answer
        if status == OK and node_id in self._repairing:
            self.on_repaired(node_id)
        elif status == OK and _is_read(payload):
            found, is_in_sync, mark = payload[0] or b"", payload[1], payload[2]
            if running.state == "tail":
                is_behind = _Seen(found[:VERSION_BYTES], mark, is_in_sync).is_behind(self.best[:VERSION_BYTES])
                return _send_repair(running, node_id, Operation.REPAIR, self.best, now) if is_behind else []
            if found and not running.shared.replica.clock.observe(found[:VERSION_BYTES], now.unix_ms):
                self.on_failure(node_id, f"the value at {node_id} is from a clock that is far ahead")
            else:
                running.has_unready_owner = running.has_unready_owner or not is_in_sync
                self.on_found(node_id, found, mark, is_in_sync=is_in_sync)
        elif status == Status.UNCONFIRMED and len(payload) == 1 and _is_record(payload[0]):
            # This answer does not count, but is better than no answer at all.
            self._unconfirmed = payload
            self.on_failure(node_id, f"{node_id} is not confirmed as an owner of the key")
        else:
            self.on_failure(node_id, described(node_id, status, payload))
        return []


def _send_repair(
    running: Running, node_id: NodeId, operation: Operation, argument: bytes, now: Instant
) -> list[Effect]:
    """Send a replica a repair or a drop, without a request that waits for the answer."""
    shared, arguments = running.shared, (running.request.key, argument)
    if node_id in shared.routes.unreachable:
        return []
    shared.repaired_count += 1
    if node_id == shared.id:
        shared.replica.serve(operation, arguments, shared.replica.version, now)
        return []
    deadline_s = now.monotonic_s + shared.settings.request_timeout
    return [SendPeer(node_id, shared.requests.next_id(), operation, arguments, deadline_s)]


def _is_read(payload: tuple[Any, ...]) -> bool:
    """Return whether the payload of a read has the form (record or version or None, is_in_sync, mark)."""
    if len(payload) != 3:
        return False
    found, is_in_sync, mark = payload
    return (_is_version(found) or _is_record(found)) and type(is_in_sync) is bool and _is_version(mark)


def _is_record(found: Any) -> bool:
    """Return whether a value from a peer is a record, or None because there is none."""
    return found is None or (type(found) is bytes and record_is_valid(found))


def _is_version(found: Any) -> bool:
    """Return whether a value from a peer is a version, or empty because there is none."""
    return type(found) is bytes and len(found) in (0, VERSION_BYTES)
