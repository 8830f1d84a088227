"""Guarantee 11: a tracking client is told of each change, whatever happens to the other nodes."""

from functools import partial
from itertools import product
from math import inf

import pytest

from tests.support.simulation.directed import colour_of
from zephyr.chaos.checks.near_caches import TOLD_WITHIN_S, check_near_caches
from zephyr.chaos.sim.clients.hidden_writes import hide_write
from zephyr.chaos.sim.clients.near_cache_client import NearCache
from zephyr.chaos.sim.scenarios.tracking_scenarios import FULL_TABLE_BYTES, MAX_AGE_S, TrackingRun
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.replication.repair.merkle import TreeWalk
from zephyr.tracking.feeds import Feeds
from zephyr.tracking.forgotten import FlushedCopies
from zephyr.tracking.in_flight import InFlightRequests
from zephyr.tracking.readers import TrackingReader
from zephyr.tracking.table import TrackingTable
from zephyr.tracking.tracker import Tracker

INVALIDATE_SINCE, TELL = Tracker._invalidate_since, Tracker._tell
CHANGES, EXPIRY, AGE = "told of changes", "told of expiry", "maximum age"
KEY = b"key/1"


class DirectedRun(TrackingRun):
    """Three calm nodes, and one client at n1. The test makes each read and write."""

    def __init__(self):
        super().__init__(0, nodes=3)
        cluster = self.simulation
        cluster.start_nodes(*self.ids)
        cluster.until(lambda: cluster.is_serving(self.ids))
        self.client = NearCache(
            cluster, cluster.nodes["n1"], "c", is_broadcast=False, skips_own=False, needs_names=True
        )
        cluster.wait(3)  # Until then, the start of each journal counts as a recent gap.

    def read(self, key=KEY, reply_after_s=0.0):
        request, invoked_s = ReadRequest(key), self.simulation.now_s

        def take(outcome):
            return partial(self._store, self.client, self._copy(self.client, request, invoked_s, outcome))

        self.client.send(request, take, reply_after_s)

    def write(self, node_id="n2", key=KEY, ttl_ms=None):
        change, value = self._new_write(key)
        change.ttl_s = ttl_ms / 1000 if ttl_ms else inf
        request = WriteRequest(key, value, ttl_ms=ttl_ms)
        self.simulation.submit_then(self.simulation.nodes[node_id], request, partial(self._acknowledge, change))

    def in_turn(self, *steps):
        for step in steps:
            step()
            self.simulation.wait(0.3)

    def verdicts_after(self, play):
        play(self)
        self.simulation.wait(TOLD_WITHIN_S + 1)
        self.client.close()
        return check_near_caches(self.copies, self.changes, [], max_age_s=MAX_AGE_S, evicts=False)


def a_write_follows(run):
    run.in_turn(run.read, run.write)


def a_write_overtakes_the_reply(run):
    run.in_turn(partial(run.read, reply_after_s=0.8), run.write)


def the_value_expires(run):
    run.in_turn(partial(run.write, ttl_ms=600), run.read)


def a_flush_follows(run):
    run.in_turn(run.write, run.read, run._flush)


def nothing_follows(run):
    run.read()
    run.simulation.wait(MAX_AGE_S - TOLD_WITHIN_S)


def the_table_overflows(run):
    run.simulation.node("n1").ledger.tracking.bytes_max = FULL_TABLE_BYTES
    for step in (run.read, run.write):
        for number in range(60):
            step(key=b"key/%d" % number)
            run.simulation.wait(0.01)


def hidden(episode):
    def play(run):
        cluster = run.simulation
        for node_id, tenths in product(run.ids, range(0, 30, 5)):  # An idle owner would store its own write last.
            cluster.at(cluster.now_s + tenths / 10, cluster.submit, node_id, WriteRequest(node_id.encode(), b""))
        hide_write(cluster, run._rng, "n1", KEY, episode=episode, read=run.read, write_at=run.write)
        cluster.until(lambda: run.copies and run.changes and run.changes[0].version)

    return play


def silent_about(silent):
    def tell(tracker, reader, key, reason):
        return None if reason == silent else TELL(tracker, reader, key, reason)

    return Tracker, "_tell", tell


def doubting(is_heeded):
    def invalidate_since(tracker, since_s, reason="lost"):
        return INVALIDATE_SINCE(tracker, since_s, reason) if is_heeded(since_s, reason) else None

    return Tracker, "_invalidate_since", invalidate_since


def loses_only_recent_reads(feeds, heard_s):
    feeds.generation += 1
    feeds._invalidate_since(max(0.0, heard_s - feeds._write_s))


def tells_once(reader, key, _reason):
    reader.name(key)


MUTANTS = {
    "1: no reports": ((TrackingTable, "report", lambda *_, **__: 0), CHANGES, a_write_follows),
    "1: no reports during a read": ((InFlightRequests, "report", lambda *_: 0), CHANGES, hidden("slow answers")),
    "2: no TTL": (silent_about("expiry"), EXPIRY, the_value_expires),
    "2: a full table forgets": (silent_about("table-full"), CHANGES, the_table_overflows),
    "3: reads of owners that are not followed": ((Feeds, "covers", lambda *_: True), CHANGES, hidden("was silent")),
    "4: recent reads outlive a gap": (doubting(lambda since_s, _: since_s == -inf), CHANGES, hidden("falls silent")),
    "5: old reads outlive the loss of W journals": ((Feeds, "_lose", loses_only_recent_reads), CHANGES, hidden("deaf")),
    "5: reads outlive a flush": (doubting(lambda _, reason: reason != "flush"), CHANGES, a_flush_follows),
    "no repeat after the reply": ((TrackingReader, "tell", tells_once), CHANGES, a_write_overtakes_the_reply),
    "no names after everything": ((FlushedCopies, "name_one", FlushedCopies.drop_one), CHANGES, a_flush_follows),
    "no maximum age": (silent_about("age"), AGE, nothing_follows),
}
"""By the number of the rule in `zephyr.tracking`: the change, the verdict that must be red, and what shows it."""


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [0, 1, 3, 4, 7, 8, 18, 22, 50, 80])
def test_random_runs_are_green(seed):
    assert {verdict.colour for verdict in TrackingRun(seed).run().verdicts} == {"green"}


@pytest.mark.nightly
def test_clients_are_served_after_faults_that_blocked_most_of_a_run():
    report = TrackingRun(2701030093).run()
    assert (report.red, report.is_served) == ([], True)


@pytest.mark.parametrize(("mutant", "check", "play"), MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_is_red(monkeypatch, mutant, check, play):
    monkeypatch.setattr(TreeWalk, "_compare", lambda *_, **__: None)  # Anti-entropy could reveal a hidden write.
    assert colour_of(check, DirectedRun().verdicts_after(play)) == "green"
    monkeypatch.setattr(*mutant)
    assert colour_of(check, DirectedRun().verdicts_after(play)) == "red"
