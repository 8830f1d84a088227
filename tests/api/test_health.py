"""`/cluster/health`: whether the whole cluster is healthy, and each problem in a sentence."""

import json
from collections.abc import Sequence
from typing import Any

import pytest

from tests.support.api.complete import complete
from tests.support.api.http_server import on_both_loops
from tests.support.api.member_rows import ScriptedMembers, a_node, a_row, serving_among, status_of
from zephyr.api.admin.health import health_page
from zephyr.diagnosis.symptoms import disputed_members
from zephyr.documents.info import Info
from zephyr.documents.views import Views
from zephyr.ring.record import NewerRecordError

NAMES = ("n1", "n2", "n3")


def said(
    name: str,
    silence: str = "",
    *,
    ring: tuple[str, str] = ("7", "aa11"),
    drained: Sequence[str] = (),
    etcd: str = "",
    disagreements: Sequence[tuple[str, str]] = (),
    gone: Sequence[str] = (),
    verdict: str = "gossip-first",
    **info: Any,
) -> dict[str, Any]:
    """Return the entry of a node in `/debug/cluster`. Without changes, the node is healthy."""
    if silence:
        return {"id": name, "answered": False, "reason": silence, "views": None, "info": None}
    members = [{"id": member, "verdict": verdict, "reason": reason} for member, reason in disagreements]
    members += [{"id": member, "verdict": "agree", "gossip": {"state": "dead"}} for member in gone]
    views = {
        "node": name, "members": members, "etcd": {"state": "unreachable" if etcd else "connected", "reason": etcd},
        "ring": {"epoch": ring[0], "digest": ring[1], "owners": [*NAMES], "drained": [*drained]},
    }  # fmt: skip
    return {
        "id": name, "answered": True, "reason": "", "took_ms": 0.0, "views": complete(views, Views),
        "info": complete({"slots_pending": 0, "ready": True, **info}, Info),
    }  # fmt: skip


def page(**changes: Any) -> dict[str, Any]:
    """Return the health page of n1 in a cluster of three, in which n3 reports these changes."""
    return health_page("n1", [said("n1"), said("n2"), said("n3", **changes)], [])


def test_many_recent_errors_get_a_notice_that_names_them_as_far_as_the_role_allows():
    def trouble(command, recent, *, is_public=True):
        return {"command": command, "reason": "unknown-command", "recent": recent, "count": 999, "is_public": is_public}

    nodes = [said("n1", troubles=[trouble("LPOP", 15), trouble("XADD", 0)]), said("n2", troubles=[trouble("LPOP", 14)])]
    assert health_page("n1", nodes, [])["notices"] == []
    nodes.append(said("n3", troubles=[trouble("ALICE", 1, is_public=False)]))
    document = health_page("n1", nodes, [], sees_keys=True)
    notice = (
        "30 requests were refused or failed in the last 60 s (LPOP, unknown-command: 29; ALICE, unknown-command: 1); "
        "see zephyr top"
    )
    assert (document["healthy"], document["notices"]) == (True, [notice])
    assert health_page("n1", nodes, [])["notices"] == [notice.replace("ALICE", "(unknown)")]


def test_an_etcd_that_refuses_to_write_is_a_problem():
    nodes = [said("n1"), said("n2")]
    nodes[1]["views"]["etcd"]["reason"] = "etcd refuses to write: out of space"
    assert health_page("n1", nodes, [])["problems"] == ["n2: etcd refuses to write: out of space"]


def test_a_notice_of_several_nodes_appears_once():
    nodes = [said("n1", notices=["a", "b"]), said("n2"), said("n3", notices=["a"])]
    document = health_page("n1", nodes, [])
    assert (document["healthy"], document["notices"]) == (True, ["n1, n3: a", "n1: b"])


def test_a_problem_of_several_nodes_appears_once():
    nodes = [said("n1", problems=["a"]), said("n2"), said("n3", problems=["a"])]
    assert health_page("n1", nodes, [])["problems"] == ["n1, n3: a"]


def test_a_zone_that_is_too_small_gets_a_notice_and_is_no_problem():
    own = said("n1", replicas=3, gone=[f"n{number}" for number in range(1, 6)])
    for row, zone in zip(own["views"]["members"], "aabbc", strict=True):
        row |= {"in_ring": True, "zone": zone, "weight": 1.0}
        row["gossip"]["state"] = "alive"
    document = health_page("n1", [own], [])
    [notice] = document["notices"]
    assert document["healthy"]
    assert notice.startswith("zone c is too small: n5 holds up to about 100% of the keys instead of 60%")


