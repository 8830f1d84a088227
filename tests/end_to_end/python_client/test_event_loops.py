"""One `AsyncClient` on many event loops, against a real node. Any warning fails a test."""

import asyncio
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aiohttp
import pytest
import uvloop

from tests.support.clients.lone_client import run
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until, until
from zephyr.client import AsyncClient, Client


def by_hand(work):
    """As Celery's users do. Nothing is cancelled or shut down before the loop is closed."""
    loop = asyncio.new_event_loop()
    try:
        return loop.run_until_complete(work)
    finally:
        loop.close()


RUNNERS = pytest.mark.parametrize("runner", [asyncio.run, uvloop.run, by_hand], ids=["asyncio", "uvloop", "by hand"])


def connections_to(node):
    """Count the sockets that are connected to a node's HTTP port, and that their client has not closed."""
    port = f":{int(node.http.rpartition(':')[2]):04X}"
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    return len({row[1] for row in rows if row[2].endswith(port) and row[3] in ("01", "08")})


@pytest.fixture
def client(lone_node, caplog):
    with Client(lone_node.http, timeout=WAIT_MAX_S) as cache:
        cache.flush("")
    yield AsyncClient(lone_node.http, timeout=WAIT_MAX_S)
    gc.collect()
    assert (connections_to(lone_node), caplog.get_records("call"), caplog.records) == (0, [], [])


@pytest.mark.nightly(but=["uvloop", "by hand"])
@RUNNERS
def test_successive_loops_share_results_and_each_closes_its_connections(runner, client, lone_node):
    @client.cached()
    async def rate(currency):
        return {currency: 3}

    for _ in range(10):
        assert runner(rate("EUR")) == {"EUR": 3}
        assert connections_to(lone_node) == 0
    assert rate.stats().hits == 9


@pytest.mark.nightly(but=["asyncio"])
@RUNNERS
def test_loops_in_several_threads_compute_once(runner, client):
    made, together = [], threading.Barrier(6, timeout=WAIT_MAX_S)

    async def job(key):
        await asyncio.to_thread(together.wait)
        calls = [client.get_or_set(key, lambda: made.append(key) or key, lease=NEVER_S) for _ in range(5)]
        async with client:  # To close it must not break off the calls of other threads.
            return {*await asyncio.gather(*calls)}, await client.incr("jobs")

    with ThreadPoolExecutor(6) as pool:
        results = list(pool.map(lambda number: runner(job(str(number // 6))), range(18)))
    assert made == ["0", "1", "2"]
    assert [values for values, _ in results] == [{b"%d" % (number // 6)} for number in range(18)]
    assert sorted(count for _, count in results) == [*range(1, 19)]


@pytest.mark.parametrize("runner", [asyncio.run, uvloop.run])
def test_a_loop_that_ends_during_a_fill_frees_its_key(runner, client):
    async def job():
        began = asyncio.Event()
        call = asyncio.create_task(client.get_or_set("k", lambda: began.set() or asyncio.sleep(NEVER_S)))
        await began.wait()
        return call

    assert runner(job()).cancelled()
    assert runner(client.lookup("k")).cause == "deleted"


def test_closing_the_client_closes_its_idle_connections_on_another_loop(client, lone_node):
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        for count in (1, 2):
            assert asyncio.run_coroutine_threadsafe(client.incr("k"), loop).result(WAIT_MAX_S) == count
            assert connections_to(lone_node) == 1
            asyncio.run(client.close())
            block_until(lambda: connections_to(lone_node) == 0)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.mark.usefixtures("client")
async def test_a_loop_that_lives_on_closes_the_connections_of_dropped_clients(lone_node):
    for _ in range(5):
        await AsyncClient(lone_node.http, timeout=WAIT_MAX_S).get("k")
    gc.collect()
    await until(lambda: connections_to(lone_node) == 0)


def test_a_loop_that_is_closed_from_within_another_closes_its_connections(client, lone_node):
    async def close(other):
        other.close()

    loop = asyncio.new_event_loop()
    loop.run_until_complete(client.get("k"))
    asyncio.run(close(loop))
    assert connections_to(lone_node) == 0


async def test_a_given_session_keeps_its_loop(lone_node):
    async with aiohttp.ClientSession() as session:
        cache = AsyncClient(lone_node.http, session=session, timeout=WAIT_MAX_S)
        await cache.set("k", "v")
        with pytest.raises(RuntimeError, match="session belongs to another event loop"):
            await asyncio.to_thread(asyncio.run, cache.get("k"))
        await cache.close()
        assert await cache.get("k") == b"v"


def test_a_script_that_forks_and_leaves_its_loop_open_ends_without_a_warning(lone_node):
    program = f"""
import asyncio, os, sys, warnings
from zephyr.client import AsyncClient
sys.stderr = sys.stdout
warnings.filterwarnings("ignore", "unclosed event loop")
cache, loop = AsyncClient("{lone_node.http}", timeout=60), asyncio.new_event_loop()
loop.run_until_complete(cache.set("k", "v"))
if not os.fork():
    print(asyncio.run(cache.get("k")), flush=True)
    os._exit(0)
os.wait()
print(loop.run_until_complete(cache.get("k")))
"""
    assert run(sys.executable, "-W", "always::ResourceWarning", "-c", program) == "b'v'\nb'v'\n"
