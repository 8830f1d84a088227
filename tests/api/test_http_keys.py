"""Requests for single keys, and flushes, on real sockets."""

import asyncio
import contextlib
import json
import time
from urllib.parse import quote_from_bytes

import pytest
import uvloop
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.api.http_server import a_lonely_node, on_both_loops, serving
from zephyr.api.limits import FLUSH_TIMEOUT_S
from zephyr.protocol.model import Failure, FlushRequest, Instant, Outcome, ReadRequest, UpdateRequest, WriteRequest
from zephyr.store.record import ValueType, type_extension


@on_both_loops
async def test_a_value_is_written_read_replaced_and_deleted():
    async with serving() as served:
        client = await served.connect()
        assert (await client.ask("GET", "/kv/a")).problem == "not-found"
        created = await client.ask("PUT", "/kv/a", b"one", Content_Type="text/plain")
        assert (created.status, created.body) == (201, b"")
        found = await client.ask("GET", "/kv/a")
        assert (found.status, found.body) == (200, b"one")
        assert found.headers["etag"] == created.headers["etag"]
        assert found.headers["content-type"] == "text/plain"
        assert found.headers["cache-control"] == "no-cache"
        assert found.headers["x-content-type-options"] == "nosniff"
        assert found.headers["x-zephyr-coordinator"] == "n1"
        assert found.headers["x-zephyr-replicas"] == "1/1"
        assert found.headers["date"].endswith(" GMT")
        assert "server" not in found.headers
        replaced = await client.ask("POST", "/kv/a?ttl=90", b"two")
        assert replaced.status == 204
        assert replaced.headers["etag"] != created.headers["etag"]
        limited = await client.ask("GET", "/kv/a")
        assert (limited.headers["cache-control"], limited.headers["x-zephyr-ttl"] in {"89", "90"}) == ("no-cache", True)
        assert (await client.ask("DELETE", "/kv/a")).status == 204
        assert (await client.ask("DELETE", "/kv/a")).status == 204
        assert (await client.ask("GET", "/kv/a")).status == 404


@on_both_loops
async def test_the_date_of_an_answer_follows_a_clock_that_was_set_back():
    wall_ms = 1_700_000_000_000
    async with serving(clock=lambda: Instant(time.monotonic(), wall_ms)) as served:
        client = await served.connect()
        assert (await client.ask("GET", "/kv/a")).headers["date"] == "Tue, 14 Nov 2023 22:13:20 GMT"
        wall_ms -= 3_600_000
        assert (await client.ask("GET", "/kv/a")).headers["date"] == "Tue, 14 Nov 2023 21:13:20 GMT"


@on_both_loops
async def test_head_says_what_get_says_without_the_value():
    async with serving() as served:
        client = await served.connect()
        await client.ask("PUT", "/kv/a", b"value")
        head, get = await client.ask("HEAD", "/kv/a"), await client.ask("GET", "/kv/a")
        assert head.status == get.status == 200
        assert {**head.headers, "date": ""} == {**get.headers, "date": ""}
        missing = await client.ask("HEAD", "/kv/b")
        assert missing.status == 404
        assert int(missing.headers["content-length"]) > 0
        assert (await client.ask("HEAD", "/livez")).status == 200
        assert await client.is_usable()


@on_both_loops
async def test_the_path_is_never_normalised():
    spellings = {
        b"/": ["/kv//", "/kv/%2F", "/kv/%2f", "http://other/kv//", "http://other/kv/%2f"],
        b"..": ["/kv/..", "/kv/%2E%2e", "/kv/.%2E"],
        b"a/../b": ["/kv/a/../b", "/kv/a%2F..%2fb"],
        b"a//b/": ["/kv/a//b/"],
        b"\x00": ["/kv/%00"],
        b"a+b c": ["/kv/a+b%20c", "/kv/%61%2b%62%20%63"],
        b"livez": ["/kv/livez"],
        b"%41": ["/kv/%2541"],
        b"A": ["/kv/A", "/kv/%41"],
        b"http://h/x": ["/kv/http://h/x"],
    }
    async with serving() as served:
        client = await served.connect()
        for key, paths in spellings.items():
            await client.ask("PUT", paths[0], key)
            for path in paths:
                assert (await client.ask("GET", path)).body == key, path
        assert served.node.stored_keys() == set(spellings)


