"""A circuit breaker whose prober has ended with its event loop, or has stayed behind in the parent of a fork."""

import pytest

from tests.support.clients.model_fills import StoringCluster
from zephyr.client._routing.circuit_breaker import PROBE_PAUSE_S
from zephyr.client.operations import TIMEOUT_S


class ShortLoops(StoringCluster):
    def call_in_new_loop(self, key="k"):
        """Run one call, and drop the work that it has left in the background."""
        [result] = self.run(self.call(key, computes_s=0))
        self._events.clear()
        self.now_s += 0.01
        return result


@pytest.fixture
def cluster(monkeypatch):
    cluster = ShortLoops(monkeypatch, 1)
    for key in "kj":
        cluster.put(key, b"cached")
    cluster.hung.add(0)
    return cluster


@pytest.mark.parametrize("key", ["k", "j"])
def test_an_outage_ends_soon_although_each_call_has_its_own_loop(cluster, key):
    assert [cluster.call_in_new_loop() for _ in range(20)] == [b"old"] * 20
    cluster.hung.clear()
    cluster.wait(PROBE_PAUSE_S)
    assert cluster.call_in_new_loop(key) == b"cached"


def test_few_calls_wait_for_a_new_prober_and_only_briefly(cluster):
    cluster.call_in_new_loop()
    took_s, ends_s = [], cluster.now_s + 2 * TIMEOUT_S
    while cluster.now_s < ends_s:
        cluster.call_in_new_loop()
        took_s.append(cluster.took_s)
    assert max(took_s) < 0.15
    assert sum(took_s) < 0.5 * TIMEOUT_S


def test_probers_that_never_finish_do_not_keep_the_breaker_open(cluster):
    cluster.call_in_new_loop()
    cluster.latency_s = lambda _node: 0.3
    results = []
    for _ in range(20):
        cluster.now_s += 1
        results.append(cluster.call_in_new_loop())
    assert results[-1] == b"cached"


def test_a_living_prober_is_left_alone_but_a_forked_process_starts_its_own(cluster, monkeypatch):
    cluster.run(cluster.call())
    cluster.wait(1)
    cluster.hung.clear()
    assert (cluster.run(cluster.call(computes_s=0)), cluster.took_s) == ([b"old"], 0)
    monkeypatch.setattr("zephyr.client._routing.circuit_breaker.os.getpid", lambda: -1)
    assert cluster.run(cluster.call()) == [b"cached"]
