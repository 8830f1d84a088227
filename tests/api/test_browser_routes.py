"""The routes of the key browser at the HTTP port of one node. tests/api/test_roles.py checks their roles."""

import asyncio
import json
from urllib.parse import quote, unquote_to_bytes

from tests.support.api.http_server import a_lonely_node, now, serving, until
from zephyr.api.admin.browser import REQUESTS_MAX
from zephyr.protocol.limits import INSPECTED_KEYS_MAX, PREVIEW_STRING_BYTES_MAX
from zephyr.protocol.model import Inspection, InspectRequest, ValueFacts

NAMES = [b".", b"..", b"a+b &c=%41#?", b"<b>:\r\n\0", "\u202egpj.exe".encode(), b"\xff" * 1024]


async def document(client, target):
    answer = await client.ask("GET", target)
    assert (answer.status, answer.headers["content-type"]) == (200, "application/json"), answer.body
    assert answer.headers["cache-control"] == "no-store"
    assert not set(answer.body) & set(b"<>") | set(answer.body[:-1]) - set(range(32, 127)), "only harmless ASCII"
    return json.loads(answer.body)


async def test_any_name_and_value_come_back_encoded_and_count_as_no_hit_or_miss():
    async with serving(real_node=a_lonely_node()) as served:
        for name in NAMES:
            served.node.put(name, name * 5, expires_unix_ms=now().unix_ms + 3_600_000)
        client = await served.connect()
        page = await document(client, "/debug/keys")
        while page["cursor"]:  # A slow machine ends a search early.
            more = await document(client, f"/debug/keys?cursor={page['cursor']}")
            page = more | {"keys": page["keys"] + more["keys"]}
        assert sorted(unquote_to_bytes(row["key"]) for row in page["keys"]) == sorted(NAMES)
        for row in page["keys"]:
            whole = unquote_to_bytes(row["key"]) * 5
            assert (row["type"], row["size_bytes"]) == ("string", len(whole))
            assert 3_000_000 < row["ttl_ms"] <= 3_600_000
            (item,) = (await document(client, f"/debug/value?key={row['key']}"))["items"]
            assert item == {"value": {"text": quote(whole[:PREVIEW_STRING_BYTES_MAX], ""), "size_bytes": len(whole)}}
        await document(client, "/debug/prefixes?prefix=%FF")
        assert (await client.ask("GET", "/debug/value?key=absent")).problem == "not-found"
        info = json.loads((await client.ask("GET", "/info")).body)
        assert (info["hits"], info["misses"], info["errors"]) == (0, 0, 0)


async def test_a_value_that_expires_on_its_way_is_not_shown():
    async with serving(real_node=a_lonely_node()) as served:
        served.node.decide = lambda _request: Inspection((ValueFacts("string", 1, now().unix_ms),))
        assert (await (await served.connect()).ask("GET", "/debug/value?key=k")).problem == "not-found"


async def test_bad_parameters_are_refused_before_any_node_is_asked():
    long = "x" * 16385
    queries = {
        "keys": ["limit=0", f"limit={INSPECTED_KEYS_MAX + 1}", "cursor=%FF", "cursor=x", f"prefix={long}", "prefix=%"],
        "value": ["", "key=", "key=%", "key=k&database=32", "key=a&key=b"],
        "prefixes": ["database=-1", "database=x", "database=", f"prefix={long}"],
    }
    async with serving() as served:
        client = await served.connect()
        for name, wrong in queries.items():
            for query in wrong:
                assert (await client.ask("GET", f"/debug/{name}?{query}")).problem == "bad-parameter", (name, query)
        assert (await client.ask("GET", f"/debug/value?key={long}")).problem == "key-too-long"
        assert served.node.asked == []


async def test_few_requests_browse_at_once():
    async with serving() as served:
        served.node.gate = asyncio.Event()
        waiting = [
            asyncio.create_task((await served.connect()).ask("GET", "/debug/value?key=k")) for _ in range(REQUESTS_MAX)
        ]
        await until(lambda: served.node.asked == [InspectRequest(0, (b"k",), True)] * REQUESTS_MAX, "all wait")
        client = await served.connect()
        for name in ("keys", "value", "prefixes"):
            assert (await client.ask("GET", f"/debug/{name}?key=k")).problem == "overloaded"
        served.node.gate.set()
        assert {answer.status for answer in await asyncio.gather(*waiting)} == {404}
        assert (await client.ask("GET", "/debug/value?key=k")).status == 404
