"""Cost of a request over HTTP, compared with a bare aiohttp handler that returns the same answers from a dict.

The baseline is aiohttp's low-level server on uvloop, with one handler, no router and prepared headers. aiohttp cannot
do less. Server and load have a core each, and the rounds are interleaved.
"""

from __future__ import annotations

import functools

from bench.keys import key_of
from bench.load import CLIENT_HEADERS, CLIENT_QUERY, Keys, Load, cores, send, start
from bench.rows import Measured, median, rounded, row
from zephyr.local.etcd import free_port
from zephyr.ring.ring import RingMember, build_ring
from zephyr.ring.slots import key_slot

KEYS = 10_000
LOCAL_ROUNDS = 12
"""Many short rounds, each in another order. A disturbance then hits one round instead of one server."""
LOCAL_PROCESSES = 4
"""Processes of each server, which take turns. The same program is up to 15 % faster or slower in another process,
because the pages of its memory have other places in the CPU's caches."""
LOCAL_LOAD_S = 1
CLIENT_ROUNDS = 24
"""The difference that headers and parameters make is small, so it needs more rounds."""
GROWTH_KEYS = (10_000, 100_000, 1_000_000, 5_000_000)
GROWTH_KEYS_ASKED = 100_000
GROWTH_LOAD_S = 1
GROWTH_ROUNDS = 7


@functools.cache
def _local(method: str) -> dict[str, list[Load]]:
    """Load nodes and the baselines in turn. All of them have the same data."""
    keys, order = Keys([key_of(number) for number in range(KEYS)]), ["node", "low-level", "application"]
    groups = [{kind: start(kind, "--fill", str(KEYS)) for kind in order} for _ in range(LOCAL_PROCESSES)]
    servers = [server for group in groups for server in group.values()]
    for server in servers:
        server.wait()
    for server in servers:
        send(server, method, keys, duration_s=1)
    loads: dict[str, list[Load]] = {kind: [] for kind in order}
    for number in range(LOCAL_ROUNDS):
        order = order[1:] + order[:1]
        for kind in order:
            loads[kind].append(send(groups[number % LOCAL_PROCESSES][kind], method, keys, duration_s=LOCAL_LOAD_S))
    for server in servers:  # Even an idle server needs some time of the core.
        server.stop()
    return loads


def _compared(ours: list[Load], baseline: list[Load]) -> Measured:
    ratios = [mine.per_s / theirs.per_s for mine, theirs in zip(ours, baseline, strict=True)]
    return Measured(
        median(ratios),
        f"{median(load.per_s for load in ours):,.0f}/s",
        f"{median(load.per_s for load in baseline):,.0f}/s",
        (median(load.cpu_us for load in ours), median(load.cpu_us for load in baseline)),
        {
            "ratios": rounded(ratios),
            "ours_per_s": rounded((load.per_s for load in ours), 0),
            "baseline_per_s": rounded((load.per_s for load in baseline), 0),
            "ours_p99_ms": rounded(load.latency_p99_ms for load in ours),
            "baseline_p99_ms": rounded(load.latency_p99_ms for load in baseline),
        },
    )


@row("http-get", "GET of a local key", baseline="a bare aiohttp handler", low=2.4)
def http_get() -> Measured:
    """Read keys that this node holds."""
    loads = _local("GET")
    return _compared(loads["node"], loads["low-level"])


@row("http-put", "PUT of a local key", baseline="a bare aiohttp handler", low=2.4)
def http_put() -> Measured:
    """Overwrite keys that this node holds."""
    loads = _local("PUT")
    return _compared(loads["node"], loads["low-level"])


@row("http-get-routed", "GET of a local key", baseline="an aiohttp application with a route")
def http_get_routed() -> Measured:
    """Compare reads with an ordinary aiohttp application."""
    loads = _local("GET")
    return _compared(loads["node"], loads["application"])


@row("http-put-routed", "PUT of a local key", baseline="an aiohttp application with a route")
def http_put_routed() -> Measured:
    """Compare writes with an ordinary aiohttp application."""
    loads = _local("PUT")
    return _compared(loads["node"], loads["application"])


def _of_client(method: str) -> Measured:
    """Compare requests as a usual client writes them with the shortest ones. Each kind has its own half of the keys."""
    short, usual = (Keys([key_of(first + number) for number in range(KEYS)]) for first in (0, KEYS))
    nodes = [start("node", "--fill", str(2 * KEYS)) for _ in range(LOCAL_PROCESSES)]
    loads: dict[str, list[Load]] = {"short": [], "usual": []}

    def load(number: int, kind: str) -> Load:
        node = nodes[number % LOCAL_PROCESSES]
        if kind == "short":
            return send(node, method, short, duration_s=LOCAL_LOAD_S)
        query = CLIENT_QUERY[method]
        return send(node, method, usual, duration_s=LOCAL_LOAD_S, query=query, headers=CLIENT_HEADERS)

    for node in nodes:
        node.wait()
    for number in range(-LOCAL_PROCESSES, CLIENT_ROUNDS):
        order = ["short", "usual"] if number % 2 else ["usual", "short"]
        for kind in order:
            measured = load(number, kind)
            if number >= 0:  # The first requests to each process only warm it up.
                loads[kind].append(measured)
    for node in nodes:
        node.stop()
    return _compared(loads["usual"], loads["short"])


@row("http-get-client", "GET with a usual client's headers and ?r=1", baseline="a GET without them", low=0.87)
def http_get_client() -> Measured:
    """Check that headers and parameters cost at most 15 % more."""
    return _of_client("GET")


