"""Real nodes without etcd, for the tests of the Redis port."""

import contextlib
import os

from tests.support.waiting import WAIT_MAX_S
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes
from zephyr.protocol.model import CLUSTER_VERSION_MAX


def redis_cluster(folder, *flags, count=3):
    """Return a cluster that is not started yet."""
    nodes = loopback_nodes(count, folder, has_redis=True)
    return LocalCluster(nodes, *flags, "--request-timeout", "30s", name=f"resp-{os.getpid()}")


async def wait_newest_version(cluster):
    """Wait until the cluster has formed, and each node offers all commands."""

    async def is_newest():
        pages = [(await cluster.request(node, "GET", "/metrics"))[1] for node in cluster.nodes]
        return all(b"\nzephyr_cluster_version %d" % CLUSTER_VERSION_MAX in page for page in pages)

    await cluster.wait_formed()
    await cluster.until(is_newest, WAIT_MAX_S, "the newest cluster version")


@contextlib.contextmanager
def three_nodes(folder, *flags):
    """Yield ready nodes by their Redis ports."""
    with redis_cluster(folder, *flags) as cluster:
        cluster.block_on(wait_newest_version(cluster))
        yield {node.redis_port: node for node in cluster.nodes}
