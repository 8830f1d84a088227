"""The driver of processes: real nodes and a real etcd on this machine, on loopback or in a private network.

`ProcessDriver` implements `Driver` with a `LocalCluster`. The processes exit when this process exits.
"""

import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from zephyr.chaos.drivers import REQUEST_MAX_S, Driver, DriverError, Fault, Ports
from zephyr.chaos.drivers.http import add_one, ask, health_of, is_ready, page_of
from zephyr.chaos.drivers.namespaces import NODES_MAX, Network, ReachableEtcd, can_make_networks
from zephyr.local.cluster import LocalCluster
from zephyr.local.etcd import EmbeddedEtcd
from zephyr.local.increments import Reply
from zephyr.local.process import NodeProcess, on_loopback
from zephyr.protocol.model import NodeId

NAMESPACED_HTTP, NAMESPACED_PEER, NAMESPACED_GOSSIP = 8080, 7846, 7946
NAMESPACED_REDIS = 6379
LOOPBACK_FAULTS = frozenset({Fault.KILL, Fault.STOP, Fault.KILL_ETCD, Fault.WIPE_ETCD, Fault.ADD})
"""Faults that need no private network."""
LOOPBACK_NODES_MAX = 32
"""Limit of nodes on loopback. Each has three ports, etcd has two, and this process has a block of a hundred."""
ADDED_MAX = 8
"""Limit of nodes that can be added in a private network, because their namespaces are made at its start."""
NETWORK_FAULTS = frozenset(Fault) - LOOPBACK_FAULTS


def namespaced(network: Network, number: int, logs: Path) -> NodeProcess:
    """Return a node in its own namespace. Numbers begin at 0."""
    ports = (NAMESPACED_HTTP, NAMESPACED_PEER, NAMESPACED_GOSSIP)
    http, peer, gossip = (f"{network.host(number)}:{port}" for port in ports)
    program = (*network.launcher(number), sys.executable, "-m", "zephyr")
    log = logs / f"n{number + 1}.log"
    return NodeProcess(f"n{number + 1}", http, peer, gossip, log=log, program=program, is_open=True)


