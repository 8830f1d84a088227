"""Every Redis command on real nodes: alone, pipelined, in MULTI and in a script (`tools.sweep`).

ZEPHYRCACHE_SWEEP_SEED=7 gives other small values, nodes and protocols.
"""

import os

import pytest

from tools.sweep.nodes import Nodes
from tools.sweep.runner import Runner
from tools.sweep.selection import ROUNDS, large_cases, selected
from tools.sweep.small import small_cases
from zephyr.installation import IS_COMPILED

SEED = int(os.environ.get("ZEPHYRCACHE_SWEEP_SEED", "0"))
PARTS = [("absent",), ("packed",), ("many",), None]
"""The sizes of data of each test, and then all others. Tests can run side by side."""

pytestmark = pytest.mark.timeout(1200)


@pytest.fixture
def sweep(tmp_path):
    def run(cases):
        assert cases
        nodes.start()
        runner = Runner(nodes, SEED)
        problems = [text for case in selected(cases) for text in runner.run(case)]
        assert not problems, "\n".join([f"Replay one with: python -m tools.sweep --seed {SEED} PATTERN", *problems])

    nodes = Nodes(tmp_path)
    yield run
    nodes.stop()


def test_each_command_replies_alike_in_all_forms(sweep):
    sweep([*small_cases(SEED, 1)])


@pytest.mark.thorough
def test_each_command_replies_alike_on_each_size_and_on_a_wrong_type(sweep):
    once = {str(case) for case in small_cases(SEED, 1)}
    sweep([case for case in small_cases(SEED, ROUNDS) if str(case) not in once])


@pytest.mark.thorough
@pytest.mark.skipif(not IS_COMPILED, reason="the limits of time are for the compiled build: use COMPILED=1")
@pytest.mark.parametrize("sizes", PARTS, ids=lambda sizes: sizes[0] if sizes else "others")
def test_commands_succeed_at_their_limits_and_change_nothing_above_them(sweep, sizes):
    def part_of(case):
        return next(part for part in PARTS if part is None or case.data.size in part)

    sweep([case for case in large_cases() if part_of(case) == sizes and not case.is_slow])
