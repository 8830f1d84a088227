"""Four nodes with millions of keys: their cost at rest, healing, restarts, and a full cache.

The baseline is one redis-server with as many keys as one node. The two never work at the same time.
"""

import contextlib
import functools
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.harness.filled import REPLICAS, SHUTDOWN_DELAY_S, Filled, Results, cluster, core_shares
from bench.harness.keys import key_of
from bench.harness.redis_client import VALUE, Client, Reads, ask, fill, info, reading, timed
from bench.harness.registry import OPTIONS, ROUNDS, ROWS, Goal, Measured, NotMeasurableError, Row, median, rounded
from bench.harness.servers import START_MAX_S, BaselineServer, Server, require

NODES = 4
READING_S = 8
SAMPLE_KEYS = 5000
"""Keys whose values are read after a restart of all nodes."""
BALLAST = os.urandom(8 << 10)
"""Large values fill the memory sooner."""
EVICTED_SHARE = 0.1
"""A node counts as full once it has evicted this share of its keys."""
WRITES_PER_S = 1000
WRITES_AT_ONCE = 50


class _Redis:
    """The baseline."""

    def __init__(self, stack: contextlib.ExitStack, keys: int) -> None:
        self.keys = keys
        self._stack = stack
        self.server = self._start()
        fill([self.server], range(keys))

    def _start(self, *arguments: str) -> Server:
        command = [require("redis-server", "redis-server"), "--bind", "127.0.0.1", "--port", "{redis}", "--save", ""]
        server = BaselineServer(
            [*command, "--dir", "{folder}", "--repl-diskless-sync-delay", "0", *arguments], is_pinned=False
        )
        self._stack.callback(server.stop)
        server.wait(lambda: info(server, "loading") == "0")
        return server

    @functools.cached_property
    def new_replica(self) -> tuple[float, Reads]:
        """The seconds until a new replica has all keys, and the reads at the primary meanwhile."""
        with reading(self.server, self.keys) as reads:
            began_s = time.perf_counter()
            replica = self._start("--replicaof", "127.0.0.1", str(self.server.redis_port))
            replica.wait(lambda: ask(replica, b"DBSIZE") == self.keys)
            took_s = time.perf_counter() - began_s
        replica.stop()
        return took_s, reads

    def restart(self) -> None:
        """Save a snapshot, exit, and load it."""
        with contextlib.suppress(NotMeasurableError):  # The reply is the end of the connection.
            ask(self.server, b"SHUTDOWN", b"SAVE")
        self.server.wait_ended(START_MAX_S)
        self.server.start()
        self.server.wait(lambda: ask(self.server, b"DBSIZE") == self.keys)


def _idle(ours: Filled, redis: _Redis) -> list[Measured]:
    *shares, baseline = core_shares([*ours.nodes, redis.server])
    details = {"shares": rounded(shares, 4)}
    return [Measured(100 * max(shares), f"{max(shares):.1%} of a core", f"{baseline:.1%} of a core", details=details)]


def _latency(ours: Reads, baseline: Reads) -> Measured:
    return Measured(ours.p99_ms, ours.text(), baseline.text(), details=ours.details())


def _reads_at_rest(ours: Filled, redis: _Redis) -> list[Measured]:
    with reading(ours.nodes[0], ours.keys) as reads:
        time.sleep(READING_S)
    with reading(redis.server, redis.keys) as baseline:
        time.sleep(READING_S / 4)
    return [_latency(reads, baseline)]


def _dbsize(ours: Filled, redis: _Redis) -> list[Measured]:
    def times_ms(server: Server) -> list[float]:
        with Client(server) as client:
            return [1000 * timed(lambda: client(b"DBSIZE")) for _ in range(ROUNDS)]

    if (count := ask(ours.nodes[0], b"DBSIZE")) != ours.keys:
        raise NotMeasurableError(f"DBSIZE is {count:,}, and {ours.keys:,} keys were written")
    times, baseline_ms = times_ms(ours.nodes[0]), median(times_ms(redis.server))
    return [Measured(median(times), f"{median(times):.0f} ms", f"{baseline_ms:.2f} ms", details={"ms": rounded(times)})]


def _kill(ours: Filled, redis: _Redis) -> list[Measured]:
    baseline_s, baseline_reads = redis.new_replica
    with reading(ours.nodes[0], ours.keys) as reads:
        took_s, text = ours.heal(signal.SIGKILL)
    return [Measured(took_s / baseline_s, text, f"{baseline_s:.1f} s"), _latency(reads, baseline_reads)]


def _restart_one(ours: Filled, redis: _Redis) -> list[Measured]:
    baseline_s, _ = redis.new_replica
    ours.wait_in_sync()
    with reading(ours.nodes[0], ours.keys) as reads:
        took_s, text = ours.heal(signal.SIGTERM)
    details = reads.details() | {"p99_ms": round(reads.p99_ms, 1)}
    return [Measured((took_s - SHUTDOWN_DELAY_S) / baseline_s, text, f"{baseline_s:.1f} s", details=details)]


