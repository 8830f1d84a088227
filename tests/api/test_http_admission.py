"""Backpressure and load shedding as an HTTP client meets them, on real sockets."""

import asyncio
import json
import socket
import struct
from dataclasses import replace

import pytest

from tests.support.api.http_server import PATIENT, on_both_loops, serving, stored, until
from tests.support.short_memory import limit
from tests.support.waiting import NEVER_S
from zephyr.api.admission import queues
from zephyr.api.admission.controller import HEAVY_OPERATIONS_MAX
from zephyr.api.admission.reservation import SMALL_BYTES
from zephyr.api.batch import AT_ONCE_MAX

LARGE = 100_000


def put(target: str, length: int = LARGE, sent: int = LARGE, more: str = "") -> bytes:
    return f"PUT /kv/{target} HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n{more}\r\n".encode() + bytes(sent)


def batch(operation: str, keys) -> bytes:
    body = json.dumps([{"op": operation, "key": str(key)} for key in keys]).encode()
    return b"POST /batch HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


async def reset(client) -> None:
    client.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.writer.transport.abort()
    await client.writer.wait_closed()


@pytest.fixture(autouse=True)
def _windows_never_expire(monkeypatch):
    monkeypatch.setattr(queues, "STUCK_S", NEVER_S)


def patient_server(limits=PATIENT):
    return serving(limits, request_timeout=60.0, memory=64 << 20)


@on_both_loops
async def test_a_request_is_refused_before_its_body_while_light_ones_and_probes_pass():
    async with patient_server() as served:
        served.admission.are_peers_behind = lambda: True
        heavy, light = await served.connect(), await served.connect()
        heavy.send(put("a?timeout=50ms", sent=0, more="Expect: 100-continue\r\n"))
        refused = await heavy.answer()
        assert (refused.status, refused.problem, refused.headers["retry-after"]) == (429, "overloaded", "1")
        assert served.node.asked == []
        assert (await light.ask("PUT", "/kv/b", b"v")).status == 201
        assert b'zephyr_requests_shed_total{cause="deadline"} 1' in (await light.ask("GET", "/metrics")).body


@on_both_loops
async def test_queued_work_is_dropped_after_a_reset_and_served_after_a_half_close():
    async with patient_server() as served:
        served.admission.are_peers_behind = lambda: True
        clients = [await served.connect() for _ in range(4)]
        requests = batch("delete", ["reset"]), put("reset", 40_000, 40_000), batch("delete", ["kept"]), put("kept")
        for client, data in zip(clients, requests, strict=True):
            client.send(data)
        await until(lambda: served.admission.heavy.waiting == 4, "all wait")
        assert max(item._parser.request.body_bytes for item in served.api.listener.open) <= 2 * SMALL_BYTES
        for gone, kept in zip(clients[:2], clients[2:], strict=True):
            await reset(gone)
            kept.writer.write_eof()
        await until(lambda: served.open() <= 3, "the node has seen the reset of the socket that it reads")
        served.admission.are_peers_behind = lambda: False
        assert [(await client.answer()).status for client in clients[2:]] == [200, 201]
        assert [request.key for request in served.node.asked] == [b"kept"] * 2
        assert served.metrics.requests.shed["disconnected"] == 2


@on_both_loops
async def test_a_batch_stops_when_its_connection_is_reset():
    async with patient_server() as served:
        served.node.gate = asyncio.Event()
        client = await served.connect()
        client.send(batch("delete", "aaa"))
        await until(lambda: served.node.asked, "the first operation runs")
        await reset(client)
        await until(served.is_every_connection_gone, "the node knows")
        served.node.gate.set()
        await until(lambda: served.admission.heavy.window.operations == HEAVY_OPERATIONS_MAX, "nothing runs")
        assert len(served.node.asked) == 1


@on_both_loops
async def test_batches_fill_only_their_own_window():
    async with patient_server() as served:
        gate = served.node.gate = asyncio.Event()
        light, *heavy = [await served.connect() for _ in range(9)]
        for client in heavy:
            client.send(batch("delete", range(AT_ONCE_MAX)))
        await until(
            lambda: (len(served.node.asked), served.admission.heavy.waiting) == (HEAVY_OPERATIONS_MAX, 4), "full"
        )
        served.node.gate = None
        assert (await light.ask("GET", "/kv/a")).status == 404
        gate.set()
        for client in heavy:
            assert {row["status"] for row in json.loads((await client.answer()).body)} == {204}


@on_both_loops
async def test_a_long_pipeline_does_not_hold_up_another_connection():
    async with patient_server() as served:
        served.admission.light._turn = queues.TurnBudget(slice_s=0.001, new_max=100)
        pipeline, other = await served.connect(), await served.connect()
        assert await other.is_usable()
        assert await pipeline.is_usable()
        pipeline.send(b"DELETE /kv/a HTTP/1.1\r\nHost: h\r\n\r\n" * 10_000)
        await other.ask("GET", "/kv/b")
        assert [request.key for request in served.node.asked].index(b"b") < 2000
        await reset(pipeline)


