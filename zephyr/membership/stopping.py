"""Decides whether a stopping node keeps its place in the ring for a warm restart, or hands its data off.

A node with a state folder announces the state `stopping` at its signal, and decides when its shutdown delay is over. It
looks at all members that are going by then, because they stop, leave or are away:

    the going members are                       and                                      the node
    all members that have not exited                                                     proposes a full stop
    some members                                others are away since a full stop        joins that stop
    most members                                the others are silent                    proposes a full stop at last
    of one machine                              the others are alive and hold their      proposes their absence
                                                data, and each slot keeps its quorums
    anything else                                                                        hands its data off

The node waits while the middle column may still come true. etcd accepts only one next record, so two machines cannot
both go away.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import blake2b
from typing import Final, NamedTuple

from zephyr.config import SLOTS, Settings
from zephyr.membership.reconciler import Reconciler
from zephyr.membership.warm_restart import majority
from zephyr.protocol import features
from zephyr.protocol.model import ClusterView, Member, MemberView, NodeId
from zephyr.protocol.versions import needs_version
from zephyr.ring.absence import Absence, MemberGeneration
from zephyr.ring.record import RingRecord
from zephyr.ring.ring import Ring

PATIENCE_SHARE: Final = 0.25
"""Share of the time after the shutdown delay in which a node waits for a better way to stop."""
LAST_CHANCE_SHARE: Final = 0.6
"""The same if data is at stake. The rest of the time is for saving."""


class StopPlan(NamedTuple):
    """How a node should stop: the ring record to propose, or the obstacle and how long to wait for it to pass."""

    record: RingRecord | None = None
    """The record that lets it keep its place, if there can be one now."""
    obstacle: str = ""
    """What prevents the node from keeping its place. If `record` is set, this is only a reason to wait."""
    patience: float = 0.0
    """For which share of its time the node waits for the obstacle to pass."""
    needs_etcd: bool = True
    """False if no member stays that could want another record."""


def with_machine(member: Member, settings: Settings) -> Member:
    """Return this node's member as it announces itself. Only a node that saves names its machine, by a short hash."""
    name = settings.machine or settings.id
    return member.extended(saves=blake2b(name.encode(), digest_size=6).hexdigest()) if settings.state_dir else member


def machine_of(member: Member) -> str:
    """Return the hash that identifies a member's machine. Empty for a member without a state folder."""
    return member.extension("saves")


def no_place(record: RingRecord | None, node_id: NodeId) -> str:
    """Return why a member has no place that it could keep, even in a full stop. Empty if it has one."""
    if record is None or node_id not in record.holder_ids:
        return "it has no place in the ring"
    return needs_version(features.ABSENCES, "keeping a place") if record.cluster_version < features.ABSENCES else ""


def has_handoff_target(reconciler: Reconciler, view: ClusterView) -> bool:
    """Return whether a member stays that can take this node's data. One that is being drained would get it back."""
    if reconciler.record is None or (reconciler.absences.away and reconciler.record.full_stop is not None):
        return False
    return any(row.gossip == "alive" and row.member.state == "serving" for row in running_members(reconciler, view))


def plan_stop(reconciler: Reconciler, view: ClusterView, ring: Ring, since_s: float) -> StopPlan:
    """Decide for this node, whose signal came at the monotonic second `since_s`. `ring` is that of the view."""
    record, settings, away = reconciler.record, reconciler.settings, reconciler.absences.away
    if record is None or not record.places:
        return StopPlan(obstacle="it knows no ring")
    patience = PATIENCE_SHARE if has_handoff_target(reconciler, view) else LAST_CHANCE_SHARE
    if record.version != view.version:
        return StopPlan(obstacle="the ring is changing", patience=1.0)
    if obstacle := no_place(record, settings.id):
        return StopPlan(obstacle=obstacle)
    if obstacle := _why_stop_stands(reconciler):
        return StopPlan(obstacle=obstacle)
    rows = _members(record, view)
    going = [row for row in rows if row.member.state != "serving" and _is_running(row)]
    staying = [row for row in rows if row not in going and not row.is_restarting]
    living = [row for row in staying if not reconciler.proposer.admin_commands.has_exited(row.member.id)]
    if not living:
        stop = full_stop(reconciler, view, going, "every member got its signal")
        if obstacle := _data_at_stake(record, going):
            return StopPlan(stop, obstacle, LAST_CHANCE_SHARE, needs_etcd=False)
        return StopPlan(stop, _unsettled(reconciler, view, going), PATIENCE_SHARE, needs_etcd=False)
    if record.full_stop is not None and away:
        return StopPlan(full_stop(reconciler, view, going, f"{_ids(going)} stopped again"))
    if all(row.gossip == "dead" for row in living) and 2 * len(living) < len(rows):
        stop = full_stop(reconciler, view, going, f"{_ids(living)} silent, and the others got their signal")
        return StopPlan(stop, _unhealthy(living), LAST_CHANCE_SHARE, needs_etcd=False)
    return _plan_absence(reconciler, view, ring, going, staying, since_s=since_s, patience=patience)


