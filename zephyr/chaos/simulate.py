"""Runs many deterministic simulations on all cores. It prints the results, and commands that repeat failed runs.

    python -m zephyr.chaos.simulate --seeds 500                        many seeds of the scenario `cluster`
    python -m zephyr.chaos.simulate --seed 17 --log                    one seed, with its event log
    python -m zephyr.chaos.simulate --scenario plan --seeds 1000       another scenario
    python -m zephyr.chaos.simulate --replay plan,seed=17,nodes=10     one run of it
    python -m zephyr.chaos.simulate --scenario claims --seed 17 --history h.jsonl    one run of it, and its history
    python -m zephyr.chaos.simulate --tier nightly                     all scenarios, with tonight's seeds

`zephyr.chaos.scenarios` has the table of the scenarios, which `--help` prints.
"""

import argparse
import concurrent.futures
import os
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn
from rich.table import Table as RichTable

from zephyr.chaos.checks.history import write_history
from zephyr.chaos.checks.verdicts import judged_share
from zephyr.chaos.report import Table, tables
from zephyr.chaos.scenarios import SCENARIOS, SERVED_TOO_LITTLE, Plan, Recorded, first_seed_of
from zephyr.chaos.sim.judges.page_judge import PageJudge
from zephyr.chaos.sim.scenarios import claims_scenarios as claims
from zephyr.chaos.sim.scenarios.cluster_scenarios import RandomRun, log_digest
from zephyr.chaos.sim.scenarios.gossip_scenarios import (
    LIFEGUARD_ARMS,
    LIFEGUARD_LOSSES,
    LIFEGUARD_STARVED,
    Case,
    Result,
    parse_case,
)
from zephyr.chaos.sim.scenarios.gossip_scenarios import SCENARIOS as GOSSIP_SCENARIOS
from zephyr.config import GOSSIP_PACES

WIDTH = 200
"""Width in characters of a table that is printed to a file."""


def node_count(scenario: str, seed: int) -> int:
    """Return the number of nodes of a seed's run, unless the user chooses one."""
    row = SCENARIOS[scenario]
    return row.play.node_count(seed) if isinstance(row.play, Recorded) else row.default.nodes[0]


def cases(
    scenario: str,
    seeds: int,
    nodes: Sequence[int],
    profile: str,
    arms: Iterable[str] = LIFEGUARD_ARMS,
    *,
    first_seed: int = 1,
) -> list[Case]:
    """Return all runs of a scenario, cell by cell. `arms` are the variants that the scenario `lifeguard` compares.

    `nodes` may be empty for a scenario with a history. Then each seed selects its number of nodes.
    """
    numbers = range(first_seed, first_seed + seeds)
    if not nodes:
        return [Case(scenario, seed=seed, nodes=node_count(scenario, seed)) for seed in numbers]
    cells = [Case(scenario, nodes=count, profile=profile) for count in nodes]
    if scenario == "lifeguard":
        cells = [
            replace(cell, loss=loss, starved=starved, lifeguard=lifeguard, connections=connections)
            for cell in cells
            for loss in LIFEGUARD_LOSSES
            for starved in LIFEGUARD_STARVED
            for lifeguard, connections in map(LIFEGUARD_ARMS.__getitem__, arms)
        ]
    return [replace(cell, seed=seed) for cell in cells for seed in numbers]


def play(case: Case) -> Result:
    """Play one run of any scenario."""
    return SCENARIOS[case.scenario].play(case)


def play_all(runs: Sequence[Case]) -> list[Result]:
    """Play many runs on all cores, and print each failure at once. Return the results in the order of the runs."""
    columns = (
        TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TimeRemainingColumn(),
    )  # fmt: skip
    results: dict[Case, Result] = {}
    # Large runs start first, so that the last ones are short and no core has to wait.
    order = sorted(runs, key=lambda case: -case.nodes)
    with (
        concurrent.futures.ProcessPoolExecutor(os.cpu_count()) as pool,
        Progress(*columns, console=Console(stderr=True), transient=True) as progress,
    ):
        task = progress.add_task(runs[0].scenario, total=len(runs))
        for future in concurrent.futures.as_completed([pool.submit(play, case) for case in order]):
            result = future.result()
            results[result.case] = result
            if result.failure:
                progress.console.print(_failure_text(result), markup=False, soft_wrap=True)
            progress.advance(task)
    return [results[case] for case in runs]


