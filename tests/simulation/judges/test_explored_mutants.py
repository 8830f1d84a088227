"""The explorer finds the mutants of the write path among the cases of a complete run. Other tests define them."""

import tomllib
from pathlib import Path

import pytest

from tests.simulation.judges import test_directed_mutants, test_mixed_mutants
from tests.simulation.updates import test_contested_writes, test_update_rounds
from zephyr.chaos.explore.parts import PARTS
from zephyr.chaos.explore.run import explore
from zephyr.chaos.explore.scripts import replay
from zephyr.replication import replica
from zephyr.replication.paxos.phases import FastAccept
from zephyr.replication.paxos.promises import Promises
from zephyr.store.large.bodies import Bodies
from zephyr.store.large.body import Snapshot

FIND, FETCHED_BODY = Bodies.find, Snapshot.body


def find_any_revision(bodies, key, revision):
    return FIND(bodies, key, revision) or (bodies.holdings[key].body if key in bodies.holdings else None)


CHANGES = {
    **{name: [mutant[:3]] for name, mutant in test_contested_writes.MUTANTS.items()},
    **{name: [mutant[:3]] for name, mutant in test_directed_mutants.MUTANTS.items()},
    **{name: [mutant[:3]] for name, mutant in test_update_rounds.MUTANTS.items()},
    **{name: changes for name, (changes, _) in test_mixed_mutants.MUTANTS.items()},
    "a guess is not compared": [(replica, "confirms_base", lambda *_: True)],
    "a guess that a peer may have is decided anew": [(FastAccept, "may_be_applied", False)],
    "a restarted owner has promised nothing": [(Promises, "inherit", lambda *_: None)],
    "an outdated body passes for that of the head": [(Bodies, "find", find_any_revision)],
    "a fetched body loses a member": [(Snapshot, "body", lambda own: FETCHED_BODY(own).changed({b"kept": None}))],
}
FOUND_BY = {
    "one replica is a quorum": ("pairs", "set get"),
    "deletes leave nothing": ("pairs", "delete get"),
    "newer stamps are not noted": ("pairs", "set set"),
    "a newer digest is not fetched": ("pairs", "incr get"),
    "a contested write is repeated": ("pairs", "set incr"),
    "a contested write counts as applied": ("pairs", "set incr"),
    "a write is repeated although a round took it": ("pairs", "set incr"),
    "a newer round counts as an overwrite": ("pairs", "set incr"),
    "a put gives in to updates": ("pairs", "set incr"),
    "a removal that finds nothing writes nothing": ("pairs", "get getdel", "last copy at n3"),
    "a guess is not compared": ("pairs", "set incr"),
    "a guess that a peer may have is decided anew": ("faults", "incr incr", "present"),
    "a restarted owner has promised nothing": ("restarts", "incr incr"),
    "replicas promise nothing": ("duels", "incr incr"),
    "a retry decides again": ("faults", "incr incr", "present"),
    "a recovering round overwrites anything": ("faults", "incr incr", "present"),
    "a written round reports a refusal": ("faults", "incr incr", "present"),
    "an unknown update is offered again": ("faults", "incr incr"),
    "ghosts are ignored": ("faults", "incr incr"),
    "reads repair no replica": ("triples", "set get get"),
    "a read overrides promises at once": ("triples", "set set get", "just promised"),
    "owners forget what they accepted": ("triples", "set set get"),
    "owners forget what rounds built on": ("triples", "set set incr"),
    "an outdated body passes for that of the head": ("large", "hincr hdel", "large, n1 missed two deltas"),
    "a fetched body loses a member": ("large", "hincr hincr", "large, n1 lacks the body"),
}
"""Mutant -> a part, the operations that show it, and perhaps the start."""
OUT_OF_REACH = {
    "they need a flush, a scan or background repair": [
        "a flush looks at versions", "a flush ignores other clocks", "a flush spares what was updated since it began",
        "a recovering round gives up", "a scan needs no quorum", "owners find no differences",
        "a use report copies a new write",
    ],
    "they need another quorum, or the ETag of an update": [
        "a round takes the default quorum", "every change gets the stored ETag",
    ],
    "they cost only time or availability during a fault": [
        "a declined update fails", "no owner is degraded", "one good probe is enough", "load explains no delay",
        "load extends no deadline", "owners forward back",
    ],
    "it costs only a retry": ["a newer put is a conflict"],
}  # fmt: skip
COUNTEREXAMPLES = tomllib.loads(Path(__file__).with_name("counterexamples.toml").read_text())


def test_each_mutant_is_found_or_has_a_reason():
    assert sorted(CHANGES) == sorted([*FOUND_BY, *(name for names in OUT_OF_REACH.values() for name in names)])


@pytest.mark.parametrize("name", FOUND_BY)
def test_a_counterexample_keeps_the_guarantees_and_breaks_them_with_its_mutant(name, monkeypatch):
    assert replay(COUNTEREXAMPLES[name]).violation == ""
    for change in CHANGES[name]:
        monkeypatch.setattr(*change)
    assert replay(COUNTEREXAMPLES[name]).violation.startswith("key: "), "renew it as counterexamples.toml says"


@pytest.mark.nightly(but=["replicas promise nothing"])
@pytest.mark.parametrize("name", FOUND_BY)
def test_a_run_fails_with_the_mutant_and_its_script_passes_without(name, monkeypatch):
    part, (operations, *start) = PARTS[FOUND_BY[name][0]], FOUND_BY[name][1:]
    cases = [case for case in part.cases() if " ".join(name for name, _ in case.operations) == operations]
    cases = [case for case in cases if start in ([], [case.start])]
    known = COUNTEREXAMPLES.get(name, "").partition("\n")[0]
    cases.sort(key=lambda case: (case.text() != known, len(case.setups())))  # The known one, then the cheap ones.
    with monkeypatch.context() as changed:
        for change in CHANGES[name]:
            changed.setattr(*change)
        failure = next((result for case in cases if (result := explore(case, part.bounds)).violation), None)
        assert failure is not None
        print(failure.script)  # noqa: T201  # for counterexamples.toml
        assert failure.violation.startswith("key: "), "a check has found it, and no exception"
        assert replay(failure.script).violation == failure.violation
    assert replay(failure.script).violation == ""
