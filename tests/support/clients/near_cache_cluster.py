"""Three real nodes for the tests of near caches."""

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.waiting import NEVER
from zephyr.local.cluster import LocalCluster
from zephyr.local.etcd import EmbeddedEtcd
from zephyr.local.process import free_address, loopback_nodes

TOLD_WITHIN_S = 3
"""Guarantee 11."""


def connect(address):
    return redis.from_url(f"redis://{address}", retry=Retry(NoBackoff(), 0))


def open_cluster(folder):
    """Return three nodes, for `async with`. Copies do not age, because that would hide a lost invalidation."""
    nodes = loopback_nodes(3, folder, has_redis=True)
    for node in nodes:
        node.redis_cluster = free_address()
    flags = ["--redis-hello-version", "7.4", "--tracking-max-age", NEVER]
    return LocalCluster(nodes, *flags, etcd=EmbeddedEtcd())
