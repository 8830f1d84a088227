"""What a request costs while no address answers, and that it goes on while one does. The time is virtual."""

import functools
import itertools
import random

import pytest

from tests.support.clients.model_cluster import HUNG, ModelCluster
from zephyr.client import ClientError, OutcomeUnknownError, UnavailableError, UnreachableError
from zephyr.client.failover import CONNECT_SHARE, Failed, Pause
from zephyr.client.operations import RETRIES, TIMEOUT_S

LIMIT_S = 2.1 * TIMEOUT_S + 0.2
URLS = ["addresses", "names", "all.test"]
CALLS = {
    "get": lambda client: client.get("k"),
    "weak get": lambda client: client.get("k", r=1),
    "set": lambda client: client.set("k", "v"),
    "incr": lambda client: client.incr("n"),
    "request": lambda client: client.request("GET", "/scan"),
}


class Outage(ModelCluster):
    """Nodes in `unreachable` let connections time out, and those in `resetting` end them after 4 s."""

    unreachable = resetting = ()
    transfer_s = 0

    def _respond(self, send):
        node = int(send.address.rpartition(".")[2])
        if node in self.unreachable:
            return send.request.timeout_s * CONNECT_SHARE, Failed(send.url, TimeoutError())
        if node in self.resetting:
            return 4, Failed(send.url, ConnectionResetError(), was_sent=True)
        self.send = send
        delay_s, result = super()._respond(send)
        return delay_s + self.transfer_s * send.request.target.startswith("/kv/"), result

    def hang(self):
        self.latency_s = lambda _node: HUNG

    def call(self, name):
        return self.run(CALLS[name](self.client))[0]


@pytest.fixture
def model(monkeypatch):
    return functools.partial(Outage, monkeypatch)


@pytest.mark.parametrize("size", [1, 3, 20])
@pytest.mark.parametrize("urls", URLS)
@pytest.mark.parametrize(("call", "error"), [("get", UnavailableError), ("set", OutcomeUnknownError)])
def test_each_call_ends_after_twice_the_timeout_while_all_nodes_hang(model, size, urls, call, error):
    cluster = model(size, urls)
    cluster.read(40)
    cluster.hang()
    for pause_s in (0, 0, 3, 60):
        cluster.wait(pause_s)
        failure = cluster.call(call)
        assert (type(failure), "timed out" in str(failure)) == (error, True)
        assert 2 * TIMEOUT_S <= cluster.took_s < LIMIT_S


def test_a_write_that_ends_early_says_whether_it_was_sent(model):
    for call, hung, error in (
        ("incr", (), UnreachableError),
        ("set", (), UnreachableError),
        ("set", (0,), OutcomeUnknownError),
        ("incr", (1,), OutcomeUnknownError),
    ):
        cluster = model(9)
        cluster.hang()
        cluster.unreachable = set(range(9)) - set(hung)
        assert (type(cluster.call(call)), cluster.took_s < LIMIT_S) == (error, True)
        assert cluster.asked().total() == len(hung)


def test_a_dead_node_among_hung_ones_does_not_prolong_the_call(model):
    for dead in range(4):
        cluster = model(4)
        cluster.hang()
        cluster.statuses[dead] = None
        assert (type(cluster.call("get")), cluster.took_s < LIMIT_S) == (UnavailableError, True)


def test_lookups_that_hang_end_a_call_after_three_timeouts(model):
    cluster = model(20, "names")
    cluster.lookup_s = HUNG
    assert (type(cluster.call("get")), cluster.took_s < LIMIT_S + TIMEOUT_S) == (UnreachableError, True)


def test_after_a_false_alarm_an_outage_costs_one_timeout_more(model):
    cluster = model(3)
    cluster.latency_s = lambda _node: 2
    cluster.call("get")
    cluster.wait(10)
    cluster.hang()
    for limit_s in (LIMIT_S + TIMEOUT_S, LIMIT_S):
        assert (type(cluster.call("get")), cluster.took_s < limit_s) == (UnavailableError, True)


def test_an_outage_that_begins_after_an_answered_probe_ends_the_call_too(model):
    cluster = model(20)
    only_the_last_works(cluster, 0.001)
    cluster.later(TIMEOUT_S, cluster.hang)
    assert (type(cluster.call("set")), cluster.took_s < LIMIT_S + 2 * TIMEOUT_S) == (OutcomeUnknownError, True)


def test_callers_share_their_probes(model):
    cluster = model(3)
    cluster.hang()

    def call(delay_s):
        yield Pause(delay_s)
        began_s = cluster.now_s
        with pytest.raises(UnavailableError):
            yield from cluster.client.get("k")
        return cluster.now_s - began_s

    took_s = cluster.run(*(call(number / 5) for number in range(50)))
    assert 2 * TIMEOUT_S <= min(took_s) <= max(took_s) < LIMIT_S
    assert cluster.asked("/readyz").total() <= 8 * 4 + 3 * 2


def test_explicit_retries_a_flush_and_resets_keep_all_their_attempts(model):
    cluster = model(3, retries=RETRIES)
    cluster.hang()
    assert (type(cluster.call("set")), cluster.asked().total()) == (OutcomeUnknownError, 12)
    cluster = model(3)
    cluster.hang()
    assert (type(*cluster.run(cluster.client.flush("a"))), cluster.asked().total()) == (OutcomeUnknownError, 12)
    cluster = model(3)
    cluster.resetting = range(3)
    assert (type(cluster.call("get")), cluster.took_s > 12 * 4) == (UnavailableError, True)