def _plan_absence(
    reconciler: Reconciler, view: ClusterView, ring: Ring, going: list[MemberView], staying: list[MemberView], *,
    since_s: float, patience: float,
) -> StopPlan:  # fmt: skip
    """Decide for a node while other members stay."""
    record, settings, away = reconciler.record, reconciler.settings, reconciler.absences.away
    assert record is not None
    if reconciler.swim.member.state == "leaving":
        return StopPlan(obstacle="it hands its data off", patience=patience)
    if record.full_stop is not None:
        return StopPlan(obstacle="the last full stop is not over", patience=patience)
    if record.step != "settled":
        return StopPlan(obstacle="the ring is changing", patience=patience)
    if obstacle := _unhealthy([*staying, *[row for row in going if row.member.state == "leaving"]]):
        return StopPlan(obstacle=obstacle, patience=patience)
    if all(reconciler.progress.report(row.member.id).asked_s < since_s for row in staying):
        return StopPlan(obstacle="no member that stays has answered", patience=patience)  # This may yet be a full stop.
    machine, ids = machine_of(reconciler.swim.member), away.union(row.member.id for row in going)
    others = [row.member.id for row in going if machine_of(row.member) != machine]
    others += sorted(away) if record.absence is not None and record.absence.machine != machine else []
    if others:
        return StopPlan(obstacle=f"{others[0]} stops too, on another machine")
    if not _keeps_quorums(ring, ids, settings):
        return StopPlan(obstacle="some keys would lack a quorum")
    if obstacle := reconciler.objection() or _copying(reconciler, view, staying, since_s):
        return StopPlan(obstacle=obstacle, patience=patience)
    absence = Absence(_generations(reconciler, view, sorted(ids), going), settings.restart_grace, machine)
    return StopPlan(record.with_absence(settings.id, f"restart of {', '.join(absence.ids)}", absence))


def full_stop(
    reconciler: Reconciler, view: ClusterView, going: list[MemberView], why: str, *, hold: bool | None = None
) -> RingRecord:
    """Return the record of a full stop by the members in `going`, in which all members keep their places.

    If `hold` is None, the setting of the current absence is kept.
    """
    record, settings = reconciler.record, reconciler.settings
    assert record is not None
    hold = record.absence is not None and record.absence.hold if hold is None else hold
    absence = Absence(_generations(reconciler, view, record.holder_ids, going), settings.restart_grace, hold=hold)
    return record.with_absence(settings.id, f"full stop: {why}", absence)


def running_members(reconciler: Reconciler, view: ClusterView) -> list[MemberView]:
    """Return the members that run, and have data or are getting some."""
    return [] if reconciler.record is None else [row for row in _members(reconciler.record, view) if _is_running(row)]


def are_all_stopping(reconciler: Reconciler, view: ClusterView) -> bool:
    """Return whether the record has a full stop that leaves no member running."""
    stop = None if reconciler.record is None else reconciler.record.full_stop
    listed = [] if stop is None else [row for row in running_members(reconciler, view) if row.member.id in stop.ids]
    return stop is not None and all(stop.stops(row.member) for row in listed)


def stop_objection(reconciler: Reconciler, view: ClusterView, *, force: bool = False) -> str:
    """Return why this node cannot propose an operator's full stop. Empty if it can. `force` accepts a loss of data."""
    record = reconciler.record
    if record is None or not record.places:
        return reconciler.no_ring_detail()
    if record.cluster_version < features.ABSENCES:
        return needs_version(features.ABSENCES, "a full stop")
    has_exited = reconciler.proposer.admin_commands.has_exited
    rows = [row for row in _members(record, view) if not row.is_restarting and not has_exited(row.member.id)]
    if not rows or are_all_stopping(reconciler, view):
        return "all members have stopped already"
    if obstacle := _why_stop_stands(reconciler):
        return f"the last full stop is not over: {obstacle}. A signal stops a node and keeps its data"
    is_plain = record.step == "settled" and record.full_stop is None
    if not is_plain and any(row.member.version_max < features.STOPS_AT_ANY_STEP for row in rows):
        what = "the ring is changing" if record.full_stop is None else "the last full stop is not over"
        return f"{what}: try again when zephyr health --cluster passes"
    if obstacle := reconciler.objection() or _unhealthy([row for row in rows if row.member.state != "leaving"]):
        return obstacle
    if force:
        return ""
    if unsaved := [row for row in rows if row.member.id in record.holder_ids and not machine_of(row.member)]:
        return f"without --state-dir, the data of {_ids(unsaved)} would be lost"
    return _data_at_stake(record, rows) or ("" if record.step != "settled" else _unsettled(reconciler, view, rows))


