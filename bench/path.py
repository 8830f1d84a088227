"""CPU time of the parts of a request: `python -m bench.path`.

The whole request path runs in one process without sockets. Requests go into a connection's `data_received`, and the
answers go to a transport that discards them. This leaves out the cost of the kernel and of a load generator. The CPU
time hardly depends on other load on the machine.

Each part is also timed alone. The rounds are interleaved, and the lowest figure of each part counts. The rest of the
whole is the cost of what connects the parts. The bare handler is that of `bench.servers`.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import uvloop
from aiohttp import web

from bench.keys import VALUE_BYTES, key_of, value_of
from bench.load import CLIENT_HEADERS, CLIENT_QUERY
from bench.servers import bare_handler
from zephyr.api.http.connection import Connection
from zephyr.api.http.server import HttpApi
from zephyr.config import Settings
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.runtime.runtime import Runtime, now
from zephyr.store.record import pack_record

KEYS = 10_000
REQUESTS = 10_000
CONNECTIONS = 50
BATCH = 100
ROUNDS = 15
PARTS = (
    "request read", "node", "store", "answer written", "whole", "of a client", "whole, parsed", "bare handler",
)  # fmt: skip


class Transport(asyncio.Transport):
    """A transport that counts answers and keeps only the last one."""

    def __init__(self) -> None:
        super().__init__()
        self.answers = 0
        self.last = b""

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Take an answer or a part of one."""
        self.answers += 1
        self.last = bytes(data)

    def writelines(self, list_of_data: Any) -> None:
        """Take an answer in parts."""
        self.write(b"".join(list_of_data))

    def is_closing(self) -> bool:
        """Return False, because this transport never closes."""
        return False

    def get_extra_info(self, name: str, default: Any = None) -> Any:  # noqa: ARG002  # asyncio's signature
        """Return the default, because there is no socket."""
        return default

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because there is no buffer."""

    def get_write_buffer_size(self) -> int:
        """Return 0, because there is no buffer."""
        return 0

    def resume_reading(self) -> None:
        """Do nothing, because there is no socket."""

    def close(self) -> None:
        """Do nothing, because there is no socket."""

    def abort(self) -> None:
        """Do nothing, because there is no socket."""


def _request(method: str, target: bytes, headers: bytes = b"") -> bytes:
    """Write a request as wrk does, with these headers besides. `target` follows `/kv/`."""
    head = b"%b /kv/%b HTTP/1.1\r\nHost: 127.0.0.1:8080\r\n%b" % (method.encode(), target, headers)
    if method == "GET":
        return head + b"\r\n"
    return b"%bContent-Length: %d\r\n\r\n%b" % (head, VALUE_BYTES, b"v" * VALUE_BYTES)


class Driver:
    """A node and a bare handler that get their requests without sockets."""

    def __init__(self) -> None:
        """Build the node and the texts of all requests. An event loop must be running."""
        self.runtime = Runtime(
            Settings(id="a", http="127.0.0.1:0", peer="127.0.0.1:0", gossip="127.0.0.1:0", etcd=(), replicas=1)
        )
        self.keys = [key_of(number) for number in range(KEYS)]
        self.texts = {method: [_request(method, key) for key in self.keys] for method in ("GET", "PUT")}
        client_headers = "".join(f"{line}\r\n" for line in CLIENT_HEADERS).encode()
        self.client_texts = {
            method: [_request(method, b"client:" + key + query.encode(), client_headers) for key in self.keys]
            for method, query in CLIENT_QUERY.items()
        }
        self.new_texts = {
            method: [_request(method, key, b"X-Number: %d\r\n" % number) for number, key in enumerate(self.keys)]
            for method in ("GET", "PUT")
        }

    async def start(self) -> None:
        """Run the node, and connect to it and to the bare handler."""
        self._running = asyncio.create_task(self.runtime.run())
        while not hasattr(self.runtime, "node") or self.runtime.node.readiness():  # noqa: ASYNC110  # no event tells
            await asyncio.sleep(0.02)
        self.node = self.runtime.node
        self.api: HttpApi = self.runtime.api
        instant = now()
        for number, key in enumerate([*self.keys, *[b"client:" + key for key in self.keys]]):
            record = pack_record(self.node.clock.stamp(instant.unix_ms), value_of(number, VALUE_BYTES))
            self.node.store.apply(key_slot(key), key, record, instant.unix_ms)
        connections = self.api.connections  # the parts are timed alone
        bare = web.Server(bare_handler(KEYS), access_log=None)
        self.ours = self._connect(lambda: Connection(connections))
        self.bare = self._connect(bare)
        await asyncio.sleep(0.05)

    def _connect(self, server: Callable[[], Any]) -> list[tuple[Any, Transport]]:
        connections = []
        for _ in range(CONNECTIONS):
            protocol, transport = server(), Transport()
            protocol.connection_made(transport)
            connections.append((protocol, transport))
        return connections

    async def whole(self, texts: list[bytes], connections: list[tuple[Any, Transport]]) -> float:
        """Send a request on each connection, and run the loop until all are answered. Repeat this."""
        answered = sum(transport.answers for _, transport in connections)
        began_ns = time.thread_time_ns()
        for first in range(0, REQUESTS, CONNECTIONS):
            batch = texts[first : first + CONNECTIONS]
            wanted = [transport.answers + 1 for _, transport in connections]
            for text, (protocol, _) in zip(batch, connections, strict=True):
                protocol.data_received(text)
            while any(pair[1].answers < count for pair, count in zip(connections, wanted, strict=True)):
                assert not self._running.done(), "the node has stopped, so no answer will come"
                await asyncio.sleep(0)
        spent_ns = time.thread_time_ns() - began_ns
        assert sum(transport.answers for _, transport in connections) - answered == REQUESTS
        assert connections[0][1].last.startswith(b"HTTP/1.1 20"), connections[0][1].last
        return spent_ns / REQUESTS / 1000

    def submit(self, method: str, keys: list[bytes]) -> None:
        """Run the part from a parsed request to its outcome."""
        submit, value, instant = self.runtime.submit, b"v" * VALUE_BYTES, now()
        for key in keys:
            submit(ReadRequest(key) if method == "GET" else WriteRequest(key, value), instant)

    def store(self, method: str, entries: list[tuple[int, bytes, bytes]]) -> None:
        """Run the part of the store, with known slots and packed records."""
        store, unix_ms = self.node.store, now().unix_ms
        if method == "GET":
            for slot, key, _ in entries:
                store.get(slot, key, unix_ms)
        else:
            for slot, key, record in entries:
                store.apply(slot, key, record, unix_ms)

    def answer(self, method: str, outcomes: list[Any]) -> None:
        """Run the part from an outcome to the bytes of its answer."""
        api, contract, unix_ms = self.api, self.api._contract, now().unix_ms  # noqa: SLF001
        for outcome in outcomes:
            if method == "GET":
                response = contract.outcome_of_read(outcome, unix_ms)
            else:
                response = contract.outcome_of_write(method, outcome)
            api._head(response, unix_ms)  # noqa: SLF001

    def _inputs(self, part: str, method: str, first: int) -> list[Any]:
        """Prepare the inputs of a part, few at a time, so that they are in the CPU's cache as in a real node."""
        keys = self.keys[first : first + BATCH]
        if part == "submit":
            return keys
        if part == "store":
            stamp, unix_ms, value = self.node.clock.stamp, now().unix_ms, b"v" * VALUE_BYTES
            return [(key_slot(key), key, pack_record(stamp(unix_ms), value)) for key in keys]
        submit, value, instant = self.runtime.submit, b"v" * VALUE_BYTES, now()
        return [submit(ReadRequest(key) if method == "GET" else WriteRequest(key, value), instant) for key in keys]

    def part(self, part: str, method: str) -> float:
        """Time a part alone."""
        work: Callable[[str, list[Any]], None] = getattr(self, part)
        spent_ns = 0
        for first in range(0, REQUESTS, BATCH):
            inputs = self._inputs(part, method, first)
            began_ns = time.thread_time_ns()
            work(method, inputs)
            spent_ns += time.thread_time_ns() - began_ns
        return spent_ns / REQUESTS / 1000

    async def figures(self, method: str) -> dict[str, float]:
        """Time every part once."""
        return {
            "whole": await self.whole(self.texts[method], self.ours),
            "of a client": await self.whole(self.client_texts[method], self.ours),
            "whole, parsed": await self.whole(self.new_texts[method], self.ours),
            "bare handler": await self.whole(self.texts[method], self.bare),
            **{part: self.part(part, method) for part in ("submit", "store", "answer")},
        }


