"""This node as one replica: it serves reads and writes for peers, and for its own coordinator.

This module decides two things:

- Whether this node may answer for a key at all. It must own the key's slot in its own ring, and that ring must be
  confirmed (`zephyr.membership.ownership`).
- Whether to accept a record from a peer.

Each call is synchronous, because this module never asks another node.

A peer with an older ring may not know all current owners. Its requests are therefore refused with the version of the
newer ring, even if this node owns the slot in both rings. The peer learns the new ring, and repeats the request.

While this node's ring is not confirmed, it refuses requests. For a read, the refusal contains the record that it has.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, TypeAlias

from zephyr.config import KEY_BYTES_MAX, Settings
from zephyr.protocol.limits import BATCH_BYTES_MAX, BATCH_CALLS_MAX
from zephyr.protocol.model import NO_RING, Applied, Instant, NodeId, RingVersion, Version
from zephyr.protocol.peer import Key, Operation, Status, checked
from zephyr.replication.promises import Promises
from zephyr.replication.repair.hints import Hints
from zephyr.ring.ring import Owners, Ring
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import AnyRing
from zephyr.store.record import (
    VERSION_BYTES,
    VERSION_MAX,
    HybridLogicalClock,
    record_is_tombstone,
    record_is_valid,
    record_version,
)
from zephyr.store.store import Store

Answer: TypeAlias = tuple[int, tuple[Any, ...]]
"""(status, payload)."""

# These are plain numbers, because a comparison with a member of an enumeration costs half as much as a whole read.
_READ, _WRITE, _DIGEST, _REPAIR = map(int, (Operation.READ, Operation.WRITE, Operation.DIGEST, Operation.REPAIR))
_MANY, _OK = int(Operation.MANY), int(Status.OK)


class Replica:
    """The records of the slots that this node owns, and the rules for access to them."""

    def __init__(
        self,
        settings: Settings,
        ring: Ring,
        store: Store,
        clock: HybridLogicalClock,
        is_in_sync: Callable[[int], bool],
    ) -> None:
        """Create the replica. `is_in_sync` returns whether this node holds all that it should of a slot."""
        self.store = store
        self.clock = clock
        self.ring: AnyRing = ring
        self.second: AnyRing | None = None
        """While the ring changes, the other ring whose owners must receive each write, too. Otherwise None."""
        self.is_in_sync = is_in_sync
        self.hints = Hints(settings, self.repair, store.lend)
        self._promises = Promises()
        self.version = NO_RING
        """Version of the ring in use."""
        self.no_ring_detail: Callable[[], str] = lambda: "this node knows no ring yet"
        """Returns the reason for a refusal while the ring has no members. The node sets one that names the cause."""
        self.confirmed_until_s = inf
        """Monotonic seconds until which this node may act as an owner (`zephyr.membership.ownership`)."""
        self.is_behind = False
        """Whether a peer sent a request by a newer ring. The node resets it."""
        self.refused_stamp_count = 0
        """Number of writes from peers that were refused, because their stamp is too far ahead of this node's clock."""
        self.other_ring_count = 0
        """Number of requests from peers that were refused, because the peer has another ring."""
        self.unconfirmed_count = 0
        """Number of requests for this node's slots while its ring was not confirmed."""
        self._settings = settings
        self._id = settings.id

    # --- this node's own ------------------------------------------------------------------------------

    def write(self, slot: int, key: bytes, record: bytes, now: Instant) -> Applied:
        """Apply a record if it is newer than the version that stands for the key, and than any promise."""
        unix_ms = self.clock.now_unix_ms(now.unix_ms)
        if self._promises.count:
            promised = self._promised(key, now)
            if promised > record[:VERSION_BYTES]:
                here, _ = self.store.standing(slot, key, unix_ms)
                existed = here is not None and not record_is_tombstone(here)
                return Applied(applied=False, existed=existed, newest=promised)
        return self.store.apply(slot, key, record, unix_ms)

    def repair(self, key: bytes, record: bytes, now: Instant) -> bool:
        """Apply a record that another owner has accepted. Return whether it is newer than what this node had."""
        return self.store.apply(key_slot(key), key, record, self.clock.now_unix_ms(now.unix_ms), cold=True).applied

    def _promised(self, key: bytes, now: Instant) -> Version:
        """Return the version below which writes of a key are refused."""
        promised = self._promises.of(key)
        if promised and not self.clock.observe(promised, now.unix_ms):
            self._promises = Promises()  # The clock was far ahead for a moment, and no write can reach its promises.
            return b""
        return promised

    # --- for peers ------------------------------------------------------------------------------------

    def serve(self, operation: int, arguments: tuple[Any, ...], version: RingVersion, now: Instant) -> Answer:
        """Carry out an operation for a coordinating peer. `version` is that of the peer's ring."""
        if operation == _MANY:
            return self._serve_many(arguments, version, now)
        key = arguments[0] if arguments else None
        if type(key) is not bytes or not 0 < len(key) <= KEY_BYTES_MAX:
            return Status.BAD_REQUEST, ("no key",)
        slot = key_slot(key)
        objection = self.objection(slot, version, now)
        if objection is not None:
            if objection[0] == Status.UNCONFIRMED and operation == _READ:
                return Status.UNCONFIRMED, (self.store.peek(slot, key, self.clock.now_unix_ms(now.unix_ms)),)
            return objection
        if operation in (_WRITE, _REPAIR):
            return self._serve_write(operation, slot, key, arguments, now)
        if operation in (_READ, _DIGEST):
            return self._serve_read(operation, slot, key, arguments, now)
        if operation == Operation.DROP:
            return self._serve_drop(slot, key, arguments, now)
        return Status.BAD_REQUEST, (f"unknown operation {operation}",)

    def objection(self, slot: int, version: RingVersion, now: Instant) -> Answer | None:
        """Return the reason why this node does not answer for a slot, or None.

        `version` is that of the caller's ring.
        """
        if version < self.version or not self.owns(slot):
            return self.other_ring(version)
        if now.monotonic_s >= self.confirmed_until_s:
            self.unconfirmed_count += 1
            return Status.UNCONFIRMED, ()
        return None

    def owns(self, slot: int) -> bool:
        """Return whether this node owns a slot. While the ring changes, either ring counts."""
        return self._id in self.ring.owners(slot) or (self.second is not None and self._id in self.second.owners(slot))

    def rings(self) -> tuple[AnyRing, ...]:
        """Return the ring in use and, while the ring changes, the other one."""
        return (self.ring,) if self.second is None else (self.ring, self.second)

    def member_ids(self) -> list[NodeId]:
        """Return the members of `rings`."""
        return sorted({member.id for ring in self.rings() for member in ring.members})

    def read_need(self, text: str, owners: Owners) -> int:
        """Return how many of a slot's owners must answer a read. `text` is that of `Settings.quorum`.

        A write may have reached owners that have died since. So a quorum counts them too, if enough others are left.
        """
        count = len(owners)
        if text != "quorum":
            return self._settings.quorum(text, count)
        need = self.ring.owners_per_slot // 2 + 1
        return need if need < count else count  # noqa: FURB136  # `min` is slow

    def other_ring(self, version: RingVersion) -> Answer:
        """Return the answer to a caller with another ring. `version` is that of the caller's ring."""
        self.other_ring_count += 1
        self.is_behind = self.is_behind or version > self.version
        return Status.OTHER_RING, (self.version,)

    def _serve_read(self, operation: int, slot: int, key: bytes, arguments: tuple[Any, ...], now: Instant) -> Answer:
        if len(arguments) != 1:
            version = arguments[1]
            if len(arguments) != 2 or type(version) is not bytes or len(version) != VERSION_BYTES:
                return Status.BAD_REQUEST, ("not a version",)
            if version == VERSION_MAX:  # A flush asks for the clock (`zephyr.replication.flush_versions`).
                return Status.CLOCK_SKEW, (self.clock.now_unix_ms(now.unix_ms),)
            if not self.clock.observe(version, now.unix_ms):
                return Status.CLOCK_SKEW, (now.unix_ms,)
            self._promised(key, now)
            self._promises.add(key, version)
        is_read = operation == _READ
        found, mark = self.store.standing(slot, key, self.clock.now_unix_ms(now.unix_ms), is_use=is_read)
        if not is_read:
            found = b"" if found is None else found[:VERSION_BYTES]
        return _OK, (found, self.is_in_sync(slot), mark)

    def _serve_write(self, operation: int, slot: int, key: bytes, arguments: tuple[Any, ...], now: Instant) -> Answer:
        record = arguments[1] if len(arguments) == 2 else None
        if type(record) is not bytes or not record_is_valid(record):
            return Status.BAD_REQUEST, ("not a record",)
        if not self.clock.observe(record_version(record), now.unix_ms):
            self.refused_stamp_count += 1
            return Status.CLOCK_SKEW, (now.unix_ms,)
        if operation == _REPAIR:
            return _OK, (self.repair(key, record, now),)
        applied = self.write(slot, key, record, now)
        if applied.too_large:
            return Status.TOO_LARGE, ()
        return _OK, (applied.applied, applied.existed, applied.newest, now.unix_ms)

    def _serve_drop(self, slot: int, key: bytes, arguments: tuple[Any, ...], now: Instant) -> Answer:
        match arguments:
            case (_, bytes(mark)) if len(mark) == VERSION_BYTES and self.clock.observe(mark, now.unix_ms):
                return _OK, (self.store.drop_outdated(slot, key, mark),)
            case _:
                return Status.BAD_REQUEST, ("not a mark",)

    def serve_keep(self, arguments: tuple[Any, ...], now: Instant) -> Answer:
        """Keep a record for a member that missed it. Raises `ValidationError` for malformed arguments."""
        target, key, record = checked(arguments, tuple[NodeId, Key, bytes])
        if not record_is_valid(record):
            return Status.BAD_REQUEST, ("not a record",)
        if target == self._id or target not in self.member_ids():
            return Status.BAD_REQUEST, ("no other member of the ring",)
        if not self.clock.observe(record_version(record), now.unix_ms):
            self.refused_stamp_count += 1
            return Status.CLOCK_SKEW, (now.unix_ms,)
        return (Status.OK, ()) if self.hints.keep(target, key, record, now.monotonic_s) else (Status.OVERLOADED, ())

    def _serve_many(self, calls: tuple[Any, ...], version: RingVersion, now: Instant) -> Answer:
        if not 0 < len(calls) <= BATCH_CALLS_MAX:
            return Status.BAD_REQUEST, (f"1 to {BATCH_CALLS_MAX} calls",)
        answers: list[Answer] = []
        size_bytes = 0
        for call in calls:
            if is_pair(call) and call[0] != _MANY:
                answer = self.serve(call[0], call[1], version, now)
            else:
                answer = Status.BAD_REQUEST, ("an operation and its arguments",)
            record = answer[1][0] if answer[1] else None
            if type(record) is bytes:
                size_bytes += len(record)
                if answers and size_bytes > BATCH_BYTES_MAX:
                    size_bytes -= len(record)
                    answer = Status.ALONE, ()
            answers.append((int(answer[0]), answer[1]))
        return _OK, tuple(answers)


def is_pair(value: Any) -> bool:
    """Return whether a value from a peer is (number, tuple), like the calls and answers in a frame.

    A match statement takes 1 us longer.
    """
    return type(value) is tuple and len(value) == 2 and type(value[0]) is int and type(value[1]) is tuple
