"""Requests that wait in the sockets of a paused process are refused, and undo no later write."""

import asyncio
import contextlib
import http.client
import itertools
import json
import signal
import socket
import time

import pytest

from tests.support.waiting import WAIT_MAX_S, block_until, until
from zephyr.config import parse_address

PAUSE_S = 2.5
"""Longer than the default deadline of a request."""


def request(method: str, target: str, body: bytes = b"") -> bytes:
    return f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


class Wire:
    def __init__(self, stack: contextlib.ExitStack, node) -> None:
        self._socket = stack.enter_context(socket.create_connection(parse_address(node.http), WAIT_MAX_S))
        self._file = stack.enter_context(self._socket.makefile("rb"))
        self.send = self._socket.sendall
        self.rest = self._file.read

    def response(self) -> tuple[int, bytes]:
        status = int(self._file.readline().split()[1])
        return status, self._file.read(int(http.client.parse_headers(self._file).get("Content-Length", 0)))

    def ask(self, *parts) -> tuple[int, bytes]:
        self.send(request(*parts))
        return self.response()


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda node: Wire(stack, node)


def test_only_the_requests_that_waited_beyond_their_deadline_are_refused(lone_node, connect):
    repeated, pipeline, halved, patient, idle = kept = [connect(lone_node) for _ in range(5)]
    unused, endless = connect(lone_node), connect(lone_node)
    put = request("PUT", "/kv/key", b"old")
    for wire in kept:
        block_until(lambda wire=wire: wire.ask("PUT", "/kv/key", b"new")[0] == 204)
    halved.send(put[:-1])
    idle.ask("GET", "/healthz")
    lone_node.signal(signal.SIGSTOP)
    try:
        repeated.send(put)
        pipeline.send(put * 20)
        endless.send(put * 200)
        patient.send(request("PUT", "/kv/patient?timeout=60s", b"value"))
        others = [put] * 50 + [
            request("DELETE", "/kv/key"),
            request("POST", "/kv/counter?incr=1"),
            request("POST", "/batch", json.dumps([{"op": "delete", "key": "key"}]).encode()),
            request("DELETE", "/kv/?prefix=&timeout=2s"),
            request("GET", "/scan"),
            request("POST", "/cluster/drain/n1"),
        ]
        unaccepted = [connect(lone_node) for _ in others]
        for wire, data in zip(unaccepted, others, strict=True):
            wire.send(data)
        time.sleep(PAUSE_S)
    finally:
        lone_node.signal(signal.SIGCONT)
    responses = [wire.response() for wire in (repeated, endless, *unaccepted, *[pipeline] * 20)]
    halved.send(put[-1:])
    responses.append(halved.response())
    assert {(status, b"deadline-passed" in body) for status, body in responses} == {(503, True)}
    assert endless.rest() == b"", "a pipeline whose old and new requests cannot be told apart is closed"
    assert patient.response()[0] == 201
    for wire in (*kept, unused, unaccepted[0], connect(lone_node)):
        assert wire.ask("GET", "/kv/key") == (200, b"new")


async def test_neither_direct_nor_forwarded_writes_in_a_paused_node_undo_later_ones(start_cluster, connect):
    cluster = await start_cluster(3)
    paused, other, _ = cluster.nodes
    paths = [f"/kv/key-{number}" for number in range(48)]

    async def write_all(value: bytes) -> None:
        for path in paths:
            assert (await cluster.request(other, "PUT", f"{path}?timeout=30s", value))[0] in (201, 204)

    async def update(path: str) -> int:
        # The values are large, so that the paused node needs many reads for its backlog.
        url = f"http://{other.http}{path}"
        async with cluster.session.put(url, data=b"old" * 50_000, headers={"If-Match": "*"}) as response:
            return response.status

    firsts = [(await cluster.json(other, f"/debug/ring?key={path[4:]}"))["owners"][0] for path in paths]
    assert paused.id in {*firsts[::2]} & {*firsts[1::2]}, "some updates of each kind are forwarded to the paused node"
    await write_all(b"first")
    direct = connect(paused)
    paused.signal(signal.SIGSTOP)
    direct.send(request("PUT", paths[0], b"old"))
    # An update that needs all owners cannot be taken over. Any other is, and its first offer must then stay void.
    queries = itertools.cycle(["w=all", "timeout=30s"])
    statuses = await asyncio.gather(*(update(f"{path}?{next(queries)}") for path in paths))
    assert (504 in statuses[::2], set(statuses[1::2])) == (True, {204})
    await write_all(b"new")
    paused.signal(signal.SIGCONT)
    status, _ = direct.response()
    values = {}

    async def read_all() -> bool:
        for path in paths:
            values[path] = await cluster.request(other, "GET", f"{path}?r=all")
        return all(status == 200 for status, _ in values.values())

    await until(read_all)
    await until(read_all)  # The first reads have pushed the whole backlog through the peer connection.
    assert [path for path, (_, value) in values.items() if value != b"new"] == []
    assert status == 503
