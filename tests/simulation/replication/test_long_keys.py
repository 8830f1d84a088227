"""Keys above 1,024 bytes in whole nodes: frames, memory, healing and restarts."""

import pytest
from msgspec.msgpack import encode

from tests.support.simulation.cluster import node_ids, start_cluster
from tests.support.simulation.mixed_runs import assert_green
from tests.support.simulation.restarts import start_and_sync, stop_all
from zephyr.api.http.scan import cursor_text, parse_cursor
from zephyr.api.scan import BEGINNING
from zephyr.chaos.sim.scenarios.mixed_scenarios import MixedRun
from zephyr.chaos.sim.scenarios.tracking_scenarios import TrackingRun
from zephyr.chaos.sim.scenarios.transfer_scenarios import TransferRun
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.limits import frame_bytes_max
from zephyr.protocol.model import (
    ReadRequest,
    ScanRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.replication.queries import scan_part
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value


class Watched(Simulation):
    """Notes the longest frame between nodes."""

    longest_bytes = 0

    def _arrive(self, caller, effect, version):
        self._see(effect.arguments)
        super()._arrive(caller, effect, version)

    def _return(self, caller, call_id, reply):
        self._see(reply[1])
        super()._return(caller, call_id, reply)

    def _see(self, fields):
        self.longest_bytes = max(self.longest_bytes, len(encode(fields)))


def longest_keys(count, tag=b""):
    return [(b"%d" % number + tag).rjust(KEY_BYTES_MAX, b"k") for number in range(count)]


def ask_all(cluster, requests, node_id="n1"):
    tickets = [cluster.submit(node_id, request) for request in requests]
    outcomes = [cluster.finish(ticket) for ticket in tickets]
    assert {outcome.failure for outcome in outcomes} == {None}
    return outcomes


def answer(cluster, request):
    """Return the outcome of a request, or the result of a query."""
    ticket = cluster.submit("n1", request)
    cluster.until(lambda: cluster.has_ended(ticket) or ticket in cluster.surveys, poll_s=0.005)
    return cluster.outcome(ticket) if cluster.has_ended(ticket) else cluster.surveys[ticket]


def scanned(cluster, limit, prefix=b""):
    """List the keys as an HTTP client does."""
    keys, cursor = [], BEGINNING
    while cursor is not None:
        page = answer(cluster, ScanRequest(prefix, limit, cursor))
        assert page.failure is None
        keys += page.keys
        assert page.cursor is None or len(cursor_text(page.cursor)) < 64
        cursor = page.cursor and parse_cursor(cursor_text(page.cursor))
    return keys


def copies(cluster, key):
    return sum(item.node.store.stored(key_slot(key), key) is not None for item in cluster.nodes.values())


def full_cache(count):
    """Return nodes that are full of the longest keys, and the newest keys. Many of those share a slot."""
    cluster = start_cluster(count, kind=Watched, memory=2 << 20, state_dir="state", shutdown_delay=0.5)
    ask_all(cluster, [WriteRequest(key, b"old") for key in longest_keys(160, b"old")])
    keys = longest_keys(20) + longest_keys(40, b"{one slot}")
    ask_all(cluster, [UpdateRequest(key, "increment", step=1) for key in keys])
    assert all(item.node.store.is_nearly_full for item in cluster.nodes.values())
    return cluster, keys


def test_a_full_cache_of_the_longest_keys_heals_and_overflows_no_frame():
    cluster, keys = full_cache(4)
    ring = cluster.node("n1").ring
    dead = next(owner for owner in ring.owners(key_slot(keys[-1])) if owner != "n1")
    cluster.crash(dead)
    left = [node_id for node_id in node_ids(4) if node_id != dead]
    cluster.until(lambda: len(cluster.node("n1").ring.members) == 3 and cluster.is_serving(left), poll_s=0.5)
    assert any(copies(cluster, key) == 3 for key in keys if dead in ring.owners(key_slot(key)))
    assert set(scanned(cluster, 1000)) >= set(keys)
    for node_id in left:
        cluster.node(node_id).store.check_invariants()
    assert 256 << 10 < cluster.longest_bytes < frame_bytes_max(1)


@pytest.mark.nightly
def test_a_full_cache_of_the_longest_keys_restarts_warm():
    cluster, keys = full_cache(3)
    stop_all(cluster)
    start_and_sync(cluster, *node_ids(3))
    found = [outcome.record for outcome in ask_all(cluster, map(ReadRequest, keys)) if outcome.record]
    assert {*map(record_value, found)} == {b"1"}
    assert len(found) >= 0.9 * len(keys), "only the last page of a full node's file may not fit"
    assert 256 << 10 < cluster.longest_bytes < frame_bytes_max(1)


@pytest.mark.parametrize("is_one_rank", [False, True])
def test_a_scan_with_short_cursors_lists_each_long_key_once(monkeypatch, is_one_rank):
    if is_one_rank:
        monkeypatch.setattr(scan_part, "key_position", lambda _key: 7)
    cluster, keys = start_cluster(1), [*longest_keys(20, b"{a}"), b"{a}short", b"\xff{a}"]
    ask_all(cluster, [WriteRequest(key, b"v") for key in keys])
    for limit in (1, 1000):
        assert sorted(scanned(cluster, limit)) == sorted(keys)
    assert scanned(cluster, 1000, prefix=keys[12][:-1]) == [keys[12]]


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [5, 19, 26])
def test_the_mixed_workload_is_green_with_long_keys(seed):
    assert_green(MixedRun(seed))


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [5, 12])
def test_near_caches_follow_long_keys(seed):
    assert {verdict.colour for verdict in TrackingRun(seed).run().verdicts} == {"green"}


@pytest.mark.nightly
def test_no_old_value_of_a_long_key_returns_in_a_transfer():
    assert all(TransferRun(5, 3).run().values())
