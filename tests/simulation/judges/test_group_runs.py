"""The random runs of the scenario `groups` meet each kind of fault, and their judge sees a torn or stale group."""

import pytest

from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.history import History, Run
from zephyr.chaos.mixed.groups import GROUPS, LOOK, step_replies
from zephyr.chaos.sim.scenarios.group_scenarios import judge, new_run

FAULTS = (
    "kill", "pause", "partition", "clock", "a missed lease within the skew", "a call during a ring change", "flush",
    "eviction", "restart", "a full group",
)  # fmt: skip
SEED_OF_CLOCKS_AHEAD = 79
"""Half of its faults are of that kind. Only two of the first seeds have it at all, among nine or ten kinds."""


@pytest.mark.nightly
def test_the_first_seeds_meet_each_kind_of_fault_while_groups_are_in_use():
    missing = {f"met {fault}" for fault in FAULTS}
    for seed in (SEED_OF_CLOCKS_AHEAD, *range(3, 40)):
        report = new_run(seed).run()
        assert report.red == [], seed
        missing -= {verdict.name for verdict in report.verdicts}
        if not missing:
            return
    pytest.fail(f"no run has {missing}")


@pytest.mark.parametrize(
    "replies",
    [
        [b"-1", b"2", None, None, None, None, None],
        [None, None, b"1", b"2", None, None, None],
        [None, None, None, None, b"1", None, None],
        [None, None, None, None, None, b"1", None],
    ],
    ids=["transfer", "lease", "rename", "filler"],
)
def test_half_of_a_change_is_a_torn_group(replies):
    with pytest.raises(AssertionError, match="a group is torn"):
        list(step_replies(Call(1, "redis", "n1", GROUPS[0], (LOOK,)), replies))


@pytest.mark.parametrize(
    ("looks", "red"),
    [
        ({1.9: True, 1.95: False, 2.05: False}, []),
        ({2.05: True, 2.5: False}, []),
        ({1.95: False, 2.05: True}, ["values"]),
        ({1.5: False}, ["values"]),
        ({2.5: True, 2.6: False}, ["leases end"]),
    ],
    ids=["early", "late", "returns", "too early", "too late"],
)
def test_a_lease_ends_once_and_within_the_skew(looks, red):
    history = History(Run("groups", ("n1",), 1, 0, 100, 2.0, 4.0))
    steps = ("hmset", "holder", "2000"), ("hmset", "lease", "2000")
    taken = Call(1, "redis", "n1", GROUPS[0], steps, invoked_s=1.0, completed_s=1.01, replies=("OK", "OK"))
    history.add(taken)
    for number, (at_s, has_lease) in enumerate(looks.items(), 2):
        seen = ("holder=2000" + ",lease=2000" * has_lease,)
        history.add(taken._replace(number=number, steps=(LOOK,), invoked_s=at_s, completed_s=at_s + 0.01, replies=seen))
    history.sort()
    assert [verdict.name for verdict in judge(history).red] == red
