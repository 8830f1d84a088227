"""Every Redis command on real nodes: alone, pipelined, in MULTI and in a script (`tools.sweep`).

ZEPHYRCACHE_SWEEP_SEED=7 gives other small values, nodes and protocols.
"""

import os

import pytest

from tests.support.waiting import block_until
from tools.sweep.between import SPLITTING, interleaved
from tools.sweep.crowd import crowd_problems
from tools.sweep.nodes import PATIENT, Nodes
from tools.sweep.runner import Runner
from tools.sweep.selection import ROUNDS, large_cases, selected
from tools.sweep.small import small_cases
from tools.sweep.troubles import TROUBLES, trouble_problems
from zephyr.installation import IS_COMPILED

SEED = int(os.environ.get("ZEPHYRCACHE_SWEEP_SEED", "0"))
QUICK_STEP = 37
PARTS = [("absent",), ("packed",), ("many",), None]
"""The sizes of data of each test, and then all others. Tests can run side by side."""

pytestmark = pytest.mark.timeout(1200)


@pytest.fixture
def nodes(tmp_path):
    nodes = Nodes(tmp_path)
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.stop()


@pytest.fixture
def sweep(nodes):
    def run(cases):
        assert cases
        runner = Runner(nodes, SEED)
        problems = [text for case in selected(cases) for text in runner.run(case)]
        assert not problems, "\n".join([f"Replay one with: python -m tools.sweep --seed {SEED} PATTERN", *problems])

    return run


def test_a_sample_of_the_commands_replies_alike_in_all_forms(sweep):
    sweep([*small_cases(SEED, ROUNDS)][::QUICK_STEP])


@pytest.mark.nightly
def test_each_command_replies_alike_in_all_forms_on_each_size_and_on_a_wrong_type(sweep):
    sweep([case for number, case in enumerate(small_cases(SEED, ROUNDS)) if number % QUICK_STEP])


@pytest.mark.nightly
@pytest.mark.skipif(not IS_COMPILED, reason="the limits of time are for the compiled build: use COMPILED=1")
@pytest.mark.parametrize(
    "sizes",
    [pytest.param(part, id=part[0]) if part else pytest.param(None, id="others") for part in PARTS],
)
def test_commands_succeed_at_their_limits_and_change_nothing_above_them(sweep, sizes):
    def part_of(case):
        return next(part for part in PARTS if part is None or case.data.size in part)

    sweep([case for case in large_cases() if part_of(case) == sizes and not case.is_slow])


@pytest.mark.nightly
def test_only_the_commands_of_guarantee_8_let_others_between_two_increments_of_a_transaction(nodes):
    assert {"dbsize", "flushall"} <= interleaved(nodes) <= SPLITTING


def test_the_sweep_notices_an_exit_and_a_member_that_is_declared_dead(nodes):
    assert nodes.take_faults() == []
    nodes.all[0].process.process.kill()
    block_until(lambda: any("member-dead" in text for text in nodes.take_faults()), "the death is logged")
    assert f"{nodes.all[0].process.id} has exited" in nodes.take_faults()


@pytest.mark.nightly
@pytest.mark.skipif(not IS_COMPILED, reason="the formula is checked for the compiled build: use COMPILED=1")
def test_full_nodes_stay_within_the_formula_under_a_crowd_and_reads_evict_nothing():
    assert crowd_problems(192, "^hmget|^mget: 16", "", print, PATIENT) == []


@pytest.mark.nightly
@pytest.mark.skipif(not IS_COMPILED, reason="the formula is checked for the compiled build: use COMPILED=1")
@pytest.mark.parametrize(
    "trouble", [trouble for trouble in TROUBLES if trouble.memory_mib == 64], ids=lambda row: row.name
)
def test_small_nodes_stay_within_the_formula_and_keep_their_data(trouble):
    assert trouble_problems(trouble, "", print) == []
