"""A miss of the near cache also reads the keys whose copies were dropped, before a model of a node."""

import asyncio
import gc
import json
import logging
import os
import tracemalloc
from contextlib import nullcontext

import pytest

from tests.support.clients.near_model import ModelNode
from zephyr.client import AsyncClient, Response, Stats
from zephyr.client._near.batches import PAUSE_FIRST_S, PAUSE_MAX_S
from zephyr.client._near.cache import LIFE_MAX_S
from zephyr.client._near.refills import BATCH_KEYS_MAX, KEYS_MAX, REFILLED_BYTES_MAX, UNUSED_REFILLS_MAX
from zephyr.client._routing.hedging import Latency
from zephyr.client.failover import Failed
from zephyr.client.messages import MARKER_TYPE

KEYS = [b"a", b"b", b"c"]
TOKEN = "t" * 32
FROM_NODE = {"x-zephyr-coordinator": "n1"}


@pytest.fixture
def node(monkeypatch):
    node = ModelNode()
    node.serve_loops(monkeypatch)
    return node


@pytest.fixture
def cache(node):
    return with_copies(node, KEYS)


def with_copies(node, keys, **options):
    change(node, keys, b"1")
    cache = node.client(**options)
    cache.get_many(keys)
    node.requests.clear()
    return cache


def change(node, keys, body=b"2"):
    for key in keys:
        node.write(key, body)
    node.run()


def renew(node):
    node.run(1)
    node.stream.arrived.append(EOFError())


def asked(node):
    """Return the keys of each request since the last call. Most are single letters."""
    requests, node.requests = node.requests, []
    return [
        "".join(row["key"] for row in json.loads(item.body)) if item.method == "POST" else item.target[4]
        for item in requests
    ]


# --- which keys are read again ------------------------------------------------------------------------


def test_one_request_reads_all_changed_keys(node, cache):
    change(node, KEYS)
    assert [cache.get(key) for key in KEYS] == [b"2"] * 3
    assert asked(node) == ["acb"]


def test_a_miss_is_an_ordinary_read_if_no_other_key_waits(node, cache):
    change(node, [b"a"])
    assert cache.get("a") == b"2"
    assert [request.method for request in node.requests] == ["GET"]


def test_the_keys_of_own_writes_are_read_again(node, cache):
    cache.set_many({"a": "2", "b": "2"})
    node.requests.clear()
    assert [cache.get(key) for key in KEYS] == [b"2", b"2", b"1"]
    assert asked(node) == ["ab"]


@pytest.mark.parametrize("end", [renew, lambda node: node.run(LIFE_MAX_S)], ids=["closed", "old"])
def test_one_request_restores_the_values_and_misses_after_a_renewal(node, cache, end):
    cache.get("x")
    end(node)
    node.write(b"b", b"2")
    node.requests.clear()
    assert [cache.get(key) for key in [*KEYS, b"x"]] == [b"1", b"2", b"1", None]
    assert asked(node) == ["axcb"]


@pytest.mark.parametrize("cause", ["reset", "own flush", "failure"])
def test_copies_are_not_remembered_after_a_reset_or_a_failure(node, cache, cause):
    {"reset": node.flush, "own flush": lambda: cache.flush(""), "failure": lambda: node.wait(3)}[cause]()
    node.run(0.01 * (cause != "failure"))
    cache.get("x")
    node.run(1)
    node.requests.clear()
    cache.get("a")
    assert asked(node) == ["a"]
    assert not node.is_local(cache.get, "b")


@pytest.mark.parametrize("cause", ["close", "fork"])
def test_a_closed_or_forked_client_remembers_nothing(node, cache, monkeypatch, cause):
    cache.set("b", "2")
    node.wait(0.01)
    cache.close() if cause == "close" else monkeypatch.setattr(os, "getpid", lambda: 1)
    node.requests.clear()
    cache.get("a")
    assert asked(node) == ["a"]


