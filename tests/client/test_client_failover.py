"""Failover, retries and connections of both clients, against scripted servers."""

import asyncio
import contextlib
import socket
import ssl
import subprocess
import sys
import threading
from unittest.mock import Mock

import aiohttp
import pytest

from tests.support.cli.scripted_node import StandIn, server_tls
from tests.support.clients.both_clients import CLIENTS
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    ClientError,
    OutcomeUnknownError,
    RejectedError,
    Response,
    UnavailableError,
    UnreachableError,
)
from zephyr.client._io.lookups import Lookups
from zephyr.client._io.pool import Pool
from zephyr.client.failover import (
    JITTER,
    PROBE,
    REFRESH_S,
    REFRESH_WAIT_S,
    Background,
    Failed,
    Pause,
    Probe,
    Resolve,
    Send,
)
from zephyr.client.operations import TIMEOUT_S, Operations

IDEMPOTENT = {
    "get": lambda cache: cache.get("k"),
    "set": lambda cache: cache.set("k", "v"),
    "delete": lambda cache: cache.delete("k"),
    "expire": lambda cache: cache.expire("k", 5),
    "flush": lambda cache: cache.flush("k"),
}
AT_MOST_ONCE = {
    "incr": lambda cache: cache.incr("k"),
    "add": lambda cache: cache.add("k", "v"),
    "swap": lambda cache: cache.set("k", "v", if_match='"1"'),
    "unlock": lambda cache: cache.delete("k", if_match='"1"'),
    "extend": lambda cache: cache.expire("k", 5, if_match='"1"'),
}
INCONCLUSIVE = pytest.mark.parametrize(("status", "is_node"), [(None, True), (504, True), (502, False), (503, False)])


@pytest.fixture(autouse=True)
def only_failover(monkeypatch):
    """The scripts have no answer for a refresh, or for a hedge on a busy machine. `test_client_routing` covers both."""
    monkeypatch.setattr("zephyr.client._routing.hedging.Latency.silence_s", lambda *_: NEVER_S)
    monkeypatch.setattr("zephyr.client._routing.router.READS_PER_REFRESH", float("inf"))


@pytest.fixture
def serve():
    with contextlib.ExitStack() as stack:
        yield lambda **options: stack.enter_context(contextlib.closing(StandIn(keep_alive=True, **options)))


@pytest.fixture(params=CLIENTS)
async def connect(request):
    async with contextlib.AsyncExitStack() as stack:

        def make(*urls, **options):
            return stack.push_async_exit(request.param(urls, **{"shuffle": False, "timeout": WAIT_MAX_S, **options}))

        yield make


@INCONCLUSIVE
async def test_an_idempotent_request_with_an_unknown_outcome_goes_to_the_next_node(status, is_node, serve, connect):
    first, second = serve(), serve()
    for operation in IDEMPOTENT.values():
        first.will_answer(status, is_node=is_node)
        second.will_answer(200)
        await operation(connect(first.url, second.url))
    assert len(first.requests) == len(second.requests) == len(IDEMPOTENT)


@INCONCLUSIVE
async def test_an_update_with_an_unknown_outcome_is_never_sent_again(status, is_node, serve, connect):
    first, second = serve(), serve()
    for operation in AT_MOST_ONCE.values():
        cache = connect(first.url, second.url)
        first.will_answer(200)
        await cache.get("k")  # HTTP libraries like to repeat a request that failed on a reused connection.
        first.will_answer(status, is_node=is_node)
        with pytest.raises(OutcomeUnknownError):
            await operation(cache)
    assert (len(first.requests), second.requests) == (2 * len(AT_MOST_ONCE), [])


@pytest.mark.parametrize("status", [408, 409, 429, 503])
async def test_an_update_that_was_not_applied_moves_to_the_next_node_and_stays(status, serve, connect):
    first, second = serve(), serve()
    first.will_answer(status, {"retryable": True}, Retry_After="0")
    cache = connect(first.url, second.url)
    for number in (1, 2):
        second.will_answer(200, number)
        assert await cache.incr("k") == number
    assert len(first.requests) == len(second.connections) == 1


