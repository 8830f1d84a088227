"""The two attempts of a hedged read, and the watch over a write, on real sockets, in both clients."""

import asyncio
import contextlib
import logging
import socket
import ssl
import subprocess
import sys
import threading
import weakref

import aiohttp
import pytest

from tests.support.cli.scripted_node import server_tls
from tests.support.clients.both_clients import CLIENTS
from tests.support.clients.hanging_node import PROGRAM, STAGES, HangingNode
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until, until
from zephyr.client import AsyncClient, Client, OutcomeUnknownError, UnavailableError, UnreachableError

BOTH = pytest.mark.parametrize("kind", CLIENTS)


@pytest.fixture(autouse=True)
async def no_leaks(monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.hedging.Latency.silence_s", lambda *_: 0.01)
    before = set(threading.enumerate())
    yield
    await until(lambda: all(thread.name.startswith("asyncio") for thread in set(threading.enumerate()) - before))


def connect(kind, *nodes, **options):
    return kind([node.url for node in nodes], **{"shuffle": False, "timeout": NEVER_S, **options})


@pytest.mark.smoke
@BOTH
@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_read_leaves_a_node_that_hangs_at_any_stage_and_closes_its_connection(kind, stage, has_tls, tmp_path):
    tls, ca = server_tls(tmp_path) if has_tls else (None, None)
    with HangingNode(b"hung", tls, stage) as hung, HangingNode(b"well", tls) as well:
        async with connect(kind, hung, well, ca=ca) as cache:
            assert await cache.get("k") == b"well"
            assert not asyncio.current_task().cancelling()
            await until(lambda: not hung.open and not well.open)


@BOTH
@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_first_attempt_that_wins_ends_the_second_and_keeps_its_connection(kind, has_tls, tmp_path):
    tls, ca = server_tls(tmp_path) if has_tls else (None, None)
    may_answer = threading.Event()
    with HangingNode(b"slow", tls) as slow, HangingNode(b"hung", tls, "head") as hung:
        slow.before_response = lambda _target: may_answer.wait(WAIT_MAX_S)
        async with connect(kind, slow, hung, ca=ca) as cache:
            read = asyncio.ensure_future(cache.get("k"))
            await until(lambda: hung.open)
            may_answer.set()
            assert await read == b"slow"
            await until(lambda: not hung.open)
            assert len(slow.open) == 1


@BOTH
async def test_the_timeout_still_holds_if_all_nodes_hang(kind):
    with HangingNode(b"a", None, "head") as one, HangingNode(b"b", None, "connect") as other:
        async with connect(kind, one, other, timeout=0.05, retries=0) as cache:
            with pytest.raises(UnavailableError, match="timed out"):
                await cache.get("k")


@pytest.mark.parametrize("has_won", [False, True])
async def test_a_cancelled_read_stays_cancelled_and_ends_both_attempts(has_won, monkeypatch):
    with HangingNode(b"a", None, "head") as one, HangingNode(b"b", None, None if has_won else "head") as other:
        async with connect(AsyncClient, one, other) as cache:
            read = asyncio.ensure_future(cache.get("k"))
            if has_won:
                monkeypatch.setattr("zephyr.client._routing.router._is_value_or_miss", lambda *_: read.cancel())
            else:
                await until(lambda: other.open)
                read.cancel()
            with pytest.raises(asyncio.CancelledError):
                await read
            await until(lambda: not one.open and not other.open)


@pytest.mark.parametrize("limit", [2, 10, 20])
async def test_reads_that_would_fill_a_given_session_leave_room_for_their_hedges(limit, monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.hedging.SAVED_HEDGES_MAX", 100)
    with HangingNode(b"hung", None, "head") as hung, HangingNode(b"well") as well:
        resolver = aiohttp.ThreadedResolver()  # The default one leaves a thread of pycares behind.
        session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=limit, resolver=resolver))
        async with session, connect(AsyncClient, hung, well, session=session) as cache:
            assert set(await asyncio.wait_for(asyncio.gather(*map(cache.get, "k" * 25)), WAIT_MAX_S)) == {b"well"}


