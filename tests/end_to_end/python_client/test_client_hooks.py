"""The hook, the counters and the spans of both clients and of the Django backend, with the real SDK and real nodes."""

import asyncio
import contextlib
import dataclasses
import gc
import inspect
import logging
import random
import signal
import sys

import aiohttp
import pytest
from django.core.exceptions import ImproperlyConfigured
from opentelemetry import context
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from tests.support.clients.collector import collecting
from tests.support.clients.hanging_node import HangingNode
from tests.support.clients.lone_client import refusing_url, run
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.client import AsyncClient, Client, ConditionFailedError, RejectedError, Stats, UnreachableError
from zephyr.client.django import ZephyrCache
from zephyr.client.otel import Tracing

PRIVATE = "s3cret"
SITE = """
import sys
from django.conf import settings
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export

options = {"hook": "zephyr.client.otel.tracing", "timeout": 60}
backend = "zephyr.client.django.ZephyrCache"
settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": sys.argv[1], "OPTIONS": options}})
from django.core.cache import cache

cache.get("before the provider is set")
provider = TracerProvider()
exporter = export.ConsoleSpanExporter(formatter=lambda span: span.name + " ")
provider.add_span_processor(export.SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
cache.set("k", 1)
cache.get("k")
"""


class Recorder(list):
    """A hook that keeps the calls that have ended."""

    @contextlib.contextmanager
    def __call__(self, call):
        yield
        self.append(call)


class Traces:
    def __init__(self):
        self.provider, self._exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.hook = Tracing(tracer_provider=self.provider)
        self.span = self.provider.get_tracer("application").start_as_current_span

    def take(self):
        spans = self._exporter.get_finished_spans()
        self._exporter.clear()
        return spans


@pytest.fixture
def traces():
    return Traces()


def errors_of(spans):
    failed = [span for span in spans if span.status.status_code == StatusCode.ERROR]
    assert failed == [span for span in spans if "error.type" in span.attributes]
    return [(span.name.split()[0], span.kind, span.attributes["error.type"]) for span in failed]


async def done(result):
    return await result if inspect.isawaitable(result) else result


@pytest.fixture(params=[Client, AsyncClient])
async def connect(request, lone_node, cache):
    clients = []

    def make(urls=lone_node.http, **options):
        clients.append(request.param(urls, timeout=WAIT_MAX_S, **options))
        return clients[-1]

    yield make
    for client in clients:
        await done(client.close())


def cached(client, compute, **options):
    async def later(argument):
        return compute(argument)

    def now(argument):
        return compute(argument)

    return client.cached(key="f:{}".format, **options)(later if isinstance(client, AsyncClient) else now)


async def until_near(client, read):
    """Repeat a read until a copy has served it."""

    async def is_near():
        before = client.stats().near_hits
        await done(read())
        return client.stats().near_hits > before

    await until(is_near)


# --- the hook and the counters ---


@pytest.mark.smoke
async def test_the_hook_sees_each_operation_once_with_its_keys(connect):
    client = connect(hook=(calls := Recorder()))
    operations = [
        ("set", ("a", "1"), ("a",)),
        ("add", ("a", "2"), ("a",)),
        ("incr", ("a",), ("a",)),
        ("expire", ("a", 60), ("a",)),
        ("get", ("a",), ("a",)),
        ("get_entry", (b"a",), (b"a",)),
        ("lookup", ("b",), ("b",)),
        ("set_many", ({"b": "1", "c": "2"},), ("b", "c")),
        ("get_many", (iter("bd"),), ("b", "d")),
        ("delete_many", (iter("bc"),), ("b", "c")),
        ("get_or_set", ("e", lambda: b"1"), ("e",)),
        ("delete", ("e",), ("e",)),
        ("scan_page", ("a",), ("a",)),
        ("flush", ("z",), ("z",)),
        ("request", ("GET", "/readyz"), ()),
    ]
    for name, arguments, _ in operations:
        await done(getattr(client, name)(*arguments))
    assert [(call.operation, call.keys) for call in calls] == [(name, keys) for name, _, keys in operations]
    await done(client.delete_many(keys=iter("a")))
    assert (calls[-1].keys, await done(client.get_many(["a", "b", "c"]))) == (("a",), {})


