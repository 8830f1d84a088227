"""The fast path of a request: while every owner answers as expected, the request needs no machine of its own.

Nearly all quorum reads and writes go well. This node is a confirmed owner, and the other owners can be reached. For a
read, they have the same version; for a write, they accept the record. A `FastRead` or a `FastWrite` only counts their
answers.

The fast path ends if an owner refuses, is slow or gone, or has another version. `make_machine` then makes the machine
that the request would otherwise have had from the start, in its present state. Therefore only `reads` and `writes`
decide how to handle failures.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from zephyr.protocol.events import Effect, SendPeer
from zephyr.protocol.model import Instant, NodeId, Outcome, ReadRequest, Version, WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.replication.reads import NO_VERSION, Read
from zephyr.replication.replica import Answer
from zephyr.replication.requests import DEADLINE, HEDGE, NOT_STARTED, OK, Machine, Pending, Running, Shared
from zephyr.replication.writes import Write, is_acknowledgement, pack_write
from zephyr.store.record import VERSION_BYTES, record_is_tombstone

_DIGEST, _WRITE = int(Operation.DIGEST), int(Operation.WRITE)


class FastRequest(Running):
    """A request in flight that needs no machine yet. It has all the data to make one.

    This node has already done its part, so one owner has answered.
    """

    __slots__ = ("answered", "need", "owners", "record")
    owners: tuple[NodeId, ...]
    """The owners that are asked, including this node."""

    def __init__(self, shared: Shared, request: ReadRequest | WriteRequest, slot: int, need: int, now: Instant) -> None:
        """Leave out the fields that only a machine needs. `leave_fast_path` sets them."""
        self.shared = shared
        self.request_id = shared.requests.next_id()
        self.request = request
        self.slot = slot
        self.deadline_s = now.monotonic_s + (request.timeout_s or shared.settings.request_timeout)
        self.state = "asking"
        self.calls = {}
        self.asked_s = now.monotonic_s
        self.machine = NOT_STARTED
        self.answered = 1
        self.need = need
        self.record = b""
        """The record that the request writes."""

    def ask(self, others: Sequence[NodeId], operation: int, arguments: tuple[Any, ...]) -> Pending:
        """Put the request into the table, with calls to the other owners."""
        requests, version = self.shared.requests, self.shared.replica.version
        requests.running[self.request_id] = self
        self.ring_version = version
        effects: list[Effect] = []
        for node_id in others:
            call_id = requests.next_id()
            requests.calls[call_id] = self
            self.calls[call_id] = node_id
            effects.append(SendPeer(node_id, call_id, operation, arguments, self.deadline_s, version))
        return Pending(self.request_id, effects)

    def is_expected(self, node_id: NodeId, answer: Answer, now: Instant) -> bool:
        """Return whether an owner's answer is the expected one, and record it if so."""
        raise NotImplementedError

    def outcome(self) -> Outcome:
        """Return the outcome of the request, after `need` owners have answered."""
        raise NotImplementedError

    def leave_fast_path(self) -> None:
        """Continue with a machine, in the present state."""
        if self.machine is NOT_STARTED:
            waiting = self.calls.values()
            machine = self.make_machine([node_id for node_id in self.owners if node_id not in waiting])
            ids = self.request_id, self.request, self.slot, self.deadline_s, self.state
            super().__init__(self.shared, *ids, machine, self.ring_version, self.calls, self.asked_s)

    def make_machine(self, answered: list[NodeId]) -> Machine:
        """Make the machine in its present state: these owners have answered."""
        raise NotImplementedError


