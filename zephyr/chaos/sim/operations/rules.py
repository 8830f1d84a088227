"""The rules that a sequence must keep, beside those of the modules `keys` and `sides`.

exited     a node exits that nobody has stopped
stuck      a node has not exited by its drain timeout
restless   the cluster does not settle
unready    all nodes run, and they do not all become ready, in sync and confirmed members of one ring
silent     a read has given a wrong answer that needs a report of lost data, and a node does not report its slot
alarmist   a report has a slot of which no owner was lost or removed, or had to give up data
"""

from collections.abc import Callable
from math import inf
from typing import Final

from zephyr.chaos.sim.loss_watch import SPREAD_S, LossWatch
from zephyr.chaos.sim.operations.keys import ViolationError
from zephyr.chaos.sim.operations.world import World
from zephyr.protocol.model import NodeId
from zephyr.ring.record import RingRecord

EXIT_LATE_S: Final = 1.0


class ExitJudge:
    """Checks that only the nodes exit that were told to, and that they do so in time."""

    def __init__(self, world: World) -> None:
        self.has_order = False
        """Whether `zephyr stop` was ever accepted."""
        self.ever_paused: set[NodeId] = set()
        """They may have missed their signal. A full stop takes them along, as it does a node whose join it undoes."""
        self.resumed_s = -inf
        self._world = world

    def judge(self, node_id: NodeId) -> None:
        """Look at one process. Raises ViolationError."""
        world = self._world
        simulated = world.nodes[node_id]
        if node_id not in world.signalled and self._is_taken_along(node_id):
            world.signalled[node_id] = world.now_s
        if simulated.stopped:
            if node_id not in world.signalled:
                raise ViolationError(f"exited: {node_id} by itself: {simulated.stopped}")
        elif node_id in world.signalled and node_id not in world.paused:
            self._check_exit_time(node_id)

    def _is_taken_along(self, node_id: NodeId) -> bool:
        """Return whether a node stops without a signal of its own, because all do."""
        node = self._world.node(node_id)
        record = node.reconciler.record
        may_lack_signal = node_id in self.ever_paused or record is None or record.place(node_id) is None
        is_told = self.has_order or (may_lack_signal and record is not None and record.full_stop is not None)
        return is_told and node._shutdown.has_begun  # noqa: SLF001

    def _check_exit_time(self, node_id: NodeId) -> None:
        """A node cannot exit while it is paused, so its time then counts from the end of the pause."""
        world = self._world
        since_s = max(world.signalled[node_id], self.resumed_s if node_id in self.ever_paused else -inf)
        if world.now_s > since_s + world.settings.drain_timeout + EXIT_LATE_S:
            raise ViolationError(f"stuck: {node_id} does not exit")


def judge_loss_reports(world: World, watch: LossWatch, wait: Callable[[float], None]) -> None:
    """Judge the reports of a cluster that has become whole. Raises ViolationError."""
    if watch.reports.due:
        # The loss may have been found a moment ago. Until the report has spread, no node may rule it out.
        for host, node in world.running().items():
            status = node.status(world.instant(host)).data_loss
            if status.is_assessed and not status.reports:
                raise ViolationError(
                    f"silent: {host} says that no data was lost, unlike {min(watch.reports.due).decode()}"
                )
        wait(SPREAD_S)
    for missing in watch.reports.missing():
        raise ViolationError(f"silent: {missing}")
    for false in watch.reports.false():
        raise ViolationError(f"alarmist: {false}")


def can_confirm(world: World, record: RingRecord | None, unproven: set[NodeId]) -> bool:
    """Return whether all nodes that run can confirm their ring, by etcd or by a majority. Only then must they serve.

    The `unproven` nodes have started again, and count for no majority yet.
    """
    members = set(() if record is None else record.voters)
    silent = members & {*world.paused, *world.powered_off}
    if len(world.sides()) > 1 or 2 * len(silent) > len(members):
        return False
    if world.settings.etcd:
        return world.all_reach_etcd
    members -= unproven - silent
    if silent and (2 * len(silent), min(members) in silent) > (len(members), False):
        return False  # Of two halves, the one with the lowest id goes on.
    members = set(() if record is None else record.ids)
    return 2 * len(members & set(world.running())) > len(members)
