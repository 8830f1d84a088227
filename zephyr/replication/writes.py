"""Writes to all owners of a key.

1. The coordinator stamps the record with a version, and sends it to all N owners.
2. The write succeeds after W acknowledgements.
3. If an owner has a newer record, the coordinator repeats the write with a version above it. The client's write
   therefore really is the last. The write of an update is not repeated, because it depends on the earlier record.
4. Owners that did not acknowledge have *missed* the write, and get a hint (`zephyr.replication.repair.hints`).

No round begins after the deadline. The client may have given up and written again by then, for example while this
process was paused.

In a sloppy write, another live node may keep the record for a missed owner, which counts as the owner's
acknowledgement.

This node writes to its own replica at once, if its clock is known to be right. Otherwise it waits until another owner
has accepted the version. If this node's clock were far ahead, all other owners would refuse its record, and no later
write could replace the copy here.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from zephyr.protocol.events import Effect
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, Version, WriteRequest
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.replica import Answer
from zephyr.replication.requests import FAILURES, OK, UNSENT, Machine, Running, Shared, described, refused
from zephyr.store.record import VERSION_BYTES, pack_record, record_version

RESTAMPS_MAX = 3
"""Limit of repetitions after newer records. A write beyond it has succeeded: it was written, and then overwritten."""
_FINAL = (Status.TOO_LARGE, Status.BAD_REQUEST)
"""Refusals that are final for a record. The coordinator does not send the record again."""


class Change(NamedTuple):
    """The record that an update decided to write."""

    value: bytes | None
    """None for a tombstone."""
    content_type: bytes
    expires_unix_ms: int
    """0 for no deadline."""


@dataclass(slots=True, eq=False)
class Write(Machine):
    """A write of one record to all `owners`, which succeeds after `need` acknowledgements.

    While the ring changes, there is a second group of owners, and the write needs a quorum of each group. Reads ask one
    group, which may differ from node to node. So they find the write in any case, and it keeps W copies when the change
    is settled.

    The record is sent in *rounds*. Another round follows if the ring changes, or if an owner has a newer record.
    """

    content: WriteRequest | Change
    record: bytes = b""
    """The record to send. Empty if it still needs a version."""
    groups: tuple[tuple[tuple[NodeId, ...], int], ...] = ()
    """Each group of owners, with the number of acknowledgements that it needs."""
    owners: tuple[NodeId, ...] = ()
    existed: bool = False
    was_absent: bool = False
    """Whether an earlier round found no value. A value at another owner is then a copy of what that round wrote."""
    is_sent: bool = False
    """Whether the present round has started."""
    _written: set[NodeId] = field(default_factory=set)
    """Owners that may have the record from an earlier round, or although their answers are missing."""
    _applied: set[NodeId] = field(default_factory=set)
    """Owners that have applied the record with the present version."""
    _acknowledged: set[NodeId] = field(default_factory=set)
    _open: dict[NodeId, None] = field(default_factory=dict)
    """Owners that have not answered."""
    missed: list[NodeId] = field(default_factory=list)
    """Owners that lack the record, and should receive it as a hint."""
    keepers: list[NodeId] = field(default_factory=list)
    """Live nodes that may keep the record for a missed owner, in order of preference. Only sloppy writes have them."""
    _keeping: dict[NodeId, NodeId] = field(default_factory=dict)
    """Node that was asked to keep the record -> owner that missed it."""
    _overtaken_by: Version = b""
    _restamps: int = 0
    _failure: Failure = Failure.UNAVAILABLE
    _reason: str = ""

    def use(self, owners: tuple[NodeId, ...], need: int, second: tuple[tuple[NodeId, ...], int] | None = None) -> None:
        """Let the next round ask the owners of the present ring.

        `second` is the second group, with the number of acknowledgements that it needs.
        """
        assert 1 <= need <= len(owners)
        if self.is_sent:
            self._end_round()
        self.groups = ((owners, need),) if second is None else ((owners, need), second)
        self.owners = owners if second is None else tuple(dict.fromkeys(owners + second[0]))
        self._restamps = 0

    def _end_round(self) -> None:
        """Forget the answers, except for what they say about the key before this write."""
        self.was_absent = self.was_absent or (self.answered > 0 and not self.existed)
        self._written |= self._hoped()
        self.is_sent = False
        self._keeping, self.missed = {}, []
        self._overtaken_by = b""
        self._failure, self._reason = Failure.UNAVAILABLE, ""

    def begin(self, record: bytes, unreachable: Container[NodeId] = ()) -> list[NodeId]:
        """Start a round with this record, and return the owners that lack it."""
        self.is_sent, self.record = True, record
        self._acknowledged = self._applied.intersection(self.owners)
        targets = [node_id for node_id in self.owners if node_id not in self._applied]
        self._open = dict.fromkeys(targets)
        for node_id in targets:
            if node_id in unreachable:
                self.on_failure(node_id, UNSENT, f"{node_id} cannot be reached")
        return targets

    @property
    def version(self) -> Version:
        """Version of the record."""
        return self.record[:VERSION_BYTES]

    @property
    def answered(self) -> int:
        """Number of acknowledgements in the first group."""
        return len(self._acknowledged.intersection(self.groups[0][0]))

    @property
    def may_be_applied(self) -> bool:
        """Whether any owner may have the record."""
        return bool(self._written or self._acknowledged or self._open or self._keeping)

    # --- answers --------------------------------------------------------------------------------------

    def on_reply(self, node_id: NodeId, *, applied: bool, existed: bool, newest: Version) -> None:
        """Handle an acknowledgement: the owner has the record, or a newer one.

        A newer record is no acknowledgement for an update. `existed` is ignored for an owner that received an earlier
        round, because its entry may come from that round.
        """
        del self._open[node_id]
        if applied:
            self._applied.add(node_id)
        elif newest > self.version:
            self._overtaken_by = max(self._overtaken_by, newest)
            self.missed.append(node_id)  # Perhaps it has no newer record, but only a promise to an update.
        if applied or not self.is_update:
            self._acknowledged.add(node_id)
        self.existed = self.existed or (existed and not self.was_absent and node_id not in self._written)

    def on_failure(self, node_id: NodeId, status: int, reason: str) -> None:
        """Handle an owner that did not acknowledge. Unless it refused, it may have applied the record all the same."""
        del self._open[node_id]
        self._failure, self._reason = FAILURES.get(status, Failure.UNAVAILABLE), reason
        if self._failure is Failure.UNKNOWN:
            self._written.add(node_id)
        if status not in _FINAL:
            self.missed.append(node_id)
            self._choose_keeper(node_id)

    def _choose_keeper(self, owner: NodeId) -> None:
        """Let the next live node, if there is one, keep the record for an owner that missed it."""
        if self.keepers:
            self._keeping[self.keepers.pop(0)] = owner

    def overtaken(self) -> Version | None:
        """Return the version of an owner's newer record, to repeat the write above it. None if there is no need.

        If most owners have applied this record, then the newer one came later.
        """
        if not self._overtaken_by or self.is_update or self._restamps >= RESTAMPS_MAX:
            return None
        group = self.groups[0][0]
        if 2 * len(self._applied.intersection(group)) > len(group):
            return None
        overtaken_by = self._overtaken_by
        self._end_round()
        self._restamps += 1
        self._applied, self.record = set(), b""
        return overtaken_by

    # --- the outcome ----------------------------------------------------------------------------------

    def _lacking(self, owners: set[NodeId]) -> int | None:
        """Return the number of the first group in which these owners are no quorum. None if they are one in each."""
        for number, (group, need) in enumerate(self.groups):
            if len(owners.intersection(group)) < need:
                return number
        return None

    def _hoped(self) -> set[NodeId]:
        """Return the owners whose acknowledgements have arrived or may still arrive."""
        return self._acknowledged.union(self._open, self._keeping.values())

    @property
    def awaits_ring(self) -> bool:
        """Whether the write failed only because of the second group.

        If new members have died, the ring soon changes without them. No change of the ring makes room at a full owner.
        """
        return self._failure in (Failure.UNAVAILABLE, Failure.UNKNOWN) and self._lacking(self._hoped()) == 1

    def outcome(self) -> Outcome | None:
        """Return the outcome, or None while the write is open."""
        if self._lacking(self._acknowledged) is None:
            version, asked, hinted = self.version, len(self.owners), tuple(self.missed)
            return Outcome(None, "", None, version, self.existed, self.answered, asked, hinted=hinted)
        if not self._reason and not self._overtaken_by:
            return None  # No owner has failed yet, which is the usual case.
        if self.is_update and self._overtaken_by:
            # The update does not wait for other answers, because one may come late. It reads the key again instead.
            failure, detail = Failure.CONFLICT, "another write came in between"
        elif self._lacking(self._hoped()) is None:
            return None
        else:
            failure = Failure.UNKNOWN if self.may_be_applied else self._failure
            detail = f"{self._progress()}; {self._reason}"
        return Outcome(failure, detail, answered=self.answered, asked=len(self.owners))

    def _progress(self) -> str:
        """Describe the quorum that is not complete."""
        number = self._lacking(self._acknowledged) or 0
        group, need = self.groups[number]
        text = f"{len(self._acknowledged.intersection(group))} of the {need} acknowledgements needed"
        return f"{text} while the ring changes" if number else text

    def timed_out(self) -> Outcome:
        """Return the outcome of a write after its deadline."""
        detail = f"{self._progress()} arrived in time"
        return Outcome(Failure.UNKNOWN, detail, answered=self.answered, asked=len(self.owners))

    # --- calls to replicas ----------------------------------------------------------------------------

    def proceed(self, running: Running, now: Instant) -> tuple[list[Effect], Outcome | None]:
        """Send the record to its owners, once in each round, and write it here when this node's turn has come."""
        shared, key = running.shared, running.request.key
        is_overdue = now.monotonic_s >= running.deadline_s
        while True:
            if not self.is_sent:
                if is_overdue:
                    return [], refused("the deadline passed before the write was sent")
                record = self.record or pack_write(shared, self.content, new_version(running, self.owners, now), now)
                is_value_here = self.content.value is not None and shared.id in self.owners
                if is_value_here and shared.replica.store.is_too_large(key, record):
                    return [], refused("the item is larger than the memory bound", Failure.TOO_LARGE)
                self.begin(record, shared.routes.unreachable)
            if shared.id in self._open:
                self._write_here(running, now)
            if is_overdue and self._overtaken_by:
                return [], self.timed_out()
            overtaken_by = self.overtaken()
            if overtaken_by is None:
                break
            shared.replica.clock.observe(overtaken_by, now.unix_ms)
            shared.requests.release_calls(running)
        call, called = shared.requests.call, running.calls.values()
        targets = () if called else self._open  # Without calls in flight, the round has just started.
        effects: list[Effect] = [
            call(running, node_id, Operation.WRITE, (key, self.record), now)
            for node_id in targets
            if node_id != shared.id
        ]
        for keeper, owner in self._keeping.items():
            if keeper not in called:
                effects.append(call(running, keeper, Operation.KEEP, (owner, key, self.record), now))
        return effects, self.outcome()

    def _write_here(self, running: Running, now: Instant) -> None:
        """Write to this node's own replica, unless another owner must accept the version first.

        Another owner is also the first to accept an update. If all of them refuse it, then it had no effect.
        """
        shared, replica, node_id = running.shared, running.shared.replica, running.shared.id
        if len(self.owners) > 1:
            replica.clock.settle(now.unix_ms)  # The wall clock may have been set back since the write was stamped.
        is_last = len(self._open) == 1 and not self._keeping
        is_trusted = len(self.owners) == 1 or (not self.is_update and shared.skew.is_trusted(now))
        is_enough = is_last and self.groups[0][1] == 1 and not shared.skew.is_refuted(now)
        if not (self._acknowledged or is_trusted or is_enough):
            if is_last:
                del self._open[node_id]
        elif now.monotonic_s >= replica.confirmed_until_s or not replica.owns(running.slot):
            self.on_failure(node_id, Status.UNCONFIRMED, "this node is not confirmed as an owner of the key")
        elif replica.clock.observe(self.version, now.unix_ms):
            applied = replica.write(running.slot, running.request.key, self.record, now)
            self.on_reply(node_id, applied=applied.applied, existed=applied.existed, newest=applied.newest)
        else:
            del self._open[node_id]
            self._failure = Failure.CLOCK_SKEW
            self._reason = "this node's clock was set back after it had stamped the write"

    def take_answer(self, running: Running, node_id: NodeId, answer: Answer, now: Instant) -> list[Effect]:
        """Handle the answer of an owner, or of a node that was asked to keep the record for an owner."""
        status, payload = answer
        shared = running.shared
        if node_id in self._keeping:
            owner = self._keeping.pop(node_id)
            if status == OK:
                self._acknowledged.add(owner)
            else:
                self._reason = described(node_id, status, payload)
                self._choose_keeper(owner)
            return []
        if status == OK and is_acknowledgement(payload):
            applied, existed, newest, unix_ms = payload
            shared.skew.heard(node_id, unix_ms, now, running.asked_s)
            if applied or shared.replica.clock.observe(newest, now.unix_ms):
                self.on_reply(node_id, applied=applied, existed=existed, newest=newest)
                return []
            status = Status.CLOCK_SKEW  # The record at that owner is from a clock far ahead.
        self.on_failure(node_id, status, described(node_id, status, payload))
        return []

    def hint(self, running: Running, now: Instant) -> None:
        """Keep hints for the owners that missed the record. Silence is a miss, too."""
        shared = running.shared
        for node_id in (*self.missed, *self._open):
            if node_id != shared.id:
                shared.replica.hints.keep(node_id, running.request.key, self.record, running.deadline_s)
                shared.requests.due_s = min(shared.requests.due_s, shared.replica.hints.deadline())
            elif shared.replica.owns(running.slot):  # This node was not confirmed as an owner when its turn came.
                shared.replica.repair(running.request.key, self.record, now)


