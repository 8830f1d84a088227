"""When a near cache serves a copy, and when it must not: each rule by itself, and then all of them at random."""

import gc
import itertools
import json
import logging
import os
import pickle
import sys
import threading
import tracemalloc
from unittest.mock import Mock, patch

import pytest

from tests.support.clients.near_model import ModelNode
from tests.support.clients.near_play import Play
from zephyr.client import AsyncClient, Client, ClientError
from zephyr.client._near.cache import LIFE_MAX_S, OPEN_MAX_S, System
from zephyr.client._near.copies import Copies, Reading
from zephyr.client._near.events import Event
from zephyr.client._near.process import caches
from zephyr.client.messages import MARKER_TYPE
from zephyr.client.testing import redirect


@pytest.fixture
def node():
    node = ModelNode()
    node.write(b"k", b"1")
    return node


@pytest.fixture
def cache(node):
    """Return a client that has a copy of `k`."""
    cache = node.client()
    assert cache.get("k") == b"1"
    assert node.is_local(cache.get, "k")
    return cache


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


# --- what takes copies --------------------------------------------------------------------------------


def test_a_copy_is_served_for_as_long_as_the_stream_confirms_it(node, cache):
    node.run(50)
    assert node.is_local(cache.get, "k")
    assert node.is_local(cache.get, b"k")


def test_only_plain_reads_under_the_prefixes_take_copies(node):
    cache = node.client(near=["k", "é"])
    node.write(b"other", b"1")
    for key, is_near in (("k", True), ("é\udcff", True), ("other", False)):
        for read in (cache.get, lambda key: cache.get_many([key]), lambda key: cache.get_or_set(key, bytes)):
            read(key), read(key)
            assert node.is_local(read, key) == is_near
    assert not node.is_local(cache.get_entry, "k")
    assert not node.is_local(cache.lookup, "k")
    assert not node.is_local(cache.get, "k", r="all")
    assert not node.is_local(cache.get_many, ["k"], r="all")


def test_a_read_with_its_own_quorum_leaves_no_copy(node):
    cache = node.client()
    cache.get("k", r=1)
    cache.get_many(["k"], r=1)
    assert not node.is_local(cache.get, "k")


def test_get_many_asks_only_for_what_has_no_copy_and_keeps_the_order(node, cache):
    node.write(b"a", b"")
    assert list(cache.get_many(iter(["a", "none", b"k"])).items()) == [("a", b""), (b"k", b"1")]
    assert b'"k"' not in node.requests[-1].body
    assert node.is_local(cache.get_many, ["k", "none", "a"])


@pytest.mark.parametrize(
    ("options", "error"),
    [({"near": near}, TypeError) for near in (True, False, 1, [1], [None], [["a"]])]
    + [({"near_bytes": size}, ValueError) for size in (0, -1, 32, True, "32MiB", 1e6, None)],
)
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_an_unusable_argument_is_explained(kind, options, error):
    with pytest.raises(error, match=rf"^{next(iter(options))} is .* such as "):
        kind("1", **options)


def test_a_client_has_no_near_cache_unless_it_asks():
    assert [Client("1", near=near)._operations.near for near in (None, [], ())] == [None] * 3
    assert Client("1", near="flags:")._operations.near._prefixes == (b"flags:",)


def test_an_unusable_key_raises_as_without_a_near_cache(cache):
    for read in (cache.get, lambda key: cache.get_many([key]), lambda key: cache.get_or_set(key, bytes)):
        with pytest.raises(ValueError, match="empty"):
            read("")
        with pytest.raises(TypeError, match="str or bytes"):
            read(1)
    with pytest.raises(TypeError, match="list of keys"):
        cache.get_many("k")


# --- changes ------------------------------------------------------------------------------------------


def test_a_change_drops_a_copy_once_however_often_it_is_named(node, cache):
    version = node.write(b"k", b"2")
    node.run()
    assert cache.get("k") == b"2"
    node.stream.due[b"k"] = version
    node.run()
    assert node.is_local(cache.get, "k")


