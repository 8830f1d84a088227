"""Each place where a write can wait, by each command, each way of giving up, and each later operation.

The cases of one place run side by side, each with its own key and connection. Long commands and clusters are in
tests/simulation/updates/test_late_writes.py, and clients that are served meanwhile in test_resp_silence.py.
"""

import asyncio
import contextlib
import itertools
import json
import re
import socket
import struct
import time
from http.client import HTTPConnection

import pytest

from tests.support.api.http_server import now
from tests.support.resp.wire import packed, serving
from tests.support.short_memory import empty, fill
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.config import parse_address
from zephyr.protocol.events import TimerFired
from zephyr.protocol.model import FlushRequest
from zephyr.redis.requests import command_request
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_type
from zephyr.system.clock import monotonic_s

TIMEOUT_S = 1.2
BULK = bytes(40_000)


def request(method, target, body=b""):
    return f"{method} {target} HTTP/1.1\r\nHost: h\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


def batch(key):
    return json.dumps([{"op": "put", "key": name, "text": "old"} for name in (key, key + "2")]).encode()


WRITES = {
    "redis": {
        "SET": lambda key: packed(["SET", key, "old"]),
        "large SET": lambda key: packed(["SET", key, BULK]),
        "DEL": lambda key: packed(["DEL", key]),
        "EXPIRE": lambda key: packed(["EXPIRE", key, 0]),
        "HSET": lambda key: packed(["HSET", key, "field", "old"]),
        "MSET": lambda key: packed(["MSET", key, "old", key + "2", "old"]),
        "script": lambda key: packed(["EVAL", "redis.call('set', KEYS[1], 'old')", 1, key]),
        "transaction": lambda key: packed("MULTI") + packed(["SET", key, "old"]) + packed("EXEC"),
        "flush": lambda _key: packed("FLUSHDB"),
    },
    "http": {
        "SET": lambda key: request("PUT", f"/kv/{key}", b"old"),
        "large SET": lambda key: request("PUT", f"/kv/{key}", BULK),
        "DEL": lambda key: request("DELETE", f"/kv/{key}"),
        "EXPIRE": lambda key: request("PATCH", f"/kv/{key}?ttl=1ms"),
        "MSET": lambda key: request("POST", "/batch", batch(key)),
        "flush": lambda key: request("DELETE", f"/kv/?prefix={key}"),
    },
}
LATER = {
    "write": ("SET {} new", "GET {}", b"new"),
    "deletion": ("DEL {}", "EXISTS {}", 0),
    "removal of nothing": ("HDEL {} field", "HKEYS {}", [b"other"]),
    "expired write": ("SET {} new PX 1", "EXISTS {}", 0),
    "evicted write": ("SET {} new", "EXISTS {}", 0),
    "flush": ("", "EXISTS {}", 0),
}
WAYS = ("close", "reset", "half-close", "FIN behind unread bytes", "open proxy")
PLACES = (
    "earlier request", "unread socket", "unread response", "memory for a body", "memory for a response", "gate", "core",
    "pause", "accept queue",
)  # fmt: skip
EACH_PLACE_ONCE = [f"{name}-silence-{place}-by key" for name, place in zip(itertools.cycle(["redis", "http"]), PLACES)]


