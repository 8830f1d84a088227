"""What the findings may say while requests fail, and while an alert pages."""

import ast
import re
from itertools import product
from pathlib import Path

import pytest

from tests.support.api.surveys import NOW_MS, Documents
from zephyr.api.admin.health import health_page
from zephyr.chaos.sim.judges.page_judge import screen_of
from zephyr.chaos.sim.judges.paging import PAGING_RULES, paging
from zephyr.diagnosis import outage
from zephyr.diagnosis.catalogue import KINDS, finding, has_trait
from zephyr.diagnosis.outage import impact_of
from zephyr.diagnosis.outlook import request_outlook
from zephyr.diagnosis.ranking import lead
from zephyr.diagnosis.traits import Trait
from zephyr.documents.notices import notice_codes
from zephyr.telemetry.causes import causes

ASSURANCE = re.compile(
    r"(?i)\b(requests|writes)( \w+){0,2} work\b|\bkeeps? working|\bserves? all\b|(is|are) (serving|not affected)"
)
FAILED = [{"command": "GET", "reason": "unavailable", "recent": 1, "age_s": 1.0}]


def stop(documents, *members):
    for member in members:
        del documents.views[member], documents.infos[member]
        documents.rows[member].update(gossip={"state": "left"}, routable=False, verdict="restarting")
    return documents


def hang(documents, member):
    del documents.views[member], documents.infos[member]
    documents.rows[member].update(gossip={"state": "suspect"}, verdict="gossip-first")
    return documents


STATES = {
    "fine": lambda _documents, _member: None,
    "stopped": stop,
    "dead": Documents.lose,
    "hung": hang,
    "catching up": lambda documents, member: documents.infos[member].update(slots_pending=9, slots_behind=9),
    "unconfirmed": lambda documents, member: documents.views[member].update(unconfirmed_s=5),
}


def outlook_of(documents):
    return request_outlook(documents.survey()).requests


def lead_of(documents):
    return lead(documents.survey(), documents.diagnosis().findings)


def test_requests_work_exactly_if_two_of_three_owners_are_fine():
    for states in product(STATES, repeat=2):
        documents = Documents(3)
        for member, state in zip(("n2", "n3"), states, strict=True):
            STATES[state](documents, member)
        are_down = set(states) <= {"stopped", "dead", "unconfirmed"}
        assert outlook_of(documents) == ("work" if "fine" in states else "fail" if are_down else "may-fail"), states


@pytest.mark.parametrize(("count", "requests"), [(3, "Requests"), (4, "Requests for some keys")])
def test_an_unconfirmed_owner_cannot_do_without_itself(count, requests):
    documents = Documents(count)
    STATES["unconfirmed"](documents, "n1")
    outlook = request_outlook(documents.survey())
    assert outlook[:2] == ("fail", f"{requests} fail at n1, because nothing confirms its ring.")
    assert outlook.needs_confirmation


def test_nor_can_one_that_only_the_previous_ring_has():
    documents = Documents(4)
    documents.ring.update(step="copy", former=["n1", "n2", "n3", "n4"])
    survey = documents.survey()
    survey.rows["n1"]["in_ring"], survey.views["n1"]["unconfirmed_s"] = False, 5.0
    assert request_outlook(survey).sentence == "Some requests may fail until the ring has changed."


@pytest.mark.parametrize(("fifth", "does_one_hang"), list(product(("dead", "restarted", "joining"), (False, True))))
def test_a_hung_owner_can_fail_requests_while_the_ring_changes_after_a_death(fifth, does_one_hang):
    documents = Documents(5)
    if fifth == "dead":
        documents.lose("n5")
    documents.remove("n5", has_lease=fifth != "dead")
    if does_one_hang:
        hang(documents, "n2")
    lost = [] if fifth == "joining" else ["n5"]
    documents.ring.update(step="copy", former=["n1", "n2", "n3", "n4"], former_lost=lost)
    assert outlook_of(documents) == ("may-fail" if lost and does_one_hang else "work")


@pytest.mark.parametrize(("fault", "behind"), list(product(("fine", "dead", "hung"), (0, 9))))
def test_an_owner_that_copies_is_doubted_unless_it_says_that_no_read_needs_those_slots_yet(fault, behind):
    documents = Documents(4)
    STATES[fault](documents, "n4")
    documents.infos["n2"].update(slots_pending=9, slots_behind=behind)
    documents.ring.update(step="copy", former=["n1", "n2", "n3", "n4"])
    assert outlook_of(documents) == ("work" if fault == "fine" or behind == 0 else "may-fail")


