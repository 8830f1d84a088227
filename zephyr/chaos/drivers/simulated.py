"""The driver of simulated nodes: a cluster in virtual time, in which a minute takes a second.

Scenarios and watchers use asyncio as with any other driver. Only the clock of the event loop is virtual. Until the next
timer is due, the loop runs the simulation instead of waiting for sockets. So a seed always gives the same run, byte for
byte, as long as no code uses another clock.
"""

import asyncio
import selectors
from collections.abc import Collection
from dataclasses import replace
from typing import Any

from zephyr.api.admin.debug import views_page
from zephyr.chaos.drivers import REQUEST_MAX_S, Driver, DriverError, Fault
from zephyr.chaos.sim.world.admin import read_cluster_health
from zephyr.chaos.sim.world.machines import MachineSimulation
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.config import Settings
from zephyr.local.increments import Reply
from zephyr.node.view import NodeView
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome, ReadRequest, UpdateRequest, WriteRequest
from zephyr.store.record import record_value

NODES_MAX = 50
VIRTUAL_NODES = 16
"""Few virtual nodes, because these runs do not test the balance of the ring, and often build its table."""
ETCD_TICK_S = 0.5
"""Period in which expired leases are ended, as in etcd."""
ETCD_START_S = 0.5
"""Time from the start of etcd until it serves."""
NODE_START_S = 1.0
"""Time from the start of a process until its node exists. A real interpreter needs it."""
POLL_S = 0.002
OPEN_MAX_S = 60.0


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop with the clock of a simulation. It runs the simulation instead of waiting."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        super().__init__(VirtualSelector(simulation))

    def time(self) -> float:
        """Return the virtual second."""
        return self._simulation.now_s


class VirtualSelector(selectors.DefaultSelector):
    """A selector that runs the simulation until the next timer. It still notices real events, such as signals."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__()
        self._simulation = simulation

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Let virtual time pass, then check for real events without waiting."""
        if timeout is not None and timeout > 0:
            self._simulation.wait(timeout)
        # Without a timer, nothing can happen in virtual time any more, so wait for a real event.
        return super().select(None if timeout is None else 0)