@pytest.mark.parametrize(
    ("gossip", "in_ring", "answers", "cut_from", "is_named"),
    [
        ("alive", True, False, 2, True),
        ("alive", False, True, 2, True),
        ("unknown", False, False, 2, True),
        ("suspect", False, False, 2, True),
        ("suspect", True, True, 2, True),
        ("suspect", True, False, 2, False),
        ("dead", True, False, 2, False),
        ("alive", True, True, 1, False),
    ],
)
def test_advertise_is_named_for_a_running_member_that_most_cannot_reach(gossip, in_ring, answers, cut_from, is_named):
    nodes = [said(name, disagreements=[("n3", "why")] * (index < cut_from)) for index, name in enumerate(("n1", "n2"))]
    for node in nodes[:cut_from]:
        [row] = node["views"]["members"]
        row["gossip"]["state"], row["etcd"]["state"] = gossip, "registered"
        row |= {"in_ring": in_ring, "routable": False}
    nodes[0]["views"]["members"][0]["peer"] = "10.0.2.15:7846"
    problems = health_page("n1", [*nodes, said("n3", "" if answers else "silent")], [])["problems"]
    sentence = (
        "n1, n2 cannot reach n3 at the address that it announces, 10.0.2.15:7846: "
        "correct its --advertise, or open that port"
    )
    assert [problem for problem in problems if "--advertise" in problem] == [sentence] * is_named


def test_a_cluster_in_one_ring_with_all_copies_is_healthy():
    document = page()
    assert (document["healthy"], document["problems"], document["copies_missing"]) == (True, [], 0)
    assert document["ring"] == {"epoch": "7", "digest": "aa11", "owners": 3}


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"slots_pending": 40}, "n3 still has 40 slots to copy"),
        ({"slots_pending": 40, "copied_in_s": 2.6}, "n3 still has 40 slots to copy, in about 3 s"),
        ({"ready": False}, "n3 is not ready"),
        ({"ring": ("6", "bb22")}, "n3 has ring 6, n1 has ring 7"),
        ({"ring": ("7", "bb22")}, "n3 has ring 7 (bb22), n1 has ring 7 (aa11)"),
        ({"ring": ("0", "0000")}, "n3 has no ring, n1 has ring 7"),
        ({"etcd": "connection refused"}, "n3 cannot reach etcd: connection refused"),
        ({"silence": "connection refused"}, "n3 did not respond: connection refused"),
        ({"disagreements": (("n2", "gossip says dead"),)}, "n2, as n3 sees it: gossip says dead"),
    ],
)
def test_each_problem_is_one_sentence(changes, problem):
    document = page(**changes)
    assert (document["healthy"], document["problems"]) == (False, [problem])


@pytest.mark.parametrize("step", ["copy", "switch"])
def test_a_ring_that_is_changing_is_a_problem_although_no_node_has_slots_to_copy(step):
    nodes = [said(name) for name in NAMES]
    for node in nodes:
        node["views"]["ring"]["step"] = step
    document = health_page("n1", nodes, [])
    assert (document["healthy"], document["problems"]) == (False, [f"the ring is still changing, at the step {step}"])
    nodes[2]["info"]["slots_pending"] = 40
    assert health_page("n1", nodes, [])["problems"] == ["n3 still has 40 slots to copy"]


def test_a_problem_that_several_nodes_report_is_listed_once():
    document = health_page("n1", [said(name, disagreements=[("n4", "gossip says dead")]) for name in NAMES], [])
    assert document["problems"] == ["n4: gossip says dead"]


def test_a_dead_member_is_a_problem_only_while_it_is_in_the_ring():
    others = [said("n2"), said("n3", "connection refused")]
    assert health_page("n1", [said("n1", gone=["n3"]), *others], [])["healthy"], "it is out of the ring"
    first = said("n1", gone=["n3"], disagreements=[("n3", "gossip says dead")])
    assert health_page("n1", [first, *others], [])["problems"] == ["n3: gossip says dead"]


def test_a_node_that_is_starting_says_so_and_blames_nobody_else():
    rows = [(name, "etcd cannot be reached from here") for name in NAMES]
    nodes = [said("n1"), said("n2", ring=("0", ""), verdict="unconfirmed", disagreements=rows), said("n3")]
    assert health_page("n2", nodes, [])["problems"] == ["n2 is starting, and has no ring yet"]
    assert health_page("n1", nodes, [])["problems"] == ["n2 has no ring, n1 has ring 7"]
    nodes[1] = said("n2", ring=("0", ""), etcd="connection refused")
    assert "n2 cannot reach etcd: connection refused" in health_page("n2", nodes, [])["problems"]


