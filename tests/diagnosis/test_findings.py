"""Each rule of the diagnosis, on made-up documents. tests/simulation/diagnosis/test_diagnosis.py has whole faults."""

import json
import re
from pathlib import Path

import pytest

from tests.support.api.surveys import NOW_MS, Documents
from tests.support.manual import anchors
from zephyr.diagnosis.catalogue import KINDS
from zephyr.documents.info import ABOVE_VALUE_MAX, NEEDS_GROUP
from zephyr.documents.notices import notice_codes
from zephyr.telemetry.causes import causes

RUNBOOK = Path(__file__).parents[2] / "docs/runbook.md"


def test_each_finding_leads_to_an_anchor_of_the_runbook():
    assert not {kind.alert.lower() or code for code, kind in KINDS.items()} - anchors(RUNBOOK)


@pytest.mark.parametrize(
    ("members", "signs", "found", "severity"),
    [
        ("n5", {"exited": True}, "node-exited n5", "warning"),
        ("n3 n4 n5", {"exited": True}, "node-exited n3 n4 n5", "critical"),
        ("n5", {"exited": True, "exit_ages_s": [600, 400, 200]}, "crash-loop n5", "warning"),
        ("n5", {}, "node-silent n5", "warning"),
        ("n5", {"outlived_connection": True}, "node-silent n5", "warning"),
        ("n5", {"outlived_verdict": True}, "partition n5", "warning"),
        ("n5", {"outlived_verdict": True, "exited": True}, "partition n5", "warning"),
        ("n3 n4 n5", {}, "node-silent", "critical"),
        ("n3 n4 n5", {"outlived_verdict": True}, "cut-off n1 n2", "critical"),
    ],
)
def test_dead_members_are_one_finding_that_claims_only_what_is_known(members, signs, found, severity):
    documents = Documents().lose(*members.split(), **signs)
    assert (documents.found(), documents.diagnosis().findings[0]["severity"]) == ([found], severity)


def test_a_partition_outlasts_the_ring_change_as_a_notice_with_sides_and_names():
    documents = Documents(3).lose("n3", outlived_verdict=True).remove("n3", has_lease=True)
    documents.rows["n3"]["name"] = "{id}[a/b]"
    [found], problems, notices = documents.diagnosis()
    assert (found["sides"], found["since_unix_ms"], problems) == ([["n1", "n2"], ["n3"]], NOW_MS - 20_000, [])
    assert notices == [found["summary"]] == ["Network partition: {id}[a/b] is running, but unreachable"]


def test_no_key_lacks_a_copy_once_only_the_lease_of_a_dead_member_is_left():
    documents = Documents().lose("n5", exited=True)
    assert "have fewer copies" in documents.diagnosis().findings[0]["impact"]
    [found] = documents.remove("n5", has_lease=True).diagnosis().findings
    assert found["impact"] == "Requests work. The other nodes have taken over its keys."


def test_a_node_that_is_cut_off_advises_no_restart():
    [found] = Documents(3).lose("n2", "n3", outlived_verdict=True).diagnosis().findings
    assert "Leave the other nodes running" in found["next_step"]


def test_what_is_over_comes_after_a_current_fault():
    documents = Documents().lose("n4", "n5", exited=True).remove("n5", has_lease=False)
    documents.sees("n1", "n2", exit_ages_s=[90, 80, 70])
    reports = [{"started_empty": True, "nodes": ["n9"], "lost_share": 1}, {"nodes": ["n8"], "lost_share": 0.1}]
    documents.views["n1"]["data_loss"] = {"reports": reports}
    past = ["past data-loss n8", "past crash-loop n2", "past node-exited n5", "past started-empty"]
    assert documents.found() == ["node-exited n4", *past]
    assert documents.diagnosis().findings[-1]["severity"] == "info"


@pytest.mark.parametrize(
    ("ages_s", "found"), [([5], []), ([20], ["broken-link n1 n5"]), ([20, 3, 3, 3], ["tcp-blocked n5"])]
)
def test_lost_connections_blame_a_node_only_if_most_share_them(ages_s, found):
    documents = Documents()
    for observer, age_s in zip(documents.ids, ages_s, strict=False):
        documents.sees(observer, "n5", disconnected_s=age_s)
    assert documents.found() == found