@row("http-put-client", "PUT with a usual client's headers and ?ttl=1h", baseline="a PUT without them", low=0.87)
def http_put_client() -> Measured:
    """Check that headers and parameters cost at most 15 % more."""
    return _of_client("PUT")


@row("http-lag", "event loop's lag under full load, p99", baseline="the bare handler's", unit=" ms", high=10)
def http_lag() -> Measured:
    """Measure how late a timer fires while all connections send GETs and PUTs as fast as they are answered."""
    p99_ms: dict[str, list[float]] = {}
    for kind in ("node", "low-level"):
        loads = _local("GET")[kind] + _local("PUT")[kind]
        p99_ms[kind] = [sorted(load.lags_ms)[int(len(load.lags_ms) * 0.99)] for load in loads]
    ours_ms, baseline_ms = median(p99_ms["node"]), median(p99_ms["low-level"])
    details = {"ours_ms": rounded(p99_ms["node"]), "baseline_ms": rounded(p99_ms["low-level"])}
    return Measured(ours_ms, f"{ours_ms:.1f} ms", f"{baseline_ms:.1f} ms", details=details)


@row("http-get-remote", "GET through a node that is not an owner", baseline="a local GET of the same node", low=0.5)
def http_get_remote() -> Measured:
    """Use two nodes and one copy of each key. The owner shares the core of the load generator."""
    ports = {node_id: free_port() for node_id in "ab"}
    nodes = {
        node_id: start(
            "node", "--id", node_id, "--gossip", str(ports[node_id]), "--fill", str(KEYS), "--members", "2",
            "--join", f"127.0.0.1:{ports['b' if node_id == 'a' else 'a']}", core=core,
        )
        for node_id, core in zip("ab", cores(), strict=True)
    }  # fmt: skip
    for node in nodes.values():
        node.wait()
    ring = build_ring([RingMember("a", 1.0, ""), RingMember("b", 1.0, "")], 1, 1024)
    owned: dict[str, list[bytes]] = {"a": [], "b": []}
    for number in range(KEYS):
        key = key_of(number)
        owned[ring.owners(key_slot(key))[0]].append(key)
    local, remote = Keys(owned["a"]), Keys(owned["b"])
    for keys in (local, remote):
        send(nodes["a"], "GET", keys, duration_s=1)
    loads: dict[str, list[Load]] = {"local": [], "remote": []}
    owner_cpu_us = []
    for _ in range(LOCAL_ROUNDS):
        loads["local"].append(send(nodes["a"], "GET", local, duration_s=LOCAL_LOAD_S))
        owner_cpu_s = nodes["b"].cpu_s()
        load = send(nodes["a"], "GET", remote, duration_s=LOCAL_LOAD_S)
        owner_cpu_us.append((nodes["b"].cpu_s() - owner_cpu_s) / (load.per_s * LOCAL_LOAD_S) * 1e6)
        loads["remote"].append(load)
    for node in nodes.values():
        node.stop()
    measured = _compared(loads["remote"], loads["local"])
    measured.details["owner_cpu_us"] = rounded(owner_cpu_us, 0)
    return measured


@functools.cache
def _grown() -> dict[tuple[str, int], list[Load]]:
    """Load nodes with different numbers of keys in turn."""
    nodes = {
        count: start("node", "--fill", str(count), "--memory-mib", str(256 + count // 2500)) for count in GROWTH_KEYS
    }
    loads: dict[tuple[str, int], list[Load]] = {}
    keys = {}
    for count, node in nodes.items():
        node.wait()
        step = max(1, count // GROWTH_KEYS_ASKED)
        keys[count] = Keys([key_of(number) for number in range(0, count, step)])
        send(node, "PUT", keys[count], duration_s=1)
    for _ in range(GROWTH_ROUNDS):
        for method in ("GET", "PUT"):
            for count, node in nodes.items():
                load = send(node, method, keys[count], duration_s=GROWTH_LOAD_S)
                loads.setdefault((method, count), []).append(load)
    for node in nodes.values():
        node.stop()
    return loads


def _growth(method: str) -> Measured:
    loads = _grown()
    per_s = {count: [load.per_s for load in loads[method, count]] for count in GROWTH_KEYS}
    smallest = GROWTH_KEYS[0]
    ratios = {
        count: median(mine / theirs for mine, theirs in zip(per_s[count], per_s[smallest], strict=True))
        for count in GROWTH_KEYS
    }
    worst = min(GROWTH_KEYS[1:], key=lambda count: ratios[count])
    return Measured(
        ratios[worst],
        f"{median(per_s[worst]):,.0f}/s at {worst:,}",
        f"{median(per_s[smallest]):,.0f}/s at {smallest:,}",
        (median(load.cpu_us for load in loads[method, worst]), median(load.cpu_us for load in loads[method, smallest])),
        {
            "ratios": {str(count): round(ratio, 3) for count, ratio in ratios.items()},
            "per_s": {str(count): rounded(values, 0) for count, values in per_s.items()},
            "cpu_us": {
                str(count): round(median(load.cpu_us for load in loads[method, count]), 1) for count in GROWTH_KEYS
            },
        },
    )


@row("http-growth-get", "GET with up to 5M keys, the slowest", baseline="the same with 10k keys", low=0.8)
def http_growth_get() -> Measured:
    """Check that reads do not get slower with more keys."""
    return _growth("GET")


@row("http-growth-put", "PUT with up to 5M keys, the slowest", baseline="the same with 10k keys", low=0.8)
def http_growth_put() -> Measured:
    """Check that writes do not get slower with more keys."""
    return _growth("PUT")
