"""Every order of the requests of two fillers and one invalidation, against a real node, with at most one fault.

A fault is a lost request, a lost reply, or the end of a lease. A filler computes by reading `Play.row`, as early as it
can: the moment that it gets the right to. The invalidation changes the row, and then the key.

The fillers are alike, or one of them is of 0.5.0, wins a permit as soon as it sees a fill lease, or raises.
"""

import contextlib
import functools
import itertools
from importlib import import_module
from types import SimpleNamespace

import pytest

from tests.support.api.http_server import serving
from tests.support.clients.lone_client import released_client
from tests.support.waiting import NEVER_S
from zephyr.client._memoize.fills import Fill
from zephyr.client._memoize.policy import GRACE_S
from zephyr.client._routing.circuit_breaker import Requests
from zephyr.client.failover import Background
from zephyr.client.messages import MARKER_TYPE

OPTIONS = {"ttl": 10_000, "stale": 10_000, "lease": 10_000, "serializer": None}
AGED_TTL_S = 9_000
ARRIVE = "arrive"
CHANGES = {
    "delete": lambda operations, key: operations.delete(key),
    "set": lambda operations, key: operations.set(key, b"new"),
    "flush": lambda operations, _key: operations.flush(""),
}


@functools.cache
def client_of(package):
    """Return all names of a release's client."""
    private = ("_policy", "_outage", "_fills")
    if package == "zephyr.client":
        private = ("_memoize.policy", "_routing.circuit_breaker", "_memoize.fills")
    modules = [import_module(f"{package}.{name}") for name in ("errors", "failover", *private)]
    return SimpleNamespace(**{name: item for module in modules for name, item in vars(module).items()})


def operations(client=None):
    """Return a client that repeats a lost request without a pause, at its second URL."""
    return (client or client_of("zephyr.client")).Operations("1,2", timeout=NEVER_S)


def foreground(steps):
    """Leave out the sweep, as if its process had exited. It only deletes its own lease: see test_silent_fills.py."""
    outcome = None
    try:
        while True:
            step = steps.send(outcome)
            outcome = None if isinstance(step, Background) else (yield step)
    except StopIteration as stop:
        return stop.value


def requests_of(client, fill_steps):
    """Yield the requests and pauses of a fill."""
    try:
        step = next(fill_steps)
        while True:
            try:
                outcome = (yield step) if isinstance(step, client.Pause) else (yield from foreground(step.steps))
            except client.ClientError as error:
                step = fill_steps.throw(error)
            else:
                step = fill_steps.send(outcome)
    except StopIteration as stop:
        return stop.value


class Play:
    """One order. Each actor is a generator, and a move sends its next request."""

    def __init__(self, connection, key, change, kinds):
        self.connection, self.key, self.kinds = connection, key, kinds
        self.clients = {
            name: client_of(released_client().__name__ if kinds.get(name) == "0.5.0" else "zephyr.client")
            for name in ("a", "b", "change")
        }
        self.row = b"old"
        self.late_results, self.computed, self.fault = [], [], None
        self.ended_leases, self.fell_back = set(), False
        self.actors = {"a": self.filler("a"), "b": self.filler("b"), "change": self.invalidation(change)}
        self.steps = {name: next(actor) for name, actor in self.actors.items()}
        self.asleep = set()
        """Waiters. Looking again tells them nothing new until something has changed."""

    def filler(self, name):
        client, raises = self.clients[name], self.kinds[name] == "raises"
        policy = client.Policy(**OPTIONS, **({"stale_if_error": True} if raises else {}))
        fill = client.Fill(client.Outages(operations(client)), self.key, policy, client.Stats())
        yield ARRIVE
        is_late = "change" not in self.steps
        if found := (yield from requests_of(client, fill.find())):
            result = found.result
        elif raises:
            found = yield from requests_of(client, fill.fall_back(LookupError()))
            result, is_late = found and found.result, "change" not in self.steps  # Even if it began before the change.
            self.fell_back |= bool(found)
            yield from requests_of(client, fill.release())
        else:
            self.computed.append(self.row)
            result = yield from requests_of(client, fill.store(self.row))
        if is_late:
            self.late_results.append(result)

    def invalidation(self, change):
        yield ARRIVE
        self.row = b"new"
        yield from CHANGES[change](operations(), self.key)

    def moves(self):
        """List what can happen next. Of fillers that are alike, `a` arrives first."""
        is_b_held = self.kinds["a"] == self.kinds["b"] and self.steps.get("a") == ARRIVE
        names = [name for name in self.steps if name not in self.asleep and not (name == "b" and is_b_held)]
        moves = [(name, None) for name in names]
        if self.fault is None:
            writers = [name for name in names if self.is_writing(name)]
            moves += itertools.product(writers, ["lost request", "lost reply"])
            moves += [(None, "ended lease")] * (
                ARRIVE not in self.steps.values() or bool(self.asleep) or "a" in writers
            )
        return moves or [(None, "ended lease")]  # Only a fill lease whose owner has given up is left.

    def is_writing(self, name):
        return name == "change" if self.steps[name] == ARRIVE else self.steps[name].request.is_write

    async def move(self, name, fault):
        self.fault = self.fault or fault
        if fault == "ended lease":
            self.ended_leases.add(await self.value())
            self.asleep.clear()
            return
        actor, client = self.actors[name], self.clients[name]
        send = actor.send(None) if self.steps[name] == ARRIVE else self.steps[name]
        response = None if fault == "lost request" else client.Response(*await self.ask(send.request))
        try:
            self.steps[name] = actor.send(
                client.Failed(send.url, ConnectionResetError(), was_sent=True) if fault else response
            )
        except StopIteration:
            del self.steps[name]
        if isinstance(self.steps.get(name), client.Pause):
            self.steps[name] = actor.send(None)
            self.asleep.add(name)

    async def ask(self, request):
        answer = await self.connection.ask(request.method, request.target, request.body, **request.headers)
        if request.is_write and answer.status < 300:
            self.asleep.clear()
        if answer.body in self.ended_leases and answer.headers.get("content-type") == MARKER_TYPE:
            answer.headers["x-zephyr-ttl"] = str(GRACE_S - 1)  # What the node reports once that much time has passed.
        return answer.status, answer.headers, answer.body

    async def value(self):
        return (await self.connection.ask("GET", f"/kv/{self.key}")).body