@pytest.mark.parametrize("has_hook", [False, True])
async def test_a_client_counts_its_reads_and_those_of_its_functions(connect, has_hook):
    client = connect(hook=Recorder() if has_hook else None)
    function = cached(client, str)
    await done(client.set("a", ""))
    for read in (client.get, client.get_entry, client.lookup):
        await done(read("a"))
        await done(read("missing"))
    await done(client.get_many(["a", "a", "b", "c"]))
    assert client.stats() == Stats(hits=4, misses=5)
    for _ in range(3):
        await done(function(1))
        await done(client.get_or_set("made", lambda: b"1"))
    assert (function.stats(), client.stats()) == (Stats(2, 1, 1), Stats(8, 7, 2))
    del function
    gc.collect()
    assert (client.stats(), client._observer._of_functions) == (Stats(8, 7, 2), {})


@pytest.mark.parametrize("has_hook", [False, True])
async def test_each_kind_of_near_hit_is_counted_and_reported_once(connect, has_hook):
    calls = Recorder()
    client = connect(hook=calls if has_hook else None, near=["a", "b"])
    function = cached(client, str, near="f:")
    await done(client.set("a", "1"))
    reads = {
        "get": lambda: client.get("a"),
        "get_many": lambda: client.get_many(["a"]),
        "get_or_set": lambda: client.get_or_set("a", bytes),
        "cached": lambda: function(1),
    }
    for name, read in reads.items():
        await until_near(client, read)
        before = client.stats()
        calls.clear()
        await done(read())
        assert client.stats() == dataclasses.replace(before, hits=before.hits + 1, near_hits=before.near_hits + 1)
        seen = [(call.operation, call.stats, call.server) for call in calls]
        assert seen == [(name, Stats(hits=1, near_hits=1), None)] * has_hook
    for _ in range(3):  # The later ones find a copy of the miss.
        before = client.stats()
        assert await done(client.get("b")) is None
        assert client.stats() == dataclasses.replace(before, misses=before.misses + 1)


def fails_at_once(_call):
    raise RuntimeError


@contextlib.contextmanager
def fails_before(_call):
    raise RuntimeError
    yield


@contextlib.contextmanager
def fails_after(_call):
    yield
    raise RuntimeError


def breaks_a_header(call):
    call.headers["a"] = "b\r\nIf-Match: *"
    return contextlib.nullcontext()


@pytest.mark.parametrize("hook", [fails_at_once, fails_before, fails_after, breaks_a_header, id])
async def test_a_hook_that_fails_changes_no_result_and_warns_once(connect, hook, caplog):
    client = connect(hook=hook)
    await done(client.set("a", "text"))
    assert (await done(client.get("a")), await done(cached(client, str)(1))) == (b"text", "1")
    with pytest.raises(RejectedError):
        await done(client.incr("a"))
    assert [record.levelno for record in caplog.records if "hook" in record.message] == [logging.WARNING]


async def test_a_hook_cannot_swallow_an_error(connect):
    client = connect(hook=lambda _call: contextlib.suppress(Exception))
    with pytest.raises(ConditionFailedError):
        await done(client.set("a", "1", if_match="*"))
    with pytest.raises(TypeError, match="list of keys"):
        await done(client.delete_many("key"))


def test_a_time_limit_that_strikes_within_the_hook_reaches_the_caller():
    def strike(_number, _frame):
        raise TimeoutError

    before = signal.signal(signal.SIGUSR1, strike)
    try:
        with refusing_url() as nobody, pytest.raises(TimeoutError):
            Client(nobody, hook=lambda _call: signal.raise_signal(signal.SIGUSR1)).get("a")
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_a_hook_may_use_its_own_client(lone_node, cache):
    @contextlib.contextmanager
    def count(call):
        yield
        client.incr(call.operation)

    with Client(lone_node.http, hook=count, timeout=WAIT_MAX_S) as client:
        client.get("a")
    assert cache.get_many(["get", "incr"]) == {"get": b"1"}