PROBES = {
    "blocked": (lambda one, other, _: None if "n3" in (one, other) else 0, ["udp-blocked n3"]),
    "open again": (lambda one, other, age_s: None if "n3" in (one, other) and age_s > 3 else 0, []),
    "lossy": (lambda one, other, age_s: None if "n3" in (one, other) and age_s % 5 == 0 else 0, ["unreliable-node n3"]),
    "stalling": (lambda _, other, age_s: int(other == "n3" and age_s % 5 == 1), ["unreliable-node n3"]),
    "unlucky": (lambda _, other, age_s: int(other == "n3" and age_s % 15 == 1), []),
    "one pause": (lambda _, other, age_s: age_s if other == "n3" and age_s < 20 else 0, []),
    "busy": (lambda _one, _other, age_s: age_s % 3, []),
}


@pytest.mark.parametrize("size", [3, 64])
@pytest.mark.parametrize("name", PROBES)
def test_probes_blame_the_node_that_they_have_in_common(name, size):
    delay_s, found = PROBES[name]
    assert Documents(size).probe(delay_s).found() == found


@pytest.mark.smoke
@pytest.mark.parametrize(("overloaded", "found"), [("n3", "busy n3"), ("n2", "unreliable-node n3")])
def test_a_node_that_is_late_while_it_turns_clients_away_is_only_busy(overloaded, found):
    documents = Documents().probe(PROBES["stalling"][0])
    documents.infos[overloaded]["troubles"] = [{"reason": "overloaded", "recent": 9, "age_s": 30}]
    assert documents.found() == [found]


def test_udp_can_be_blocked_on_one_link_or_on_all():
    assert Documents(3).probe(lambda *ends: 0 if "n3" in ends else None).found() == ["broken-link n1 n2"]
    assert Documents(3).probe(lambda *_: None).found() == ["udp-blocked n1 n2 n3"]


def test_a_node_without_observations_is_judged_by_what_the_others_see():
    documents = Documents().probe(PROBES["blocked"][0])
    del documents.views["n3"]["observations"], documents.views["n4"]["observations"]
    assert documents.found() == ["udp-blocked n3"]


@pytest.mark.parametrize(
    ("nodes", "age_s", "found"),
    [("n3", 20, "node-without-etcd n3"), ("n3", 2, "etcd-unavailable"), ("n1 n2 n3", 20, "etcd-unavailable")],
)
def test_a_node_is_blamed_for_etcd_only_once_the_others_would_have_noticed(nodes, age_s, found):
    documents = Documents(3)
    for node in nodes.split():
        documents.views[node]["etcd"] = {"state": "unreachable", "revision": 1, "since_s": age_s, "reason": "refused"}
        documents.infos[node].update(notices=["a"], notice_codes=[{"text": "a", "code": "etcd-address-silent"}])
    assert documents.found() == [found]


@pytest.mark.parametrize(
    ("node", "ahead_ms", "took_ms", "is_wrong"),
    [("n3", 900, 5, True), ("n3", 900, 950, False), ("n3", -900, 950, True), ("n1", 900, 0, True)],
)
def test_a_slow_answer_is_no_wrong_clock(node, ahead_ms, took_ms, is_wrong):
    documents = Documents()
    documents.views[node]["now_unix_ms"] += ahead_ms
    documents.took_ms[node] = took_ms
    assert documents.found() == [f"wrong-clock {node}"] * is_wrong


@pytest.mark.parametrize(
    ("error", "found"),
    [
        ({"reason": "too-large", "summary": ABOVE_VALUE_MAX, "recent": 1}, ["value-too-large"]),
        ({"reason": "too-large", "summary": ABOVE_VALUE_MAX}, ["value-too-large"]),
        ({"reason": "unavailable"}, ["requests-failing"]),
        ({"reason": "unavailable", "age_s": 30}, []),
        ({"reason": "unknown-command"}, ["requests-refused"]),
    ],
)
def test_errors_are_named_without_the_text_of_clients(error, found):
    documents = Documents()
    documents.infos["n2"]["troubles"] = [{"command": "secret", "detail": "secret", "recent": 99, **error}]
    assert documents.found() == found
    assert "secret" not in json.dumps(documents.diagnosis())
    assert "secret" in json.dumps(documents.diagnosis(sees_keys=True))


@pytest.mark.parametrize(
    ("reason", "count", "step"),
    [
        ("wrong-token", 51, "If they are meant to use this cluster, give them a secret"),
        ("unauthorized", 51, "If they are meant to use this cluster, give them a secret"),
        ("tls-handshake", 51, "Let them trust the CA of --tls-cert"),
        ("wrong-token", 50, "Run `zephyr top --show errors`"),
    ],
)
def test_the_step_names_the_setting_for_which_most_requests_are_refused(reason, count, step):
    documents = Documents()
    documents.infos["n2"]["troubles"] = [{"reason": reason, "recent": count}, {"reason": "wrong-type", "recent": 50}]
    [found] = documents.diagnosis().findings
    assert (found["code"], found["next_step"][: len(step)]) == ("requests-refused", step)


