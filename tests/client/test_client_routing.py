"""Which nodes get a client's reads: hedges, their budget, and owners. The time is virtual."""

import functools
import itertools
import random

import pytest

from tests.support.clients.model_cluster import HUNG, ModelCluster, slot_map
from zephyr.client import OutcomeUnknownError, Response
from zephyr.client._routing.topology import slot_of
from zephyr.client.failover import PROBE_EVERY_S, REFRESH_S
from zephyr.client.operations import TIMEOUT_S
from zephyr.ring.slots import key_slot

URLS = pytest.mark.parametrize("urls", ["addresses", "names", "all.test"])


@pytest.fixture
def model(monkeypatch):
    return functools.partial(ModelCluster, monkeypatch)


def slow(cluster, node, latency_s=HUNG):
    cluster.latency_s = lambda other: latency_s if other == node else 0.001


def reaches_owners(cluster):
    return all(node in cluster.owners(key) for key, node in cluster.read(40).items())


@URLS
@pytest.mark.parametrize("shuffle", [True, False])
@pytest.mark.parametrize("reads_before", [0, 40])
@pytest.mark.parametrize("callers", [1, 100])
def test_no_reader_waits_for_a_hung_node_and_later_requests_avoid_it(model, urls, shuffle, reads_before, callers):
    cluster = model(3, urls, shuffle=shuffle)
    cluster.read(reads_before)
    slow(cluster, 0)
    assert cluster.run(*(cluster.client.get("k") for _ in range(callers))) == [b"1"] * callers
    assert cluster.took_s < 0.35
    cluster.requests.clear()
    cluster.run(cluster.client.incr("n"), cluster.client.get("k"))
    assert cluster.asked() == {1: 2}


def test_a_miss_a_batch_and_the_read_of_a_cached_function_are_hedged_too(model):
    for status, read, is_right in (
        (404, lambda client: client.get("k"), lambda found: found is None),
        (200, lambda client: client.get_many(["k"]), lambda found: found == {"k": b"v"}),
        (200, lambda client: client.send_by(HUNG, "GET", "k", {}), lambda found: found.body == b"1"),
    ):
        cluster = model(3)
        cluster.statuses[1] = status
        slow(cluster, 0)
        assert is_right(*cluster.run(read(cluster.client)))
        assert cluster.took_s < 0.35


@pytest.mark.parametrize("status", [None, 400, 401, 409, 429, 500, 503, 504])
def test_an_error_of_the_second_attempt_neither_ends_the_first_nor_hides_a_third_node(model, status):
    for size, expected in ((2, b"0"), (3, b"2")):
        cluster = model(size, retries=0)
        cluster.statuses[1] = status
        slow(cluster, 0, TIMEOUT_S - 0.1)
        assert cluster.run(cluster.client.get("k")) == [expected]
    cluster = model(2, retries=0)
    cluster.statuses[1] = status
    slow(cluster, 0, 1)
    assert (cluster.run(cluster.client.get_many(["k"])), cluster.asked()) == ([{"k": b"v"}], {})


def test_a_scan_does_not_wait_for_a_hung_home_node(model):
    cluster = model(3)
    cluster.bodies["/scan?limit=1000"] = b'{"keys": ["k"], "cursor": null}'
    slow(cluster, 0)
    assert (cluster.run(cluster.client.scan_page()), cluster.took_s < 0.5) == ([([b"k"], None)], True)


def test_a_write_and_a_plain_request_keep_their_timeout(model):
    for send, kind in ((lambda c: c.incr("k"), OutcomeUnknownError), (lambda c: c.request("GET", "/kv/k"), Response)):
        cluster = model(3)
        slow(cluster, 0)
        assert isinstance(*cluster.run(send(cluster.client)), kind)
        assert cluster.took_s >= TIMEOUT_S