@on_both_loops
async def test_raw_bytes_beyond_ascii_are_the_key_or_refused():
    async with serving() as served:
        for raw in (b"\xc3\xa9", b"\xff\xfe", b"a\x80"):
            client = await served.connect()
            client.send(b"PUT /kv/" + raw + b" HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nx")
            answer = await client.answer()
            assert answer.status in {201, 400}
            assert list(served.node.stored_keys()) == ([raw] if answer.status == 201 else [])
            served.node.forget()


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_random_keys_and_values_are_read_back(loop_factory):
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        stack = contextlib.AsyncExitStack()
        served = runner.run(stack.enter_async_context(serving()))
        client = runner.run(served.connect())

        @settings(max_examples=40, deadline=None)
        @given(st.binary(min_size=1, max_size=60), st.binary(max_size=3000))
        def check(key, value):
            path = "/kv/" + quote_from_bytes(key, safe="")
            assert runner.run(client.ask("PUT", path, value)).status in {201, 204}
            assert runner.run(client.ask("GET", path)).body == value

        try:
            check()
        finally:
            runner.run(stack.aclose())


# --- flushes --------------------------------------------------------------------------------------------


@on_both_loops
async def test_all_keys_with_a_prefix_are_removed_as_of_a_deletion_that_owners_acknowledged():
    async with serving(real_node=a_lonely_node()) as served:
        client = await served.connect()
        for key in ("a%2F1", "a%2F2", "b"):
            await client.ask("PUT", f"/kv/{key}", b"value")
        answer = await client.ask("DELETE", "/kv/?prefix=a%2F&timeout=60")
        deletion, request = served.node.asked[3:]
        assert (deletion.key, deletion.value) == (b"a/\0", None)
        assert request.prefix == b"a/"
        assert FLUSH_TIMEOUT_S < request.timeout_s <= 60, "what is left of the 60 s, and not of the default"
        assert (answer.status, json.loads(answer.body)) == (
            200, {"prefix": "a%2F", "flushed": True, "version": request.version.hex()},
        )  # fmt: skip
        assert list(served.node.stored_keys()) == [b"b"]
        assert (await client.ask("DELETE", "/kv/?prefix=")).status == 200
        assert served.node.stored_keys() == set()


@on_both_loops
async def test_a_flush_that_cannot_be_done_says_so_and_removes_nothing():
    node = a_lonely_node()
    async with serving(real_node=node) as served:
        client = await served.connect()
        answer = await client.ask("DELETE", "/kv/")
        assert (answer.status, answer.problem) == (400, "bad-parameter")
        assert "/kv/?prefix= all keys" in json.loads(answer.body)["detail"]
        answer = await client.ask("GET", "/kv/")
        assert (answer.status, answer.headers["allow"]) == (405, "DELETE"), "no key is empty"
        for query in ("prefix=a&prefix=b", "prefix=a&w=1", "prefix=%", "prefix=a&timeout=0", f"prefix={'x' * 1025}"):
            assert (await client.ask("DELETE", f"/kv/?{query}")).problem == "bad-parameter", query
        answer = await client.ask("DELETE", "/kv/?prefix=a", If_Match="*")
        assert (answer.status, answer.problem) == (501, "not-supported")
        for failure, status, problem, wait_s in (
            (Failure.UNAVAILABLE, 503, "cannot-flush", "1"), (Failure.OVERLOADED, 429, "too-many-flushes", "60"),
        ):  # fmt: skip
            node.flush_refusal_reason = lambda *_, failure=failure: Outcome(failure, "because")
            answer = await client.ask("DELETE", "/kv/?prefix=a")
            assert (answer.status, answer.problem, answer.headers["retry-after"]) == (status, problem, wait_s)
        assert served.node.asked == []
        del node.flush_refusal_reason
        decide, late = served.node.decide, Outcome(Failure.UNKNOWN, "n3 may still answer with older values")
        served.node.decide = lambda request: late if isinstance(request, FlushRequest) else decide(request)
        answer = await client.ask("DELETE", "/kv/?prefix=late")
        assert (answer.status, answer.problem) == (504, "flush-unconfirmed")
        assert "n3 may still answer" in json.loads(answer.body)["detail"]


