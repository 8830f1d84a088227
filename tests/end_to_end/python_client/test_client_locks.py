"""The lock of both clients and of Django, on real nodes."""

import asyncio
import os
import pickle
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.waiting import block_until
from zephyr.client import AsyncClient, Client, LockError, LockNotOwnedError
from zephyr.client.django import ZephyrCache
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes

SECTIONS = 150


def test_djangos_lock_is_a_key_of_its_alias_and_raises_the_errors_of_redis_py(lone_node, cache):
    exceptions = pytest.importorskip("redis.exceptions")
    backend = ZephyrCache(lone_node.http, {"KEY_PREFIX": "shop"})
    with backend.lock("report", timeout=1000) as lock:
        assert (list(cache.scan()), lock.extend(1000), cache.get_entry("shop:1:report").ttl > 1500) == (
            [b"shop:1:report"], True, True,
        )  # fmt: skip
        with pytest.raises(exceptions.LockError), backend.lock("report", blocking_timeout=0):
            pass
        with ThreadPoolExecutor(1) as other, pytest.raises(LockError, match="another thread"):
            other.submit(lock.release).result()
    with pytest.raises(exceptions.LockNotOwnedError) as raised, backend.lock("report"):
        backend.clear()
    assert type(pickle.loads(pickle.dumps(raised.value))) is LockNotOwnedError  # noqa: S301


@pytest.mark.nightly
@pytest.mark.parametrize("victim", range(3))
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hangs"])
def test_contended_locks_have_no_overlap_while_a_node_fails(tmp_path, fault, victim):
    """Each node fails in one run, so one of them is the first owner of the lock. Each is the home of two clients."""
    nodes, events, stop = loopback_nodes(3, tmp_path), [], []

    def urls(number):
        return [nodes[(number + offset) % 3].http for offset in range(3)]

    def in_thread(number):
        with Client(urls(number), shuffle=False) as client:
            while not stop:
                with client.lock("lock", timeout=600, sleep=0.005):
                    events.append(number)
                    time.sleep(0.001)
                    events.append(number)
                time.sleep(0.005)

    async def in_task(number):
        async with AsyncClient(urls(number), shuffle=False) as client:
            while not stop:
                async with client.lock("lock", timeout=600, sleep=0.005):
                    events.append(number)
                    await asyncio.sleep(0.001)
                    events.append(number)
                await asyncio.sleep(0.005)

    def wait_for_sections(workers):
        count = len(events) + 2 * SECTIONS
        block_until(lambda: len(events) >= count or any(worker.done() for worker in workers))

    with LocalCluster(nodes, name=f"locks-{os.getpid()}"), ThreadPoolExecutor(6) as pool:
        workers = [pool.submit(in_thread, number) for number in range(3)]
        workers += [pool.submit(asyncio.run, in_task(number)) for number in range(3, 6)]
        try:
            wait_for_sections(workers)
            os.kill(nodes[victim].pid, fault)
            wait_for_sections(workers)
        finally:
            stop.append(True)
        assert [worker.exception() for worker in workers] == [None] * 6
        nodes[victim].kill()
    assert events[::2] == events[1::2]
    assert len(set(events)) == 6
