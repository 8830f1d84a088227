"""Tells which dead members are still down after the cluster has healed, and which have been replaced.

The nodes remember deaths and arrivals (`zephyr.node.member_changes`). A death is a vacancy until its member is back, or
until a node that started later takes its place. Each such node fills one vacancy: that of its own name, or else the
latest. What becomes of that node later is a matter of its own. Evicting a dead member fills nothing.

A member that has saved its state and lost its place leaves a vacancy too, for as long as it is expected back.

One observer is enough, so a node that has restarted gives the same answer as the others. An observer that was paused or
cut off has missed packets, and has seen arrivals late. So the latest packet dates a death, and the earliest sight an
arrival.
"""

from collections.abc import Sequence
from typing import NamedTuple

from zephyr.diagnosis.catalogue import finding
from zephyr.diagnosis.survey import Survey, is_member
from zephyr.documents.cluster import Finding
from zephyr.protocol.model import NodeId

PRESENT_S = 3600.0
"""How long a vacancy is a present fault. After that, the smaller cluster is taken to be intended."""
NODES_DOWN = "nodes-down"


class Vacancies(NamedTuple):
    """The owners that have died or saved their state, and are not back."""

    open: dict[NodeId, float]
    """Those that are not replaced, each with the age of its death."""
    filled: set[NodeId]


def vacancies(survey: Survey) -> Vacancies:
    """Match the deaths that the nodes remember with the later arrivals."""
    drained = survey.own["ring"]["drained"]
    deaths = {
        member: age_s
        for member, age_s in survey.deaths.items()
        if survey.rows[member]["gossip"]["state"] == "dead" and member not in survey.views and member not in drained
    }
    deaths |= {member: age_s for member, age_s in survey.stops.items() if member not in drained}
    filled: set[NodeId] = set()
    for newcomer, arrived_s in sorted(arrivals(survey).items(), key=lambda item: (-item[1], item[0])):
        earlier = [item for item, age_s in deaths.items() if age_s > arrived_s and item not in (*filled, newcomer)]
        namesakes = [item for item in earlier if survey.name(item) == f"{survey.name(newcomer)} ({item})"]
        if earlier:
            filled.add(min(namesakes or earlier, key=lambda item: (deaths[item], item)))
    return Vacancies({member: age_s for member, age_s in deaths.items() if member not in filled}, filled)


def arrivals(survey: Survey) -> dict[NodeId, float]:
    """Return the age of each arrival. A peer's ages are from up to `took_ms` after the survey began."""
    ages_s: dict[NodeId, float] = {}
    for observer, views in survey.views.items():
        for change in views["observations"]["turnover"]:
            if not change["is_death"]:
                age_s = change["age_s"] - survey.entries[observer]["took_ms"] / 1000
                ages_s[change["id"]] = max(age_s, ages_s.get(change["id"], age_s))
    for member in ages_s.keys() & survey.infos.keys():
        uptime_s = survey.infos[member]["uptime_s"] - survey.entries[member]["took_ms"] / 1000
        ages_s[member] = max(ages_s[member], uptime_s)
    return ages_s


def nodes_down(survey: Survey, deaths: Sequence[Finding]) -> Finding:
    """Sum up the findings on the vacancies of a healed cluster."""
    down = {member for found in deaths for member in found["nodes"]}
    total = len(down) + sum(map(is_member, survey.rows.values()))
    dead = down - survey.stops.keys()
    evidence = [f"{survey.names(dead)} did not leave gracefully, and no new node has joined instead"] if dead else []
    evidence += (text for death in deaths if death["code"] == "node-stopped" for text in death["evidence"])
    summary = f"Healed, but {len(down)} of {total} nodes [is/are] down"
    found = finding(survey, NODES_DOWN, down, evidence, summary=summary)
    found["impact"] = deaths[0]["impact"]
    found["next_step"] = " ".join(death["next_step"] for death in deaths)
    found["since_unix_ms"] = min(filter(None, (death["since_unix_ms"] for death in deaths)), default=None)
    found["present"] = found["still_down"] = True
    return found
