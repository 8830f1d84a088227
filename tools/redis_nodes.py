"""Three real nodes with Redis ports, for the client libraries' tests and the failover benchmark."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

import aiohttp

from zephyr.chaos.drivers.processes import START_MAX_S, Cluster, on_loopback
from zephyr.local.etcd import EmbeddedEtcd, free_port
from zephyr.local.process import NodeProcess


@contextlib.contextmanager
def redis_nodes(
    logs: Path, *arguments: str, first_port: int = 0, own: Iterable[str] = ()
) -> Iterator[dict[int, NodeProcess]]:
    """Run etcd and three nodes, and yield the nodes by Redis port once they share a ring. `own` has a flag for each."""
    ports = (first_port or free_port(), free_port(), free_port())
    nodes = {port: on_loopback(number, logs) for number, port in enumerate(ports)}
    etcd, flags = EmbeddedEtcd(), iter(own)

    async def start() -> None:
        await etcd.start()
        for port, node in nodes.items():
            name = f"redis-{os.getpid()}"
            node.start(
                "--etcd",
                etcd.endpoint,
                "--cluster",
                name,
                "--redis",
                f"127.0.0.1:{port}",
                *arguments,
                *islice(flags, 1),
            )
        async with aiohttp.ClientSession() as session:
            cluster = Cluster(session, [*nodes.values()], etcd, [])
            await cluster.wait_ready()
            await cluster.wait_rings([node.id for node in cluster.nodes], START_MAX_S)

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        try:
            runner.run(start())
            yield nodes
        finally:
            for node in nodes.values():
                node.kill()
            runner.run(etcd.close())