def replay_command(case: Case) -> str:
    """Return the command that repeats one run and prints its event log."""
    if case.scenario == "cluster":
        return f"python -m zephyr.chaos.simulate --seed {case.seed} --nodes {case.nodes} --log"
    if case.scenario == "claims":
        return claims.replay_command(case.seed, case.nodes)
    if case.scenario in GOSSIP_SCENARIOS:
        return f"python -m zephyr.chaos.simulate --replay {case.text()} --log"
    return f"python -m zephyr.chaos.simulate --scenario {case.scenario} --seed {case.seed} --nodes {case.nodes}"


def _failure_text(result: Result) -> str:
    return f"seed {result.case.seed}: {result.failure}\n  replay: {replay_command(result.case)}"


def show(table: Table, *, markdown: bool) -> None:
    """Print a table for a terminal or as Markdown."""
    if markdown:
        print(f"\n{table.title}\n\n| {' | '.join(table.columns)} |\n|{'---|' * len(table.columns)}")
        for row in table.rows:
            print(f"| {' | '.join(row)} |")
        return
    shown = RichTable(title=table.title)
    for column in table.columns:
        shown.add_column(column, justify="right")
    for row in table.rows:
        shown.add_row(*row)
    Console(width=None if sys.stdout.isatty() else WIDTH).print(shown)


def replay_claims(case: Case, *, log: bool, history: Path | None) -> int:
    """Repeat a run that has a history. Print its verdicts and violations, and on request its log and history."""
    player = SCENARIOS[case.scenario].play
    assert isinstance(player, Recorded)
    run = player.new_run(case.seed, case.nodes)
    page = PageJudge(run.simulation)
    try:
        report = run.run()
    finally:
        if log:
            print("\n".join(run.simulation.log))
        if history is not None:
            write_history(history, run.simulation.history)
    for verdict in report.verdicts:
        share = judged_share(verdict.judged, verdict.unknown)
        judged = f"{verdict.judged} judged ({share}), {verdict.unknown} unknown, {verdict.violation_count} violations"
        print(f"{verdict.name}: {verdict.colour}; {verdict.note or judged}", file=sys.stderr)
        for violation in verdict.violations:
            seen = "".join(f"\n    {item.text()}" for item in violation.operations)
            print(f"  {violation.text}{seen}", file=sys.stderr)
    if not report.is_served:
        print(f"{SERVED_TOO_LITTLE}: {report.served} of {report.operations} operations", file=sys.stderr)
    if page.failure:
        print(page.failure, file=sys.stderr)
    print(f"seed {case.seed}: {len(report.red)} red; log {log_digest(run.simulation.log)}", file=sys.stderr)
    return 1 if report.red or not report.is_served or page.failure else 0


def replay(case: Case, *, log: bool, history: Path | None = None) -> int:
    """Repeat one run. Print its results and its cost, and on request its event log."""
    player = SCENARIOS[case.scenario].play
    if isinstance(player, Recorded):
        return replay_claims(case, log=log, history=history)
    if case.scenario == "cluster":
        run = RandomRun(case.seed, case.nodes)
        page = PageJudge(run.simulation)
        try:
            run.run()
        finally:
            if log:
                print("\n".join(run.simulation.log))
        print(f"seed {case.seed}: {page.failure or 'passed'}; log {log_digest(run.simulation.log)}", file=sys.stderr)
        return 1 if page.failure else 0
    begun_s = time.process_time()
    result = player(case, keeps_log=True)
    took_s = time.process_time() - begun_s
    if log:
        print("\n".join(result.log or []))
    for name, value in result.values.items():
        print(f"{name}: {value:.6g}", file=sys.stderr)
    print(f"took {took_s:.1f} s of one core", file=sys.stderr)
    print(f"{case.text()}: {result.failure or 'passed'}; log {result.digest}", file=sys.stderr)
    return 1 if result.failure else 0


