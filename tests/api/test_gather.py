"""`/debug/cluster`: the answers of the other members, both of correct nodes and of peers that try to do harm."""

import asyncio
import contextlib
import json
import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.support.api.complete import complete
from tests.support.api.http_server import DEADLINE_S, a_member, now, on_both_loops, serving, until
from tests.support.api.member_rows import ScriptedMembers, a_node, a_row, serving_among, status_of
from tests.support.waiting import NEVER_S
from zephyr.api.admin import gather
from zephyr.api.admin.copies import LACKING_PATH, ReplicaCounter
from zephyr.documents.certificate import Certificate
from zephyr.documents.info import Info, NodeHistory
from zephyr.documents.peers import ITEMS_MAX, TEXT_CHARACTERS_MAX, passed_on
from zephyr.documents.schema import schema_of
from zephyr.documents.views import Views
from zephyr.gossip.death_certificates import ReportedDeath
from zephyr.node import Node
from zephyr.node.view import NodeView
from zephyr.protocol.model import UNSENT, MemberView
from zephyr.protocol.operations.cluster import ReadPage
from zephyr.protocol.operations.refusals import Refusal

SHORT_S = 0.4


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Keep a busy machine from making peers late."""
    monkeypatch.setattr(gather, "ANSWER_MAX_S", NEVER_S)


def strict(body: bytes) -> Any:
    """Read JSON as a browser does, which knows neither NaN nor Infinity."""

    def refuse(name: str) -> None:
        raise AssertionError(name)

    return json.loads(body, parse_constant=refuse)


async def gathered(served: Any) -> dict[str, Any]:
    answer = await (await served.connect()).ask("GET", "/debug/cluster")
    assert answer.status == 200
    assert answer.headers["cache-control"] == "no-store"
    document: dict[str, Any] = strict(answer.body)
    return document


async def what_is_said_of(pages: dict[str, Any], **row: Any) -> dict[str, Any]:
    """Return the row of a node's document about a peer that has these pages."""
    async with serving_among(ScriptedMembers(n2=pages), a_node(a_row("n2", "", **row))) as served:
        document = await gathered(served)
        assert [node["id"] for node in document["nodes"]] == ["n1", "n2"]
        assert document["nodes"][0]["answered"] is True
        found: dict[str, Any] = document["nodes"][1]
        return found


def own_documents() -> dict[str, Any]:
    return {"views": complete({"node": "n1"}, Views), "info": complete({}, Info)}


# --- peers that answer ------------------------------------------------------------------------------------


@on_both_loops
async def test_every_member_says_what_it_believes_and_holds():
    async with serving(id="n2") as second, serving(id="n3") as third:
        node = a_node(a_row("n2", second.api.bound_address), a_row("n3", third.api.bound_address))

        async def read(member, path, _timeout_s):
            return {"n2": second, "n3": third}[member.id].api.pages.links.serve(ReadPage(path), b"", now())

        async with serving(real_node=node) as served:
            served.api.pages.links.read = read
            document = await gathered(served)
            own = json.loads((await (await served.connect()).ask("GET", "/debug/views")).body)
            other = json.loads((await (await second.connect()).ask("GET", "/debug/views")).body)
            info = json.loads((await (await second.connect()).ask("GET", "/info")).body)
    assert (document["node"], document["not_asked"]) == ("n1", [])
    first, said, third_said = document["nodes"]
    assert first["views"].keys() == own.keys()
    assert first["views"]["members"][1]["id"] == "n2"
    assert (said["id"], said["http"], said["answered"], said["reason"]) == (
        "n2", second.api.bound_address, True, "",
    )  # fmt: skip
    for name in ("node", "cluster", "authority", "ring", "disagreements"):
        assert said["views"][name] == other[name], name
    for member, relayed in zip(other["members"], said["views"]["members"], strict=True):
        for name in ("id", "in_ring", "routable", "verdict", "reason", "state", "epoch"):
            assert relayed[name] == member[name], name
        assert relayed["gossip"]["state"] == member["gossip"]["state"]
        assert relayed["etcd"]["state"] == member["etcd"]["state"]
    for name in ("id", "version", "items", "bytes", "bytes_max", "slots_pending"):
        assert said["info"][name] == info[name], name
    assert said["info"]["requests"].keys() == info["requests"].keys()
    assert third_said["views"]["node"] == "n3"


