"""Each family of commands on much data against the same command on little, through each interface that offers it.

A ratio near 1 means that a command costs what it touches. The rows of many keys and of whole values do touch more, so
they have no goal. `large` has the hashes, sets and sorted sets that are too large to be packed.
"""

import functools
import http.client
import itertools
import json
import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass

from bench.harness.compare import Side, compare
from bench.harness.load import ROUND_S, Resp, Sent
from bench.harness.redis_client import Client
from bench.harness.servers import RESPONSE_MAX_S, Nodes, Server
from zephyr.client import Client as PythonClient

Command = list[bytes]
Call = Callable[[], object]
NODES = Nodes(3, arguments=("--redis", "127.0.0.1:{redis}"))
ATOMIC = b"16"


def _noise(size_bytes: int) -> bytes:
    return random.Random(size_bytes).randbytes(size_bytes)


def _names(count: int, prefix: bytes = b"name") -> list[bytes]:
    return [b"%b:%d" % (prefix, number) for number in range(count)]


def _pairs(names: list[bytes], value: bytes) -> list[bytes]:
    return [word for name in names for word in (name, value)]


@dataclass(frozen=True)
class Family:
    """Some data, which is stored under a key of its own for each size."""

    unit: str
    small: int
    large: int
    filling: Callable[[bytes, int], list[Command]]
    database: bytes = b"0"


STRING = Family("B", 100, 100_000, lambda key, size: [[b"SET", key, _noise(size)]])
LIST = Family("items", 10, 9000, lambda key, size: [[b"RPUSH", key, *_names(size)]])
HASH = Family("fields", 10, 500, lambda key, size: [[b"HSET", key, *_pairs(_names(size), _noise(20))]])
SET = Family("members", 10, 10_000, lambda key, size: [[b"SADD", key, *_names(size)], [b"SADD", b"few", *_names(10)]])
ZSET = Family("members", 10, 500, lambda key, size: [[b"ZADD", key, b"0", *_pairs(_names(size), b"0")[:-1]]])
GROUP = Family("keys", 3, 900, lambda key, size: [[b"MSET", *_pairs(_names(size, key), _noise(100))]], ATOMIC)
KEYS = Family("keys", 1, 100, lambda key, size: [[b"MSET", *_pairs(_names(size, key), _noise(100))]])


@dataclass(frozen=True)
class Repeated(Resp):
    """One client sends the same work to each node in turn."""

    family: Family = STRING
    size: int = 0
    interface: str = "resp"

    @property
    def key(self) -> bytes:
        """The key of the data, or the beginning of its keys."""
        name = b"%b-%d" % (self.command.encode(), self.size)
        return b"{%b}" % name if self.family.database == ATOMIC else name

    def prepare(self, servers: Sequence[Server]) -> None:
        """Write the data."""
        if self.key not in servers[0].filled:
            with Client(servers[0]) as client:
                for command in [b"SELECT", self.family.database], *self.family.filling(self.key, self.size):
                    client(*command)
            servers[0].filled.add(self.key)

    def send(self, servers: Sequence[Server]) -> Sent:
        """Send one round."""
        connect = {"resp": self._by_resp, "http": self._by_http, "client": self._by_client}[self.interface]
        with ExitStack() as stack:
            calls = itertools.cycle([connect(stack, server) for server in servers])
            completed, began_s = 0, time.monotonic()
            while (seconds := time.monotonic() - began_s) < ROUND_S:
                next(calls)()
                completed += 1
        return Sent(completed, 0, seconds)

    def _by_resp(self, stack: ExitStack, server: Server) -> Call:
        client, commands = stack.enter_context(Client(server)), RESP[self.command][1](self.key, self.size)
        client(b"SELECT", self.family.database)
        return lambda: [client(*command) for command in commands]

    def _by_http(self, stack: ExitStack, server: Server) -> Call:
        connection = http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=RESPONSE_MAX_S)
        stack.enter_context(closing(connection))
        request = HTTP[self.command](self.key.decode(), self.size)

        def call() -> None:
            connection.request(*request)
            response = connection.getresponse()
            if b'"retryable"' in response.read():
                raise OSError(f"{request[0]} {request[1]} has failed")

        return call

    def _by_client(self, stack: ExitStack, server: Server) -> Call:
        client = stack.enter_context(PythonClient(f"127.0.0.1:{server.http_port}"))
        return functools.partial(CLIENT[self.command], client, self.key, self.size)


