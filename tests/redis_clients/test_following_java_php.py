"""Lettuce, Jedis and Predis through the changes of test_following.py, and clients that start during a restart.

The nodes have a Sentinel port and the compact slot map, so the other four libraries come along to try those.
"""

import signal

import pytest
import redis
from redis.exceptions import MovedError

from tests.support.clients.failover import (
    CHANGES,
    CLUSTER_PORT,
    PROGRAMS,
    REDIS_PORT,
    follow,
    open_site,
    rolling_restart,
)
from tests.support.waiting import until
from tools.releases import ROOT

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.networks, pytest.mark.timeout(1200)]
SENTINEL_PORT = 26379
FLAGS = ("--redis-slot-map", "compact", "--redis-sentinel-names", "mymaster,any")
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--class-path", f"{ROOT}/build/java:{ROOT}/build/java/*")
PHP = (ROOT / "build/php/php", "-d", "display_errors=stderr")
LIBRARIES = ("lettuce", "jedis", "predis", "redis-py", "ioredis", "node-redis", "go-redis")
WAYS = {"sentinel": SENTINEL_PORT, "cluster": CLUSTER_PORT}
START_MAX_S = 180
"""All applications load their libraries at once."""
PAUSE_MS = 200
OUTAGE_STEPS_MAX = 8
"""A closed connection costs a step. Jedis loses about twice this bound if it has to look for another sentinel."""


async def add(site, client, addresses):
    if client.startswith("predis/"):
        site.applications["predis"] = await site.run(*PHP, PROGRAMS / "php/application.php")
    site.add(client, addresses)


def is_redirected_to(site, number):
    """Return whether the other two nodes send cluster clients to this one."""

    def redirects(other):
        with redis.Redis(site.network.host(other), CLUSTER_PORT) as client:
            reads = client.pipeline(transaction=False)
            for page in range(50):
                reads.get(f"page:{page}")
            moves = [reply for reply in reads.execute(raise_on_error=False) if isinstance(reply, MovedError)]
            return any(move.host == site.network.host(number) for move in moves)

    return all(map(redirects, {0, 1, 2} - {number}))


async def start_during_a_restart(site):
    """The first address of the new clients is that of the node which is away.

    Lettuce 6 with its defaults refuses a MOVED to a node that was not listed at its start. It is checked only while all
    nodes run: as with a Redis Cluster, it goes on asking those that have failed.
    """
    await site.stop(0)
    for library in LIBRARIES:
        for way, port in WAYS.items():
            await add(site, f"{library}/{way}/late", site.addresses(port))
    await site.check("while node 1 restarts")
    await add(site, "lettuce/cluster/defaults", site.addresses(CLUSTER_PORT))
    await until(lambda: site.results["lettuce/cluster/defaults", "0"])
    await site.start(0, flags=site.state_folder(0))
    await until(lambda: is_redirected_to(site, 0))
    await site.check("after node 1 has returned")
    site.clients.pop("lettuce/cluster/defaults", None)


async def test_java_and_php_clients_follow_the_cluster(tmp_path, figure):
    async with open_site(tmp_path, *FLAGS, pause_ms=PAUSE_MS, ports={"--redis-sentinel-port": SENTINEL_PORT}) as site:
        java = await site.run(*JAVA, "Application")
        site.applications |= {"lettuce": java, "jedis": java}
        clients = {f"{library}/{way}": site.addresses(port) for library in LIBRARIES for way, port in WAYS.items()}
        clients |= {f"predis/{way}/worker": site.addresses(port) for way, port in WAYS.items()}
        clients |= {f"{library}/sentinel/redis-port": site.addresses(REDIS_PORT) for library in LIBRARIES[:3]}
        clients["predis/cluster/scanning-worker"] = site.addresses(CLUSTER_PORT)
        clients["jedis/sentinel/one-address"] = [await site.proxy(SENTINEL_PORT)]
        clients["jedis/sentinel/one-address-redis-port"] = [await site.proxy(REDIS_PORT)]
        for client, addresses in clients.items():
            await add(site, client, addresses)
        await until(lambda: all(site.results[client, "0"] for client in clients), "a first step", timeout_s=START_MAX_S)
        changes = [*CHANGES]
        changes.insert(changes.index((rolling_restart, "planned")) + 1, (start_during_a_restart, "planned"))
        problems = await follow(site, changes, figure, OUTAGE_STEPS_MAX)
    assert not problems, problems


async def hang(site):
    site.nodes[1].signal(signal.SIGSTOP)


async def kill_during_a_refresh(site):
    """Lettuce connects to all nodes before it asks any for the slot map. A paused node holds it between the two."""
    site.nodes[2].signal(signal.SIGSTOP)
    with redis.Redis(site.network.host(1), CLUSTER_PORT) as client:
        await until(lambda: any(peer["name"] == "lettuce#ClusterTopologyRefresh" for peer in client.client_list()))
    site.nodes[1].kill()
    site.nodes[2].signal(signal.SIGCONT)


@pytest.mark.parametrize("fault", [hang, kill_during_a_refresh])
async def test_lettuce_gets_a_new_slot_map_although_a_node_does_not_reply(tmp_path, figure, fault):
    async with open_site(tmp_path, pause_ms=PAUSE_MS) as site:
        site.applications["lettuce"] = await site.run(*JAVA, "Application")
        site.add("lettuce/cluster", site.addresses(CLUSTER_PORT))
        problems = await follow(site, [(fault, "unplanned")], figure)
    assert not problems, problems
