"""Bugs of the data plane. Each gets a short plan, whose history the usual checkers judge."""

from itertools import chain, repeat
from unittest.mock import patch

import pytest

from tests.support.simulation.directed import recorded_cluster
from tests.support.simulation.mutants import one_is_a_quorum
from tests.support.simulation.replication import owners_of
from zephyr.chaos.checks.data_checks import (
    check_acknowledged_lost,
    check_monotonic_reads,
    check_resurrections,
    check_stale_reads,
    check_versions,
)
from zephyr.chaos.checks.facts import Facts
from zephyr.chaos.sim.clients import bulk_client
from zephyr.chaos.sim.clients.bulk_client import BulkClient
from zephyr.chaos.sim.nemesis.faults import STOP_S
from zephyr.config import SLOTS, Settings
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.replication import flush_versions, reads
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.replication.queries import scan
from zephyr.replication.reads import OwnerCopy, QuorumRead
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.replication.repair.merkle import TreeWalk
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, HybridLogicalClock
from zephyr.store.store import Store

KEY = b"key"


class Plan:
    """A settled cluster in which all owners have an old value of `KEY`."""

    def __init__(self, count=3, **settings):
        self.simulation = recorded_cluster(count, **settings)
        self.ask("n1", WriteRequest(KEY, b"old", quorum="all"))

    def ask(self, node_id, request, without=(), wait_s=0.3):
        self.simulation.tcp_stalled = dict.fromkeys(without, True)
        self.simulation.ask_as("client", node_id, request)
        self.simulation.wait(wait_s)
        self.simulation.tcp_stalled = {}

    def verdict(self, check):
        self.simulation.history.sort()
        return check(Facts(self.simulation.history))


class DirectedBulkClient(BulkClient):
    """Plays single rounds through chosen nodes."""

    def play(self, writer, other, *, flushes):
        self._pick = chain(repeat(writer, bulk_client.WRITES_PER_ROUND), repeat(other)).__next__
        with patch.multiple(bulk_client, FLUSH_SHARE=float(flushes), FIRST_SLOT=0):
            for sleep_s in self._rounds(self._simulation.now_s + 0.001):
                self._simulation.wait(sleep_s)

    def verdict(self, name):
        verdicts = self.verdicts(keeps_data=lambda *_: True)
        return next(verdict for verdict in verdicts if verdict.name == name)


def an_owner_misses_a_value_and_is_asked_for_it():
    plan = Plan()
    plan.ask("n1", WriteRequest(KEY, b"new"), without=["n3"])
    plan.ask("n3", ReadRequest(KEY))
    return plan.verdict(check_stale_reads)


def a_write_reaches_one_owner_and_the_others_are_read():
    plan = Plan()
    plan.ask("n1", WriteRequest(KEY, b"new", timeout_s=0.1), without=["n2", "n3"])
    plan.ask("n2", ReadRequest(KEY), without=["n1"])
    return plan.verdict(check_stale_reads)


def an_owner_misses_a_deletion():
    plan = Plan()
    plan.ask("n1", WriteRequest(KEY, None), without=["n3"])
    plan.ask("n3", ReadRequest(KEY))
    plan.ask("n1", WriteRequest(KEY, b"new"))
    plan.ask("n3", ReadRequest(KEY))  # The check judges only hits.
    return plan.verdict(check_resurrections)


def a_write_follows_one_from_a_clock_that_is_ahead():
    plan = Plan()
    plan.simulation.clock_offsets_ms["n1"] = 200
    plan.ask("n1", WriteRequest(KEY, b"earlier"), wait_s=0.03)
    plan.ask("n2", WriteRequest(KEY, b"later"))
    return plan.verdict(check_versions)


def an_owner_misses_a_value_that_then_expires():
    plan = Plan()
    plan.ask("n1", WriteRequest(KEY, b"new", ttl_ms=100), without=["n3"])
    plan.ask("n3", ReadRequest(KEY))
    return plan.verdict(check_stale_reads)


def a_write_reaches_one_owner_and_is_read_there_first():
    plan = Plan()
    plan.ask("n1", WriteRequest(KEY, b"new", timeout_s=0.1), without=["n2", "n3"])
    plan.ask("n1", ReadRequest(KEY))
    plan.ask("n2", ReadRequest(KEY), without=["n1"])
    return plan.verdict(check_monotonic_reads)


