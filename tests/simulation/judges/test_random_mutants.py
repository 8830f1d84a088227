"""Each random workload finds a bug by itself. The bugs are blatant, so that no case depends on a lucky seed."""

import re
from math import inf

import pytest

from tests.support.simulation.mutants import loses_the_page, one_is_a_quorum
from zephyr.chaos.sim.scenarios.late_scenarios import LateCluster
from zephyr.chaos.simulate import cases, play
from zephyr.config import Settings
from zephyr.pubsub.inbox import Inbox
from zephyr.replication import group_reads
from zephyr.replication.loss import audit
from zephyr.replication.repair.saved_pages import SavedPages
from zephyr.replication.repair.transfer import Transfer
from zephyr.tracking.table import TrackingTable

SEEDS_MAX = 8
ONE_IS_A_QUORUM = Settings, "quorum", one_is_a_quorum


def acknowledges_without_delivering(inbox, request, now_s):
    return inbox._take(request, [0] * len(request.publications), now_s)


MUTANTS = {
    "claims": (ONE_IS_A_QUORUM, r"(stale-reads|read-your-writes|atomic) \d+x"),
    "mixed": (ONE_IS_A_QUORUM, r"values \d+x"),
    "tracking": ((TrackingTable, "report", lambda *_, **__: 0), r"told of changes \d+x"),
    "messages": ((Inbox, "receive", acknowledges_without_delivering), r"no silent loss \d+x"),
    "restarts": ((SavedPages, "take_next", loses_the_page), r"none-lost \d+x"),
    "groups": ((group_reads, "record_has_expired_keys", lambda *_: False), r"(values|leases end) \d+x"),
    "losses": ((audit, "judge", lambda *_, **__: "lost"), "a false report|outlives|lost other slots"),
    "late": ((LateCluster, "deadline_s", lambda *_: inf), "was undone"),
    "transfers": ((Transfer, "_remember_listed", lambda *_: None), "overwritten value"),
}
"""By scenario: the change, and a pattern for the failure that the right checker reports."""
NODES = {"losses": [3], "late": [3], "transfers": [5]}
"""In the other scenarios, the seed selects the number of nodes."""


@pytest.mark.nightly
@pytest.mark.parametrize("scenario", MUTANTS)
def test_an_early_seed_is_red_with_the_mutant_and_green_without(monkeypatch, scenario):
    mutant, expected = MUTANTS[scenario]
    failures = []
    for case in cases(scenario, SEEDS_MAX, NODES.get(scenario, []), "lan"):
        with monkeypatch.context() as changed:
            changed.setattr(*mutant)
            failures.append(play(case).failure)
        if re.search(expected, failures[-1]):
            assert play(case).failure == ""
            return
    pytest.fail(f"no seed up to {SEEDS_MAX} shows the bug: {failures}")