@pytest.mark.parametrize("callers", [4, 64])
@pytest.mark.parametrize("latencies_s", [[0.3], [4.9], [0.2, 0.5, 1.5, 4], [0.001] * 3 + [1]], ids=str)
@pytest.mark.parametrize("size", [3, 10])
def test_slow_nodes_get_at_most_a_tenth_more_reads_and_none_fails(model, callers, latencies_s, size):
    cluster, rng, count = model(size, retries=0), random.Random(1), 640 // callers
    cluster.read(40)
    cluster.requests.clear()
    cluster.latency_s = lambda _node: rng.choice(latencies_s)

    def reads():
        for _ in range(count):
            yield from cluster.client.get(f"k{rng.random()}")

    assert cluster.run(*(reads() for _ in range(callers))) == [None] * callers
    assert cluster.asked().total() <= 1.1 * count * callers


def test_nodes_that_stall_in_turn_get_at_most_a_tenth_more_reads(model):
    cluster, rng = model(10), random.Random(1)
    cluster.read(40)
    cluster.requests.clear()
    cluster.latency_s = lambda node: max(0.005, 0.5 - (cluster.now_s + 0.13 * node) % 1.3)

    def reads():
        for _ in range(40):
            yield from cluster.client.get(f"k{rng.random()}")

    assert cluster.run(*(reads() for _ in range(50))) == [None] * 50
    assert cluster.asked().total() <= 1.1 * 40 * 50


@URLS
def test_a_hung_node_stays_behind_nodes_that_refuse_a_request(model, urls):
    cluster = model(3, urls)
    slow(cluster, 0)
    cluster.read(1)
    for refusing, serving in ((1, 2), (2, 1), (1, 2)):
        cluster.statuses = {refusing: 503}
        assert cluster.run(cluster.client.incr("n")) == [serving]


@pytest.mark.parametrize("reads_before", [0, 40])
def test_a_hedge_skips_the_other_address_of_the_hung_node(model, reads_before):
    cluster = model(4, "names")
    cluster.is_dual_stack = True
    cluster.read(reads_before)
    slow(cluster, 0)
    began_s = cluster.now_s
    cluster.read(20, gap_s=0)
    assert (cluster.run(cluster.client.incr("n")), cluster.now_s - began_s < 0.35) == ([1], True)


def test_a_second_node_that_has_refused_is_asked_again(model):
    cluster = model(2)
    slow(cluster, 0)
    cluster.statuses[1] = 503
    cluster.later(0.4, cluster.statuses.clear)
    assert (cluster.run(cluster.client.get("k")), cluster.took_s < 0.6) == ([b"1"], True)


def test_one_slow_read_hardly_delays_the_next_hedge(model):
    cluster = model(3)
    cluster.read(10)
    cluster.latency_s = lambda _node: 4
    cluster.read(1, gap_s=600)
    slow(cluster, 0)
    assert (cluster.run(cluster.client.get("k")) != [b"0"], cluster.took_s < 0.35) == (True, True)


def test_event_loops_for_a_few_reads_each_keep_to_one_connection(model):
    cluster = model(10)
    for _ in range(5):
        cluster.client.nodes.note_cold_start()
        assert set(cluster.read(10).values()) == {0}


def test_the_silence_follows_the_latency_of_a_distant_cluster(model):
    cluster = model(3)
    cluster.latency_s = lambda _node: 0.4
    cluster.read(5)
    cluster.requests.clear()
    cluster.read(20)
    assert cluster.asked() == {0: 20}


WEAKNESSES = {
    "r": lambda _cluster: {"r": 1},
    "default r": lambda cluster: cluster.settings.update(read_quorum=1),
    "default w": lambda cluster: cluster.settings.update(write_quorum=1),
    "w": lambda cluster: cluster.run(cluster.client.set("k", "v", w=1)).clear(),
    "batch": lambda cluster: cluster.run(cluster.client.delete_many(["k"], w="1")).clear(),
    "sloppy": lambda cluster: cluster.run(cluster.client.delete("k", sloppy=True)) and {"r": "all"},
    "request": lambda cluster: cluster.run(cluster.client.request("PUT", "/kv/k?ttl=5&sloppy=On", b"")).clear(),
    "unknown quorums": lambda cluster: cluster.bodies.update({"/cluster/routing": b'{"status": 404}'}),
}


