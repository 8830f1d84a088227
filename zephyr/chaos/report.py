"""Tables with the results of many runs: shares with their Wilson intervals, percentiles and means.

The functions turn results into rows of text, without side effects. `simulate` prints them.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from zephyr.chaos.checks.verdicts import judged_share
from zephyr.chaos.scenarios import SCENARIOS, Recorded
from zephyr.chaos.sim.scenarios.gossip_scenarios import LIFEGUARD_ARMS, Case, Result

WILSON_Z = 1.959964
"""Quantile for a two-sided interval of 95 %."""
SHARE_PREFIXES = ("false_deaths", "deaths_")
"""Prefixes of counts that should be 0. The table shows the share of runs in which they are not."""
ARM_NAMES = {"lifeguard": "Lifeguard", "udp": "Lifeguard, UDP alone", "swim": "SWIM"}
LIFEGUARD_SHARE_MAX = 0.04
LIFEGUARD_RATIO_LEAST = 15.0
LIFEGUARD_SLOWER_MAX = 0.05
"""Goals of Lifeguard: the largest share of runs with a false death, and how many times more of them plain SWIM must
have. The last goal is the largest relative delay of the median detection."""


class Table(NamedTuple):
    """A title, the names of the columns, and the rows, which have one text per column."""

    title: str
    columns: tuple[str, ...]
    rows: Sequence[tuple[str, ...]]


def wilson(hits: int, count: int) -> tuple[float, float]:
    """Return the bounds of the share behind `hits` out of `count`, with a confidence of 95 % (Wilson 1927)."""
    if count == 0:
        return 0.0, 1.0
    share, square = hits / count, WILSON_Z * WILSON_Z
    middle = share + square / (2 * count)
    spread = WILSON_Z * math.sqrt(share * (1 - share) / count + square / (4 * count * count))
    scale = 1 + square / count
    return max(0.0, (middle - spread) / scale), min(1.0, (middle + spread) / scale)


def percentile(values: Sequence[float], share: float) -> float:
    """Return the smallest value that at least this share of the values do not exceed. Infinite without values."""
    if not values:
        return math.inf
    return sorted(values)[max(0, math.ceil(share * len(values)) - 1)]


def tables(results: Iterable[Result]) -> list[Table]:
    """Return the tables for the results of one scenario, in the order of the results."""
    cells: dict[Case, list[Result]] = {}
    for result in results:
        cells.setdefault(replace(result.case, seed=0), []).append(result)
    scenario = next(iter(cells)).scenario
    if isinstance(SCENARIOS[scenario].play, Recorded):
        return [_claims(scenario, cells)]
    found = [_table(scenario, cells)]
    if scenario == "lifeguard":
        found += [_lifeguard_cells(cells), _lifeguard(cells)]
    return found


def _table(title: str, cells: dict[Case, list[Result]]) -> Table:
    """Return a table with one row per cell: its parameters, then its measured values."""
    varying = [
        name for name in ("nodes", "loss", "starved", "lifeguard", "connections", "profile") if _varies(name, cells)
    ]
    measured = list(dict.fromkeys(name for cell in cells.values() for result in cell for name in result.values))
    columns = [*varying, "runs", "failed", *(head for name in measured for head in _heads(name))]
    rows = []
    for case, cell in cells.items():
        texts = [_text(getattr(case, name)) for name in varying]
        texts += [str(len(cell)), str(sum(bool(result.failure) for result in cell))]
        for name in measured:
            texts += _summary(name, [result.values[name] for result in cell if name in result.values])
        rows.append(tuple(texts))
    return Table(title, tuple(columns), rows)


def _claims(scenario: str, cells: dict[Case, list[Result]]) -> Table:
    """Return a table with one row per check, over all runs that reached their end."""
    runs = [result.values for cell in cells.values() for result in cell if result.values]
    checks = dict.fromkeys(name.removeprefix("judged ") for run in runs for name in run if name.startswith("judged "))
    rows = []
    for check in checks:
        checked = [run for run in runs if f"judged {check}" in run]  # Some checks apply only to runs without faults.
        judged = [run[f"judged {check}"] for run in checked]
        violations = [run[f"violations {check}"] for run in checked]
        red = sum(count > 0 for count in violations)
        unknown = sum(not count and not broken for count, broken in zip(judged, violations, strict=True))
        share = judged_share(sum(judged), sum(run[f"unjudged {check}"] for run in checked))
        texts = (check, len(checked) - red - unknown, red, unknown, round(sum(judged)), share, round(sum(violations)))
        rows.append(tuple(map(str, texts)))
    operations, served = (round(sum(run[name] for run in runs)) for name in ("operations", "served"))
    title = f"{scenario}: {len(runs)} runs, {operations} operations, {served} of them served"
    return Table(title, ("check", "runs green", "red", "unknown", "judged", "share judged", "violations"), rows)


def _varies(name: str, cells: dict[Case, list[Result]]) -> bool:
    return name == "nodes" or len({getattr(case, name) for case in cells}) > 1


def _text(value: object) -> str:
    if isinstance(value, bool):
        return "on" if value else "off"
    return f"{value:g}" if isinstance(value, float) else str(value)


def _heads(name: str) -> tuple[str, ...]:
    words = name.removesuffix("_s").replace("_", " ")
    if name.endswith("_s"):
        return f"{words} p50 s", "p99 s"
    return (f"runs with {words}",) if name.startswith(SHARE_PREFIXES) else (words,)


def _summary(name: str, values: list[float]) -> list[str]:
    if name.endswith("_s"):
        return [seconds(percentile(values, 0.5)), seconds(percentile(values, 0.99))]
    if name.startswith(SHARE_PREFIXES):
        return [share(sum(value > 0 for value in values), len(values))]
    return [f"{sum(values) / len(values):.4g}" if values else "-"]


def seconds(value_s: float) -> str:
    """Write a time. Infinity means that the event never came."""
    return "never" if math.isinf(value_s) else f"{value_s:.2f}"


def share(hits: int, count: int) -> str:
    """Write a share with its interval."""
    return f"{hits}/{count} = {100 * hits / max(1, count):.1f} % {_interval(hits, count)}"


def _interval(hits: int, count: int) -> str:
    low, high = wilson(hits, count)
    return f"[{100 * low:.1f}, {100 * high:.1f}]"


def _lifeguard_cells(cells: dict[Case, list[Result]]) -> Table:
    """Return a table with one row per cell. It compares false deaths and detection times between the variants."""
    arms = [arm for arm in LIFEGUARD_ARMS if _arm(cells, 0, arm)]
    columns = ["nodes", "loss", "starved"]
    for arm in arms:
        columns += [ARM_NAMES[arm], "p50 s"]
    rows: dict[tuple[int, float, float], list[str]] = {}
    for case in cells:
        rows.setdefault((case.nodes, case.loss, case.starved), [])
    for (nodes, loss, starved), texts in rows.items():
        texts += [str(nodes), f"{100 * loss:g} %", f"{100 * starved:g} %"]
        chosen = {case: cell for case, cell in cells.items() if (case.loss, case.starved) == (loss, starved)}
        for arm in arms:
            runs = _arm(chosen, nodes, arm)
            texts += [f"{_hits(runs)}/{len(runs)} {_interval(_hits(runs), len(runs))} %", seconds(_median_s(runs))]
    title = "Lifeguard, cell by cell: runs with false deaths, and until half know of the silent death"
    return Table(title, tuple(columns), [tuple(texts) for texts in rows.values()])


def _lifeguard(cells: dict[Case, list[Result]]) -> Table:
    """Return a table that compares the variants over all cells of one size, and over all cells."""
    rows = []
    sizes = list(dict.fromkeys(case.nodes for case in cells))
    for nodes in [*sizes, 0] if len(sizes) > 1 else sizes:
        plain = _arm(cells, nodes, "swim")
        for arm, name in ARM_NAMES.items():
            runs = _arm(cells, nodes, arm)
            if runs:
                goals = ("", "", "") if arm == "swim" or not plain else _goals(runs, plain)
                found = share(_hits(runs), len(runs)), seconds(_median_s(runs))
                rows.append((str(nodes or "all"), name, *found, *goals))
    columns = ("nodes", "protocol", "runs with false deaths", "half know p50 s", "times fewer", "slower", "goals met")
    return Table("Lifeguard against plain SWIM", columns, rows)


def _arm(cells: dict[Case, list[Result]], nodes: int, arm: str) -> list[Result]:
    """Return the runs of one variant in clusters of this size. `nodes` 0 means all sizes."""
    wanted = LIFEGUARD_ARMS[arm]
    chosen = [
        cell for case, cell in cells.items()
        if nodes in (0, case.nodes) and (case.lifeguard, case.connections) == wanted
    ]  # fmt: skip
    return [result for cell in chosen for result in cell if result.values]


def _hits(runs: list[Result]) -> int:
    return sum(result.values["false_deaths"] > 0 for result in runs)


def _median_s(runs: list[Result]) -> float:
    return percentile([result.values["half_s"] for result in runs], 0.5)


def _goals(runs: list[Result], plain: list[Result]) -> tuple[str, str, str]:
    """Return the factor of fewer false deaths, the relative delay, and whether both meet the goals."""
    found = _hits(runs) / len(runs)
    ratio = _hits(plain) / len(plain) / found if found else math.inf
    slower = _median_s(runs) / _median_s(plain) - 1
    holds = found <= LIFEGUARD_SHARE_MAX and ratio >= LIFEGUARD_RATIO_LEAST and slower <= LIFEGUARD_SLOWER_MAX
    return f"{ratio:.1f}" if found else "all", f"{100 * slower:+.1f} %", "yes" if holds else "no"
