"""What the Python client's near cache saves a whole application and its cluster, and what idle streams cost."""

from __future__ import annotations

import contextlib
import functools
import http.client
import random
import time
from typing import NamedTuple

from bench.harness.load import Data
from bench.harness.python_workers import Worker, start_servers
from bench.harness.registry import OPTIONS, Measured, NotMeasurableError, median, rounded, row
from bench.harness.servers import RESPONSE_MAX_S, Nodes, Redis, Server, cpu_s

KEYS = Data(keys=1000)
WRITE_SHARE = 0.01
REQUEST_OPERATIONS = 10
"""Reads and writes in one web request. A worker sleeps between requests."""
RATE_TOLERANCE = 0.02
STREAM_LIFE_S = 45
"""The shortest life of a stream, by default. Each begins without copies, so one life from cold is the steady state."""
QUICK_LIFE_S = 15
BASELINE_ROUND_S = 5
WARM_UP_S = 1
STREAMS = 200
IDLE_ROUND_S = 2
THREE = Nodes(3)


class Spent(NamedTuple):
    """Figures of one round. CPU times are for each read or write of the application."""

    per_s: float
    application_us: float
    servers_us: float

    @property
    def total_us(self) -> float:
        """The CPU time of all processes."""
        return self.application_us + self.servers_us

    def text(self) -> str:
        """Describe the round for the table."""
        return f"{self.per_s:,.0f}/s, {self.application_us:.0f} + {self.servers_us:.0f} µs"


class Application:
    """Servers that have all keys, and the workers that use them."""

    def __init__(self, stack: contextlib.ExitStack, label: str, count: int) -> None:
        """The label is `near`, `plain` or `redis`."""
        self._label, self._random = label, random.Random(1)
        self._servers = start_servers(stack, Redis() if label == "redis" else THREE)
        nodes, redis = ([], self._servers) if label == "redis" else (self._servers, [])
        self._workers = [Worker(stack, nodes, redis, near=label == "near") for _ in range(count)]
        self._workers[0].ask("serve", requests=[(0, [(number, True) for number in range(KEYS.keys)])])
        for worker in self._workers:
            worker.ask("serve", requests=[])

    def reads(self) -> int:
        """Return how many reads have reached the cluster."""
        return sum(server.page("/info")["requests"]["get"] for server in self._servers)

    def run(self, seconds: float) -> Spent:
        """Offer the run's rate, in requests at random times."""
        count = round(OPTIONS.rate * seconds / REQUEST_OPERATIONS / len(self._workers))
        plans = [self._requests(count, seconds) for _ in self._workers]
        before_s = cpu_s(self._servers)
        for worker, plan in zip(self._workers, plans, strict=True):
            worker.order("serve", requests=plan)
        results = [worker.result() for worker in self._workers]
        servers_s, operations = cpu_s(self._servers) - before_s, count * REQUEST_OPERATIONS * len(results)
        if failed := sum(result["failed"] for result in results):
            raise NotMeasurableError(f"{self._label}: {failed} reads have missed")
        per_s = sum(operations / len(results) / max(seconds, result["seconds"]) for result in results)
        application_s = sum(result["cpu_s"] for result in results)
        return Spent(per_s, application_s / operations * 1e6, servers_s / operations * 1e6)

    def measure(self, seconds: float) -> Spent:
        """Like `run`. Raises NotMeasurableError unless the workers keep up: a request costs less at a higher rate."""
        spent = self.run(seconds)
        if abs(spent.per_s / OPTIONS.rate - 1) > RATE_TOLERANCE:
            raise NotMeasurableError(f"{self._label} reached {spent.per_s:,.0f}/s of {OPTIONS.rate:,}: lower --rate")
        return spent

    def _requests(self, count: int, seconds: float) -> list[tuple[float, list[tuple[int, bool]]]]:
        rng = self._random
        return [
            (due_s, [(KEYS.pick(rng), rng.random() < WRITE_SHARE) for _ in range(REQUEST_OPERATIONS)])
            for due_s in sorted(rng.uniform(0, seconds) for _ in range(count))
        ]