class StallingNode:
    """A node that holds up all clients of one protocol at one place."""

    def __init__(self, served, stack, protocol, place):
        self.served, self.stack, self.protocol, self.place = served, stack, protocol, place
        self.address = parse_address((served.api if protocol == "redis" else served.http).bound_address)
        self.account = served.admission.bodies if place == "memory for a body" else served.admission.responses
        self.received = {}

    def read(self, key):
        """Nothing may pass the read."""
        return packed(["GET", key]) + packed("PING") if self.protocol == "redis" else request("GET", f"/kv/{key}")

    def filling(self, size_bytes):
        one = packed(["ECHO", bytes(5000)]) if self.protocol == "redis" else request("GET", "/kv/-", bytes(5000))
        return one * (size_bytes // 5000)

    def before_write(self, key):
        if self.place in ("earlier request", "unread socket"):
            return self.read("held") + self.filling(40_000 * (self.place == "unread socket"))
        if self.place == "unread response":
            return self.read("large") + self.filling(20_000)
        if self.place == "memory for a body":
            return WRITES[self.protocol]["large SET"](key + "-")
        return self.read("large") if self.place == "memory for a response" else b""

    async def connect(self, count):
        listener, clients = self.served.api.listener, [self.stack.enter_context(socket.socket()) for _ in range(count)]
        for port in listener._ports if self.place == "accept queue" else ():
            asyncio.get_running_loop().remove_reader(port._acceptor.socket)
        for client in clients:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
            client.connect(self.address)
            client.setblocking(False)
        await until(lambda: self.place == "accept queue" or len(listener.open) > count)
        for connection in listener.open if self.place == "unread response" else ():
            connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16 << 10)
        return clients

    def hold(self, keys):
        served = self.served
        served.holding = {b"held"}
        if self.place == "core":
            served.holding = {b"\0", *(key.encode() + end for key in keys for end in (b"", b"\0"))}
        elif self.place.startswith("memory"):
            fill(self.account)
        elif self.place == "gate":
            served.admission.light._is_held = served.admission.heavy._is_held = lambda _stage: True

    async def pass_deadline(self):
        """Transfers that make progress let requests wait beyond their deadlines."""
        admission = self.served.admission
        if self.place == "pause":
            admission.pauses.tick(monotonic_s())
            time.sleep(TIMEOUT_S + 0.1)  # noqa: ASYNC251
            admission.pauses.tick(monotonic_s())
            admission.pauses._awake_s = float("inf")  # Nothing else ticks here.
            return
        for _ in range(int(TIMEOUT_S / 0.02) + 10):
            self.account.has_moved = True
            for gate in admission.light, admission.heavy:
                gate.note_progress(monotonic_s())
            await asyncio.sleep(0.02)

    def give_up(self, client, way):
        if way == "reset":
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if way in ("close", "reset"):
            client.close()
            return
        if way == "FIN behind unread bytes":
            client.send(self.filling(200_000))
        if way == "open proxy":
            client.sendall(packed("QUIT") if self.protocol == "redis" else b"GET /kv/- HTTP/1.0\r\n\r\n")
        else:
            client.shutdown(socket.SHUT_WR)
        self.received[client] = b""

    async def release(self):
        served, listener = self.served, self.served.api.listener
        served.admission.light._is_held = served.admission.heavy._is_held = None
        empty(self.account)
        served.release()
        for port in listener._ports if self.place == "accept queue" else ():
            port._acceptor.is_watching = False
            port._acceptor.start()
        await asyncio.gather(*map(self._drain, self.received))
        await until(lambda: len(listener.open) == 1 and not listener.tasks)

    async def _drain(self, client):
        with client, contextlib.suppress(ConnectionError):
            while data := await asyncio.get_running_loop().sock_recv(client, 1 << 20):
                self.received[client] += data.replace(b"\0", b"")


def operate(served, key, later):
    """Reach the key as a request through another node would, past all that this one holds up."""
    words = LATER[later][0].format(key).encode().split()
    assert served.node.submit(command_request(words[1], words, 1000), now()).failure is None
    if later == "evicted write":
        served.node.store.lose(key_slot(words[1]), words[1])


def flush(served):
    version = served.node.clock.stamp(now().unix_ms)
    served.submit(FlushRequest(b"case", version, 5), now(), lambda *_: None)
    served._driver.dispatch(TimerFired())


@pytest.mark.nightly(but=EACH_PLACE_ONCE)
@pytest.mark.parametrize("is_flush", [False, True], ids=["by key", "flush"])
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(("protocol", "rule"), [("redis", "silence"), ("redis", "age"), ("http", "silence")])
async def test_a_later_operation_stands(protocol, rule, place, is_flush):
    laters = [name for name in LATER if (name == "flush") == is_flush]
    cases = {f"case{n}.": case for n, case in enumerate(itertools.product(WRITES[protocol], WAYS, laters))}
    async with serving(
        request_timeout=TIMEOUT_S, redis_deadline=rule, memory=1 << 30, node_settings={"memory": 1 << 27}
    ) as served:
        with contextlib.ExitStack() as stack:
            redis, scene = await served.connect(), StallingNode(served, stack, protocol, place)
            await redis(["SET", "large", bytes(150_000)], *(f"HSET {key} other 1" for key in cases))
            clients = dict(zip(cases, await scene.connect(len(cases)), strict=True))
            scene.hold(cases)
            for key, (write, _, _) in cases.items():
                clients[key].sendall(scene.before_write(key) + WRITES[protocol][write](key))
            await scene.pass_deadline()
            assert all(record_type(served.node.store.stored(key_slot(key.encode()), key.encode())) for key in cases)
            for key, (_, way, later) in cases.items():
                scene.give_up(clients[key], way)
                if not is_flush:
                    operate(served, key, later)
            if is_flush:
                flush(served)
            await scene.release()
        undone = [
            case for key, case in cases.items() if await redis(LATER[case[2]][1].format(key)) != LATER[case[2]][2]
        ]
        assert undone == []
        for key, (write, way, _) in cases.items():
            replies = scene.received.get(clients[key], b"")
            if write == "MSET" and replies and await redis(f"EXISTS {key}2"):
                assert (b"-ERR outcome unknown" if protocol == "redis" else b'"status":503') in replies
                assert b"HTTP/1.1 503" not in replies
            elif way == "open proxy" and not is_flush:
                assert re.search(rb"deadline.passed|overloaded", replies), (write, replies)


