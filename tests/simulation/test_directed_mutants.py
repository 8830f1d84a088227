"""Bugs that few random runs would meet. Each gets a short plan, whose history the usual checkers judge."""

from dataclasses import replace

import pytest

from zephyr.chaos.checks.checkers import Facts, check_acknowledged_lost, check_monotonic_reads, check_stale_reads
from zephyr.chaos.checks.history import Run
from zephyr.chaos.sim.bulk_client import BulkClient
from zephyr.chaos.sim.faults import SETTINGS
from zephyr.chaos.sim.recorded import RecordedSimulation
from zephyr.config import SLOTS
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.replication import flush_versions, reads
from zephyr.replication.queries import scan
from zephyr.replication.reads import OwnerCopy, QuorumRead
from zephyr.replication.repair.anti_entropy import ROUND_S
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.replication.repair.merkle import TreeWalk

KEY = b"key"


class Plan:
    """A settled cluster in which all owners have an old value of `KEY`."""

    def __init__(self, count=3, **settings):
        self.ids = [f"n{number}" for number in range(1, count + 1)]
        run = Run(
            scenario="directed",
            nodes=tuple(self.ids),
            replicas=3,
            unix_ms_at_zero=0,
            clock_skew_max_ms=0,
            request_timeout_s=2,
            settle_s=1,
        )
        self.simulation = RecordedSimulation(1, settings=replace(SETTINGS, **settings), run=run)
        self.simulation.tick_etcd(0.5, 600)
        for node_id in self.ids:
            self.simulation.start(node_id)
        self.wait(5)
        self.ask("n1", WriteRequest(KEY, b"old", quorum="all"))

    def wait(self, duration_s):
        self.simulation.run_until(self.simulation.now_s + duration_s)

    def ask(self, node_id, request, without=()):
        self.simulation.tcp_stalled = dict.fromkeys(without, True)
        self.simulation.ask_as("client", node_id, request)
        self.wait(0.3)
        self.simulation.tcp_stalled = {}

    def verdict(self, check):
        self.simulation.history.sort()
        return check(Facts(self.simulation.history))

    def bulk_verdict(self, name, client):
        verdicts = client.verdicts(keeps_data=lambda *_: True, has_one_ring=lambda *_: True)
        return next(verdict for verdict in verdicts if verdict.name == name)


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
    plan.wait(ROUND_S + 15)
    assert plan.simulation.is_in_sync(plan.ids)
    plan.simulation.take_stock([KEY])
    return plan.verdict(check_acknowledged_lost)


def flushes_follow_writes_from_a_clock_that_is_ahead():
    plan = Plan(7)
    plan.simulation.clock_offsets_ms["n1"] = 200
    client = BulkClient(plan.simulation)
    client.start(6, 40)
    plan.wait(36)
    return plan.bulk_verdict("flushes", client)


def scans_go_through_a_node_that_reaches_no_other():
    plan = Plan(request_timeout=0.1)
    plan.simulation.tcp_stalled["n3"] = True
    client = BulkClient(plan.simulation)
    client.start(6, 20)
    plan.wait(16)
    return plan.bulk_verdict("scans", client)


COUNT = QuorumRead._count
MUTANTS = {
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


@pytest.mark.thorough
@pytest.mark.parametrize("name", MUTANTS)
def test_a_check_is_green_with_the_safeguard_and_red_without(name, monkeypatch):
    *change, plan = MUTANTS[name]
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)  # Hints would repair what these plans leave behind.
    assert plan().colour == "green"
    monkeypatch.setattr(*change)
    assert plan().colour == "red"


@pytest.mark.thorough
@pytest.mark.parametrize(("stalled", "recorded"), [({}, "leave"), ({"n4": True}, "kill")])
def test_the_history_counts_a_node_as_lost_only_if_it_exits_before_its_hand_off_ends(stalled, recorded):
    plan = Plan()
    plan.simulation.start("n4")
    plan.wait(5)
    plan.simulation.tcp_stalled = stalled
    if stalled:
        plan.simulation.fault("stall", tuple(stalled), plan.simulation.now_s, plan.simulation.now_s + 1000)
    plan.simulation.leave("n1")
    plan.wait(SETTINGS.drain_timeout + 2)
    assert plan.simulation.nodes["n1"].stopped
    plan.simulation.crash("n1")
    plan.simulation.start("n1")
    assert [item.fault for item in plan.simulation.history.faults if item.nodes == ("n1",)] == [recorded]