@on_both_loops
async def test_a_refused_request_leaves_the_connection_usable():
    cases = [
        ("GET", "/kv", 404, "unknown-page"),
        ("GET", "/nowhere", 404, "unknown-page"),
        ("GET", "/scan/", 404, "unknown-page"),
        ("POST", "/batch/", 404, "unknown-page"),
        ("GET", "/cluster/explain", 404, "unknown-page"),
        ("GET", "/cluster/explain/", 404, "unknown-page"),
        ("OPTIONS", "*", 404, "unknown-page"),
        ("GET", "*", 404, "unknown-page"),
        ("GET", "/readyz/", 404, "unknown-page"),
        ("GET", "/%6civez", 404, "unknown-page"),
        ("GET", "/kv/%", 400, "malformed-key"),
        ("GET", "/kv/%4", 400, "malformed-key"),
        ("GET", "/kv/a#b", 400, "malformed-request"),
        ("GET", "/kv/" + "k" * 16385, 414, "key-too-long"),
        ("GET", "/kv/" + "k" * 20_000, 414, "key-too-long"),
        ("GET", "/kv/a?ttl=1", 400, "bad-parameter"),
        ("GET", "/kv/a?r=0", 400, "bad-parameter"),
        ("GET", "/kv/a?r=4", 400, "bad-parameter"),
        ("GET", "/kv/a?timeout=61", 400, "bad-parameter"),
        ("PUT", "/kv/a?ttl=0", 400, "bad-parameter"),
        ("PUT", "/kv/a?ttl=1&ttl=1", 400, "bad-parameter"),
        ("PUT", "/kv/a?incr=1", 400, "bad-parameter"),
        ("POST", "/kv/a?incr=1.5", 400, "bad-parameter"),
        ("GET", "/kv/a?sloppy=true", 400, "bad-parameter"),
        ("PUT", "/kv/a?sloppy=maybe", 400, "bad-parameter"),
        ("PATCH", "/kv/a", 400, "bad-parameter"),
        ("PATCH", "/kv/a?ttl=soon", 400, "bad-parameter"),
        ("GET", "/scan?limit=0", 400, "bad-parameter"),
        ("GET", "/scan?cursor=abc", 400, "bad-parameter"),
        ("GET", "/scan?x=1", 400, "bad-parameter"),
        ("POST", "/batch?r=4", 400, "bad-parameter"),
        ("GET", "/cluster/explain/%", 400, "malformed-key"),
        ("GET", "/cluster/explain/" + "k" * 16385, 414, "key-too-long"),
        ("OPTIONS", "/kv/a", 405, "method-not-allowed"),
        ("QUERY", "/kv/a", 405, "method-not-allowed"),
        ("POST", "/scan", 405, "method-not-allowed"),
        ("POST", "/cluster/explain/a", 405, "method-not-allowed"),
        ("POST", "/livez", 405, "method-not-allowed"),
        ("PUT", "/metrics", 405, "method-not-allowed"),
    ]
    async with serving() as served:
        client = await served.connect()
        for method, target, status, name in cases:
            for body in (None, b"x" * 100):
                answer = await client.ask(method, target, body)
                assert (answer.status, answer.problem, answer.closes) == (status, name, False), (method, target)
                if status == 405:
                    assert answer.headers["allow"].startswith("GET, HEAD")
        assert await client.is_usable()
        assert served.node.asked == []
        assert served.open() == 1


@on_both_loops
async def test_a_key_of_1024_bytes_fits_in_its_longest_spelling():
    async with serving() as served:
        client = await served.connect()
        assert (await client.ask("PUT", "/kv/" + "%6b" * 1024, b"x")).status == 201
        assert list(served.node.stored_keys()) == [b"k" * 1024]