@pytest.mark.nightly(but=["earlier request", "memory for a body", "core"])
@pytest.mark.parametrize("place", [place for place in PLACES if place != "pause"])
async def test_a_patient_pipeline_succeeds(place):
    commands = ["SET a 1", "INCR a", "HSET h f 1", "HDEL h none", "HINCRBY h f 1", "MSET a 5 b 1", "DEL b", "INCR a"]
    async with serving(request_timeout=TIMEOUT_S) as served:
        with contextlib.ExitStack() as stack:
            redis, scene = await served.connect(), StallingNode(served, stack, "redis", place)
            await redis(["SET", "large", bytes(150_000)])
            [client] = await scene.connect(1)
            scene.hold("ah")
            client.sendall(scene.before_write("a") + b"".join(map(packed, commands)))
            await scene.pass_deadline()
            scene.give_up(client, "open proxy")
            await scene.release()
        assert scene.received[client].endswith(b"+OK\r\n:2\r\n:1\r\n:0\r\n:2\r\n+OK\r\n:1\r\n:6\r\n+OK\r\n")


async def test_a_client_can_repeat_a_refused_write_at_once_on_the_same_connection():
    async with serving(request_timeout=TIMEOUT_S) as served:
        redis, scene = await served.connect(), StallingNode(served, None, "redis", "memory for a body")
        scene.hold(())
        redis.send(["SET", "a", BULK])
        await scene.pass_deadline()
        operate(served, "a", "write")
        empty(scene.account)
        assert (await redis.read()).startswith("-TRYAGAIN deadline passed")
        assert await redis(["SET", "a", BULK]) == "+OK"


async def test_a_client_that_always_has_much_in_flight_is_not_taken_for_late():
    async with serving(redis_deadline="age") as served:
        redis, served.holding, command = await served.connect(), {b"a"}, ["SET", "a", bytes(8000)]
        account, sent_s = served.admission.ledger.accounts["pipelines"], [monotonic_s()] * 40
        redis.send(*[command] * 40)
        for _ in range(130):
            await asyncio.sleep(0.01)
            await until(served.held)
            arrival_s = served._held[0][0].late_s - NEVER_S
            served.release_one(b"a")
            assert await redis.read() == "+OK"
            sent_s.append(monotonic_s())
            redis.send(command)
        assert arrival_s >= sent_s[100]
        assert 0 < account.used_bytes < 400_000
        assert account.held == {client.caller.room: account.used_bytes for client in served.api.listener.open}
        served.release()
        await redis.read(40)
        assert (account.used_bytes, account.held) == (0, {})


async def test_a_late_clearing_script_leaves_only_the_keys_that_others_have_written_and_says_so():
    script = "redis.call('keys', '-') redis.call('get', 'held') for n = 1, 3 do redis.call('del', 'k' .. n) end"
    async with serving(request_timeout=TIMEOUT_S) as served:
        redis, served.holding = await served.connect(), {b"held"}
        await redis("MSET k1 old k2 old k3 old")
        redis.send(["EVAL", script, 0])
        await until(served.held)
        await asyncio.sleep(TIMEOUT_S)
        operate(served, "k1", "write")
        served.release()
        assert re.match(r"-ERR outcome unknown: .*another connection.*deleted 2 keys", await redis.read())
        assert await redis("KEYS *") == [b"k1"]


async def test_a_long_rename_loses_nothing_that_it_has_taken_and_its_pipeline_goes_on():
    async with serving(request_timeout=TIMEOUT_S) as served:
        redis, other = await served.connect(), await served.connect()
        await redis(["HSET", "old", *(word for number in range(300) for word in (number, bytes(1000)))])
        served.holding = {b"new"}
        redis.send("RENAME old new", "EXPIRE new 99", "HSET old fresh 1")
        await until(served.held)
        await asyncio.sleep(TIMEOUT_S)
        assert await other("HSET old meanwhile 1") == 1
        served.release_one(b"new")
        await until(served.held)
        operate(served, "new", "removal of nothing")
        served.release()
        assert await redis.read(3) == ["+OK", 1, 1]
        assert await redis("HLEN new", "HKEYS old") == [301, [b"fresh"]]


async def test_a_request_that_follows_a_refusal_at_once_is_not_as_old_as_the_refused_body():
    def put_twice():
        with contextlib.closing(HTTPConnection(served.http.bound_address, timeout=WAIT_MAX_S)) as client:
            client.request("PUT", "/kv/a", BULK)
            with client.getresponse() as refusal:
                refusal.read()
            client.request("PUT", "/kv/a?timeout=0.9", b"again")
            return refusal.status, client.getresponse().status

    async with serving(request_timeout=TIMEOUT_S) as served:
        served.admission.heavy._is_held = lambda _stage: True
        statuses = asyncio.create_task(asyncio.to_thread(put_twice))
        while not statuses.done():
            operate(served, "a", "write")
            time.sleep(0.02)  # noqa: ASYNC251  # The client is quicker than the turns of a busy node.
            await asyncio.sleep(0)
        assert statuses.result() == (429, 204)
