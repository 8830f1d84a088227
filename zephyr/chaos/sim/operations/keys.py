"""The keys that are written between an operator's actions, and what a read of each may return.

Each *group* of keys has one slot, and together the groups have all sets of owners. Each round of writes

1. overwrites a string, changes a large hash, and deletes a key that has rested so far;
2. deletes so many other keys that the nodes forget those deletions;
3. creates a key, overwrites one and deletes one, all of which one owner misses until the next round.

The rules are those of docs/guarantees.md. Only the reasons in `Excuse` allow an exception.

    revived    a read returns a value that an acknowledged write or deletion has replaced
    lost       a read finds no value, although the last acknowledged write gave one
    unserved   in a settled cluster, a read fails although most owners run and have the value
    unnamed    after a full stop, a read fails for lack of an owner's file, and the error does not name that owner
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from zephyr.chaos.sim.operations.world import MISSED_BY, World, has_unchecked, ring_of
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import Failure, NodeId, Outcome, ReadRequest, Request, Version, WriteRequest
from zephyr.redis.requests import replies_for, request_for
from zephyr.ring.record import RingRecord
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_is_tombstone, record_value, record_version
from zephyr.store.tombstones import TOMBSTONE_OVERHEAD_BYTES

ROUNDS_MAX: Final = 10
GROUPS: Final = 4
TIMEOUT_S: Final = 0.25
"""Of each request. It is short, so that a round in which requests fail takes little time."""
WHOLE_TIMEOUT_S: Final = 0.5
"""Of a read that must not fail. It may wait 255 ms for an owner that has just started, and rejects a recent write."""
ANSWER_MAX_S: Final = 5.0
LOOK_S: Final = 0.005
_LARGE: Final = b"large"


class Excuse(enum.Enum):
    """The reasons that docs/limits.md gives for a lost or a stale value.

    A node that loses its place while it is paused counts as killed.
    """

    OWNERS_KILLED = "lost: two owners of the key were killed, or the only one that had it"
    KILL_AND_RESTART = "lost: an owner was killed, and too few of the others kept running or saved the key"
    SPLIT_BRAIN = "lost or stale: without etcd, a node without a file started alone and founded a cluster"
    ONLY_STALE_OWNER = "stale: an owner missed a write, and all that had it were killed or left without a hand-off"
    FORGOTTEN_WRITE = "stale: a paused owner missed a write, one that had it was killed, and the last has forgotten it"
    LATE_HAND_OFF = "lost or stale: the drain timeout ended the hand-off of the last owner that had the write"
    LATE_HAND_OFF_AND_RESTART = "lost: the drain timeout ended a hand-off, and too few of the others saved the key"
    MISSED_STOP = "lost: a member that had not heard of a stop kept running, and removed the owners that saved"
    UNKNOWN_WRITE = "lost: a later write with an unknown outcome has removed the value without leaving its own"


class ViolationError(AssertionError):
    """A sequence has broken a rule. The text begins with the rule's name."""


@dataclass
class _Key:
    """What is known of one key."""

    name: bytes
    value: bytes | None = None
    version: Version = b""
    """Both are those of the last acknowledged write."""
    unknown: set[bytes | None] = field(default_factory=set)
    """The values of later writes whose outcome is unknown."""
    holders: set[NodeId] = field(default_factory=set)
    """The nodes that have the acknowledged write, in memory or in a file."""
    kills: int = 0
    """Holders that were killed since all owners had it."""
    is_weak: bool = False
    """Whether losses have left it with fewer holders than a majority of its owners."""
    is_gone: bool = False
    """Whether no owner has it since a kill or a late hand-off."""
    has_restarted: bool = False
    """Whether a holder has stopped since all owners had it."""
    stale: set[bytes] = field(default_factory=set)
    """Older values that running nodes still had, in their stores or as hints, when its last holder was lost."""
    behind: dict[NodeId, bytes] = field(default_factory=dict)
    """The older records that paused nodes had when a holder was killed, until those nodes save them in a file."""
    missed: frozenset[bytes] = frozenset()
    """The values that an owner was made to miss."""
    is_late: bool = False
    """Whether its last holder ran out of time to hand it off."""
    has_late_loss: bool = False
    has_restarted_since: bool = False
    """Whether any holder ran out of time since all owners had it, and whether another has stopped after that,
    or all others had yet to check the files of an earlier stop."""
    is_stop_missed: bool = False
    """Whether a member that missed a stop has removed a holder since all owners had it."""
    unaware: set[NodeId] = field(default_factory=set)
    """The nodes without the write that were paused while a holder gave up its hand-off, and saved unrecorded."""
    is_vetoed: bool = False
    """Whether one of those is an owner."""
    is_read: bool = True

    @property
    def is_large(self) -> bool:
        return self.name.endswith(_LARGE)