async def test_a_given_session_with_one_connection_still_works():
    with HangingNode(b"a") as node:
        connector = aiohttp.TCPConnector(limit=1, resolver=aiohttp.ThreadedResolver())
        async with aiohttp.ClientSession(connector=connector) as session:
            assert await asyncio.wait_for(connect(AsyncClient, node, session=session).get("k"), WAIT_MAX_S) == b"a"


@contextlib.asynccontextmanager
async def stuck_writes(kind, count, monkeypatch, **options):
    """Yield a client with writes that wait at its first node. In the end they get that node's response."""
    monkeypatch.setattr("zephyr.client._routing.write_watch.PROBE_WAIT_S", 0.01)
    monkeypatch.setattr("zephyr.client._routing.write_watch.ABANDON_AFTER_S", 0.01)
    thaw, arrived = threading.Event(), []
    with HangingNode(b"0") as hung, HangingNode(b"1") as well:
        hung.before_response = lambda target: arrived.append(target) or thaw.wait(NEVER_S)
        well.before_response = lambda _target: block_until(lambda: arrived.count(b"/kv/n?incr=1") == count)
        async with connect(kind, hung, well, **options) as cache:
            sent = asyncio.gather(*(cache.incr("n") for _ in range(count)))
            try:
                await until(lambda: arrived.count(b"/kv/n?incr=1") == count)
                yield cache
            finally:
                thaw.set()
            assert await sent == [0] * count


@BOTH
async def test_a_new_write_avoids_the_node_at_which_another_waits(kind, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "zephyr.client")
    async with stuck_writes(kind, 1, monkeypatch) as cache:
        await until(lambda: "is silent" in caplog.text)
        assert await cache.incr("n") == 1


async def test_writes_at_a_silent_node_hold_no_turns_and_the_limit_holds_again_afterwards(monkeypatch):
    monkeypatch.setattr("zephyr.client._io.loop_driver.IN_FLIGHT_MAX", 3)
    async with stuck_writes(AsyncClient, 3, monkeypatch) as cache:
        assert await asyncio.wait_for(cache.incr("n"), WAIT_MAX_S) == 1
    assert cache._drivers.current()._turns._value == 3


async def test_one_spare_connection_is_enough_to_leave_the_node_of_waiting_writes(monkeypatch, caplog):
    caplog.set_level(logging.INFO, "zephyr.client")
    connector = aiohttp.TCPConnector(limit=3, resolver=aiohttp.ThreadedResolver())
    session = aiohttp.ClientSession(connector=connector)
    async with session, stuck_writes(AsyncClient, 2, monkeypatch, session=session):
        await until(lambda: "is silent" in caplog.text)


