"""`get_or_set` and `cached` of both clients, against a real node."""

import asyncio
import importlib.util
import json
import logging
import os
import pickle
import re
import shutil
import signal
import socket
import subprocess
import threading
from functools import partial
from pathlib import Path

import pytest
import zephyr_client
from aiohttp.test_utils import TestClient, TestServer

from tests.support.clients.both_clients import CLIENTS
from tests.support.clients.lone_client import ROOT, python_example, refusing_url
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until, until
from zephyr.client import AsyncClient, Client, ClientError, ConditionFailedError, RejectedError, Stats
from zephyr.client._io.loop_driver import IN_FLIGHT_MAX
from zephyr.client.failover import Failed
from zephyr.client.messages import MARKER_TYPE

AGING = {"ttl": 1000, "stale": 1000, "lease": NEVER_S}
AGED_TTL_S = 900


@pytest.fixture
async def async_cache(cache, lone_node):
    async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as client:
        yield client


def requests_served(cache):
    lines = cache.request("GET", "/metrics").body.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("zephyr_requests_total{"))


async def test_a_hit_is_one_request_and_equals_the_miss(cache, async_cache):
    @cache.cached(ttl="10m", stale="1m")
    def echo(value):
        return value

    @async_cache.cached(ttl="10m", stale="1m")
    async def later(value):
        return value

    values, results = [None, (1, 2), {1: "é" * 2000}], [None, [1, 2], {"1": "é" * 2000}]
    assert [echo(value) for value in values] == [await later(value) for value in values] == results
    before = requests_served(cache)
    assert [echo(value) for value in values] == [await later(value) for value in values] == results
    assert requests_served(cache) - before == 6 + 1  # And the first request for the metrics.
    assert echo.stats() == later.stats() == Stats(hits=3, misses=3, fills=3)


async def test_an_invalidation_names_one_call_and_its_cause_is_logged(cache, async_cache, caplog):
    rows = {1: "old", 2: "old"}

    @async_cache.cached()
    async def read(number):
        return rows[number]

    assert [await read(1), await read(2)] == ["old", "old"]
    rows = {1: "new", 2: "new"}
    await read.invalidate(number=1)
    assert (cache.lookup(read.key(1)).cause, bool(cache.lookup(read.key(1)))) == ("deleted", False)
    with caplog.at_level(logging.DEBUG, "zephyr.client"):
        assert [await read(1), await read(2)] == ["new", "old"]
    assert caplog.messages == [f"{read.key(1)!r} misses: deleted"]


@pytest.mark.parametrize(
    ("serializer", "made", "result"),
    [(None, "é", "é".encode()), (None, b"", b""), (json, "\udc80", "\udc80"), (pickle, {1: {2}}, {1: {2}})],
)
def test_a_serializer_gives_a_hit_what_it_gave_the_miss(serializer, made, result, cache):
    assert [cache.get_or_set("k", make, serializer=serializer) for make in (lambda: made, pytest.fail)] == [result] * 2


def test_a_pickle_in_the_key_is_not_loaded_but_replaced(cache, tmp_path, caplog):
    class Trap:
        def __reduce__(self):
            return os.mkdir, (tmp_path / "sprung",)

    @cache.cached(key=lambda: "k")
    def report():
        return 1

    cache.set("k", pickle.dumps(Trap()))
    assert (report(), cache.get("k"), list(tmp_path.iterdir())) == (1, b"1", [])
    assert "is unreadable" in caplog.text


@pytest.mark.parametrize(("serializer", "message"), [(None, "without a serializer"), (json, "not JSON serializable")])
def test_a_result_that_cannot_be_encoded_raises_and_frees_the_key(serializer, message, cache):
    with pytest.raises(TypeError, match=message):
        cache.get_or_set("k", set, serializer=serializer)
    assert cache.lookup("k").cause == "deleted"