@on_both_loops
async def test_members_that_are_gone_are_not_asked_and_those_that_are_dead_in_the_ring_are():
    members = ScriptedMembers()
    dead, removed, gone, left, met_late = (
        a_row("n2", "", gossip="dead"),
        a_row("n3", "", gossip="dead", in_ring=False),
        a_row("n4", "", gossip="dead", in_ring=False, etcd="absent"),
        a_row("n5", "", gossip="left", in_ring=False, etcd="absent"),
        a_row("n6", "", gossip="alive", in_ring=False, etcd="absent"),
    )
    async with serving_among(members, a_node(dead, removed, gone, left, met_late)) as served:
        document = await gathered(served)
    assert [node["id"] for node in document["nodes"]] == ["n1", "n2", "n3", "n6"]
    assert {member for member, _ in members.asked} == {"n2", "n3", "n6"}


@on_both_loops
async def test_of_too_many_members_some_are_left_out_and_named():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gather, "PEERS_MAX", 2)
        rows = [a_row("n2", "", in_ring=False), a_row("n3", "", gossip="suspect"), a_row("n4", "")]
        async with serving_among(ScriptedMembers(), a_node(*rows)) as served:
            document = await gathered(served)
    assert [node["id"] for node in document["nodes"]] == ["n1", "n3", "n4"]
    assert document["not_asked"] == ["n2"]


@on_both_loops
async def test_many_pages_cost_the_peers_no_more_than_one():
    members, once = ScriptedMembers(n2=status_of("n2")), [("n2", "/debug/views"), ("n2", "/info")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gather, "KEPT_S", DEADLINE_S)
        async with serving_among(members, a_node(a_row("n2", ""))) as served:
            documents = await asyncio.gather(*(gathered(served) for _ in range(20)))
            documents.append(await gathered(served))
            assert all(document == documents[0] for document in documents)
            assert members.asked == once
            patch.setattr(gather, "KEPT_S", 0.0)
            patch.setattr(gather, "KEPT_PER_PEER_S", 0.0)
            served.api.pages.collector._states._fresh_until_s = 0.0
            await gathered(served)
            await gathered(served)
            assert members.asked == once * 3


async def test_a_cancelled_request_does_not_cancel_the_answer_for_the_others():
    members = ScriptedMembers(n2=status_of("n2"))
    members.may_answer.clear()
    gatherer, node = gather.StatusCollector("n1", members), a_node(a_row("n2", ""))
    asking = [
        asyncio.create_task(gatherer.cluster(node.view, own_documents, ReplicaCounter(lambda: NodeView(node))))
        for _ in range(2)
    ]
    await until(lambda: members.asked, "the peer is being asked")
    asking[0].cancel()
    members.may_answer.set()
    document = strict((await asking[1]).document)
    await gatherer.close()
    assert asking[0].cancelled()
    assert document["nodes"][1]["answered"] is True


async def test_peers_tell_their_history_and_the_slots_that_they_lack_and_one_that_does_not_has_still_answered():
    lacking = {"slots": ["f" * 256] * 16}
    pages = {
        "/debug/history": complete({"id": "other", "steps": [{"requests": 5}]}, NodeHistory),
        LACKING_PATH: lacking,
    }
    members = ScriptedMembers(n2=status_of("n2", slots_pending=1) | pages, n3=status_of("n3", slots_pending=1))
    gatherer, node = gather.StatusCollector("n1", members), a_node(a_row("n2", ""), a_row("n3", ""))
    _, told, mute = (await gatherer.cluster(node.view, own_documents, ReplicaCounter(lambda: NodeView(node)))).nodes
    assert (told["lacking"], mute["lacking"], mute["answered"], mute["reason"]) == (lacking, None, True, "")
    history = strict(await gatherer.history(node.view, lambda: {"id": "n1", "steps": []}))
    assert {said["id"]: [step["requests"] for step in said["steps"]] for said in history["nodes"]} == {
        "n1": [],
        "n2": [5],
    }
    await gatherer.close()


