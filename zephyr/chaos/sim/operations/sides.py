"""Judges who serves while there is a partition, or a node has lost power.

    two-sides   nodes on both sides of a partition acknowledge writes to one slot
    majority    in a settled cluster, a side with most of the ring fails a key of which it has most owners. If it
                reaches etcd, or the cluster has none, it must serve all keys

The judge writes and reads new keys at each running node. It does so in a copy of the process, so the sequence goes on
as it would without it.

A process that has started again counts for a majority only once it has reached etcd, a majority without it, or all
members. The judge takes that, like the sides, from what the operator did, and not from the nodes.
"""

from collections.abc import Collection, Iterator
from functools import partial
from itertools import product
from typing import Final, TypeAlias

from zephyr.chaos.sim.operations.keys import LOOK_S, WHOLE_TIMEOUT_S, ViolationError
from zephyr.chaos.sim.operations.world import World, ring_of
from zephyr.chaos.sim.world.forks import in_copy
from zephyr.protocol.model import NodeId, ReadRequest, Request, WriteRequest
from zephyr.ring.record import RingRecord
from zephyr.ring.slots import key_slot

KEYS_TRIED: Final = 64
"""Of so many keys, one is used for each combination of owners in the rings of the running nodes."""

Failures: TypeAlias = dict[tuple[bytes, NodeId], str]
"""(key, node that was asked) -> why the request has failed."""


class SideJudge:
    """Follows one sequence."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._proven: set[str] = set()
        """The addresses of the processes that count for a majority."""
        self._before: RingRecord | None = None

    def note_action(self, before: RingRecord | None) -> None:
        """Take note of an action. If it silences nodes, `before` is the newest record, whose majority must go on."""
        self._before = before

    def judge(self, *, is_settled: bool) -> list[NodeId]:
        """Return the nodes of the sides that take writes. Empty if nobody is silenced. Raises ViolationError."""
        world = self._world
        if is_settled:
            self._follow_processes()
        if not (len(world.sides()) > 1 or (is_settled and world.has_silence)):
            return []
        violation, serving = in_copy(partial(self._look, is_settled=is_settled))
        if violation:
            raise ViolationError(violation)
        return serving

    def unproven(self) -> set[NodeId]:
        """Return the nodes whose processes count for no majority yet."""
        return {host for host, process in self._world.nodes.items() if process.address not in self._proven}

    def _follow_processes(self) -> None:
        world = self._world
        for side in world.sides():
            record = self._record_of(side)
            is_confirmed = record is not None and (self._is_majority(side, record) or {*record.voters} <= {*side})
            self._proven.update(
                world.nodes[host].address
                for host in side
                if is_confirmed or (world.settings.etcd and world.etcd_reachable(host))
            )

    def _record_of(self, side: list[NodeId]) -> RingRecord | None:
        records = [record for host in side if (record := self._world.node(host).record) is not None]
        return max(records, key=lambda record: record.version, default=None)

    def _is_majority(self, side: list[NodeId], record: RingRecord) -> bool:
        counted = {host for host in side if self._world.nodes[host].address in self._proven}
        return all(2 * len(counted.intersection(group)) > len(group) for group in (record.ids, record.voters))

    # --- in the copy ------------------------------------------------------------------------------------

    def _look(self, *, is_settled: bool) -> tuple[str, list[NodeId]]:
        sides, keys = self._world.sides(), self._keys()
        hosts = [host for side in sides for host in side]
        owed = [pair for side in sides if is_settled for pair in self._owed(side, keys)]
        failures = self._ask(keys, hosts, is_write=True)
        serving = [host for side in sides if _takes_any(keys, side, failures) for host in side]
        # One side may just have taken a key over from the other. Then only one takes it again.
        if shared := _shared(keys, sides, failures):
            shared = _shared(shared, sides, self._ask(shared, hosts, is_write=True))
        if shared:
            return f"two-sides: both {' and '.join(map(','.join, sides))} take writes of {shared[0].decode()}", serving
        if not self._is_anybody_catching_up():
            failures = self._ask(keys, sorted({host for _, host in owed}), is_write=False) | failures
        for key, host in filter(failures.__contains__, owed):
            return f"majority: {host} does not serve {key.decode()}: {failures[key, host]}", serving
        return "", serving

    def _is_anybody_catching_up(self) -> bool:
        """An owner that has started again, or got its place back, may wait for a silent member before it counts."""
        return bool(self._world.catching_up) or any(
            node.record is not None and node.record.step == "settled" and node.rebalancing.is_copying
            for node in self._world.running().values()
        )

    def _keys(self) -> list[bytes]:
        rings = [node.ring for node in self._world.running().values()]
        keys = [b"{sides/%d}" % number for number in range(KEYS_TRIED)]
        return list({tuple(frozenset(ring.owners(key_slot(key))) for ring in rings): key for key in keys}.values())

    def _owed(self, side: list[NodeId], keys: list[bytes]) -> Iterator[tuple[bytes, NodeId]]:
        """Yield each key that a side must serve, with each member of that side."""
        world, record = self._world, self._record_of(side)
        if record is None or record.full_stop is not None:
            return
        has_authority, before = not world.settings.etcd or all(map(world.etcd_reachable, side)), self._before
        # Without etcd, a side cannot learn a record that the other side has written.
        records = [record, before] if before and (has_authority or before.version <= record.version) else [record]
        if not any(self._is_majority(side, item) for item in records):
            return
        may_heal = has_authority and record.absence is None  # The ring waits for a member that restarts.
        members = {node_id for item in records for node_id in item.ids}
        for key, host in product(keys, filter(members.__contains__, side)):
            if may_heal or _has_quorum(side, key, record):
                yield key, host

    def _ask(self, keys: list[bytes], hosts: list[NodeId], *, is_write: bool) -> Failures:
        world, handles = self._world, {}
        for key, host in product(keys, hosts):
            own = key + host.encode()  # It has the same slot, and competes with no other node's write.
            request: Request = WriteRequest(own, b"value") if is_write else ReadRequest(own)
            request.timeout_s = WHOLE_TIMEOUT_S
            handles[key, host] = world.submit(host, request)
        until_s = world.now_s + 2 * WHOLE_TIMEOUT_S
        while world.now_s < until_s and not all(map(world.has_ended, handles.values())):
            world.wait(LOOK_S)
        outcomes = {pair: world.outcome(handle) for pair, handle in handles.items() if world.has_ended(handle)}
        failures = {pair: outcome.detail for pair, outcome in outcomes.items() if outcome.failure is not None}
        return failures | dict.fromkeys(handles.keys() - outcomes.keys(), "no answer")


def _has_quorum(side: list[NodeId], key: bytes, record: RingRecord) -> bool:
    """Return whether a side has most owners of a key, during a change also of those before it."""
    groups = (record.places, *(() if record.former is None else (record.former.places,)))
    rings = [ring_of(tuple(place.id for place in places), record.config.replicas) for places in groups]
    return all(2 * len({*owners} & {*side}) > len(owners) for owners in (ring.owners(key_slot(key)) for ring in rings))


def _takes_any(keys: Collection[bytes], side: list[NodeId], failures: Failures) -> bool:
    return any(pair not in failures for pair in product(keys, side))


def _shared(keys: list[bytes], sides: list[list[NodeId]], failures: Failures) -> list[bytes]:
    """Return the keys that two sides have taken."""
    return [key for key in keys if sum(_takes_any([key], side, failures) for side in sides) > 1]
