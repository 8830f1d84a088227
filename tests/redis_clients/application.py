"""redis-py's part of test_following.py, which describes the program."""

import itertools
import json
import os
import sys
import threading
import time

import redis

PLAN = json.loads(os.environ["PLAN"])
NODES = [(node["host"], node["port"]) for node in PLAN["nodes"]]


class Sentinel(redis.Sentinel):
    """Two threads that fail over at once overwrite an entry of redis-py's list, until it has only one node left."""

    lock = threading.Lock()

    def discover_master(self, service_name):
        with self.lock:
            return super().discover_master(service_name)


CLIENTS = {
    "redis-py/proxy": redis.from_url(f"redis://{PLAN['proxy']}"),
    "redis-py/sentinel": Sentinel(NODES).master_for("mymaster"),
    "redis-py/cluster": redis.RedisCluster(startup_nodes=[redis.cluster.ClusterNode(*node) for node in NODES]),
}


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


for arguments in itertools.product(CLIENTS, range(PLAN["lanes"])):
    threading.Thread(target=count, args=arguments, daemon=True).start()
for line in sys.stdin:
    if (name := line.strip()) in CLIENTS:
        report(name, "scan", lambda client: len({*client.scan_iter("page:*", 1000)}), CLIENTS[name])
