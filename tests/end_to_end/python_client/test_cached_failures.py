"""Cached functions that raise or are invalidated while many callers wait, against a real node."""

import asyncio
from functools import partial

import pytest

from tests.support.clients.both_clients import CLIENTS
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until, until
from zephyr.client import AsyncClient, ConditionFailedError, RejectedError
from zephyr.client._memoize.fills import Fill
from zephyr.client._routing.circuit_breaker import Requests
from zephyr.client.failover import Failed

SERVES_STALE = {"ttl": 1000, "stale": 1000, "lease": NEVER_S, "stale_if_error": True}
AGED_TTL_S = 900
CALLERS = 50


def fail(*actions):
    for action in actions:
        action()
    raise ConnectionRefusedError("the database is down")


@pytest.mark.parametrize("kind", CLIENTS)
async def test_all_visitors_of_all_processes_get_the_stale_value_and_one_tries_the_source(
    kind, cache, lone_node, caplog
):
    cache.set("k", "aged", ttl=AGED_TTL_S)
    tries = []
    for _ in range(40):
        async with kind(lone_node.http, timeout=WAIT_MAX_S) as client:
            assert await client.get_or_set("k", partial(fail, partial(tries.append, 1)), **SERVES_STALE) == b"aged"
    [record] = caplog.records
    assert (tries, record.levelname, record.exc_info[0]) == ([1], "WARNING", ConnectionRefusedError)


def test_the_source_is_tried_again_after_a_lease(cache):
    cache.set("k", "aged", ttl=AGED_TTL_S)
    assert cache.get_or_set("k", fail, **SERVES_STALE | {"lease": 0.05}) == b"aged"
    block_until(lambda: cache.get_or_set("k", lambda: "new", **SERVES_STALE) == b"new")


def test_the_pause_counts_from_the_failure_even_if_that_took_longer_than_a_lease(cache, monkeypatch):
    cache.set("k", "aged", ttl=AGED_TTL_S)
    side_keys, put = [], Requests.put
    monkeypatch.setattr(Requests, "put", lambda self, key, *rest: side_keys.append(key) or put(self, key, *rest))
    assert cache.get_or_set("k", partial(fail, lambda: cache.delete(side_keys[0])), **SERVES_STALE) == b"aged"
    assert cache.get_or_set("k", pytest.fail, **SERVES_STALE) == b"aged"


@pytest.mark.parametrize("meanwhile", ["invalidated", "flushed", "filling", "unreachable"])
def test_the_error_is_raised_unless_the_value_is_known_to_be_still_there(meanwhile, cache, monkeypatch):
    cache.set("k", "aged", ttl=AGED_TTL_S)
    change = {
        "invalidated": lambda: cache.delete("k"),
        "flushed": lambda: cache.flush(""),
        "filling": lambda: cache.set("k", "zephyr-fill-1", content_type="application/vnd.zephyr.fill"),
        "unreachable": lambda: monkeypatch.setattr(cache, "_send", lambda send, _watch: Failed(send.url, OSError())),
    }[meanwhile]
    with pytest.raises(ConnectionRefusedError, match="database"):
        cache.get_or_set("k", partial(fail, change), **SERVES_STALE)


def test_an_invalidation_ends_the_pause_and_a_miss_or_an_interrupt_raises(cache):
    def interrupt():
        raise KeyboardInterrupt

    cache.set("k", "aged", ttl=AGED_TTL_S)
    with pytest.raises(KeyboardInterrupt):
        cache.get_or_set("k", interrupt, **SERVES_STALE)
    assert cache.get_or_set("k", fail, **SERVES_STALE) == b"aged"
    cache.delete("k")
    with pytest.raises(ConnectionRefusedError):
        cache.get_or_set("k", fail, **SERVES_STALE)
    assert cache.get_or_set("k", lambda: "new", **SERVES_STALE) == b"new"


class Crowd:
    """Callers of one key, whose computations end when the test says so."""

    def __init__(self, client, monkeypatch):
        self.computing = []
        self._client, self._awaited, is_held = client, {}, Fill._is_held

        def noted(fill, marker, first_seen_s):
            self._awaited[asyncio.current_task()] = marker.value
            return is_held(fill, marker, first_seen_s)

        monkeypatch.setattr(Fill, "_is_held", noted)
        self.calls = [asyncio.create_task(client.get_or_set("k", self._make, lease=NEVER_S)) for _ in range(CALLERS)]

    def _make(self):
        self.computing.append(asyncio.get_running_loop().create_future())
        return self.computing[-1]

    async def settle(self):
        """Wait until each caller has ended, computes, or waits for the present fill lease."""

        async def is_settled():
            marker = (await self._client.request("GET", "/kv/k")).body
            busy = sum(not item.done() for item in self.computing) + sum(call.done() for call in self.calls)
            return busy + [*self._awaited.values()].count(marker) == CALLERS

        await until(is_settled)


@pytest.fixture
async def crowd(cache, lone_node, monkeypatch):
    monkeypatch.setattr("zephyr.client._io.loop_driver.RELEASE_WAIT_MAX_S", WAIT_MAX_S)  # No lease outlives its call.
    async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as client:
        callers = Crowd(client, monkeypatch)
        yield callers
        for call in callers.calls:
            call.cancel()
        await asyncio.wait(callers.calls)


@pytest.mark.nightly(but=["3-4"])
@pytest.mark.parametrize(("invalidations", "computing"), [(3, 4), (5, 4 + 2 + 4)])
async def test_few_compute_after_invalidations_and_the_last_one_serves_all(invalidations, computing, crowd, cache):
    for _ in range(invalidations):
        await crowd.settle()
        cache.delete("k")
    await crowd.settle()
    assert len(crowd.computing) == computing
    crowd.computing[-1].set_result("new")  # After five, it has a permit and not the fill lease.
    await until(lambda: sum(call.done() for call in crowd.calls) == CALLERS - computing + 1)
    for item in crowd.computing[:-1]:
        item.set_result("old")
    assert sorted(await asyncio.gather(*crowd.calls)) == [b"new"] * (CALLERS - computing + 1) + [b"old"] * (
        computing - 1
    )
    assert list(cache.scan()) == [b"k"]
    assert cache.get("k") == b"new"


async def test_a_function_that_always_raises_fails_all_its_callers_in_nine_rounds(crowd):
    rounds = []
    while sum(rounds) < CALLERS:
        await crowd.settle()
        failing = crowd.computing[sum(rounds) :]
        rounds.append(len(failing))
        for item in failing:
            item.set_exception(LookupError())
        await until(lambda: sum(call.done() for call in crowd.calls) == sum(rounds))
    assert rounds == [1, 1, 1, 1, 2, 4, 8, 16, 16]
    assert {type(call.exception()) for call in crowd.calls} == {LookupError}


@pytest.mark.parametrize("counts", [True, False])
def test_a_caller_whose_fill_leases_always_fail_ends_all_the_same(counts, cache, monkeypatch):
    def refuse(error):
        yield from ()
        raise error

    monkeypatch.setattr(Requests, "put", lambda *_: refuse(ConditionFailedError("a proxy has changed the request")))
    if not counts:
        monkeypatch.setattr(Requests, "count", lambda *_: refuse(RejectedError("no room", 507)))
    assert [cache.get_or_set("k", lambda: "v", lease=NEVER_S) for _ in range(10)] == [b"v"] * 10