def _batch(operation: dict[str, str], key: str, size: int) -> tuple[str, str, bytes]:
    return "POST", "/batch", json.dumps([operation | {"key": f"{key}:{number}"} for number in range(size)]).encode()


RESP: dict[str, tuple[Family, Callable[[bytes, int], list[Command]], float | None]] = {
    "get": (STRING, lambda key, _: [[b"GET", key]], None),
    "set": (STRING, STRING.filling, None),
    "expire": (STRING, lambda key, _: [[b"EXPIRE", key, b"9000"]], 2),
    "getrange": (STRING, lambda key, _: [[b"GETRANGE", key, b"5", b"50"]], 2),
    "setrange": (STRING, lambda key, _: [[b"SETRANGE", key, b"5", b"changed"]], 2),
    "llen": (LIST, lambda key, _: [[b"LLEN", key]], 2),
    "lrange": (LIST, lambda key, _: [[b"LRANGE", key, b"-10", b"-1"]], 3),
    "queue": (LIST, lambda key, _: [[b"RPUSH", key, b"job"], [b"LPOP", key]], 3),
    "hget": (HASH, lambda key, _: [[b"HGET", key, b"name:5"]], 2),
    "hincrby": (HASH, lambda key, _: [[b"HINCRBY", key, b"sum", b"1"]], 2),
    "sismember": (SET, lambda key, _: [[b"SISMEMBER", key, b"name:5"]], 2),
    "sinter": (SET, lambda key, _: [[b"SINTER", key, b"few"]], 3),
    "zscore": (ZSET, lambda key, _: [[b"ZSCORE", key, b"name:5"]], 2),
    "zincrby": (ZSET, lambda key, _: [[b"ZINCRBY", key, b"1", b"name:5"]], 2),
    "group-get": (GROUP, lambda key, _: [[b"GET", key + b":1"]], 2),
    "group-incr": (GROUP, lambda key, _: [[b"INCR", key + b":sum"]], 3),
    "script": (HASH, lambda key, _: [[b"EVAL", b"return redis.call('hget', KEYS[1], 'name:5')", b"1", key]], 2),
    "mget": (KEYS, lambda key, size: [[b"MGET", *_names(size, key)]], None),
    "exists": (KEYS, lambda key, size: [[b"EXISTS", *_names(size, key)]], None),
    "mset": (KEYS, KEYS.filling, None),
    "del": (KEYS, lambda key, size: [*KEYS.filling(key, size), [b"DEL", *_names(size, key)]], None),
}
"""Row -> its data, the commands of one call, and the highest ratio that is its goal."""
HTTP: dict[str, Callable[[str, int], tuple[str, str, bytes]]] = {
    "get": lambda key, _: ("GET", f"/kv/{key}", b""),
    "set": lambda key, size: ("PUT", f"/kv/{key}", _noise(size)),
    "expire": lambda key, _: ("PATCH", f"/kv/{key}?ttl=9000", b""),
    "mget": functools.partial(_batch, {"op": "get"}),
    "mset": functools.partial(_batch, {"op": "put", "text": "x" * 100}),
    "del": functools.partial(_batch, {"op": "delete"}),
}
CLIENT: dict[str, Callable[[PythonClient, bytes, int], object]] = {
    "get": lambda client, key, _: client.get(key),
    "set": lambda client, key, size: client.set(key, _noise(size)),
    "expire": lambda client, key, _: client.expire(key, 9000),
    "mget": lambda client, key, size: client.get_many(_names(size, key)),
    "mset": lambda client, key, size: client.set_many(dict.fromkeys(_names(size, key), _noise(100))),
    "del": lambda client, key, size: client.delete_many(_names(size, key)),
}

for _interface, _rows in {"resp": [*RESP], "http": [*HTTP], "client": [*CLIENT]}.items():
    for _name in _rows:
        _family, _, _goal = RESP[_name]
        _large, _small = (
            Side(
                f"{_name} of {size:,} {_family.unit}",
                NODES,
                Repeated(_name, family=_family, size=size, interface=_interface),
            )
            for size in (_family.large, _family.small)
        )
        compare("wide", f"wide-{_interface}-{_name}", _large, _small, by_cpu=True, goal=_goal)
