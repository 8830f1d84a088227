"""What the calls of the Django backend cost while all nodes hang, and how the outage ends. The time is virtual."""

import itertools
import pickle

import pytest
import redis

from tests.support.clients.model_cluster import HUNG, ModelCluster
from zephyr.client import Client, ClientError, OutcomeUnknownError, Stats, UnavailableError
from zephyr.client._routing.circuit_breaker import Outages
from zephyr.client._routing.health_probe import BRIEF_S
from zephyr.client.django import ZephyrCache
from zephyr.client.operations import TIMEOUT_S

LIMIT_S = 2.1 * TIMEOUT_S + 0.2
BRIEF_MAX_S = BRIEF_S + 0.02
READS = {
    "get": lambda cache: cache.get("k"),
    "get_many": lambda cache: cache.get_many("kl"),
    "ttl": lambda cache: cache.ttl("k"),
    "get_or_set": lambda cache: cache.get_or_set("k", 1),
}
IGNORED_WRITES = {
    "set": lambda cache: cache.set("k", 1),
    "set_many": lambda cache: cache.set_many({"k": 1}),
    "touch": lambda cache: cache.touch("k"),
    "persist": lambda cache: cache.persist("k"),
    "delete": lambda cache: cache.delete("k"),
    "delete_many": lambda cache: cache.delete_many("kl"),
    "delete_pattern": lambda cache: cache.delete_pattern("k*"),
}
RAISING_WRITES = {
    "add": lambda cache: cache.add("k", 1),
    "set nx": lambda cache: cache.set("k", 1, nx=True),
    "set xx": lambda cache: cache.set("k", 1, xx=True),
    "incr": lambda cache: cache.incr("k"),
    "incr_version": lambda cache: cache.incr_version("k"),
    "acquire": lambda cache: cache.lock("k").acquire(blocking=False),
}
CALLS = READS | IGNORED_WRITES | RAISING_WRITES


class Site(ModelCluster):
    """A backend whose client runs in the model. Values are the number of the node that has answered."""

    def __init__(self, monkeypatch, size=3, urls="addresses", **options):
        super().__init__(monkeypatch, size, urls)
        for module in ("locks", "django._tolerance"):
            monkeypatch.setattr(f"zephyr.client.{module}.monotonic_s", lambda: self.now_s)
        client = Client("1")
        client._operations, client._outages, client._run = self.client, Outages(self.client), self._run_one
        monkeypatch.setattr("zephyr.client.django.shared_client", lambda *_: client)
        self.cache, self.outages = ZephyrCache("", {"OPTIONS": options}), client._outages
        self.delay_of = None
        self.read(20)

    def _run_one(self, steps):
        [result] = self.run(steps)
        if isinstance(result, ClientError):
            raise result
        return result

    def _respond(self, send):
        self.request = send.request
        delay_s, response = super()._respond(send)
        if send.request.method == "DELETE" and hasattr(response, "status"):
            response = response._replace(body=b'{"existed": true}')
        return delay_s, response

    def answer_after(self, latency_s):
        self.latency_s = lambda _node: latency_s

    def timed(self, call):
        began_s = self.now_s
        try:
            result = CALLS.get(call, call)(self.cache)
        except ClientError as error:
            result = error
        return result, self.now_s - began_s


@pytest.fixture
def site(monkeypatch):
    return lambda *arguments, **options: Site(monkeypatch, *arguments, **{"ignore_exceptions": True} | options)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("call", CALLS)
def test_without_the_option_each_call_raises_within_the_bound_of_the_manual(site, size, call):
    hung = site(size, ignore_exceptions=False)
    hung.answer_after(HUNG)
    error, took_s = hung.timed(call)
    assert (isinstance(error, redis.ConnectionError), took_s < LIMIT_S) == (True, True), took_s
    was_sent = any(request.is_write for _, request in hung.requests)
    assert isinstance(error, OutcomeUnknownError if was_sent else UnavailableError)
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (type(copy).__name__, str(copy), copy.status) == (type(error).__name__, str(error), error.status)


