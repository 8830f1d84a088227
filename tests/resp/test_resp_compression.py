"""No client can tell that a value is compressed, over either protocol."""

import asyncio
import base64
import io
import itertools

import aiohttp
import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.api.http.responses import ResponseBuilder
from zephyr.chaos.values import json_like
from zephyr.redis.previews import preview_of
from zephyr.resources.limits import MIB
from zephyr.ring.slots import key_slot
from zephyr.store import record as records

VALUE, NUMBER = json_like(3000), b"0." + b"0" * 600 + b"1"
WRITES = [
    ["SET", "k", VALUE], ["SET", "k", VALUE, "EXAT", 4102444800], ["SETNX", "k", VALUE],
    ["MSET", "k", NUMBER, "o", VALUE],
    ["GETSET", "k", VALUE], ["EVAL", "return redis.call('set', KEYS[1], ARGV[1])", 1, "k", VALUE],
]  # fmt: skip
KEEPING = [
    "GET k", "MGET k o", "STRLEN k", "GETRANGE k 5 -7", "DUMP k", "EXPIREAT k 4102444801", "PERSIST k", "TYPE k",
    "GETEX k EXAT 4102444802", "COPY k o REPLACE", "INCR k", "HSET k a 1", "OBJECT ENCODING k",
    ["EVAL", "return #redis.call('get', KEYS[1])", 1, "k"], ["SET", "k", VALUE[::-1], "GET", "KEEPTTL"],
]  # fmt: skip
EDITS = ["APPEND k x", "SETRANGE k 7 x"]
OTHERS = ["GETDEL k", "RENAME k o", "INCRBYFLOAT k 1", "SET k short GET"]


@pytest.fixture
async def served():
    async with serving(node_settings={"memory": 64 * MIB}) as made:
        yield made
        made.node.store.check_invariants()


@pytest.fixture
async def http(served):
    async with aiohttp.ClientSession(f"http://{served.http.bound_address}", auto_decompress=False) as session:
        yield session


def stored(served, key=b"k"):
    return served.node.store.stored(key_slot(key), key)


@pytest.mark.nightly(but=["1-pipeline", "5-transaction"])
@pytest.mark.parametrize("form", ["pipeline", "transaction"])
@pytest.mark.parametrize("write", range(len(WRITES)))
async def test_each_pair_of_commands_gets_the_replies_of_a_node_that_does_not_compress(served, write, form):
    async with serving(node_settings={"compression": "off"}) as plain:
        wires = [await served.connect(), await plain.connect()]
        for pair in itertools.product(KEEPING + EDITS + OTHERS, repeat=2):
            for wire in wires:
                await wire("DEL k o", WRITES[write])
            assert [records.record_is_compressed(stored(node)) for node in (served, plain)] == [True, False]
            commands = [*(pair if form == "pipeline" else ("MULTI", *pair, "EXEC")), "MGET k o", "EXPIRETIME k"]
            assert await wires[0](*commands) == await wires[1](*commands), pair


async def test_only_a_change_in_place_ends_the_compression_and_collections_never_have_it(served):
    redis = await served.connect()
    for command in KEEPING + EDITS:
        await redis(WRITES[0])
        await redis(command)
        assert records.record_is_compressed(stored(served)) == (command in KEEPING), command
    await redis("EXPIRE k 100", "MULTI", ["SET", "h", VALUE], "DEL h", ["HSET", "h", "a", VALUE], "EXEC")
    assert not any(records.record_is_compressed(stored(served, key)) for key in (b"k", b"h"))


@pytest.mark.parametrize("condition", [{}, {"If-None-Match": "*"}])
async def test_http_shows_the_original_bytes_and_only_the_memory_figures_differ(served, http, condition):
    headers = {"Content-Type": "text/html", "Content-Encoding": "br"}
    put = await http.put("/kv/k", data=VALUE, headers=headers | condition)
    headers |= {"ETag": put.headers["ETag"], "Content-Length": str(len(VALUE))}
    for method, body in (("GET", VALUE), ("HEAD", b"")):
        response = await http.request(method, "/kv/k")
        assert (await response.read(), {name: response.headers[name] for name in headers}) == (body, headers)
    assert (await http.patch("/kv/k?ttl=1h")).status == 204
    [row] = await (await http.post("/batch", json=[{"op": "get", "key": "k"}])).json()
    assert base64.b64decode(row["value"]) == VALUE
    assert (await http.put("/kv/large", data=io.BytesIO(bytes(MIB + 1)))).status == 413
    assert (await (await http.get("/info")).json())["bytes_saved"] == records.record_saved_bytes(stored(served)) > 1500
    assert await (await served.connect())("MEMORY USAGE k") < 1500
    assert preview_of(stored(served), None) == preview_of(records.pack_record(bytes(16), VALUE), None)


