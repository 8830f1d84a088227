"""Faults of a simulated cluster, and the checks after all faults have ended.

Faults draw their choices from the simulation's random source. A fault that toggles ends the one before it. Scenarios
decide when faults come, and add checks of their own.
"""

from dataclasses import replace

from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.config import Settings
from zephyr.protocol.model import NodeId

SETTINGS = replace(Settings(id="unnamed"), virtual_nodes=16)
"""Few virtual nodes, because these runs do not test the balance of the ring, and build its table thousands of times."""
STOP_S = 9.0
"""Time in which a node stops, unless a fault holds up its handoff."""
HEAL_MAX_S = SETTINGS.evict_after + 5.0
"""Longest time from the last fault to equal rings."""
PAUSES_S = (0.5, 3.0, 8.0, 15.0)
"""Durations of pauses, from less than half a lease to more than a whole one."""
WATCH_DELAY_S = 3.0
STARVED_PAUSE_S = 1.4
STARVED_PERIOD_S = 1.5
"""A starved node runs just often enough to stay a member."""
WRONG_CLOCKS_MS = (-2000, 2000)


class FaultyCluster:
    """A simulation, the ids of its nodes, and its possible faults."""

    def __init__(self, simulation: Simulation, ids: list[NodeId], faults_end_s: float) -> None:
        """`faults_end_s` is the latest end of a pause."""
        self.simulation = simulation
        self.ids = ids
        self.faults_end_s = faults_end_s

    def _pick(self) -> str | None:
        running = [node_id for node_id in self.ids if node_id in self.simulation.nodes]
        return self.simulation.rng.choice(running) if running else None

    def _runs(self, node_id: str) -> bool:
        simulated = self.simulation.nodes[node_id]
        return not simulated.stopped and self.simulation.now_s >= simulated.resumes_s

    def _crash(self) -> None:
        if node_id := self._pick():
            self.simulation.crash(node_id)

    def _restart(self) -> None:
        for node_id in self.ids:
            if node_id not in self.simulation.nodes:
                self.simulation.start(node_id)
                return

    def _leave(self) -> None:
        if node_id := self._pick():
            self.simulation.leave(node_id)

    def _restart_in_order(self) -> None:
        """Stop a node gracefully, and start it again after that. Its new generation has another address."""
        node_id = self._pick()
        if node_id is None:
            return
        address = self.simulation.nodes[node_id].address
        self.simulation.leave(node_id)

        def start_again() -> None:
            simulated = self.simulation.nodes.get(node_id)
            if simulated is not None and simulated.address == address:
                self.simulation.crash(node_id)
                self.simulation.start(node_id)

        self.simulation.at(self.simulation.now_s + STOP_S, start_again)

    def _toggle_writes(self) -> None:
        """Make etcd refuse writes, as without space, or accept them again."""
        etcd = self.simulation.etcd
        etcd.is_read_only = not etcd.is_read_only
        self.simulation.record("etcd", "read-only" if etcd.is_read_only else "takes changes again")

    def _toggle_etcd(self) -> None:
        simulation = self.simulation
        simulation.record("etcd", "down" if simulation.etcd_up else "up")
        simulation.switch_etcd(is_up=not simulation.etcd_up)

    def _wipe_etcd(self) -> None:
        self.simulation.record("etcd", "wiped")
        self.simulation.switch_etcd(is_up=False)
        self.simulation.etcd.wipe()
        self.simulation.etcd_up = True

    def _wipe_silently(self) -> None:
        """Wipe etcd without ending a stream, as behind a proxy. The watches stay, but report nothing."""
        self.simulation.record("etcd", "wiped silently")
        streams = dict(self.simulation.etcd.watchers)
        self.simulation.etcd.wipe()
        self.simulation.etcd.watchers.update(streams)

    def _stick_watch(self) -> None:
        """Silence the watch of one node without ending it."""
        if node_id := self._pick():
            self.simulation.record(node_id, "watch stuck")
            self.simulation.etcd.watchers.pop(node_id, None)

    def _cut_from_etcd(self) -> None:
        if node_id := self._pick():
            if self.simulation.cut_from_etcd.pop(node_id, None) is None:
                self.simulation.cut_from_etcd[node_id] = True
                self.simulation.record(node_id, "cut from etcd")
            self.simulation.break_watches()

    def _cut_peers(self) -> None:
        one, other = self._pick(), self._pick()
        if one and other and one != other:
            self.simulation.record(one, f"cut from {other}")
            self.simulation.cut(one, other)

    def _split(self) -> None:
        """Split the cluster in two, or end the split. One side, both or none can reach etcd."""
        simulation = self.simulation
        if simulation.cuts:
            simulation.cuts.clear()
            simulation.cut_from_etcd.clear()
            simulation.record("network", "whole again")
            return
        side = simulation.rng.sample(self.ids, simulation.rng.randrange(1, len(self.ids)))
        for one in self.ids:
            for other in self.ids:
                if (one in side) != (other in side):
                    simulation.cuts[one, other] = True
        reaches = simulation.rng.choice(["both", "side", "rest", "none"])
        for node_id in self.ids:
            if (
                reaches == "none"
                or (reaches == "side" and node_id not in side)
                or (reaches == "rest" and node_id in side)
            ):
                simulation.cut_from_etcd[node_id] = True
        simulation.record("network", f"{','.join(sorted(side))} cut from the rest; etcd reached by {reaches}")
        simulation.break_watches()

    def _cut_all_from_etcd(self) -> None:
        simulation = self.simulation
        if simulation.cut_from_etcd:
            simulation.cut_from_etcd.clear()
        else:
            simulation.cut_from_etcd = dict.fromkeys(self.ids, True)
        simulation.record("etcd", f"unreachable for {len(simulation.cut_from_etcd)}")
        simulation.break_watches()

    def _cut_one_way(self) -> None:
        one, other = self._pick(), self._pick()
        if one and other and one != other:
            self.simulation.record(one, f"does not reach {other}")
            self.simulation.cuts[one, other] = True

    def _block_udp(self) -> None:
        """Block datagrams at one node or at all nodes, or let them through again."""
        simulation = self.simulation
        if simulation.udp_blocked:
            simulation.udp_blocked.clear()
        elif node_id := self._pick():
            simulation.udp_blocked = dict.fromkeys(simulation.rng.choice([[node_id], self.ids]), True)
        simulation.record("network", f"UDP blocked at {','.join(simulation.udp_blocked) or 'none'}")

    def _pause(self) -> None:
        if node_id := self._pick():
            left_s = self.faults_end_s - self.simulation.now_s
            self.simulation.pause(node_id, min(left_s, self.simulation.rng.choice(PAUSES_S)))

    def _make_unfit(self) -> None:
        """Keep a node alive, but unable to run updates for a while."""
        rng, left_s = self.simulation.rng, self.faults_end_s - self.simulation.now_s
        fault = rng.choice([self._starve, self._stall_tcp, self._set_clock_wrong])
        fault(rng.choice(self.ids), min(left_s, rng.choice(PAUSES_S)))

    def _starve(self, node_id: NodeId, lasts_s: float) -> None:
        simulation = self.simulation
        if lasts_s > 0 and simulation.is_running(node_id):
            simulation.pause(node_id, min(lasts_s, STARVED_PAUSE_S))
            simulation.at(
                simulation.now_s + STARVED_PERIOD_S, lambda: self._starve(node_id, lasts_s - STARVED_PERIOD_S)
            )

    def _stall_tcp(self, node_id: NodeId, lasts_s: float) -> None:
        simulation = self.simulation
        simulation.record(node_id, "loses large packets")
        simulation.tcp_stalled[node_id] = True

        def end() -> None:
            simulation.tcp_stalled.pop(node_id, None)

        simulation.at(simulation.now_s + lasts_s, end)

    def _set_clock_wrong(self, node_id: NodeId, lasts_s: float) -> None:
        simulation, offsets_ms = self.simulation, self.simulation.clock_offsets_ms
        offsets_ms[node_id] = simulation.rng.choice(WRONG_CLOCKS_MS)
        simulation.record(node_id, f"clock at {offsets_ms[node_id]} ms")
        simulation.at(simulation.now_s + lasts_s, lambda: offsets_ms.update({node_id: 0}))

    def _delay_watch(self) -> None:
        if node_id := self._pick():
            self.simulation.record(node_id, "watch is late")
            self.simulation.nodes[node_id].etcd_line_s = self.simulation.now_s + WATCH_DELAY_S

    def _compact(self) -> None:
        self.simulation.record("etcd", "compacted")
        self.simulation.etcd.compact()

    def _elect(self) -> None:
        self.simulation.record("etcd", "a new leader renews all leases")
        self.simulation.etcd.elect(self.simulation.now_s)

    def _revoke_all(self) -> None:
        self.simulation.record("etcd", "all leases revoked")
        self.simulation.etcd.revoke_all()

    def _toggle_loss(self) -> None:
        self.simulation.loss = 0.0 if self.simulation.loss else 0.05
        self.simulation.record("network", f"loss {self.simulation.loss}")

    def _delete_registration(self) -> None:
        keys = sorted(key for key in self.simulation.etcd.pairs if b"/members/" in key)
        if keys:
            key = self.simulation.rng.choice(keys)
            self.simulation.record("etcd", f"deleted {key.decode()} by hand")
            self.simulation.etcd.delete(key)

    def _heal(self) -> None:
        """End every fault, and start every node that does not run."""
        simulation = self.simulation
        simulation.record("world", "healed")
        simulation.loss = 0.0
        simulation.heal()
        simulation.etcd.is_read_only = False
        if not simulation.etcd_up:
            self._toggle_etcd()
        for node_id in self.ids:
            running = simulation.nodes.get(node_id)
            if running is not None and (running.stopped or "leaving the cluster" in running.node.readiness()):
                simulation.crash(node_id)
            if node_id not in simulation.nodes:
                simulation.start(node_id)

    def _check_rings(self) -> None:
        nodes = [self.simulation.nodes[node_id] for node_id in self.ids]
        for simulated in nodes:
            node = simulated.node
            assert not simulated.stopped, f"{node.settings.id} stopped: {simulated.stopped}"
            assert not node.readiness(), f"{node.settings.id} is not ready: {node.readiness()}"
            assert list(node.view.owners) == self.ids, f"{node.settings.id} sees owners {node.view.owners}"
        assert len({simulated.node.view.version for simulated in nodes}) == 1, "ring digests differ"

    def _check_authority(self) -> None:
        for node_id in self.ids:
            view = self.simulation.node(node_id).view
            assert view.authority == "both", f"{node_id}: authority {view.authority}"