def test_a_pooled_connection_does_not_keep_its_client_alive(monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.hedging.Latency.silence_s", lambda *_: NEVER_S)
    with HangingNode(b"a") as one, HangingNode(b"b") as other:
        cache = connect(Client, one, other)
        assert cache.get("k") == b"a"
        cache = weakref.ref(cache)
        assert cache() is None


@BOTH
async def test_the_idle_connections_are_bounded_over_all_nodes(kind, monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.hedging.Latency.silence_s", lambda *_: NEVER_S)
    monkeypatch.setattr("zephyr.client._io.pool.IDLE_CONNECTIONS_MAX", 2)
    monkeypatch.setattr("zephyr.client._io.connector.IDLE_CONNECTIONS_MAX", 2)
    monkeypatch.setattr("zephyr.client._routing.router.COLD_READS", 0)
    owner_of = lambda router, key: sorted(router.table.view().addresses, key=lambda node: node.url)[int(key)]  # noqa: E731
    monkeypatch.setattr("zephyr.client._routing.router.Router._owner_of", owner_of)
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(HangingNode(b"%d" % number)) for number in range(4)]
        async with connect(kind, *nodes, shuffle=True) as cache:
            assert len({await cache.get(key) for key in "01230123"}) == 4
            await until(lambda: sum(len(node.open) for node in nodes) == 2)


async def test_a_frozen_node_that_never_ends_tls_keeps_no_socket_of_the_async_client(tmp_path, monkeypatch):
    (tls, ca), thaw, sockets, connect_socket = server_tls(tmp_path), threading.Event(), [], socket.socket.connect
    monkeypatch.setattr("socket.socket.connect", lambda sock, to: sockets.append(sock) or connect_socket(sock, to))
    with HangingNode(b"hung", tls) as hung, HangingNode(b"well", tls) as well:
        is_asked = threading.Event()
        hung.before_response = lambda _target: is_asked.set() or thaw.wait(NEVER_S)
        well.before_response = lambda _target: is_asked.wait(WAIT_MAX_S)
        try:
            async with connect(AsyncClient, hung, well, ca=ca) as cache:
                assert await cache.get("k") == b"well"
            await asyncio.sleep(0)
            assert {sock.fileno() for sock in sockets} == {-1}
        finally:
            thaw.set()


@pytest.mark.parametrize("stage", ["connect", "head"])
def test_threads_of_a_forked_process_leave_a_hung_node(stage, tmp_path):
    tls, ca = server_tls(tmp_path)
    with HangingNode(b"hung", tls, stage) as hung, HangingNode(b"well", tls) as well:
        command = [sys.executable, "-Werror::ResourceWarning", "-c", PROGRAM, ca, hung.url, well.url]
        assert b"ResourceWarning" not in subprocess.run(command, check=True, capture_output=True).stderr


@BOTH
@pytest.mark.parametrize("stage", ["connect", "accept", "head"])
@pytest.mark.nightly
async def test_a_write_gives_up_its_further_attempts_if_all_nodes_hang(kind, stage, tmp_path, caplog):
    tls, ca = server_tls(tmp_path)
    caplog.set_level(logging.INFO)
    with HangingNode(b"a", tls, stage) as hung:
        async with connect(kind, *[hung] * 6, ca=ca, timeout=1) as cache:
            with pytest.raises(OutcomeUnknownError if stage == "head" else UnreachableError, match=r"(?i)time"):
                await cache.set("k", "v")
    assert caplog.text.count("an attempt failed") < 6


@pytest.mark.parametrize("kind", [*CLIENTS, "with a session"])
@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.nightly
async def test_a_roll_call_gets_past_the_pooled_connections_to_a_hung_backend(kind, has_tls, tmp_path):
    tls, ca = server_tls(tmp_path) if has_tls else (None, None)
    together, is_over, stuck = threading.Barrier(3), threading.Event(), set()

    def before_response(target):
        if target.startswith(b"/kv/first"):
            stuck.add(threading.current_thread())
            together.wait(WAIT_MAX_S)
        elif threading.current_thread() in stuck:
            asked.append(target[:5])
            is_over.wait(WAIT_MAX_S)

    asked, trust = [], ssl.create_default_context(cafile=ca)
    connector = aiohttp.TCPConnector(ssl=trust, resolver=aiohttp.ThreadedResolver())
    async with aiohttp.ClientSession(connector=connector) as session:
        options = {"ca": ca} if kind in CLIENTS else {"session": session}
        with HangingNode(b"well", tls) as proxy:
            proxy.before_response = before_response
            async with connect(kind if kind in CLIENTS else AsyncClient, proxy, timeout=1, **options) as cache:
                await asyncio.gather(*(cache.get("first") for _ in range(3)))
                try:
                    assert (await cache.get("k"), asked) == (b"well", [b"/kv/k"] * 3)
                finally:
                    is_over.set()
