"""Fills whose node goes silent at one of their writes, in virtual time. That write lands later, or never."""

import random

import pytest

from tests.support.clients.model_cluster import HUNG
from tests.support.clients.model_fills import StoringCluster, flattened
from zephyr.client import Stats
from zephyr.client._memoize.fills import SWEEP_PAUSES_S
from zephyr.client._memoize.policy import GRACE_S
from zephyr.client._routing.hedging import SAVED_LOOKS_FIRST
from zephyr.client.messages import MARKER_TYPE

STALE_S = 100
WRITES = {
    "claim": lambda request: request.headers.get("Content-Type") == MARKER_TYPE,
    "result": lambda request: request.method == "PUT" and request.headers["Content-Type"] != MARKER_TYPE,
    "permit": lambda request: request.method == "POST",
    "release": lambda request: request.method == "DELETE",
}
STATES = {
    "missing": lambda _cluster: None,
    "aged": lambda cluster: cluster.put("k", b"old", ttl_s=STALE_S - 1),
    "lapsed": lambda cluster: cluster.put("k", b"zephyr-fill-other", MARKER_TYPE, GRACE_S - 1),
}


@pytest.fixture
def model(monkeypatch):
    def make(write=None, state="missing", **options):
        cluster = StoringCluster(monkeypatch, **options)
        for _ in range(10):
            cluster.run(cluster.client.set("warm", "up"))
        STATES[state](cluster)
        if write:
            cluster.hang_at(WRITES[write])
        return cluster

    return make


@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("write", ["claim", "result"])
@pytest.mark.parametrize("lands_s", [None, 0.1, 0.403, 0.6, 3, 25])
def test_a_call_leaves_a_silent_node_in_half_a_second_and_stores_its_result(model, state, write, lands_s, caplog):
    cluster = model(write, state)
    cluster.row = b"new"
    if lands_s:
        cluster.later(lands_s, cluster.land)
    assert cluster.run(cluster.call(stale=STALE_S)) == [b"new"]
    assert (cluster.hung, cluster.took_s < 0.5, cluster.value()) == ({0}, True, b"new")
    assert cluster.run(cluster.call("other"), cluster.call(stale=STALE_S)) == [b"new"] * 2
    assert (len(cluster.computed), "other" in cluster.values, cluster.stats.errors) == (2, True, 0)
    assert not [record for record in caplog.records if record.levelname == "WARNING"]


@pytest.mark.nightly(but=["claim-missing"])
@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("write", ["claim", "result"])
def test_no_invalidated_result_stays_whenever_the_abandoned_write_lands(model, state, write):
    """The moments lie before the abandonment, around each later request, during the computation, and after the end."""
    moments_s = [
        0.05,
        0.2,
        *(0.4005 + step / 1000 for step in range(5)),
        0.45,
        *(0.5035 + step / 1000 for step in range(4)),
        2,
    ]
    for invalidated_s in moments_s:
        for lands_s in moments_s:
            cluster = model(write, state)
            cluster.later(invalidated_s, cluster.invalidate)
            cluster.later(lands_s, cluster.land)
            cluster.run(cluster.call(stale=STALE_S, computes_s=0.1))
            cluster.wait(3)
            assert cluster.value() in (None, b"new"), (invalidated_s, lands_s)


@pytest.mark.parametrize("state", STATES)
def test_an_abandoned_result_does_not_replace_a_later_value(model, state):
    cluster = model("result", state)
    cluster.later(0.2, lambda: cluster.put("k", b"new"))
    cluster.run(cluster.call(stale=STALE_S))
    cluster.land()
    assert cluster.value() == b"new"


@pytest.mark.parametrize("lands_s", [0.5, 5, sum(SWEEP_PAUSES_S) - 1])
def test_a_fill_lease_that_lands_late_is_released(model, lands_s):
    cluster = model("claim")
    cluster.run(cluster.call())
    cluster.invalidate()
    cluster.wait(lands_s)
    cluster.land()
    assert cluster.leases() == ["k"]
    cluster.wait(max(1, lands_s / 5))
    assert cluster.leases() == []


def test_a_sweep_spares_the_fill_lease_of_another_caller_and_ends(model):
    cluster = model("claim")
    cluster.run(cluster.call())
    cluster.put("k", b"zephyr-fill-other", MARKER_TYPE)
    cluster.wait(sum(SWEEP_PAUSES_S) + 1)
    cluster.requests.clear()
    cluster.wait(100)
    assert (cluster.value(), cluster.requests) == (b"zephyr-fill-other", [])


