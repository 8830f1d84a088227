"""Runs many deterministic simulations on all cores. It prints the results, and commands that repeat failed runs.

    python -m zephyr.chaos.simulate --seeds 500                        many seeds of the scenario `cluster`
    python -m zephyr.chaos.simulate --seed 17 --log                    one seed, with its event log
    python -m zephyr.chaos.simulate --scenario plan --seeds 1000       another scenario (`gossip_scenarios`)
    python -m zephyr.chaos.simulate --replay plan,seed=17,nodes=10     one run of it
    python -m zephyr.chaos.simulate --scenario claims --seed 17 --history h.jsonl    one run of it, and its history

The scenario `cluster` has whole nodes and etcd under random faults (`cluster_scenarios`). The scenario `claims` also
checks the promises of the data plane (`claims_scenarios`). The scenario `mixed` sends every kind of request to the same
few keys, and judges the values that come back (`mixed_scenarios`). The scenario `restarts` does so while nodes
save their state and start again (`restart_scenarios`). The scenario `messages` publishes and subscribes
(`message_scenarios`). The scenario `tracking` keeps near caches (`tracking_scenarios`). The scenario `losses`
compares the reports of lost data with the keys that are gone (`loss_scenarios`). In the scenario `late`, clients give
up on writes that their nodes hold up (`late_scenarios`). The scenario `growth` counts what membership costs slow nodes
(`growth_scenarios`). In the scenario `transfers`, records vanish between a listing and its fetch
(`transfer_scenarios`). In the scenario `takeovers`, an owner of hot keys fails (`takeover_scenarios`).
"""

from __future__ import annotations

import argparse
import concurrent.futures
import os
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn
from rich.table import Table as RichTable

from zephyr.chaos.checks.checkers import judged_share
from zephyr.chaos.checks.history import write_history
from zephyr.chaos.report import Table, tables
from zephyr.chaos.sim import claims_scenarios as claims
from zephyr.chaos.sim import gossip_scenarios as scenarios
from zephyr.chaos.sim import growth_scenarios as growth
from zephyr.chaos.sim import late_scenarios as late
from zephyr.chaos.sim import loss_scenarios as losses
from zephyr.chaos.sim import message_scenarios as messages
from zephyr.chaos.sim import mixed_scenarios as mixed
from zephyr.chaos.sim import restart_scenarios as restarts
from zephyr.chaos.sim import takeover_scenarios as takeovers
from zephyr.chaos.sim import tracking_scenarios as tracking
from zephyr.chaos.sim import transfer_scenarios as transfers
from zephyr.chaos.sim.cluster_scenarios import RandomRun, log_digest, run_seed
from zephyr.chaos.sim.gossip_scenarios import Case, Result
from zephyr.config import GOSSIP_PACES

WIDTH = 200
"""Width in characters of a table that is printed to a file."""


class Plan(NamedTuple):
    """Defaults of a scenario for `make simulate SCENARIO=...`."""

    seeds: int
    nodes: tuple[int, ...]
    """Sizes of the cluster. Each is run with all seeds. Empty: the seed selects the size."""


PLANS = {
    "cluster": Plan(2000, (5,)),
    "claims": Plan(200, ()),
    "mixed": Plan(500, ()),
    "restarts": Plan(300, ()),
    "messages": Plan(300, ()),
    "tracking": Plan(300, ()),
    "losses": Plan(100, (3, 4, 6)),
    "late": Plan(100, (3, 5)),
    "transfers": Plan(100, (3, 5)),
    "takeovers": Plan(5 * takeovers.CASES, (3, 5)),
    "growth": Plan(1, (10, 50)),
    "lifeguard": Plan(20, scenarios.LIFEGUARD_NODES),
    "crash": Plan(20, (10, 100, 1000)),
    "container": Plan(20, (10, 100)),
    "silent": Plan(20, (10, 100, 1000)),
    "pause": Plan(200, (10,)),
    "partition": Plan(200, (10,)),
    "join": Plan(1, (1000,)),
    "idle": Plan(1, (10, 100, 1000)),
    "plan": Plan(1000, (10,)),
}
SELF_CHECKING = {
    "losses": losses.run_case,
    "late": late.run_case,
    "transfers": transfers.run_case,
    "takeovers": takeovers.run_case,
    "growth": growth.run_case,
}
RECORDED: dict[str, Callable[[int, int], claims.RecordedRun]] = {
    "claims": claims.ClaimsRun,
    "mixed": mixed.MixedRun,
    "restarts": restarts.RestartsRun,
    "messages": messages.MessagesRun,
    "tracking": tracking.TrackingRun,
}
"""The scenarios that have a history."""


def node_count(scenario: str, seed: int) -> int:
    """Return the number of nodes that a seed selects."""
    counts = {
        "mixed": mixed.node_count,
        "restarts": restarts.node_count,
        "messages": messages.node_count,
        "tracking": tracking.node_count,
    }
    return counts.get(scenario, claims.node_count)(seed)


def cases(
    scenario: str, seeds: int, nodes: Sequence[int], profile: str, arms: Iterable[str] = scenarios.LIFEGUARD_ARMS
) -> list[Case]:
    """Return all runs of a scenario, cell by cell. `arms` are the variants that the scenario `lifeguard` compares.

    `nodes` may be empty for a scenario with a history. Then each seed selects its number of nodes.
    """
    if scenario in RECORDED and not nodes:
        return [Case(scenario, seed=seed, nodes=node_count(scenario, seed)) for seed in range(1, seeds + 1)]
    cells = [Case(scenario, nodes=count, profile=profile) for count in nodes]
    if scenario == "lifeguard":
        cells = [
            replace(cell, loss=loss, starved=starved, lifeguard=lifeguard, connections=connections)
            for cell in cells
            for loss in scenarios.LIFEGUARD_LOSSES
            for starved in scenarios.LIFEGUARD_STARVED
            for lifeguard, connections in map(scenarios.LIFEGUARD_ARMS.__getitem__, arms)
        ]
    return [replace(cell, seed=seed) for cell in cells for seed in range(1, seeds + 1)]