def test_any_change_drops_a_cached_miss(node, cache):
    assert cache.get("new") is None
    assert node.is_local(cache.get, "new")
    node.write(b"new", b"1")
    node.run()
    assert cache.get("new") == b"1"


def test_a_reset_drops_all_copies(node, cache):
    node.flush()
    node.run()
    assert cache.get("k") is None


@pytest.mark.parametrize("change", ["named", "reset", "own"])
@pytest.mark.parametrize("is_batch", [False, True])
def test_a_read_that_a_change_has_overtaken_is_not_kept(node, change, is_batch):
    cache = node.client()

    def overtake():
        {"named": lambda: node.write(b"k", None), "reset": node.flush, "own": lambda: cache.delete("k")}[change]()
        if change != "own":
            node.run()
        cache.get("other")

    node.meanwhile.append(overtake)
    assert (cache.get_many(["k"])["k"] if is_batch else cache.get("k")) == b"1"
    assert cache.get("k") is None


def test_only_its_owner_fills_a_reservation():
    copies = Copies(0, 1 << 20)
    early = copies.reserve(b"k", 0)
    assert copies.reserve(b"k", 0) is None, "or else overlapping reads would never leave a copy"
    copies.drop(b"k")
    late = copies.reserve(b"k", 0)
    copies.fill(early, None)
    copies.fill(late, Reading(b"new"))
    copies.fill(early, Reading(b"old"))
    assert copies.find(b"k", 0).body == b"new"
    assert copies.size_bytes == late.size_bytes


def test_a_read_that_began_before_the_stream_is_not_kept(node, cache):
    def replace_the_stream():
        node.write(b"new", b"1")
        cache.close()
        cache.get("k")

    node.meanwhile.append(replace_the_stream)
    assert cache.get("new") is None
    assert cache.get("new") == b"1"


