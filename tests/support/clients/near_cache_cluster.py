"""Three real nodes for the tests of near caches."""

from __future__ import annotations

import contextlib

import aiohttp
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.waiting import NEVER, WAIT_MAX_S
from zephyr.chaos.drivers.processes import Cluster, on_loopback
from zephyr.local.etcd import EmbeddedEtcd, free_port

TOLD_WITHIN_S = 3
"""Guarantee 11."""


def connect(address):
    return redis.from_url(f"redis://{address}", retry=Retry(NoBackoff(), 0))


@contextlib.asynccontextmanager
async def open_cluster(folder):
    """Yield three ready nodes. Copies do not age, because that would hide a lost invalidation."""
    nodes, etcd = [on_loopback(number, folder) for number in range(3)], EmbeddedEtcd()
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(etcd.close)
        await etcd.start()
        flags = ["--etcd", etcd.endpoint, "--redis-hello-version", "7.4", "--redis-standalone"]
        session = await stack.enter_async_context(aiohttp.ClientSession())
        cluster = Cluster(session, nodes, etcd, [*flags, "--tracking-max-age", NEVER])
        for node in nodes:
            node.redis, node.redis_cluster = (f"127.0.0.1:{free_port()}" for _ in range(2))
            stack.callback(node.kill)
            cluster.start(node)
        await cluster.wait_ready()
        await cluster.wait_rings([node.id for node in nodes], WAIT_MAX_S)
        yield cluster