@pytest.mark.smoke
async def test_a_later_refusal_does_not_hide_that_a_write_may_be_applied(serve, connect):
    node = serve()
    node.will_answer(None)
    node.will_answer(503)
    with pytest.raises(OutcomeUnknownError):
        await connect(node.url, retries=1).set("k", "v")
    assert not node.answers


@pytest.mark.parametrize(
    ("status", "is_node", "kind"),
    [(401, True, AccessDeniedError), (409, True, RejectedError), (404, True, RejectedError), (404, False, ClientError),
     (200, False, ClientError), (302, False, ClientError)],
)  # fmt: skip
async def test_a_refusal_or_a_strangers_response_is_neither_retried_nor_a_miss(status, is_node, kind, serve, connect):
    node = serve()
    node.will_answer(status, is_node=is_node, Location=node.url)
    with pytest.raises(kind):
        await connect(node.url).get("k")
    assert len(node.requests) == 1


@pytest.mark.parametrize("method", ["get_many", "set_many", "delete_many"])
async def test_a_key_that_fails_in_its_batch_and_then_alone_is_an_error(method, serve, connect):
    node = serve()
    node.will_answer(200, [{"status": 503}])
    node.will_answer(503)
    with pytest.raises(UnavailableError):
        await getattr(connect(node.url, retries=0), method)({"k": "v"})


def steps_until_unavailable(respond, **options):
    """Run a read without I/O. Return its pauses and the number of its attempts."""
    steps, seen, result = Operations("1,2", **options).get("k"), [], None
    with contextlib.suppress(UnavailableError):
        while True:
            seen.append(step := steps.send(result))
            result = None if isinstance(step, Pause) else respond(step)
    pauses = [step.seconds for step in seen if isinstance(step, Pause)]
    return pauses, len(seen) - len(pauses)


@pytest.mark.parametrize(
    ("status", "retry_after", "pause_count", "attempts"), [(429, 2, 2, 3), (429, 60, 0, 1), (503, 1, 1, 4)]
)
def test_retry_after_is_honoured_within_the_budgets(status, retry_after, pause_count, attempts):
    response = Response(status, {"retry-after": str(retry_after), "x-zephyr-coordinator": "n1"}, b"")
    pauses, sent = steps_until_unavailable(lambda _: response)
    assert (len(pauses), sent) == (pause_count, attempts)
    assert all(retry_after <= pause <= retry_after * (1 + JITTER) for pause in pauses)


def test_a_cluster_that_is_down_fails_without_a_pause():
    assert steps_until_unavailable(lambda step: Failed(step.url, ConnectionRefusedError())) == ([], 2)


def test_a_short_timeout_gives_the_node_a_shorter_deadline():
    assert next(Operations("1", timeout=0.5).set("k", "v")).request.target == "/kv/k?timeout=0.2"


async def test_a_name_stands_for_all_its_addresses_and_follows_dns(serve, connect, monkeypatch, tmp_path):
    tls, ca = server_tls(tmp_path, "cache.test")
    first = serve(tls=tls)
    port = first.server.server_port
    second, third = (serve(tls=tls, address=(f"127.0.0.{number}", port)) for number in (2, 3))
    addresses, real = ["127.0.0.1", "127.0.0.2"], socket.getaddrinfo

    def resolve(host, *arguments, **options):
        if not (hosts := addresses if host == "cache.test" else [host]):
            raise socket.gaierror
        return [found for address in hosts for found in real(address, *arguments, **options)]

    monkeypatch.setattr("socket.getaddrinfo", resolve)
    cache = connect(f"https://cache.test:{port}", ca=ca)
    first.will_answer(503)
    second.will_answer(200, b"2")
    assert await cache.get("k") == b"2"
    assert second.requests[0][3]["Host"] == f"cache.test:{port}"
    for addresses[:], failing in ((["127.0.0.3"], (first, second)), ([], (third,))):
        for node in failing:
            node.will_answer(None)
        third.will_answer(200, b"3")
        assert await cache.get("k") == b"3"


async def test_a_token_is_sent_only_to_a_verified_server(serve, connect, tmp_path, monkeypatch):
    tls, ca = server_tls(tmp_path, "localhost")
    node = serve(tls=tls)
    monkeypatch.setenv("ZEPHYR_TOKEN", "secret\r\n")
    named = node.url.replace("127.0.0.1", "localhost")
    for cache in (connect(named), connect(node.url, ca=ca)):
        with pytest.raises(UnreachableError, match="CERTIFICATE_VERIFY_FAILED"):
            await cache.incr("k")
    node.will_answer(200, 1)
    await connect(named, ca=ca).incr("k")
    assert [request[3]["Authorization"] for request in node.requests] == ["Bearer secret"]


