"""Real clients' locks and kept sessions outlast a flood of pages, a kill and the healing."""

import random

import pytest
import redis

from tests.support.waiting import WAIT_MAX_S
from zephyr.client import Client
from zephyr.client.django import ZephyrCache
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes

MEMORY_BYTES = 16 << 20
PAGE_BYTES = 20_000
FLAGS = ("--memory", str(MEMORY_BYTES), "--value-max", "1MiB", "--keep-databases", "2", "--lease-ttl", "3s")


def flood(client, name):
    pages = random.Random(name)
    for number in range(4 * MEMORY_BYTES // PAGE_BYTES):
        client.set(f"page:{name}:{number}", pages.randbytes(PAGE_BYTES))
    assert client.get(f"page:{name}:0") is None, "the cache is full"


@pytest.mark.nightly(but=["2000"])
@pytest.mark.parametrize("copied", [2000, 100_000])
def test_no_held_lock_is_granted_twice_and_no_kept_session_is_lost(tmp_path, copied):
    nodes = loopback_nodes(4, tmp_path, has_redis=True)
    first = nodes[0]
    with (
        LocalCluster(nodes, *FLAGS, "--evict-after", "1s") as cluster,
        Client(first.http, timeout=WAIT_MAX_S) as client,
        Client(first.http, timeout=WAIT_MAX_S, database=2) as sessions,
        redis.from_url(f"redis://{first.redis}") as server,
    ):
        django = ZephyrCache(first.http, {"OPTIONS": {"timeout": WAIT_MAX_S}})

        def granted():
            locks = [it.lock(f"lock:{n}:{number}", timeout=600) for n, it in enumerate(kinds) for number in range(10)]
            added = [django.add(f"lock:{number}", "mine", timeout=600) for number in range(10)]
            return sum(lock.acquire(blocking=False) for lock in locks) + sum(added)

        kinds = (client, server, django)
        assert granted() == 40
        resting = {f"session:{number}": b"s" * 500 for number in range(500)}
        sessions.set_many(resting)
        for start in range(0, copied, 1000):  # As `zephyr copy` writes them.
            with server.pipeline(transaction=False) as pipeline:
                for number in range(start, start + 1000):
                    pipeline.set(f"copied:{number}", b"s" * 200, nx=True, ex=86_400)
                pipeline.execute()
        flood(client, "before")
        assert granted() == 0

        for victim in nodes[:1:-1]:  # After the second kill, some locks exist only as copies that healing has made.
            victim.kill()
            cluster.block_on(cluster.wait_rings([node.id for node in cluster.running], WAIT_MAX_S))
            if len(cluster.running) == 3:
                cluster.block_on(cluster.wait_healthy())
                flood(client, "after")
            assert granted() == 0
        assert sessions.get_many(resting) == resting