class ProcessDriver(Driver):
    """A cluster of processes on this machine, which exists only for this run."""

    name = "process"
    remedy = "it needs root, ip, iptables and sysctl for that, which --driver simulator does not"
    faults_possible = LOOPBACK_FAULTS | NETWORK_FAULTS
    """Faults with the right to make networks. `faults` has those that this process can cause."""

    def __init__(
        self, count: int, needs: Collection[Fault], *, has_redis: bool = False, flags: Sequence[str] = ()
    ) -> None:
        """`count` is the number of nodes at the beginning. A private network is made only if `needs` requires one.

        Each node gets the `flags`, and with `has_redis` a Redis port.
        """
        self._has_redis = has_redis
        self._flags = flags
        self.faults = self.faults_possible if can_make_networks() else LOOPBACK_FAULTS
        self.node_ids = [f"n{number}" for number in range(1, count + 1)]
        self._has_network = not NETWORK_FAULTS.isdisjoint(needs)
        self._adds = Fault.ADD in needs
        self._network: Network | None = None
        self._directory: Path | None = None
        self._cluster: LocalCluster | None = None

    async def open(self) -> str:
        """Start etcd, then all nodes. Wait until they are ready and have the same ring."""
        if self._has_network:
            spare = ADDED_MAX if self._adds else 0
            if len(self.node_ids) + spare > NODES_MAX:
                raise DriverError(f"a network has at most {NODES_MAX} nodes, {spare} of them to be added")
            self._network = Network(len(self.node_ids) + spare)
            self._network.make()
        self._directory = Path(tempfile.mkdtemp(prefix="zephyr-chaos-"))
        nodes = [self._node(number) for number in range(len(self.node_ids))]
        etcd = EmbeddedEtcd() if self._network is None else ReachableEtcd(self._network)
        self._cluster = LocalCluster(
            nodes, *self._flags, name=f"chaos-{os.getpid()}", etcd=etcd, request_max_s=REQUEST_MAX_S
        )
        await self._cluster.open()
        where = "on loopback" if self._network is None else "each in a network namespace"
        return f"{len(self.node_ids)} node processes {where}, and etcd"

    def _node(self, number: int) -> NodeProcess:
        assert self._directory is not None
        if self._network is None:
            if number >= LOOPBACK_NODES_MAX:
                raise DriverError(f"there are ports for {LOOPBACK_NODES_MAX} nodes on loopback")
            return on_loopback(number, self._directory, has_redis=self._has_redis)
        node = namespaced(self._network, number, self._directory)
        if self._has_redis:
            node.redis = f"{self._network.host(number)}:{NAMESPACED_REDIS}"
        return node

    async def close(self, *, is_failed: bool) -> str:
        """Kill all processes, and remove the network. Keep the logs only after a failure."""
        if self._cluster is not None:
            await self._cluster.close()
        if self._network is not None:
            self._network.close()
        if self._directory is None:
            return ""
        if is_failed and any(self._directory.iterdir()):
            return f"the nodes' logs: {self._directory}"
        shutil.rmtree(self._directory, ignore_errors=True)
        return ""

    # --- faults -------------------------------------------------------------------------------------------

    async def kill(self, node_id: NodeId) -> None:
        """Kill the node with SIGKILL."""
        self._process(node_id).kill()

    async def restart(self, node_id: NodeId) -> None:
        """Start the node's process again."""
        self._running.start(self._process(node_id))

    async def stop(self, node_id: NodeId) -> None:
        """Pause the node with SIGSTOP."""
        self._process(node_id).signal(signal.SIGSTOP)

    async def resume(self, node_id: NodeId) -> None:
        """Resume the node with SIGCONT."""
        self._process(node_id).signal(signal.SIGCONT)

    async def disconnect(self, node_id: NodeId) -> None:
        """Drop all packets of a node at the router, except those between it and this process."""
        await self.cut([node_id], [other for other in self.node_ids if other != node_id])
        await self.cut_from_etcd([node_id])

    async def cut(self, ones: Collection[NodeId], others: Collection[NodeId]) -> None:
        """Drop everything between two groups of nodes at the router."""
        self._router(Fault.CUT).part(self._numbers(ones), self._numbers(others))

    async def cut_one_way(self, senders: Collection[NodeId], receivers: Collection[NodeId]) -> None:
        """Drop everything from one group of nodes to another one at the router."""
        self._router(Fault.CUT_ONE_WAY).part_one_way(self._numbers(senders), self._numbers(receivers))

    async def block_udp(self, node_ids: Collection[NodeId]) -> None:
        """Drop the datagrams of these nodes at the router."""
        for number in self._numbers(node_ids):
            self._router(Fault.BLOCK_UDP).drop_udp(number)

    async def block_tcp(self, node_id: NodeId) -> None:
        """Drop TCP between a node and all others at the router."""
        self._router(Fault.BLOCK_TCP).drop_with_peers(self.node_ids.index(node_id), "-p", "tcp")

    async def lose_packets(self, node_id: NodeId, share: float) -> None:
        """Drop random packets between a node and all others at the router."""
        match = "-m", "statistic", "--mode", "random", "--probability", str(share)
        self._router(Fault.LOSE_PACKETS).drop_with_peers(self.node_ids.index(node_id), *match)

    async def cut_from_etcd(self, node_ids: Collection[NodeId]) -> None:
        """Drop everything between these nodes and etcd at the router."""
        etcd = self._running_etcd
        assert isinstance(etcd, ReachableEtcd)
        for number in self._numbers(node_ids):
            self._router(Fault.CUT_FROM_ETCD).cut_from_here(number, etcd.port)

    async def heal(self) -> None:
        """Forward all packets again."""
        if self._network is not None:
            self._network.heal()

    async def kill_etcd(self) -> None:
        """Kill etcd with SIGKILL."""
        await self._running_etcd.kill()

    async def wipe_etcd(self) -> None:
        """Kill etcd with SIGKILL, and delete its data."""
        await self._running_etcd.wipe()

    async def restart_etcd(self) -> None:
        """Start etcd again, and wait until it serves."""
        await self._running_etcd.start()

    async def add(self) -> NodeId:
        """Start another process."""
        number = len(self.node_ids)
        if self._network is not None and number >= len(self._network.namespaces):
            raise DriverError(f"the network has no room for more than {len(self._network.namespaces)} nodes")
        node = self._node(number)
        self._running.nodes.append(node)
        self.node_ids.append(node.id)
        self._running.start(node)
        return node.id

    # --- requests -----------------------------------------------------------------------------------------

    async def page(self, node_id: NodeId) -> Any | None:
        """Return the node's page."""
        url = f"http://{self._process(node_id).http}"
        return await page_of(self._running.session, url)

    async def health(self, node_id: NodeId) -> Any | None:
        """Return the cluster's health as the node sees it."""
        return await health_of(self._running.session, f"http://{self._process(node_id).http}")

    async def is_ready(self, node_id: NodeId) -> bool:
        """Return whether the node reports that it is ready."""
        return await is_ready(self._running.session, f"http://{self._process(node_id).http}")

    async def write(self, node_id: NodeId, key: str, value: bytes) -> str:
        """Send a PUT."""
        return await ask(self._running.session, f"http://{self._process(node_id).http}", "PUT", key, value)

    async def read(self, node_id: NodeId, key: str) -> str:
        """Send a GET."""
        return await ask(self._running.session, f"http://{self._process(node_id).http}", "GET", key)

    async def increment(self, node_id: NodeId, key: str, ttl_s: int) -> Reply:
        """Increment through a node."""
        return await add_one(self._running.session, f"http://{self._process(node_id).http}", key, ttl_s)

    def ports(self) -> dict[NodeId, Ports]:
        """Return the addresses of the nodes, which stay the same after a restart."""
        if not self._has_redis:
            return super().ports()
        return {node.id: Ports(node.http, node.redis) for node in self._running.nodes}

    @property
    def _running(self) -> LocalCluster:
        assert self._cluster is not None, "the driver is not open"
        return self._cluster

    @property
    def _running_etcd(self) -> EmbeddedEtcd:
        assert self._running.etcd is not None, "the driver is not open"
        return self._running.etcd

    def _process(self, node_id: NodeId) -> NodeProcess:
        return self._running.nodes[self.node_ids.index(node_id)]

    def _numbers(self, node_ids: Collection[NodeId]) -> list[int]:
        return [self.node_ids.index(node_id) for node_id in node_ids]

    def _router(self, fault: Fault) -> Network:
        if self._network is None:
            raise self._lacks(fault)
        return self._network