def test_a_drained_member_is_named_and_is_no_problem():
    document = health_page("n1", [said("n1", drained=["n3"]), said("n2"), said("n3")], [])
    assert (document["healthy"], document["drained"]) == (True, ["n3"])


def test_missing_copies_are_counted_over_all_members():
    document = health_page("n1", [said(name, slots_pending=5) for name in NAMES], ["n9"])
    assert (document["copies_missing"], document["copying"]) == (15, {"n1": 5, "n2": 5, "n3": 5})
    assert document["not_asked"] == ["n9"]


def test_an_outage_of_etcd_is_one_problem_and_not_one_for_each_member():
    rows = [(name, "etcd cannot be reached") for name in NAMES]
    first = said("n1", etcd="refused", verdict="unconfirmed", disagreements=rows)
    assert disputed_members(first) == {}
    assert health_page("n1", [first], [])["problems"] == ["n1 cannot reach etcd: refused"]


@on_both_loops
async def test_a_node_asks_the_others_and_names_those_that_are_silent():
    members = ScriptedMembers(n2=status_of("n2") | {"/info": {}})
    async with serving_among(members, a_node(a_row("n2", ""), a_row("n3", ""))) as served:
        answer = await (await served.connect()).ask("GET", "/cluster/health")
    document = json.loads(answer.body)
    assert (answer.status, document["node"], document["healthy"]) == (200, "n1", False)
    assert (document["answered"], document["silent"]) == (["n1", "n2"], ["n3"])
    assert "n2 did not report its rebalancing progress" in document["problems"]
    assert "n3 did not respond: it has no such page" in document["problems"]


@pytest.mark.parametrize(("state", "notices"), [("ready", ["summary"]), ("blocked", ["summary"]), ("finished", [])])
def test_an_unfinished_upgrade_is_named_and_is_no_problem(state, notices):
    own = said("n1")
    own["views"]["upgrade"] |= {"state": state, "summary": "summary"}
    document = health_page("n1", [own], [])
    assert (document["healthy"], document["notices"]) == (True, notices)


def test_a_ring_record_of_a_newer_release_is_a_problem():
    own, reason = said("n1"), str(NewerRecordError(0, "cluster version 3"))
    own["views"]["etcd"]["reason"] = reason
    assert health_page("n1", [own], [])["problems"] == [f"n1: {reason}"]


def test_an_unfinished_change_of_the_keyring_is_a_notice_and_an_open_cluster_has_none():
    locked, unlocked = {"fingerprints": ["aa"], "plaintext": ""}, {"plaintext": "no keyring"}
    nodes = [said("n1", keyring=locked | {"problem": "broken"}), said("n2", keyring=unlocked)]
    found = health_page("n1", nodes, [])
    assert found["healthy"]
    assert found["notices"][-3:] == [
        "n1 keeps its previous keyring: broken",
        "the keyrings differ: [aa] on n1; [] on n2",
        "plaintext is still accepted from peers on n2: no keyring",
    ]
    for keyring in (unlocked, locked):
        assert health_page("n1", [said(name, keyring=keyring) for name in NAMES], [])["notices"] == page()["notices"]


def test_copies_left_out_and_a_shrunken_store_are_notices():
    document = page(copies_left_out=40, bytes_withheld=5 << 20)
    assert (document["healthy"], document["copies_left_out"], page()["copies_left_out"]) == (True, 40, 0)
    assert document["notices"] == [
        "n3 had no memory for 40 copies in the last rebalancing",
        "n3 is near its memory limit, and has shrunk its store by 5 MiB",
    ]


def test_what_a_state_file_lost_is_a_notice_and_what_needs_help_is_a_problem():
    lost = page(state_file={"losses": ["the file is truncated"], "notices": ["its last save was incomplete: full"]})
    assert lost["healthy"]
    assert lost["notices"] == [
        "n3 lost data from its state file: the file is truncated",
        "n3: its last save was incomplete: full",
    ]
    stuck = page(state_file={"waiting_values": 5, "waiting_for": ["n1"], "problems": ["it cannot remove it"]})
    assert stuck["problems"] == ["n3: it cannot remove it", "n3 cannot serve 5 saved values without n1"]


def test_a_drain_is_named_with_the_command_that_ends_it():
    document = health_page("n1", [said(name, drained=["n4"]) for name in NAMES], [])
    assert document["healthy"]
    assert [notice.endswith("zephyr drain n4 --undo") for notice in document["notices"]] == [True]