def test_nothing_is_read_again_until_the_watermark_moves(node, cache):
    change(node, KEYS)
    node.run(1.5, is_whole=False)
    cache.get("a")
    node.run()
    cache.get("b")
    assert asked(node) == ["a", "bc"]


def test_a_key_that_nobody_reads_is_given_up_and_one_read_keeps_it(node, cache):
    def batches():
        for _ in range(UNUSED_REFILLS_MAX + 2):
            change(node, [b"a", b"b"])
            cache.get("a")
        return asked(node).count("ab")

    change(node, [b"a", b"b"])
    cache.get("a")
    assert node.is_local(cache.get, "b")
    node.requests.clear()
    assert batches() == UNUSED_REFILLS_MAX


def test_a_use_counts_although_an_eviction_has_passed_the_copy_since(node):
    cache = with_copies(node, [b"b"], near_bytes=4096)
    for _ in range(UNUSED_REFILLS_MAX):
        change(node, [b"a", b"b"])
        cache.get("a")
    assert node.is_local(cache.get, "b")
    for number in range(8):
        cache.get(f"cold{number}")
    change(node, [b"b"])
    cache.get("x")
    assert asked(node)[-1] == "xb"


def test_large_expired_and_newly_stored_values_are_not_read_again(node, cache):
    node.write(b"L", bytes(REFILLED_BYTES_MAX))
    node.write(b"e", b"1", ttl_s=2)
    cache.get_many(["L", "e", "n"])
    node.run(3)
    change(node, [b"L", b"e", b"n", b"b"])
    cache.get("x")
    assert asked(node)[-1] == "xb"


def test_a_batch_and_the_remembered_keys_have_bounds(node):
    keys = [b"%d" % number for number in range(KEYS_MAX + 10)]
    cache = with_copies(node, keys, near_bytes=32 << 20)
    change(node, keys)
    for number in range(KEYS_MAX // BATCH_KEYS_MAX + 2):
        cache.get(f"x{number}")
    sizes = [len(json.loads(request.body)) for request in node.requests if request.body]
    assert sizes == [1 + BATCH_KEYS_MAX] * (KEYS_MAX // BATCH_KEYS_MAX)
    assert not node.is_local(cache.get, keys[0])


@pytest.mark.smoke
def test_remembered_keys_and_copies_together_take_no_more_than_near_bytes(node):
    cache = node.client(near_bytes=64 << 10)
    node.requests = type("Nothing", (), {"append": bool})()
    gc.collect()
    tracemalloc.start()
    try:
        for start in range(0, 1000, 50):
            del node.streams[:-1]
            renew(node)
            cache.get_many([f"{number:0400}" for number in range(start, start + 50)])
        cache.get_many([f"x{number:0400}" for number in range(100)])
        gc.collect()
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(False, "*/tests/*")])
    finally:
        tracemalloc.stop()
    assert sum(item.size for item in snapshot.statistics("filename")) < 64 << 10
    node.requests = []
    assert node.is_local(cache.get, f"x{99:0400}")


# --- freshness ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("key", ["a", "b"], ids=["the caller's", "another"])
@pytest.mark.parametrize("event", ["change", "own write", "reset", "renewal"])
def test_what_happens_during_a_batch_leaves_no_outdated_copy(node, cache, event, key):
    def overtake():
        if event == "own write":
            cache.set(key, "3")
            return
        if event != "change":
            node.flush() if event == "reset" else renew(node)
        change(node, [key.encode()], b"3")
        cache._operations.near.find_key("c")  # Another thread drains the stream.

    change(node, KEYS)
    node.meanwhile.append(overtake)
    assert cache.get("a") == b"2"
    assert asked(node)[0] == "acb"
    assert cache.get(key) == b"3"


def test_a_refilled_copy_does_not_outlive_its_value(node, cache):
    for key in KEYS:
        node.write(key, b"2", ttl_s=5)
    node.run()
    cache.get("a")
    assert node.is_local(cache.get_many, KEYS)
    node.run(5)
    assert cache.get_many(KEYS) == {}