def test_a_failed_read_frees_its_place(node):
    cache = node.client()
    node.meanwhile.append(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        cache.get("k")
    cache.get("k")
    assert node.is_local(cache.get, "k")


WRITES = {
    "set": lambda cache: cache.set("k/é", "2"),
    "delete": lambda cache: cache.delete("k/é"),
    "incr": lambda cache: cache.incr("k/é"),
    "expire": lambda cache: cache.expire("k/é", 5),
    "add": lambda cache: cache.add("k/é", "2"),
    "set_many": lambda cache: cache.set_many({"a": "2", "k/é": "2"}),
    "delete_many": lambda cache: cache.delete_many(iter(["k/é"])),
    "flush": lambda cache: cache.flush("k"),
    "request": lambda cache: cache.request("PUT", "/kv/k/%c3%a9?ttl=5", b"2"),
    "raw batch": lambda cache: cache.request("POST", "/batch", b'[{"op": "delete", "key": "k/%C3%A9"}]'),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_write_through_any_client_drops_its_keys_from_all(node, write):
    node.write("k/é".encode(), b"1")
    readers = [node.client(), node.client()]
    for reader in readers:
        reader.get_many(["k", "k/é"])
        assert node.is_local(reader.get, "k/é")
    WRITES[write](node.client(near=None))
    for reader in readers:
        assert not node.is_local(reader.get, "k/é")
        assert node.is_local(reader.get, "k") == (write not in ("flush", "raw batch"))


def test_a_copy_from_during_a_write_is_dropped_too(node):
    """The reader does not even exist when the write begins."""
    writer, readers, respond = node.client(near=None), [], node.respond

    def read_first(send, _watch):
        readers.append(node.client())
        assert readers[0].get("k") == b"1"
        return respond(send)

    writer._send = read_first
    writer.set("k", "2")
    assert readers[0].get("k") == b"2"


@pytest.mark.parametrize("error", [KeyboardInterrupt, ClientError])
def test_a_write_that_ends_with_an_error_drops_its_key(node, cache, error):
    def fail():
        raise error("")

    node.meanwhile.append(fail)
    with pytest.raises(error) as _kept_alive:
        cache.set("k", "2")
    assert cache.get("k") == b"2"


# --- the lease ----------------------------------------------------------------------------------------


def test_a_silent_stream_leaves_a_copy_less_than_a_second(node, cache):
    node.run(3)
    node.write(b"k", b"2")
    node.wait(0.9)
    assert cache.get("k") == b"1"
    node.wait(0.06)
    assert cache.get("k") == b"2"


def test_events_that_arrive_late_prolong_nothing(node, cache):
    node.wait(0.1)
    late = node.stream.event()
    node.write(b"k", b"2")
    node.wait(0.99)
    node.stream.arrived.append(late)
    assert cache.get("k") == b"2"


def test_while_the_watermark_stands_still_a_copy_lives_a_second_from_its_read(node, cache):
    node.run(1, is_whole=False)
    node.meanwhile.append(lambda: (node.write(b"k", b"2"), node.run(0.5, is_whole=False)))
    assert cache.get("k") == b"1"
    node.run(0.25, is_whole=False)
    assert node.is_local(cache.get, "k")
    node.run(0.25, is_whole=False)
    assert cache.get("k") == b"2"


def test_a_node_whose_clock_runs_fast_prolongs_nothing(node, cache):
    node.clock_rate = 1.0009
    node.run(150)
    assert node.is_local(cache.get, "k")
    node.write(b"k", b"2")
    node.wait(1)
    assert cache.get("k") == b"2"


def test_an_old_stream_is_replaced(node, cache):
    node.run(LIFE_MAX_S + 1)
    assert not node.is_local(cache.get, "k")
    assert [stream.is_closed for stream in node.streams] == [True, False]


def test_a_hit_reads_the_lease_before_the_copy():
    """Another thread applies an event right after this one has looked the key up."""

    class Interrupted(dict):
        def get(self, key):
            copy, copies._by_key = super().get(key), dict(self)
            copies.apply(Event(5, 5, False, {b"k": "1"}))
            return copy

    copies = Copies(0, 1 << 20)
    copies.fill(copies.reserve(b"k", 0), Reading(b"old"))
    copies._by_key = Interrupted(copies._by_key)
    assert copies.find(b"k", 5) is None


def test_events_that_an_exception_has_lost_end_the_stream(node, cache):
    node.write(b"k", b"2")
    node.run()
    node.stream.arrived.append(KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        cache.get("k")
    node.run()
    assert cache.get("k") == b"2"


# --- clocks -------------------------------------------------------------------------------------------


def test_the_first_call_after_a_laptops_sleep_takes_no_copy(node, cache):
    """Its monotonic clock has not moved at all."""
    node.write(b"k", b"2")
    node.true_s += 3600
    node.unix_s += 3600
    assert cache.get("k") == b"2"
    assert node.streams[0].is_closed


def test_short_sleeps_add_up(node, cache):
    for _ in range(2):
        node.unix_s += 0.03
        cache.get("k")
    assert node.streams[0].is_closed


def test_a_wall_clock_that_is_set_back_ends_the_stream(node, cache):
    node.unix_s -= 3600
    node.run()
    assert not node.is_local(cache.get, "k")


def test_an_event_from_the_future_ends_the_stream(node, cache):
    """Both clocks of a paused virtual machine stand still."""
    node.true_s += 3600
    node.run()
    assert not node.is_local(cache.get, "k")
    assert node.stream.is_closed


def test_a_thread_that_is_interrupted_between_its_clocks_keeps_the_stream(node, cache):
    near = cache._operations.near
    node.run()
    near._unix_s = lambda: (node.unix_s, node.run(0.3))[0]
    assert node.is_local(cache.get, "k")


# --- what is kept -------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_batch", [False, True])
def test_no_copy_outlives_its_value_even_after_a_slow_read(node, is_batch):
    cache = node.client()
    node.write(b"k", b"1", ttl_s=5)
    node.meanwhile.append(lambda: node.run(2))
    cache.get_many(["k"]) if is_batch else cache.get("k")
    node.run(2.75)
    assert node.is_local(cache.get, "k")
    node.run(0.25)
    assert cache.get("k") is None


@pytest.mark.parametrize(
    "headers",
    [
        {"age": "0"},
        {"cache-control": "private, max-age=60"},
        {"x-cache": "Hit from cloudfront"},
        {"x-zephyr-authority": "unconfirmed"},
        {"content-type": MARKER_TYPE},
        {"etag": ...},
        {"x-zephyr-ttl": "0"},
        {"x-zephyr-ttl": "-1"},
    ],
    ids=str,
)
def test_a_doubtful_response_is_not_kept(node, headers):
    cache, node.headers = node.client(), headers
    cache.get("k")
    assert not node.is_local(cache.get, "k")


@pytest.mark.parametrize("headers", [{"age": "3"}, {"x-zephyr-authority": "unconfirmed"}], ids=str)
def test_a_doubtful_miss_is_not_kept(node, headers):
    cache, node.headers = node.client(), headers
    cache.get("none")
    assert not node.is_local(cache.get, "none")


@pytest.mark.parametrize(
    "fields",
    [{"ttl": ...}, {"ttl": 0}, {"ttl": []}, {"authority": "unconfirmed"}, {"content_type": MARKER_TYPE}],
    ids=str,
)
def test_a_doubtful_row_is_not_kept(node, fields):
    cache, node.row_fields = node.client(), fields
    cache.get_many(["k"])
    assert not node.is_local(cache.get, "k")


def test_a_batch_that_a_cache_has_served_is_not_kept(node):
    cache, node.headers = node.client(), {"age": "3"}
    cache.get_many(["k"])
    assert not node.is_local(cache.get, "k")


def test_the_etag_of_a_compressing_proxy_compares_like_the_nodes(node):
    cache = node.client()
    node.headers = {"etag": f'W/"{1:032x}-gzip"', "x-cache": "MISS", "cache-control": "no-cache"}
    cache.get("k")
    node.stream.due[b"k"] = f"{1:032x}"
    node.run()
    assert node.is_local(cache.get, "k")
    node.write(b"k", b"2")
    node.run()
    assert cache.get("k") == b"2"


# --- memory -------------------------------------------------------------------------------------------


def test_a_new_copy_is_not_the_one_to_go_when_all_others_were_used(node):
    cache = node.client(near_bytes=4096)
    for number in range(20):
        cache.get(f"k{number}")
        assert node.is_local(cache.get, f"k{number}")


def test_a_hot_copy_survives_a_scan_and_a_huge_value(node):
    cache = node.client(near_bytes=8192)
    node.write(b"huge", bytes(8000))
    cache.get("k")
    for number in range(50):
        cache.get(f"cold{number}")
        cache.get("huge")
        assert node.is_local(cache.get, "k")
    assert not node.is_local(cache.get, "cold0")
    assert not node.is_local(cache.get, "huge")


class Row:
    def __init__(self):
        self.cells, self.log = [[] for _ in range(9)], logging.getLogger()


@pytest.mark.parametrize(
    ("result", "serializer"),
    [("text", json), ([{"a": [1.5]}] * 9, json), ([{}] * 300, json), ([Row() for _ in range(12)], pickle)],
    ids=["text", "small", "large", "objects"],
)
@pytest.mark.parametrize("shared", [False, True])
def test_copies_and_their_decoded_forms_take_no_more_than_near_bytes(node, result, serializer, shared):
    cache = node.client(near_bytes=96 << 10)
    options = {"near": "f", "shared": shared, "serializer": serializer}
    function = cache.cached(key=lambda number: f"f{number}", **options)(lambda _: result)
    function(0)
    body, content_type = node.values[b"f0"][:2]
    numbers = range(min(200, 40_000 // len(body)))
    for number in numbers:
        node.write(b"f%d" % number, body, content_type=content_type)
    node.requests = type("Nothing", (), {"append": bool})()
    gc.collect()  # It empties CPython's free lists, whose objects would be reused without a trace.
    tracemalloc.start()
    try:
        for number in numbers:
            function(number), function(number)
        gc.collect()  # Dead objects in those lists would count, and their number depends on earlier tests.
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(False, "*/tests/*")])
    finally:
        tracemalloc.stop()
    assert function.stats().near_hits >= len(numbers) - 1
    assert sum(item.size for item in snapshot.statistics("filename")) < 96 << 10


class Array:
    """Like NumPy's, it shows neither `sys.getsizeof` nor the garbage collector what it holds."""

    nbytes = property(lambda self: self.facts().get("nbytes", 8))
    base = property(lambda self: self.facts().get("base"))
    flat = property(lambda self: self.facts().get("flat"))
    dtype = property(lambda self: Mock(kind="O" if self.flat else "f"))

    def __init__(self, **facts):
        HIDDEN[id(self)] = facts

    def facts(self):
        return HIDDEN[id(self)]


HIDDEN = {}
ARRAYS = {
    "a buffer": lambda size: Array(nbytes=size),
    "in a dict": lambda size: {"a": [Array(nbytes=size // 2), Array(nbytes=size // 2)]},
    "a slice": lambda size: Array(base=bytes(size)),
    "counted once": lambda size: Array(nbytes=size, base=Array(nbytes=size, base=bytes(size))),
    "objects": lambda size: Array(flat=[bytes(size)]),
}


@pytest.mark.parametrize("kind", ARRAYS)
@pytest.mark.parametrize(("size_bytes", "fits"), [(12 << 10, True), (17 << 10, False)])
def test_the_memory_behind_a_shared_array_counts(node, kind, size_bytes, fits):
    serializer = Mock(dumps=str, loads=lambda _: ARRAYS[kind](size_bytes))
    cached = node.client(near_bytes=64 << 10).cached(key=lambda: "f", near="f", shared=True, serializer=serializer)
    function = cached(lambda: 0)
    function(), function()
    assert (function() is function()) == fits
    HIDDEN.clear()


def test_a_result_whose_nbytes_raises_is_still_shared(node):
    serializer = Mock(dumps=str, loads=lambda _: object.__new__(Array))
    function = node.client().cached(key=lambda: "f", near="f", shared=True, serializer=serializer)(lambda: 0)
    function(), function()
    assert function() is function()


def test_what_a_shared_result_only_refers_to_is_not_counted(node, monkeypatch):
    monkeypatch.setattr(logging.getLogger(), "ballast", bytes(1 << 20), raising=False)
    function = node.client().cached(key=lambda: "f", near="f", shared=True, serializer=pickle)(lambda: Row())  # noqa: PLW0108
    function(), function()
    assert function() is function()


def test_a_result_that_is_too_large_to_share_is_decoded_once_for_each_hit(node):
    serializer = Mock(wraps=json)
    cached = node.client(near_bytes=32 << 10).cached(key=lambda: "f", near="f", shared=True, serializer=serializer)
    function = cached(lambda: [[]] * 300)
    function(), function(), function()
    serializer.reset_mock()
    with patch("gc.get_referents", None), patch("sys.getsizeof", None):
        assert node.is_local(function)
    assert serializer.loads.call_count == 1


# --- the stream's life --------------------------------------------------------------------------------


@pytest.mark.parametrize("end", [EOFError(), ConnectionResetError(), ValueError("nonsense")], ids=repr)
def test_no_copy_outlives_its_stream(node, cache, end):
    node.write(b"k", b"2")
    node.wait(0.01)
    node.stream.arrived.append(end)
    assert cache.get("k") == b"2"
    assert node.stream.is_closed
    assert not node.is_local(cache.get, "k")


def test_a_stream_that_the_node_ends_is_replaced_at_once_and_quietly(node, cache, caplog):
    for count in range(2, 5):
        node.run(0.75)
        node.stream.arrived.append(EOFError())
        cache.get("k")
        assert len(node.streams) == count
    assert warnings(caplog) == []


def test_one_failure_after_a_stream_that_worked_is_no_reason_to_warn(node, cache, caplog):
    node.run(10)
    cache.get("k")
    for seconds in (2.1, 0.25):
        node.wait(seconds)
        cache.get("k")
    assert [stream.is_closed for stream in node.streams] == [True, False]
    assert warnings(caplog) == []


def test_a_node_that_hangs_after_its_first_event_is_not_taken_for_a_proxy(node, cache, caplog):
    node.wait(2.1)
    cache.get("k")
    assert "node hangs" in caplog.text
    assert "proxy" not in caplog.text


@pytest.mark.parametrize("trouble", ["refused", "lasting", "silent", "short"])
def test_without_a_stream_there_is_one_warning_and_the_retries_back_off(node, caplog, trouble):
    node.refusal = ("no", trouble == "lasting") if trouble in ("refused", "lasting") else None
    cache = node.client()
    for _ in range(800):
        if trouble == "short":
            node.stream.arrived.append(EOFError())
        node.wait(0.25)
        cache._operations.near.find_key(b"k")
    pauses_s = [later - earlier for earlier, later in itertools.pairwise(node.dialed_s)]
    assert (pauses_s[0] < 3) == (trouble != "lasting")
    assert all(22 < pause_s < 33 for pause_s in pauses_s[-3:])
    assert len(set(pauses_s[-5:])) > 1
    assert len(warnings(caplog)) == 1
    assert cache.get("k") == b"1"


def test_after_a_recovery_the_next_trouble_is_reported_again(node, caplog):
    caplog.set_level(logging.INFO)
    node.refusal = "no", True
    cache, node.refusal = node.client(), None
    for seconds in (30, 10):
        node.run(seconds)
        cache.get("k")
    node.refusal = "no", True
    cache.close()
    cache.get("k")
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO", "WARNING"]


@pytest.mark.parametrize("interruption", ["close", "prefix", "timeout"])
def test_a_stream_that_opens_too_late_is_closed(node, interruption):
    waiting = []
    node.system = node.system._replace(begin=waiting.append)
    cache = node.client(near=["k"])
    near = cache._operations.near
    assert cache.get("k") == b"1", "nobody waits for the stream"
    {"close": cache.close, "prefix": lambda: near.follow(b"f"), "timeout": lambda: node.wait(OPEN_MAX_S)}[
        interruption
    ]()
    cache.get("k")
    for work in waiting:
        work()
    assert [stream.is_closed for stream in node.streams] == [True, False]


def test_a_forked_process_gets_its_own_stream_and_lock(node, cache, monkeypatch):
    near = cache._operations.near
    near._locks = {os.getpid(): None}
    monkeypatch.setattr(os, "getpid", lambda: 1)
    node.run()
    assert not node.is_local(cache.get, "k")
    assert [stream.is_closed for stream in node.streams] == [True, False]
    assert len(node.streams[0].arrived) == 1, "the parent's events are left to it"


def test_a_finalizer_at_exit_waits_neither_for_a_frozen_threads_lock_nor_for_a_new_thread(node, cache, monkeypatch):
    near = cache._operations.near
    near._locks = {os.getpid(): None}
    near._system = near._system._replace(begin=System().begin)
    monkeypatch.setattr(sys, "is_finalizing", lambda: True)
    monkeypatch.setattr(threading, "Thread", None)
    node.run()
    assert not node.is_local(cache.get, "k")
    cache.delete("k")
    cache.close()


def test_a_redirect_drops_all_copies_when_it_begins_and_ends(node, cache):
    with redirect("127.0.0.1:2"):
        assert not node.is_local(cache.get, "k")
        assert node.is_local(cache.get, "k")
    assert not node.is_local(cache.get, "k")


def test_a_client_that_is_dropped_takes_its_near_cache_along(node):
    gc.disable()
    try:
        count = len(caches())
        cache = Client("1", near=[""])
        assert len(caches()) == count + 1
        del cache
        assert len(caches()) == count
    finally:
        gc.enable()


# --- all rules together -------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 8)]])
def test_no_read_is_a_second_late_or_behind_an_own_write_or_past_a_ttl(seed):
    hits = 0
    for number in range(50 if seed else 6):
        play = Play(seed * 1000 + number)
        for _ in range(400):
            play.step()
        for cache in play.caches:
            near = cache._operations.near
            if copies := near._followed and near._followed.copies:
                assert copies.size_bytes == sum(item.size_bytes for item in copies._by_key.values()) <= near._bytes_max
        hits += play.hits
    assert hits > 200