@pytest.mark.parametrize("remedy", ["DEL k", "SET k new", "SET k new XX"])
async def test_a_damaged_value_fails_only_its_own_reads_until_it_is_replaced(served, http, remedy):
    redis = await served.connect()
    await redis(WRITES[0], "SET o fine")
    served.node.store.values.of_leaf(key_slot(b"k"))[b"k"] = stored(served)[:-9] + bytes(9)
    for command in ["GET k", "MGET o k", "GETRANGE k 0 1", "DUMP k", "GETDEL k", "RENAME k o", KEEPING[-2], *EDITS]:
        assert "the stored value is damaged" in await redis(command), command
    response = await http.get("/kv/k")
    assert (response.status, "damaged" in await response.text()) == (500, True)
    rows = await (await http.post("/batch", json=[{"op": "get", "key": key} for key in "ko"])).json()
    assert [row["status"] for row in rows] == [500, 200]
    assert preview_of(stored(served), None) is None
    assert (await redis(remedy, "GET k", "SCRIPT FLUSH"))[1] in ("$-1", b"new")
    await until(lambda: not served.admission.ledger.in_use())


@pytest.mark.parametrize("count", [12, 100])
async def test_memory_is_reserved_before_a_value_expands_and_other_work_runs_in_between(served, monkeypatch, count):
    redis, expand, reserved = await served.connect(), records.expand, []
    for key in range(count):
        await redis(["SET", key, bytes(MIB)])

    def watched(frame, size_bytes):
        reserved.append(served.admission.responses.used_bytes)
        return expand(frame, size_bytes)

    monkeypatch.setattr(records, "expand", watched)
    reading, progress = asyncio.ensure_future(redis(["MGET", *range(count)])), [0]
    while not reading.done():
        await asyncio.sleep(0)
        progress.append(len(reserved))
    assert reading.result() == [bytes(MIB)] * count if count == 12 else "exceed" in reading.result()
    assert all(reserved[number] >= (number + 1) * MIB for number in range(12))
    assert max(after - before for before, after in itertools.pairwise(progress)) <= 6
    await until(lambda: not served.admission.ledger.in_use())


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize(
    ("method", "header", "is_current", "status"),
    [
        ("HEAD", "X-None", True, 200), ("HEAD", "If-Match", True, 200), ("HEAD", "If-None-Match", True, 304),
        ("GET", "If-None-Match", True, 304), ("GET", "If-Match", False, 412),
        ("GET", "If-None-Match", False, 200), ("GET", "If-Match", True, 200),
    ],
)  # fmt: skip
async def test_only_a_response_with_the_value_expands_it_and_reserves_its_memory(
    served, http, monkeypatch, *, is_remote, method, header, is_current, status
):
    tag = (await http.put("/kv/k?ttl=1h", data=bytes(MIB))).headers["ETag"]
    expand, encoded, expanded, reserved = records.expand, ResponseBuilder.encoded, [], []
    monkeypatch.setattr(records, "expand", lambda *given: expanded.append(1) or expand(*given))
    monkeypatch.setattr(
        ResponseBuilder,
        "encoded",
        lambda *given: reserved.append(served.admission.responses.used_bytes) or encoded(*given),
    )
    served.holding = {b"k"} if is_remote else set()
    asking = asyncio.ensure_future(http.request(method, "/kv/k", headers={header: tag if is_current else '"other"'}))
    await until(lambda: len(served.asked) == 2)
    served.release()
    response, has_value = await asking, (method, status) == ("GET", 200)
    assert (response.status, await response.read() == bytes(MIB)) == (status, has_value)
    assert (len(expanded), reserved[0] // MIB) == (has_value, has_value)
    assert status != 200 or (response.content_length, response.headers["ETag"]) == (MIB, tag)
    assert status == 412 or "X-Zephyr-Ttl" in response.headers
    await until(lambda: not served.admission.ledger.in_use())