def test_a_connection_that_the_node_has_closed_is_not_reused(serve):
    node = serve()
    with Client(node.url, timeout=WAIT_MAX_S) as cache:
        for number in (1, 2):
            node.will_answer(200, number)
            assert cache.incr("k") == number
            node.connections[-1].shutdown(socket.SHUT_RDWR)


def test_a_pool_hands_out_no_connection_of_another_process(monkeypatch):
    pool, connection = Pool(), Mock(has_ended=lambda: False)
    monkeypatch.setattr("zephyr.client._io.pool.monotonic_s", lambda: 0.0)
    pool.give("node", connection)
    assert pool.take("node") is connection
    pool.give("node", connection)
    monkeypatch.setattr("zephyr.client._io.pool.os", Mock(getpid=lambda: -1))
    assert pool.take("node") is None


def test_a_pool_can_be_used_while_it_polls_or_closes_a_connection():
    """Under gevent, both let another greenlet of the same thread run."""
    pool, taken, spare = Pool(), [], Mock(has_ended=lambda: False)
    ended = Mock(has_ended=lambda: not taken.append(pool.take("node")), close=lambda: taken.append(pool.take("node")))
    pool.give("node", spare)
    pool.give("node", ended)
    thread = threading.Thread(target=lambda: taken.append(pool.take("node")), daemon=True)
    thread.start()
    thread.join(WAIT_MAX_S)
    assert taken == [spare, None, None]