# --- spans ---


async def test_spans_follow_the_conventions_for_database_clients(connect, traces, lone_node):
    client = connect(hook=traces.hook)
    with traces.span("view") as view:
        await done(client.set("a", "1"))
        await done(client.get_many(["a", "b"]))
        await done(client.get("b"))
        with pytest.raises(ConditionFailedError):
            await done(client.set("b", "1", if_match="*"))
    *spans, _ = traces.take()
    assert [span.name for span in spans] == ["set", "get_many", "get", "set"]
    assert {(span.kind, span.parent.span_id, span.status.status_code) for span in spans} == {
        (SpanKind.CLIENT, view.context.span_id, StatusCode.UNSET)
    }
    assert dict(spans[1].attributes) == {
        "db.system.name": "zephyrcache",
        "db.operation.name": "get_many",
        "db.namespace": "0",
        "db.operation.batch.size": 2,
        "db.response.status_code": "200",
        "server.address": "127.0.0.1",
        "server.port": int(lone_node.http.rpartition(":")[2]),
        "zephyr.hits": 1,
        "zephyr.misses": 1,
        "zephyr.near_hits": 0,
    }


async def test_spans_hold_no_key_and_no_value_even_after_errors(connect, traces):
    def fail(argument):
        raise LookupError(argument)

    client = connect(hook=traces.hook)
    await done(client.set(PRIVATE, PRIVATE))
    await done(client.request("GET", f"/kv/{PRIVATE}"))
    with pytest.raises(RejectedError):
        await done(client.incr(PRIVATE))
    with pytest.raises(LookupError, match=PRIVATE):
        await done(cached(client, fail)(PRIVATE))
    spans = traces.take()
    assert errors_of(spans) == [
        ("incr", SpanKind.CLIENT, "RejectedError"),
        ("cached", SpanKind.INTERNAL, "LookupError"),
    ]
    assert not [span.name for span in spans if PRIVATE in span.to_json()]


async def test_spans_name_keys_on_request_but_still_no_values(connect, traces):
    client = connect(hook=Tracing(keys=True, tracer_provider=traces.provider))
    await done(client.set_many(dict.fromkeys([b"\xff", "\udcfe", "k" * 999, *map(str, range(99))], PRIVATE)))
    [span] = traces.take()
    assert span.attributes["zephyr.keys"] == ("\\xff", "\\udcfe", "k" * 256, *map(str, range(29)))
    assert PRIVATE not in span.to_json()


async def test_an_outage_marks_the_span_of_a_function_that_has_worked_around_it(connect, traces):
    with refusing_url() as nobody:
        assert await done(cached(connect(nobody, hook=traces.hook), str)(1)) == "1"
    name = UnreachableError.__name__
    assert errors_of(traces.take()) == [("get", SpanKind.CLIENT, name), ("cached", SpanKind.INTERNAL, name)]


async def test_only_requests_get_database_spans_and_a_hook_is_still_called_once(connect, traces):
    @contextlib.contextmanager
    def both(call):
        with traces.hook(call), calls(call):
            yield

    def compute(argument):
        with traces.span("body"):
            return argument

    client, calls = connect(hook=both, near=["a"]), Recorder()
    function = cached(client, compute, near="f:")
    await done(function(1))
    *children, parent = traces.take()
    assert [(span.name, span.kind, span.attributes.get("db.response.status_code")) for span in children] == [
        ("get", SpanKind.CLIENT, "404"),
        ("set", SpanKind.CLIENT, "201"),
        ("body", SpanKind.INTERNAL, None),
        ("set", SpanKind.CLIENT, "204"),
    ]
    assert {span.parent.span_id for span in children} == {parent.context.span_id}
    assert (parent.kind, [call.operation for call in calls]) == (SpanKind.INTERNAL, ["cached"])
    await done(client.set("a", "1"))
    reads = [lambda: function(1), lambda: client.get("a"), lambda: client.get_many(["a"])]
    for read in (*reads, lambda: client.get_or_set("a", bytes)):
        await until_near(client, read)
        near = traces.take()[-1]
        assert (near.kind, sorted(near.attributes)) == (parent.kind, sorted(parent.attributes))
        assert (near.attributes["zephyr.near_hits"], "db.system.name" in near.attributes) == (1, False)


