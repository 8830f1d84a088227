"""Names the reason why members are out of reach. Gossip alone cannot tell: to it, they are all dead.

    evidence                                       from the larger side    from the smaller side
    its process was seen to exit, several times    crash-loop              crash-loop
    its process was seen to exit                   node-exited             node-exited
    it has renewed its lease since                 partition               cut-off
    its lease has ended                            node-silent             node-silent
    none of these                                  node-silent             node-silent, without blame

A small side that has also lost etcd is called cut off. A death becomes a past finding once the cluster has healed,
and then says whether its member is still down (`zephyr.diagnosis.vacancies`). So does the stop of a member that is
expected back. At an outvoted node, one finding replaces those on the silent members (`zephyr.diagnosis.outvoted`).
"""

from collections.abc import Iterator

from zephyr.diagnosis.catalogue import KINDS, Cause, finding
from zephyr.diagnosis.survey import APART_MAX_S, Survey
from zephyr.diagnosis.vacancies import NODES_DOWN, PRESENT_S, vacancies
from zephyr.documents.cluster import Finding
from zephyr.documents.views import MemberRow
from zephyr.protocol.model import NodeId

TOLD_S = 3600.0
"""How long a death is reported after the member has lost its place and its lease."""
LOOP_EXITS = 3
LOOP_WINDOW_S = 900.0
"""So many exits in this time are a crash loop. Kubernetes waits up to five minutes between two starts."""
LOOP_OVER_S = 50.0
"""A loop is past if the member runs, and its last exit is so long ago."""
STILL_HEARD_S = 10.0
_DEATHS = {"node-exited": "{nodes} crashed or [was/were] killed", "node-silent": "{nodes} stopped responding"}


def of_absences(survey: Survey, explained: set[NodeId]) -> Iterator[Cause]:
    """Yield the causes for all members that are out of reach, and for those that keep crashing."""
    lost = _lost(survey) - explained
    running = {member for member in lost if _is_running(survey, member)}
    exited = {member for member in lost - running if _exit_observers(survey, member)}
    looping = {member for member in survey.rows if len(_exit_ages_s(survey, member)) >= LOOP_EXITS} - running
    yield from _of_crash_loops(survey, looping, lost)
    yield from _of_deaths(survey, "node-exited", exited - looping)
    yield from _of_silence(survey, lost - exited - looping, running, lost)
    yield from _of_old_vacancies(survey)
    yield from _of_stops(survey)


def _of_silence(survey: Survey, silent: set[NodeId], running: set[NodeId], lost: set[NodeId]) -> Iterator[Cause]:
    may_run = {member for member in silent if _may_run(survey.rows[member])}
    if may_run and (split := _of_split(survey, may_run, running, gone=lost - may_run)):
        yield split
        silent = silent - may_run
    dead = {member for member in silent if _is_dead(survey.rows[member])}
    yield from _of_deaths(survey, "node-silent", dead)


def of_startup_waits(survey: Survey) -> Iterator[Cause]:
    """Yield the cause for the members that nodes have been waiting for since their start, or since a pause."""
    waits = {node_id: wait for node_id, info in survey.infos.items() if (wait := info["startup_wait"])["members"]}
    if awaited := {member for wait in waits.values() for member in wait["members"]} - survey.views.keys():
        stop = "no stop is recorded" if survey.own["etcd"]["state"] == "off" else "etcd knows of no stop"
        evidence = [f"{survey.names(waits)} started or woke without hearing {survey.names(awaited)}, and {stop}"]
        if not any(survey.views[node_id]["outvoted"] for node_id in waits.keys() & survey.views.keys()):
            left_s = min(wait["left_s"] or 0 for wait in waits.values())
            evidence.append(f"The wait ends in {left_s:.0f} s, with --restart-grace")
        found = finding(survey, "members-awaited", awaited, evidence)
        yield Cause(found, awaited | waits.keys())


# --- the state of one member ------------------------------------------------------------------------------


def _is_dead(row: MemberRow) -> bool:
    return row["gossip"]["state"] == "dead"


