"""Turns the reports of lost data into past findings. Their moment is in `since_unix_ms`, for the reader's time zone."""

from __future__ import annotations

from collections.abc import Iterator

from zephyr.diagnosis.catalogue import Cause, finding
from zephyr.diagnosis.survey import Survey
from zephyr.documents.cluster import Finding
from zephyr.documents.views import Loss


def of_losses(survey: Survey) -> Iterator[Cause]:
    """Yield a finding for each report, the newest first."""
    for report in reversed(survey.own["data_loss"]["reports"]):
        found = _of_report(survey, report)
        found["past"] = True
        found["since_unix_ms"] = report["first_unix_ms"]
        yield Cause(found)


def _of_report(survey: Survey, report: Loss) -> Finding:
    if report["started_empty"]:
        return finding(survey, "started-empty", (), ["All nodes had stopped gracefully, and without state folders"])
    cause = "with {nodes}" if report["nodes"] else "after all nodes had stopped"
    verb = "was" if report["lost_share"] else "may have been"
    share = report["lost_share"] or report["at_risk_share"] or 0
    summary = f"Data {verb} lost {cause}, in {100 * share:.3g}% of the slots"
    found = finding(survey, "data-loss", report["nodes"], [report["summary"] or ""], summary=summary)
    if not report["lost_share"]:
        found["severity"] = "warning"
    return found