class FastRead(FastRequest):
    """A read that starts with this node's own replica, and asks `need - 1` other owners for their version."""

    __slots__ = ("choice", "found", "mark", "version")
    found: bytes | None
    mark: Version
    """The record and the mark in this node's replica."""
    version: Version
    choice: tuple[NodeId, ...]
    """All owners, in the order in which the read asks them."""

    def is_expected(self, _node_id: NodeId, answer: Answer, _now: Instant) -> bool:
        """Return whether the owner is in sync and has the same version."""
        status, payload = answer
        if status != OK or len(payload) != 3:
            return False
        version, is_in_sync, mark = payload
        return version == self.version and is_in_sync is True and type(mark) is bytes and (
            self.found is None or mark <= version
        )  # fmt: skip

    def outcome(self) -> Outcome:
        """Answer with this node's record, because the other owners have the same version."""
        record = None if self.found is None or record_is_tombstone(self.found) else self.found
        return Outcome(None, "", record, b"", False, self.need, self.need)  # keyword arguments take twice as long

    def make_machine(self, answered: list[NodeId]) -> Read:
        """Make a read that has asked `need` owners. From now on, it needs a timer for its deadline."""
        self.shared.requests.set_timer(self, DEADLINE, self.deadline_s)
        machine = Read(self.choice, self.need)
        machine.calls()
        machine.on_found(answered[0], self.found or b"", self.mark)
        for node_id in answered[1:]:
            machine.on_found(node_id, self.version)
        return machine


class FastWrite(FastRequest):
    """A write that this node has applied, and sends to all other owners."""

    __slots__ = ("existed",)
    existed: bool
    """Whether an owner that answered had a value for the key."""

    def is_expected(self, node_id: NodeId, answer: Answer, now: Instant) -> bool:
        """Return whether the owner has applied the record."""
        status, payload = answer
        if status != OK or not is_acknowledgement(payload) or not payload[0]:
            return False
        self.shared.skew.heard(node_id, payload[3], now, self.asked_s)
        self.existed = self.existed or payload[1]
        return True

    def outcome(self) -> Outcome:
        """Return the version that was written."""
        version, asked = self.record[:VERSION_BYTES], len(self.owners)
        return Outcome(None, "", None, version, self.existed, self.answered, asked)

    def make_machine(self, answered: list[NodeId]) -> Write:
        """Make a write that was sent to all owners."""
        assert isinstance(self.request, WriteRequest)
        machine = Write(self.request)
        machine.use(self.owners, self.need)  # The ring was settled, so there is no second group.
        machine.begin(self.record)
        for node_id in answered:
            machine.on_reply(node_id, applied=True, existed=self.existed, newest=machine.version)
        return machine


def fast_read(shared: Shared, request: ReadRequest, slot: int, need: int, now: Instant) -> Pending | None:
    """Start a read, or return None if it needs a machine from the start."""
    replica, clock = shared.replica, shared.replica.clock
    found, mark = replica.store.standing(slot, request.key, clock.now_unix_ms(now.unix_ms), is_use=True)
    if found is not None and not clock.observe(found[:VERSION_BYTES], now.unix_ms):
        return None
    latencies = shared.routes.latencies
    latencies.earn()
    preferred = shared.routes.preferred(replica.ring.owners(slot), need, now)
    read = FastRead(shared, request, slot, need, now)
    read.found, read.mark = found, mark
    read.version = NO_VERSION if found is None else found[:VERSION_BYTES]
    read.choice = (shared.id, *[node_id for node_id in preferred if node_id != shared.id])
    read.owners = read.choice[:need]
    others = read.owners[1:]
    shared.requests.set_timer(read, HEDGE, now.monotonic_s + latencies.hedge_delay_s(others[0]))
    return read.ask(others, _DIGEST, (request.key,))


def fast_write(shared: Shared, request: WriteRequest, slot: int, need: int, now: Instant) -> Pending | None:
    """Start a write, or return None if it needs a machine. In that case nothing was written."""
    if request.is_sloppy or not shared.skew.is_trusted(now):
        return None
    clock = shared.replica.clock
    clock.settle(now.unix_ms)
    record = pack_write(shared, request, clock.stamp(now.unix_ms), now)
    applied = shared.replica.write(slot, request.key, record, now)
    if not applied.applied:
        return None
    write = FastWrite(shared, request, slot, need, now)
    write.record, write.existed = record, applied.existed
    write.owners = shared.replica.ring.owners(slot)
    shared.requests.set_timer(write, DEADLINE, write.deadline_s)
    others = [node_id for node_id in write.owners if node_id != shared.id]
    return write.ask(others, _WRITE, (request.key, record))