@on_both_loops
async def test_a_read_with_the_tag_it_knows_is_answered_304():
    async with serving() as served:
        client = await served.connect()
        tag = (await client.ask("PUT", "/kv/a", b"value")).headers["etag"]
        for method in ("GET", "HEAD"):
            for condition in (tag, f'"x", W/{tag}', "*"):
                answer = await client.ask(method, "/kv/a", If_None_Match=condition)
                assert (answer.status, answer.body, answer.headers["etag"]) == (304, b"", tag)
                assert "content-length" not in answer.headers
            assert (await client.ask(method, "/kv/a", If_None_Match='"x"')).status == 200
        client.send(f'GET /kv/a HTTP/1.1\r\nHost: h\r\nIf-None-Match: "x"\r\nIf-None-Match: {tag}\r\n\r\n'.encode())
        assert (await client.answer()).status == 304


@on_both_loops
async def test_a_read_of_another_value_than_expected_is_answered_412():
    async with serving() as served:
        client = await served.connect()
        tag = (await client.ask("PUT", "/kv/a", b"value")).headers["etag"]
        for condition, status in ((tag, 200), (f'"x", {tag}', 200), ("*", 200), (f"W/{tag}", 200), ('"x"', 412)):
            answer = await client.ask("GET", "/kv/a", If_Match=condition)
            assert answer.status == status, condition
        assert answer.problem == "precondition-failed"
        assert (await client.ask("HEAD", "/kv/a", If_Match='"x"')).status == 412
        assert (await client.ask("GET", "/kv/a", If_Match='"x"', If_None_Match=tag)).status == 412
        assert (await client.ask("GET", "/kv/a", If_Match=tag, If_None_Match=tag)).status == 304
        assert (await client.ask("GET", "/kv/b", If_Match="*")).problem == "not-found"


@on_both_loops
async def test_a_conditional_write_is_made_where_its_condition_is_met():
    async with serving() as served:
        client = await served.connect()

        async def write(method: str, target: str, **headers: str) -> int:
            return (await client.ask(method, target, b"" if "?" in target else b"value", **headers)).status

        tag = (await client.ask("PUT", "/kv/a", b"1", If_None_Match="*")).headers["etag"]
        for method, target in (("PUT", "/kv/a"), ("POST", "/kv/a"), ("DELETE", "/kv/a"), ("PATCH", "/kv/a?ttl=1"),
                               ("POST", "/kv/a?incr=1")):  # fmt: skip
            assert await write(method, target, If_None_Match="*") == 412
            assert await write(method, target, If_None_Match=f'"x", W/{tag}') == 412
            assert await write(method, target, If_Match='"x"') == 412
            assert await write(method, target, If_Match=tag, If_None_Match=tag) == 412
            assert await write(method, target, If_Match='"x') == 400
        assert (await client.ask("GET", "/kv/a")).headers["etag"] == tag
        assert await write("PUT", "/kv/b", If_Match="*") == 412
        assert await write("DELETE", "/kv/b", If_Match="*") == 412
        assert served.node.stored_keys() == {b"a"}
        for method, target, status in (("PUT", "/kv/a", 204), ("PATCH", "/kv/a?ttl=9", 204), ("DELETE", "/kv/a", 204)):
            tag = (await client.ask("GET", "/kv/a")).headers["etag"]
            assert await write(method, target, If_Match=f'"x", {tag}', If_None_Match='"y"') == status
        assert served.node.stored_keys() == set()


@on_both_loops
async def test_foreign_tags_alone_are_no_condition_where_none_is_to_match():
    async with serving() as served:
        client = await served.connect()
        assert (await client.ask("PUT", "/kv/a", b"1", If_None_Match='"x", W/"y"')).status == 201
        assert served.node.asked == [WriteRequest(b"a", b"1")]


@on_both_loops
async def test_a_header_that_is_not_obeyed_changes_nothing():
    async with serving() as served:
        client = await served.connect()
        tag = (await client.ask("PUT", "/kv/a", b"value")).headers["etag"]
        date = "Tue, 14 Nov 2023 22:13:10 GMT"
        for method in ("PUT", "POST", "DELETE", "PATCH", "GET", "HEAD"):
            answer = await client.ask(method, "/kv/a", b"other", If_Unmodified_Since=date)
            assert (answer.status, method == "HEAD" or answer.problem) == (501, method == "HEAD" or "not-supported")
        assert (await client.ask("GET", "/kv/a", If_Match=tag, If_Unmodified_Since=date)).status == 200
        assert (await client.ask("PUT", "/kv/a", b"other", Content_Range="bytes 0-1/5")).status == 400
        assert (await client.ask("GET", "/kv/a")).body == b"value"


