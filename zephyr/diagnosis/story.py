"""Tells the latest incident: what happened, who noticed it when, what it cost, and whether it is over.

The times are those of one observer, by its own clock. What the nodes cannot know is left out.
"""

from collections import defaultdict
from collections.abc import Sequence

from zephyr.diagnosis.requests import FAILURES
from zephyr.diagnosis.survey import Survey
from zephyr.documents.cluster import Finding
from zephyr.documents.info import Incident
from zephyr.documents.overview import Period, Story
from zephyr.documents.views import MemberRow, Views
from zephyr.protocol.model import NodeId

TOLD_S = 3600
"""How long after its end an incident is told."""
SAME_MOMENT_S = 2
"""Events so close together are told as one moment."""
UNNOTICED_S = 3
"""A request can fail, and another node can report a loss, this long before the observer sees the first sign."""
SAME_INCIDENT_MS = 30_000
"""Two nodes see the first signs of one incident within this time."""
_VERBS = {
    "exit": "died",
    "silence": "stopped responding",
    "restart": "crashed",
    "partition": "{were} cut off by a network partition",
}


def story(survey: Survey, faults: Sequence[Finding], *, lacks_copies: bool) -> Story | None:
    """Return the incident on which most nodes agree. During a partition there is none: its deaths are not real."""
    observers = _agreeing_observers(survey)
    if not observers or any(found["sides"] for found in faults):
        return None
    return _Narrator(survey, observers).tell(lacks_copies=lacks_copies)


def incident_period(survey: Survey, faults: Sequence[Finding]) -> Period | None:
    """Return the part of this node's timeline that shows the current faults, or else the last incident."""
    starts = [since for found in faults if (since := found["since_unix_ms"])]
    info = survey.infos.get(survey.node_id)
    if info and (began := _began(info["incident"])):
        incident = info["incident"]
        ends_s = incident["gossip_s"], incident["etcd_s"], incident["back_s"], incident["healed_s"]
        until = (incident["last_began_unix_ms"] or began) + round(1000 * max(item or 0 for item in ends_s))
        if not starts:
            return {"from_unix_ms": began, "until_unix_ms": until}
        if min(starts) - until < SAME_INCIDENT_MS:  # It has the first signs of the fault.
            starts.append(began)
    return {"from_unix_ms": min(starts), "until_unix_ms": None} if starts else None


def _agreeing_observers(survey: Survey) -> list[NodeId]:
    """Return the largest group of nodes that tell the same, or else the latest. One that was cut off blames all."""
    told = {node: info["incident"] for node, info in survey.infos.items() if info["incident"]["kind"]}

    def agree(one: Incident, other: Incident) -> bool:
        return one["members"] == other["members"] and abs(_began(one) - _began(other)) < SAME_INCIDENT_MS

    groups = ([node for node, other in told.items() if agree(one, other)] for one in told.values())
    return max(groups, key=lambda group: (len(group), _began(told[group[0]])), default=[])


def _began(incident: Incident) -> int:
    return incident["began_unix_ms"] or 0