@functools.cache
def _measured(count: int) -> dict[str, Measured]:
    """Return the result against each baseline. Those run before and after, because a pause would age the stream."""
    life_s = QUICK_LIFE_S if OPTIONS.is_quick else STREAM_LIFE_S
    with contextlib.ExitStack() as stack:
        baselines = {label: Application(stack, label, count) for label in ("plain", "redis")}
        with contextlib.ExitStack() as inner:
            application = Application(inner, "near", count)
            for baseline in baselines.values():
                baseline.run(WARM_UP_S)
            before = {label: baseline.measure(BASELINE_ROUND_S) for label, baseline in baselines.items()}
            near = application.measure(life_s)
            hits = 1 - application.reads() / (OPTIONS.rate * life_s * (1 - WRITE_SHARE))
        after = {label: baseline.measure(BASELINE_ROUND_S) for label, baseline in baselines.items()}
    return {label: _compared(near, hits, [before[label], after[label]]) for label in baselines}


def _compared(near: Spent, hits: float, rounds: list[Spent]) -> Measured:
    baseline = Spent(*map(median, zip(*rounds, strict=True)))
    details = {"hits": hits, "near": near._asdict(), "baseline": [item._asdict() for item in rounds]}
    cpu_us = near.total_us, baseline.total_us
    return Measured(cpu_us[0] / cpu_us[1], f"{near.text()}, {hits:.0%} hits", baseline.text(), cpu_us, details)


def _register(name: str, count: int, label: str, goal: float | None = None) -> None:
    title = f"{count} workers with near caches, application + servers"
    baseline = "redis-py with hiredis on redis-server" if label == "redis" else "our client without near"

    @row(f"workers-{name}-{label}", title, baseline=baseline, unit="x CPU", high=goal)
    def measure() -> Measured:
        return _measured(count)[label]


_register("four", 4, "plain", goal=0.25)
_register("four", 4, "redis", goal=1)
_register("twenty", 20, "plain")
_register("twenty", 20, "redis")


def _open_stream(stack: contextlib.ExitStack, node: Server) -> None:
    """Like an idle worker, leave the events in the socket."""
    connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=RESPONSE_MAX_S)
    connection.request("GET", "/changes?prefix=row")
    response = stack.enter_context(connection.getresponse())
    if response.status != 200:
        raise NotMeasurableError(f"GET /changes: {response.status} {response.read(200)!r}")


@row("workers-idle", f"three idle nodes with {STREAMS} streams", baseline="no streams", unit="x CPU")
def idle() -> Measured:
    """Compare shares of a core. A third cluster has one stream at each node, to show what does not grow with them."""
    with contextlib.ExitStack() as stack:
        clusters = {streams: start_servers(stack, THREE) for streams in (0, THREE.count, STREAMS)}
        for streams, nodes in clusters.items():
            for number in range(streams):
                _open_stream(stack, nodes[number % len(nodes)])
        time.sleep(IDLE_ROUND_S)
        rounds = [_shares(list(clusters.values())) for _ in range(OPTIONS.rounds)]
    none, few, many = map(median, zip(*rounds, strict=True))
    ratios = [shares[-1] / shares[0] for shares in rounds]
    ours = f"{many:.1%} of a core; {few:.1%} with {THREE.count} streams"
    return Measured(median(ratios), ours, f"{none:.1%} of a core", details={"ratios": rounded(ratios)})


def _shares(clusters: list[list[Server]]) -> list[float]:
    before_s, began_s = list(map(cpu_s, clusters)), time.monotonic()
    time.sleep(IDLE_ROUND_S)
    took_s = time.monotonic() - began_s
    return [(cpu_s(nodes) - earlier_s) / took_s for nodes, earlier_s in zip(clusters, before_s, strict=True)]