# --- while some node answers: each of these changes a cluster at the start of a call ------------------


def only_the_last_works(cluster, latency_s):
    cluster.latency_s = lambda node: latency_s if node == cluster.size - 1 else HUNG


def only_the_last_is_reachable(cluster, latency_s):
    only_the_last_works(cluster, latency_s)
    cluster.unreachable = range(cluster.size - 1)


def the_last_is_too_slow_at_first(cluster, latency_s):
    only_the_last_works(cluster, latency_s + TIMEOUT_S)
    cluster.later(2.9 * TIMEOUT_S, lambda: only_the_last_works(cluster, 0.001))


def all_pause(cluster, latency_s):
    wakes_s = cluster.now_s + TIMEOUT_S + latency_s
    cluster.latency_s = lambda _node: max(0.001, wakes_s - cluster.now_s)


def all_connections_are_lost_for_a_while(cluster, latency_s):
    cluster.hang()
    cluster.later(latency_s, lambda: only_the_last_works(cluster, 0.001))


def all_are_overloaded(cluster, latency_s):
    """Probes draw from a sequence of their own, so that they do not change the luck of the attempts."""
    draws = [random.Random(latency_s + kind) for kind in range(2)]
    cluster.latency_s = lambda _node: draws[cluster.send.needs_new_connection].uniform(0.7, 2) * TIMEOUT_S


def only_probes_are_answered_at_first(cluster, latency_s):
    ends_s = cluster.now_s + 2.9 * TIMEOUT_S
    cluster.latency_s = lambda _node: latency_s if cluster.send.needs_new_connection or cluster.now_s > ends_s else HUNG


def a_transfer_is_slow_and_leaves_no_room_for_probes(cluster, latency_s):
    turns = itertools.chain([HUNG], itertools.repeat(latency_s))
    cluster.latency_s = lambda _node: next(turns) if cluster.send.request.target.startswith("/kv/") else HUNG
    cluster.transfer_s = 4 * TIMEOUT_S


def a_proxy_has_a_hung_backend(cluster, latency_s):
    stale = itertools.chain([True] * RETRIES, itertools.repeat(False))
    turns = itertools.cycle([HUNG, latency_s])
    cluster.latency_s = lambda _node: HUNG if not cluster.send.needs_new_connection and next(stale) else next(turns)


def lookups_are_slow(cluster, latency_s):
    only_the_last_works(cluster, 0.9 * TIMEOUT_S)
    cluster.lookup_s = latency_s


def the_name_moves(cluster, latency_s):
    cluster.latency_s = lambda node: latency_s if node == 99 else HUNG
    cluster.listed = [99]


FAULTS = [
    only_the_last_works,
    only_the_last_is_reachable,
    the_last_is_too_slow_at_first,
    all_pause,
    all_connections_are_lost_for_a_while,
    all_are_overloaded,
    only_probes_are_answered_at_first,
    a_transfer_is_slow_and_leaves_no_room_for_probes,
    a_proxy_has_a_hung_backend,
    lookups_are_slow,
    the_name_moves,
]


def completes(cluster, fault, call, latency_s, reads_before):
    cluster.read(reads_before)
    fault(cluster, latency_s)
    return not isinstance(cluster.call(call), ClientError)


def assert_nothing_is_lost(model, fault, cases):
    """An explicit `retries` waits for each address in each round, so it shows what can be completed."""
    possible = [case for case in cases if completes(model(*case[:2], retries=RETRIES), fault, *case[2:])]
    assert possible
    assert [case for case in possible if not completes(model(*case[:2]), fault, *case[2:])] == []


@pytest.mark.parametrize("fault", FAULTS)
def test_a_call_goes_on_while_some_node_answers(model, fault):
    assert_nothing_is_lost(model, fault, list(itertools.product([1, 5], ["all.test"], ["set"], [4.9], [1])))


@pytest.mark.nightly
@pytest.mark.parametrize("fault", FAULTS)
def test_a_call_of_any_kind_goes_on_while_some_node_answers(model, fault):
    cases = itertools.product([1, 3, 12], URLS, CALLS, [0.001, 4.9], [0, 20])
    assert_nothing_is_lost(model, fault, list(cases))


@pytest.mark.parametrize(("proxies", "backends"), [(1, 2), (1, 3), (2, 2), (2, 3), (3, 2)])
def test_probes_do_not_take_each_good_turn_of_a_proxy_with_a_hung_backend(model, proxies, backends):
    for call, timeout_s, latency_s in itertools.product(["get", "set"], [0.5, 1, 2, 3, 5], [0.001, 0.06, 0.2, 0.4]):
        cluster = model(proxies, timeout=timeout_s)
        turns = [itertools.cycle([HUNG] + [latency_s] * (backends - 1)) for _ in range(proxies)]
        cluster.latency_s = lambda proxy, turns=turns: next(turns[proxy])
        assert not isinstance(cluster.call(call), ClientError), (call, timeout_s, latency_s)
