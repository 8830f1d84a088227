"""The Redis port against redis-server on the same core, both under redis-benchmark."""

from __future__ import annotations

from bench.compare import Side, compare
from bench.load import Resp
from bench.servers import Nodes, Redis

ARGUMENTS = ("--redis", "127.0.0.1:{redis}")

for name, label, count, depth, goal in (
    ("resp", "one node", 1, 1, 0.6),
    ("resp-pipeline", "one node, `-P 16`", 1, 16, 0.15),
    ("resp-quorum", "three nodes", 3, 1, 0.2),
):
    for command in ("GET", "SET"):
        traffic = Resp(command, depth=depth, requests=60_000 if depth == 1 else 200_000)
        ours = Side(f"{command}, {label}", Nodes(count, arguments=ARGUMENTS), traffic)
        compare("resp", f"{name}-{command.lower()}", ours, Side("redis-server", Redis(), traffic), goal=goal)
