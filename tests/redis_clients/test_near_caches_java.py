"""The near caches of Lettuce and Redisson, which ignore "drop everything" and the end of their connection.

Each library has two programs: one with its defaults, and our example. For each line of keys on stdin, a program prints
a JSON list of their values.
"""

import contextlib
import itertools
import json
import subprocess
import time

import pytest

from tests.support.clients.near_cache_cluster import TOLD_WITHIN_S, connect, open_cluster
from tools.releases import ROOT

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.timeout(600)]
KEYS = [f"key:{number}" for number in range(500)]
PROGRAMS = {
    "default": {folder: f"tests/redis_clients/{folder}/NearReader.java" for folder in ("java", "redisson")},
    "advised": {"java": "examples/redis/LettuceNearCache.java", "redisson": "examples/redis/RedissonNearCache.java"},
}
"""The source of each program, by the folder that has its library."""


def start(stack, folder, setup, address, scratch):
    original = ROOT / PROGRAMS[setup][folder]
    source = scratch / original.name if setup == "advised" else original
    if setup == "advised":
        source.write_text(original.read_text().replace("127.0.0.1:6379", address))
    java = ["java", "-XX:TieredStopAtLevel=1", "--class-path", f"{ROOT}/build/{folder}/*", source]
    process = subprocess.Popen([*java, address], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def values(client):
    print(*KEYS, file=client.stdin, flush=True)
    return set(json.loads(client.stdout.readline()))


async def test_copies_stay_fresh_through_a_flush_and_a_stop_and_with_the_manuals_advice_through_a_crash(tmp_path):
    async with open_cluster(tmp_path) as cluster, contextlib.AsyncExitStack() as stack:
        (node, other, _), numbers = cluster.nodes, itertools.count()
        writer = stack.enter_context(connect(other.redis))
        default, advised = (
            [start(stack, folder, setup, node.redis, tmp_path) for folder in ("java", "redisson")]
            for setup in ("default", "advised")
        )

        def see_a_change(clients):
            writer.mset(dict.fromkeys(KEYS, number := next(numbers)))
            time.sleep(TOLD_WITHIN_S)
            return [values(client) == {number} for client in clients]

        assert all(see_a_change(default + advised))
        writer.flushall()
        assert all(see_a_change(default + advised))
        node.terminate()
        cluster.start(node)
        await cluster.wait_ready()
        assert all(see_a_change(default + advised))
        assert all(see_a_change(advised))
        assert not any(see_a_change(default)), "a library tracks again by itself, so the manual is outdated"
        node.kill()
        cluster.start(node)
        await cluster.wait_ready()
        assert all(see_a_change(advised) + see_a_change(advised))