def _is_listed(row: MemberRow) -> bool:
    """Return whether a member has a place in the ring, or had a lease when etcd last answered."""
    return bool(row["in_ring"] or row["etcd"]["revision"])


def _may_run(row: MemberRow) -> bool:
    return row["etcd"]["state"] == "off" or bool(row["etcd"]["revision"])


def _is_running(survey: Survey, member: NodeId) -> bool:
    """Return whether a member has renewed its lease since gossip's verdict or, without one, since it was lost."""
    signs = survey.signs[member].values()
    if _is_dead(survey.rows[member]):
        return any(item["outlived_verdict"] for item in signs)
    return any(item["outlived_connection"] for item in signs)


def _exit_observers(survey: Survey, member: NodeId) -> list[NodeId]:
    return [observer for observer, signs in survey.signs[member].items() if signs["exited"]]


def _exit_ages_s(survey: Survey, member: NodeId) -> list[float]:
    seen = ([age for age in signs["exit_ages_s"] if age < LOOP_WINDOW_S] for signs in survey.signs[member].values())
    return max(seen, key=len, default=[])


def _lost(survey: Survey) -> set[NodeId]:
    """Return the members that no answering node reaches, apart from those that have stopped in good order.

    On a small side, gossip distrusts itself, and needs minutes for all its verdicts. So once it suspects one member,
    those count too that have been disconnected and unheard.
    """
    reached = _reached_by_peers(survey)
    dead, unheard = set(), set()
    for member, row in survey.rows.items():
        is_stopped = member in survey.restarting or member in survey.stops or row["gossip"]["state"] == "left"
        if member in survey.views or is_stopped:
            continue
        signs = survey.signs[member].get(survey.node_id)
        down_s = None if signs is None else signs["disconnected_s"]
        if member in reached:
            continue
        if _is_dead(row):
            if _is_listed(row) or (row["gossip"]["since_s"] or 0) < TOLD_S:
                dead.add(member)
        elif down_s is not None and not survey.is_heard_within(member, down_s):
            unheard.add(member)
    suspected = (survey.rows[member] for member in dead | unheard if not _exit_observers(survey, member))
    return dead | unheard if any(row["gossip"]["state"] != "alive" and _may_run(row) for row in suspected) else dead


def _reached_by_peers(survey: Survey) -> set[NodeId]:
    """Return the owners to which another answering node sends requests."""
    reached: set[NodeId] = set()
    for observer, views in survey.views.items():
        if observer != survey.node_id:
            cut = {row["id"] for row in views["members"] if not row["routable"]}
            cut.update(signs["id"] for signs in views["observations"]["peers"] if signs["disconnected_s"] is not None)
            reached |= set(views["ring"]["owners"]) - cut
    return reached


def _age_s(survey: Survey, members: set[NodeId]) -> float | None:
    rows = (survey.rows[member] for member in members)
    return max((row["gossip"]["since_s"] or 0 for row in rows if _is_dead(row)), default=None)


# --- partitions -------------------------------------------------------------------------------------------


def _of_split(survey: Survey, lost: set[NodeId], running: set[NodeId], gone: set[NodeId]) -> Cause | None:
    """Return the finding on two sides, unless the `lost` members are a minority that may simply be dead."""
    live = {member for member, row in survey.rows.items() if row["gossip"]["state"] in ("alive", "suspect")}
    members = (live | lost | survey.views.keys()) - gone - set(survey.restarting)
    # A connection outlasts the network by some seconds. It shows nothing until a lease has had time to end.
    linked = {item for item in live - lost if survey.rows[item]["routable"] and (running or item not in survey.entries)}
    here = survey.views.keys() | linked
    there = members - here
    is_owner = survey.node_id in survey.own["ring"]["owners"]
    has_verdict = any(_is_dead(survey.rows[member]) for member in lost)
    if len(here) > len(there) or (len(here) == len(there) and is_owner):
        if not any(survey.rows[member]["gossip"]["state"] in ("dead", "unknown") for member in running):
            return None if len(here) > len(there) or not has_verdict else _of_small_side(survey, here, there)
        found = finding(survey, "partition", lost, _split_evidence(survey, here, lost), age_s=_age_s(survey, lost))
        found["sides"] = [sorted(members - lost), sorted(lost)]
        return Cause(found, members)
    return _of_small_side(survey, here, there) if has_verdict or running else None


