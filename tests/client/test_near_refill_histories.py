"""Random histories in which much happens during the batches of refills. No read may return an outdated value."""

import asyncio
import contextlib
import os
from collections import Counter
from math import inf
from types import SimpleNamespace

import pytest

from tests.support.clients.near_model import REFILL
from tests.support.clients.near_play import Play
from zephyr.client import AsyncClient, Response
from zephyr.client._near.refills import KEY_BYTES
from zephyr.client.failover import Failed

AS_BYTES = SimpleNamespace(dumps=bytes, loads=lambda body: body.encode() if isinstance(body, str) else body)
FAILURES = [Response(403, {}, b""), Response(503, {}, b""), Failed(None, TimeoutError(), was_sent=True)]


class NoValueError(Exception):
    """What a cached function raises, so that it stores nothing."""


def compute(_key):
    raise NoValueError


async def compute_later(_key):
    raise NoValueError


class RefillPlay(Play):
    """Adds an `AsyncClient`, cached functions, cancellations, forks, and batches that fail as a whole or in rows."""

    KEYS = (b"ka", b"kb", b"kc", b"kd", b"k\xff /")

    def __init__(self, seed, monkeypatch, run, reached):
        super().__init__(seed)
        self.monkeypatch, self.run, self.reached = monkeypatch, run, reached
        self.is_in_batch = False
        self.respond, self.node.respond = self.node.respond, self.respond_to
        self.node.serve_loops(monkeypatch)
        self.caches = [self.node.client(near_bytes=size, database=2) for size in (2400, 1 << 20)]
        self.async_cache = self.node.client(AsyncClient, database=2)
        options = {"key": lambda key: key, "near": "k", "serializer": AS_BYTES}
        self.function = self.caches[1].cached(**options)(compute)
        self.async_function = self.async_cache.cached(**options)(compute_later)
        self.reader = ""

    def actions(self):
        actions = super().actions() | {self.write: 20, self.send_and_deliver: 40, self.wait: 8, self.end: 1}
        if self.depth == 0:  # A function would wait for the fill lease of the call that it has interrupted.
            actions |= {self.read_async: 20, self.call: 10, self.call_async: 10, self.cancel: 4}
        if self.is_in_batch:
            actions |= {self.own_write: 20, self.flush: 5, self.end: 10, self.fork: 3}
        return {self.fork: 0.2, self.fail: 2} | actions

    def respond_to(self, send):
        request = send.request
        assert "database=2" in request.target
        if not (request.body or b"").startswith(REFILL):
            return self.respond(send)
        self.reached[self.reader or "get"] += 1
        was_in_batch, self.is_in_batch = self.is_in_batch, True
        self.node.meanwhile = [self.during_batch]
        try:
            return self.respond(send)
        finally:
            self.is_in_batch = was_in_batch
            self.node.refill_outcome, self.node.row_statuses = None, {}

    def during_batch(self):
        reader, self.reader = self.reader, ""
        if reader == "cancelled":
            raise asyncio.CancelledError
        for _ in range(self.random.choice([0, 2, 6]) * (self.depth < 3)):
            self.step()

    def note_action(self, name):
        self.reached[name] += self.is_in_batch

    def write(self):
        self.note_action("write")
        super().write()

    def own_write(self):
        self.note_action("own write")
        super().own_write()

    def flush(self):
        self.note_action("reset")
        super().flush()

    def end(self):
        self.note_action("renewal")
        for stream in self.random.sample(self.open_streams(), min(1, len(self.node.streams))):
            self.in_transit.append((stream, EOFError()))

    def send_and_deliver(self):
        self.node.wait(0.01)
        self.send()
        while self.in_transit:
            self.deliver()

    def fork(self):
        self.note_action("fork")
        pid = os.getpid() + 1
        self.monkeypatch.setattr(os, "getpid", lambda: pid)

    def fail(self):
        """Let the next batch fail, or its row of one key, as behind a proxy that allows only some keys."""
        if self.random.random() < 0.3:
            self.node.refill_outcome = self.random.choice(FAILURES)
        else:
            self.node.row_statuses = {self.random.choice(self.KEYS): self.random.choice([403, 503])}

    def check_one(self, reader, read):
        key, self.reader = self.random.choice(self.KEYS), reader
        with contextlib.suppress(NoValueError):
            self.check([key], lambda: {key: read(key)})
        self.reader = ""

    def interleave(self):
        if "function" in self.reader:  # Only its batch is interrupted, because others would see its fill lease.
            self.node.meanwhile = []
        else:
            super().interleave()

    def read_async(self):
        self.check_one("async get", lambda key: self.run(self.async_cache.get(key)))

    def call(self):
        self.check_one("function", self.function)

    def call_async(self):
        self.check_one("async function", lambda key: self.run(self.async_function(key)))

    def cancel(self):
        with contextlib.suppress(asyncio.CancelledError):
            self.check_one("cancelled", lambda key: self.run(self.async_cache.get(key)))

    def check_books(self):
        """Between two calls, the memory adds up, and no key is reserved, or both remembered and kept."""
        for cache in [*self.caches, self.async_cache]:
            near = cache._operations.near
            kept = near._followed.copies._by_key if near._followed else {}
            assert sum(copy.size_bytes for copy in kept.values()) + near._refills.size_bytes <= near._bytes_max
            assert near._refills.size_bytes == sum(KEY_BYTES + len(key) for key in near._refills._unused_refills)
            assert kept.keys().isdisjoint(near._refills._unused_refills)
            assert all(copy.expires_s > -inf for copy in kept.values())


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 8)]])
def test_no_refill_leaves_an_outdated_copy_or_fails_a_read(seed, monkeypatch):
    reached = Counter()
    with asyncio.Runner() as runner:
        for number in range(40 if seed else 6):
            with monkeypatch.context() as patches:
                play = RefillPlay(seed * 1000 + number, patches, runner.run, reached)
                for _ in range(600):
                    play.step()
                    play.check_books()
                runner.run(play.async_cache.close())
    readers = {"get", "async get", "function", "async function", "cancelled"}
    assert set(+reached) == readers | {"write", "own write", "reset", "renewal", "fork"}