@on_both_loops
async def test_a_full_budget_of_bodies_slows_a_sender_before_it_refuses():
    async with patient_server() as served:
        bodies = served.admission.bodies
        limit(bodies, LARGE * 3 // 2)
        silent, first, second, slowed, hasty = [await served.connect() for _ in range(5)]
        silent.send(put("headers-reserve-nothing", sent=0))
        for client in first, second:
            client.send(put("a", sent=LARGE - 1))
        await until(lambda: bodies.used_bytes == 2 * LARGE, "two are being received")
        slowed.send(put("slowed"))
        hasty.send(put("hasty?timeout=1s"))
        refused = await hasty.answer()
        assert (refused.status, refused.problem, refused.headers["retry-after"]) == (429, "too-many-bodies", "1")
        assert (await hasty.ask("PUT", "/kv/small", b"v")).status == 201
        assert b"slowed" not in served.node.stored_keys()
        first.close()
        assert (await slowed.answer()).status == 201
        second.send(b"x")
        assert (await second.answer()).status == 201
        assert bodies.used_bytes == 0


@on_both_loops
async def test_chunked_bodies_that_exceed_the_budget_together_all_arrive():
    head = b"PUT /kv/%d HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with patient_server() as served:
        limit(served.admission.bodies, 700_000)
        clients = [await served.connect() for _ in range(6)]
        for number, client in enumerate(clients):
            client.send(head % number + b"10000\r\n%b\r\n" % bytes(0x10000) * 15 + b"0\r\n\r\n")
        assert [(await client.answer()).status for client in clients] == [201] * 6


@on_both_loops
async def test_unread_responses_hold_up_large_reads_only():
    async with patient_server() as served:
        stored(served, b"a", 11 << 20)
        stored(served, b"small", 100)
        responses = served.admission.responses
        limit(responses, responses.bytes_max)
        readers = [await served.connect(receive_buffer_bytes=65_536) for _ in range(4)]
        for client in readers:
            client.send(b"GET /kv/a HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: (len(responses.held), responses.waiting) == (2, 2), "two wait for memory")
        other = await served.connect()
        assert (await other.ask("GET", "/kv/small")).status == 200
        assert (await other.ask("GET", "/kv/a?timeout=50ms")).problem == "overloaded"
        answers = await asyncio.gather(*(client.answer() for client in readers))
        assert [len(answer.body) for answer in answers] == [11 << 20] * 4
        await until(lambda: responses.used_bytes == 0, "all is given back")
        assert served.metrics.requests.hits == 5


@on_both_loops
async def test_a_stalled_client_loses_the_memory_that_another_one_waits_for():
    async with patient_server(replace(PATIENT, hoard_s=0.2)) as served:
        stored(served, b"a", 17 << 20)
        limit(served.admission.bodies, 1)
        reader, writer, other = await served.connect(4096), await served.connect(), await served.connect()
        reader.send(b"GET /kv/a HTTP/1.1\r\nHost: h\r\n\r\n")
        writer.send(put("b", sent=LARGE - 1))
        await until(lambda: served.admission.bodies.held and served.admission.responses.held, "both hold memory")
        assert (await other.ask("GET", "/kv/a")).status == 200
        assert (served.closed("slow-reader"), served.closed("slow-body")) == (1, 0)
        assert (await other.ask("PUT", "/kv/b", bytes(LARGE))).status == 201
        assert (await writer.answer()).status == 408


@on_both_loops
async def test_writes_wait_beyond_their_deadline_behind_an_upload_and_then_need_an_open_connection():
    async with serving(PATIENT, request_timeout=0.5, memory=64 << 20) as served:
        limit(served.admission.bodies, 1)
        slow, patient, closing = [await served.connect() for _ in range(3)]
        slow.send(put("slow", sent=LARGE // 2))
        await until(lambda: served.admission.bodies.held, "it holds the memory")
        patient.send(put("patient"))
        closing.send(put("closing", 40_000, 40_000))
        closing.writer.write_eof()
        for _ in range(100):
            slow.send(bytes(LARGE // 200))
            await asyncio.sleep(0.01)
        assert [(await client.answer()).status for client in (slow, patient, closing)] == [201, 201, 503]
        assert served.node.stored_keys() == {b"slow", b"patient"}


@on_both_loops
async def test_a_client_that_trickles_loses_the_memory_that_another_one_waits_for():
    async with patient_server(replace(PATIENT, hoard_s=0.3)) as served:
        limit(served.admission.bodies, 1)
        trickling, other = await served.connect(), await served.connect()
        trickling.send(put("a", sent=LARGE // 2))
        await until(lambda: served.admission.bodies.held, "it holds the memory")
        other.send(put("b"))
        await until(lambda: trickling.send(b"x") or served.closed("slow-body"), "a byte in 5 ms is too little")
        assert [(await client.answer()).status for client in (trickling, other)] == [408, 201]


@on_both_loops
async def test_short_pauses_do_not_add_up_to_fail_a_long_upload_or_the_one_behind_it():
    async with patient_server() as served:
        limit(served.admission.bodies, 1)
        pauses = served.api.commands.pauses
        slow, behind = await served.connect(), await served.connect()
        slow.send(put("slow", sent=LARGE - 4))
        await until(lambda: served.admission.bodies.held, "it holds the memory")
        behind.send(put("behind"))
        await until(lambda: served.admission.bodies.waiting, "the other one waits")
        callers = [connection.caller for connection in served.api.listener.open]
        for _ in range(3):
            pauses.caught_up_s = pauses._total_s = pauses._total_s + 40
            slow.send(b"x")
            await until(lambda: all(item.arrival_reading_s == pauses.caught_up_s for item in callers), "both pass it")
        slow.send(b"x")
        assert [(await client.answer()).status for client in (slow, behind)] == [201, 201]
