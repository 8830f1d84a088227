"""Both Python clients against real nodes."""

import asyncio
import gzip
import signal
from collections import Counter
from datetime import timedelta

import pytest

from tests.support.clients.both_clients import CLIENTS, ThreadedClient
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.client import AsyncClient, ConditionFailedError, OutcomeUnknownError, RejectedError
from zephyr.client.messages import NODE_HEADER
from zephyr.client.operations import entry_of

KEYS = ["..", "a/../b", "a b+c", "%41", "?#", "ключ", bytes(range(256))]


@pytest.fixture(params=CLIENTS)
async def cache(request, lone_node):
    async with request.param(lone_node.http, timeout=WAIT_MAX_S) as client:
        await client.delete("k")
        yield client


async def test_any_key_and_value_arrive_unchanged(cache):
    for key in KEYS:
        await cache.set(key, key)
    expected = {key: key.encode() if isinstance(key, str) else key for key in KEYS}
    assert await cache.get_many([*KEYS, "missing"]) == expected == {key: await cache.get(key) for key in KEYS}
    assert [key async for key in cache.scan("a b+")] == [b"a b+c"]
    await cache.delete_many(KEYS)
    assert {await cache.get(key) for key in KEYS} == {None}
    for value, headers in ((b"", {}), (gzip.compress(b"v"), {"Content-Encoding": "gzip"})):
        await cache.request("PUT", "/kv/k", value, headers)
        assert await cache.get("k") == value


@pytest.mark.parametrize("ttl", [1000, 1000.5, "16m40s", timedelta(seconds=1000)])
async def test_an_entry_has_its_metadata(ttl, cache):
    assert not await cache.expire("k", ttl)
    etag = await cache.set("k", b"{}", ttl=ttl, content_type="application/json", w="all")
    assert await cache.get_entry("k", r=1) == (b"{}", etag, "application/json", pytest.approx(1000, abs=WAIT_MAX_S))
    assert await cache.expire("k", None)
    assert (await cache.get_entry("k")).ttl is None


async def test_conditions_and_counters(cache):
    etag = await cache.add("k", "5")
    assert await cache.add("k", "6") is None
    await cache.set("k", "7", if_match=etag)
    with pytest.raises(ConditionFailedError):
        await cache.delete("k", if_match=etag)
    assert [await cache.incr("k"), await cache.incr("k", -10, if_match="*")] == [8, -2]
    with pytest.raises(ConditionFailedError):
        await cache.incr("missing", if_match="*")


@pytest.mark.nightly
async def test_many_keys_may_exceed_every_limit_of_a_batch(cache):
    values = {b"many:%d" % number: bytes(1 << 20 if number < 18 else number % 3) for number in range(1100)}
    await cache.set_many(values, ttl="1h")
    assert await cache.get_many(values) == values
    assert {key async for key in cache.scan("many:")} == set(values)
    await cache.flush("many:")
    assert await cache.get_many(values) == {}


@pytest.mark.parametrize(
    ("size", "ttl", "status"), [(1, 0, 400), (1, -1, 400), (2 << 20, None, 413), (9 << 20, 1, 413)]
)
async def test_a_refused_write_raises_alone_and_in_a_batch(size, ttl, status, cache):
    for write in (lambda: cache.set("k", bytes(size), ttl=ttl), lambda: cache.set_many({"k": bytes(size)}, ttl=ttl)):
        with pytest.raises(RejectedError) as caught:
            await write()
        assert (caught.value.status, await cache.get("k")) == (status, None)


@pytest.mark.nightly
async def test_a_kill_under_load_fails_no_read_or_plain_write_and_counts_no_step_twice(start_cluster, figure):
    cluster = await start_cluster(3)
    urls, counts, stop = [node.http for node in cluster.nodes], Counter(), asyncio.Event()

    async def write_and_read(cache, key):
        while not stop.is_set():
            counts[key] += 1
            value = b"%d" % counts[key]
            await cache.set(key, value)
            assert await cache.get(key) == value
            values = {f"{key}:{number}": value for number in range(3)}
            await cache.set_many(values)
            assert await cache.get_many(values) == values

    async def count(cache, prefix):
        while not stop.is_set():
            counts[prefix] += 1
            key = f"{prefix}:{counts[prefix]}"  # With a counter for each step, a lost step cannot hide a double one.
            try:
                assert await cache.incr(key) == 1
            except OutcomeUnknownError:
                unknown.append(key)

    async def rounds(number):
        before = counts.copy()
        await until(lambda: counts and all(counts[name] >= before[name] + number for name in counts))

    unknown = []
    async with AsyncClient(urls, shuffle=False) as one, ThreadedClient(urls, shuffle=False) as other:
        async with asyncio.TaskGroup() as group:
            for number, cache in enumerate([one] * 8 + [other] * 3):
                group.create_task(write_and_read(cache, f"value{number}"))
                group.create_task(count(cache, f"step{number}"))
            await rounds(10)
            cluster.nodes[0].kill()  # Both clients use this node.
            await rounds(30)
            stop.set()
        steps = {f"{name}:{step + 1}" for name in counts if name.startswith("step") for step in range(counts[name])}
        stored = await one.get_many(steps)
    assert set(stored.values()) == {b"1"}
    assert steps - set(stored) <= set(unknown)
    figure("counter steps", len(steps), "")
    figure("steps with an unknown outcome", len(unknown), "")


async def test_reads_find_their_owners_and_leave_one_that_hangs(start_cluster, monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.router.REFRESH_S", 1)
    cluster, served_by, owners = await start_cluster(4), [], {}
    urls, keys = [node.http for node in cluster.nodes], [f"k{number}" for number in range(60)]
    monkeypatch.setattr(
        "zephyr.client.operations.entry_of", lambda got: served_by.append(got.headers[NODE_HEADER]) or entry_of(got)
    )

    async def reaches_owners(cache):
        served_by.clear()
        for key in keys:
            assert await cache.get(key) == b"v"
            owners[key] = (await cache.request("GET", f"/debug/ring?key={key}")).json()["owners"]
        return len(set(served_by)) > 1 and all(node in owners[key] for key, node in zip(keys, served_by, strict=True))

    async with AsyncClient(urls, timeout=NEVER_S) as one, ThreadedClient(urls, timeout=NEVER_S) as other:
        await one.set_many(dict.fromkeys(keys, "v"), w="all")
        for cache in (one, other):
            await until(lambda cache=cache: reaches_owners(cache))
            [busiest] = [node for node in cluster.nodes if node.id == Counter(served_by).most_common()[0][0]]
            busiest.process.send_signal(signal.SIGSTOP)
            try:
                assert set(await asyncio.wait_for(asyncio.gather(*map(cache.get, keys)), WAIT_MAX_S)) == {b"v"}
            finally:
                busiest.process.send_signal(signal.SIGCONT)


async def test_a_prefix_that_looks_like_a_pattern_stays_literal_and_gets_a_warning(lone_node):
    async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as cache:
        await cache.set_many({"user:1": "v", "user:*": "v"})
        assert [key async for key in cache.scan(b"user:*")] == [b"user:*"]
        with pytest.warns(UserWarning, match="not a pattern") as flushing:
            await cache.flush("user:*")
        with pytest.warns(UserWarning, match="not a pattern") as scanning:
            assert [key async for key in cache.scan("user:*")] == []
        assert [warning.filename for warning in (*flushing, *scanning)] == [__file__] * 2
        assert await cache.get("user:1") == b"v"
