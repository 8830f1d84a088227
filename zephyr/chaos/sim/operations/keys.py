"""The keys that are written between an operator's actions, and what a read of each may return.

Each *group* of keys has one slot, and together the groups have all sets of owners. Each round of writes

1. overwrites a string, changes a large hash, and deletes a key that has rested so far;
2. deletes so many other keys that the nodes forget those deletions;
3. creates a key, overwrites one and deletes one, all of which one owner misses until the next round.

The nodes forget even if an owner still lacks one of those deletions. While a node is briefly away (`write_around`),
more keys are created, deleted and forgotten.

The rules are those of docs/guarantees.md. Only `zephyr.chaos.checks.excuses` allows an exception.

    revived    a read returns a value that an acknowledged write or deletion has replaced
    lost       a read finds no value, although the last acknowledged write gave one
    unserved   in a settled cluster, a read fails although most owners run and have the value
    unnamed    after a full stop, a read fails for lack of an owner's file, and the error does not name that owner
"""

from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from zephyr.chaos.checks.excuses import Fact
from zephyr.chaos.sim.loss_watch import LossWatch
from zephyr.chaos.sim.loss_watch.copies import Copies
from zephyr.chaos.sim.operations.world import MISSED_BY, World, ring_of
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import Failure, NodeId, Outcome, ReadRequest, Request, WriteRequest
from zephyr.redis.requests import replies_for, request_for
from zephyr.ring.record import RingRecord
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value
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


class ViolationError(AssertionError):
    """A sequence has broken a rule. The text begins with the rule's name."""


@dataclass
class _Key:
    """What is known of one key."""

    name: bytes
    value: bytes | None = None
    """That of the last acknowledged write."""
    unknown: set[bytes | None] = field(default_factory=set)
    """The values of later writes whose outcome is unknown."""
    missed: frozenset[bytes] = frozenset()
    """The values that an owner was made to miss."""
    is_read: bool = True

    @property
    def is_large(self) -> bool:
        return self.name.endswith(_LARGE)