def _of_small_side(survey: Survey, here: set[NodeId], there: set[NodeId]) -> Cause:
    age_s, evidence = _age_s(survey, there), list(_split_evidence(survey, here, there))
    has_lost = len(here) < len(there) or survey.node_id not in survey.own["ring"]["owners"]
    if has_lost and len(_renewing(survey, there)) >= len(here):
        found = finding(survey, "cut-off", here, evidence, age_s=age_s)
    elif has_lost and all(views["etcd"]["state"] == "unreachable" for views in survey.views.values()):
        summary = "{nodes} [is/are] cut off from etcd and the other nodes, or those are all down"
        step = f"{KINDS['cut-off'].next_step} If they are down, start them and etcd."
        found = finding(survey, "cut-off", here, evidence, age_s=age_s, summary=summary, next_step=step)
    else:
        found = finding(
            survey, "node-silent", there, evidence, age_s=age_s,
            summary="Either this side is cut off, or {nodes} [is/are] dead",
            next_step="Ask {nodes} directly before you restart anything. If you get an answer, repair the network.",
        )  # fmt: skip
        found["nodes"] = []
        if any(survey.rows[member]["in_ring"] for member in there):
            found["severity"] = "critical"
    found["sides"] = [sorted(here), sorted(there)]
    return Cause(found, here | there)


def _renewing(survey: Survey, members: set[NodeId]) -> list[NodeId]:
    return [
        member
        for member in members
        if any(signs["outlived_verdict"] or signs["outlived_connection"] for signs in survey.signs[member].values())
    ]


def _split_evidence(survey: Survey, here: set[NodeId], there: set[NodeId]) -> Iterator[str]:
    yield f"Reached from here: {survey.names(here)}. Not reached: {survey.names(there)}"
    renewing = _renewing(survey, there)
    if renewing:
        yield f"etcd still gets lease renewals from {survey.names(renewing)}"
    lost_s = {member: _age_s(survey, {member}) or STILL_HEARD_S for member in renewing}
    if heard := [member for member in renewing if survey.is_heard_within(member, min(lost_s[member], STILL_HEARD_S))]:
        yield f"Packets from {survey.names(heard)} still arrive, so only one direction is blocked"
    if unknown := [member for member in there if survey.rows[member]["gossip"]["state"] == "unknown"]:
        yield f"Gossip has never heard {survey.names(unknown)}, so the cause may also be a wrong --advertise"


# --- deaths -----------------------------------------------------------------------------------------------


def _of_crash_loops(survey: Survey, looping: set[NodeId], lost: set[NodeId]) -> Iterator[Cause]:
    ages_s = {member: _exit_ages_s(survey, member) for member in sorted(looping)}
    current = {member for member in looping if member in lost or min(ages_s[member]) < LOOP_OVER_S}
    for members in filter(None, (current, looping - current)):
        evidence = (
            f"{survey.name(member)} has exited {len(ages)} times in the last {max(ages):.0f} s"
            for member, ages in ages_s.items()
            if member in members
        )
        summary = "" if members is current else "{nodes} crashed repeatedly"
        age_s = max(max(ages_s[member]) for member in members)
        found = finding(survey, "crash-loop", members, evidence, age_s=age_s, summary=summary)
        yield Cause(found, members) if members is current else _past(found)


def _of_deaths(survey: Survey, code: str, dead: set[NodeId]) -> Iterator[Cause]:
    current = {member for member in dead if _is_listed(survey.rows[member]) or _is_healing(survey, member)}
    is_short = len(survey.own["ring"]["owners"]) < survey.replicas
    impact = "Each key lacks a copy until another node joins." if is_short else ""
    if not any(survey.rows[member]["in_ring"] or _is_healing(survey, member) for member in dead):
        impact = "The other nodes have taken over [its/their] keys."
    if current:
        evidence = _death_evidence(survey, current)
        found = finding(survey, code, current, evidence, age_s=_age_s(survey, current), impact=impact)
        yield Cause(found, current)
    yield from _of_healed_deaths(survey, code, dead - current)