@pytest.mark.parametrize("fields", [{"authority": "unconfirmed"}, {"ttl": 0}, {"content_type": MARKER_TYPE}], ids=str)
def test_a_doubtful_row_answers_the_caller_but_is_not_kept(node, cache, fields):
    change(node, KEYS)
    node.row_fields = fields
    assert cache.get("a") == (None if "content_type" in fields else b"2")
    assert asked(node) == ["acb"]
    assert not any(node.is_local(cache.get, key) for key in KEYS)


def test_a_batch_has_the_clients_token_database_and_deadline(node):
    cache = with_copies(node, [b"a", "é/ +".encode()], token=TOKEN, database=3, timeout=1)
    change(node, [b"a", "é/ +".encode()])
    assert [cache.get("a"), cache.get("é/ +")] == [b"2", b"2"]
    [request] = node.requests
    assert request.target == "/batch?timeout=0.4&database=3"
    assert request.headers["Authorization"] == f"Bearer {TOKEN}"
    assert not request.is_write


# --- the other keys never fail the caller's read ------------------------------------------------------

FAILURES = {
    "forbidden": Response(403, {}, b""),
    "too large": Response(413, {}, b""),
    "overloaded": Response(429, {**FROM_NODE, "retry-after": "1"}, b""),
    "unavailable": Response(503, FROM_NODE, b""),
    "no JSON": Response(200, FROM_NODE, b"["),
    "too few rows": Response(200, FROM_NODE, b'[{"status": 404}]'),
    "no rows": Response(200, FROM_NODE, b"[1, 2, 3]"),
    "a bad row": Response(200, FROM_NODE, b'[{"status": 404}, {"status": 200, "ttl": 1}, {"status": 404}]'),
    "from a cache": Response(200, {**FROM_NODE, "age": "1"}, b'[{"status": 404}, {"status": 404}, {"status": 404}]'),
    "no connection": Failed(None, ConnectionResetError()),
}


@pytest.mark.parametrize("failure", FAILURES)
def test_after_a_failed_batch_the_key_is_read_alone_without_using_a_retry(node, cache, failure):
    change(node, KEYS)
    node.refill_outcome = FAILURES[failure]
    assert cache.get("a") == b"2"
    assert asked(node) == ["acb", "a"]
    assert node.is_local(cache.get, "a")
    assert cache.get("b") == b"2"
    assert node.is_local(cache.get, "b"), "no reservation is left"


@pytest.mark.parametrize("status", [403, 409, 413, 503])
@pytest.mark.parametrize(("refused", "requests"), [(b"a", ["acb", "a"]), (b"b", ["acb", "b"])])
def test_a_failed_row_affects_only_its_own_key(node, cache, status, refused, requests):
    change(node, KEYS)
    node.row_statuses = {refused: status}
    assert [cache.get(key) for key in KEYS] == [b"2"] * 3
    assert asked(node) == requests


def test_a_batch_is_given_up_after_the_delay_of_a_hedge(node, cache):
    change(node, KEYS)
    cache._operations.near.find_key("a")
    steps = cache._operations.get("a")
    batch = next(steps)
    assert batch.request.target == "/batch"
    assert batch.hedge.after_s == Latency().silence_s(batch.request.timeout_s)
    with pytest.raises(StopIteration) as stop:
        next(batch.hedge.steps())
    alone = steps.send(stop.value.value)
    assert (alone.request.target, alone.url, alone.address) == ("/kv/a", batch.url, batch.address)
    assert alone.request.timeout_s == cache._operations.timeout_s


