"""`POST /cluster/stop`, and how the pages show a member that restarts."""

import json

import pytest

from tests.support.api.http_server import serving
from tests.support.api.member_rows import a_node, a_row
from zephyr.api.admin import pages
from zephyr.protocol.events import StopRequested
from zephyr.ring.absence import Absence, MemberGeneration
from zephyr.ring.record import Place, ReplicationConfig, first_record

RING = first_record(1000, [Place("n1", 1.0, "", 0)], ReplicationConfig(3, 16), "n1", "the first ring")


@pytest.mark.parametrize(("query", "hold"), [("", False), ("?hold=true", True)])
async def test_the_answer_comes_when_the_record_has_the_full_stop(query, hold):
    node = a_node()
    node.stop_refusal_reason = lambda **_: ""

    def dispatch(event):
        assert event == StopRequested(hold)
        node.reconciler.record = RING.with_absence(
            "n1", "full stop", Absence((MemberGeneration("n1", 1),), 60, hold=event.hold)
        )

    async with serving(real_node=node) as served:
        served.node.dispatch = dispatch
        answer = await (await served.connect()).ask("POST", f"/cluster/stop{query}", b"")
    assert (answer.status, json.loads(answer.body)) == (202, {"members": ["n1"], "hold": hold, "warnings": []})


async def test_a_stop_that_is_mistyped_impossible_or_unconfirmed_is_refused(monkeypatch):
    monkeypatch.setattr(pages, "ORDER_KEPT_S", 0)
    node = a_node()
    async with serving(real_node=node) as served:
        client = await served.connect()
        for query, problem in (("?hold=maybe", "bad-parameter"), ("?hodl=true", "bad-parameter"), ("", "cannot-stop")):
            assert (await client.ask("POST", f"/cluster/stop{query}", b"")).problem == problem
        assert (await client.ask("GET", "/cluster/stop")).status == 405
        assert served.node.dispatched == []
        node.stop_refusal_reason = lambda **_: ""
        assert b"has not begun" in (await client.ask("POST", "/cluster/stop", b"")).body


@pytest.mark.parametrize("gossip", ["left", "unknown"])
async def test_a_member_that_restarts_is_named_once_and_is_no_disagreement(gossip):
    away = a_row("n2", "127.0.0.1:1", gossip=gossip, routable=False, verdict="restarting", reason="it is restarting")
    async with serving(real_node=a_node(away)) as served:
        client = await served.connect()
        health, views, cluster = [
            json.loads((await client.ask("GET", path)).body)
            for path in ("/cluster/health", "/debug/views", "/debug/cluster")
        ]
    assert (health["healthy"], health["restarting"]) == (False, ["n2"])
    assert [problem for problem in health["problems"] if "n2" in problem] == ["n2: it is restarting"]
    assert views["disagreements"] == 0
    assert cluster["nodes"][1]["reason"] == "restarting"