def test_the_longest_durations_are_accepted_and_an_overlong_key_is_not(cache):
    assert cache.get_or_set("k", lambda: "v", ttl="3650d", stale="3650d", lease="3650d") == cache.get("k") == b"v"
    with pytest.raises(RejectedError):
        cache.get_or_set("k" * 16385, pytest.fail)


@pytest.mark.parametrize("is_refresh", [False, True], ids=["fill", "refresh"])
@pytest.mark.parametrize(
    ("change", "left"),
    [
        (lambda cache: cache.delete("k"), None),
        (lambda cache: cache.delete_many(cache.scan()), None),
        (lambda cache: cache.flush(""), None),
        (lambda cache: cache.flush("k"), None),
        (lambda cache: cache.set("k", "new"), b"new"),
        (lambda cache: cache.set_many({"k": "new"}), b"new"),
    ],
    ids=["delete", "scan and delete", "flush all", "flush", "set", "set_many"],
)
def test_an_overtaken_result_is_returned_but_not_stored(change, left, is_refresh, cache):
    def make():
        if is_refresh:
            assert cache.get_or_set("k", pytest.fail, **AGING) == b"aged"
        change(cache)
        return "old"

    if is_refresh:
        cache.set("k", "aged", ttl=AGED_TTL_S)
    assert (cache.get_or_set("k", make, **AGING), cache.get("k")) == (b"old", left)


@pytest.mark.parametrize("is_refresh", [False, True], ids=["fill", "refresh"])
def test_a_caller_after_an_invalidation_gets_neither_the_aged_value_nor_that_of_its_own_process(is_refresh, cache):
    def make():
        cache.delete("k")
        assert cache.get_or_set("k", lambda: "new", **AGING) == b"new"
        return "old"

    if is_refresh:
        cache.set("k", "aged", ttl=AGED_TTL_S)
    assert (cache.get_or_set("k", make, **AGING), cache.get("k")) == (b"old", b"new")


def test_an_overtaken_result_does_not_replace_the_fill_lease_of_a_later_caller(cache):
    def make():
        cache.set("k", "zephyr-fill-later", content_type=MARKER_TYPE)
        return "old"

    assert (cache.get_or_set("k", make), cache.get("k")) == (b"old", None)


@pytest.mark.parametrize("remover", ["its filler", "add"])
def test_the_removal_of_a_fill_lease_spares_a_value_that_has_just_replaced_it(remover, cache, monkeypatch):
    send = cache._send

    def overtaken(step, watch):
        if step.request.method == "DELETE":
            cache.set("k", "new")
        return send(step, watch)

    def make():
        if remover == "add":
            cache.add("k", "added")
        raise LookupError

    monkeypatch.setattr(cache, "_send", overtaken)
    with pytest.raises(LookupError):
        cache.get_or_set("k", make)
    assert cache.get("k") == b"new"


def test_a_result_expires_after_its_ttl_and_stale(cache):
    cache.get_or_set("k", lambda: "v", ttl=1000, stale=500)
    assert 1000 < cache.get_entry("k").ttl <= 1500


def test_the_probe_of_an_outage_of_writes_deletes_nothing(cache):
    cache.set("k", "v")
    assert (cache._run(cache._outages.of_writes._is_served("k")), cache.get("k")) == (True, b"v")


def test_a_refresh_that_raises_leaves_the_aged_value_to_the_next_caller_to_refresh(cache):
    cache.set("k", "aged", ttl=AGED_TTL_S)
    with pytest.raises(ZeroDivisionError):
        cache.get_or_set("k", lambda: 1 / 0, **AGING)
    assert cache.get("k") == b"aged"
    assert [cache.get_or_set("k", make, **AGING) for make in (lambda: "new", pytest.fail)] == [b"new"] * 2
    assert (cache.get_entry("k").ttl > AGING["ttl"], list(cache.scan())) == (True, [b"k"])