CHANGES = (
    ("PUT", "/kv/a"), ("POST", "/kv/a"), ("POST", "/kv/a?incr=1"), ("PATCH", "/kv/a?ttl=1"), ("DELETE", "/kv/a"),
    ("POST", "/batch"), ("POST", "/cluster/evict/n2"),
)  # fmt: skip
FOREIGN = (
    {"Sec_Fetch_Site": "cross-site", "Origin": "http://h"}, {"Sec_Fetch_Site": "same-site"},
    {"Origin": "http://elsewhere"}, {"Origin": "http://h:81"}, {"Origin": "null"},
)  # fmt: skip
OWN = ({}, {"Sec_Fetch_Site": "same-origin"}, {"Sec_Fetch_Site": "none"}, {"Origin": "http://h"})


@on_both_loops
async def test_a_page_of_another_origin_changes_nothing():
    async with serving() as served:
        client = await served.connect()
        for method, target in CHANGES:
            for marks in FOREIGN:
                answer = await client.ask(method, target, b"[]", **marks)
                assert (answer.status, answer.problem) == (403, "cross-origin"), (method, target, marks)
        assert served.node.asked == served.node.dispatched == []
        for marks in FOREIGN:
            assert (await client.ask("GET", "/livez", **marks)).status == 200


@on_both_loops
async def test_programs_and_pages_of_the_node_itself_may_change_values():
    async with serving() as served:
        client = await served.connect()
        for marks in OWN:
            assert (await client.ask("PUT", "/kv/a", b"value", **marks)).status in (201, 204), marks


@on_both_loops
async def test_a_number_is_counted_up_and_down():
    async with serving() as served:
        client = await served.connect()
        answer = await client.ask("POST", "/kv/n?incr=5&ttl=60")
        assert (answer.status, answer.body, answer.headers["content-type"]) == (200, b"5", "text/plain")
        again = await client.ask("POST", "/kv/n?incr=-7", b"", Content_Type="x/y")
        assert (again.body, again.headers["etag"] != answer.headers["etag"]) == (b"-2", True)
        read = await client.ask("GET", "/kv/n")
        assert (read.body, read.headers["etag"]) == (b"-2", again.headers["etag"])
        assert read.headers["content-type"] == "text/plain"
        assert served.node.asked[0].ttl_ms == 60_000
        assert int(read.headers["x-zephyr-ttl"]) <= 60
        await client.ask("PUT", "/kv/n", b"many")
        assert (await client.ask("POST", "/kv/n?incr=1")).problem == "not-a-number"
        answer = await client.ask("POST", "/kv/n?incr=1", b"1")
        assert (answer.status, answer.problem) == (400, "malformed-request")
        assert served.node.asked[0] == UpdateRequest(
            b"n", "increment", content_type=b"text/plain", ttl_ms=60_000, step=5
        )


