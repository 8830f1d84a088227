"""Queries and batches as people and their libraries write them."""

import base64
import json
from urllib.parse import quote, urlencode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.api.http_server import a_lonely_node, serving
from zephyr.api.errors import RefusedError
from zephyr.api.http.batch import JsonBatch
from zephyr.api.http.parameters import lenient_parameter
from zephyr.api.http.requests import KeyRequestBuilder
from zephyr.api.http.responses import ResponseBuilder
from zephyr.api.http.targets import RequestTarget
from zephyr.config import Settings
from zephyr.protocol.model import ReadRequest, WriteRequest

REQUESTS = KeyRequestBuilder(Settings(id="n1", replicas=3))
PUT = {"op": "put", "key": "a", "value": "dg=="}
BINARY = bytes(range(256))


@pytest.mark.parametrize(
    ("kind", "typed", "canonical"),
    [
        ("PUT", b"ttl=1h30m", b"ttl=5400"),
        ("PUT", b"ttl=10+s&timeout=2%20seconds", b"ttl=10&timeout=2"),
        ("PUT", b"ttl=%225min%22", b"ttl=300"),
        ("PUT", b"ttl=none", b""),
        ("PUT", b"ttl=null&sloppy", b"sloppy=true"),
        ("PUT", b"ttl=10y", b"ttl=3650d"),
        ("POST", b"ttl=Never&incr=1", b"incr=1"),
        ("PATCH", b"ttl=None", b"ttl=none"),
        ("PUT", b"w=ALL&sloppy=True", b"w=all&sloppy=true"),
        ("PUT", b"w=Majority&sloppy=0", b"w=quorum"),
        ("GET", b"r=ONE", b"r=1"),
        ("PUT", b"&TTL=1&&w=2.0&", b"ttl=1&w=2"),
        ("POST", b"incr=+5", b"incr=5"),
        ("POST", b"incr=%2B5", b"incr=5"),
        ("POST", b"incr=-1_000", b"incr=-1000"),
        ("/scan", b"limit=10%0D", b"limit=10"),
    ],
)
def test_a_query_means_the_same_in_other_spellings(kind, typed, canonical):
    assert REQUESTS.options(kind, typed) == REQUESTS.options(kind, canonical)


def test_an_ambiguous_duration_is_refused_with_advice():
    with pytest.raises(RefusedError, match="minutes or months"):
        REQUESTS.options("PUT", b"ttl=1M")


def test_a_query_has_a_bound():
    with pytest.raises(RefusedError, match="a query has at most"):
        REQUESTS.options("/scan", b"cursor=" + b"A" * 30_000)


@given(st.binary(max_size=20) | st.text(" +'\"aA&=%", max_size=8).map(str.encode))
def test_keys_in_a_query_survive_form_encoding_and_percent_encoding(key):
    for encoded in (urlencode({"": key}), f"={quote(key, safe='')}"):
        assert REQUESTS.flush(f"prefix{encoded}".encode())[0] == key
        assert REQUESTS.options("/scan", f"prefix{encoded}".encode()).prefix == key
        assert lenient_parameter(f"key{encoded}".encode(), "key") == key


@pytest.mark.parametrize("query", [b"prefix=&", b"prefix=a&", b"prefix=a&&timeout=1"])
def test_a_flush_refuses_a_stray_ampersand_because_it_may_belong_to_the_prefix(query):
    with pytest.raises(RefusedError, match="%26"):
        REQUESTS.flush(query)


async def test_a_plus_is_a_space_in_a_query_and_a_plus_in_a_path():
    async with serving(real_node=a_lonely_node()) as served:
        client = await served.connect()
        for key in ("user%20Ann:1", "user+Ann:1"):
            await client.ask("PUT", f"/kv/{key}", b"v")
        assert (await client.ask("DELETE", "/kv/?" + urlencode({"prefix": "user Ann"}))).status == 200
        assert list(served.node.stored_keys()) == [b"user+Ann:1"]


async def test_ttl_none_is_no_ttl_also_when_the_headers_are_known():
    async with serving() as served:
        client = await served.connect()
        for _ in range(2):
            await client.ask("PUT", "/kv/a?ttl=none", b"v")
        assert [request.ttl_ms for request in served.node.asked] == [None, None]


async def test_a_plan_takes_a_list_of_members():
    async with serving(real_node=a_lonely_node()) as served:
        client = await served.connect()
        answer = await client.ask("GET", "/cluster/plan?add=+2&remove=n8,+n9,&remove=n7")
        assert json.loads(answer.body)["detail"] == "n8, n9, n7: not in the ring"


