"""Pages and probes next to the keys, on real sockets."""

import json
import random
from typing import Any

from tests.support.api.http_server import a_lonely_node, a_member, now, on_both_loops, serving
from zephyr.api.http import openapi
from zephyr.config import Settings
from zephyr.node import Node
from zephyr.protocol.model import ReadRequest
from zephyr.resources.ledger import MemoryLedger
from zephyr.store.record import record_version


@on_both_loops
async def test_the_pages_show_the_node():
    node = a_lonely_node()
    async with serving(real_node=node) as served:
        client = await served.connect()

        async def page(target: str) -> Any:
            answer = await client.ask("GET", target)
            assert (answer.status, answer.headers["content-type"]) == (200, "application/json"), target
            assert answer.headers["cache-control"] == "no-store"
            return json.loads(answer.body)

        assert (await client.ask("GET", "/readyz")).status == 200
        assert (await client.ask("GET", "/healthz?whatever")).status == 200
        info = await page("/info")
        assert (info["id"], info["items"], info["bytes"], info["bytes_max"]) == ("n1", 0, 0, 3 << 22)
        assert info["pid"] > 0
        assert info["uptime_s"] >= 0
        assert info["requests"].keys() >= {"get", "put", "delete", "page"}
        assert info["requests"]["page"] >= 2
        views = await page("/debug/views")
        assert (views["node"], views["cluster"], views["authority"]) == ("n1", "dev", "gossip")
        off = {"state": "off", "revision": 0, "since_s": None, "lease_ttl_s": None, "reason": "", "reason_code": ""}
        assert views["etcd"] == off
        assert views["gossip"] == {"health": 0, "probe_interval_s": 1.0, "event_loop_lag_s": None}
        assert views["ring"] == {
            "epoch": "1", "digest": node.view.version.hex()[-12:], "owners": ["n1"], "step": "settled", "former": [],
            "former_lost": [],
            "by": "n1", "why": node.record.why, "drained": [],
        }  # fmt: skip
        assert views["disagreements"] == 0
        (member,) = views["members"]
        assert member["id"] == "n1"
        assert member["http"] == "127.0.0.1:1"
        assert member["gossip"]["state"] == "alive"
        assert member["etcd"]["state"] == "off"
        assert member["etcd"]["since_s"] < 60
        assert (member["in_ring"], member["routable"], member["verdict"]) == (True, True, "agree")
        ring = await page("/debug/ring")
        assert ring["owners"] == [{"id": "n1", "share": 1.0, "replica_share": 1.0, "tokens": 1024}]
        assert ring["pending"] == []
        explanation = "/cluster/explain/%7Ba%7D%2F"
        assert await page("/debug/ring?key=%7Ba%7D%2F") == {
            "key": "%7Ba%7D%2F", "slot": 15495, "owners": ["n1"], "explain": explanation,
        }  # fmt: skip
        assert (await client.ask("GET", "/debug/ring?key=%")).status == 400
        assert (await client.ask("GET", "/debug/ring?key=")).status == 404
        for _ in range(20):
            node.store.hot_keys.see(b"a b", 1 << 46)
        assert await page("/debug/hotkeys") == {"node": "n1", "keys": [{"key": "a%20b", "share": 1.0}]}
        events = (await page("/debug/timeline"))["events"]
        assert [event["kind"] for event in events] == [entry.kind for entry in node.timeline]
        assert events[0].keys() == {"at_unix_ms", "kind", "member", "source", "detail", "sequence"}
        last_ms = events[-1]["at_unix_ms"]
        assert (await page(f"/debug/timeline?since={last_ms}"))["events"][-1] == events[-1]
        assert (await page(f"/debug/timeline?since={last_ms + 1}"))["events"] == []
        assert (await client.ask("GET", "/debug/timeline?since=yesterday")).problem == "bad-parameter"


async def test_the_root_points_to_the_debug_page():
    async with serving() as served:
        client = await served.connect()
        answer = await client.ask("GET", "/")
        assert (answer.status, answer.headers.get("location")) == (302, "debug")
        assert b"/debug" in answer.body, "curl does not follow redirects"