class _Narrator:
    """Words one observer's incident."""

    def __init__(self, survey: Survey, observers: Sequence[NodeId]) -> None:
        self._survey = survey
        self._observers = observers
        self._observer = survey.node_id if survey.node_id in observers else observers[0]
        self._incident = survey.infos[self._observer]["incident"]
        self._members = self._incident["members"]
        self._rows = [survey.rows[member] for member in self._members if member in survey.rows]
        self._age_s = (survey.views[self._observer]["now_unix_ms"] - _began(self._incident)) / 1000

    def tell(self, *, lacks_copies: bool) -> Story | None:
        survey, incident = self._survey, self._incident
        back_s, is_of_etcd = incident["back_s"], incident["kind"] == "etcd"
        is_awaited = back_s is None and (is_of_etcd or any(row["in_ring"] and self._is_down(row) for row in self._rows))
        if not is_awaited and self._age_s - (incident["healed_s"] or back_s or 0) > TOLD_S:
            return None
        they_were = "They were" if len(self._members) > 1 else "It was"
        back = "" if back_s is None else f"{they_were} back after {_duration(back_s)}"
        if is_of_etcd:
            who = "The cluster" if len(self._observers) == len(survey.entries) else survey.names(self._observers)
            subject = f"{who} lost contact with etcd {self._when()}."
            return {"subject": subject, "text": _sentences(back, self._requests()), "accused": None}
        is_own = self._observer == survey.node_id
        seen = "" if is_own else f", as {survey.name(self._observer)} saw it"
        is_healing = incident["healed_s"] is None and (lacks_copies or not self._are_ready())
        end = "Not healed yet" if is_awaited or is_healing else self._healing()
        return {
            "subject": f"{self._what_happened()} {self._when()}{seen}.",
            "text": _sentences(self._detection(), back, self._cost(), end),
            "accused": self._members[0] if is_own and incident["gossip_s"] is not None else None,
        }

    def _what_happened(self) -> str:
        by_verb: defaultdict[str, list[NodeId]] = defaultdict(list)
        for member in self._members:
            by_verb[_VERBS.get(self._fate(member), "failed")].append(member)
        return " and ".join(
            f"{self._survey.names(members)} {verb.format(were='were' if len(members) > 1 else 'was')}"
            for verb, members in by_verb.items()
        )

    def _fate(self, member: NodeId) -> str:
        """An incident has one kind for all its members, which is `silence` unless each exit was seen in time."""
        survey, kind = self._survey, self._incident["kind"] or ""
        if kind != "silence":
            return kind
        ends_s = (item["partition_ended_s"] for item in survey.returns(member))
        if any(end_s is not None and end_s < self._age_s for end_s in ends_s) or self._has_accused_observers(member):
            return "partition"
        exits_s = (age_s for signs in survey.signs[member].values() for age_s in signs["exit_ages_s"])
        is_exited = any(signs["exited"] for signs in survey.signs[member].values())
        return "exit" if is_exited or any(age_s < self._age_s + UNNOTICED_S for age_s in exits_s) else kind

    def _has_accused_observers(self, member: NodeId) -> bool:
        """Return whether a member missed the observers while they missed it, which a paused one cannot."""
        info, back_s = self._survey.infos.get(member), self._incident["back_s"]
        if info is None or back_s is None or set(info["incident"]["members"]).isdisjoint(self._observers):
            return False
        age_s = (self._survey.views[member]["now_unix_ms"] - _began(info["incident"])) / 1000
        return -SAME_INCIDENT_MS / 1000 < self._age_s - age_s < back_s - SAME_MOMENT_S

    def _is_down(self, row: MemberRow) -> bool:
        return row["gossip"]["state"] in ("dead", "left") or row["id"] in self._survey.restarting

    def _are_ready(self) -> bool:
        infos = self._survey.infos
        return all(item in infos and infos[item]["ready"] for item in self._members if item in self._survey.entries)

    def _when(self) -> str:
        apart_s = ((self._incident["last_began_unix_ms"] or 0) - _began(self._incident)) / 1000
        first, last = _duration(self._age_s), _duration(self._age_s - apart_s)
        is_one_event = apart_s < SAME_MOMENT_S or {*map(self._fate, self._members)} == {"partition"}
        return f"{first} ago" if is_one_event or first == last else f"between {first} and {last} ago"

    def _detection(self) -> str:
        """Nobody knows when a silence began, so its times count from the suspicion."""
        incident = self._incident
        if incident["gossip_s"] is None:
            return ""
        who = "Gossip" if incident["kind"] == "exit" else "Counting from the first suspicion, gossip"
        noticed = f"{who} noticed after {_duration(incident['gossip_s'])}"
        if incident["etcd_s"] is not None:
            return f"{noticed}, etcd after {_duration(incident['etcd_s'])}"
        has_lease = any(row["etcd"]["state"] == "registered" for row in self._rows)
        return f"{noticed}, etcd not yet" if has_lease and incident["back_s"] is None else noticed

    def _cost(self) -> str:
        """Any node may be the first to know of a loss, or of a reason to expect one."""
        if all(views["data_loss"]["assessed"] and not self._has_loss(views) for views in self._survey.views.values()):
            return ", and ".join(filter(None, ("No slot lost its data", self._requests(begins_sentence=False))))
        return self._requests()

    def _has_loss(self, views: Views) -> bool:
        since = _began(self._incident) - 1000 * UNNOTICED_S
        return any(report["at_unix_ms"] >= since for report in views["data_loss"]["reports"])

    def _requests(self, *, begins_sentence: bool = True) -> str:
        """Only a process that answers, and has run since before the incident, can report on its requests."""
        survey, age_s = self._survey, self._age_s
        some, the = ("Some", "The") if begins_sentence else ("some", "the")
        errors = {
            node: [row for row in info["troubles"] if row["age_s"] <= age_s + UNNOTICED_S]
            for node, info in survey.infos.items()
        }
        if ages_s := [row["age_s"] for rows in errors.values() for row in rows if row["reason"] in FAILURES]:
            if min(ages_s) < SAME_MOMENT_S:
                return f"{some} requests are failing"
            return f"{some} requests failed, the last {_duration(min(ages_s))} ago"
        reporting = {
            node for node, info in survey.infos.items() if node not in self._members and info["uptime_s"] >= age_s
        }
        if not reporting:
            return ""
        others = (survey.rows[member] for member in survey.rows.keys() - reporting - set(self._members))
        who = survey.names(reporting)
        if len(reporting) > 1 and all(self._is_down(row) and (row["gossip"]["since_s"] or 0) > age_s for row in others):
            who = f"{the} other nodes" if self._members else f"{the} nodes"
        return f"{who} refused no {'valid ' if any(errors[node] for node in reporting) else ''}request"

    def _healing(self) -> str:
        """A ring can settle without some data, or with too few nodes or too little memory for all copies."""
        survey, healed_s = self._survey, self._incident["healed_s"]
        is_whole = (
            not self._has_loss(survey.own)
            and (self._incident["owners_left"] or len(survey.own["ring"]["owners"])) >= survey.replicas
            and not any(info["copies_left_out"] for info in survey.infos.values())
        )
        if healed_s is None:
            return "Healed" if is_whole else ""
        return f"{'Healed' if is_whole else 'The ring settled'} in {_duration(healed_s)}"


def _sentences(*parts: str) -> str:
    return " ".join(f"{part}." for part in parts if part)


def _duration(seconds: float) -> str:
    """Return "0.4 s", "42 s", "3 min" or "2 h"."""
    for below_s, unit_s, unit, places in ((9.95, 1, "s", 1), (99.5, 1, "s", 0), (5400, 60, "min", 0)):
        if seconds < below_s:
            return f"{max(0, seconds) / unit_s:.{places}f} {unit}"
    return f"{seconds / 3600:.0f} h"