def _of_old_vacancies(survey: Survey) -> Iterator[Cause]:
    """Yield the members that are still down, although their deaths are too old to be told otherwise."""
    rows = (survey.rows[member] for member in vacancies(survey).open if member not in survey.stops)
    old = {row["id"] for row in rows if not _is_listed(row) and (row["gossip"]["since_s"] or 0) >= TOLD_S}
    exited = {member for member in old if _exit_observers(survey, member)}
    yield from _of_healed_deaths(survey, "node-exited", exited)
    yield from _of_healed_deaths(survey, "node-silent", old - exited)


def _of_healed_deaths(survey: Survey, code: str, dead: set[NodeId]) -> Iterator[Cause]:
    ages_s, filled = vacancies(survey)
    down = dead & ages_s.keys()
    recent = {member for member in down if ages_s[member] < PRESENT_S}
    for members in filter(None, (recent, down - recent)):
        summary, age_s = f"{_DEATHS[code]}, and [is/are] still down", max(ages_s[member] for member in members)
        found = finding(survey, code, members, _death_evidence(survey, members), age_s=age_s, summary=summary)
        found["still_down"] = True
        found["present"] = members is recent
        yield _past(found)
    if replaced := dead & filled:
        yield _past(
            finding(
                survey, code, replaced, _death_evidence(survey, replaced), age_s=_age_s(survey, replaced),
                summary=f"{_DEATHS[code]}, and [has/have] been replaced",
                next_step="If you do not know why, read the log of {nodes}.",
            )
        )  # fmt: skip
    if others := dead - down - filled:
        yield _past(finding(survey, code, others, _death_evidence(survey, others), age_s=_age_s(survey, others)))


def _of_stops(survey: Survey) -> Iterator[Cause]:
    """Yield the members that are expected back, or that could not give up their places, and are not restarting."""
    ages_s = {
        member: age_s
        for member, row in survey.rows.items()
        if row["in_ring"] and row["gossip"]["state"] == "left" and row["etcd"]["state"] != "registered"
        if member not in survey.restarting and (age_s := row["gossip"]["since_s"] or 0) >= APART_MAX_S
    }
    ages_s |= {member: age_s for member, age_s in vacancies(survey).open.items() if member in survey.stops}
    if not ages_s:
        return
    evidence = [f"{survey.names(ages_s)} stopped without handing data off, and no new node has joined instead"]
    found = finding(survey, "node-stopped", ages_s, evidence, age_s=max(ages_s.values()))
    ring = survey.own["ring"]
    if (
        len(ring["owners"]) < survey.replicas
        or ring["step"] != "settled"
        or not ages_s.keys().isdisjoint(ring["owners"])
    ):
        yield Cause(found, ages_s.keys())
    else:
        found["still_down"] = found["present"] = True
        yield _past(found)


def _is_healing(survey: Survey, member: NodeId) -> bool:
    """Return whether the change of the ring that removed a member is under way, or has left too few owners."""
    if len(survey.own["ring"]["owners"]) < survey.replicas:
        return True
    info = survey.infos.get(survey.node_id)
    is_open = info is not None and member in info["incident"]["members"] and info["incident"]["healed_s"] is None
    return is_open and survey.own["ring"]["step"] != "settled"


def _death_evidence(survey: Survey, dead: set[NodeId]) -> Iterator[str]:
    if observers := {observer for member in dead for observer in _exit_observers(survey, member)}:
        yield f"{survey.names(observers)} saw the connections close, and new ones being refused"
    else:
        yield "Pings get no answer by UDP or TCP, and no node saw a process exit"
    for state, words in (("registered", "still lists"), ("absent", "no longer lists")):
        if members := [member for member in dead if survey.rows[member]["etcd"]["state"] == state]:
            yield f"etcd {words} {survey.names(members)}"


def _past(found: Finding) -> Cause:
    found["past"] = True
    found["severity"] = "info"
    found["impact"] = KINDS[NODES_DOWN].impact if found["still_down"] else ""
    return Cause(found)
