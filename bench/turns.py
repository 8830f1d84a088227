"""The longest turn of any node's event loop, over all Redis commands at their limits (`tools.sweep`)."""

from __future__ import annotations

import tempfile
from pathlib import Path

from bench.rows import OPTIONS, Measured, NotMeasurableError, row
from tools.sweep.nodes import Nodes
from tools.sweep.runner import Runner
from tools.sweep.selection import large_cases, selected

WORST_SHOWN = 10


@row("longest-turn", "longest turn of any node, over all commands at their limits", baseline="", unit=" ms", high=100)
def longest_turn() -> Measured:
    """Run the cases that `--cases` matches, and print the worst turns. `--quick` leaves out the slow cases."""
    cases = [case for case in selected(large_cases(), OPTIONS.cases) if not (case.is_slow and OPTIONS.is_quick)]
    if not cases:
        raise NotMeasurableError(f"no case matches {OPTIONS.cases}")
    with tempfile.TemporaryDirectory(prefix="zephyr-bench-") as folder:
        nodes = Nodes(Path(folder), is_timed=True)
        try:
            nodes.start()
            runner = Runner(nodes, seed=0)
            problems = [text for case in cases for text in runner.run(case)]
        finally:
            nodes.stop()
    by_case = {turn.case: turn for turn in sorted(runner.turns)}
    worst = sorted(by_case.values(), reverse=True)[:WORST_SHOWN]
    lines = [str(turn) for turn in worst]
    print(*lines, *[f"wrong: {text}" for text in problems], sep="\n")
    command = worst[0].command.replace("|", " ").upper()
    worst_ms = 1000 * worst[0].seconds
    return Measured(worst_ms, f"{worst_ms:.0f} ms, `{command}`", "-", details={"worst": lines, "problems": problems})
