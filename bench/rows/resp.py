"""The Redis port against redis-server on the same core, both under redis-benchmark."""

from dataclasses import replace

from bench.harness.compare import Side, compare
from bench.harness.load import Resp
from bench.harness.resp_setups import BulkResp, ClusterResp, DistantNodes
from bench.harness.servers import Nodes, Redis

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
    ("quorum-get", "GET", "three nodes", 3, 1, 9000, 4.5),
    ("quorum-set", "SET", "three nodes", 3, 1, 6000, 6),
    ("quorum-incr", "INCR", "three nodes", 3, 1, 2400, 15),
):
    traffic = Resp(command, depth=depth, requests=requests)
    SIDES[name] = Side(f"{command}, {label}", Nodes(count, arguments=ARGUMENTS), traffic)
    redis = Side("redis-server", Redis(), replace(traffic, requests=REDIS_REQUESTS[depth]))
    compare("resp", f"resp-{name}", SIDES[name], redis, by_cpu=True, goal=goal, is_headline=True)

for command in ("GET", "SET", "INCR"):
    name, three = command.lower(), SIDES[f"quorum-{command.lower()}"]
    eight, few = (
        Nodes(count, arguments=(*ARGUMENTS, "--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off"))
        for count in (8, 3)
    )
    routed = Side(f"{command} by cluster clients, eight nodes", eight, ClusterResp(command))
    compare("resp", f"resp-eight-{name}", routed, Side("three nodes", few, routed.traffic), by_cpu=True, goal=1.3)
    distant = Side(f"{three.label} 2 ms apart", DistantNodes(3, arguments=ARGUMENTS), three.traffic)
    compare("resp", f"resp-distant-{name}", distant, replace(three, label="no distance"))

loaded = SIDES["quorum-set"].system
whole = Side("100,000 SETs in one pipeline, three nodes", loaded, BulkResp("SET", depth=100_000, requests=100_000))
pieces = Side("a hundred pipelines", loaded, BulkResp("SET", depth=1000, requests=100_000))
compare("resp", "resp-long-pipeline", whole, pieces, by_cpu=True, goal=1.1)

# Redis's own replication promises no more than these quorums.
for command in ("GET", "SET"):
    lax = Nodes(3, arguments=(*ARGUMENTS, "--read-quorum", "1", "--write-quorum", "1"))
    ours = Side(f"{command}, three nodes with `r=1` and `w=1`", lax, Resp(command, requests=15_000))
    redis = Side("redis-server", Redis(), Resp(command, requests=REDIS_REQUESTS[1]))
    compare("resp", f"resp-one-{command.lower()}", ours, redis, by_cpu=True)
