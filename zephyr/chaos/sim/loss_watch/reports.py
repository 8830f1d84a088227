"""Compares the cluster's reports of lost data with the wrong answers that reads have given, and with the faults.

A report is *missing* at a node that does not report the slot of a wrong answer. It is *false* if it has a slot of which
no owner was lost or removed, or had to give up data.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.loss_report import LossReport, slot_set
from zephyr.protocol.model import NodeId
from zephyr.ring.ring import Ring
from zephyr.ring.slots import key_slot

SPREAD_S: Final = 1.0
"""Time in which all members learn of a report."""


class Reports:
    """What the nodes of one simulation must report, and what they may."""

    def __init__(self, simulation: Simulation) -> None:
        self.due: dict[bytes, int] = {}
        """Each key whose slot they must report -> the cluster that had taken its write."""
        self._simulation = simulation
        self._harmed: dict[tuple[NodeId, Ring], None] = {}

    def allow(self, node_id: NodeId, rings: Iterable[Ring]) -> None:
        """Let them report the slots that a node has in these rings."""
        self._harmed.update(dict.fromkeys((node_id, ring) for ring in rings))

    def forget(self, cluster: int) -> None:
        """Expect no report for the wrong answers so far that concern the writes of a cluster."""
        self.due = {key: other for key, other in self.due.items() if other != cluster}

    def missing(self) -> Iterator[str]:
        """Yield each missing report in words."""
        for node_id, reports in self._of_each_node():
            for key in sorted(self.due):
                if not any(report.state_of(key_slot(key)) for report in reports):
                    yield f"{node_id} does not report the slot of {key.decode()}"

    def false(self) -> Iterator[str]:
        """Yield each false report in words."""
        reports = dict.fromkeys(report for _, known in self._of_each_node() for report in known)
        allowed = 0
        for node_id, ring in self._harmed if reports else ():
            allowed |= slot_set(ring.slots_of(node_id))
        for report in reports:
            if count := (report.affected & ~allowed).bit_count():
                yield f"{count} slots have lost no owner, but: {report.summary()}"

    def _of_each_node(self) -> Iterator[tuple[NodeId, tuple[LossReport, ...]]]:
        simulation = self._simulation
        for host in filter(simulation.is_running, simulation.nodes):
            yield host, simulation.node(host).status(simulation.instant(host)).data_loss.reports