def start_write(
    running: Running, request: WriteRequest, owners: tuple[NodeId, ...], need: int, now: Instant
) -> Write | None:
    """Return the machine of a write. After a change of the ring, it is the same one, with the new owners.

    While the ring changes, the second group may have too few live owners. The write then waits for the next ring.
    """
    shared, second = running.shared, second_group(running)
    if second is not None and not request.is_sloppy:
        reachable = [node_id for node_id in second[0] if node_id not in shared.routes.unreachable]
        if len(reachable) < second[1]:
            shared.requests.wait(running, now)
            return None
    machine = running.machine if isinstance(running.machine, Write) else Write(request)
    machine.use(owners, need, second)
    if request.is_sloppy:
        machine.keepers = shared.routes.keepers(machine.owners, running.slot)
    return machine


def second_group(running: Running) -> tuple[tuple[NodeId, ...], int] | None:
    """Return the second group of owners, and how many of them must acknowledge. None if the ring does not change."""
    settings, second = running.shared.settings, running.shared.replica.second
    if second is None:
        return None
    owners = second.owners(running.slot)
    need = settings.quorum(running.request.quorum or settings.write_quorum, len(owners))
    return owners, min(need, len(owners))


def write_alone(shared: Shared, request: WriteRequest, slot: int, now: Instant) -> Outcome:
    """Write as the only owner of the key."""
    replica = shared.replica
    clock = replica.clock
    unix_ms = settled_unix_ms(shared, now, is_alone=True)
    for _ in ("first", "above what stands"):
        version = clock.stamp(unix_ms)
        applied = replica.write(slot, request.key, pack_write(shared, request, version, now), now)
        if applied.applied:
            return Outcome(None, "", None, version, applied.existed)  # keyword arguments take twice as long
        if applied.too_large:
            return Outcome(Failure.TOO_LARGE, "the item is larger than the memory bound")
        clock.observe(applied.newest, now.unix_ms)
    return Outcome(Failure.CLOCK_SKEW, "the key has a newer version, from a clock that is far ahead")