def _restart_all(ours: Filled, redis: _Redis) -> list[Measured]:
    ours.wait_in_sync()
    with contextlib.ExitStack() as stack:  # One server for each node, so that both sides load as many copies.
        servers = [redis, *[_Redis(stack, redis.keys) for _ in ours.nodes[1:]]]
        threads = stack.enter_context(ThreadPoolExecutor(len(servers)))
        baseline_s = timed(lambda: list(threads.map(_Redis.restart, servers)))
    took_s = ours.restart(ours.nodes, signal.SIGTERM)
    sample = [key_of(number) for number in range(0, ours.keys, ours.keys // SAMPLE_KEYS)]
    wrong = sum(value != VALUE for value in ask(ours.nodes[0], b"MGET", *sample))
    lost = max(wrong, ours.keys - ask(ours.nodes[0], b"DBSIZE"))
    details = {"copies": ours.copies(), "wrong_in_sample": wrong}
    return [Measured(lost, f"{took_s:.1f} s, {lost:,} lost", f"{baseline_s:.1f} s, 0 lost", details=details)]


def _new_keys(ours: Filled, count: int) -> range:
    ours.keys += count
    return range(ours.keys - count, ours.keys)


def _overfill(ours: Filled, evictions: float) -> None:
    ours.wait_in_sync()
    count = ours.nodes[0].page("/info")["bytes_max"] // 50 // len(BALLAST)
    while min(int(info(node, "evicted_keys")) for node in ours.nodes) < evictions:
        fill(ours.nodes, _new_keys(ours, count), BALLAST)


def _write_steadily(ours: Filled, seconds: float) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(node)) for node in ours.nodes]
        began_s = time.monotonic()
        for number in range(1, int(seconds * WRITES_PER_S / WRITES_AT_ONCE) + 1):
            clients[number % len(clients)].write(_new_keys(ours, WRITES_AT_ONCE))
            time.sleep(max(0, began_s + number * WRITES_AT_ONCE / WRITES_PER_S - time.monotonic()))


def _full_and_busy(ours: Filled, redis: _Redis) -> list[Measured]:
    """Subtract the writes at their cost while filling. They cost more here, so the rest is an upper bound."""
    _overfill(ours, EVICTED_SHARE * redis.keys)
    shares, writes = core_shares(ours.nodes, partial(_write_steadily, ours)), ours.write_cpu_s * WRITES_PER_S / NODES
    text, details = f"{max(shares):.1%} of a core", {"shares": rounded(shares, 4)}
    return [Measured(100 * (max(shares) - writes), text, f"{writes:.1%} of a core", details=details)]


def _full_and_idle(ours: Filled, redis: _Redis) -> list[Measured]:
    _overfill(ours, EVICTED_SHARE * redis.keys)
    return _idle(ours, redis)


@contextlib.contextmanager
def _both() -> Iterator[tuple[Filled, _Redis]]:
    with contextlib.ExitStack() as stack:
        redis = _Redis(stack, OPTIONS.keys * REPLICAS // NODES)
        ours = stack.enter_context(cluster(NODES, OPTIONS.keys))
        ours.grow(OPTIONS.keys)
        yield ours, redis


def _steps(results: Results) -> None:
    with _both() as sides:
        results.step(partial(_idle, *sides), "size-idle")
        results.step(partial(_reads_at_rest, *sides), "size-reads")
        results.step(partial(_dbsize, *sides), "size-dbsize")
        results.step(partial(_kill, *sides), "size-kill", "size-reads-healing")
        results.step(partial(_restart_one, *sides), "size-restart")
        results.step(partial(_restart_all, *sides), "size-restart-all")
        results.step(partial(_full_and_busy, *sides), "size-full-busy")
        results.step(partial(_full_and_idle, *sides), "size-full-idle")


_RESULTS = Results(_steps)
for _name, _title, _baseline, _unit, _goal in (
    ("size-kill", "in sync after kill -9", "a new replica", "x time", 4),
    ("size-restart", "in sync after SIGTERM", "a new replica", "x time", 4),
    ("size-restart-all", "restart of all nodes", "four snapshots", " keys lost", 0),
    ("size-reads", "p99 of GET at rest", "", " ms", 5),
    ("size-reads-healing", "p99 of GET while healing", "", " ms", 25),
    ("size-dbsize", "DBSIZE", "", " ms", 100),
    ("size-idle", "CPU without clients", "", "%", 2),
    ("size-full-idle", "the same when full", "", "%", 2),
    ("size-full-busy", "CPU when full, 1,000 writes/s", "the writes alone", "% more", 5),
):
    _measure = partial(_RESULTS.of, _name)
    _is_quick = not _name.endswith(("-idle", "-busy"))  # Each of those waits for a round of anti-entropy.
    ROWS.append(Row(_name, "size", _title, _baseline, _unit, Goal(high=_goal), _measure, is_headline=_is_quick))
