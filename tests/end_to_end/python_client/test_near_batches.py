"""The near cache's refills before real nodes, also those of the previous release."""

import asyncio
import contextlib
import inspect

import pytest

from tests.support.clients.near_readers import Relay
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from tools import releases
from zephyr.client import AsyncClient, Client
from zephyr.client._routing.hedging import Latency

KEYS = ["k:a", "k:ü/+ %", b'k:\xff"', "k:empty"]


async def call(method, *arguments, **options):
    """Call a method of either client, without blocking the loop."""
    if inspect.iscoroutinefunction(method):
        return await method(*arguments, **options)
    return await asyncio.to_thread(method, *arguments, **options)


def has_copies(client):
    return all(client._operations.near.find_key(key) for key in KEYS)


async def keep_and_change(client, values):
    async def has_kept():
        return await call(client.get_many, KEYS) and has_copies(client)

    await call(client.set_many, dict.fromkeys(KEYS, "old"))
    await until(has_kept)
    await call(client.set_many, values, ttl="1h")


@pytest.mark.parametrize("release", ["present", "previous"])
async def test_one_miss_restores_all_copies_after_a_change_and_after_a_renewal(start_cluster, monkeypatch, release):
    monkeypatch.setattr(Latency, "silence_s", lambda *_: NEVER_S)
    program = releases.program(releases.PREVIOUS) if release == "previous" else ()
    cluster = await start_cluster(1, "--tracking-max-age", "2s", etcd=False, program=program)
    values = dict(zip(KEYS, [b"1", b"\xff2", b"3", b""], strict=True))
    for kind in (Client, AsyncClient):
        client = kind(cluster.nodes[0].http, near=["k:"], database=3, timeout=WAIT_MAX_S)

        async def is_restored_after(event, client=client):
            """On a busy machine, a stream can fail or stand still at any time, which ends the refills."""
            await keep_and_change(client, values)
            if event == "renewal":
                await call(client.get_many, KEYS)
                near = client._operations.near
                first = near._followed
                await until(lambda: not near.find_key("k:none") and near._followed not in (None, first))
            assert await call(client.get, KEYS[0]) == b"1"
            return has_copies(client)

        try:
            for event in ("change", "renewal"):
                await until(lambda event=event, check=is_restored_after: check(event))
                assert {key: await call(client.get, key) for key in KEYS} == values
        finally:
            await call(client.close)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
async def test_a_read_does_not_wait_for_a_batch_that_is_never_answered(lone_node, kind):
    relay = Relay(lone_node.http, swallowed=b'[{"op":"get"')
    async with await asyncio.start_server(relay.accept, "127.0.0.1") as server, contextlib.aclosing(relay):
        client = kind(str(server.sockets[0].getsockname()[1]), near=["k:"], timeout=NEVER_S, retries=0)

        async def has_read_past_a_batch():
            await keep_and_change(client, dict.fromkeys(KEYS, "new"))
            assert await asyncio.wait_for(call(client.get, KEYS[0]), WAIT_MAX_S) == b"new"
            return relay.swallowed_count

        try:
            await until(has_read_past_a_batch)
            assert await call(client.get_many, KEYS) == dict.fromkeys(KEYS, b"new")
        finally:
            await call(client.close)