@on_both_loops
async def test_a_node_that_stops_waits_for_no_peer():
    members = ScriptedMembers()
    members.may_answer.clear()
    async with serving_among(members, a_node(a_row("n2", ""))) as served:
        client = await served.connect()
        client.send(b"GET /debug/cluster HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: served.api.pages.collector._states.running is not None, "the peers are being asked")
        running = served.api.pages.collector._states.running
        await asyncio.wait_for(served.api.close(), DEADLINE_S)
        assert running.done()


# --- peers that do not, or worse --------------------------------------------------------------------------


async def test_the_document_says_why_a_member_did_not_answer():
    found = await what_is_said_of({"/debug/views": Refusal(UNSENT, ("not connected",))})
    assert (found["answered"], found["reason"], found["views"], found["info"]) == (False, "not connected", None, None)
    found = await what_is_said_of(status_of("n7"))
    assert (found["answered"], found["reason"]) == (False, "identifies itself as n7")
    for garbage in (b"", b"\xff", b"{", b"[" * 100_000, b"9" * 10_000, b"[]", b"null", b'"text"', b'{"node": "n2"}'):
        found = await what_is_said_of({"/debug/views": garbage})
        assert (found["answered"], found["reason"]) == (False, "its response cannot be parsed"), garbage[:10]


@pytest.mark.parametrize("info", [b"{", Refusal(UNSENT, ("not connected",)), complete({"bytes": "many"}, Info)])
async def test_a_member_without_a_usable_second_answer_has_answered(info):
    found = await what_is_said_of(status_of("n2") | {"/info": info})
    assert (found["answered"], found["reason"], found["info"]) == (True, "", None)


@pytest.mark.parametrize(("state", "reason"), [("dead", "declared it dead"), ("left", "has left the cluster")])
async def test_a_member_that_is_gone_is_not_explained_by_its_connection(state, reason):
    assert (await what_is_said_of({}, gossip=state))["reason"].endswith(reason)


async def test_all_peers_are_asked_before_any_has_answered():
    members, rows = ScriptedMembers(), [a_row(f"m{number}", "") for number in range(20)]
    members.may_answer.clear()
    async with serving_among(members, a_node(*rows)) as served:
        (await served.connect()).send(b"GET /debug/cluster HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: len(members.asked) == len(rows), "all are asked")


async def test_silent_peers_are_given_up(monkeypatch):
    monkeypatch.setattr(gather, "ANSWER_MAX_S", SHORT_S)
    members = ScriptedMembers()
    members.may_answer.clear()
    async with serving_among(members, a_node(*(a_row(f"m{number}", "") for number in range(20)))) as served:
        document = await gathered(served)
    assert {node["reason"] for node in document["nodes"] if node["id"] != "n1"} == {f"no response within {SHORT_S:g} s"}


async def test_an_answer_that_is_too_large_is_not_parsed():
    found = await what_is_said_of({"/debug/views": b" " * gather.ANSWER_BYTES_MAX + b"{}"})
    assert found["reason"] == f"its response has more than {gather.ANSWER_BYTES_MAX} bytes"


async def test_only_what_is_known_and_of_the_right_kind_is_passed_on():
    gossip = {"state": "alive", "phi": float("nan"), "since_s": 10**400}
    rows = [
        {"id": "n3", "reason": "x" * 10_000, "secret": 1, "gossip": gossip},
        {"id": "<script>"},
        {"id": "n4", "routable": "yes"},
        *({"id": f"m{number}"} for number in range(ITEMS_MAX * 2)),
    ]
    views = complete({"node": "n2", "members": rows, "extra": [1], "ring": {"owners": ["n2", "<b>", 3]}}, Views)
    views["members"][1:1] = [None, 5]
    pages = status_of("n2", items=5, resident_bytes="many", requests={"get": 3, "put": "x", "scan": 1})
    found = await what_is_said_of(pages | {"/debug/views": views})
    assert found["answered"] is True
    taken = found["views"]
    assert "extra" not in taken
    assert taken["ring"]["owners"] == ["n2"]
    assert len(taken["members"]) < ITEMS_MAX
    first, second, *_ = taken["members"]
    assert (first["id"], second["id"]) == ("n3", "m0")
    assert "secret" not in first
    assert len(first["reason"]) == TEXT_CHARACTERS_MAX
    assert first["gossip"] == {"state": "alive", "since_s": None, "phi": None, "rtt_ms": None}
    assert all(re.fullmatch(r"[a-z0-9]+", row["id"]) for row in taken["members"])
    assert (found["info"]["items"], found["info"]["resident_bytes"]) == (5, None)
    assert found["info"]["requests"] == {"get": 3, "scan": 1}


MEMBER = schema_of(Views, is_passed_on=True)["properties"]["members"]["items"]["properties"]
NAMES = st.sampled_from([*schema_of(Views, is_passed_on=True)["properties"], *MEMBER, "unknown"])
ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(NAMES, inner),
    max_leaves=30,
)


@given(ANYTHING, st.data())
def test_any_answer_of_a_peer_is_refused_or_becomes_json_with_its_schema(value, data):
    for document in (Views, Info, NodeHistory, Certificate):
        whole = complete({}, document)
        for answer in (value, whole | {data.draw(st.sampled_from([*whole])): value}):
            with contextlib.suppress(ValueError):
                taken = passed_on(answer, document)
                assert taken.keys() == whole.keys()
                assert passed_on(strict(json.dumps(taken).encode()), document) == taken


# --- certificates -----------------------------------------------------------------------------------------

CERTIFICATE = complete({
    "member": "n3", "accuser": "n2", "cause": "exit", "declared_at_unix_ms": 5, "suspected_at_unix_ms": 1,
    "accusers": ["n2"], "probes": [], "phi": 1.5,
    "exit": {"refused": True, "udp_silent": True, "observers": ["n2"], "timeout_s": 0.25},
    "suspicion": {"min_s": 4.0, "timeouts": [{"at_unix_ms": 1, "accuser": "n2", "timeout_s": 24.0}]},
    "more": "than is known",
}, Certificate)  # fmt: skip


def a_bystander(*rows: MemberView) -> Node:
    """Return a node that has learned of the death of n3 from n2."""
    node = a_node(*rows)
    stub = ReportedDeath(replace(a_member(), id="n3"), "n2", "192.0.2.1:1", 77)
    node.swim.certificates._held["n3"] = stub
    return node


async def test_a_certificate_is_fetched_from_the_accuser():
    members = ScriptedMembers(n2={"/debug/certificate/n3": CERTIFICATE})
    async with serving_among(members, a_bystander(a_row("n2", ""))) as served:
        document = strict((await (await served.connect()).ask("GET", "/debug/cluster/certificate/n3")).body)
    assert members.asked == [("n2", "/debug/certificate/n3")]
    assert (document["cause"], document["exit"]["timeout_s"], document["phi"]) == ("exit", 0.25, 1.5)
    assert document["suspicion"]["timeouts"] == [{"at_unix_ms": 1, "accuser": "n2", "timeout_s": 24.0}]
    assert "more" not in document


@pytest.mark.parametrize(
    "answer",
    [
        Refusal(UNSENT, ("not connected",)),
        {**CERTIFICATE, "member": "n4"},
        {**CERTIFICATE, "accuser": "n4"},
        {"member": "n3", "accuser": "n2"},
        b"?",
    ],
    ids=["none", "of another", "by another", "a stub", "garbage"],
)
async def test_the_document_names_the_accuser_that_returns_no_certificate(answer):
    members = ScriptedMembers(n2={"/debug/certificate/n3": answer})
    async with serving_among(members, a_bystander(a_row("n2", ""))) as served:
        document = strict((await (await served.connect()).ask("GET", "/debug/cluster/certificate/n3")).body)
    assert len(members.asked) == 1
    assert document == {
        "member": "n3", "accuser": "n2", "accuser_url": "http://192.0.2.1:1/debug/certificate/n3",
        "declared_at_unix_ms": 77,
    }  # fmt: skip


async def test_an_accuser_that_is_no_member_is_not_asked_and_no_death_is_404():
    members = ScriptedMembers()
    async with serving_among(members, a_bystander()) as served:
        client = await served.connect()
        document = strict((await client.ask("GET", "/debug/cluster/certificate/n3")).body)
        assert document["accuser"] == "n2"
        assert members.asked == []
        assert (await client.ask("GET", "/debug/cluster/certificate/n4")).problem == "no-certificate"
        assert (await client.ask("GET", "/debug/cluster/certificate/%00")).problem == "unknown-member"


async def test_answers_that_arrive_together_are_read_one_in_a_turn_and_that_wait_makes_none_late(monkeypatch):
    monkeypatch.setattr(gather, "ANSWER_MAX_S", 0)

    gatherer = gather.StatusCollector("n1", ScriptedMembers(**{a_member().id: {"/info": {}}}))
    reads = [asyncio.create_task(gatherer._read(gather._QueriedMember(a_member()), "/info")) for _ in range(5)]
    while (before := sum(task.done() for task in reads)) < len(reads):
        await asyncio.sleep(0)
        assert sum(task.done() for task in reads) <= before + 1
    assert [task.result() for task in reads] == [{}] * len(reads)