def test_so_is_one_beside_a_hung_owner_that_only_the_previous_ring_has():
    documents = Documents(4)
    hang(documents, "n4")
    STATES["catching up"](documents, "n2")
    documents.ring.update(step="copy", former=["n1", "n2", "n4"])
    survey = documents.survey()
    survey.rows["n4"]["in_ring"] = False
    assert request_outlook(survey).sentence == "Some requests may fail until the ring has changed."


def test_unconfirmed_owners_that_only_the_previous_ring_has_can_fail_requests():
    documents = Documents(4)
    documents.ring.update(step="switch", former=["n2", "n3", "n4"])
    survey = documents.survey()
    for member in ("n3", "n4"):
        survey.rows[member]["in_ring"], survey.views[member]["unconfirmed_s"] = False, 5.0
    assert request_outlook(survey).sentence == "Some requests may fail until the ring has changed."


def test_no_kind_of_finding_says_that_requests_work_while_they_fail():
    survey = stop(Documents(3), "n2", "n3").survey()
    outlook = request_outlook(survey)
    for code, blocks_healing in product(KINDS, (False, True)):
        impact = impact_of(survey, finding(survey, code, ["n2"], []) | {"blocks_healing": blocks_healing}, outlook)
        assert not ASSURANCE.search(impact), code
        assert impact.startswith("Requests fail until n2 or n3 is started.") != has_trait(code, Trait.LOST_DATA), code


def test_no_rule_words_an_assurance_of_its_own():
    for path in Path(outage.__file__).parent.glob("*.py"):
        if path.stem not in ("outlook", "outage", "overview"):
            tree = ast.parse(path.read_text())
            docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
            texts = (node for node in ast.walk(tree) if isinstance(node, ast.Constant) and node not in docstrings)
            assert [node.value for node in texts if ASSURANCE.search(str(node.value))] == [], path.name


def test_the_page_is_not_green_while_requests_may_fail_for_no_known_fault():
    documents = Documents(3)
    for views in documents.views.values():
        views["authority"] = "both"
    for status in ("healthy", "healthy", "info"):
        assert screen_of("n1", list(documents.survey().entries.values())).overview["status"] == status
        documents.sees("n1", "n3" if documents.views["n1"]["observations"]["peers"] else "n2", disconnected_s=0.1)


def test_health_has_the_value_that_the_findings_put_into_words():
    for stopped, requests, words in (("n3", "work", "Requests work. "), ("n2 n3", "fail", "Requests fail until ")):
        health = health_page("n1", list(stop(Documents(3), *stopped.split()).survey().entries.values()), [])
        assert (health["requests"], health["lead"]["impact"][: len(words)]) == (requests, words)


@pytest.mark.parametrize(
    ("size", "stopped", "summary"),
    [
        (3, "n3", "n3 is restarting"),
        (3, "n2 n3", "Requests fail until n2 or n3 is started"),
        (5, "n4 n5", "Requests for some keys fail until n4 or n5 is started"),
        (5, "n2 n3 n4 n5", "Requests fail until more of n2, n3, n4 and n5 are started"),
    ],
)
def test_the_lead_names_the_stopped_nodes_that_requests_need(size, stopped, summary):
    documents = stop(Documents(size), *stopped.split())
    documents.infos["n1"].update(slots_pending=9, state_file={"waiting_values": 3, "waiting_for": stopped.split()})
    [found] = documents.diagnosis().findings
    assert (found["summary"], found["severity"] == "critical") == (summary, summary.startswith("Requests"))


def test_values_that_wait_for_an_owner_that_is_just_back_do_not_blame_the_disk():
    documents = Documents(3)
    documents.infos["n1"].update(state_file={"waiting_values": 3, "waiting_for": ["n2"]})
    assert [found["code"] for found in documents.diagnosis().findings] == ["rebalancing"]


def test_the_nodes_of_one_zone_hold_one_copy():
    survey = stop(Documents(4), "n3", "n4").survey()
    for zones, fails in (("abcc", False), ("aabc", True)):
        for row, zone in zip(survey.rows.values(), zones, strict=True):
            row["zone"] = zone
        assert request_outlook(survey).requests == ("fail" if fails else "work")


def test_a_cluster_whose_writes_need_all_owners_fails_without_one():
    documents = stop(Documents(3), "n3")
    documents.infos["n1"]["copies_needed"] = 3
    assert lead_of(documents)["summary"] == "Requests fail until n3 is started"


@pytest.mark.parametrize(("fault", "code"), [(hang, "no-status"), (stop, "node-restarting")])
def test_an_owner_that_does_not_answer_leads_before_the_requests_that_fail(fault, code):
    documents = fault(Documents(), "n5")
    documents.infos["n1"]["troubles"] = FAILED
    assert "requests-failing" not in documents.found()
    assert (lead_of(documents)["code"], lead_of(documents)["severity"]) == (code, "critical")