async def test_every_key_can_be_explained():
    spellings = [f"a%{byte:02X}b" for byte in range(256)]
    spellings += ["%0A", "a%0D%0A", ".", "..", "%2e%2e", "a/../b", "a//b/", "{a}", "[", "a+b;c", "%2525", "%E2%80%A8"]
    spellings += ["/" * 1024, "%FF" * 1024]
    async with serving() as served:
        client = await served.connect()
        for spelling in spellings:
            assert (await client.ask("PUT", f"/kv/{spelling}", b"v")).status in {201, 204}
            answer = await client.ask("GET", f"/cluster/explain/{spelling}")
            assert answer.status == 200, spelling
            assert json.loads(answer.body)["replicas"][0]["state"] == "value", spelling
            served.node.forget()


async def test_a_path_longer_than_any_page_is_refused_before_it_is_routed():
    async with serving() as served:
        client = await served.connect()
        assert (await client.ask("GET", "/a" + "/" * 32_000)).status == 414


@on_both_loops
async def test_the_api_describes_itself():
    async with serving(replicas=2) as served:
        client = await served.connect()
        for _ in range(2):
            answer = await client.ask("GET", "/openapi.json")
            assert (answer.status, answer.headers["content-type"]) == (200, "application/json")
            assert json.loads(answer.body) == openapi.document(Settings(id="n1", replicas=2))
        assert (await client.ask("HEAD", "/openapi.json")).headers["content-length"] == str(len(answer.body))


@on_both_loops
async def test_a_node_that_is_not_ready_says_what_is_missing():
    settings = Settings(id="n1")
    node = Node(settings, a_member(), random.Random(1), now(), MemoryLedger(settings))
    async with serving(real_node=node) as served:
        client = await served.connect()
        answer = await client.ask("GET", "/readyz")
        assert (answer.status, answer.problem, answer.headers["retry-after"]) == (503, "not-ready", "1")
        assert json.loads(answer.body)["detail"] == "; ".join(node.readiness())
        assert node.readiness()


@on_both_loops
async def test_metrics_count_what_was_answered():
    async with serving() as served:
        client = await served.connect()
        await client.ask("PUT", "/kv/a", b"v")
        await client.ask("GET", "/kv/a")
        await client.ask("GET", "/kv/a?r=0")
        await client.ask("HEAD", "/kv/b")
        await client.ask("OPTIONS", "/kv/a")
        await client.ask("PATCH", "/kv/a?ttl=1")
        await client.ask("POST", "/kv/n?incr=1")
        await client.ask("POST", "/batch", b"[]")
        await client.ask("GET", "/scan")
        await client.ask("GET", "/nowhere")
        answer = await client.ask("GET", "/metrics")
        assert answer.headers["content-type"].startswith("text/plain")
        lines = answer.body.decode().splitlines()
        for line in (
            'zephyr_requests_total{code="201",op="put"} 1.0',
            'zephyr_requests_total{code="200",op="get"} 1.0',
            'zephyr_requests_total{code="400",op="get"} 1.0',
            'zephyr_requests_total{code="404",op="head"} 1.0',
            'zephyr_requests_total{code="204",op="patch"} 1.0',
            'zephyr_requests_total{code="200",op="incr"} 1.0',
            'zephyr_requests_total{code="200",op="batch"} 1.0',
            'zephyr_requests_total{code="200",op="scan"} 1.0',
            'zephyr_requests_total{code="405",op="other"} 1.0',
            'zephyr_requests_total{code="404",op="other"} 1.0',
            'zephyr_request_duration_seconds_count{op="get"} 2.0',
            "zephyr_hits_total 1.0",
            "zephyr_misses_total 1.0",
            "zephyr_connections 1.0",
        ):
            assert line in lines, answer.body.decode()


async def test_a_stored_version_is_the_tag_that_clients_see():
    async with serving() as served:
        tag = (await (await served.connect()).ask("PUT", "/kv/a", b"v")).headers["etag"]
        assert tag == f'"{record_version(served.node.decide(ReadRequest(b"a")).record).hex()}"'
