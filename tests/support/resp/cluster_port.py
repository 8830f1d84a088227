"""Finds a key's owners through the cluster port."""

from tests.support.resp.wire import ask

CLUSTER_PORT = ("--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off", "--shutdown-delay", "2s")


async def owners_at(port):
    return [owner[1] for first, last, owner in await ask(port, "CLUSTER SLOTS") for _ in range(first, last + 1)]