class SimulatedDriver(Driver):
    """A cluster of simulated nodes. It has all faults."""

    name = "simulator"
    faults = frozenset(Fault)

    def __init__(self, count: int, seed: int = 0) -> None:
        """`count` is the number of nodes at the beginning. `seed` determines all random choices."""
        self.node_ids = [f"n{number}" for number in range(1, count + 1)]
        seeds = tuple(f"{node_id}:79" for node_id in self.node_ids)
        settings = replace(Settings(id="unnamed"), virtual_nodes=VIRTUAL_NODES, join=seeds)
        self.simulation = MachineSimulation(seed, settings=settings)

    def new_loop(self) -> asyncio.AbstractEventLoop:
        """Return a loop with the time of this simulation."""
        return VirtualLoop(self.simulation)

    async def open(self) -> str:
        """Start all nodes, and wait until they are ready."""
        self.simulation.tick_etcd(ETCD_TICK_S, float("inf"))
        self.simulation.start_nodes(*self.node_ids)
        deadline_s = self.simulation.now_s + OPEN_MAX_S
        while not all([await self.is_ready(node_id) for node_id in self.node_ids]):
            if self.simulation.now_s > deadline_s:
                raise DriverError(f"the simulated nodes were not ready within {OPEN_MAX_S:.0f} s")
            await asyncio.sleep(POLL_S * 10)
        return f"{len(self.node_ids)} simulated nodes, seed {self.simulation.seed}"

    async def close(self, *, is_failed: bool) -> str:
        """Return how to repeat a failed run. Nothing has to be removed."""
        return f"to repeat this run: --seed {self.simulation.seed}" if is_failed else ""

    # --- faults -------------------------------------------------------------------------------------------

    async def kill(self, node_id: NodeId) -> None:
        """Kill a node as `kill -9` does."""
        self.simulation.crash(node_id)

    async def restart(self, node_id: NodeId) -> None:
        """Start a node again, empty and with a new epoch."""
        await asyncio.sleep(NODE_START_S)
        self.simulation.start(node_id)

    async def stop(self, node_id: NodeId) -> None:
        """Pause a node. Its events wait."""
        self.simulation.stop(node_id)

    async def resume(self, node_id: NodeId) -> None:
        """Resume a node. It then gets the events that have waited."""
        self.simulation.resume(node_id)

    async def disconnect(self, node_id: NodeId) -> None:
        """Cut a node off from all other nodes and from etcd."""
        await self.cut([node_id], [other for other in self.node_ids if other != node_id])
        await self.cut_from_etcd([node_id])

    async def cut(self, ones: Collection[NodeId], others: Collection[NodeId]) -> None:
        """Drop all messages between two groups of nodes."""
        await self.cut_one_way(ones, others)
        await self.cut_one_way(others, ones)

    async def cut_one_way(self, senders: Collection[NodeId], receivers: Collection[NodeId]) -> None:
        """Drop all messages from one group of nodes to another one."""
        for sender in senders:
            for receiver in receivers:
                self.simulation.cuts[sender, receiver] = True

    async def block_udp(self, node_ids: Collection[NodeId]) -> None:
        """Drop the datagrams of these nodes in both directions."""
        self.simulation.udp_blocked.update(dict.fromkeys(node_ids, True))

    async def block_tcp(self, node_id: NodeId) -> None:
        """Drop TCP between a node and all others."""
        self.simulation.tcp_blocked[node_id] = True

    async def lose_packets(self, node_id: NodeId, share: float) -> None:
        """Lose random datagrams of a node, and delay its TCP segments by retransmissions."""
        self.simulation.host_loss[node_id] = share

    async def cut_from_etcd(self, node_ids: Collection[NodeId]) -> None:
        """Drop these nodes' calls to etcd, and end their watches."""
        self.simulation.cut_from_etcd.update(dict.fromkeys(node_ids, True))
        self.simulation.break_watches()

    async def heal(self) -> None:
        """Deliver all messages again."""
        self.simulation.heal()

    async def kill_etcd(self) -> None:
        """Stop etcd. It keeps its data."""
        self.simulation.switch_etcd(is_up=False)

    async def wipe_etcd(self) -> None:
        """Stop etcd, and delete its data."""
        await self.kill_etcd()
        self.simulation.etcd.wipe()

    async def restart_etcd(self) -> None:
        """Start etcd again. Each lease has its full time again."""
        await asyncio.sleep(ETCD_START_S)
        self.simulation.switch_etcd(is_up=True)

    async def add(self) -> NodeId:
        """Start another node."""
        if len(self.node_ids) >= NODES_MAX:
            raise DriverError(f"a simulated cluster has at most {NODES_MAX} nodes")
        node_id = f"n{len(self.node_ids) + 1}"
        self.node_ids.append(node_id)
        self.simulation.start(node_id)
        return node_id

    # --- requests -----------------------------------------------------------------------------------------

    async def page(self, node_id: NodeId) -> Any | None:
        """Return the page that the node would show."""
        simulated = self._running(node_id)
        if simulated is None:
            return None
        return dict(
            views_page(NodeView(simulated.node), 0.0, Instant(0.0, EPOCH_UNIX_MS), self.simulation.instant(node_id))
        )

    async def health(self, node_id: NodeId) -> Any | None:
        """Return the cluster's health as the node sees it."""
        return None if self._running(node_id) is None else await read_cluster_health(self.simulation, node_id)

    async def is_ready(self, node_id: NodeId) -> bool:
        """Return whether the node reports that it is ready."""
        simulated = self._running(node_id)
        return simulated is not None and not simulated.node.readiness()

    async def write(self, node_id: NodeId, key: str, value: bytes) -> str:
        """Write through a node."""
        return await self._ask(node_id, WriteRequest(key.encode(), value))

    async def read(self, node_id: NodeId, key: str) -> str:
        """Read through a node."""
        return await self._ask(node_id, ReadRequest(key.encode()))

    async def increment(self, node_id: NodeId, key: str, ttl_s: int) -> Reply:
        """Increment through a node."""
        if self._running(node_id) is None:
            return "refused"
        outcome = await self._outcome(node_id, UpdateRequest(key.encode(), "increment", ttl_ms=1000 * ttl_s, step=1))
        if outcome is None or outcome.failure is Failure.UNKNOWN:
            return "unknown"
        return "refused" if outcome.failure or outcome.record is None else int(record_value(outcome.record))

    async def _ask(self, node_id: NodeId, request: ReadRequest | WriteRequest) -> str:
        if self._running(node_id) is None:
            return "no answer"
        outcome = await self._outcome(node_id, request)
        if outcome is None:
            return f"no answer within {REQUEST_MAX_S:g} s"
        return "" if outcome.failure is None else f"{outcome.failure.name.lower()}: {outcome.detail}"

    async def _outcome(self, node_id: NodeId, request: ReadRequest | WriteRequest | UpdateRequest) -> Outcome | None:
        result = self.simulation.submit(node_id, request)
        deadline_s = self.simulation.now_s + REQUEST_MAX_S
        while not isinstance(result, Outcome):
            if result in self.simulation.outcomes:
                result = self.simulation.outcomes.pop(result)
            elif self.simulation.now_s >= deadline_s:
                return None
            else:
                await asyncio.sleep(POLL_S)
        return result

    def _running(self, node_id: NodeId) -> SimulatedNode | None:
        """Return a node that can answer, or None if it has ended or is paused."""
        simulated = self.simulation.nodes.get(node_id)
        if simulated is None or simulated.stopped or self.simulation.now_s < simulated.resumes_s:
            return None
        return simulated
