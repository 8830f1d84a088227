"""Small requests beside clients that read or write slowly, at a real node.

The slow clients keep the pace that the node demands, and hurry only when all small requests have been answered.
"""

import contextlib
import http.client
import json
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.waiting import WAIT_MAX_S, block_until
from tools.sweep.nodes import PATIENT, Node
from tools.sweep.wire import Wire, words_of
from zephyr.chaos.redis_codec import encode_command
from zephyr.chaos.values import incompressible
from zephyr.local.cluster import LocalCluster

PAGE, VALUE = incompressible(30_000), incompressible(1_000_000)
PAGES = [b"page:%d" % number for number in range(400)]
TINY = [b"tiny:%d" % number for number in range(50)]
PUT = b"PUT /kv/upload HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
STEPS, STEP_S = 800, 0.05
"""A slow transfer would take 40 s, and a node allows it 60 s."""


def pairs(names, value):
    return [word for name in names for word in (name, value)]


TRANSFERS = {
    "MGET of 400 pages": lambda: (encode_command([b"MGET", *PAGES]), encode_command([PAGE] * 400)),
    "MGET of 12 values": lambda: (encode_command([b"MGET", *[b"value"] * 12]), encode_command([VALUE] * 12)),
    "SET of 512 KiB": lambda: (encode_command(words_of("SET upload", bytes(524_000), "EX 600")), b"+OK\r\n"),
    "MSET of 100 pages": lambda: (encode_command([b"MSET", *pairs(PAGES[:100], PAGE)]), b"+OK\r\n"),
    "PUT of 512 KiB": lambda: (PUT % (512 << 10) + bytes(512 << 10), b"HTTP/1.1 20"),
}
"""Each makes a request, and the beginning of its response."""


@pytest.fixture(scope="module", params=["empty", "full"])
def node(request, tmp_path_factory):
    node = Node(0, tmp_path_factory.mktemp("slow"), is_timed=False)
    with LocalCluster([node.process], "--memory", "192MiB", "--log-format", "json", *PATIENT, seeds=()) as cluster:
        cluster.block_on(cluster.wait_healthy())
        with Wire(node.port) as wire:
            for number in range(4000 if request.param == "full" else 0):
                wire("SET", number, incompressible(50_000))
            for names, value in (PAGES, PAGE), (TINY, b"v"), ([b"value"], VALUE):
                wire.pipeline([[b"SET", name, value] for name in names])
        assert bool(evictions(node)) == (request.param == "full")
        yield node


def evictions(node):
    return json.loads(node.page("/info"))["evictions"]


def clients_bytes(node):
    found = re.findall(r'zephyr_buffer_bytes{account="(?:bodies|responses)"} (\S+)', node.page("/metrics"))
    return sum(map(float, found))


def transfer(node, request, response, begun, hurry):
    """Check the response, and return the share of the transfer that passed while `hurry` was awaited."""
    port = int(node.process.http.rpartition(":")[2]) if request.startswith(b"PUT") else node.port
    with socket.socket() as client, client.makefile("rb") as file:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        client.settimeout(4 * WAIT_MAX_S)
        client.connect(("127.0.0.1", port))
        step_bytes, slow_steps = max(len(request), len(response)) // STEPS, 0
        client.sendall(request[:20_000])
        begun.wait(WAIT_MAX_S)
        for at in range(20_000, len(request), step_bytes):
            slow_steps += at > len(request) // 4 and not hurry.wait(STEP_S)
            client.sendall(request[at : at + step_bytes])
        for at in range(0, len(response), step_bytes):
            expected = response[at : at + step_bytes]
            assert (piece := file.read(len(expected)))[:200] == expected[:200]
            assert len(piece) == len(expected)
            slow_steps += not hurry.wait(STEP_S)
        return slow_steps / STEPS


def status(node, *request):
    with contextlib.closing(http.client.HTTPConnection(node.process.http, timeout=WAIT_MAX_S)) as connection:
        connection.request(*request)
        with connection.getresponse() as response:
            response.read()
            return response.status


def ask_small_reads(node, wire):
    assert wire("GET", PAGES[0]) == PAGE
    assert wire("MGET", *TINY) == [b"v"] * 50
    assert wire("MGET", *PAGES[:2], *TINY) == [PAGE] * 2 + [b"v"] * 50
    assert (type(wire("SCAN 0")), type(wire("DBSIZE"))) == (list, int)
    assert status(node, "GET", "/scan") == 200


def ask_small_writes(node, wire):
    assert wire("DEL", *range(-50, 0)) == 0
    assert wire("MSET", *pairs(PAGES[:2], PAGE)) == "OK"
    assert wire("GETSET", PAGES[0], PAGE) == PAGE
    assert status(node, "PUT", "/kv/small", bytes(20_000)) in {200, 201, 204}


@pytest.mark.nightly(
    but=[
        "empty-MGET of 400 pages-30",
        "empty-SET of 512 KiB-1",
        "full-MGET of 12 values-3",
        "full-MSET of 100 pages-3",
        "full-PUT of 512 KiB-30",
    ]
)
@pytest.mark.parametrize("count", [1, 3, 30])
@pytest.mark.parametrize("case", TRANSFERS)
def test_no_small_request_waits_for_slow_clients_and_all_of_those_succeed(node, case, count):
    begun, hurry, evicted = threading.Barrier(count + 1), threading.Event(), evictions(node)
    request, response = TRANSFERS[case]()
    with ThreadPoolExecutor(count) as pool, Wire(node.port) as wire:
        transfers = [pool.submit(transfer, node, request, response, begun, hurry) for _ in range(count)]
        try:
            begun.wait(WAIT_MAX_S)
            block_until(lambda: clients_bytes(node), "the slow clients hold memory")
            for _ in range(5):
                ask_small_reads(node, wire)
            assert evictions(node) == evicted
            for _ in range(5):
                ask_small_writes(node, wire)
        finally:
            hurry.set()
    assert max(item.result() for item in transfers) < 1 / 2, "a small request has waited for a transfer to end"
    assert (node.buffers_in_use(), [*node.take_faults()]) == ({}, [])