async def _measure(rounds: int) -> dict[str, dict[str, float]]:
    driver = Driver()
    await driver.start()
    found: dict[str, list[dict[str, float]]] = {"GET": [], "PUT": []}
    for _ in range(rounds):
        for method, figures in found.items():
            figures.append(await driver.figures(method))
    parts = {}
    for method, figures in found.items():
        least = {name: min(item[name] for item in figures) for name in figures[0]}
        parts[method] = {
            "request read": least["whole"] - least["submit"] - least["answer"],
            "node": least["submit"] - least["store"],
            "store": least["store"],
            "answer written": least["answer"],
            "whole": least["whole"],
            "of a client": least["of a client"],
            "whole, parsed": least["whole, parsed"],
            "bare handler": least["bare handler"],
        }
    return parts


@click.command()
@click.option("--rounds", default=ROUNDS, show_default=True)
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write the figures to this file as well.")
def main(rounds: int, json_path: Path | None) -> None:
    """Print the CPU time of a request in microseconds, part by part."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        parts = runner.run(_measure(rounds))
    for name in PARTS:
        print(f"{name:16}{parts['GET'][name]:8.2f}{parts['PUT'][name]:8.2f}")
    if json_path is not None:
        json_path.write_text(json.dumps(parts, indent=1) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