class Keys:
    """The workload of one sequence, and its judge."""

    def __init__(self, world: World, wait: Callable[[float], None]) -> None:
        self.excuses: set[Excuse] = set()
        """The reasons that a read has needed."""
        self.is_split = False
        self.lost_nodes = 0
        """How often the copies of a node have ceased to count."""
        self.lost_with_nodes: set[bytes] = set()
        """The keys whose loss that has excused."""
        self.wrong_failure = ""
        """The first read that should not have failed so. The sequence goes on, because a loss would matter more."""
        self._world = world
        self._wait = wait
        self._keys: dict[bytes, _Key] = {}
        self._written: dict[Version, bytes | None] = {}
        """What each acknowledged version has written. The record of a large hash does not show it."""
        self._tags = _tags(world)
        self._round = self._values = self._turn = 0

    @property
    def is_weak(self) -> bool:
        """Whether kills may excuse a loss."""
        return any(key.is_weak and key.kills for key in self._keys.values())

    # --- writes -----------------------------------------------------------------------------------------

    def fill(self) -> None:
        """Give each key that a round may change its first value, at all owners."""
        self._write([key for name in ("rests", "rests-large", "changes", "changes-large") for key in self._each(name)])
        for number in range(ROUNDS_MAX):
            victims = self._victims(number) + [self._missed(group, f"deleted-{number}") for group in range(GROUPS)]
            self._write(victims)
            for key in victims:
                key.is_read = False
        self._write([self._missed(group, "changes") for group in range(GROUPS)])
        self._wait(TIMEOUT_S)

    def write_round(self) -> None:
        """Write and delete through the nodes that run, if there are any."""
        world, number = self._world, self._round
        assert number < ROUNDS_MAX, f"a sequence has at most {ROUNDS_MAX - 1} steps"
        self._round += 1
        if not self._write(self._each("changes") + self._each("changes-large"), self._victims(number)):
            return
        self._forget()
        for group in range(GROUPS):
            deaf = self._deaf(group)
            world.missing.add(deaf)
            written = [self._missed(group, "changes"), self._missed(group, f"new-{number}")]
            self._write(written, [self._missed(group, f"deleted-{number}")], without=deaf)

    def _each(self, name: str) -> list[_Key]:
        return [self._key(group, name) for group in range(GROUPS)]

    def _victims(self, number: int) -> list[_Key]:
        return [self._key(group, f"deleted-{number}" + "-large" * ((group + number) % 2)) for group in range(GROUPS)]

    def _deaf(self, group: int) -> NodeId:
        return self._tags[group][1]

    def _missed(self, group: int, name: str) -> _Key:
        return self._key(group, MISSED_BY.format(self._deaf(group)) + name)

    def _key(self, group: int, name: str) -> _Key:
        text = f"{self._tags[group][0]}{name}".encode()
        return self._keys.get(text) or self._keys.setdefault(text, _Key(text))

    def _write(self, written: Iterable[_Key], deleted: Iterable[_Key] = (), without: NodeId = "") -> bool:
        """Return whether any write was acknowledged."""
        changes = [(key, self._new_value()) for key in written] + [(key, None) for key in deleted]
        outcomes = self._ask([self._change(key, value) for key, value in changes], without)
        for (key, value), outcome in zip(changes, outcomes, strict=False):
            key.is_read = True
            if without and value is not None:
                key.missed |= {value}
            if outcome.failure is None:
                self._world.dropped.discard(key.name)
                self._written[outcome.version] = value
                self._keys[key.name] = _Key(key.name, value, outcome.version, missed=key.missed)
            elif outcome.failure is Failure.UNKNOWN:
                key.unknown.add(value)
        self.follow()
        return any(outcome.failure is None for outcome in outcomes)

    def _new_value(self) -> bytes | None:
        self._values += 1
        return b"%d" % self._values

    def _change(self, key: _Key, value: bytes | None) -> Request:
        if value is None or not key.is_large:
            return WriteRequest(key.name, value)
        return request_for(key.name, [[b"hset", key.name, b"value", value, b"other", value]], 1 << 20)

    def _forget(self) -> None:
        """Make the nodes forget all deletions, unless one that runs has missed a write: its value could then return.

        A paused node misses all writes, and older values may wait for it in its connections.
        """
        if self._world.paused or any(self._stale_values(key) for key in self._keys.values()):
            return
        shares = memory_shares(self._world.settings)
        remembered = shares.ghosts_max + shares.tombstones // TOMBSTONE_OVERHEAD_BYTES
        total = int(1.2 * remembered * max(1, len(self._world.ids) / self._world.settings.replicas))
        self._ask([WriteRequest(b"many/%d/%d" % (self._round, number), None) for number in range(total)])

    def _ask(self, requests: list[Request], without: NodeId = "", timeout_s: float = TIMEOUT_S) -> list[Outcome]:
        """Send requests through the next node, and return their outcomes. None if no node runs."""
        world = self._world
        if not (node_ids := [node_id for node_id in world.running() if node_id != without]):
            return []
        self._turn += 1
        simulated, until_s = world.nodes[node_ids[self._turn % len(node_ids)]], world.now_s + ANSWER_MAX_S
        for request in requests:
            request.timeout_s = timeout_s
        tickets = [world.submit(simulated.host, request) for request in requests]
        while not simulated.stopped and not all(isinstance(it, Outcome) or it in world.outcomes for it in tickets):
            if world.now_s > until_s:
                raise ViolationError(f"unanswered: {simulated.host} never answers a request")
            self._wait(LOOK_S)
        cut = Outcome(Failure.UNKNOWN, "the connection ended")
        return [item if isinstance(item, Outcome) else world.outcomes.pop(item, cut) for item in tickets]

    # --- who has what -----------------------------------------------------------------------------------

    def follow(self) -> None:
        """Note which nodes have each write. A node that has not checked its file, or has left, keeps what it had."""
        for node_id in self._world.nodes.keys() - self._world.paused:
            node = self._world.node(node_id)
            for key in self._keys.values():
                slot = key_slot(key.name)
                record = node.store.stored(slot, key.name)
                if record and record_version(record) >= key.version:
                    key.holders.add(node_id)
                elif key.value is not None and not has_unchecked(node) and not node.swim.is_leaving:
                    key.holders.discard(node_id)

    def note_exit(self, node_id: NodeId) -> None:
        """Take note of a node that has stopped gracefully."""
        for key in self._keys.values():
            key.behind.pop(node_id, None)
            key.has_restarted |= node_id in key.holders
            key.has_restarted_since |= key.has_late_loss and node_id in key.holders

    def note_loss(self, node_id: NodeId, record: RingRecord | None, *, is_kill: bool, is_late: bool = False) -> None:
        """Take note of a node whose copies no longer count. Only a kill or a late hand-off makes that an excuse."""
        self.follow()
        self.lost_nodes += 1
        for key in self._keys.values():
            if node_id in key.holders:
                key.holders.remove(node_id)
                key.kills += is_kill
                key.behind |= self._older_records(key, self._world.paused - {node_id}) if is_kill else {}
                key.has_restarted |= not is_kill
                key.has_late_loss |= is_late
                key.has_restarted_since |= is_late and key.holders <= self._only_in_file(key)
                owners = self._owners(key, record)
                key.is_weak |= 2 * len(key.holders.intersection(owners)) <= len(owners)
                if (key.kills or is_late) and not key.holders.intersection(owners):
                    has_hints = any(node.hints.pending for node in self._world.running().values())
                    key.is_gone, key.is_late = True, is_late and not key.kills
                    key.stale |= self._stale_values(key) | (key.missed if has_hints else set())

    def note_missed_stop(self, node_id: NodeId, record: RingRecord | None) -> None:
        """Take note of a node that has saved, and that a member which kept running takes for dead."""
        for key in self._keys.values():
            key.is_stop_missed |= node_id in key.holders
        self.note_loss(node_id, record, is_kill=True)

    def note_unheard_save(self, node_id: NodeId, record: RingRecord | None) -> None:
        """Take note of a node that has saved without a record at its drain timeout, while only paused nodes stay.

        Such a file does not count against an owner that has stayed up, so a write that this owner lacks is lost.
        """
        for key in self._keys.values():
            if node_id in key.holders:
                key.unaware |= self._world.paused - key.holders
                key.is_vetoed |= not key.unaware.isdisjoint(self._owners(key, record))

    def note_ring_change(self, by: NodeId) -> None:
        """Take note of a node that has changed the ring. If it has missed a stop, the stopped nodes count as dead."""
        for key in self._keys.values():
            if by in key.unaware and by not in key.holders:
                key.is_gone = key.is_stop_missed = True

    def _only_in_file(self, key: _Key) -> set[NodeId]:
        """Return the running nodes that can have a write only in the unchecked part of their files."""
        return {
            node_id
            for node_id, node in self._world.running().items()
            if has_unchecked(node) and (node.store.stored(key_slot(key.name), key.name) or b"") < key.version
        }

    def note_settled(self, record: RingRecord | None) -> None:
        """Forget the kills before a key was at all its owners again. One that the ring has given up does not count."""
        self.follow()
        lost = () if record is None else record.holders.lost
        in_sync = [
            host for host, node in self._world.running().items() if node.rebalancing.is_done and host not in lost
        ]
        for key in self._keys.values():
            owners = self._owners(key, record)
            if owners and key.holders.intersection(in_sync).issuperset(owners):
                key.kills, key.is_weak, key.is_gone, key.has_restarted = 0, False, False, False
                key.has_late_loss = key.has_restarted_since = key.is_stop_missed = key.is_vetoed = False
                key.unaware.clear()

    def _stale_values(self, key: _Key) -> set[bytes]:
        return set(
            map(self._value_of, self._older_records(key, (*self._world.running(), *self._world.paused)).values())
        )

    def _older_records(self, key: _Key, hosts: Iterable[NodeId]) -> dict[NodeId, bytes]:
        records = {host: self._world.node(host).store.stored(key_slot(key.name), key.name) for host in hosts}
        return {
            host: it
            for host, it in records.items()
            if it and record_version(it) < key.version and not record_is_tombstone(it)
        }

    def _value_of(self, record: bytes) -> bytes:
        return self._written.get(record_version(record)) or record_value(record)

    def _is_forgotten(self, key: _Key, value: bytes) -> bool:
        """Return whether a paused owner had this value, and a restarted one has lost the ghost that kept it out.

        An unconfirmed value leaves a ghost, but a file can have more values than its node has room for ghosts.
        """
        records = [record for record in key.behind.values() if self._value_of(record) == value]
        logs = [node.store.forgotten for node in self._world.running().values() if node.restore.unconfirmed]
        is_hidden = any(log.may_hide(key_slot(key.name), record) for log in logs for record in records)
        return is_hidden and key.is_weak and key.kills > 0 and key.has_restarted

    def _owners(self, key: _Key, record: RingRecord | None) -> tuple[NodeId, ...]:
        """Return the owners whose data is read."""
        if record is None:
            return ()
        places = record.former.places if record.step == "copy" and record.former is not None else record.places
        return ring_of(tuple(place.id for place in places), self._world.settings.replicas).owners(key_slot(key.name))

    # --- reads ------------------------------------------------------------------------------------------

    def read(self, settled: RingRecord | None = None, *, is_whole: bool = False, quorum: str | None = None) -> None:
        """Read and judge each key. Raises ViolationError.

        `settled` is the record of a cluster that has settled and can confirm its ring. `is_whole`: all nodes are ready.
        """
        keys = [key for key in self._keys.values() if key.is_read]
        requests = [self._question(key) for key in keys]
        for request in requests:
            request.quorum = quorum
        outcomes = self._ask(requests, timeout_s=WHOLE_TIMEOUT_S if is_whole else TIMEOUT_S)
        for key, request, outcome in zip(keys, requests, outcomes, strict=False):
            if outcome.failure is None:
                self._judge(key, self._answer(key, request, outcome))
            elif is_whole:
                raise ViolationError(f"unserved: {key.name.decode()} fails although all are ready: {outcome.detail}")
            elif settled is not None and key.value is not None and not key.kills and not self.is_split:
                self.wrong_failure = self.wrong_failure or self._judge_failure(key, outcome.detail, settled)

    def _question(self, key: _Key) -> Request:
        return request_for(key.name, [_hget(key)], 1 << 20) if key.is_large else ReadRequest(key.name)

    def _answer(self, key: _Key, request: Request, outcome: Outcome) -> bytes | None:
        if not key.is_large:
            return record_value(outcome.record) if outcome.record else None
        reply = replies_for(request, [_hget(key)], outcome, self._world.instant().unix_ms, 1 << 20)[0]
        assert reply is None or isinstance(reply, bytes), reply
        return reply

    def _judge(self, key: _Key, value: bytes | None) -> None:
        if value == key.value or value in key.unknown:
            return
        if self.is_split:
            self.excuses.add(Excuse.SPLIT_BRAIN)
        elif key.is_gone and key.is_late and (value is None or value in key.stale):
            self.excuses.add(Excuse.LATE_HAND_OFF)
        elif value is not None:
            self.excuses.add(self._excuse_of_stale(key, value))
        elif key.is_gone or (key.is_weak and key.kills > 1):
            self.excuses.add(Excuse.MISSED_STOP if key.is_stop_missed else Excuse.OWNERS_KILLED)
        elif key.is_vetoed:
            self.excuses.add(Excuse.LATE_HAND_OFF)
        elif key.is_weak and key.kills and key.has_restarted:
            self.excuses.add(Excuse.KILL_AND_RESTART)
        elif key.is_weak and key.has_restarted_since:
            self.excuses.add(Excuse.LATE_HAND_OFF_AND_RESTART)
        elif key.unknown and (key.name in self._world.dropped or self._has_newer_ghost(key)):
            self.excuses.add(Excuse.UNKNOWN_WRITE)
            return
        else:
            raise ViolationError(f"lost: {key.name.decode()}")
        self.lost_with_nodes.add(key.name)

    def _excuse_of_stale(self, key: _Key, value: bytes) -> Excuse:
        if value in key.stale:
            return Excuse.ONLY_STALE_OWNER
        if self._is_forgotten(key, value):
            return Excuse.FORGOTTEN_WRITE
        raise ViolationError(f"revived: {key.name.decode()} is {value!r}, and not {key.value!r}")

    def _has_newer_ghost(self, key: _Key) -> bool:
        """Return whether a node knows the version of a write after the acknowledged one, but not its value."""
        slot, now_unix_ms = key_slot(key.name), self._world.instant().unix_ms
        known = [node.store.current(slot, key.name, now_unix_ms) for node in self._world.running().values()]
        return any(not record and mark > key.version for record, mark in known)

    def _judge_failure(self, key: _Key, detail: str, record: RingRecord) -> str:
        owners, running = self._owners(key, record), self._world.running()
        back = [item for item in owners if item in running]
        if 2 * len(key.holders.intersection(back)) > len(owners):
            return f"unserved: {key.name.decode()} fails although {', '.join(back)} run: {detail}"
        absent = [item for item in owners if item not in running]
        is_awaited = record.full_stop is not None and 2 * len(back) > len(owners)
        if is_awaited and absent and not any(item in detail for item in absent):
            return f"unnamed: {key.name.decode()} waits for {', '.join(absent)}: {detail}"
        return ""


def _hget(key: _Key) -> list[bytes]:
    return [b"hget", key.name, b"value"]


def _tags(world: World) -> list[tuple[str, NodeId]]:
    """Return the hash tag of each group, and the owner that misses writes.

    Each of four nodes lacks one group or, with one replica, has one.
    """
    ids = [f"n{number + 1}" for number in range(GROUPS)]
    ring, tags, is_sole = ring_of(tuple(ids), world.settings.replicas), [], world.settings.replicas == 1
    for number, node_id in enumerate(ids):
        names = map("{{{}}}".format, count())
        tag = next(it for it in names if (node_id in ring.owners(key_slot(it.encode()))) == is_sole)
        tags.append((tag, ids[(number + 1) % len(world.ids)]))
    return tags
