"""Three real nodes without etcd, by their Redis ports."""

import contextlib
import os

from tests.support.processes import lone_process
from tests.support.waiting import block_until
from zephyr.chaos.drivers.processes import on_loopback
from zephyr.local.etcd import free_port
from zephyr.protocol.model import CLUSTER_VERSION_MAX


def cluster_flags(nodes):
    seeds = ",".join(node.gossip for node in nodes.values())
    return ["--etcd", "none", "--join", seeds, "--cluster", f"resp-{os.getpid()}", "--request-timeout", "30s"]


@contextlib.contextmanager
def three_nodes(folder, *flags):
    nodes = {free_port(): on_loopback(number, folder) for number in range(3)}
    try:
        for port, node in nodes.items():
            node.start(*flags, *cluster_flags(nodes), "--redis", str(port))
        for node in nodes.values():
            for line in ("zephyr_ring_members 3", "zephyr_ready 1", f"zephyr_cluster_version {CLUSTER_VERSION_MAX}"):
                block_until(
                    lambda node=node, line=line: f"\n{line}" in lone_process.get(node.http, "/metrics")[1], line
                )
        yield nodes
    finally:
        for node in nodes.values():
            node.kill()