@pytest.mark.parametrize("state", ["missing", "aged"])
def test_an_adopted_claim_is_not_swept_away_under_a_long_computation(model, state):
    cluster = model("claim", state)
    cluster.row = b"new"
    cluster.later(0.1, cluster.land)
    cluster.later(2, lambda: cluster.start(cluster.call(stale=STALE_S)))
    cluster.run(cluster.call(stale=STALE_S, computes_s=3))
    assert (cluster.computed, cluster.value()) == ([b"new"], b"new")


def test_a_late_side_key_is_released_by_a_caller_that_has_lost_the_refresh(model):
    cluster = model("claim", "aged")
    rival = cluster.fill(stale=STALE_S)
    cluster.later(0.35, lambda: cluster.start(flattened(rival.find())))
    assert (cluster.run(cluster.call(stale=STALE_S)), cluster.computed) == ([b"old"], [])
    cluster.run(flattened(rival.release()))
    cluster.land()
    assert len(cluster.leases()) == 1
    cluster.wait(1)
    assert cluster.leases() == []


def test_the_claim_of_a_cancelled_caller_is_released_when_it_lands(model):
    """As in `AsyncClient`: the write goes on, and then only `release` runs."""
    cluster = model("claim")
    fill = cluster.fill()
    steps = fill.find()
    claim = steps.send(*cluster.run(next(steps).steps))
    cluster.run(claim.steps)
    cluster.run(flattened(fill.release()))
    cluster.land()
    assert cluster.leases() == ["k"]
    cluster.wait(1)
    assert cluster.leases() == []


def test_a_release_goes_on_at_another_node(model):
    cluster = model("release")
    fill = cluster.fill()
    cluster.run(flattened(fill.find()))
    cluster.run(flattened(fill.release()))
    assert (cluster.hung, cluster.leases(), cluster.took_s < 0.5) == ({0}, [], True)


@pytest.mark.smoke
def test_a_permit_is_drawn_again_at_another_node(model, monkeypatch):
    monkeypatch.setattr("zephyr.client._memoize.fills.FILLERS_AWAITED_MAX", -1)
    cluster = model("permit")
    cluster.put("k", b"zephyr-fill-other", MARKER_TYPE, 2 * GRACE_S)
    cluster.run(cluster.call())
    assert (cluster.hung, cluster.value(), cluster.took_s < 0.5) == ({0}, b"old", True)


@pytest.mark.parametrize("lands_s", [0.1, 0.403, 5])
def test_only_one_of_the_callers_at_a_silent_node_computes(model, lands_s):
    cluster = model("claim")
    cluster.later(lands_s, cluster.land)
    assert cluster.run(*(cluster.call() for _ in range(20))) == [b"old"] * 20
    assert (cluster.computed, cluster.took_s < 0.6) == ([b"old"], True)


def test_a_caller_computes_uncached_if_the_second_claim_fails_too(model):
    cluster = model("claim")
    cluster.later(0.35, lambda: cluster.statuses.update({1: 507, 2: 507}))
    cluster.later(0.41, cluster.land)
    assert cluster.run(cluster.call(computes_s=0.1)) == [b"old"]
    assert (cluster.stats, cluster.leases()) == (Stats(misses=1, errors=1), ["k"])
    cluster.statuses.clear()
    cluster.wait(1)
    assert cluster.value() is None


def test_a_short_timeout_shortens_the_wait(model):
    cluster = model("claim", timeout=0.5)
    cluster.run(cluster.call())
    assert (cluster.value(), cluster.stats.errors) == (b"old", 0)


@pytest.mark.parametrize("case", ["one address", "proxies", "weak", "the others are down"])
def test_a_claim_is_awaited_unless_its_node_is_known_to_be_the_only_silent_one(model, case):
    cluster = model(urls="0.test" if case == "one address" else "addresses")
    if case == "weak":
        cluster.run(cluster.client.set("other", "v", w=1))
    fill = cluster.fill()
    steps = fill.find()
    claim = steps.send(*cluster.run(next(steps).steps))
    cluster.latency_s = lambda node: 2 if node == 0 else 0.001
    if case == "proxies":  # Another node behind the first proxy answers the probe.
        cluster.later(0.01, lambda: setattr(cluster, "latency_s", lambda _node: 0.001))
    elif case == "the others are down":
        cluster.statuses = {1: None, 2: None}
    assert cluster.run(claim.steps) == [cluster.values["k"][2]]