def _play_and_report(runs: Sequence[Case], *, markdown: bool) -> list[Result]:
    """Play runs of one scenario, and print their tables. Return those that have failed."""
    results = play_all(runs)
    for table in tables(results):
        show(table, markdown=markdown)
    failed = [result for result in results if result.failure]
    for result in failed:
        print(_failure_text(result))
    print(f"{len(results) - len(failed)} of {len(results)} runs of {runs[0].scenario} passed", flush=True)
    return failed


def _count(text: str) -> int:
    if not text.strip().isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is no whole number above 0")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description="Run random simulations of the cluster in virtual time.",
        epilog="scenarios:\n" + "\n".join(f"  {name:12}{row.subject}" for name, row in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--scenario", choices=tuple(SCENARIOS), metavar="NAME", help="default: cluster, or all with --tier"
    )
    parser.add_argument("--tier", choices=("ci", "nightly"), help="play the runs of .ci/run or of .ci/nightly")
    parser.add_argument("--build", choices=("wheel", "source"), help="with --tier, only the scenarios for that build")
    parser.add_argument("--seeds", type=_count, help="number of seeds for each cell")
    parser.add_argument("--first-seed", type=_count, help="default: 1, or with --tier nightly one made of today's date")
    parser.add_argument("--nodes", help="number of nodes, or several numbers, each with all seeds")
    parser.add_argument("--profile", choices=tuple(GOSSIP_PACES), default="lan", help="pace of gossip")
    arms = ",".join(LIFEGUARD_ARMS)
    parser.add_argument("--arms", default=arms, help=f"variants that the scenario lifeguard compares (default {arms})")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--replay", help="repeat one run, as a failure names it: SCENARIO,seed=...,nodes=...")
    parser.add_argument("--log", action="store_true", help="print the event log (with --seed or --replay)")
    parser.add_argument(
        "--history", type=Path, help="write the run's history to a file (with --seed, for claims, mixed and restarts)"
    )
    parser.add_argument("--markdown", action="store_true", help="print tables as Markdown")
    return parser


def _planned(arguments: argparse.Namespace, nodes: Sequence[int]) -> list[list[Case]]:
    """Return the runs of each scenario that the arguments ask for."""
    names = [arguments.scenario or "cluster"]
    if arguments.tier and not arguments.scenario:
        names = [name for name, row in SCENARIOS.items() if arguments.build in (None, row.build)]
    first = arguments.first_seed or (first_seed_of(datetime.now(UTC).date()) if arguments.tier == "nightly" else 1)
    plans: dict[str, Plan] = {name: getattr(SCENARIOS[name], arguments.tier or "default") for name in names}
    arms = arguments.arms.split(",")
    return [
        cases(name, arguments.seeds or plan.seeds, nodes or plan.nodes, arguments.profile, arms, first_seed=first)
        for name, plan in plans.items()
    ]


def main() -> int:
    """Run the command line."""
    parser = _parser()
    arguments = parser.parse_args()
    try:
        nodes = [int(part) for part in arguments.nodes.split(",")] if arguments.nodes else []
        one = parse_case(arguments.replay) if arguments.replay else None
    except ValueError as error:
        parser.error(f"cannot read {error}")
    if unknown := [arm for arm in arguments.arms.split(",") if arm not in LIFEGUARD_ARMS]:
        parser.error(f"there is no variant {unknown[0]!r}; choose from {','.join(LIFEGUARD_ARMS)}")
    if one is None and arguments.seed is not None:
        scenario = arguments.scenario or "cluster"
        count = nodes[0] if nodes else node_count(scenario, arguments.seed)
        one = Case(scenario, seed=arguments.seed, nodes=count, profile=arguments.profile)
    if one is not None:
        return replay(one, log=arguments.log, history=arguments.history)
    planned = _planned(arguments, nodes)
    if arguments.tier:
        print(f"The seeds start at {planned[0][0].seed}.", flush=True)
    failed = [result for runs in planned for result in _play_and_report(runs, markdown=arguments.markdown)]
    if failed and len(planned) > 1:
        print("\nFailed in all scenarios:", *map(_failure_text, failed), sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
