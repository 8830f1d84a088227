"""Pauses from which every node wakes cost no key and no time, although nodes with state folders wait after them.

The same pauses run twice: as the product is, and with nodes that take no notice of them, as before they waited.
"""

import itertools
import random
from typing import NamedTuple

import pytest

from tests.support.simulation.cluster import gossip_seeds
from tests.support.simulation.restarts import saving_cluster, write
from zephyr.membership.reconciler import Reconciler
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot

KEYS = [b"key-%d" % number for number in range(40)]
PROBES = [b"probe-%d" % number for number in range(8)]
PROBE_S = 0.25
SLACK_S = 1.0
"""Gossip is random, so two runs differ by about one of its rounds."""


class Case(NamedTuple):
    pauses: str
    count: int
    replicas: int
    has_etcd: bool
    seed: int = 1

    def __str__(self):
        return f"{self.pauses}-{self.count}x{self.replicas}-{'etcd' if self.has_etcd else 'gossip'}-{self.seed}"


def schedule(case, hosts):
    """Return (start, length, host) for each pause."""
    rng = random.Random(str(case))
    if case.pauses == "one":
        return [(0.0, 25.0, hosts[0])]
    if case.pauses == "all":
        return [(0.0, 25.0, host) for host in hosts]
    if case.pauses == "restart":
        return [(0.0, rng.uniform(6, 25), hosts[0])]
    return [(rng.uniform(0, 15), rng.uniform(2, 25), host) for host in hosts]


def takes_writes(cluster):
    hosts = itertools.cycle([host for host in cluster.hosts if cluster.is_running(host)])
    tickets = [cluster.submit(next(hosts), WriteRequest(key, b"v", timeout_s=PROBE_S - 0.05)) for key in PROBES]
    cluster.wait(PROBE_S)
    return all(cluster.has_ended(ticket) and not cluster.outcome(ticket).failure for ticket in tickets)


def has_settled(cluster):
    """A sole owner that was removed has its keys, but reads return to it only when its join has switched."""
    hosts = cluster.hosts
    return cluster.is_serving(hosts) and all(cluster.node(host).record.step == "settled" for host in hosts)


def restart_in_turn(cluster, hosts):
    for host in hosts:
        cluster.leave(host)
        cluster.until(lambda host=host: cluster.nodes[host].stopped, 120)
        cluster.restart(host)
        cluster.until(lambda host=host: not cluster.node(host).readiness(), 120)


def without_any_owner(cluster):
    """Return the keys of which each owner was removed. Chance decides whether healing was faster (guarantee 1)."""
    node = cluster.node("n1")
    removed = {place.id for place in node.record.places if place.since > 1}
    return {key for key in KEYS if removed.issuperset(node.ring.owners(key_slot(key)))}


def play(case):
    """Return the keys that are kept, those that may miss, and the seconds from the last waking until writes succeed."""
    sources = {} if case.has_etcd else {"etcd": (), "join": gossip_seeds(case.count)}
    cluster = saving_cluster(case.count, seed=case.seed, replicas=case.replicas, drain_timeout=30.0, **sources)
    for key in KEYS:
        write(cluster, key, key, quorum="all")
    pauses, began_s = schedule(case, cluster.hosts), cluster.now_s
    for start_s, length_s, host in pauses:
        cluster.at(began_s + start_s, lambda host=host, length_s=length_s: cluster.pause(host, length_s))
    if case.pauses == "restart":
        cluster.wait(1)
        restart_in_turn(cluster, cluster.hosts[1:])
    cluster.wait(max(0.0, began_s + max(start_s + length_s for start_s, length_s, _ in pauses) - cluster.now_s) + 1e-6)
    woke_s = cluster.now_s
    while not takes_writes(cluster):
        assert cluster.now_s < woke_s + 60
    outage_s = cluster.now_s - woke_s
    for host in [host for host in cluster.hosts if cluster.nodes[host].stopped]:  # A full stop has named it.
        cluster.restart(host)
    cluster.until(lambda: has_settled(cluster), 120)
    kept = {key for key in KEYS if cluster.ask("n1", ReadRequest(key, quorum="all")).record}
    return kept, without_any_owner(cluster) if case.replicas > 1 else set(), outage_s


RINGS = [(1, 3), (2, 1), (2, 3), (3, 1), (3, 2), (3, 3), (5, 2), (5, 3)]
CASES = [
    Case(pauses, count, replicas, has_etcd, seed)
    for pauses, seeds in (("one", 1), ("all", 1), ("restart", 1), ("random", 3))
    for (count, replicas), has_etcd, seed in itertools.product(RINGS, (True, False), range(1, seeds + 1))
] + [Case("random", 9, 3, has_etcd, seed) for has_etcd in (True, False) for seed in (1, 2)]


@pytest.mark.nightly(but=["one-3x3-etcd-1", "all-3x3-gossip-1", "random-3x3-etcd-1", "random-2x1-etcd-1"])
@pytest.mark.parametrize("case", CASES, ids=str)
def test_ordinary_pauses_cost_no_key_and_no_time(case, monkeypatch):
    kept, may_miss, outage_s = play(case)
    if len(kept) == len(KEYS) and outage_s <= SLACK_S:
        return
    monkeypatch.setattr(Reconciler, "on_pause", lambda *_: None)
    kept_before, _, outage_before_s = play(case)
    assert kept >= kept_before - may_miss
    assert outage_s <= outage_before_s + SLACK_S
