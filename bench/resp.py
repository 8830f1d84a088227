"""The Redis port against redis-server on the same core, both under redis-benchmark."""

from __future__ import annotations

from dataclasses import replace

from bench.compare import Side, compare
from bench.load import Resp
from bench.servers import Nodes, Redis

ARGUMENTS = ("--redis", "127.0.0.1:{redis}")
REDIS_REQUESTS = {1: 30_000, 16: 120_000}
"""By the depth of the pipeline. Like the counts below, they make a round last between half a second and a second."""
SIDES: dict[str, Side] = {}
"""Our side of each row, by the end of its name."""

for name, command, label, count, depth, requests, goal in (
    ("get", "GET", "one node", 1, 1, 30_000, 1.7),
    ("set", "SET", "one node", 1, 1, 30_000, 1.9),
    ("pipeline-get", "GET", "one node, `-P 16`", 1, 16, 60_000, 2.5),
    ("pipeline-set", "SET", "one node, `-P 16`", 1, 16, 40_000, 3.4),
    ("quorum-get", "GET", "three nodes", 3, 1, 9000, 6),
    ("quorum-set", "SET", "three nodes", 3, 1, 6000, 7.5),
    ("quorum-incr", "INCR", "three nodes", 3, 1, 2400, 24),
):
    traffic = Resp(command, depth=depth, requests=requests)
    SIDES[name] = Side(f"{command}, {label}", Nodes(count, arguments=ARGUMENTS), traffic)
    redis = Side("redis-server", Redis(), replace(traffic, requests=REDIS_REQUESTS[depth]))
    compare("resp", f"resp-{name}", SIDES[name], redis, by_cpu=True, goal=goal, is_headline=True)
