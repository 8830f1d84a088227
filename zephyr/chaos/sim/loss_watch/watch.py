"""Follows the ring and the processes of a simulation, and tells the copies of each watched key what has happened.

A scenario calls `look` whenever time has passed, and `follow` after its writes. After `reading`, it asks for an excuse
for each wrong answer, and at last has the `reports` judged.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

from zephyr.chaos.checks.excuses import Anomaly, Excuse, Fact, excuse_for, needs_report
from zephyr.chaos.sim.loss_watch.concurrent_clusters import ConcurrentClusters
from zephyr.chaos.sim.loss_watch.copies import LOST, NO_CAUSE, Cause, Copies
from zephyr.chaos.sim.loss_watch.lives import NO_OWNER_STAYED, STOP_MISSED, Life
from zephyr.chaos.sim.loss_watch.reports import Reports
from zephyr.chaos.sim.loss_watch.sync_state import SyncState, is_loading
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.membership.removals import leaving_ids
from zephyr.node import Node
from zephyr.protocol.model import NodeId
from zephyr.ring.record import Place, RingRecord
from zephyr.ring.ring import Ring, RingMember, build_ring
from zephyr.ring.slots import key_slot
from zephyr.store.ghosts import just_below

FULL_REPLICAS: Final = 3


def _ring_of(places: Iterable[Place], record: RingRecord) -> Ring:
    members = [RingMember(place.id, place.weight, place.zone) for place in places]
    return build_ring(members, record.config.replicas, record.config.virtual_nodes)


class LossWatch:
    """The copies of some keys in one simulation."""

    def __init__(self, simulation: Simulation) -> None:
        self.record: RingRecord | None = None
        """The newest record that a node uses, or the last such."""
        self.copies: dict[bytes, Copies] = {}
        self.excuses: set[Excuse] = set()
        """The rows that wrong answers have needed."""
        self.reports = Reports(simulation)
        self.other_clusters = ConcurrentClusters(simulation)
        self._simulation = simulation
        self._rings: tuple[Ring, ...] = (build_ring((), 1, 1),)
        """Those of the record. The first is the one whose owners are read."""
        self._emptied: tuple[Ring, ...] = ()
        """If the record has no member: the rings before it. The last member removes itself just before it exits."""
        self._out: dict[NodeId, RingRecord] = {}
        """Each node that is out of the ring -> the last record that it had in use before."""
        self._lives: dict[NodeId, Life] = {}
        self._unhealed: dict[NodeId, tuple[Ring, ...]] = {}
        """Each node that was killed, or removed while unresponsive, since the cluster last healed -> its rings."""
        self._is_healed = self._is_reading = self._has_mass_deletions = False
        self._has_news = False
        """Whether something has happened that the copies have yet to follow."""

    # --- what the scenario does -------------------------------------------------------------------------

    def note_write(self, copies: Copies) -> None:
        """Take note of an acknowledged write. No earlier loss excuses anything for it."""
        if last := self.copies.get(copies.key):
            copies.earlier = last.earlier | {last.version: last.value}
        copies.cluster = 0 if self.record is None else self.record.created_unix_ms
        self.copies[copies.key] = copies

    def note_lost_file(self, node_id: NodeId) -> None:
        """Take note of a node whose file the scenario has spoiled, or that it evicts or keeps away for too long."""
        self.look()
        if (life := self._lives.get(node_id)) is not None and life.is_over:
            life.is_file_spoiled = True
        self.other_clusters.note_spoiled_file(node_id)
        self._lose(node_id, LOST)
        self.follow()

    @contextmanager
    def forgetting(self) -> Iterator[None]:
        """Enclose a mass deletion, and note which nodes have lacked a write all the while."""
        yield
        self.follow()
        self._has_mass_deletions = True
        self._note_mass_deletion({item: node for item, node in self._nodes().items() if not self._is_out(item)})

    def _note_mass_deletion(self, members: dict[NodeId, Node]) -> None:
        nodes = self._nodes()
        removed = {node_id: node for node_id, node in nodes.items() if self._lives[node_id].was_removed}
        for copies in self.copies.values():
            copies.note_mass_deletion(members, removed)
        self._has_news = True

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Enclose the reads that are judged next. No excuse ends meanwhile, because a repair may overtake an answer."""
        self.follow()
        self._is_reading = True
        yield
        self.follow()
        self._is_reading, self._has_news = False, True

    # --- verdicts ---------------------------------------------------------------------------------------

    def excuse_miss(self, key: bytes, *more: Fact) -> set[Excuse]:
        """Return the rows by which a key may be gone. `more` are the scenario's own facts."""
        copies, facts = self.copies[key], set(more)
        if copies.holders and not self._is_healed:
            facts.add("nothing dropped yet")
        return self._excuse("miss", copies, facts | copies.facts)

    def excuse_stale(self, key: bytes, value: bytes) -> set[Excuse]:
        """Return the rows by which a key may have this older value."""
        copies, facts = self.copies[key], set(self.copies[key].facts)
        if value in copies.older:
            facts.add("older copy left")
        if self._simulation.settings.replicas == 1:
            facts.add("one replica")
            if value in copies.out_of_ring:
                facts |= {"deletions forgotten", "sole owner removed"}
        if self._has_full_protection:
            facts.discard("founder")
        return self._excuse("stale", copies, facts)

    def _excuse(self, anomaly: Anomaly, copies: Copies, facts: set[Fact]) -> set[Excuse]:
        """A row may excuse the whole answer. Otherwise, each copy that was missing in some lapse needs one."""
        found: list[set[Excuse]] = []
        for causes in ([NO_CAUSE], *copies.lapses):
            rows = [row for cause in causes if (row := excuse_for(anomaly, facts | cause))]
            found += [set(rows)] if len(rows) == len(causes) else []
        excuses = min(found, key=lambda rows: (len(rows), sorted(row.name for row in rows)), default=set())
        self.excuses |= excuses
        if excuses and needs_report(anomaly, facts):
            self.reports.due[copies.key] = copies.cluster
        return excuses

    # --- what the scenario sees -------------------------------------------------------------------------

    def owners(self, key: bytes) -> tuple[NodeId, ...]:
        """Return the owners whose data is read."""
        return self._rings[0].owners(key_slot(key))

    def follow(self) -> None:
        """Look, and also note which nodes have each write."""
        self._has_news = True
        self.look()

    def look(self) -> None:
        """See what has happened since the last look."""
        simulation = self._simulation
        awake = {host: item.node for host, item in simulation.nodes.items() if item.resumes_s <= simulation.now_s}
        records = {host: node.record for host, node in awake.items() if node.record is not None}
        for cluster, fact in self.other_clusters.look(records):
            self.reports.forget(cluster)
            for copies in self.copies.values():
                copies.facts |= {fact} if copies.cluster == cluster else set()
        if records:
            self._note_record(max(records.values(), key=lambda record: record.version))
        for node_id, life in self._lives.items():
            if not life.is_over:
                life.look(self.record)
                if life.process.stopped:
                    self._note_end(node_id, life)
        for node_id, process in simulation.nodes.items():
            if node_id not in self._lives or self._lives[node_id].process is not process:
                self._lives[node_id] = Life(simulation, process, self._lives.get(node_id))
        if self._has_news or not self._is_healed:
            self._follow_copies()

    def _see_copies(self) -> None:
        """Note who has got a write. A node that is out of the ring gets none that counts."""
        lives = self._lives.items()
        nodes = {node_id: it.process.node for node_id, it in lives if not it.is_over and not self._is_out(node_id)}
        for copies in self.copies.values():
            copies.see(nodes, self)

    def _is_out(self, node_id: NodeId) -> bool:
        return node_id in self._out and self.record is not None and self.record.owner_place(node_id) is None

    def _follow_copies(self) -> None:
        nodes, in_sync = self._nodes(), self._in_sync()
        members = () if self.record is None else self.record.ids
        was_healed, self._is_healed = self._is_healed, bool(members) and in_sync.issuperset(members)
        if not self._has_news and was_healed == self._is_healed:
            return
        self._has_news = False
        self._see_copies()
        deletions = {copies.version for copies in self.copies.values() if copies.value is None}
        deletions |= {*map(just_below, deletions)}  # The ghost of a node that has only heard of the version.
        for key, copies in self.copies.items():
            if self._has_mass_deletions:
                copies.note_forgotten(deletions, self)
            copies.follow(nodes, self.owners(key), in_sync, self)
        if self._is_healed and not self._is_reading:
            self._unhealed.clear()
            for copies in self.copies.values():
                copies.heal(nodes)

    def _in_sync(self) -> set[NodeId]:
        """Return the nodes that run in the newest ring, if that is settled, and have neither to fetch nor to drop."""
        record = self.record
        if record is None or record.step != "settled":
            return set()
        return {
            host
            for host, node in self._nodes().items()
            if self._simulation.is_running(host)
            and (node.record is not None and node.record.version == record.version)
            and not (node.rebalancing.is_copying or is_loading(node))
        }

    # --- what the copies ask (`SyncStates`) --------------------------------------------------------------

    @property
    def _has_full_protection(self) -> bool:
        """Whether the manual allows an old value only after the loss of a bare majority that had the write."""
        settings = self._simulation.settings
        return bool(settings.etcd) and settings.replicas >= FULL_REPLICAS

    @property
    def lost_holders_max(self) -> float:
        """The most owners that may have acknowledged a write which an older value replaces after their loss."""
        return self._simulation.settings.replicas // 2 + 1 if self._has_full_protection else inf

    def sync_state(self, node_id: NodeId, slot: int) -> SyncState:
        """Return that of a node's copy of a slot."""
        life = self._lives.get(node_id)
        return SyncState.NONE if life is None else life.sync_state(slot, self.record)

    def last_node(self, node_id: NodeId) -> Node:
        """Return the core of a node's last process, which may have ended."""
        return self._lives[node_id].process.node

    def deciders(self, slot: int) -> list[NodeId]:
        """Return the nodes that may decide a slot alone if its other owners are lost.

        With one replica, a removed node keeps its values. Without etcd, it may never learn of its removal.
        """
        settings, nodes = self._simulation.settings, self._nodes()
        return [
            node_id
            for node_id, life in self._lives.items()
            if life.sync_state(slot, self.record) == SyncState.IN_SYNC
            or (node_id in nodes and (settings.replicas == 1 or (not settings.etcd and life.has_in_sync(slot))))
        ]

    def confirmations(self, owner_count: int) -> int:
        """Return N-W+1, which is how many owners must confirm a value."""
        settings = self._simulation.settings
        return owner_count - settings.quorum(settings.write_quorum, owner_count) + 1

    # --- processes --------------------------------------------------------------------------------------

    def _note_end(self, node_id: NodeId, life: Life) -> None:
        self._see_copies()
        life.is_over = self._has_news = True
        if (cause := life.cause_at_end()) is not None:
            self._lose(node_id, cause, is_fatal=life.was_killed)
        rebalancing = life.process.node.rebalancing
        for copies in self.copies.values():
            is_fetching = rebalancing.owns(copies.slot) and life.sync_state(copies.slot, self.record) == SyncState.NONE
            copies.end(node_id, has_saved=life.has_saved, is_fetching=is_fetching)

    def _lose(self, node_id: NodeId, cause: Cause, *, without_owner: Cause = NO_CAUSE, is_fatal: bool = False) -> None:
        """Take note of a node whose copies no longer count. The keys whose owners are all down get a further cause."""
        others = self._nodes().keys() - {node_id}
        self._has_news = True
        self.reports.allow(node_id, self._rings + self._emptied)
        for key, copies in self.copies.items():
            copies.lose(node_id, cause | without_owner if others.isdisjoint(self.owners(key)) else cause)
        if is_fatal:
            self._unhealed[node_id] = self._unhealed.get(node_id, ()) + self._rings
            for copies in self.copies.values():
                if self._has_lost_two_owners(copies.slot):
                    copies.facts.add("second owner lost")

    def _has_lost_two_owners(self, slot: int) -> bool:
        lost = self._unhealed.items()
        return sum(any(node_id in ring.owners(slot) for ring in rings) for node_id, rings in lost) > 1

    def _nodes(self) -> dict[NodeId, Node]:
        """Return the nodes that run or are paused."""
        return {host: item.node for host, item in self._simulation.nodes.items() if not item.stopped}

    def _staying(self) -> set[NodeId]:
        """Return those of them that have had no signal, and are not leaving."""
        processes = self._simulation.nodes
        return {
            host for host, it in self._nodes().items() if processes[host].signalled_s == inf and not it.swim.is_leaving
        }

    # --- the ring ---------------------------------------------------------------------------------------

    def _note_record(self, record: RingRecord) -> None:
        last = self.record
        if last is not None and last.version == record.version:
            return
        self._see_copies()
        if last is not None:
            self._note_change(last, record)
        former = () if record.former is None else (_ring_of(record.former.places, record),)
        ring = _ring_of(record.places, record)
        self.record, self._has_news = record, True
        self._emptied = () if record.places else self._rings
        self._rings = (*former, ring) if record.step == "copy" else (ring, *former)
        for node_id, known in list(self._out.items()):
            if record.owner_place(node_id) not in (None, known.owner_place(node_id)):
                del self._out[node_id]
        if self._has_mass_deletions and record.config.replicas == 1 and last is not None and leaving_ids(last):
            self._note_mass_deletion({})  # The new owners have got the deletions of a node that leaves.
        for node_id in self._unhealed:
            if not self._simulation.is_running(node_id):  # It may get further slots before anybody knows.
                self.reports.allow(node_id, self._rings)

    def _note_change(self, last: RingRecord, record: RingRecord) -> None:
        author = self._lives.get(record.by)
        has_changed = (record.step, record.holder_ids) != (last.step, last.holder_ids)
        for node_id, life in self._lives.items():
            is_holder = node_id in last.holder_ids
            if is_holder and has_changed and author is not None and life.was_missed_by(author, last.voters):
                self._lose(node_id, STOP_MISSED)
            if last.owner_place(node_id) not in (None, record.owner_place(node_id)):
                self._note_removal(node_id, life, last, record)

    def _note_removal(self, node_id: NodeId, life: Life, last: RingRecord, record: RingRecord) -> None:
        own = life.process.node.record
        is_behind = own is not None and own.created_unix_ms == last.created_unix_ms and own.number < last.number
        self._out[node_id] = own if own is not None and is_behind else last
        if record.created_unix_ms != last.created_unix_ms:
            self.reports.allow(node_id, self._rings)  # Nobody has removed it: its ring was replaced.
        elif life.is_unresponsive:
            life.was_removed = True
            self._lose(node_id, LOST, is_fatal=True)
        elif node_id in last.holder_ids:
            cause = life.cause_at_removal(is_awaited=self._is_awaited(node_id, last))
            if cause is not None:
                life.was_removed = True
                self._lose(node_id, cause, without_owner=NO_OWNER_STAYED if life.has_saved_without_etcd else NO_CAUSE)
        if node_id in record.holders.lost:
            self.reports.allow(node_id, self._rings)
        if last.config.replicas > 1:
            for key, copies in self.copies.items():
                if node_id in (owners := self.owners(key)) and all(self._may_return(item, record) for item in owners):
                    copies.facts.add("all owners removed")

    def _may_return(self, node_id: NodeId, record: RingRecord) -> bool:
        """Return whether a node has no place, but still has its file, or a process that is not about to exit."""
        has_data = node_id in self._staying() or node_id in self._simulation.files
        return has_data and record.owner_place(node_id) is None

    def _is_awaited(self, node_id: NodeId, record: RingRecord) -> bool:
        """Return whether a member of a full stop has a slot with too few owners back, and no new id takes over."""
        back = self._staying()
        if record.full_stop is None or not back.issubset(record.ids):
            return False
        ring = _ring_of(record.places, record)
        groups = {ring.owners(slot) for slot in ring.slots_of(node_id)}
        return any(len(back.intersection(owners)) < self.confirmations(len(owners)) for owners in groups)
