"""Watches a simulation, and judges its lost and stale keys by `zephyr.chaos.checks.excuses`.

A scenario calls `look` whenever time has passed. The watch then sees which processes have ended and which members were
removed, and decides whose copies no longer count, and why:

    a node                                                        causes
    is killed, or is removed while it is paused or cut off        owner lost
    stays away for longer than the restart grace                  owner lost
    has no state folder, and a fault cuts its handoff short       owner lost
    has no state folder, and leaves when no other node runs       owner lost
    runs out of time while others could take its data             owner lost, drain timeout ran out
    has saved, and a member that missed that changes the ring     stop missed
    has saved while etcd was down, and is removed                 no owner stayed, for the keys of which that is true
    wakes without half of the ring, which then loses a member     woke alone
    exits without a handoff or loses its place in any other way   none, so no loss is excused by that alone
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Final

from zephyr.chaos.checks.excuses import Excuse, Fact, excuse_for, has_timed_out
from zephyr.chaos.sim.copies import Copies, has_unchecked
from zephyr.chaos.sim.simulator import SimulatedNode, Simulation
from zephyr.node import Node
from zephyr.protocol.model import NodeId
from zephyr.ring.record import Place, RingRecord
from zephyr.ring.ring import Ring, RingMember, build_ring
from zephyr.ring.slots import key_slot

SPREAD_S: Final = 1.0
"""Time in which all members learn of a report."""
LOST: Final[tuple[Fact, ...]] = ("owner lost",)
TIMED_OUT: Final[tuple[Fact, ...]] = ("owner lost", "drain timeout ran out")


def _ring_of(places: Iterable[Place], record: RingRecord) -> Ring:
    members = [RingMember(place.id, place.weight, place.zone) for place in places]
    return build_ring(members, record.config.replicas, record.config.virtual_nodes)


@dataclass
class _Life:
    """One process, its last pause, and what has gone on between its signal and its exit."""

    process: SimulatedNode
    is_over: bool = False
    paused_s: float = inf
    """When its present pause was first seen."""
    has_woken_alone: bool = False
    """Whether it has not had half of the ring within reach since a long pause."""
    awake: set[str] | None = None
    """The addresses of the processes that ran all that time. None before the signal."""
    is_cut_from_etcd: bool = False
    lacked_etcd: bool = False
    """Whether it could not reach etcd itself, and whether no node that stayed could."""
    is_hindered: bool = False
    """Whether there was any fault, or no node stayed."""


class LossWatch:
    """The copies of some keys in one simulation."""

    def __init__(self, simulation: Simulation) -> None:
        self.record: RingRecord | None = None
        """The newest record that a node uses, or the last such."""
        self.clusters: set[int] = set()
        """The times at which those records' clusters were founded."""
        self.copies: dict[bytes, Copies] = {}
        self.is_split = False
        """Whether the scenario has caused a split brain."""
        self.lost_nodes = 0
        """How often the copies of a node have ceased to count."""
        self.excuses: set[Excuse] = set()
        """The rows that a wrong answer has needed."""
        self.to_report: set[bytes] = set()
        """The keys for which those rows demand a report."""
        self._simulation = simulation
        self._ring: Ring = build_ring((), 1, 1)
        self._out: dict[NodeId, RingRecord] = {}
        """Each node that is out of the ring -> the last record that it had in use before."""
        self._lives: dict[NodeId, _Life] = {}

    # --- what the scenario does -------------------------------------------------------------------------

    def note_write(self, copies: Copies) -> None:
        """Take note of an acknowledged write. No earlier loss excuses anything for it."""
        if last := self.copies.get(copies.key):
            copies.earlier = last.earlier | {last.version: last.value}
        self.copies[copies.key] = copies

    def note_lost_file(self, node_id: NodeId) -> None:
        """Take note of a node whose file the scenario has spoiled, or keeps away for too long."""
        self.look()
        self._lose(node_id, LOST)

    @contextmanager
    def forgetting(self) -> Iterator[None]:
        """Enclose a mass deletion, and note the older values that members have had all the while."""
        before = {key: copies.older_values(self._nodes()) for key, copies in self.copies.items()}
        yield
        for key, copies in self.copies.items():
            for node_id, value in copies.older_values(self._nodes()).items() & before[key].items():
                has_place = self.record is not None and self.record.owner_place(node_id) is not None
                (copies.unrepaired if has_place else copies.removed)[node_id] = value

    def note_settled(self) -> None:
        """Forget the losses before a write was at all its owners again. One that the ring has given up is none."""
        self.follow()
        lost = () if self.record is None else self.record.holders.lost
        in_sync = {host for host, node in self._running().items() if node.rebalancing.is_done and host not in lost}
        for copies in self.copies.values():
            if (owners := self.owners(copies.key)) and (copies.holders & in_sync).issuperset(owners):
                copies.facts.clear()
                copies.saved.clear()

    # --- verdicts ---------------------------------------------------------------------------------------

    def excuse_miss(self, key: bytes, *more: Fact) -> Excuse | None:
        """Return why a key may be gone. `more` are the scenario's own facts."""
        return self._use(key, excuse_for("miss", {*self._facts(key, None), *more}))

    def excuse_stale(self, key: bytes, value: bytes) -> Excuse | None:
        """Return why a key may have this older value."""
        return self._use(key, excuse_for("stale", self._facts(key, value)))

    def _facts(self, key: bytes, answer: bytes | None) -> set[Fact]:
        facts = self.copies[key].facts_of(answer) if key in self.copies else set()
        return facts | {"split brain"} if self.is_split else facts

    def _use(self, key: bytes, excuse: Excuse | None) -> Excuse | None:
        if excuse is not None:
            self.excuses.add(excuse)
            if excuse.value.demands_report:
                self.to_report.add(key)
        return excuse

    def unreported(self) -> Iterator[tuple[NodeId, bytes]]:
        """Yield each node and key whose report is missing. A cluster that was founded anew knows of no loss."""
        for node_id, node in self._running().items() if len(self.clusters) == 1 else ():
            reports = node.status(self._simulation.instant()).data_loss.reports
            for key in sorted(self.to_report):
                if not any(report.state_of(key_slot(key)) for report in reports):
                    yield node_id, key

    # --- what the scenario sees -------------------------------------------------------------------------

    def owners(self, key: bytes) -> tuple[NodeId, ...]:
        """Return the owners whose data is read."""
        return self._ring.owners(key_slot(key))

    def follow(self) -> None:
        """Note which nodes have each write. The copies of one that was removed count again when it has a place."""
        nodes = {
            node_id: life.process.node
            for node_id, life in self._lives.items()
            if not life.is_over and not self._is_out(node_id)
        }
        for copies in self.copies.values():
            copies.follow(nodes)

    def _is_out(self, node_id: NodeId) -> bool:
        return node_id in self._out and self.record is not None and self.record.owner_place(node_id) is None

    def look(self) -> None:
        """See what has happened since the last look."""
        simulation = self._simulation
        awake = [item.node for item in simulation.nodes.values() if item.resumes_s <= simulation.now_s]
        if records := [node.record for node in awake if node.record is not None]:
            self._note_record(max(records, key=lambda record: record.version))
        for node_id, life in self._lives.items():
            if life.process.resumes_s > simulation.now_s:
                life.paused_s = min(life.paused_s, simulation.now_s)
            elif life.paused_s < inf or life.has_woken_alone:
                self._note_waking(node_id, life)
            if not life.is_over and life.process.signalled_s < inf:
                self._note_stopping(node_id, life)
            if not life.is_over and life.process.stopped:
                self._note_end(node_id, life)
        for node_id, process in simulation.nodes.items():
            if node_id not in self._lives or self._lives[node_id].process is not process:
                self._lives[node_id] = _Life(process)

    def _note_waking(self, node_id: NodeId, life: _Life) -> None:
        simulation, settings = self._simulation, self._simulation.settings
        was_long = bool(settings.state_dir) and simulation.now_s - life.paused_s > settings.lease_ttl / 2
        voters = () if life.process.node.record is None else life.process.node.record.voters
        heard = [item for item in voters if simulation.is_running(item) and simulation.is_open(node_id, item)]
        is_alone = not life.is_over and 2 * len(heard) < len(voters)
        life.has_woken_alone, life.paused_s = (life.has_woken_alone or was_long) and is_alone, inf

    def _note_stopping(self, node_id: NodeId, life: _Life) -> None:
        simulation, others = self._simulation, self._lives.keys() - {node_id}
        paused = {item.address for item in simulation.nodes.values() if item.resumes_s > simulation.now_s}
        awake = {item.address for item in simulation.nodes.values()} - paused
        life.awake = awake if life.awake is None else life.awake & awake
        life.is_cut_from_etcd |= not (simulation.settings.etcd and simulation.etcd_reachable(node_id))
        staying = self._staying()
        is_unreachable = bool(staying) and not any(map(simulation.etcd_reachable, staying))
        life.lacked_etcd |= bool(simulation.settings.etcd) and (is_unreachable or not simulation.etcd_up)
        is_cut = bool(simulation.cuts or simulation.cut_from_etcd) or not simulation.etcd_up
        life.is_hindered |= is_cut or bool(paused) or not staying or not others.issubset(simulation.nodes)

    def _note_end(self, node_id: NodeId, life: _Life) -> None:
        simulation, process = self._simulation, life.process
        self.follow()
        life.is_over = True
        if process.exited_s == inf:
            self._lose(node_id, LOST)
            return
        self._note_stopping(node_id, life)
        record = process.node.record
        absence = None if record is None else record.absence
        stop = absence.stop if absence is not None and absence.stops(process.node.member) else ""
        for copies in self.copies.values() if node_id in simulation.files else ():
            copies.save(node_id, stop, self.owners(copies.key))
        if process.has_handed_off or stop:
            return
        if self._has_timed_out(process):
            is_handing_off = record is not None and record.place(node_id) is None
            self._lose(node_id, TIMED_OUT if is_handing_off or self._staying() or not self._has_saved(node_id) else ())
        elif node_id not in simulation.files:
            self._lose(node_id, LOST if life.is_hindered and not simulation.settings.state_dir else ())

    def _note_record(self, record: RingRecord) -> None:
        last = self.record
        if last is not None and last.version == record.version:
            return
        self.clusters.add(record.created_unix_ms)
        if last is not None:
            self._note_change(last, record)
        places = record.former.places if record.step == "copy" and record.former is not None else record.places
        self.record, self._ring = record, _ring_of(places, record)
        for node_id, known in list(self._out.items()):
            if record.owner_place(node_id) not in (None, known.owner_place(node_id)):
                self._note_return(node_id, record)

    def _note_return(self, node_id: NodeId, record: RingRecord) -> None:
        """Decide which older values of a node that was removed have no witness against them."""
        known = self._out.pop(node_id)
        stayed = {place.id for place in record.places if place.since <= known.number}
        before, ring = _ring_of(known.holders.places, known), _ring_of(record.places, record)
        for copies in self.copies.values():
            if node_id in copies.removed:
                is_alone = len(copies.removed) == 1 and not copies.unchecked
                value = copies.removed.pop(node_id)
                witnesses = stayed.intersection(before.owners(copies.slot), ring.owners(copies.slot))
                if not (is_alone and witnesses):
                    copies.unchecked.add(value)

    def _note_change(self, last: RingRecord, record: RingRecord) -> None:
        for node_id, life in self._lives.items():
            if life.has_woken_alone and not set(last.voters).issubset(record.voters):
                self._lose_as_last_seen(node_id, ("woke alone",))  # It may have dropped its values already.
        if record.full_stop is not None and last.full_stop is None:
            nodes = self._nodes()
            for node_id in self._lives:
                if node_id not in nodes or has_unchecked(nodes[node_id]):  # It was away, so its file cannot vote.
                    self._lose(node_id, ())
        if (record.step, record.holder_ids) != (last.step, last.holder_ids):
            self._note_new_holders(last, record)

    def _note_new_holders(self, last: RingRecord, record: RingRecord) -> None:
        for node_id, life in self._lives.items():
            is_removed = node_id in last.holder_ids and record.owner_place(node_id) is None
            if is_removed:
                self._out[node_id] = min(last, life.process.node.record or last, key=lambda item: item.number)
            if self._has_saved(node_id) and self._is_stop_missed(life, last, record.by):
                self._lose(node_id, ("stop missed",))
            elif is_removed:
                self._note_removal(node_id, life)

    def _is_stop_missed(self, life: _Life, record: RingRecord, by: NodeId) -> bool:
        """Return whether etcd and the node that changes a ring have missed a stop, and half of that ring runs."""
        author, running = self._lives.get(by), self._running()
        has_missed = life.is_cut_from_etcd and author is not None and author.process.address not in (life.awake or ())
        return has_missed and 2 * len(running.keys() & record.voters) >= len(record.voters)

    def _note_removal(self, node_id: NodeId, life: _Life) -> None:
        simulation, process = self._simulation, life.process
        is_paused = process.resumes_s > simulation.now_s
        if not process.stopped and (is_paused or any(node_id in pair for pair in simulation.cuts)):
            self._lose(node_id, LOST)
        elif self._has_saved(node_id):
            if simulation.now_s > process.signalled_s + simulation.settings.restart_grace:
                self._lose(node_id, LOST)
            else:
                self._lose(node_id, (), without_owner=("no owner stayed",) if life.lacked_etcd else ())
        elif not process.stopped and process.node.swim.is_leaving:
            if self._staying():
                self._lose(node_id, TIMED_OUT if self._has_timed_out(process) else ())
            else:
                self._lose(node_id, () if simulation.settings.state_dir else LOST)
        for copies in self.copies.values() if is_paused else ():
            if node_id in copies.unrepaired:
                copies.removed[node_id] = copies.unrepaired.pop(node_id)

    def _lose(self, node_id: NodeId, causes: tuple[Fact, ...], *, without_owner: tuple[Fact, ...] = ()) -> None:
        """Take note of a node whose copies no longer count. The keys whose owners are all down get further causes."""
        self.follow()
        self._lose_as_last_seen(node_id, causes, without_owner)

    def _lose_as_last_seen(
        self, node_id: NodeId, causes: tuple[Fact, ...], without_owner: tuple[Fact, ...] = ()
    ) -> None:
        self.lost_nodes += 1
        others = {host: node for host, node in self._nodes().items() if host != node_id}
        for copies in self.copies.values():
            owners = self.owners(copies.key)
            copies.lose(node_id, causes + (without_owner if others.keys().isdisjoint(owners) else ()), owners, others)

    def _has_timed_out(self, process: SimulatedNode) -> bool:
        return has_timed_out(self._simulation.now_s - process.signalled_s, self._simulation.settings.drain_timeout)

    def _has_saved(self, node_id: NodeId) -> bool:
        """Return whether a node's last process has exited by itself, and its file is on the disk."""
        return self._lives[node_id].process.exited_s < inf and node_id in self._simulation.files

    def _nodes(self) -> dict[NodeId, Node]:
        """Return the nodes that run or are paused."""
        return {host: item.node for host, item in self._simulation.nodes.items() if not item.stopped}

    def _running(self) -> dict[NodeId, Node]:
        return {host: node for host, node in self._nodes().items() if self._simulation.is_running(host)}

    def _staying(self) -> list[NodeId]:
        return [host for host in self._running() if self._simulation.nodes[host].signalled_s == inf]
