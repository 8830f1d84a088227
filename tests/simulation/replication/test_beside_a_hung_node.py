"""Guarantee 12 for each row of the tables of commands and routes.

All rows are sent at once, each on its own connection, and with a key whose first owner hangs. Another client increments
the counter that the writes behind them increment, so that a late one fails.
"""

import asyncio
import json
from itertools import count
from random import Random

import pytest

from tests.support.api.http_server import Client
from tests.support.resp.wire import connected
from tests.support.simulation.cluster import start_cluster
from tests.support.simulation.replication import owners_of
from tests.support.simulation.served_node import ServingSimulation, run_served
from tools.sweep.data import KEY, OTHER, Data
from tools.sweep.shapes import OF_THE_CONNECTION, SHAPES, TYPES, key_type
from tools.sweep.small import SCRIPT, arguments
from zephyr.api.http.routes import ROUTES_BY_TAG
from zephyr.protocol.model import UpdateRequest
from zephyr.protocol.tokens import Role

ENTRY, RIVAL, HUNG = "n1", "n2", "n3"
COUNTER = "behind"
FLUSHES = {"flushdb", "flushall", "flush"}
"""They wait for the lease of the hung node, as the guarantee says."""
COUNTS = {name for name in SHAPES if name.startswith("pubsub|")}
"""They are not about keys, and give each member a second."""
COMMANDS = SHAPES.keys() - (OF_THE_CONNECTION - {"watch", "exec"}) - {"script|flush"}
ROUTES = {
    route.operation_id: route
    for routes in ROUTES_BY_TAG.values()
    for route in routes
    if route.role in (Role.READ, Role.WRITE)
}
QUERIES = {"postValue": "?incr=1", "setDeadline": "?ttl=100", "previewValue": "?key={key}", "flush": "?prefix=key"}
BODIES = {
    "writeValue": lambda _key: b"1",
    "batch": lambda key: json.dumps([{"op": "put", "key": key, "text": "1"}, {"op": "get", "key": key}]).encode(),
}


class Shortest(Random):
    """Leaves out optional arguments, and takes the first choice of the others, which is valid."""

    def choice(self, seq):
        return seq[0]

    def randint(self, a, _b):
        return a


def is_for_keys(name):
    return name in ROUTES or name in ("scan", "keys", "dbsize", "randomkey", "exec") or key_type(name)


class Clients:
    def __init__(self, cluster, redis_port, http_port):
        self.cluster, self.redis_port, self.http_port = cluster, redis_port, http_port
        self._keys = (key for key in (b"key-%d" % n for n in count()) if owners_of(cluster, key)[0] == HUNG)

    async def prepare(self, names):
        """Return a key for each row, which holds a value of the row's type."""
        keys = {name: next(self._keys) for name in sorted(names)}
        commands = [[b"script", b"load", SCRIPT]]
        for name, key in keys.items():
            kind = key_type(name) if name in SHAPES else ""
            commands += Data("packed", kind if kind in TYPES else "string").commands(key)
        async with connected(self.redis_port) as redis:
            await redis(*commands)
        return keys

    async def try_all(self, keys):
        """Return for each row its seconds, its error, and the error of the write behind it."""
        results = await asyncio.gather(*[self._try(name, key) for name, key in keys.items()])
        return dict(zip(keys, results, strict=True))

    async def _try(self, name, key):
        began_s = self.cluster.now_s
        send = self._command if name in SHAPES else self._stream if name == "changes" else self._route
        errors = await send(name, key)
        return self.cluster.now_s - began_s, *errors

    async def _command(self, name, key):
        own = {KEY: key, OTHER: b"{%b}other" % key}
        words = [*name.split("|"), *[own.get(word, word) for word in arguments(SHAPES[name], Shortest())]]
        before = [["multi"], ["incr", key], ["dbsize"]] if name == "exec" else []
        async with connected(self.redis_port) as redis:
            replies = await redis(*before, words, ["incr", COUNTER])
        return [reply if isinstance(reply, str) and reply.startswith("-") else "" for reply in replies[-2:]]

    async def _route(self, name, key):
        route, client = ROUTES[name], Client(*await asyncio.open_connection("127.0.0.1", self.http_port))
        target = (route.path + QUERIES.get(name, "")).format(key=key.decode())
        body = BODIES[name](key.decode()) if name in BODIES else None
        headers = {"Content_Type": "application/json"} if body else {}
        answers = [await client.ask(route.method, target, body, **headers)]
        answers.append(await client.ask("POST", f"/kv/{COUNTER}?incr=1"))
        client.close()
        return [answer.body if answer.status >= 300 else "" for answer in answers]

    async def _stream(self, _name, _key):
        """A stream has no end, and so no write behind it. Its first event must come in time."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.http_port)
        writer.write(b"GET /changes?prefix=key HTTP/1.1\r\nHost: localhost\r\n\r\n")
        said = await reader.readuntil(b"}")
        writer.close()
        return ["" if b'data: {"sent_ms"' in said else said, ""]


def keep_incrementing(cluster):
    cluster.submit(RIVAL, UpdateRequest(COUNTER.encode(), "increment", step=1))
    cluster.at(cluster.now_s + 0.1, keep_incrementing, cluster)


def beside_a_hung_node(monkeypatch, names, node_count, hung_for_s):
    cluster = start_cluster(node_count, kind=ServingSimulation, redis="6379")

    async def run(*ports):
        clients = Clients(cluster, *ports)
        keys = await clients.prepare(names)
        keep_incrementing(cluster)
        cluster.stop(HUNG)
        await asyncio.sleep(hung_for_s)
        return await clients.try_all(keys)

    return run_served(cluster, ENTRY, monkeypatch, run)


@pytest.mark.nightly(but=["3-0"])
@pytest.mark.parametrize(("node_count", "hung_for_s"), [(3, 0), (3, 1.5), (5, 0), (5, 1.5)])
def test_each_command_and_route_ends_within_a_second_and_fails_no_write_behind_it(monkeypatch, node_count, hung_for_s):
    results = beside_a_hung_node(monkeypatch, (COMMANDS | ROUTES.keys()) - FLUSHES, node_count, hung_for_s)
    slow = {name: took_s for name, (took_s, _, _) in results.items() if took_s >= (1.1 if name in COUNTS else 1.0)}
    failed = {name: error for name, (_, error, _) in results.items() if error and is_for_keys(name)}
    late = {name: error for name, (_, _, error) in results.items() if error}
    assert (slow, failed, late) == ({}, {}, {})


@pytest.mark.nightly
@pytest.mark.parametrize("name", sorted(FLUSHES))
def test_a_flush_is_an_exception(monkeypatch, name):
    [(took_s, _, _)] = beside_a_hung_node(monkeypatch, {name}, 3, 0).values()
    assert took_s > 1
