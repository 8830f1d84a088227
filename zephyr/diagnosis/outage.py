"""Tells whether requests at this node fail, and lets all findings agree with that. It needs no traffic to know.

A key can do without so many of its owners, and no more. Each zone, or else each node, holds at most one of its copies.

    an owner is    if                                                               too many of them mean
    down           it is stopped, gets no requests, or its ring is not confirmed    requests fail
    doubtful       it did not respond, is catching up, or has a wrong clock         requests may fail

The findings are worded for a fault that comes alone, so most say that requests work. While requests fail or may fail,
none keeps such words: only a critical finding, or a report of lost data, still has its own `impact`. While they fail,
their cause is critical, and so leads.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from zephyr.diagnosis.catalogue import finding, has_trait
from zephyr.diagnosis.ranking import rank
from zephyr.diagnosis.requests import failing_reasons
from zephyr.diagnosis.survey import APART_MAX_S, Survey, ring_of
from zephyr.diagnosis.traits import Trait
from zephyr.documents.cluster import Finding
from zephyr.protocol.model import NodeId

UNCONFIRMED_S = 1.0
"""A request waits so long for a confirmation."""
FAILING = "Some requests are failing."
_OF_FLUSHES = {"cannot-flush", "flush-unconfirmed"}
_OF_OWNERS = {"unavailable", "outcome-unknown"}
"""The reasons for which requests fail when owners do not answer. Load has others."""


def with_outage(survey: Survey, findings: Sequence[Finding]) -> tuple[list[Finding], str]:
    """Return the findings as they stand beside failing requests, and a sentence on those, if there may be any.

    Their cause absorbs the finding `requests-failing`.
    """
    owners = _Owners(survey, findings)
    failing = next((found for found in findings if found["code"] == "requests-failing"), None)
    outage = owners.outage()
    if (outage or failing) and (cause := _cause(survey, findings, owners)):
        _blame(cause, outage, owners)
        if failing is not None:
            cause["evidence"].append(failing["evidence"][0])
        findings = [cause, *(found for found in findings if found is not failing and found is not cause)]
    if impact := outage or (FAILING if failing else owners.doubt()):
        for found in findings:
            if found["severity"] != "critical" and not has_trait(found["code"], Trait.LOST_DATA):
                found["impact"] = impact
    return list(findings), impact


class _Owners:
    """The members of this node's ring, by what they do for its requests."""

    def __init__(self, survey: Survey, findings: Sequence[Finding]) -> None:
        self._survey = survey
        self._zones = {member: row.get("zone") for member, row in survey.rows.items() if row["in_ring"]}
        self._copies = min(survey.replicas, len(self._zones))
        info = survey.infos.get(survey.node_id)
        self._needed = (info and info["copies_needed"]) or self._copies // 2 + 1
        self._off_clock = {member for found in findings if found["code"] == "wrong-clock" for member in found["nodes"]}
        self.absent = set(filter(self._is_absent, self._zones))
        unconfirmed = set(filter(self._is_unconfirmed, self._zones)) - self.absent
        self.unconfirmed = {member for member in unconfirmed if ring_of(survey.views[member]) == ring_of(survey.own)}
        """One with another ring may only have yet to learn that it has joined."""
        self.down = self.absent | self.unconfirmed
        self.doubtful = unconfirmed.union(filter(self._is_doubtful, self._zones)) - self.down

    def outage(self) -> str:
        """Return a sentence on the requests that must fail. Empty if there are none."""
        survey, left = self._survey, len(self._zones) - len(self.down)
        if not self._zones:
            return "This node has no ring, and serves no requests."
        if not self._are_too_many(self.down):
            return ""
        requests = "Requests" if left < self._needed else "Requests for some keys"
        if not self.down.issubset(survey.restarting):
            return f"{requests} fail, because {survey.names(self.down)} cannot serve them."
        if len(self.down) == 1:
            return f"{requests} fail until {survey.names(self.down)} is started."
        if all(not self._are_too_many(self.down - {member}) for member in self.down):
            return f"{requests} fail until {survey.names(self.down).replace(' and ', ' or ')} is started."
        return f"{requests} fail until more of {survey.names(self.down)} are started."

    def doubt(self) -> str:
        """Return a sentence on the requests that may fail. Empty if there are none."""
        survey, weak = self._survey, self.down | self.doubtful
        if survey.node_id in self._off_clock:
            return f"Writes through {survey.name(survey.node_id)} fail while its clock is wrong."
        if self._are_too_many(weak):
            return f"Some requests may fail, because they cannot count on {survey.names(weak)}."
        return "Some requests may fail until the ring has changed." if self._has_weak_handover(weak) else ""

    def _are_too_many(self, members: Collection[NodeId]) -> bool:
        has_one_in_each_zone = len(set(self._zones.values())) >= self._copies
        copies = len({self._zones[member] for member in members}) if has_one_in_each_zone else len(members)
        return copies > self._copies - self._needed

    def _has_weak_handover(self, weak: Collection[NodeId]) -> bool:
        """Return whether too many are missing among the previous owners, who are needed until a change has ended.

        A member of neither ring may have been one of them, and have died, even if it runs again. Its slots then have
        one owner less to spare. And while any owner is weak, one that copies may be waiting for slots that it had
        before, as after its restart. So may one that is not ready yet.
        """
        survey = self._survey
        former = [item for item in survey.own["ring"]["former"] if item in survey.rows]
        faults = (self._is_absent, self._is_unconfirmed, self._is_doubtful)
        missing = [item for item in former if item in weak or any(has(item) for has in faults)]
        copying = [item for item in former if item not in missing and self._is_copying(item)]
        missing += copying if weak or missing else [item for item in copying if not survey.infos[item]["ready"]]
        has_lost_one = any(item not in former and item not in self._zones for item in survey.rows)
        return len(missing) + has_lost_one > (min(survey.replicas, len(former)) - 1) // 2 and bool(missing)

    def _is_copying(self, member: NodeId) -> bool:
        info = self._survey.infos.get(member)
        return info is not None and bool(info["slots_pending"])

    def _is_absent(self, member: NodeId) -> bool:
        survey = self._survey
        return member in survey.restarting or (member != survey.node_id and survey.rows[member]["routable"] is False)

    def _is_unconfirmed(self, member: NodeId) -> bool:
        views = self._survey.views.get(member)
        return views is not None and (views["unconfirmed_s"] or 0) >= UNCONFIRMED_S

    def _is_doubtful(self, member: NodeId) -> bool:
        survey = self._survey
        signs, info = survey.signs[member].get(survey.node_id), survey.infos.get(member)
        if member in self._off_clock or (signs is not None and signs["disconnected_s"] is not None):
            return True
        if info is None:
            return member in survey.entries  # A large cluster has members that were not asked.
        is_catching_up = self._is_copying(member) and survey.own["ring"]["step"] != "copy"
        return is_catching_up or bool(info["state_file"]["waiting_values"])