@pytest.mark.parametrize("has_session", [False, True])
async def test_instrumentation_is_suppressed_for_the_clients_requests_but_not_for_a_functions_body(
    lone_node, cache, traces, has_session, monkeypatch
):
    async def fetch():
        async with aiohttp.ClientSession() as own, own.get(f"http://{lone_node.http}/readyz"):
            return b"1"

    def instrumented(session, method, url, **options):
        if not context.get_value(context._SUPPRESS_INSTRUMENTATION_KEY):
            seen.append(str(url).rpartition("/")[2])
        return request(session, method, url, **options)

    seen, request = [], aiohttp.ClientSession._request
    monkeypatch.setattr(aiohttp.ClientSession, "_request", instrumented)
    async with (
        aiohttp.ClientSession() if has_session else contextlib.nullcontext() as session,
        AsyncClient(lone_node.http, session=session, hook=traces.hook, timeout=WAIT_MAX_S) as client,
    ):
        await client.get("a")
        await client.get_or_set("a", fetch)
        with pytest.raises(ZeroDivisionError):  # Its lease is released in the background.
            await client.get_or_set("b", lambda: 1 / 0)
    assert seen == ["readyz"]


async def test_the_reads_of_a_lock_do_not_count(connect):
    client = connect()
    lock = client.lock("lock", 60)
    assert [await done(lock.acquire()), await done(client.lock("lock").acquire(blocking=False))] == [True, False]
    for call in (lock.locked, lock.owned, lock.reacquire, lock.release, lock.locked):
        await done(call())
    assert client.stats() == Stats()


async def test_concurrent_tasks_keep_their_own_parents_and_a_cancelled_one_ends_its_span(lone_node, traces):
    async def view(name):
        with traces.span(name):
            await client.get_or_set(name, lambda: asyncio.sleep(0 if name != "slow" else WAIT_MAX_S, b"1"))

    async with AsyncClient(lone_node.http, hook=traces.hook, timeout=WAIT_MAX_S) as client:
        slow = asyncio.create_task(view("slow"))
        await asyncio.gather(*map(view, "abc"))
        slow.cancel()
        await asyncio.wait([slow])
    spans = traces.take()
    names = {span.context.span_id: span.name for span in spans}
    ours = [span for span in spans if span.name == "get_or_set"]
    assert sorted(names[span.parent.span_id] for span in ours) == ["a", "b", "c", "slow"]
    assert {span.status.status_code for span in ours} == {StatusCode.UNSET}