@pytest.mark.parametrize("first", CALLS)
def test_an_outage_costs_one_long_wait_whichever_call_meets_it(site, first):
    for order in (list(CALLS), list(reversed(CALLS))):
        hung = site(3, "all.test")
        hung.answer_after(HUNG)
        assert hung.timed(first)[1] < LIMIT_S
        hung.requests.clear()
        for call in order:
            result, took_s = hung.timed(call)
            assert (isinstance(result, UnavailableError), took_s < BRIEF_MAX_S) == (call in RAISING_WRITES, True), call
        assert hung.timed(lambda cache: cache.clear())[1] < BRIEF_MAX_S
        assert [request for _, request in hung.requests if request.is_write and "probe" not in request.target] == []


@pytest.mark.smoke
@pytest.mark.parametrize("urls", ["addresses", "names", "all.test"])
def test_the_first_deletion_after_an_outage_takes_effect(site, urls):
    for first, pause_s, back in itertools.product(["get", "set"], [0, 0.1, 3], [{0, 1, 2}, {0}, {2}]):
        hung = site(3, urls)
        hung.answer_after(HUNG)
        hung.timed(first)
        hung.timed("set")
        hung.wait(pause_s)
        hung.latency_s = lambda node, back=back: 0.2 if node in back else HUNG
        hung.requests.clear()
        assert hung.timed("delete")[0] is True
        assert back & {node for node, request in hung.requests if request.target.startswith("/kv/%3A1%3Ak")}


def test_a_write_goes_on_for_its_whole_timeout_once_an_address_has_answered(site):
    hung = site()
    hung.answer_after(HUNG)
    hung.timed("set")
    hung.latency_s = lambda _node: 0.9 * TIMEOUT_S if hung.request.is_write else 0.001
    assert hung.timed("set")[0] is True


def test_a_brief_call_does_not_wait_for_a_cluster_that_refuses_connections(site):
    hung = site()
    hung.answer_after(HUNG)
    hung.timed("set")
    hung.statuses = dict.fromkeys(range(3))
    hung.wait(0.3)
    assert [hung.timed("set")[1] < 0.05 for _ in range(3)] == [True] * 3


def test_hits_are_served_while_only_writes_fail_even_by_slow_nodes(site):
    stuck = site()
    stuck.latency_s = lambda _node: HUNG if stuck.request.is_write else 2 * BRIEF_S
    assert stuck.timed("set")[0] is False
    stuck.wait(2)
    assert (stuck.outages.of_writes.is_open, stuck.timed("get")[0] in range(3)) == (True, True)


def test_a_write_that_is_abandoned_at_one_silent_node_opens_no_breaker(site):
    cluster = site()
    cluster.latency_s = lambda node: HUNG if node == 0 else 2 * BRIEF_S
    assert isinstance(cluster.timed("incr")[0], OutcomeUnknownError)
    assert (cluster.outages.cover("k"), cluster.timed("set")[0]) == (False, True)


@pytest.mark.parametrize("latency_s", [0.6, 2, 0.98 * TIMEOUT_S])
def test_nodes_that_answer_within_the_timeout_fail_no_call(site, latency_s):
    slow = site()
    slow.answer_after(latency_s)
    results = [slow.timed(call)[0] for call in ("set", "get", "delete", "add", "incr", "acquire") * 3]
    assert [result for result in results if result is False or not isinstance(result, int)] == []
    assert (slow.cache.stats().errors, slow.cache.stats().misses) == (0, 0)


@pytest.mark.smoke
def test_an_ignored_outage_counts_what_the_caller_was_given(site):
    hung = site()
    hung.answer_after(HUNG)
    for call in ("get", "get", "get_many", "ttl", "get_or_set", "set", "delete_many", "add", "acquire"):
        hung.timed(call)
    assert hung.cache.stats() == Stats(misses=5, errors=4)