class Keys:
    """The workload of one sequence, and its judge."""

    def __init__(self, world: World, watch: LossWatch, wait: Callable[[float], None]) -> None:
        self.wrong_failure = ""
        """The first read that should not have failed so. The sequence goes on, because a loss would matter more."""
        self._world = world
        self._watch = watch
        self._wait = wait
        self._keys: dict[bytes, _Key] = {}
        self._tags = _tags(world)
        self._through: Container[NodeId] = world.machines
        """The nodes that get the requests."""
        self._round = self._values = self._turn = self._mass_deletions = 0

    @contextmanager
    def through(self, side: Container[NodeId]) -> Iterator[None]:
        """Enclose the reads or writes of the clients on one side of a partition."""
        self._through = side
        yield
        self._through = self._world.machines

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

    def write_around(self, node_id: NodeId, fault: AbstractContextManager[None]) -> None:
        """Create some keys. During a brief fault of one node, delete them amid a mass deletion, and create others.

        Then read the deleted keys at that node, before anything can repair it. Raises ViolationError.
        """
        name = f"brief-{self._round}"
        deleted = self._each(name) + self._each(f"{name}-large")
        self._write(deleted)
        self._wait(LOOK_S)
        with fault, self.through([item for item in self._world.machines if item != node_id]):
            self._write(self._each(f"{name}-new"), deleted)
            self._forget()
        with self.through([node_id]):
            self._read(deleted)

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
                key.value, key.unknown = value, set()
                self._watch.note_write(Copies(key.name, outcome.version, value, key.missed))
            elif outcome.failure is Failure.UNKNOWN:
                key.unknown.add(value)
        self._watch.follow()
        return any(outcome.failure is None for outcome in outcomes)

    def _new_value(self) -> bytes | None:
        self._values += 1
        return b"%d" % self._values

    def _change(self, key: _Key, value: bytes | None) -> Request:
        if value is None or not key.is_large:
            return WriteRequest(key.name, value)
        return request_for(key.name, [[b"hset", key.name, b"value", value, b"other", value]], 1 << 20)

    def _forget(self) -> None:
        """Make the nodes forget all deletions."""
        shares = memory_shares(self._world.settings)
        remembered = shares.ghosts_max + shares.tombstones // TOMBSTONE_OVERHEAD_BYTES
        total = int(1.2 * remembered * max(1, len(self._world.ids) / self._world.settings.replicas))
        self._mass_deletions += 1
        with self._watch.forgetting():
            self._ask([WriteRequest(b"many/%d/%d" % (self._mass_deletions, number), None) for number in range(total)])

    def _ask(self, requests: list[Request], without: NodeId = "", timeout_s: float = TIMEOUT_S) -> list[Outcome]:
        """Send requests through the next node, and return their outcomes. None if no node runs."""
        world = self._world
        node_ids = [node_id for node_id in world.running() if node_id != without and node_id in self._through]
        if not node_ids:
            return []
        self._turn += 1
        simulated, until_s = world.nodes[node_ids[self._turn % len(node_ids)]], world.now_s + ANSWER_MAX_S
        for request in requests:
            request.timeout_s = timeout_s
        handles = [world.submit(simulated.host, request) for request in requests]
        while not simulated.stopped and not all(isinstance(it, Outcome) or it in world.outcomes for it in handles):
            if world.now_s > until_s:
                raise ViolationError(f"unanswered: {simulated.host} never answers a request")
            self._wait(LOOK_S)
        cut = Outcome(Failure.UNKNOWN, "the connection ended")
        return [item if isinstance(item, Outcome) else world.outcomes.pop(item, cut) for item in handles]

    # --- reads ------------------------------------------------------------------------------------------

    def read(self, settled: RingRecord | None = None, *, is_whole: bool = False, quorum: str | None = None) -> None:
        """Read and judge each key. Raises ViolationError.

        `settled` is the record of a cluster that has settled and can confirm its ring. `is_whole`: all nodes are ready.
        """
        self._read([key for key in self._keys.values() if key.is_read], settled, is_whole=is_whole, quorum=quorum)

    def _read(
        self, keys: list[_Key], settled: RingRecord | None = None, *, is_whole: bool = False, quorum: str | None = None
    ) -> None:
        requests = [self._question(key) for key in keys]
        for request in requests:
            request.quorum = quorum
        held_up = self.held_up()
        with self._watch.reading():
            outcomes = self._ask(requests, timeout_s=WHOLE_TIMEOUT_S if is_whole else TIMEOUT_S)
        for key, request, outcome in zip(keys, requests, outcomes, strict=False):
            if outcome.is_unconfirmed and self._world.cut_off and self._world.settings.replicas == 1:
                continue  # Each read has r=1 then. A node that is cut off answers it, and says that it may be stale.
            if outcome.failure is None:
                self._judge(key, self._answer(key, request, outcome))
            elif is_whole:
                raise ViolationError(f"unserved: {key.name.decode()} fails although all are ready: {outcome.detail}")
            elif settled is not None and key.value is not None and held_up.isdisjoint(self._watch.owners(key.name)):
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
        if value is not None:
            if not self._watch.excuse_stale(key.name, value):
                raise ViolationError(f"revived: {key.name.decode()} is {value!r}, and not {key.value!r}")
        elif not self._watch.excuse_miss(key.name, *self._facts_of_unknown_write(key)):
            raise ViolationError(f"lost: {key.name.decode()}")

    def _facts_of_unknown_write(self, key: _Key) -> list[Fact]:
        """Return whether a node has got the version of a write after the acknowledged one, but not its value."""
        slot, now_unix_ms = key_slot(key.name), self._world.instant().unix_ms
        known = [node.store.current(slot, key.name, now_unix_ms) for node in self._world.running().values()]
        has_version = any(not record and mark > self._watch.copies[key.name].version for record, mark in known)
        return ["version without its value"] if key.unknown and (has_version or key.name in self._world.dropped) else []

    def _judge_failure(self, key: _Key, detail: str, record: RingRecord) -> str:
        """After a full stop, an owner without a file counts for reads only when all others have sent it the slot."""
        copies, owners, running = self._watch.copies[key.name], self._watch.owners(key.name), self._world.running()
        back = [item for item in owners if item in running]
        if copies.has_lost_owner:
            return ""
        waiting = self._world.started_empty if record.full_stop is not None and len(back) < len(owners) else set()
        if 2 * len(copies.holders.intersection(back) - waiting) > len(owners):
            return f"unserved: {key.name.decode()} fails although {', '.join(back)} run: {detail}"
        absent = [item for item in owners if item not in running]
        is_awaited = record.full_stop is not None and 2 * len(back) > len(owners)
        if is_awaited and absent and not any(item in detail for item in absent):
            return f"unnamed: {key.name.decode()} waits for {', '.join(absent)}: {detail}"
        return ""

    def held_up(self) -> set[NodeId]:
        """Return the nodes that have restarted, and wait for a hung member to check their files or fetch their slots.

        A dead member looks hung while it is only suspected.
        """
        world, record = self._world, self._watch.record
        rows = [row for node in world.running().values() for row in node.view.members]
        hung = world.paused | {row.member.id for row in rows if row.gossip == "suspect"}.intersection(world.down())
        is_waiting = record is not None and any(map(record.owner_place, hung))
        return world.catching_up.intersection(world.running()) if is_waiting else set()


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
