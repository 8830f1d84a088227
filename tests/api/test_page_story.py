"""What `/debug` claims of an incident and of lost data, in a real browser without a node."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.api.page_documents import Backend, answer, cluster, dead, expect, info, member, open_page, views
from zephyr.api import errors

pytestmark = [pytest.mark.browser, pytest.mark.timeout(120)]

NOW_MS = 1_800_000_000_000
MEMBERS = (
    member("n1"),
    member("n2"),
    member("n3"),
    dead("n4", in_ring=False, verdict="agree", etcd={"state": "absent"}),
)
KILL = {
    "kind": "exit", "members": ["n4"], "began_unix_ms": NOW_MS - 12_000, "last_began_unix_ms": NOW_MS - 12_000,
    "gossip_s": 0.3, "etcd_s": 9, "back_s": None, "healed_s": 6,
}  # fmt: skip


def after_a_kill(*reports: dict[str, Any], assessed: bool = True, **of_n1: Any) -> dict[str, Any]:
    seen = {"now_unix_ms": NOW_MS, "data_loss": {"assessed": assessed, "reports": reports}}
    nodes = [
        answer(views(name, *MEMBERS, **seen), info(name, incident=KILL, uptime_s=900, errors=0) | own)
        for name, own in (("n1", of_n1), ("n2", {}), ("n3", {}))
    ]
    notices = [report["summary"] for report in reports]
    return cluster(*nodes) | {"slots_by_copies": [0, 0, 0, 16384], "problems": [], "notices": notices}


def report(age_s: int, lost_share: float = 0.1) -> dict[str, Any]:
    return {"at_unix_ms": NOW_MS - 1000 * age_s, "lost_share": lost_share, "summary": "<i>slots</i> are gone"}


def error(reason: str, age_s: float) -> list[dict[str, Any]]:
    return [{"command": "GET", "reason": reason, "count": 1, "recent": int(age_s < 60), "age_s": age_s}]


async def test_the_story_claims_only_what_the_nodes_know(new_page):
    whole = (
        "n4 died 12 s ago. Gossip noticed after 0.3 s, etcd after 9.0 s. "
        "No slot lost its data, and the other nodes refused no request. Healed in 6.0 s."
    )
    backend = Backend(after_a_kill())
    page, seen = await open_page(new_page, backend)
    for document, text in (
        (after_a_kill(assessed=False), "9.0 s. The other nodes refused"),
        (after_a_kill(report(600), troubles=error("unavailable", 600)), whole),
        (after_a_kill(report(5, lost_share=0)), "9.0 s. The other nodes refused"),
        (after_a_kill(troubles=error("outcome-unknown", 11)), "and some requests failed, the last 11 s ago."),
        (after_a_kill(troubles=error("wrong-type", 11)), "refused no valid request."),
        (after_a_kill(uptime_s=5, incident=None), "and n2 and n3 refused no request."),
        (after_a_kill(copies_left_out=7), "The ring settled in 6.0 s."),
        (after_a_kill(incident=KILL | {"members": ["n2", "n3"]}), "n4 died 12 s ago, as n2 saw it."),
        (after_a_kill(incident=KILL | {"owners_left": 2}), "The ring settled in 6.0 s."),
        (
            after_a_kill(incident=KILL | {"kind": "silence"}),
            "n4 went silent 12 s ago. Counting from the first suspicion",
        ),
    ):
        backend.pages |= Backend(document).pages
        await expect(page.locator(".story")).to_contain_text(text)
    assert seen.complaints == []
    backend.is_away = True
    await expect(page.locator(".story")).to_have_count(0)


@pytest.mark.parametrize(
    ("share", "level", "text"), [(0.1, "alarm", "Data was lost"), (0, "watch", "Data may be lost")]
)
async def test_the_cluster_is_unhealthy_while_a_report_of_lost_data_stands(new_page, share, level, text):
    page, _ = await open_page(new_page, Backend(after_a_kill(report(80_000, share))))
    await expect(page.locator("#health")).to_contain_text("are gone")
    await expect(page.locator(f".answers .{level} dd")).to_have_text(text)
    banner = await page.locator(".banner").inner_text()
    assert banner.count("<i>slots</i> are gone") == 1
    assert "Healthy:" not in banner


async def test_each_error_that_is_the_clusters_fault_counts_as_a_failure(new_page):
    problems = {*errors.FAILURES.values(), *(it for it in vars(errors).values() if isinstance(it, errors.Problem))}
    of_clients = {errors.TOO_SLOW, errors.TOO_MANY_FLUSHES, errors.TOO_MANY_STREAMS}
    page, _ = await open_page(new_page, Backend(after_a_kill(troubles=error("unavailable", 1))))
    await expect(page.locator(".answers .alarm dd")).to_have_text("Affected")
    failures = await page.evaluate(
        "(all) => import('/debug/page/requests.js').then((it) => all.filter((reason) => it.isFailure({ reason })))",
        [problem.name for problem in problems],
    )
    assert {*failures} == {"internal-error", *(problem.name for problem in problems - of_clients if problem.retryable)}
