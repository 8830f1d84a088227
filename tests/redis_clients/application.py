"""redis-py's part of tests/support/clients/failover.py, which describes the program."""

import itertools
import json
import os
import sys
import threading
import time

import redis

PLAN = json.loads(os.environ["PLAN"])


class Sentinel(redis.Sentinel):
    """Two threads that fail over at once overwrite an entry of redis-py's list, until it has only one node left."""

    lock = threading.Lock()

    def discover_master(self, service_name):
        with self.lock:
            return super().discover_master(service_name)


WAYS = {
    "proxy": lambda nodes: redis.from_url("redis://{}:{}".format(*nodes[0])),
    "sentinel": lambda nodes: Sentinel(nodes).master_for("mymaster"),
    "cluster": lambda nodes: redis.RedisCluster(startup_nodes=[redis.cluster.ClusterNode(*node) for node in nodes]),
}
CLIENTS = {}


def report(name, task, call, *arguments):
    try:
        result = call(*arguments)
    except Exception as error:  # noqa: BLE001
        result = f"failed {type(error).__name__} {str(error)[:200]!r}"
    os.write(1, f"{name} {task} {result}\n".encode())


def count(name, lane):
    for step in itertools.count():
        report(name, lane, CLIENTS[name].incr, f"step:{name}:{lane}:{step % PLAN['counters']}")
        time.sleep(PLAN["pause_ms"] / 1000)


for order, name, *addresses in map(str.split, sys.stdin):
    if order == "start":
        nodes = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
        CLIENTS[name] = WAYS[name.split("/")[1]](nodes)
        for lane in range(PLAN["lanes"]):
            threading.Thread(target=count, args=(name, lane), daemon=True).start()
    else:
        report(name, "scan", lambda client: len({*client.scan_iter("page:*", 1000)}), CLIENTS[name])
