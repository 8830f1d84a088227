"""The claims of the data plane hold under random faults."""

import pytest

from zephyr.chaos.checks.checkers import check
from zephyr.chaos.checks.history import read_history, write_history
from zephyr.chaos.sim.scenarios.claims_scenarios import NODES, ClaimsRun
from zephyr.chaos.sim.scenarios.cluster_scenarios import log_digest


@pytest.mark.nightly
def test_a_seed_keeps_the_claims_and_gives_the_same_history_again_which_a_file_keeps(tmp_path):
    first, second = ClaimsRun(3), ClaimsRun(3)
    report = first.run()
    assert report.is_served
    assert report.red == []
    second.run()
    assert len(first.simulation.log) > 100
    assert log_digest(first.simulation.log) == log_digest(second.simulation.log)
    assert first.simulation.history == second.simulation.history
    path = tmp_path / "history.jsonl"
    write_history(path, first.simulation.history)
    again = check(read_history(path))  # A history has only reads and writes of single keys.
    assert [(item.name, item.colour, item.judged) for item in again.verdicts] == [
        (item.name, item.colour, item.judged)
        for item in report.verdicts
        if not item.name.startswith(("scans", "flushes", "updates"))
    ]


@pytest.mark.smoke
def test_seeds_have_clusters_of_all_sizes():
    assert {len(ClaimsRun(seed).ids) for seed in range(6)} == set(NODES)