@pytest.mark.parametrize("has_sent_views", [False, True])
@pytest.mark.parametrize("step", ["copy", "settled"])
def test_a_leaving_node_may_end_during_a_survey_once_it_has_handed_off(step, has_sent_views):
    documents = Documents().remove("n5", has_lease=True)
    documents.rows["n5"]["state"], documents.ring["step"] = "leaving", step
    del documents.infos["n5"]
    if not has_sent_views:
        del documents.views["n5"]
    said = [problem for problem in documents.diagnosis().problems if problem.startswith("n5 did not")]
    assert len(said) == (step == "copy")
    assert step == "copy" or "no-status n5" not in documents.found()


def test_a_restarting_node_may_end_between_two_questions():
    documents = Documents()
    documents.rows["n5"].update(state="stopping", routable=False, verdict="restarting")
    del documents.infos["n5"]
    assert not [problem for problem in documents.diagnosis().problems if problem.startswith("n5 did not")]


def test_an_owner_that_left_while_etcd_is_down_is_named():
    documents = stop(Documents(), "n5")
    documents.rows["n5"].update(gossip={"state": "left", "since_s": 9}, etcd={"state": "unreachable"}, verdict="left")
    assert documents.found() == ["node-stopped n5"]


@pytest.mark.parametrize(("healed_s", "code"), [(19, "nodes-down"), (5, "requests-failing")])
def test_a_death_explains_the_failures_from_before_the_cluster_had_healed(healed_s, code):
    documents = Documents().lose("n5", exited=True).remove("n5", has_lease=False)
    documents.views["n1"]["observations"]["turnover"] = [{"id": "n5", "is_death": True, "age_s": 20}]
    incident = {"members": ["n5"], "began_unix_ms": NOW_MS - 20_000, "healed_s": healed_s}
    documents.infos["n1"].update(troubles=FAILED, incident=incident)
    assert lead_of(documents)["code"] == code
    assert not ASSURANCE.search(lead_of(documents)["impact"])


QUIET = {
    "zephyr_repair_pending_slots": 0, "zephyr_ring_members": 3, "zephyr_ring_replicas": 3, "zephyr_ring_number": 7,
    "zephyr_ring_absent_members": 0, "zephyr_partitioned_members": 0, "process_resident_memory_bytes": 10,
    "zephyr_memory_limit_bytes": 100, "process_open_fds": 10, "process_max_fds": 100, "zephyr_outvoted": 0,
}  # fmt: skip
PAGING = {
    "ZephyrCopiesMissing": ({"zephyr_repair_pending_slots": 9}, lambda it: it.infos["n2"].update(slots_pending=9)),
    "ZephyrTooFewNodes": ({"zephyr_ring_replicas": 4}, None),
    "ZephyrMemberAway": ({"zephyr_ring_absent_members": 1}, lambda it: stop(it, "n3")),
    "ZephyrPartition": (
        {"zephyr_partitioned_members": 1},
        lambda it: it.lose("n3", outlived_verdict=True).remove("n3", has_lease=True),
    ),
    "ZephyrOutvoted": ({"zephyr_outvoted": 1}, lambda it: it.lose("n2", "n3").outvote("n2", "n3")),
    "ZephyrRingsDiffer": ({"zephyr_ring_number": 6}, lambda it: it.views["n2"].update(ring={**it.ring, "epoch": "6"})),
    "ZephyrMemoryLimitNear": ({"process_resident_memory_bytes": 96}, None),
    "ZephyrDescriptorsNear": ({"process_open_fds": 91}, None),
}
"""Alert -> the metrics of n2, and what else the documents then show."""


@pytest.mark.parametrize("alert", PAGING_RULES)
def test_the_condition_of_an_alert_that_pages_is_a_fault(alert):
    documents, (changed, change) = Documents(3), PAGING[alert]
    assert (paging([QUIET, QUIET]), lead_of(documents)) == ([], None)
    notices = list(causes(QUIET | changed, 0))
    documents.infos["n2"].update(notices=notices, notice_codes=notice_codes(notices))
    if change:
        change(documents)
    assert paging([QUIET, QUIET | changed]) == [alert]
    assert lead_of(documents) is not None


@pytest.mark.parametrize(
    ("reason", "words"), [("Connection refused", "etcd is unreachable"), ("user name is empty", "etcd cannot be used")]
)
def test_an_etcd_that_answers_is_not_called_unreachable(reason, words):
    documents = Documents(3)
    documents.views["n1"]["etcd"].update(state="unreachable", reason=reason)
    assert screen_of("n1", list(documents.survey().entries.values())).overview["agreement"] == words
