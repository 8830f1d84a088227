"""Deployments that lose a server. Each yields its session store, and a function that kills a server in use."""

import contextlib
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis
from django.test import override_settings

from bench.harness.redis_cluster import redis_servers
from bench.harness.servers import POLL_S, START_MAX_S, require
from bench.rows.failover.sessions import ClusterStore, DjangoStore, Store, configure_django
from tools.redis_nodes import redis_nodes
from tools.releases import ROOT
from zephyr.local.etcd import free_port
from zephyr.local.process import launch

Setup = Iterator[tuple[Store, Callable[[], None]]]


@contextlib.contextmanager
def _running(folder: Path, program: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    with launch([require(program, program), *arguments], {}, folder / f"{program}.log") as process:
        try:
            yield process
        finally:
            process.kill()


def _wait(port: int, condition: Callable[[Any], Any]) -> Any:
    deadline_s = time.monotonic() + START_MAX_S
    while time.monotonic() < deadline_s:
        with contextlib.suppress(redis.RedisError), redis.Redis.from_url(f"redis://127.0.0.1:{port}") as client:
            if result := condition(client):
                return result
        time.sleep(POLL_S)
    raise TimeoutError(f"the server at port {port} did not get ready")


@contextlib.contextmanager
def django_behind_haproxy(folder: Path) -> Setup:
    """Run Django's own cache backend behind the HAProxy example, of which only the ports are changed."""
    configure_django()
    with redis_nodes(folder) as nodes:
        ports = {8000: free_port(), 6300: free_port()}
        for number, (port, node) in enumerate(nodes.items()):
            ports |= {6379 + number: port, 8080 + number: int(node.http.rpartition(":")[2])}
        example, config = (ROOT / "deploy/proxies/haproxy.cfg").read_text(), folder / "haproxy.cfg"
        config.write_text(re.sub(r"(?:(?<=\.1:)|(?<=port ))\d+", lambda port: str(ports[int(port[0])]), example))
        url = f"redis://127.0.0.1:{ports[6300]}"
        cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}
        with _running(folder, "haproxy", "-f", str(config)), override_settings(CACHES={"default": cache}):
            in_use = _wait(ports[6300], lambda client: client.info()["tcp_port"])
            yield DjangoStore(), nodes[in_use].kill


@contextlib.contextmanager
def cluster_client(folder: Path) -> Setup:
    """Run a cluster client with its default settings. The one node that it was given is killed."""
    with redis_nodes(folder, "--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off") as nodes:
        port = next(iter(nodes))
        with redis.RedisCluster("127.0.0.1", port, decode_responses=True) as client:
            yield ClusterStore(client), nodes[port].kill


@contextlib.contextmanager
def redis_cluster(_folder: Path) -> Setup:
    """Run the same client against a Redis Cluster with default settings: three primaries, each with a replica."""
    with (
        redis_servers(3) as (first, *_),
        redis.RedisCluster("127.0.0.1", first.redis_port, decode_responses=True) as client,
    ):
        yield ClusterStore(client), first.process.kill
