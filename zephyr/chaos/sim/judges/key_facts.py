"""Records what really happens to some keys, so that the checker need not guess why one is missing (`KeyFact`)."""

from collections.abc import Iterable
from functools import partial

from zephyr.chaos.checks.calls import Step
from zephyr.chaos.checks.history import History, KeyFact
from zephyr.chaos.mixed.groups import stored_content
from zephyr.chaos.sim.world.contents import body_content, find_body, packed_content, product_key, whole_step
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.protocol.keys import Key, is_group, key_name
from zephyr.protocol.model import NodeId
from zephyr.redis.draft import Draft
from zephyr.redis.groups import GroupDraft
from zephyr.replication.writes import QuorumWrite
from zephyr.ring.slots import key_slot
from zephyr.store.entry import unpack_entry
from zephyr.store.large.head import is_head
from zephyr.store.record import VERSION_BYTES, record_is_tombstone


class KeyFacts:
    """The watched keys of one simulation."""

    def __init__(self, simulation: Simulation, history: History, keys: Iterable[str]) -> None:
        self._simulation = simulation
        self._history = history
        self._names = {product_key(key): key for key in keys}
        self._rings: dict[NodeId, object] = {}
        """The rings of each node when it was last looked at."""
        self._owners: dict[tuple[NodeId, Key], tuple[NodeId, ...]] = {}
        self._unsure: dict[Key, None] = {}
        """The keys whose owners have not agreed since the cluster was last out of sync."""

    def watch(self, simulated: SimulatedNode) -> None:
        """Hear of the evictions of a node that has just started."""
        simulated.node.store.memory.on_evicted = partial(self._on_evicted, simulated.host)

    def _on_evicted(self, node_id: NodeId, key: Key) -> None:
        if key in self._names:
            self._history.add(KeyFact("evicted", self._names[key], node_id, self._simulation.now_s))
            self._simulation.record(node_id, f"evicted {self._names[key]}")

    def note_owners(self, simulated: SimulatedNode) -> None:
        """Record to whom a node sends each key, if that has changed."""
        node_id, rings = simulated.host, simulated.node.coordinator.replica.rings()
        if self._rings.get(node_id) == rings:
            return
        self._rings[node_id] = rings
        for key, name in self._names.items():
            owners = tuple(sorted({owner for ring in rings for owner in ring.owners(key_slot(key))}))
            if owners and owners != self._owners.get((node_id, key)):
                self._owners[node_id, key] = owners
                self._history.add(KeyFact("owners", name, node_id, self._simulation.now_s, owners))

    def note_out_of_sync(self) -> None:
        """Note that the cluster is out of sync."""
        self._unsure = dict.fromkeys(self._names)

    def note_agreements(self) -> None:
        """Record the value of each such key whose owners agree again. All nodes must be in sync."""
        simulation = self._simulation
        if any(item.node.hints.pending for item in simulation.nodes.values()):
            return
        for key in list(self._unsure):
            if step := self._agreed(key):
                del self._unsure[key]
                self._history.add(KeyFact("agreed", self._names[key], "", simulation.now_s, step))

    def _agreed(self, key: Key) -> Step:
        """Return the step that writes what all owners hold, and no other node has replaced. It is empty without one."""
        simulation, slot = self._simulation, key_slot(key)
        nodes = {node_id: item.node for node_id, item in simulation.nodes.items() if not item.stopped}
        stored = {node_id: node.store.stored(slot, key) or b"" for node_id, node in nodes.items()}
        newest = max(stored.values())
        jobs = [job for node in nodes.values() for job in node.requests.running.values()]
        writes = [job for job in jobs if isinstance(job, QuorumWrite) and job.request.key == key]
        if any(job.state == "tail" and job.version > newest[:VERSION_BYTES] for job in writes):
            return ()  # All copies of this write are gone, but it will leave a hint for an owner that is silent.
        if not newest:
            return ("drop",)
        owners = next(iter(nodes.values())).ring.owners(slot)
        if any(stored[owner][:VERSION_BYTES] != newest[:VERSION_BYTES] for owner in owners):
            return ()
        if record_is_tombstone(newest):
            return ("drop",)
        if is_group(key):
            group = GroupDraft(key_name(key), unpack_entry(newest), 0, simulation.settings.value_max)
            return "put", "hash", stored_content(group)
        draft = Draft(unpack_entry(newest), 0, simulation.settings.value_max)
        if not is_head(newest):
            return whole_step("put", packed_content(draft), draft.expires_unix_ms, simulation.now_s)
        body = find_body(simulation, key, newest)
        if body is None:
            return ()
        return whole_step("put", body_content(draft.type_name, body), draft.expires_unix_ms, simulation.now_s)
