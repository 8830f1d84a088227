"""What a client concludes from writes that wait, in virtual time."""

import functools
import itertools
import random

import pytest

from tests.support.clients.model_cluster import HUNG, ModelCluster
from zephyr.client import OutcomeUnknownError
from zephyr.client._routing.hedging import CALM_S
from zephyr.client.failover import PROBE_EVERY_S, REFRESH_S, Pause
from zephyr.client.operations import TIMEOUT_S


@pytest.fixture
def model(monkeypatch):
    return functools.partial(ModelCluster, monkeypatch)


def slow(cluster, node, latency_s=HUNG):
    cluster.latency_s = lambda other: latency_s if other == node else 0.001


def after(delay_s, steps):
    yield Pause(delay_s)
    return (yield from steps)


def write(cluster, count, **options):
    for _ in range(count):
        cluster.run(cluster.client.set("k", "v", **options))


@pytest.mark.parametrize("urls", ["addresses", "names", "all.test"])
@pytest.mark.parametrize("writes_before", [0, 20])
@pytest.mark.parametrize("callers", [1, 100])
def test_new_requests_avoid_a_hung_node_while_the_sent_writes_wait_for_it(model, urls, writes_before, callers):
    cluster = model(3, urls)
    write(cluster, writes_before)
    cluster.requests.clear()
    slow(cluster, 0)
    *sent, new = cluster.run(*(cluster.client.incr("n") for _ in range(callers)), after(0.5, cluster.client.incr("n")))
    assert ({type(error) for error in sent}, new) == ({OutcomeUnknownError}, 1)
    assert cluster.took_s == pytest.approx(TIMEOUT_S)
    assert (cluster.asked(), cluster.asked("/").total()) == ({0: callers, 1: 1}, callers + 3)


@pytest.mark.parametrize(("latency_s", "nodes"), [(TIMEOUT_S - 0.1, {0: 1}), (HUNG, {0: 1, 1: 1})])
def test_a_sent_write_is_neither_repeated_nor_given_up_before_its_timeout(model, latency_s, nodes):
    cluster = model(3)
    slow(cluster, 0, latency_s)
    assert cluster.run(cluster.client.set("k", "v")) == [""]
    assert (cluster.asked(), cluster.took_s) == (nodes, pytest.approx(min(latency_s, TIMEOUT_S), abs=0.01))


def test_a_node_that_answers_its_probe_keeps_its_clients(model):
    cluster = model(3)
    slow(cluster, 0, 2)
    cluster.later(0.01, lambda: slow(cluster, None))
    assert cluster.run(cluster.client.incr("n"), after(1, cluster.client.incr("n"))) == [0, 0]
    assert set(cluster.asked("/")) == {0}


@pytest.mark.parametrize("status", [None, 503])
def test_a_client_moves_only_to_a_node_that_answers(model, status):
    for size, expected in ((2, 0), (3, 2)):
        cluster = model(size)
        cluster.statuses[1] = status
        slow(cluster, 0, 3)
        assert cluster.run(cluster.client.incr("n"), after(1, cluster.client.incr("n"))) == [0, expected]


WEAKNESSES = {
    "default r": lambda cluster: cluster.settings.update(read_quorum=1),
    "default w": lambda cluster: cluster.settings.update(write_quorum=1),
    "w": lambda cluster: write(cluster, 1, w=1),
    "sloppy": lambda cluster: write(cluster, 1, sloppy=True),
    "unknown quorums": lambda cluster: cluster.bodies.update({"/cluster/routing": b'{"status": 404}'}),
}


@pytest.mark.parametrize("weakness", WEAKNESSES)
def test_a_client_whose_writes_may_be_weak_stays_with_a_silent_node(model, weakness):
    cluster = model(3)
    WEAKNESSES[weakness](cluster)
    slow(cluster, 0, 3)
    assert cluster.run(cluster.client.incr("n"), after(1, cluster.client.incr("n"))) == [0, 0]


@pytest.mark.parametrize(("options", "health_probes"), [({"retries": 3}, 0), ({}, 1)])
def test_a_client_with_one_address_checks_nothing(model, options, health_probes):
    cluster = model(3, "0.test", **options)
    slow(cluster, 0, 3)
    write(cluster, 50)
    assert cluster.asked("/") == {0: 50 + health_probes}