@pytest.mark.parametrize(
    ("count", "other_count", "is_advised"),
    [(1, 0, None), (1, 99, False), (30, 0, True), (30, 99, True), (20, 10, True)],
)
def test_requests_that_keep_needing_a_group_get_its_rule_and_a_warning_of_rate_limiters(count, other_count, is_advised):
    documents = Documents()
    documents.infos["n2"]["troubles"] = [
        {"command": "EVALSHA", "reason": "across-keys", "summary": NEEDS_GROUP, "recent": count},
        {"reason": "wrong-type", "recent": other_count},
    ]
    assert documents.found() == ([] if is_advised is None else ["requests-refused"])
    for found in documents.diagnosis().findings:
        said = "one hash tag" in found["next_step"], "database 16" in found["next_step"], "limiters" in found["impact"]
        assert (said, found["severity"]) == ((is_advised,) * 3, "warning")


def test_failing_requests_and_healing_belong_to_the_fault_that_causes_them():
    documents = Documents().lose("n5", exited=True)
    documents.infos["n2"].update(troubles=[{"reason": "unavailable", "recent": 1}], slots_pending=9)
    [found] = documents.diagnosis().findings
    assert (found["code"], found["severity"]) == ("node-exited", "critical")


@pytest.mark.parametrize(
    ("dead_s", "code", "severity"),
    [(None, "too-few-nodes", "warning"), (60, "node-silent", "warning"), (7200, "too-few-nodes", "warning")],
)
def test_too_few_nodes_are_a_warning_unless_a_recent_death_explains_them(dead_s, code, severity):
    documents = Documents(3).lose("n3").remove("n3", has_lease=False)
    documents.rows["n3"]["gossip"] = {"state": "dead" if dead_s else "left", "since_s": dead_s}
    notices = list(causes({"zephyr_ring_members": 2, "zephyr_ring_replicas": 3}, 0))
    documents.infos["n1"].update(notices=notices, notice_codes=notice_codes(notices))
    documents.infos["n2"].update(notices=notices)
    [found] = documents.diagnosis().findings
    assert (found["code"], found["severity"]) == (code, severity)


def test_packets_from_before_the_verdict_do_not_count_as_still_arriving():
    for unheard_s, is_one_way in ((0.5, True), (6, False)):
        documents = Documents().lose("n5", outlived_verdict=True, unheard_s=unheard_s)
        documents.rows["n5"]["gossip"]["since_s"] = 5
        assert ("still arrive" in str(documents.diagnosis().findings[0]["evidence"])) == is_one_way


@pytest.mark.parametrize(
    ("verdicts_s", "end"),
    [
        ({"n4": 70, "n5": 65}, "slots, but they came back with their data"),
        ({"n4": 700, "n5": 65}, "slots, but n5 came back with its data"),
        ({"n4": 20}, "slots"),
    ],
)
def test_a_report_of_loss_says_who_is_back_with_the_memory_that_was_missed(verdicts_s, end):
    documents = Documents()
    report = {"nodes": ["n4", "n5"], "at_unix_ms": NOW_MS - 60_000, "lost_share": 0, "at_risk_share": 0.3}
    documents.views["n1"]["data_loss"] = {"reports": [report]}
    documents.infos["n4"]["uptime_s"] = documents.infos["n5"]["uptime_s"] = 600
    returns = [{"id": node, "verdict_ages_s": [age_s]} for node, age_s in verdicts_s.items()]
    documents.views["n2"]["observations"]["returns"] = returns
    [found] = documents.diagnosis().findings
    assert found["summary"].endswith(end)
    assert ("Flush" in found["next_step"]) == ("they" not in end)


def test_nothing_is_left_to_flush_after_a_loss_of_all_slots():
    documents = Documents()
    documents.views["n1"]["data_loss"] = {"reports": [{"lost_share": 1, "at_risk_share": 0}]}
    [found] = documents.diagnosis().findings
    assert not re.search("Flush|older value", found["next_step"] + found["impact"])


def test_the_headline_on_a_state_file_has_the_reason():
    documents = Documents()
    documents.infos["n2"]["state_file"] = {"notices": ["its last save was incomplete: No space left on device"]}
    [found] = documents.diagnosis().findings
    assert found["summary"] == "n2: its last save was incomplete: No space left on device"


def test_a_notice_with_an_unknown_code_is_still_shown():
    documents = Documents()
    documents.infos["n2"].update(notices=["new"], notice_codes=[{"text": "new", "code": "of-a-later-release"}])
    assert documents.found() == ["node-notice n2"]
