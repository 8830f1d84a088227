"""Guarantee 11: a tracking client is told of each change, whatever happens to the other nodes."""

from math import inf

import pytest

from zephyr.chaos.sim.tracking_scenarios import TrackingRun
from zephyr.tracking.feeds import Feeds
from zephyr.tracking.forgotten import FlushedCopies
from zephyr.tracking.in_flight import InFlightRequests
from zephyr.tracking.readers import TrackingReader
from zephyr.tracking.table import TrackingTable
from zephyr.tracking.tracker import Tracker

DOUBT, TELL = Tracker._doubt, Tracker._tell
CHANGES, EXPIRY, AGE = "told of changes", "told of expiry", "maximum age"


def silent_about(silent):
    def tell(tracker, reader, key, reason):
        return None if reason == silent else TELL(tracker, reader, key, reason)

    return Tracker, "_tell", tell


def doubting(is_heeded):
    def doubt(tracker, since_s, reason="lost"):
        return DOUBT(tracker, since_s, reason) if is_heeded(since_s, reason) else None

    return Tracker, "_doubt", doubt


def loses_only_recent_reads(feeds, heard_s):
    feeds.generation += 1
    feeds._doubt(max(0.0, heard_s - feeds._write_s))


def tells_once(reader, key, _reason):
    reader.name(key)


MUTANTS = {
    "1: no reports": ((TrackingTable, "report", lambda *_, **__: 0), CHANGES, (1, 3)),
    "1: no reports during a read": ((InFlightRequests, "report", lambda *_: 0), CHANGES, (1, 3, 18)),
    "2: no TTL": (silent_about("expiry"), EXPIRY, (0, 1, 3)),
    "2: a full table forgets": (silent_about("table-full"), CHANGES, (8, 10)),
    "3: reads of owners that are not followed": ((Feeds, "covers", lambda *_: True), CHANGES, (50, 0, 66)),
    "4: recent reads outlive a gap": (doubting(lambda since_s, _: since_s == -inf), CHANGES, (80,)),
    "5: old reads outlive the loss of W journals": ((Feeds, "_lose", loses_only_recent_reads), CHANGES, (1, 10)),
    "5: reads outlive a flush": (doubting(lambda _, reason: reason != "flush"), CHANGES, (50,)),
    "no repeat after the reply": ((TrackingReader, "tell", tells_once), CHANGES, (3, 1)),
    "no names after everything": ((FlushedCopies, "name_one", FlushedCopies.drop_one), CHANGES, (0, 1, 3)),
    "no maximum age": (silent_about("age"), AGE, (0, 3, 1)),
}
"""By the number of the rule in `zephyr.tracking`: the change, the verdict that must be red, and seeds to try."""


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [0, 1, 3, 8, 18, 50, 80])
def test_the_runs_that_catch_the_mutants_are_green_without_them(seed):
    assert {verdict.colour for verdict in TrackingRun(seed).run().verdicts} == {"green"}


@pytest.mark.thorough
@pytest.mark.parametrize(("mutant", "red", "seeds"), MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_is_red(monkeypatch, mutant, red, seeds):
    monkeypatch.setattr(*mutant)
    assert any(verdict.name == red for seed in seeds for verdict in TrackingRun(seed).run().red)