def _cause(survey: Survey, findings: Sequence[Finding], owners: _Owners) -> Finding | None:
    """Return the finding that explains the failures best. It is a new one if none names the owners that are silent."""
    reasons, ranked = failing_reasons(survey), sorted(findings, key=rank)

    def first(trait: Trait) -> Finding | None:
        return next((found for found in ranked if has_trait(found["code"], trait) and not found["past"]), None)

    needs_etcd = bool(owners.unconfirmed) or not _OF_FLUSHES.isdisjoint(reasons)
    cause = first(Trait.CAN_FAIL_REQUESTS) or first(Trait.ETCD if needs_etcd else Trait.NONE)
    if cause or _OF_OWNERS.isdisjoint(reasons):
        return cause
    if silent := sorted((owners.down | owners.doubtful).intersection(survey.entries) - survey.views.keys()):
        evidence = (f"{survey.name(member)} did not respond: {survey.entries[member]['reason']}" for member in silent)
        known = next((found for found in ranked if found["code"] == "no-status"), None)
        return known or finding(survey, "no-status", silent, evidence) | {"nodes": []}
    healed = (found for found in ranked if found["present"] and found["still_down"])
    return next(healed, None) if _has_just_healed(survey, min(reasons.values())) else None


def _has_just_healed(survey: Survey, failed_s: float) -> bool:
    """Return whether the latest failure, which is so old, may be of a request from before the cluster had healed."""
    info = survey.infos.get(survey.node_id)
    if info is None or (began_unix_ms := info["incident"]["began_unix_ms"]) is None:
        return False
    age_s = ((survey.own["now_unix_ms"] or 0) - began_unix_ms) / 1000
    healed_s = info["incident"]["healed_s"]
    return healed_s is None or age_s - healed_s - APART_MAX_S < failed_s


def _blame(cause: Finding, outage: str, owners: _Owners) -> None:
    if cause["past"]:  # The failures are over.
        return
    if cause["code"] == "node-restarting" and outage and not owners.unconfirmed:
        cause["summary"] = outage.removesuffix(".")
    if cause["severity"] != "critical":
        cause["severity"] = "critical"
        own = f" {cause['impact']}" if has_trait(cause["code"], Trait.TELLS_WHAT_FAILS) else ""
        cause["impact"] = f"{outage or FAILING}{own}"