def is_refused(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except ConditionFailedError:
        return True
    return False


@pytest.mark.parametrize(
    "is_missing",
    [
        lambda cache: cache.get("k") is None,
        lambda cache: cache.get_entry("k") is None,
        lambda cache: cache.get_many(["k"]) == {},
        lambda cache: cache.lookup("k").cause == "filling",
        lambda cache: cache.add("k", "v") and cache.get("k") == b"v",
        lambda cache: cache.incr("k") == 1,
        lambda cache: cache.expire("k", 5) is False,
        lambda cache: is_refused(cache.set, "k", "v", if_match="*"),
        lambda cache: is_refused(cache.delete, "k", if_match="*"),
    ],
    ids=["get", "get_entry", "get_many", "lookup", "add", "incr", "expire", "replace", "delete"],
)
def test_no_method_takes_a_fill_lease_for_a_value(is_missing, cache):
    assert cache.get_or_set("k", lambda: str(is_missing(cache))) == b"True"


def test_a_result_that_is_too_large_is_returned_logged_and_frees_the_key(cache, caplog):
    @cache.cached()
    def large():
        return "x" * (2 << 20)

    assert (len(large()), large.stats()) == (2 << 20, Stats(misses=1, errors=1))
    assert ("is not cached" in caplog.text, cache.lookup(large.key()).cause) == (True, "deleted")


@pytest.mark.parametrize("end", ["raises", "is cancelled", "outlasts its lease"])
async def test_another_caller_takes_over_from_a_filler_that(end, cache, async_cache):
    began, fails = asyncio.Event(), asyncio.Event()

    async def make():
        began.set()
        await fails.wait()
        raise LookupError

    first = asyncio.create_task(async_cache.get_or_set("k", make, lease=0.05 if "lease" in end else NEVER_S))
    await began.wait()
    second = asyncio.create_task(async_cache.get_or_set("k", lambda: "v", lease=NEVER_S))
    if end == "raises":
        fails.set()
    elif end == "is cancelled":
        first.cancel()
    assert await asyncio.wait_for(second, WAIT_MAX_S) == b"v"
    fails.set()
    await asyncio.gather(first, return_exceptions=True)
    assert cache.get("k") == b"v"


def test_a_filler_that_is_slower_than_its_lease_still_stores(cache):
    def outlast():
        while cache.request("HEAD", "/kv/k").headers["x-zephyr-ttl"] != "299":
            pass
        return "v"

    assert cache.get_or_set("k", outlast, lease=0.01) == cache.get("k") == b"v"


async def test_a_caller_that_is_cancelled_at_any_point_leaves_no_fill_lease(cache, lone_node):
    """Each round cancels some turns of the event loop later, until the call is over by then."""
    for turns in range(10_000):
        async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as client:
            call = asyncio.create_task(client.get_or_set("k", partial(asyncio.sleep, 0, "v"), lease=NEVER_S))
            for _ in range(turns**2):
                await asyncio.sleep(0)
            if not call.cancel():
                break
            await asyncio.wait([call])
        assert cache.request("HEAD", "/kv/k").headers.get("content-type") != "application/vnd.zephyr.fill"
        cache.delete("k")
    assert (turns > 2, call.result()) == (True, b"v")


async def test_closing_the_client_frees_the_keys_that_it_was_filling(cache, lone_node):
    began = asyncio.Event()
    async with AsyncClient(lone_node.http, timeout=WAIT_MAX_S) as client:
        call = asyncio.create_task(client.get_or_set("k", lambda: began.set() or asyncio.sleep(NEVER_S)))
        await began.wait()
        call.cancel()
    assert cache.lookup("k").cause == "deleted"
    await asyncio.wait([call])
    assert client._drivers.current()._session is None


async def test_more_waiters_than_turns_do_not_starve_their_filler(async_cache):
    made = []

    async def make():
        made.append(await async_cache.get_or_set("inner", lambda: "v"))
        return "v"

    calls = (async_cache.get_or_set("k", make, lease=NEVER_S) for _ in range(2 * IN_FLIGHT_MAX))
    assert (set(await asyncio.gather(*calls)), made) == ({b"v"}, [b"v"])


@pytest.mark.parametrize("kind", CLIENTS)
async def test_an_outage_costs_one_timeout_for_all_nodes_and_an_invalidation_raises(kind, caplog, monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.circuit_breaker.Outage._probe", lambda *_: (step for step in ()))
    monkeypatch.setattr("zephyr.client._routing.circuit_breaker.PROBE_PAUSE_S", NEVER_S)
    caplog.set_level(logging.INFO, "zephyr.client")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with kind([str(silent.getsockname()[1])] * 3, timeout=0.1, retries=0) as client:
            assert [await client.get_or_set(str(number), lambda: "v") for number in range(20)] == [b"v"] * 20
            # Each failed attempt is logged, and has had half of the timeout.
            assert [record.levelname for record in caplog.records] in (["INFO", "WARNING"], ["INFO", "INFO", "WARNING"])
            with pytest.raises(ClientError):
                await client.delete("k")


class Silence:
    """Lets a client's requests that `matches` go unanswered, and counts those that its callers wait for."""

    def __init__(self, cache, matches, monkeypatch):
        self.matches, self.waits, self._send = matches, 0, cache._send
        monkeypatch.setattr(cache, "_send", self.send)
        monkeypatch.setattr("zephyr.client._routing.circuit_breaker.SLOW_SHARE", 0)
        monkeypatch.setattr("zephyr.client._routing.circuit_breaker.PROBE_PAUSE_S", 0.01)

    def send(self, send, watch):
        if not self.matches(send.request):
            return self._send(send, watch)
        self.waits += threading.current_thread() is threading.main_thread()
        return Failed(send.url, TimeoutError(), was_sent=True)


def test_while_only_writes_hang_hits_are_served_and_only_the_first_miss_waits(cache, monkeypatch):
    cache.set("hit", "cached")
    cache.set("aged", "cached", ttl=AGED_TTL_S)
    silence = Silence(cache, lambda request: request.is_write, monkeypatch)
    for number in range(20):
        results = [cache.get_or_set(key, lambda: "made", **AGING) for key in (str(number), "hit", "aged")]
        assert results == [b"made", b"cached", b"cached"]
    assert silence.waits == 1
    silence.matches = lambda _: False
    block_until(lambda: cache.get_or_set("0", lambda: "made") == cache.get("0"), "results are stored again")


def test_a_key_that_hangs_costs_one_wait_and_leaves_the_others_cached(cache, monkeypatch):
    cache.set_many({"good": "cached", "bad": "cached"})
    silence = Silence(cache, lambda request: request.target == "/kv/bad", monkeypatch)
    assert cache.get_or_set("bad", lambda: "made") == b"made"
    waits = silence.waits
    block_until(lambda: cache.get_or_set("good", lambda: "made") == b"cached", "other keys are cached again")
    assert (cache.get_or_set("bad", lambda: "made"), silence.waits) == (b"made", waits)
    silence.matches = lambda _: False
    block_until(lambda: cache.get_or_set("bad", lambda: "made") == b"cached", "that key is cached again")


def test_a_failed_look_for_a_fill_lease_does_not_hide_the_outcome_of_a_write(cache, monkeypatch):
    cache.set("k", "v")
    Silence(cache, lambda request: request.method == "HEAD", monkeypatch)
    assert (cache.expire("k", 100), cache.add("k", "other")) == (True, None)


@pytest.mark.parametrize("kind", CLIENTS)
async def test_caching_resumes_by_itself_after_an_outage(kind, cache, lone_node, caplog):
    caplog.set_level(logging.INFO, "zephyr.client")
    cache.set("k", "cached")
    async with kind(lone_node.http, timeout=0.4) as client:
        lone_node.signal(signal.SIGSTOP)
        try:
            await until(lambda: ") T " in Path(f"/proc/{lone_node.process.pid}/stat").read_text())
            assert await client.get_or_set("k", lambda: "computed") == b"computed"
        finally:
            lone_node.signal(signal.SIGCONT)
        await until(lambda: "the cache is available again" in caplog.messages)
        while await client.get_or_set("k", lambda: "computed") != b"cached":  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def test_a_client_keeps_to_its_database(cache, lone_node):
    with Client(lone_node.http, timeout=WAIT_MAX_S, database=3) as other:
        other.set_many({"a": "1"})
        assert other.get_or_set("b", lambda: 2, serializer=json) == 2
        assert (other.get_many(["a", "b"]), list(cache.scan())) == ({"a": b"1", "b": b"2"}, [])
        cache.set("a", "0")
        other.flush("")
        assert (list(other.scan()), cache.get("a")) == ([], b"0")


def names_of_the_example():
    """Import it anew. Not with runpy, whose modules make Python 3.15 warn when it prints a traceback."""
    spec = importlib.util.spec_from_file_location("web_application", ROOT / "examples/web_application.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return vars(module)


async def test_the_example_leaves_no_stale_value_after_a_slow_fill(cache, lone_node):
    names = names_of_the_example()

    async def overtaken(name):
        if (title := names["TITLES"].get(name, "old")) == "old":
            await client.put(f"/reports/{name}", data="new")
        return title

    names["make_report"] = overtaken
    async with TestClient(TestServer(names["application"]([lone_node.http]))) as client:
        for number in range(30):
            assert [await (await client.get(f"/reports/{number}")).json() for _ in range(2)] == ["old", "new"]


@pytest.mark.skipif(shutil.which("curl") is None, reason="CURL IS MISSING")
def test_the_manuals_fill_with_curl_stores_nothing_without_the_fill_lease(cache, lone_node):
    script = (ROOT / "examples/fill_lease.sh").read_text()
    command = ["/bin/sh", "-c", script.replace("127.0.0.1:8080", lone_node.http)]
    cache.set("report:42", "another caller's")
    subprocess.run(command, check=False)
    assert cache.get("report:42") == b"another caller's"
    cache.delete("report:42")
    subprocess.run(command, check=True)
    assert cache.get_or_set("report:42", pytest.fail, serializer=json) == {"total": 5}


def run_the_recipe_for_groups(cache):
    names = {"cache": cache, "__name__": "shop"}
    recipe = python_example("docs/web-application.md", "Invalidating related keys")
    exec(recipe, names)  # noqa: S102
    return names


async def test_the_example_and_the_recipe_for_groups_only_log_that_the_cache_is_down(caplog):
    names = names_of_the_example()
    names["AsyncClient"] = partial(zephyr_client.AsyncClient, retries=0)
    with refusing_url() as url:
        run_the_recipe_for_groups(zephyr_client.Client(url, retries=0))
        async with TestClient(TestServer(names["application"]([url]))) as client:
            assert ((await client.put("/reports/1", data="new")).status, names["TITLES"]) == (204, {"1": "new"})
    assert re.findall(r"may be stale for (\d+) minutes", caplog.text) == ["10", "11"]


async def test_an_ambiguous_invalidation_of_the_async_client_removes_both_results(async_cache, cache):
    @async_cache.cached(ignore="_database")
    async def orders(_database, page=1):
        return page

    assert [await orders(object(), page) for page in (1, 2, 3)] == [1, 2, 3]
    await orders.invalidate(2)
    assert list(cache.scan()) == [orders.key(page=3)]


def test_the_manual_invalidates_a_group_more_often_than_flushes_could(cache):
    names = run_the_recipe_for_groups(cache)
    report, version = names["report"], names["version"]
    for _ in range(20):
        for tenant in (7, 7, 8):
            report(tenant, version(tenant), "May")
        cache.delete("version:7")
    assert (report.stats().hits, report.stats().misses) == (20 + 19, 1 + 20 + 1)
