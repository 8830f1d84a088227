"""Describes nodes and clusters without names, numbers and times, so that the search tries equal ones only once."""

from collections.abc import Hashable

from zephyr.chaos.sim.loss_watch import LossWatch
from zephyr.chaos.sim.loss_watch.sync_state import is_loading
from zephyr.chaos.sim.operations.steps import LOADING, STOPPING
from zephyr.chaos.sim.operations.world import World
from zephyr.protocol.model import NodeId


class Symmetry:
    """The descriptions of one cluster and its nodes."""

    def __init__(self, world: World, watch: LossWatch) -> None:
        self._world = world
        self._watch = watch
        self._saved: dict[NodeId, Hashable] = {}
        """What each node knew when it last exited."""

    def note_kill(self, node_id: NodeId) -> None:
        """Take note of a node that was killed."""
        self._saved[node_id] = "killed"

    def note_exit(self, node_id: NodeId) -> None:
        """Take note of a node that has just exited by itself."""
        node = self._world.node(node_id)
        self._saved[node_id] = (node.record, is_loading(node), node.rebalancing.is_done)

    def situation(self, moment: str) -> Hashable:
        """Return the cluster's state. Equal ones are taken to have equal futures."""
        world, watch, record = self._world, self._watch, self._watch.record
        absence = None if record is None or record.absence is None else record.absence.is_full_stop
        nodes = tuple(sorted(map(self.describe, world.ids)))
        keys = any(item.is_weak for item in watch.copies.values()), bool(watch.other_clusters.of_strangers)
        return moment, world.etcd_up, record and record.step, absence, nodes, keys

    def describe(self, node_id: NodeId) -> str:
        """Return the state of a node in words."""
        world, record, node = self._world, self._watch.record, self._world.running().get(node_id)
        words = {
            LOADING: node_id in world.loading,
            STOPPING: node_id in world.signalled,
            "file": node_id in world.files,
            "paused": node_id in world.paused,
            "powered-off": node_id in world.powered_off,
            "cut-off": node_id in world.cut_off,
            "no-etcd": node_id in world.cut_from_etcd,
        }
        if record is not None:
            words["member"] = record.place(node_id) is not None
            words["owner"] = record.owner_place(node_id) is not None
            words["former"] = record.former is not None and any(it.id == node_id for it in record.former.places)
            words["drained"] = node_id in record.admin_commands.drained
            words["absent"] = record.absence is not None and node_id in record.absence.ids
        if node is not None:
            words |= {"runs": True, "no-ring": node.record is None, "copies": node.rebalancing.is_copying}
            words["unchecked"] = world.is_checking(node_id)
        saved = self._saved.get(node_id)
        if words["file"] or words.get("unchecked"):
            words["killed"] = saved == "killed"
            if isinstance(saved, tuple):
                last, words["saved-again"], words["saved-in-sync"] = saved
                words["same-stop"] = last is not None and record is not None and last.absence == record.absence
                words["same-ring"] = last is not None and record is not None and last.places == record.places
        return " ".join(word for word, holds in words.items() if holds)