@pytest.mark.parametrize("latencies_s", [[0.3], [1.5], [2.4], [0.2, 0.5, 1, 2]], ids=str)
def test_only_one_caller_computes_while_all_nodes_are_slow(model, latencies_s):
    cluster, rng = model(), random.Random(1)
    cluster.latency_s = lambda _node: rng.choice(latencies_s)
    assert cluster.run(*(cluster.call() for _ in range(20))) == [b"old"] * 20
    assert (cluster.computed, cluster.stats.fills, cluster.stats.errors) == ([b"old"], 1, 0)


@pytest.mark.parametrize("latencies_s", [[1.5], [0.2, 0.5, 1, 2], [0.001] * 3 + [1]], ids=str)
def test_the_fills_of_slow_nodes_take_at_most_a_tenth_more_writes(model, latencies_s):
    cluster, rng = model(), random.Random(1)
    cluster.latency_s = lambda _node: rng.choice(latencies_s)
    cluster.requests.clear()

    def calls(caller):
        for number in range(30):
            yield from cluster.call(f"{caller}.{number}")

    cluster.run(*map(calls, range(4)))
    writes = sum(request.is_write for _, request in cluster.requests)
    assert (writes + cluster.asked("/readyz").total() <= 1.1 * 2 * 120, cluster.stats.errors) == (True, 0)


@pytest.mark.parametrize("state", ["missing", "aged"])
@pytest.mark.parametrize(("wakes_s", "lands_s"), [(1, 4), (1, 20), (12, 12)])
def test_a_claim_that_lands_after_its_timeout_is_released(model, state, wakes_s, lands_s):
    cluster = model("claim", state, urls="0.test")
    cluster.later(wakes_s, cluster.hung.clear)
    cluster.later(lands_s, cluster.land)
    landed = []
    cluster.later(lands_s, lambda: landed.extend(cluster.leases()))
    cluster.start(cluster.call(stale=STALE_S))
    cluster.wait(lands_s + 5)
    assert (len(landed), cluster.leases()) == (1, [])


def test_the_claim_of_an_interrupted_caller_is_released_when_it_lands(model):
    """As in `Client`, at a timeout of gevent or Celery: the write ends at once, and then `release` runs."""
    cluster = model()
    fill = cluster.fill()
    steps = fill.find()
    claim = steps.send(*cluster.run(next(steps).steps))
    cluster.held.append(next(claim.steps).request)
    claim.steps.close()
    cluster.run(flattened(fill.release()))
    cluster.land()
    assert cluster.leases() == ["k"]
    cluster.wait(1)
    assert cluster.leases() == []


@pytest.mark.parametrize(("latency_s", "looks_max"), [(0.001, SAVED_LOOKS_FIRST + 2), (0.2, 4)])
def test_sweeps_for_claims_that_have_timed_out_add_few_requests(model, latency_s, looks_max):
    cluster = model(urls="0.test")
    cluster.latency_s = lambda node: HUNG if node in cluster.hung else latency_s
    for number in range(30):
        cluster.hang_at(WRITES["claim"])
        cluster.later(0.21, cluster.hung.clear)
        cluster.run(cluster.call(f"k{number}"))
        cluster.wait(1)
    cluster.wait(sum(SWEEP_PAUSES_S))
    looks = sum(request.method == "GET" for _, request in cluster.requests) - 2 * 30
    assert 0 < looks <= looks_max


@pytest.mark.smoke
def test_a_sweep_rarely_looks_at_slow_nodes(model):
    cluster = model("claim")
    cluster.run(cluster.call())
    cluster.requests.clear()
    cluster.latency_s = lambda _node: 1
    cluster.wait(100)
    assert 3 <= cluster.asked().total() <= 8  # Some are hedges.


def test_a_look_that_fails_begins_no_outage(model):
    cluster = model("claim")
    cluster.run(cluster.call())
    cluster.hung.update({1, 2})
    cluster.wait(6)
    cluster.hung.clear()
    assert (cluster.run(cluster.call()), len(cluster.computed), cluster.stats.errors) == ([b"old"], 1, 0)