def new_version(running: Running, owners: tuple[NodeId, ...], now: Instant, *, is_update: bool = False) -> Version:
    """Return a version for a record, above that of the record that this node holds."""
    shared, clock = running.shared, running.shared.replica.clock
    unix_ms = settled_unix_ms(shared, now, is_alone=len(owners) == 1)
    if shared.id in owners:
        here, _ = shared.replica.store.standing(running.slot, running.request.key, now.unix_ms)
        if here is not None:
            clock.observe(record_version(here), now.unix_ms)
    return clock.stamp_update(unix_ms) if is_update else clock.stamp(unix_ms)


def settled_unix_ms(shared: Shared, now: Instant, *, is_alone: bool) -> int:
    """Return the time for a new version. Also forget versions far ahead of it, because other nodes refused them."""
    unix_ms = shared.skew.steady_unix_ms(now) if is_alone else now.unix_ms
    if not is_alone or unix_ms != now.unix_ms:
        shared.replica.clock.settle(unix_ms)
    return unix_ms


def pack_write(shared: Shared, content: WriteRequest | Change, version: Version, now: Instant) -> bytes:
    """Build the record of a write."""
    if content.value is None:
        return pack_record(version, b"", tombstone=True)
    expires_unix_ms = 0
    if isinstance(content, Change):
        expires_unix_ms = content.expires_unix_ms
    elif content.ttl_ms is not None:
        expires_unix_ms = shared.replica.clock.now_unix_ms(now.unix_ms) + content.ttl_ms
    return pack_record(version, content.value, expires_unix_ms, content.content_type)


def is_acknowledgement(payload: tuple[Any, ...]) -> bool:
    """Return whether the payload of a write has the form (applied, existed, newest, unix_ms).

    This code is faster than a match statement, which takes 2 us.
    """
    if len(payload) != 4:
        return False
    applied, existed, newest, unix_ms = payload
    is_version = type(newest) is bytes and len(newest) == VERSION_BYTES
    return is_version and type(applied) is bool and type(existed) is bool and type(unix_ms) is int