def an_owner_misses_a_value_that_nobody_reads():
    plan = Plan()
    plan.ask("n1", WriteRequest(KEY, b"new"), without=["n3"])
    plan.simulation.wait(INTERVAL_MAX_S + 15)
    assert plan.simulation.is_in_sync([*plan.simulation.nodes])
    plan.simulation.take_stock([KEY])
    return plan.verdict(check_acknowledged_lost)


def flushes_follow_writes_from_a_clock_that_is_ahead():
    """The owners that stamp the flush have seen none of the writes."""
    cluster = recorded_cluster(7)
    client, stampers = DirectedBulkClient(cluster), owners_of(cluster, bulk_client.PREFIX + b"\0")
    keys = (bulk_client.PREFIX + b"%d" % number for number in range(1000))
    client._keys = (key for key in keys if {*stampers}.isdisjoint(owners_of(cluster, key)))
    writer = min(cluster.nodes.keys() - stampers)
    cluster.clock_offsets_ms[writer] = 200
    client.play(writer, stampers[0], flushes=True)
    return client.verdict("flushes")


def scans_go_through_a_node_that_reaches_no_other():
    cluster = recorded_cluster(request_timeout=0.1)
    cluster.tcp_stalled["n3"] = True
    client = DirectedBulkClient(cluster)
    for scanner in ("n3", "n1"):
        client.play("n1", scanner, flushes=False)
    return client.verdict("scans")


def without_tombstone(store, slot, key, record, standing):
    if standing:
        store.values.remove(slot, key, standing)


def without_bump(_clock, version, unix_ms):
    """Refuse versions from far ahead, but do not advance the clock."""
    return int.from_bytes(version[:8], "big") >> 16 <= unix_ms + CLOCK_DRIFT_MAX_MS


COUNT = QuorumRead._count
MUTANTS = {
    "one replica is a quorum": (Settings, "quorum", one_is_a_quorum, a_write_reaches_one_owner_and_the_others_are_read),
    "deletes leave nothing": (Store, "_apply_tombstone", without_tombstone, an_owner_misses_a_deletion),
    "newer stamps are not noted": (
        HybridLogicalClock, "observe", without_bump, a_write_follows_one_from_a_clock_that_is_ahead,
    ),
    "a newer digest is not fetched": (
        QuorumRead, "_holder_of_newest", lambda *_: "", an_owner_misses_a_value_and_is_asked_for_it,
    ),
    "ghosts are ignored": (
        QuorumRead, "_count", lambda read, owner, copy: COUNT(read, owner, OwnerCopy(copy.version, b"", copy.counts)),
        an_owner_misses_a_value_that_then_expires,
    ),
    "reads repair no replica": (
        reads, "_is_behind", lambda *_: False, a_write_reaches_one_owner_and_is_read_there_first,
    ),
    "owners find no differences": (
        TreeWalk, "_compare", lambda *_, **__: None, an_owner_misses_a_value_that_nobody_reads,
    ),
    "a flush ignores other clocks": (
        flush_versions, "version_after", lambda _: b"", flushes_follow_writes_from_a_clock_that_is_ahead,
    ),
    "a scan needs no quorum": (
        scan, "_first_unanswered", lambda *_: SLOTS, scans_go_through_a_node_that_reaches_no_other,
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", MUTANTS)
def test_a_check_is_green_with_the_safeguard_and_red_without(name, monkeypatch):
    *change, plan = MUTANTS[name]
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)  # Hints would repair what these plans leave behind.
    assert plan().colour == "green"
    monkeypatch.setattr(*change)
    assert plan().colour == "red"


@pytest.mark.nightly
@pytest.mark.parametrize(("stalled", "recorded"), [({}, "leave"), ({"n4": True}, "kill")])
def test_the_history_counts_a_node_as_lost_only_if_it_exits_before_its_hand_off_ends(stalled, recorded):
    plan = Plan(drain_timeout=STOP_S)
    plan.simulation.start("n4")
    plan.simulation.wait(5)
    plan.simulation.tcp_stalled = stalled
    if stalled:
        plan.simulation.fault("stall", tuple(stalled), plan.simulation.now_s, plan.simulation.now_s + 1000)
    plan.simulation.leave("n1")
    plan.simulation.wait(STOP_S + 2)
    assert plan.simulation.nodes["n1"].stopped
    plan.simulation.crash("n1")
    plan.simulation.start("n1")
    assert [item.fault for item in plan.simulation.history.faults if item.nodes == ("n1",)] == [recorded]
