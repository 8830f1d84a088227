"""Sums up a survey and its findings for the first screen of `/debug`: a status, a few figures, and a row per member."""

from collections.abc import Sequence

from zephyr.config import SLOTS
from zephyr.diagnosis.catalogue import KINDS
from zephyr.diagnosis.findings import Diagnosis
from zephyr.diagnosis.load import node_loads, total_load
from zephyr.diagnosis.memory import evicting_owners
from zephyr.diagnosis.outlook import request_outlook
from zephyr.diagnosis.ranking import lead
from zephyr.diagnosis.story import incident_period, story
from zephyr.diagnosis.survey import Survey, is_member
from zephyr.documents.cluster import Finding
from zephyr.documents.overview import CopyState, NodeLoad, Overview, OverviewRow, Redundancy, RingRole, Status
from zephyr.documents.views import MemberRow, Views
from zephyr.etcd.reasons import reason_of


def overview(survey: Survey, diagnosis: Diagnosis, slots_by_copies: Sequence[int], needed: int) -> Overview:
    """Return the field `overview`.

    `slots_by_copies` counts the slots with no live copy, with one, and so on. A slot serves with `needed` copies.
    """
    present = [found for found in diagnosis.findings if found["present"]]
    faults = [found for found in present if not found["past"]]
    members = [row for row in survey.rows.values() if _is_shown(row, present)]
    loads = node_loads(survey)
    rows = sorted((_row(survey, row, present, loads.get(row["id"])) for row in members), key=_rank)
    up = sum(_is_up(survey, row) for row in members)
    redundancy = _redundancy(survey, faults, slots_by_copies, needed)
    states = {state for state, slots in zip(redundancy["copy_states"], slots_by_copies, strict=False) if slots}
    status: Status = "healthy"
    summary = f"{'All ' if 1 < up == len(rows) else ''}{up} {'node is' if up == 1 else 'nodes are'} serving"
    if first := lead(survey, diagnosis.findings):
        status, summary = "degraded" if first["still_down"] else first["severity"], first["summary"]
    elif unconfirmed := [node for node, views in survey.views.items() if not _has_all_sources(views)]:
        status, summary = "info", f"Gossip and etcd do not both confirm the ring of {survey.names(unconfirmed)}"
    elif diagnosis.problems or states != {"full"} or any(row["disagrees"] for row in rows):
        status, summary = "info", "The cluster is changing, and no fault is known"
    elif (outlook := request_outlook(survey)).requests != "work":
        status, summary = "info", outlook.sentence.removesuffix(".")
    return {
        "status": status,
        "summary": summary,
        "nodes_up": up,
        "nodes_total": len(rows),
        **redundancy,
        **total_load(survey),
        "agreement": _agreement(survey, rows),
        "members": rows,
        "story": story(survey, faults, lacks_copies=states != {"full"}),
        "incident_period": incident_period(survey, faults),
    }


def _has_all_sources(views: Views) -> bool:
    return views["authority"] == ("gossip" if views["etcd"]["state"] == "off" else "both")


# --- the table --------------------------------------------------------------------------------------------


def _is_shown(row: MemberRow, faults: Sequence[Finding]) -> bool:
    return is_member(row) or any(row["id"] in found["nodes"] for found in faults)


def _is_up(survey: Survey, row: MemberRow) -> bool:
    """Return whether a member has answered, or nothing but its answer is missing."""
    seems_up = row["gossip"]["state"] == "alive" and row["routable"]
    return (seems_up or row["id"] in survey.views) and row["id"] not in survey.restarting


def _row(survey: Survey, row: MemberRow, faults: Sequence[Finding], load: NodeLoad | None) -> OverviewRow:
    member, gossip, etcd = row["id"], row["gossip"]["state"], row["etcd"]["state"]
    fault = next((found for found in faults if member in found["nodes"]), None)
    ring: RingRole = "owner" if row["in_ring"] else "drained" if member in survey.own["ring"]["drained"] else "out"
    is_comparable = etcd in ("registered", "absent") and member not in survey.restarting
    return {
        "id": member,
        "name": survey.name(member),
        "gossip": gossip,
        "gossip_since_s": row["gossip"]["since_s"],
        "etcd": etcd,
        "ring": "restarting" if member in survey.restarting else ring,
        "disagrees": is_comparable and (gossip == "alive") != (etcd == "registered"),
        "severity": fault["severity"] if fault and not fault["past"] else None,
        "still_down": fault is not None and fault["still_down"],
        "note": _note(fault["code"]) if fault else _remark(survey, row, faults),
        "load": load,
    }


