"""Ratios to well-known programs on the same core: redis-server, and a handler over a map with Go's net/http."""

from __future__ import annotations

from bench.compare import Side, compare
from bench.http import GO, METHODS, ONE_NODE
from bench.load import Resp
from bench.replication import QUORUM
from bench.servers import Redis

REDIS = {"GET": Side("redis-server", Redis(), Resp("GET")), "PUT": Side("redis-server", Redis(), Resp("SET"))}

for method, goal in (("GET", 0.11), ("PUT", 0.08)):
    compare("others", f"redis-{method.lower()}", QUORUM[method], REDIS[method], goal=goal)
for method in METHODS:
    compare("others", f"go-{method.lower()}", ONE_NODE[method], GO[method])
