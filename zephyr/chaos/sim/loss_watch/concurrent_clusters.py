"""Notices the rings that do not follow from each other: those of clusters that are founded anew.

    fact              reaches the writes that were made
    founder           before a stranger founded a cluster, or before its ring met that of the members
    nobody can know   in a cluster of which no process, file or kept record was left when another was founded

A *stranger* finds all members down, and has no means to learn of their cluster. Without etcd, it was never a member or
has no state folder, and most of its seeds are strangers that run too. With etcd, it has no state file, and etcd has had
no ring since it was wiped.
"""

from collections.abc import Mapping

from zephyr.chaos.checks.excuses import Fact
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.membership.kept_ring import unpack
from zephyr.protocol.model import NodeId
from zephyr.ring.record import RingRecord


class ConcurrentClusters:
    """The clusters of one simulation, each known by the time at which it was founded."""

    def __init__(self, simulation: Simulation) -> None:
        self.of_strangers: set[int] = set()
        self._simulation = simulation
        self._known: set[int] = set()
        self._in_use: set[int] = set()
        self._members: set[NodeId] = set()
        """All nodes that have ever had a place."""
        self._last_clusters: dict[NodeId, int] = {}
        """The cluster in which each node has last run, and so that of its file, unless the scenario has spoiled it."""
        self._mended_wipes = 0
        """The number of etcd's wipes after which it has had a ring again."""

    def note_spoiled_file(self, node_id: NodeId) -> None:
        """Take note of a file from which no node can learn of its cluster."""
        if not self._simulation.is_running(node_id):
            self._last_clusters.pop(node_id, None)

    def look(self, records: Mapping[NodeId, RingRecord]) -> list[tuple[int, Fact]]:
        """Take the record of each node that is awake. Return each fact that reaches all writes so far of a cluster."""
        in_use = {record.created_unix_ms for record in records.values()}
        found: list[tuple[int, Fact]] = []
        if self._known and not self._known.issuperset(in_use):
            running = {it.created_unix_ms for host, it in records.items() if self._simulation.is_running(host)}
            if len(running) == 1 and self._has_only_strangers():
                self.of_strangers |= running
            found += [(cluster, "nobody can know") for cluster in self._known - self._remembered()]
        self._known |= in_use
        if len(meeting := in_use | self._in_use) > 1 and meeting & self.of_strangers:
            found += [(cluster, "founder") for cluster in self._known]
        self._in_use = in_use or self._in_use
        for host, record in records.items():
            if self._simulation.is_running(host):
                self._members.update(record.ids)
                self._last_clusters[host] = record.created_unix_ms
                self._note_ring_in_etcd()
        return found

    def _note_ring_in_etcd(self) -> None:
        etcd = self._simulation.etcd
        if etcd.wipe_count > self._mended_wipes and any(key.endswith(b"/ring") for key in etcd.pairs):
            self._mended_wipes = etcd.wipe_count

    def _has_only_strangers(self) -> bool:
        simulation = self._simulation
        processes = [item for item in simulation.nodes.values() if not item.stopped]
        if simulation.settings.etcd:
            return simulation.etcd.wipe_count > self._mended_wipes and not any(item.loaded_file for item in processes)
        may_remember = self._members if simulation.settings.state_dir else ()
        seeds = [seed.partition(":")[0] for seed in simulation.settings.join if not seed.startswith("dns:")]
        silent = [host for host in seeds if not simulation.is_running(host)]
        return len(silent) < len(processes) and not any(map(simulation.is_running, may_remember))

    def _remembered(self) -> set[int]:
        """Return the clusters of which a process or a file is left, even a state file that a node has loaded."""
        simulation = self._simulation
        processes = [item for item in simulation.nodes.values() if not item.stopped]
        with_files = {*simulation.files, *(item.host for item in processes if item.loaded_file)}
        in_files = {cluster for host, cluster in self._last_clusters.items() if host in with_files}
        name = simulation.settings.cluster
        in_files |= {unpack(file, name).created_unix_ms for file in simulation.ring_files.values()}
        return in_files | {item.node.record.created_unix_ms for item in processes if item.node.record is not None}
