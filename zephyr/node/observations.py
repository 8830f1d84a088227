"""What a node has observed of other members, beyond their states. It is the evidence for `zephyr.diagnosis`."""

from math import inf
from typing import Final

from zephyr.documents.views import Observations, PeerSigns, Probe
from zephyr.node.control import ControlPlane
from zephyr.protocol.model import ClusterView, Instant, MemberView

EXITS_KEPT_S: Final = 3600.0


def observe(control: ControlPlane, view: ClusterView, now: Instant) -> Observations:
    """Return the signs of trouble with each member that shows any, the latest probes, and who has come and gone."""
    now_s = now.monotonic_s
    peers = [_signs(control, row, now_s) for row in view.members]
    probes: list[Probe] = []
    for target, sent_s, delay_s in control.swim.probe_log.outcomes(now_s):
        # A probe that was lost before the connection came up belongs to an outage that is over.
        if delay_s is not None or sent_s >= control.links.since_s(target, is_up=True, default=-inf):
            delay = None if delay_s is None else round(delay_s, 3)
            probes.append({"id": target, "age_s": round(now_s - sent_s, 3), "delay_s": delay})
    return {
        "peers": [signs for signs in peers if _is_remarkable(signs)],
        "probes": probes,
        "turnover": control.member_changes.changes(now_s, control.stops.first_s()),
        "stops": control.stops.stops(now_s),
        "returns": control.member_changes.returns(now_s),
    }


def is_partitioned(control: ControlPlane, row: MemberView) -> bool:
    """Return whether a member has renewed its lease since gossip declared it dead.

    A process that starts during a partition gets no verdict. For it, the first failure to connect counts.
    """
    if control.etcd is None or row.gossip not in ("dead", "unknown"):
        return False
    lost_s = row.gossip_since_s
    if lost_s is None:
        lost_s = control.links.since_s(row.member.id, is_up=False, default=inf)
    return control.etcd.renewed_after_s(row.member.id) > lost_s


def _signs(control: ControlPlane, row: MemberView, now_s: float) -> PeerSigns:
    node_id = row.member.id
    status = control.swim.status(node_id)
    heard_s = -inf if status is None else status.heard_s
    exits_s: tuple[float, ...] = () if status is None else status.exits_s
    renewed_s = -inf if control.etcd is None else control.etcd.renewed_after_s(node_id)
    down_s = control.links.since_s(node_id, is_up=False, default=inf)
    if status is not None and status.state == "alive":  # A member that has just returned gets time to connect.
        down_s = max(down_s, status.since_s, status.generation_since_s)
    is_exit_seen = status is not None and (status.is_exit_seen or (bool(exits_s) and exits_s[-1] >= heard_s))
    return {
        "id": node_id,
        "exited": row.gossip == "dead" and is_exit_seen,
        "exit_ages_s": [round(now_s - at_s, 3) for at_s in exits_s if now_s - at_s < EXITS_KEPT_S],
        "unheard_s": None if heard_s == -inf else round(now_s - heard_s, 3),
        "disconnected_s": None if down_s == inf else round(now_s - down_s, 3),
        "outlived_verdict": row.gossip == "dead" and is_partitioned(control, row),
        "outlived_connection": renewed_s > down_s,
    }


def _is_remarkable(signs: PeerSigns) -> bool:
    return signs["disconnected_s"] is not None or any(
        (signs["exited"], signs["exit_ages_s"], signs["outlived_verdict"])
    )