def test_a_forked_process_opens_its_own_connection_and_no_server_code_is_imported(serve):
    node = serve()
    for _ in range(3):
        node.will_answer(200)
    program = f"""
import os, sys
from zephyr.client import Client
cache = Client("{node.url}")
cache.get("k")
if not os.fork():
    cache.get("k")
    sys.exit()
os.wait()
cache.get("k")
assert "asyncio" not in sys.modules
from zephyr.client import AsyncClient
assert not {{"grpc", "uvloop", "click", "zephyr.node"}} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert (len(node.requests), len(node.connections)) == (3, 2)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda _: Client([]), "at least one URL"),
        (lambda _: Client("redis://me:fish@h"), "HOST:PORT"),
        (lambda _: Client("1", token="app read fish"), "without its name"),  # noqa: S106
        (lambda _: Client("1", timeout=0), "above 0"),
        (lambda _: Client("1", timeout=None), "above 0"),
        (lambda _: Client("https://h", ca=__file__), "no PEM certificate"),
        (lambda cache: cache.delete(""), "key is empty"),
        (lambda cache: cache.set("k", 5), "not int"),
        (lambda cache: cache.set("k", "v", if_match=""), "cannot be empty"),
        (lambda cache: cache.set("k", "v", content_type="a\r\n b"), "line break"),
        (lambda cache: cache.flush(None), "not NoneType"),
        (lambda cache: cache.delete_many("key"), "list of keys"),
    ],
)
def test_an_unusable_argument_is_explained_and_nothing_is_sent(call, message, serve):
    node = serve()
    with pytest.raises((ValueError, TypeError), match=message) as caught:
        call(Client(node.url))
    assert "fish" not in str(caught.value)
    assert not node.connections


@pytest.mark.parametrize("failure", [None, 503])
async def test_a_failed_node_gets_only_probes_until_it_has_answered_one(failure, serve, connect, monkeypatch):
    clock_s = [0.0]
    monkeypatch.setattr("zephyr.client.failover.monotonic_s", lambda: clock_s[0])
    monkeypatch.setattr("zephyr.client.failover.PROBE", PROBE._replace(timeout_s=NEVER_S))
    sick, well = serve(), serve()
    monkeypatch.setattr(
        "zephyr.client.failover._RANDOM.sample", lambda urls, _: sorted(urls, key=lambda url: str(url) == well.url)
    )
    cache = connect(sick.url, well.url, shuffle=True)

    async def read_later():
        clock_s[0] += REFRESH_S
        well.will_answer(200, b"well")
        return await cache.get("k")

    for count in (1, 2, 3):
        sick.will_answer(failure)
        assert await read_later() == b"well"
        await until(lambda count=count: len(sick.requests) == count)
    assert [request[1] for request in sick.requests] == ["/kv/k", "/readyz", "/readyz"]

    async def is_back():
        for _ in ("a probe", "a read"):
            sick.will_answer(200, b"back")
        return await read_later() == b"back"

    await until(is_back)


class Scripted:
    """A client without I/O, whose shuffles favour one address, and whose probes wait for the test."""

    def __init__(self, urls, monkeypatch):
        self.operations, self.probes = Operations(urls), []
        self.favourite, self.now_s, self.background = "127.0.0.1", 0, None
        self.waits_s = []
        """How long a request would have waited for each lookup."""
        self.dns = ["127.0.0.1", "127.0.0.2"]
        monkeypatch.setattr("zephyr.client.failover.monotonic_s", lambda: self.now_s)
        monkeypatch.setattr(
            "zephyr.client.failover._RANDOM.sample",
            lambda items, _: sorted(items, key=lambda item: self.favourite not in str(item)),
        )

    def read(self):
        """Return the address that gets a read."""
        steps = self.operations.get("k")
        send = self.next_send(steps)
        with pytest.raises(StopIteration):
            steps.send(answer(200))
        return send.address

    def next_send(self, steps):
        result = None
        while not isinstance(step := steps.send(result), Send):
            result = None
            if isinstance(step, Resolve):
                self.waits_s.append(step.wait_s if steps is not self.background else 0)
                result = self.dns or Failed(step.url, socket.gaierror())
            elif isinstance(step, Background):
                self.background = step.steps
                with pytest.raises(StopIteration):
                    self.next_send(step.steps)
            else:
                assert isinstance(step, Probe)
                self.probes.append(step)
        return step


def answer(status):
    return Response(status, {"x-zephyr-coordinator": "n1"}, b"")


@pytest.mark.parametrize("urls", ["127.0.0.1,127.0.0.2", "cache.test", "127.0.0.1,cache.test"])
@pytest.mark.parametrize("status", [200, 503, None])
def test_a_client_moves_to_a_node_that_it_picks_anew_only_after_a_good_probe(urls, status, monkeypatch):
    client = Scripted(urls, monkeypatch)
    assert (client.read(), client.probes) == ("127.0.0.1", [])
    client.now_s += REFRESH_S
    assert (client.read(), client.probes) == ("127.0.0.1", [])
    client.now_s += REFRESH_S
    client.favourite = "127.0.0.2"
    if urls.endswith(",cache.test"):
        client.favourite, client.dns = "cache.test", ["127.0.0.2"]
    assert client.read() == client.read() == "127.0.0.1"
    [probe] = client.probes
    assert (probe.send.address, probe.send.request) == ("127.0.0.2", PROBE)
    probe.done(Failed(probe.send.url, TimeoutError(), was_sent=True) if status is None else answer(status))
    assert client.read() == ("127.0.0.2" if status == 200 else "127.0.0.1")
    client.now_s += REFRESH_S
    assert client.read() == ("127.0.0.2" if status == 200 else "127.0.0.1")


@pytest.mark.parametrize(("dns", "address"), [([], "127.0.0.1"), (["127.0.0.3"], "127.0.0.3")])
def test_a_client_stays_while_dns_fails_but_leaves_an_address_that_it_no_longer_has(dns, address, monkeypatch):
    client = Scripted("cache.test", monkeypatch)
    client.read()
    client.now_s, client.dns = REFRESH_S, dns
    assert (client.read(), client.read(), client.probes) == (address, address, [])
    assert client.waits_s == [TIMEOUT_S, 0, REFRESH_WAIT_S][: 2 if dns else 3]


class SlowDns:
    """Resolves names under `.test` to loopback, but only while `answers` is set."""

    def __init__(self, monkeypatch):
        self.answers, self.asked, self._real = threading.Event(), [], socket.getaddrinfo
        monkeypatch.setattr("socket.getaddrinfo", self.resolve)

    def resolve(self, host, *arguments, **options):
        if host.endswith(".test"):
            self.asked.append(host)
            assert self.answers.wait(NEVER_S)
        return self._real("127.0.0.1", *arguments, **options)


@pytest.fixture
def dns(monkeypatch):
    slow = SlowDns(monkeypatch)
    yield slow
    slow.answers.set()


async def test_a_request_gives_up_on_silent_dns_and_all_callers_share_one_lookup(dns, connect):
    cache = connect("cache.test", timeout=0.05)
    for _ in range(3):
        with pytest.raises(UnreachableError, match="the DNS lookup timed out"):
            await asyncio.wait_for(cache.get("k"), WAIT_MAX_S)
    assert await cache.get_or_set("k", lambda: "computed") == b"computed"
    await until(lambda: dns.asked)
    assert dns.asked == ["cache.test"]


def test_an_answer_of_dns_counts_although_nobody_waits_for_it_any_longer(dns):
    operations = Operations("cache.test", timeout=0.01)
    lookup, _ = Lookups().join(next(operations.get("k")))
    dns.answers.set()
    lookup.result(WAIT_MAX_S)
    assert next(operations.get("k")).address == "127.0.0.1"


def test_a_cached_call_spends_one_timeout_on_any_number_of_silent_names(monkeypatch):
    now_s = 0
    monkeypatch.setattr("zephyr.client.failover.monotonic_s", lambda: now_s)
    steps, result = Operations("a.test,b.test,c.test,d.test", timeout=1).send_by(1, "GET", "k", {}), None
    with contextlib.suppress(UnreachableError):
        while True:
            step = steps.send(result)
            now_s, result = now_s + step.wait_s, Failed(step.url, socket.gaierror())
    assert now_s == 1


async def test_known_addresses_outlive_silent_dns_and_a_failure_of_their_node(dns, serve, connect, monkeypatch):
    monkeypatch.setattr("zephyr.client.failover.REFRESH_S", 0)
    monkeypatch.setattr("zephyr.client.failover.CONNECT_SHARE", 1e-6)
    node = serve()
    cache = connect(f"cache.test:{node.server.server_port}", timeout=NEVER_S)
    dns.answers.set()
    for statuses in ([200], [200], [503, 200], [200]):
        for status in statuses:
            node.will_answer(status, b"v")
        assert await asyncio.wait_for(cache.get("k"), WAIT_MAX_S) == b"v"
        dns.answers.clear()


async def test_both_clients_join_repeated_headers(serve, connect):
    node = serve()
    node.will_answer(200, Cache_Control="private", cache_control="max-age=5")
    assert (await connect(node.url).request("GET", "/kv/k")).headers["cache-control"] == "private, max-age=5"


async def test_a_probe_of_a_hung_node_delays_no_request(serve, connect, monkeypatch):
    monkeypatch.setattr("zephyr.client.failover.PROBE_EVERY_S", 0)
    monkeypatch.setattr("zephyr.client.failover.PROBE", PROBE._replace(timeout_s=NEVER_S))
    well = serve()
    with socket.socket() as hung:
        hung.bind(("127.0.0.1", 0))
        cache = connect(f"127.0.0.1:{hung.getsockname()[1]}", well.url)
        well.will_answer(200)
        await cache.get("k")
        hung.listen()
        well.will_answer(200, b"v")
        assert await asyncio.wait_for(cache.get("k"), WAIT_MAX_S) == b"v"
        hung.settimeout(WAIT_MAX_S)
        with (await asyncio.to_thread(hung.accept))[0] as probed:
            assert (await asyncio.to_thread(probed.recv, 11)) == b"GET /readyz"


async def test_a_given_session_keeps_its_authorities_and_middlewares(serve, tmp_path):
    tls, ca = server_tls(tmp_path)
    node = serve(tls=tls)

    async def label(request, send):
        request.headers["X-Trace"] = "7"
        return await send(request)

    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ca))
    async with aiohttp.ClientSession(connector=connector, middlewares=[label]) as session:
        node.will_answer(200, b"v")
        assert await AsyncClient(node.url, session=session).get("k") == b"v"
        with pytest.raises(UnreachableError, match="CERTIFICATE_VERIFY_FAILED"):
            await AsyncClient(node.url, session=session, ca=ssl.create_default_context()).get("k")
    assert [request[3]["X-Trace"] for request in node.requests] == ["7"]