def _why_stop_stands(reconciler: Reconciler) -> str:
    """Return why the record of the last full stop must stay as it is. A node that stops then saves with that one.

    Release 0.3 uses its file only in the very same stop. And without etcd, the members that are away may have gone on
    without the members that are back, whose further records would overtake that ring.
    """
    record, away = reconciler.record, reconciler.absences.away
    if record is None or record.full_stop is None or not away:
        return ""
    if record.cluster_version < features.STOPS_AT_ANY_STEP:
        return "members are away, and may run release 0.3"
    return (
        "at most half of the members are back" if reconciler.etcd is None and 2 * len(away) >= len(record.ids) else ""
    )


def _members(record: RingRecord, view: ClusterView) -> list[MemberView]:
    """Return the members that have data, or are getting some."""
    ids = {*record.ids, *record.holder_ids}
    return [row for row in view.members if row.member.id in ids]


def _is_running(row: MemberView) -> bool:
    return row.gossip in ("alive", "suspect") and not row.is_restarting


def _ids(rows: Iterable[MemberView]) -> str:
    return ", ".join(row.member.id for row in rows)


def _generations(
    reconciler: Reconciler, view: ClusterView, node_ids: Collection[NodeId], going: list[MemberView]
) -> tuple[MemberGeneration, ...]:
    """Return the processes that an absence names: those that stop, and for other members none that may be running.

    A member that is listed already stays as it is, because a process that knew no ring has left its file untouched.
    """
    earlier = None if reconciler.record is None else reconciler.record.absence
    epochs = {row.member.id: row.member.epoch for row in view.members}
    for node_id, epoch in epochs.items():
        epochs[node_id] = epoch if reconciler.proposer.admin_commands.has_exited(node_id) else max(0, epoch - 1)
    epochs.update({generation.id: generation.epoch for generation in (() if earlier is None else earlier.lives)})
    epochs.update({row.member.id: row.member.epoch for row in going})
    return tuple(MemberGeneration(node_id, epochs.get(node_id, 0)) for node_id in node_ids)


def _data_at_stake(record: RingRecord, going: list[MemberView]) -> str:
    """Return why a full stop would lose keys that a little more time may save."""
    places, config, lost = record.holders
    if len(places) > 1 and len(lost) > min(config.replicas, len(places) + len(lost)) - majority(record):
        return f"some keys have too few copies since the loss of {', '.join(lost)}: try again when they are copied"
    unsaved = [row for row in going if row.member.state == "leaving" and not machine_of(row.member)]
    is_taken = any(row.member.state == "stopping" for row in going)
    return f"{_ids(unsaved)} cannot save, and may yet hand off" if unsaved and is_taken else ""


def _unsettled(reconciler: Reconciler, view: ClusterView, going: list[MemberView]) -> str:
    """Return a reason to delay a full stop: a ring change or copying is still in progress."""
    record = reconciler.record
    if record is None or reconciler.absences.away:
        return ""
    if record.step != "settled":
        return "" if reconciler.objection() and record.step == "switch" else "the ring is changing"
    return _copying(reconciler, view, going, None)


def _unhealthy(rows: Iterable[MemberView]) -> str:
    """Name a member that cannot be relied on to stay."""
    for row in rows:
        if row.member.state == "leaving":
            return f"{row.member.id} is leaving"
        if row.gossip != "alive" or not row.routable:
            return f"{row.member.id} is {'unreachable' if row.gossip == 'alive' else row.gossip}"
    return ""


def _copying(reconciler: Reconciler, view: ClusterView, rows: Iterable[MemberView], since_s: float | None) -> str:
    """Name a member that may be copying data.

    With `since_s`, that includes a member that has not reported this ring since that time.
    """
    progress = reconciler.progress
    for row in rows:
        node_id = row.member.id
        is_own = node_id == reconciler.settings.id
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