@pytest.mark.parametrize("history", ["one slow write", "all were slow", "another node has paused"])
def test_an_earlier_delay_hardly_delays_the_next_check(model, history):
    cluster = model(3)
    write(cluster, 10)
    if history == "another node has paused":
        slow(cluster, 0, 3)
        cluster.run(*(cluster.client.incr("n") for _ in range(20)))
    else:
        cluster.latency_s = lambda _node: 1.5
        write(cluster, 1 if history == "one slow write" else 40)
    slow(cluster, None)
    write(cluster, 12)
    [home] = cluster.run(cluster.client.incr("n"))
    slow(cluster, home, 3)
    assert cluster.run(cluster.client.incr("n"), after(0.6, cluster.client.incr("n")))[1] != home


def test_a_forked_process_does_not_wait_for_the_check_of_its_parent(model, monkeypatch):
    cluster = model(3)
    slow(cluster, 0, 3)
    watch = next(cluster.client.incr("n")).hedge.steps()
    cluster.wait(0.3)
    next(watch)  # The check that this begins has no thread in the child.
    cluster.wait(0.01)
    monkeypatch.setattr("zephyr.client._routing.write_watch.os", type("Child", (), {"getpid": lambda: -1}))
    assert cluster.run(cluster.client.incr("n"), after(0.5, cluster.client.incr("n"))) == [0, 1]


def test_a_silent_node_stays_behind_one_that_was_down_when_nodes_are_picked_anew(model):
    cluster = model(3)
    slow(cluster, 0)
    cluster.statuses[1] = None
    cluster.read(1)
    cluster.wait(REFRESH_S + PROBE_EVERY_S)
    cluster.read(1)
    cluster.statuses = {2: None}
    assert cluster.run(cluster.client.incr("n")) == [1]


def test_asking_for_the_order_changes_nothing(model):
    cluster = model(3)
    cluster.statuses[0] = None
    cluster.read(1)
    view = cluster.client.nodes.table.view()
    assert [(node.ip[-1], node.has_failed) for node in view.addresses] == [("1", False), ("2", False), ("0", True)]
    assert cluster.client.nodes.table.view() is view


@pytest.mark.parametrize(
    ("callers", "latencies_s"),
    list(itertools.product([4, 32], [[0.3], [1.5], [4.9], [0.2, 0.5, 1.5, 4], [0.001] * 3 + [1]])),
    ids=str,
)
def test_slow_nodes_get_at_most_a_tenth_more_requests_and_no_write_fails(model, callers, latencies_s):
    cluster, rng, count = model(5, retries=0), random.Random(1), 128 // callers
    write(cluster, 10)
    cluster.requests.clear()
    cluster.latency_s = lambda _node: rng.choice(latencies_s)

    def writes():
        for _ in range(count):
            yield from cluster.client.incr("n")

    assert cluster.run(*(writes() for _ in range(callers))) == [None] * callers
    assert cluster.asked().total() == count * callers
    assert cluster.asked("/").total() <= 1.1 * count * callers


@pytest.mark.parametrize(("latencies_s", "gap_s"), [([0.2, 0.5, 1.5, 4], 0), ([0.2, 0.5, 1.5, 4], 20), ([0.2, 3], 90)])
def test_a_rare_writer_to_slow_nodes_sends_at_most_a_tenth_more_requests(model, latencies_s, gap_s):
    cluster, rng, count = model(5), random.Random(1), 150
    cluster.latency_s = lambda _node: rng.choice(latencies_s)
    for _ in range(count):
        cluster.run(after(gap_s, cluster.client.incr("n")))
    assert cluster.asked("/").total() <= 1.1 * count


def test_a_rare_writer_checks_promptly_again_after_a_calm_minute(model):
    cluster = model(3)
    for _ in range(5):
        write(cluster, 3)
        [home] = cluster.run(after(CALM_S, cluster.client.incr("n")))
        slow(cluster, home, 3)
        assert cluster.run(cluster.client.incr("n"), after(0.6, cluster.client.incr("n")))[1] != home
        slow(cluster, None)