async def plays(change, *, is_aged, kinds=("plain", "plain")):
    """Yield each order after its end, with the value that it has left."""
    path = []
    async with serving() as served:
        connection = await served.connect()
        for number in itertools.count():
            play = Play(connection, f"k{number}", change, dict(zip("ab", kinds, strict=True)))
            if is_aged:
                await connection.ask("PUT", f"/kv/{play.key}?ttl={AGED_TTL_S}", b"old")
            for depth in itertools.count():
                if not play.steps:
                    break
                moves = play.moves()
                if depth == len(path):
                    path.append([0, len(moves)])
                assert path[depth][1] == len(moves), "an order must repeat exactly"
                await play.move(*moves[path[depth][0]])
            yield play, await play.value()
            served.node.forget()
            while path and path[-1][0] + 1 == path[-1][1]:
                path.pop()
            if not path:
                return
            path[-1][0] += 1


def is_stale(play, left):
    return b"old" in (*play.late_results, left)


@pytest.mark.nightly
@pytest.mark.parametrize("is_aged", [False, True], ids=["missing", "aged"])
@pytest.mark.parametrize("change", ["delete", "set", "flush"])
async def test_no_order_leaves_a_stale_value_or_computes_twice(change, is_aged, figure):
    faults = []
    async for play, left in plays(change, is_aged=is_aged):
        assert not is_stale(play, left)
        if play.fault is None:  # One computation before the invalidation, and one after it.
            assert play.computed.count(b"old") <= 1
        faults.append(play.fault)
    assert set(faults) == {None, "lost request", "lost reply", "ended lease"}
    figure(f"orders of two fills of a key that is {'aged' if is_aged else 'missing'}, and a {change}", len(faults), "")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("first", "second", "is_aged"),
    [
        ("plain", "0.5.0", True),
        ("plain", "plain", False),
        ("raises", "plain", True),
        ("plain", "0.5.0", False),
        ("raises", "plain", False),
        ("raises", "0.5.0", True),
    ],
)
async def test_no_order_is_stale_with_permits_a_failing_source_or_an_old_worker(
    first, second, is_aged, permits, figure
):
    count, fell_back = 0, False
    async for play, left in plays("delete", is_aged=is_aged, kinds=(first, second)):
        assert not is_stale(play, left)
        count, fell_back = count + 1, fell_back or play.fell_back
    assert (any(permits), fell_back) == (True, first == "raises" and is_aged)
    figure(
        f"orders of the fills '{first}' and '{second}' of a key that is {'aged' if is_aged else 'missing'}", count, ""
    )


@pytest.fixture
def permits(monkeypatch):
    """Let the first fill lease that a caller sees offer it a permit. Return the outcomes."""
    outcomes, wins_permit = [], Fill._wins_permit

    def recorded(*arguments):
        outcomes.append((yield from wins_permit(*arguments)))
        return outcomes[-1]

    monkeypatch.setattr("zephyr.client._memoize.fills.FILLERS_AWAITED_MAX", -1)
    monkeypatch.setattr(Fill, "_wins_permit", recorded)
    return outcomes


async def test_a_fallback_that_does_not_read_again_is_stale(monkeypatch):
    def remembered(self, _error):
        yield from self.release()
        return client_of("zephyr.client").Found(b"old") if self._side_etag else None

    monkeypatch.setattr(Fill, "fall_back", remembered)
    async with contextlib.aclosing(plays("delete", is_aged=True, kinds=("raises", "plain"))) as orders:
        assert await anext((True async for order in orders if is_stale(*order)), False)


@pytest.mark.parametrize("is_aged", [False, True], ids=["missing", "aged"])
@pytest.mark.parametrize("mutant", ["no condition", "any marker"])
async def test_a_mutant_leaves_a_stale_value(mutant, is_aged, monkeypatch):
    put = Requests.put

    def unconditional(self, key, body, content_type, *rest):
        return put(self, key, body, content_type, *rest) if content_type == MARKER_TYPE else operations().set(key, body)

    if mutant == "no condition":
        monkeypatch.setattr(Requests, "put", unconditional)
    else:
        monkeypatch.setattr("zephyr.client._memoize.fills._token", lambda _: b"token")
    async with contextlib.aclosing(plays("delete", is_aged=is_aged)) as orders:
        assert await anext((True async for order in orders if is_stale(*order)), False)