def _note(code: str) -> str:
    return KINDS[code].note or code.replace("-", " ")


def _remark(survey: Survey, row: MemberRow, faults: Sequence[Finding]) -> str:
    """Return the note on a member that is not blamed."""
    member = row["id"]
    if any(found["sides"] and member in found["sides"][1] for found in faults):
        return "unreachable from here"
    if member in survey.entries and member not in survey.views:
        return "did not respond"
    return "copying data" if member in survey.infos and survey.infos[member]["slots_pending"] else ""


def _rank(row: OverviewRow) -> tuple[bool, bool, bool, int, str]:
    is_ordinary = row["gossip"] == "alive" and row["ring"] == "owner"
    return not row["disagrees"], not row["severity"], is_ordinary, len(row["name"]), row["name"]  # n10 follows n9.


def _agreement(survey: Survey, rows: Sequence[OverviewRow]) -> str:
    etcd = survey.own["etcd"]
    if etcd["state"] == "off":
        return "No etcd is used"
    if etcd["state"] != "connected":
        return "etcd cannot be used" if reason_of(etcd["reason"]).names_a_cause else "etcd is unreachable"
    disputed = [row["name"] for row in rows if row["disagrees"]]
    if not disputed:
        return "Gossip and etcd agree"
    return f"Gossip and etcd disagree on {disputed[0] if len(disputed) == 1 else f'{len(disputed)} nodes'}"


# --- the figures ------------------------------------------------------------------------------------------


def _redundancy(survey: Survey, faults: Sequence[Finding], slots_by_copies: Sequence[int], needed: int) -> Redundancy:
    """Judge by the slot with the fewest live copies, because the next failures may hit just its owners."""
    owners = [row for row in survey.rows.values() if row["in_ring"]]
    is_on_small_side = any(found["sides"] and found["code"] != "partition" for found in faults)
    if not owners or is_on_small_side or survey.own["authority"] == "none":
        return {"failures_tolerated": None, "redundancy": "unknown from here", "copy_states": []}
    full = min(len(slots_by_copies) - 1, len(owners))
    down = [row for row in owners if not _is_up(survey, row)]

    def state(copies: int) -> CopyState:
        if not 0 < copies < full:
            return "full" if copies else "none"
        return "no-quorum" if down and copies < needed else "reduced"  # An owner that is still copying answers too.

    fewest = next(copies for copies, slots in enumerate(slots_by_copies) if slots)
    degraded = sum(
        row["gossip"]["state"] in ("alive", "suspect") and row["id"] not in survey.restarting for row in down
    )
    spare = min(fewest - degraded, full) - needed  # The copies of degraded owners have been counted as live.
    if survey.own["etcd"]["state"] == "unreachable":  # Then most owners must confirm the ring.
        spare = min(spare, len(owners) - len(down) - (len(owners) // 2 + 1))
    held = {0: "no live copy", 1: "1 copy"}.get(fewest, f"{fewest} copies")
    if fewest < full:
        percent = 100 * slots_by_copies[fewest] // SLOTS
        remark = f"while {f'{percent} %' if percent else slots_by_copies[fewest]} of the slots have {held}"
    else:
        remark = "while a node is suspected" if degraded else f"at once; {_copies_of_keys(survey, faults, fewest)}"
    states = [state(copies) for copies in range(len(slots_by_copies))]
    return {"failures_tolerated": max(0, spare), "redundancy": remark, "copy_states": states}


def _copies_of_keys(survey: Survey, faults: Sequence[Finding], copies: int) -> str:
    """Say what is known of the copies while each slot has all its owners. Each owner evicts by itself."""
    if copies == 1:
        return "each slot has 1 copy"
    if any(found["code"] == "node-too-small" for found in faults):
        return f"many keys have fewer than {copies} copies"
    return f"keys have up to {copies} copies" if evicting_owners(survey) else f"each slot has {copies} copies"