def test_the_delay_follows_the_reads_that_are_answered(node, cache):
    def delay_s(outcome, took_s):
        cache.get_many(KEYS)
        node.run(PAUSE_MAX_S)
        change(node, KEYS)
        cache._operations.near.find_key("a")
        node.refill_outcome, node.meanwhile = outcome, [lambda: node.run(took_s)] * 2
        cache.get("a")
        node.refill_outcome, node.meanwhile = None, []
        return node.last_refill.hedge.after_s

    first_s, slow_s = [delay_s(FAILURES["no connection"], 0.5) for _ in range(2)]
    quick_s = [delay_s(None, 0) for _ in range(12)][-1]
    assert slow_s > first_s > quick_s


def test_failed_batches_become_rare_and_return_once_they_work(node, cache):
    def batch_times_s(seconds):
        times_s = []
        for _ in range(seconds):
            cache.get_many(KEYS)
            node.run(0.99)
            change(node, KEYS)
            node.requests.clear()
            assert cache.get("a") == b"2"
            times_s += [node.true_s] * (node.requests[0].method == "POST")
        return times_s

    node.refill_outcome = FAILURES["forbidden"]
    *_, before_last_s, last_s = batch_times_s(300)
    assert PAUSE_MAX_S <= last_s - before_last_s < PAUSE_MAX_S + 2
    node.refill_outcome = None
    assert len(batch_times_s(int(PAUSE_MAX_S) + 10)) >= 9
    node.refill_outcome = FAILURES["forbidden"]
    first_s, second_s, *_ = batch_times_s(5)
    assert second_s - first_s < PAUSE_FIRST_S + 2


async def test_a_cancelled_batch_leaves_no_reservation(node):
    change(node, KEYS, b"1")
    cache = node.client(AsyncClient)
    await cache.get_many(KEYS)
    change(node, KEYS)

    def cancel():
        raise asyncio.CancelledError

    node.requests.clear()
    node.meanwhile.append(cancel)
    with pytest.raises(asyncio.CancelledError) as _kept_alive:
        await cache.get("a")
    assert [await cache.get(key) for key in KEYS * 2] == [b"2"] * 6
    assert asked(node) == ["acb", "a", "b", "c"]


# --- what the application sees ------------------------------------------------------------------------


def test_refills_are_neither_counted_nor_shown_to_a_hook(node):
    calls = []
    cache = with_copies(node, KEYS, hook=lambda call: nullcontext(calls.append(call)))
    change(node, [b"a", b"b"])
    change(node, [b"c"], None)
    cache.get("a")
    assert asked(node) == ["acb"]
    assert cache.stats() == Stats(hits=3 + 1)
    assert [(call.operation, call.keys, call.stats) for call in calls[1:]] == [("get", ("a",), Stats(hits=1))]


def test_a_cached_function_refills_and_can_replace_the_version_of_its_row(node):
    cache = node.client(near=["f"])
    function = cache.cached(key=lambda name: f"f{name}", near="f", ttl=60, stale=60)(lambda _: "computed")
    for name in "aabb":
        function(name)
    node.write(b"fa", b'"aged"', ttl_s=30, content_type=node.values[b"fa"][1])
    node.write(b"fb", b'"changed"', ttl_s=120, content_type=node.values[b"fb"][1])
    node.run()
    node.requests.clear()
    assert [function("a"), function("b")] == ["computed", "changed"]
    assert node.requests[0].target == "/batch"
    assert node.values[b"fa"][0] == b'"computed"'
    assert function.stats() == Stats(hits=3, misses=3, fills=3, near_hits=1)


@pytest.mark.parametrize(("level", "requests"), [(logging.INFO, ["acb"]), (logging.DEBUG, ["acb", "a"])])
def test_a_missing_key_is_read_again_only_if_the_log_shows_its_cause(node, cache, caplog, level, requests):
    caplog.set_level(level, "zephyr.client")
    change(node, KEYS, None)
    node.headers = {"x-zephyr-miss": "deleted"}
    assert cache.get_or_set("a", lambda: b"new") == b"new"
    assert asked(node) == [*requests, "a", "a"], "the last two are the fill's writes"
    assert ("misses: deleted" in caplog.text) == (level == logging.DEBUG)