def play(case: Case) -> Result:
    """Play one run of any scenario."""
    if case.scenario == "cluster":
        _, digest, failure = run_seed(case.seed, case.nodes)
        return Result(case, failure=failure, digest=digest)
    if case.scenario in RECORDED:
        played = claims.play_run(RECORDED[case.scenario](case.seed, case.nodes))
        is_idle = played.report is not None and not played.report.is_served
        failure = played.failure or ("the run served too little to show anything" if is_idle else "")
        return Result(case, played.figures(), failure, played.log_digest)
    return SELF_CHECKING[case.scenario](case) if case.scenario in SELF_CHECKING else scenarios.run_case(case)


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
                progress.console.print(f"seed {result.case.seed}: {result.failure}", markup=False)
            progress.advance(task)
    return [results[case] for case in runs]


def replay_command(case: Case) -> str:
    """Return the command that repeats one run and prints its event log."""
    if case.scenario == "cluster":
        return f"python -m zephyr.chaos.simulate --seed {case.seed} --nodes {case.nodes} --log"
    if case.scenario == "claims":
        return claims.replay_command(case.seed, case.nodes)
    if case.scenario in (*RECORDED, *SELF_CHECKING):
        return f"python -m zephyr.chaos.simulate --scenario {case.scenario} --seed {case.seed} --nodes {case.nodes}"
    return f"python -m zephyr.chaos.simulate --replay {case.text()} --log"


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
    run = RECORDED[case.scenario](case.seed, case.nodes)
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
    print(f"seed {case.seed}: {len(report.red)} red; log {log_digest(run.simulation.log)}", file=sys.stderr)
    return 1 if report.red else 0


def replay(case: Case, *, log: bool, history: Path | None = None) -> int:
    """Repeat one run. Print its results and its cost, and on request its event log."""
    if case.scenario in RECORDED:
        return replay_claims(case, log=log, history=history)
    if case.scenario == "cluster":
        run = RandomRun(case.seed, case.nodes)
        try:
            run.run()
        finally:
            if log:
                print("\n".join(run.simulation.log))
        print(f"seed {case.seed}: passed; log {log_digest(run.simulation.log)}", file=sys.stderr)
        return 0
    begun_s = time.process_time()
    if case.scenario in SELF_CHECKING:
        result = SELF_CHECKING[case.scenario](case, keeps_log=log)
    else:
        result = scenarios.run_case(case, "lines" if log else "hash")
    took_s = time.process_time() - begun_s
    if log:
        print("\n".join(result.log or []))
    for name, value in result.values.items():
        print(f"{name}: {value:.6g}", file=sys.stderr)
    print(f"took {took_s:.1f} s of one core", file=sys.stderr)
    print(f"{case.text()}: {result.failure or 'passed'}; log {result.digest}", file=sys.stderr)
    return 1 if result.failure else 0


def main() -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(description="Run random simulations of the cluster in virtual time.")
    parser.add_argument("--scenario", choices=tuple(PLANS), default="cluster")
    parser.add_argument("--seeds", type=int, help="number of seeds for each cell, from 1 on")
    parser.add_argument("--nodes", help="number of nodes, or several numbers, each with all seeds")
    parser.add_argument("--profile", choices=tuple(GOSSIP_PACES), default="lan", help="pace of gossip")
    arms = ",".join(scenarios.LIFEGUARD_ARMS)
    parser.add_argument("--arms", default=arms, help=f"variants that the scenario lifeguard compares (default {arms})")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--replay", help="repeat one run, as a failure names it: SCENARIO,seed=...,nodes=...")
    parser.add_argument("--log", action="store_true", help="print the event log (with --seed or --replay)")
    parser.add_argument(
        "--history", type=Path, help="write the run's history to a file (with --seed, for claims, mixed and restarts)"
    )
    parser.add_argument("--markdown", action="store_true", help="print tables as Markdown")
    arguments = parser.parse_args()
    plan = PLANS[arguments.scenario]
    try:
        nodes = [int(part) for part in arguments.nodes.split(",")] if arguments.nodes else list(plan.nodes)
        one = scenarios.parse_case(arguments.replay) if arguments.replay else None
    except ValueError as error:
        parser.error(f"cannot read {error}")
    if unknown := [arm for arm in arguments.arms.split(",") if arm not in scenarios.LIFEGUARD_ARMS]:
        parser.error(f"there is no variant {unknown[0]!r}; choose from {arms}")
    if one is None and arguments.seed is not None:
        count = nodes[0] if nodes else node_count(arguments.scenario, arguments.seed)
        one = Case(arguments.scenario, seed=arguments.seed, nodes=count, profile=arguments.profile)
    if one is not None:
        return replay(one, log=arguments.log, history=arguments.history)
    seeds = plan.seeds if arguments.seeds is None else arguments.seeds
    results = play_all(cases(arguments.scenario, seeds, nodes, arguments.profile, arguments.arms.split(",")))
    for table in tables(results):
        show(table, markdown=arguments.markdown)
    failed = [result for result in results if result.failure]
    for result in failed:
        print(f"seed {result.case.seed}: {result.failure}\n  replay: {replay_command(result.case)}")
    print(f"{len(results) - len(failed)} of {len(results)} runs of {arguments.scenario} passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
