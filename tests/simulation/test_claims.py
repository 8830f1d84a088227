"""The claims of the data plane hold under random faults, and break under them without one of its safeguards."""

import functools
from dataclasses import dataclass

import pytest

from zephyr.chaos.checks.checkers import check
from zephyr.chaos.checks.history import read_history, write_history
from zephyr.chaos.sim.claims_scenarios import NODES, ClaimsRun, Played, play_seed
from zephyr.chaos.sim.cluster_scenarios import log_digest
from zephyr.config import Settings
from zephyr.replication.reads import QuorumRead
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, HybridLogicalClock
from zephyr.store.store import Store

SEEDS_OF_MUTANT_MAX = 20
"""Most seeds show these bugs. Rarer ones are in test_directed_mutants.py."""


@pytest.mark.thorough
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


def test_seeds_have_clusters_of_all_sizes():
    assert {len(ClaimsRun(seed).ids) for seed in range(6)} == set(NODES)


# --- mutants ------------------------------------------------------------------------------------------

QUORUM = Settings.quorum


def one_is_a_quorum(settings, text, replicas):
    return 1 if text == "quorum" else QUORUM(settings, text, replicas)


def without_tombstone(store, slot, key, record, standing):
    if standing:
        store.values.remove(slot, key, standing)


def without_bump(_clock, version, unix_ms):
    """Refuse versions from far ahead, but do not advance the clock."""
    return int.from_bytes(version[:8], "big") >> 16 <= unix_ms + CLOCK_DRIFT_MAX_MS


@dataclass
class Mutant:
    """The replaced attribute, its replacement, and the checks that must turn red."""

    owner: object
    name: str
    replacement: object
    checks: tuple[str, ...]


MUTANTS = {
    "one replica is a quorum": Mutant(
        Settings, "quorum", one_is_a_quorum, ("stale-reads", "read-your-writes", "atomic")
    ),
    "deletes leave nothing": Mutant(Store, "_apply_tombstone", without_tombstone, ("resurrection",)),
    "newer stamps are not noted": Mutant(HybridLogicalClock, "observe", without_bump, ("versions", "stale-reads")),
    "a newer digest is not fetched": Mutant(
        QuorumRead, "_holder_of_newest", lambda *_: "", ("stale-reads", "atomic", "monotonic-reads")
    ),
}  # fmt: skip


def play_mutated(mutant: Mutant, seed: int) -> Played:
    with pytest.MonkeyPatch.context() as changed:
        changed.setattr(mutant.owner, mutant.name, mutant.replacement)
        return play_seed(seed)


play_whole = functools.cache(play_seed)


def broken_by(mutant: Mutant, seed: int) -> tuple[str, ...]:
    """Return the checks of a mutant that are red in a seed with it, and green without it."""
    played = play_mutated(mutant, seed)
    red = [item.name for item in played.report.red if item.name in mutant.checks] if played.report else []
    whole = play_whole(seed).report if red else None
    return tuple(name for name in red if whole is not None and whole.verdict(name).colour == "green")


def assert_it_is_found(mutant: Mutant) -> None:
    for seed in range(1, SEEDS_OF_MUTANT_MAX + 1):
        if broken_by(mutant, seed):
            return
    pytest.fail(f"no seed up to {SEEDS_OF_MUTANT_MAX} turned red")


@pytest.mark.thorough
@pytest.mark.parametrize("name", MUTANTS)
def test_a_claim_breaks(name):
    assert_it_is_found(MUTANTS[name])
