"""A client that keeps a simulated cluster at its memory limit, with a working set that must survive.

The working set is written once, before all else, and then only read, always through the first node that runs and trusts
its clock. Values that nobody reads fill the rest of the memory several times over. The client draws no random numbers.
"""

from dataclasses import replace

from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.chaos.values import incompressible
from zephyr.config import Settings
from zephyr.protocol.keys import Key
from zephyr.protocol.model import NodeId, Outcome, ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot

MEMORY_BYTES = 1 << 20
VALUE = incompressible(12_000)
ROOM = 60
"""Number of values that fit into one node."""
WORKING_SET = tuple(b"working-%d" % number for number in range(ROOM // 3))
"""A third of one node, because faults may shrink the ring until each node owns all keys."""
START_S = 3.8
"""All nodes are in the ring by then, and they are full before the first fault."""
STEP_S = 0.25
GRACE_PER_SPAN = 2
"""An entry is promised protection for twice as long as it has been in use (`zephyr.store.protected`)."""


def full_settings(settings: Settings) -> Settings:
    """Return the settings of a run with this client."""
    return replace(settings, memory=MEMORY_BYTES)


class FullCache:
    """The client, and its verdict."""

    def __init__(self, simulation: Simulation, ids: list[NodeId]) -> None:
        self._simulation = simulation
        self._ids = ids
        self._count = 0
        self._reads: list[tuple[float, Key, Outcome | tuple[str, int]]] = []

    def start(self, end_s: float) -> None:
        """Fill the cluster, and then read and write until `end_s`."""
        at = self._simulation.at
        at(START_S, lambda: self._submit(*[WriteRequest(key, VALUE) for key in WORKING_SET]))
        at(START_S + 0.1, self._read_all)
        at(START_S + 0.6, self._fill)
        at(START_S + 1.1, self._check_start)
        for step in range(5, int((end_s - START_S) / STEP_S)):
            at(START_S + step * STEP_S, self._step)

    def check(self, *, keeps_data: bool) -> None:
        """Assert that a healed cluster has all copies of the working set, once that has been read again.

        Unless the faults are known to keep data, a key may be gone from all owners, because they crashed together.
        """
        if self._may_have_aged():
            self._read_all()
            self._simulation.wait(0.5)
        self._fill()
        self._simulation.wait(0.5)
        kept = [key for key in WORKING_SET if keeps_data or any(self._copies(key))]
        for node_id in self._ids:
            for key in kept:
                self._simulation.submit(node_id, ReadRequest(key))
        self._simulation.wait(1.5)
        for key in kept:
            assert all(self._copies(key)), f"{key!r} is in use, but its owners have these copies: {self._copies(key)}"

    def _may_have_aged(self) -> bool:
        """Return whether the grace of a key may have ended. A read that has failed was no use of it."""
        used_s: dict[Key, float] = dict.fromkeys(WORKING_SET, START_S)
        for at_s, key, result in self._reads:
            outcome = result if isinstance(result, Outcome) else self._simulation.outcomes.get(result)
            if outcome is not None and outcome.failure is None:
                used_s[key] = at_s
        oldest_s = min(used_s.values())
        return self._simulation.now_s > oldest_s + GRACE_PER_SPAN * (oldest_s - START_S)

    def _check_start(self) -> None:
        assert all(all(self._copies(key)) for key in WORKING_SET), "the working set did not survive the first fill"
        assert any(item.node.store.evictions for item in self._simulation.nodes.values()), "no node is full"

    def _copies(self, key: bytes) -> list[bool]:
        nodes, slot = self._simulation.nodes, key_slot(key)
        return [bool(nodes[owner].node.store.stored(slot, key)) for owner in nodes[self._ids[0]].node.ring.owners(slot)]

    def _submit(self, *requests: ReadRequest | WriteRequest) -> None:
        running = [node_id for node_id in self._ids if self._simulation.is_running(node_id)]
        node_id = next((item for item in running if not self._simulation.node(item).coordinator.skew.is_off), "")
        for request in requests if node_id else ():
            result = self._simulation.submit(node_id, request)
            if isinstance(request, ReadRequest):
                self._reads.append((self._simulation.now_s, request.key, result))

    def _read_all(self) -> None:
        self._submit(*[ReadRequest(key) for key in WORKING_SET])

    def _unread(self) -> WriteRequest:
        self._count += 1
        return WriteRequest(b"unread-%d" % self._count, VALUE)

    def _fill(self) -> None:
        """Write as much as the cluster holds."""
        self._submit(*[self._unread() for _ in range(ROOM * len(self._ids) // self._simulation.settings.replicas)])

    def _step(self) -> None:
        self._submit(self._unread(), ReadRequest(WORKING_SET[self._count % len(WORKING_SET)]))