@pytest.mark.parametrize("weakness", WEAKNESSES)
@pytest.mark.parametrize("reads_before", [0, 40])
def test_a_read_that_may_be_weak_stays_with_the_node_of_the_writes(model, weakness, reads_before):
    cluster = model(10)
    options = WEAKNESSES[weakness](cluster) or {}
    cluster.read(reads_before, **options)
    slow(cluster, 0, 3)
    cluster.read(1, **options)
    assert set(cluster.asked()) == {0}


@URLS
def test_reads_go_to_owners_and_follow_the_ring_while_writes_stay(model, urls):
    cluster = model(10, urls, token="secret")  # noqa: S106
    cluster.run(cluster.client.set("k", "v", w="all"), cluster.client.request("PUT", "/kv/k?sloppy=no", b""))
    for cluster.ring in (0, 0, 5):
        cluster.wait(REFRESH_S)
        cluster.read(30)
        assert reaches_owners(cluster)
    assert (cluster.asked("/cluster/slots"), cluster.asked("/cluster/routing").total()) == ({0: 2}, 3 + 9)
    assert {request.headers["Authorization"] for _, request in cluster.requests} == {"Bearer secret"}
    assert cluster.run(*(cluster.client.incr(f"k{number}") for number in range(20))) == [0] * 20
    cluster.run(cluster.client.set("k", "v", w=1))
    assert set(cluster.read(20).values()) == {0}


@URLS
@pytest.mark.parametrize("fault", [HUNG, None, 401, 429, 503])
def test_a_failing_owner_costs_no_retry_and_gets_no_reads_until_it_answers_again(model, urls, fault):
    cluster = model(10, urls, retries=0)
    cluster.read(30)
    cluster.requests.clear()
    if fault == HUNG:
        slow(cluster, 5)
    else:
        cluster.statuses[5] = fault
    began_s = cluster.now_s
    assert 5 not in cluster.read(gap_s=0).values()
    assert (cluster.asked()[5], cluster.now_s - began_s < 0.35) == (fault is not None, True)
    assert cluster.run(cluster.client.incr("n")) == [0]
    cluster.statuses.clear()
    slow(cluster, None)
    cluster.wait(PROBE_EVERY_S)
    assert 5 in cluster.read().values()


def test_only_addresses_that_the_name_still_has_are_asked(model):
    cluster = model(10, "all.test")
    for cluster.listed in ([0, 4, 7], [0, 4]):
        cluster.wait(REFRESH_S)
        cluster.read(1)
        cluster.requests.clear()
        cluster.read()
        assert set(cluster.asked("/")) == set(cluster.asked()) == set(cluster.listed)


@pytest.mark.parametrize("case", ["one address", "proxies", "in order", "three nodes", "few reads"])
def test_a_client_that_cannot_gain_looks_for_no_owners(model, case):
    urls = "0.test" if case == "one address" else "addresses"
    cluster, turns = model(3 if case == "three nodes" else 10, urls, shuffle=case != "in order"), itertools.count()
    if case == "proxies":
        cluster.id_of = lambda _node: f"n{next(turns) % 10}"
    assert set(cluster.read(10 if case == "few reads" else 50).values()) == {0}
    assert cluster.asked("/cluster/").total() == (case == "three nodes")


def test_rare_reads_keep_to_one_connection(model):
    cluster = model(10)
    assert set(cluster.read(60, gap_s=3).values()) == {0}


@pytest.mark.parametrize(
    "body",
    [b"", b"[]", b"{}", b'{"ring": "0", "members": ["n1"], "owners": [[0]]}', slot_map(10, 0).replace(b', "n9"', b""),
     slot_map(10, 0).replace(b" 3,", b" -3,")],
    ids=len,
)  # fmt: skip
def test_a_malformed_map_costs_only_the_hop(model, body):
    cluster = model(10)
    cluster.bodies["/cluster/slots"] = body
    assert set(cluster.read(40).values()) == {0}


def test_the_client_computes_the_slots_of_the_nodes():
    for key in map(bytes, itertools.product(b"{}ab", repeat=5)):
        assert slot_of(key) == key_slot(key)
