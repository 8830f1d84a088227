"""Which absences get the warning of a split brain. tests/simulation/judges/test_page_judge.py has whole ones."""

from itertools import product

from tests.support.api.surveys import Documents
from zephyr.diagnosis.split_brain import TOGETHER_S


def warned(documents):
    findings = documents.diagnosis().findings
    members = sorted(member for found in findings for member in found["may_take_writes"])
    assert ("taking writes" in findings[0]["impact"]) == bool(members) if findings else not members
    assert any("split brain" in found["summary"] and found["present"] for found in findings) == bool(members)
    return members


def side_of_n1(size, count, etcd, absence):
    """`etcd` is the state on this side, or `renewed` if both sides reach it."""
    documents = Documents(size)
    absent = documents.ids[size - count :]
    documents.lose(*absent, exited=absence == "exit", outlived_verdict=etcd == "renewed" and absence == "silence")
    for member in absent:
        if absence == "stop":
            documents.rows[member]["gossip"]["state"] = "left"
        if etcd in ("connected", "off"):
            documents.remove(member, has_lease=False)
    if etcd in ("unreachable", "off"):
        for views in documents.views.values():
            views["etcd"] = {"state": etcd, "since_s": 20}
        for row in documents.rows.values():
            row["etcd"] = {"state": etcd, "revision": int(etcd != "off")}
    return documents, absent


def test_only_silence_is_warned_of_and_only_where_both_sides_can_confirm_a_ring():
    states = ("off", "unreachable", "connected", "renewed")
    for size, count, etcd, absence in product((4, 5), (1, 2, 3), states, ("silence", "exit", "stop")):
        documents, absent = side_of_n1(size, count, etcd, absence)
        may_split = {"off": True, "unreachable": 2 * count < size, "connected": 2 * count > size, "renewed": False}
        expected = absent if absence == "silence" and may_split[etcd] else []
        assert warned(documents) == expected, (size, count, etcd, absence)


def test_nodes_that_fell_silent_one_after_the_other_were_never_a_majority():
    documents, absent = side_of_n1(5, 3, "connected", "silence")
    for number, member in enumerate(absent):
        documents.rows[member]["gossip"]["since_s"] = 20 + 2 * TOGETHER_S * number
    assert warned(documents) == []


def test_a_death_that_had_healed_before_etcd_went_down_is_no_split_brain():
    documents, _ = side_of_n1(5, 1, "unreachable", "silence")
    assert warned(documents.remove("n5", has_lease=False)) == []
