"""Runs the client's logic against a model of a cluster, in virtual time."""

import heapq
import itertools
import json
from collections import Counter
from functools import cache
from math import inf

from zephyr.client import ClientError, Response
from zephyr.client.failover import LOOKUP_TIMED_OUT, Failed, Pause, Resolve, Send
from zephyr.client.operations import Operations
from zephyr.config import SLOTS
from zephyr.ring.slots import key_slot

HUNG = inf


@cache
def slot_map(size, ring):
    owners = [[(slot + ring + rank) % size for slot in range(SLOTS)] for rank in range(3)]
    return json.dumps({"ring": str(ring), "members": [f"n{n}" for n in range(size)], "owners": owners}).encode()


def routing(size, ring=0, **changes):
    facts = {"replicas": 3, "read_quorum": 2, "write_quorum": 2, "member_count": size, "ring": str(ring)}
    return json.dumps(facts | changes).encode()


class ModelCluster:
    """Node `n` has the address 127.0.1.n and the name n.test, and all.test stands for the nodes in `listed`."""

    def __init__(self, monkeypatch, size, urls="addresses", **options):
        self.size, self.ring, self.now_s, self.listed = size, 0, 1000.0, range(size)
        self.latency_s = lambda _node: 0.001
        self.id_of = lambda node: f"n{node}"
        self.statuses, self.settings, self.bodies = {}, {}, {}
        """A node's status for keys, or None if it is down; the nodes' quorums; other bodies for the two documents."""
        self.is_dual_stack = False
        self.lookup_s = 0
        self.requests = []
        self._events, self._order = [], itertools.count()
        routing = [f"_routing.{name}" for name in ("router", "health_probe", "write_watch", "circuit_breaker")]
        for module in ("failover", "_memoize.fills", *routing):
            monkeypatch.setattr(f"zephyr.client.{module}.monotonic_s", lambda: self.now_s)
        monkeypatch.setattr("zephyr.client.failover._RANDOM.sample", lambda items, _: sorted(items, key=str))
        forms = {"addresses": "127.0.1.{}", "names": "{}.test"}
        self.client = Operations([forms[urls].format(n) for n in range(size)] if urls in forms else urls, **options)

    def owners(self, key):
        return {(key_slot(key.encode()) + self.ring + rank) % self.size for rank in range(3)}

    def asked(self, prefix="/kv/"):
        """Count the requests for a path, by node."""
        return Counter(node for node, request in self.requests if request.target.startswith(prefix))

    def run(self, *callers):
        """Run steps side by side. Return the result or the error of each, and note the longest time."""
        results, began_s = {}, self.now_s
        for number, steps in enumerate(callers):
            self._step(steps, None, lambda result, number=number: results.update({number: result}), [])
        while len(results) < len(callers):
            self.now_s, _, action = heapq.heappop(self._events)
            action()
        self.took_s = self.now_s - began_s
        return [results[number] for number in range(len(callers))]

    def start(self, steps):
        """Begin steps that nobody waits for."""
        self._step(steps, None, bool, [])

    def wait(self, seconds):
        self.run(step for step in [Pause(seconds)])

    def read(self, count=100, gap_s=0.01, **options):
        """Read so many keys in turn. Return the node that has served each."""
        served = {}
        for number in range(count):
            served[f"k{number}"] = int(*self.run(self.client.get(f"k{number}", **options)))
            self.wait(gap_s)
        return served

    def later(self, delay_s, action):
        heapq.heappush(self._events, (self.now_s + delay_s, next(self._order), action))

    def _step(self, steps, result, done, is_cancelled):
        if is_cancelled:
            return
        try:
            step = steps.send(result)
        except (StopIteration, ClientError) as end:
            done(end.value if isinstance(end, StopIteration) else end)
            return
        has_ended, delay_s, result = [], 0, None

        def go_on(result):
            if not has_ended:
                has_ended.append(True)
                self._step(steps, result, done, is_cancelled)

        if isinstance(step, Send):
            delay_s, result = self._respond(step)
            if hedge := step.hedge:
                self.later(
                    hedge.after_s, lambda: self._step(hedge.steps(), None, lambda won: won and go_on(won), has_ended)
                )
        elif isinstance(step, Resolve):
            name = step.url.host.removesuffix(".test")
            result = [f"127.0.1.{node}" for node in (self.listed if name == "all" else [name])]
            result += [f"::ffff:{address}" for address in result if self.is_dual_stack]
            delay_s = min(self.lookup_s, step.wait_s)
            if self.lookup_s < HUNG:
                self.later(self.lookup_s, lambda found=result: step.found(found))
            if self.lookup_s > step.wait_s:
                result = Failed(step.url, OSError(LOOKUP_TIMED_OUT))
        elif isinstance(step, Pause):
            delay_s = step.seconds
        else:
            self.start(step.steps)
        self.later(delay_s, lambda: go_on(result() if callable(result) else result))

    def _respond(self, send):
        node, request = int(send.address.rpartition(".")[2]), send.request
        status, delay_s = self.statuses.get(node, 200), self.latency_s(node)
        if status is None:
            return 0.001, Failed(send.url, ConnectionRefusedError())
        self.requests.append((node, request))
        if delay_s > request.timeout_s:
            return request.timeout_s, Failed(send.url, TimeoutError(), was_sent=True)
        body = b'{"type": "urn:zephyr:problem:not-found"}' if status == 404 else b"%d" % node
        if request.target == "/cluster/routing":
            status, body = 200, routing(self.size, self.ring, **self.settings)
        elif request.target == "/cluster/slots":
            status, body = 200, slot_map(self.size, self.ring)
        elif request.target.startswith("/batch"):
            status, body = 200, json.dumps([{"status": status, "value": "dg=="}]).encode()
        headers = {"x-zephyr-coordinator": self.id_of(node)}
        if request.method == "HEAD":
            body, headers = b"", headers | ({"x-zephyr-miss": "unknown"} if status == 404 else {})
        return delay_s, Response(status, headers, self.bodies.get(request.target, body))