async def test_both_attempts_of_a_hedged_read_carry_the_same_traceparent(connect, traces, monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.hedging.Latency.silence_s", lambda *_: 0.01)
    requests, respond = [], HangingNode._respond
    monkeypatch.setattr(HangingNode, "_respond", lambda *given: (requests.append(given[2]), respond(*given)))
    with HangingNode(b"hung", None, "body") as hung, HangingNode(b"well") as well:
        assert await done(connect([hung.url, well.url], hook=traces.hook, shuffle=False).get("k")) == b"well"
    [span] = traces.take()
    header = f"traceparent: 00-{span.context.trace_id:032x}-{span.context.span_id:016x}-".encode()
    assert [header in request for request in requests if b"/kv/k" in request] == [True, True]
    assert span.attributes["server.port"] == well.server_address[1]


@pytest.mark.nightly
async def test_the_spans_of_nodes_are_children_of_the_clients_even_when_a_read_is_hedged(
    start_cluster, connect, traces
):
    with collecting() as (url, exported):
        cluster = await start_cluster(3, "--otlp-endpoint", url, etcd=False)
        first, *others = cluster.nodes
        client = connect([node.http for node in cluster.nodes], hook=traces.hook, shuffle=False)
        await done(client.set("k", "v"))
        await done(cached(client, str)(1))
        first.process.send_signal(signal.SIGSTOP)
        try:
            assert await done(client.get("k")) == b"v"
        finally:
            first.process.send_signal(signal.SIGCONT)
        for node in cluster.nodes:
            node.terminate()  # A node sends its remaining traces before it ends.
    written, *filled, _, read = traces.take()

    def below(span):
        parent = span.context.span_id.to_bytes(8)
        return sorted(child.name for child in exported if child.parent_span_id == parent)

    assert list(map(below, [written, *filled])) == [["put"], ["get"], ["put"], ["put"]]
    assert set(below(read)) == {"get"}
    assert f"127.0.0.1:{read.attributes['server.port']}" in [node.http for node in others]
    assert read.end_time - read.start_time < WAIT_MAX_S * 1e9, "it was hedged, and not retried after its timeout"


# --- Django ---


async def test_djangos_async_methods_keep_their_parent_in_the_thread_and_on_the_loop(lone_node, cache, traces):
    backend = ZephyrCache(lone_node.http, {"OPTIONS": {"hook": traces.hook, "near": True, "timeout": WAIT_MAX_S}})
    with traces.span("view") as view:
        await backend.aset("a", 1)
        await backend.aincr("a")
        await until_near(backend, lambda: backend.aget("a"))
        assert (await backend.aget_many(["a"]), await backend.ahas_key("a"), backend.get("a")) == ({"a": 2}, True, 2)
        await backend.adelete("a")
    backend._client.close()
    *spans, _ = traces.take()
    assert {span.parent.span_id for span in spans} == {view.context.span_id}
    assert [span.name for span in (*spans[:3], spans[-1])] == ["set", "incr", "get", "delete"]
    near = [span.name for span in spans if span.attributes.get("zephyr.near_hits")]
    assert (near, backend.stats().near_hits) == (["get", "get_many", "get", "get"], 4)


def test_a_value_that_fits_once_it_is_compressed_leaves_no_error(lone_node, cache, traces):
    backend = ZephyrCache(lone_node.http, {"OPTIONS": {"hook": traces.hook, "timeout": WAIT_MAX_S}})
    page = "<li>A product</li>" * 70_000
    assert [backend.set("a", page), backend.add("b", page), backend.set_many({"c": page})] == [True, True, []]
    assert errors_of(traces.take()) == []
    with pytest.raises(RejectedError):
        backend.set("a", random.Random(1).randbytes(1 << 20))
    assert errors_of(traces.take()) == [("set", SpanKind.CLIENT, "RejectedError")]


def test_the_backend_counts_no_read_that_a_write_depends_on(lone_node, cache):
    backend = ZephyrCache(lone_node.http, {"OPTIONS": {"hook": Recorder(), "timeout": WAIT_MAX_S}})
    assert [backend.get_or_set("k", "v"), backend.add("k", 1, 0), backend.incr_version("k")] == ["v", False, 2]
    with pytest.raises(TypeError):
        backend.incr("k", version=2)
    assert backend.stats() == Stats(misses=1)


@pytest.mark.nightly
def test_one_option_gives_a_django_site_its_spans(lone_node):
    assert run(sys.executable, "-c", SITE, lone_node.http).split() == ["set", "get"]


@pytest.mark.parametrize("hook", ["no.such.hook", "json.missing", "math.pi", "not a path", 3])
def test_a_hook_that_django_cannot_use_is_a_bad_setting(hook):
    with pytest.raises(ImproperlyConfigured, match="hook"):
        ZephyrCache("", {"OPTIONS": {"hook": hook}})


def test_backends_share_a_client_only_if_they_have_the_same_hook():
    one, other = Recorder(), Recorder()
    clients = [ZephyrCache("", {"OPTIONS": {"hook": hook}})._client for hook in (one, one, other)]
    assert clients[0] is clients[1] is not clients[2]
