"""Relates the findings to the outlook for requests (`zephyr.diagnosis.outlook`).

While requests fail, their cause is critical, and so leads. A finding's own `impact` has only what holds beside any
other fault. Whether requests work is said in `impact_of` alone, which puts the outlook's sentence before it.
"""

from collections.abc import Sequence

from zephyr.diagnosis.catalogue import KINDS, finding, has_trait
from zephyr.diagnosis.outlook import Outlook
from zephyr.diagnosis.ranking import rank
from zephyr.diagnosis.requests import failing_reasons
from zephyr.diagnosis.survey import APART_MAX_S, Survey
from zephyr.diagnosis.traits import Trait
from zephyr.documents.cluster import Finding

_OF_FLUSHES = {"cannot-flush", "flush-unconfirmed"}
_OF_OWNERS = {"unavailable", "outcome-unknown"}
"""The reasons for which requests fail when owners do not answer. Load has others."""


def with_outage(survey: Survey, findings: Sequence[Finding], outlook: Outlook) -> list[Finding]:
    """Make the causes of failing requests critical. The best one absorbs the finding `requests-failing`."""
    if outlook.requests != "fail" or (cause := _cause(survey, findings, outlook)) is None:
        return list(findings)
    for found in (cause, *(found for found in findings if _names_missing_owners(found, outlook))):
        if not found["past"]:  # Otherwise the failures are over.
            found["severity"] = "critical"
    if cause["code"] == "node-restarting" and outlook.is_outage and not outlook.needs_confirmation:
        cause["summary"] = outlook.sentence.removesuffix(".")
    failing = next((found for found in findings if found["code"] == "requests-failing"), None)
    if failing is not None:
        cause["evidence"].append(failing["evidence"][0])
    return [cause, *(found for found in findings if found is not failing and found is not cause)]


def impact_of(survey: Survey, found: Finding, outlook: Outlook) -> str:
    """Return what a ranked finding means for applications."""
    code = found["code"]
    sentence = outlook.sentence
    if has_trait(code, Trait.LOST_DATA):
        sentence = ""
    elif outlook.requests == "work" and has_trait(code, Trait.TELLS_WHAT_FAILS):
        is_elsewhere = has_trait(code, Trait.OUT_OF_REACH) and found["severity"] != "critical"
        is_spared = is_elsewhere and survey.node_id not in found["nodes"]
        sentence = f"Requests through {survey.name(survey.node_id)} work." if is_spared else ""
    own = KINDS[code].blocked if found["blocks_healing"] else found["impact"]
    return " ".join(filter(None, (sentence, own)))


def _names_missing_owners(found: Finding, outlook: Outlook) -> bool:
    is_absence = has_trait(found["code"], Trait.OUT_OF_REACH)
    return outlook.is_outage and is_absence and not outlook.down.isdisjoint(found["nodes"])


def _cause(survey: Survey, findings: Sequence[Finding], outlook: Outlook) -> Finding | None:
    """Return the finding that explains the failures best. It is a new one if none names the owners that are silent."""
    reasons, ranked = failing_reasons(survey), sorted(findings, key=rank)

    def first(trait: Trait) -> Finding | None:
        return next((found for found in ranked if has_trait(found["code"], trait) and not found["past"]), None)

    needs_etcd = outlook.needs_confirmation or not _OF_FLUSHES.isdisjoint(reasons)
    cause = first(Trait.CAN_FAIL_REQUESTS) or first(Trait.ETCD if needs_etcd else Trait.NONE)
    if cause or _OF_OWNERS.isdisjoint(reasons):
        return cause
    if silent := sorted((outlook.down | outlook.degraded).intersection(survey.entries) - survey.views.keys()):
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
    age_s = (survey.own["now_unix_ms"] - began_unix_ms) / 1000
    healed_s = info["incident"]["healed_s"]
    return healed_s is None or age_s - healed_s - APART_MAX_S < failed_s
