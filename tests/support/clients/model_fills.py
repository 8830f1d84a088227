"""Runs fills against the model of a cluster, which here has values, and nodes that can pause."""

import itertools
import json
import math
from urllib.parse import parse_qsl, unquote

from tests.support.clients.model_cluster import ModelCluster
from zephyr.client import ClientError, Response, Stats
from zephyr.client._memoize.fills import Fill
from zephyr.client._memoize.policy import Policy
from zephyr.client._routing.circuit_breaker import Outages
from zephyr.client.failover import Pause
from zephyr.client.messages import MARKER_TYPE

NOT_FOUND = json.dumps({"type": "urn:zephyr:problem:not-found"}).encode()


def flattened(fill_steps):
    """Turn the operations of a fill into plain steps."""
    try:
        step = next(fill_steps)
        while True:
            try:
                outcome = (yield step) if isinstance(step, Pause) else (yield from step.steps)
            except ClientError as error:
                step = fill_steps.throw(error)
            else:
                step = fill_steps.send(outcome)
    except StopIteration as stop:
        return stop.value


class StoringCluster(ModelCluster):
    """A request takes effect when its latency has passed, whether or not anybody still waits for it."""

    def __init__(self, monkeypatch, size=3, urls="addresses", **options):
        super().__init__(monkeypatch, size, urls, **options)
        self.outages, self.stats = Outages(self.client), Stats()
        self.values, self._versions = {}, itertools.count(1)
        """Key -> body, content type, ETag, time of expiry."""
        self.row, self.computed = b"old", []
        self.latency_s = lambda node: math.inf if node in self.hung else 0.001
        self.hung, self.held = set(), []
        self._hangs_at = lambda _request: False

    def hang_at(self, matches):
        """Let the node that gets the first such request hang. `land` carries that request out."""
        self._hangs_at = matches

    def land(self):
        while self.held:
            self._apply(self.held.pop())

    def put(self, key, body, content_type="text/plain", ttl_s=math.inf):
        self.values[key] = body, content_type, f'"{next(self._versions)}"', self.now_s + ttl_s

    def invalidate(self):
        self.row = b"new"
        self.values.pop("k", None)

    def value(self):
        return self.values.get("k", [None])[0]

    def leases(self):
        return [key for key, value in self.values.items() if value[1] == MARKER_TYPE]

    def fill(self, key="k", stale=None):
        return Fill(self.outages, key, Policy(1000, stale, 1000, None), self.stats)

    def call(self, key="k", stale=None, computes_s=0.01):
        """Do what a client's `get_or_set` does."""
        fill = self.fill(key, stale)
        if found := (yield from flattened(fill.find())):
            return found.result
        self.computed.append(row := self.row)
        yield Pause(computes_s)
        return (yield from flattened(fill.store(row)))

    def _respond(self, send):
        node, request = int(send.address.rpartition(".")[2]), send.request
        if self._hangs_at(request):
            self._hangs_at = lambda _request: False
            self.hung.add(node)
            self.held.append(request)
        delay_s, result = super()._respond(send)
        if not (isinstance(result, Response) and result.status == 200 and request.target.startswith("/kv/")):
            return delay_s, result
        outcome = []
        self.later(delay_s, lambda: outcome.extend(self._apply(request)))
        return delay_s, lambda: Response(outcome[0], {**result.headers, **outcome[1]}, outcome[2])

    def _apply(self, request):
        path, _, query = request.target.partition("?")
        key, headers = unquote(path.removeprefix("/kv/")), request.headers
        ttl_s = float(dict(parse_qsl(query)).get("ttl", "inf"))
        body, content_type, etag, ends_s = self.values.get(key, (b"0", "", None, 0))
        if headers.get("If-Match", etag) != etag or ("If-None-Match" in headers and etag):
            return 412, {}, b""
        if request.method == "DELETE":
            self.values.pop(key, None)
            return 204, {}, b""
        if request.is_write:
            body = request.body if request.method == "PUT" else b"%d" % (int(body) + 1)
            self.put(key, body, headers.get("Content-Type", ""), ttl_s)
            return 200, {"etag": self.values[key][2]}, body
        if etag is None:
            return 404, {}, NOT_FOUND
        ttl = {"x-zephyr-ttl": str(int(ends_s - self.now_s))} if ends_s < math.inf else {}
        return 200, {"etag": etag, "content-type": content_type, **ttl}, body