@on_both_loops
async def test_a_deadline_is_set_and_removed():
    async with serving() as served:
        client = await served.connect()
        first = await client.ask("PUT", "/kv/a", b"value", Content_Type="x/y")
        answer = await client.ask("PATCH", "/kv/a?ttl=90")
        assert (answer.status, answer.body) == (204, b"")
        read = await client.ask("GET", "/kv/a")
        assert (read.body, read.headers["content-type"], read.headers["etag"]) == (
            b"value",
            "x/y",
            answer.headers["etag"],
        )
        assert read.headers["etag"] != first.headers["etag"]
        assert read.headers["x-zephyr-ttl"] in {"89", "90"}
        assert (await client.ask("PATCH", "/kv/a?ttl=none", b"")).status == 204
        assert "x-zephyr-ttl" not in (await client.ask("GET", "/kv/a")).headers
        assert (await client.ask("PATCH", "/kv/b?ttl=90")).problem == "not-found"
        for body in (b"x", b"x" * 100_000):
            answer = await client.ask("PATCH", "/kv/a?ttl=90", body)
            assert (answer.status, answer.problem, answer.closes) == (400, "malformed-request", False)
        client.send(b"PATCH /kv/a?ttl=90 HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
        assert (await client.answer()).status == 204
        client.send(b"PATCH /kv/a?ttl=90 HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n")
        assert (await client.answer()).status == 400


@on_both_loops
async def test_content_type_and_content_encoding_are_stored_and_nothing_is_unpacked():
    async with serving() as served:
        client = await served.connect()
        packed = b"\x1f\x8b no gzip at all"
        assert (
            await client.ask("PUT", "/kv/a", packed, Content_Type="a/b; c=d", Content_Encoding="gzip")
        ).status == 201
        answer = await client.ask("GET", "/kv/a")
        assert (answer.body, answer.headers["content-type"]) == (packed, "a/b; c=d")
        assert answer.headers["content-encoding"] == "gzip"
        row = json.loads((await client.ask("POST", "/batch", b'[{"op": "get", "key": "a"}]')).body)[0]
        assert (row["content_type"], row["content_encoding"]) == ("a/b; c=d", "gzip")
        await client.ask("PUT", "/kv/a", packed, Content_Encoding="br")
        answer = await client.ask("GET", "/kv/a")
        assert (answer.headers["content-type"], answer.headers["content-encoding"]) == (
            "application/octet-stream",
            "br",
        )
        assert (await client.ask("PUT", "/kv/a", b"", Content_Encoding="gzip;q=1")).problem == "bad-header"
        await client.ask("PUT", "/kv/a", b"")
        assert (await client.ask("GET", "/kv/a")).headers["content-type"] == "application/octet-stream"
        await client.ask("PUT", "/kv/a", b"", Content_Type="caf\udce9")
        assert (await client.ask("GET", "/kv/a")).headers["content-type"] == "caf\xe9"
        assert (await client.ask("PUT", "/kv/a", b"", Content_Type="x" * 256)).problem == "bad-header"
        assert (await client.ask("PUT", "/kv/a", b"", Content_Type="a\tb")).status == 204
        assert await client.is_usable()


@on_both_loops
async def test_parameters_reach_the_node():
    async with serving() as served:
        client = await served.connect()
        await client.ask("PUT", "/kv/a?ttl=1.5&w=all&timeout=500ms", b"v", Content_Type="t")
        await client.ask("GET", "/kv/a?r=1&timeout=60")
        await client.ask("DELETE", "/kv/a?w=quorum&sloppy=true")
        assert served.node.asked == [
            WriteRequest(b"a", b"v", content_type=b"t", ttl_ms=1500, quorum="all", timeout_s=0.5),
            ReadRequest(b"a", quorum="1", timeout_s=60.0),
            WriteRequest(b"a", None, quorum="quorum", is_sloppy=True),
        ]


@on_both_loops
async def test_owners_for_which_another_node_keeps_a_write_are_named():
    async with serving() as served:
        client = await served.connect()
        served.node.decide = lambda _request: Outcome(version=bytes(16), hinted=("n2", "n3"))
        for method, body in (("PUT", b"v"), ("DELETE", None), ("PATCH", None)):
            answer = await client.ask(method, "/kv/a?ttl=1" if method == "PATCH" else "/kv/a", body)
            assert answer.headers["x-zephyr-hinted"] == "n2, n3"


async def test_a_redis_hash_is_not_served_as_bytes_and_can_be_overwritten():
    async with serving() as served:
        served.node.put(b"a", b"fields", extensions=type_extension(ValueType.HASH))
        client = await served.connect()
        refused = await client.ask("GET", "/kv/a")
        assert (refused.status, refused.problem) == (409, "wrong-type")
        batch = await client.ask("POST", "/batch", b'[{"op": "get", "key": "a"}]', Content_Type="application/json")
        assert [row["status"] for row in json.loads(batch.body)] == [409]
        assert (await client.ask("PUT", "/kv/a", b"text")).status == 204
        assert (await client.ask("GET", "/kv/a")).body == b"text"
