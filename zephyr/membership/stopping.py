"""Whether a node that stops may keep its place in the ring.

A node with a state folder announces the state *stopping* at its signal, and decides when its shutdown delay is over.
It looks at all members that stop or are away by then:

    they are                                    and                                      the node
    the whole ring, but for ended processes     the ring is settled                      proposes a full stop
    of one machine                              the others are alive and hold their      proposes their absence
                                                data, and each slot keeps its quorums
    anything else                                                                        hands its data off

It waits while the middle column may still come true. etcd accepts only one next record, so two machines cannot both
go away.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import blake2b
from typing import NamedTuple

from zephyr.config import SLOTS, Settings
from zephyr.membership.cluster import Cluster
from zephyr.protocol.model import ClusterView, Member, MemberView, NodeId
from zephyr.protocol.versions import needs_version
from zephyr.ring.absence import ABSENCE_VERSION, Absence, Life
from zephyr.ring.record import RingRecord
from zephyr.ring.ring import Ring


class Plan(NamedTuple):
    """What a node should do."""

    record: RingRecord | None = None
    """The record that lets it keep its place, if there can be one now."""
    obstacle: str = ""
    """What is in the way. With a record, it is only a reason to wait a little."""
    may_pass: bool = False
    """Whether waiting may remove the obstacle."""


def with_machine(member: Member, settings: Settings) -> Member:
    """Return this node's member as it announces itself. Only a node that saves names its machine, by a short hash."""
    name = settings.machine or settings.id
    return member.extended(saves=blake2b(name.encode(), digest_size=6).hexdigest()) if settings.state_dir else member


def machine_of(member: Member) -> str:
    """Return what the members of one machine have in common. Empty for a member without a state folder."""
    return member.extension("saves")


def lasting_obstacle(record: RingRecord | None, node_id: NodeId) -> str:
    """Return why a member cannot keep its place, whatever the others do. Empty if it may."""
    if record is None or record.place(node_id) is None:
        return "it has no place in the ring"
    if record.cluster_version < ABSENCE_VERSION:
        return needs_version(ABSENCE_VERSION, "keeping a place")
    return "an operator drains it" if node_id in record.orders.drained else ""


def plan_stop(cluster: Cluster, view: ClusterView, ring: Ring, since_s: float) -> Plan:
    """Decide for this node, whose signal came at the monotonic second `since_s`. `ring` is that of the view."""
    record, settings, away = cluster.record, cluster.settings, cluster.absences.away
    if (obstacle := lasting_obstacle(record, settings.id)) or record is None:
        return Plan(obstacle=obstacle)
    if record.full_stop is not None:
        return Plan(obstacle="the last full stop is not over", may_pass=not away)
    if record.step != "settled" or record.version != view.version:
        return Plan(obstacle="the ring is changing", may_pass=True)
    rows = [row for row in view.members if row.in_ring]
    stopping = [row for row in rows if row.member.state == "stopping" and row.gossip in ("alive", "suspect")]
    going = away.union(row.member.id for row in stopping)
    staying = [row for row in rows if row.member.id not in going]
    if all(cluster.proposer.orders.has_exited(row.member.id) for row in staying):
        obstacle = _copying(cluster, view, [row.member.id for row in stopping], None)
        return Plan(full_stop(record, view, settings, "every member got its signal"), obstacle, may_pass=True)
    if obstacle := _unwell(staying):
        return Plan(obstacle=obstacle, may_pass=True)
    if all(cluster.progress.report(row.member.id).asked_s < since_s for row in staying):
        return Plan(obstacle="no member that stays has answered", may_pass=True)  # This may yet be a full stop.
    machine = machine_of(cluster.swim.member)
    others = [row.member.id for row in stopping if machine_of(row.member) != machine]
    others += sorted(away) if record.absence is not None and record.absence.machine != machine else []
    if others:
        return Plan(obstacle=f"{others[0]} stops too, on another machine")
    if not _keeps_quorums(ring, going, settings):
        return Plan(obstacle="some keys would lack a quorum")
    if obstacle := cluster.objection() or _copying(cluster, view, [row.member.id for row in staying], since_s):
        return Plan(obstacle=obstacle, may_pass=True)
    absence = Absence(_lives(record, view, going), settings.restart_grace, machine)
    return Plan(record.with_absence(settings.id, f"restart of {', '.join(absence.ids)}", absence))


def full_stop(record: RingRecord, view: ClusterView, settings: Settings, why: str, *, hold: bool = False) -> RingRecord:
    """Return the record in which all members stop."""
    absence = Absence(_lives(record, view, record.ids), settings.restart_grace, hold=hold)
    return record.with_absence(settings.id, f"full stop: {why}", absence)


def stop_objection(cluster: Cluster, view: ClusterView, *, force: bool = False) -> str:
    """Return why this node cannot propose an operator's full stop. Empty if it can."""
    record = cluster.record
    if record is None or not record.places:
        return cluster.no_ring_detail()
    if record.cluster_version < ABSENCE_VERSION:
        return needs_version(ABSENCE_VERSION, "a full stop")
    if record.full_stop is not None:
        return "the last full stop is not over"
    if record.step != "settled" or record.version != view.version:
        return "the ring is changing: try again when zephyr health --cluster passes"
    rows = [row for row in view.members if row.in_ring and not row.is_restarting]
    if obstacle := cluster.objection() or _unwell(rows):
        return obstacle
    if unsaved := [row.member.id for row in rows if not (force or machine_of(row.member))]:
        return f"without --state-dir, the data of {', '.join(unsaved)} would be lost"
    return _copying(cluster, view, [row.member.id for row in rows], None)


def _lives(record: RingRecord, view: ClusterView, node_ids: Collection[NodeId]) -> tuple[Life, ...]:
    """Return the newest known processes of these members."""
    earlier = {} if record.absence is None else {life.id: life.epoch for life in record.absence.lives}
    members = [row.member for row in view.members if row.member.id in node_ids]
    return tuple(Life(item.id, item.epoch or earlier.get(item.id, 0)) for item in members)


def _unwell(rows: Iterable[MemberView]) -> str:
    """Name a member that cannot be relied on to stay."""
    for row in rows:
        if row.member.state == "leaving":
            return f"{row.member.id} is leaving"
        if row.gossip != "alive" or not row.routable:
            return f"{row.member.id} is {'unreachable' if row.gossip == 'alive' else row.gossip}"
    return ""


def _copying(cluster: Cluster, view: ClusterView, node_ids: Iterable[NodeId], since_s: float | None) -> str:
    """Name a member that copies data. With `since_s`, a member must have denied it since then, for this ring."""
    progress = cluster.progress
    for node_id in node_ids:
        is_own = node_id == cluster.settings.id
        report = progress.own if is_own else progress.report(node_id)
        if report.is_copying:
            return f"{node_id} is copying data"
        if since_s is not None and not is_own and (report.asked_s < since_s or report.ring_version != view.version):
            return f"{node_id} has not confirmed that it holds its data"
    return ""


def _keeps_quorums(ring: Ring, going: frozenset[NodeId], settings: Settings) -> bool:
    """Return whether each slot has enough other owners for reads, writes and updates."""
    count = ring.owners_per_slot
    need = max(settings.quorum(item, count) for item in (settings.read_quorum, settings.write_quorum, "quorum"))
    return all(len(set(owners) - going) >= need for owners in set(ring.owners_of_range(range(SLOTS))))