def requests_of(body) -> list[ReadRequest | WriteRequest]:
    operations = JsonBatch(REQUESTS, RequestTarget(b"/batch", b""), 2.0)
    operations.read(body if isinstance(body, bytes) else json.dumps([body]).encode())
    return operations.batch.due(0)


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        (PUT | {"ttl": None, "content_type": None, "text": None}, WriteRequest(b"a", b"v")),
        (PUT | {"op": "PUT", "ttl": "None"}, WriteRequest(b"a", b"v")),
        (PUT | {"op": "set", "ttl": "1h 30m"}, WriteRequest(b"a", b"v", ttl_ms=5_400_000)),
        (PUT | {"ttl": 1e-05}, WriteRequest(b"a", b"v", ttl_ms=1)),
        (PUT | {"value": base64.encodebytes(BINARY).decode()}, WriteRequest(b"a", BINARY)),
        (PUT | {"value": base64.urlsafe_b64encode(BINARY).decode().rstrip("=")}, WriteRequest(b"a", BINARY)),
        (PUT | {"value": None, "text": "", "content_type": "a/b"}, WriteRequest(b"a", b"", b"a/b")),
        ({"op": "put", "key": "a", "text": 42}, WriteRequest(b"a", b"42", b"text/plain; charset=utf-8")),
        ({"op": "get", "key": "a", "value": None, "ttl": None, "as": None}, ReadRequest(b"a")),
        ({"op": "get", "key": 12345678901234567891}, ReadRequest(b"12345678901234567891")),
        (b'[{"op": "get", "key": 1.10}]', ReadRequest(b"1.10")),
        ({"op": "DEL", "key": " 'A' "}, WriteRequest(b" 'A' ", None)),
    ],
)
def test_an_operation_means_the_same_in_other_spellings(item, expected):
    assert requests_of(item) == [expected]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_a_batch_may_begin_with_a_byte_order_mark(encoding):
    assert requests_of('[\r\n{"op": "get", "key": "é"}]\r\n'.encode(encoding)) == [ReadRequest("é".encode())]


async def test_text_goes_through_a_batch_unchanged():
    text = '\ufeff "test" 100% é\r\n'
    items = [
        {"op": "put", "key": "a", "text": text}, {"op": "put", "key": "b", "value": "/w=="},
        {"op": "get", "key": "a", "as": "text"}, {"op": "get", "key": "b", "as": "text"}, {"op": "get", "key": "a"},
    ]  # fmt: skip
    async with serving() as served:
        client = await served.connect()
        rows = json.loads((await client.ask("POST", "/batch", json.dumps(items).encode())).body)
        assert (await client.ask("GET", "/kv/a")).body == text.encode()
    found = [(row.get("text"), row["value"]) for row in rows[2:]]
    assert found == [(text, None), (None, "/w=="), (None, base64.b64encode(text.encode()).decode())]


@pytest.mark.parametrize(
    "text",
    [
        "foo", "abc", "yes", "100", "-100", "pending", "Success", "DISABLE", "user-123", "my-value", "my_value",
        "myValuesNew", "foo\n", "123e4567-e89b-12d3-a456-426614174000",
    ],
)  # fmt: skip
async def test_a_plain_word_is_not_taken_for_unpadded_base64(text):
    async with serving() as served:
        client = await served.connect()
        answer = await client.ask("POST", "/batch", json.dumps([PUT | {"value": text}]).encode())
        assert b"ambiguous" in answer.body
        assert not served.node.asked


@pytest.mark.parametrize("text", ["aGVsbG8", "YQ", "dg", "w6k", "Cg", "-_8", "-__-", "AAE", "AP8", "test", "foo="])
def test_base64_that_is_standard_or_no_word_or_holds_text_is_stored(text):
    assert requests_of(PUT | {"value": text}) == [WriteRequest(b"a", base64.urlsafe_b64decode(text + "=="))]


@pytest.mark.parametrize("query", [b"ttl=0", b"ttl=-1"])
def test_the_refusal_of_a_ttl_suggests_none(query):
    with pytest.raises(RefusedError, match="none for no expiry"):
        REQUESTS.options("PUT", query)


async def test_a_flush_without_its_slash_is_pointed_to_the_right_path():
    async with serving() as served:
        client = await served.connect()
        answer = await client.ask("DELETE", "/kv?prefix=x")
        assert answer.status == 404
        assert b"DELETE /kv/?prefix=" in answer.body


def test_the_error_for_a_number_as_ttl_shows_it_without_added_digits():
    batch = JsonBatch(KeyRequestBuilder(Settings()), RequestTarget(b"/batch", b""), 1)
    batch.read(b'[{"op": "put", "key": "a", "text": "v", "ttl": 0}]')
    assert b"ttl: '0' is not" in batch.response(ResponseBuilder(Settings())).body
