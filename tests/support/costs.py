"""The measured cost of each test function, and which of them fit into `make test`.

`make tiers` measures the tests with `--renew-costs`, and rewrites tests/costs.txt. The unit is a function with all its
cases, because the ids of cases change more often than the names of functions.

PYTEST_DONT_REWRITE: other modules import this one before pytest loads it as a plugin.
"""

import re
import time
from collections import defaultdict
from collections.abc import Generator
from math import inf
from pathlib import Path
from typing import NamedTuple

import pytest

QUICK_SUM_S = 34.0
"""What the tests that are chosen by their cost may take together. Those marked `smoke` come on top of it.

Two workers share the time, and each must collect the tests first.
"""
COSTLY_FOLDERS = ("tests/simulation/", "tests/end_to_end/")
"""Their tests start whole clusters, so `make test` cannot afford one from each file."""
NOISE = 1.5
"""A cost stays as it is written unless it changes by this factor, so that a renewal changes few lines."""
FILE = "tests/costs.txt"
HEADER = """\
# The milliseconds that each test function takes, and its number of cases. `make tiers` writes this file.
# `make test` chooses by them, and runs all tests that are not listed. A dash marks a test that was not measured.
"""
DEFINITION = re.compile(r"^(?:(?:async )?def (?=test)|class (?=Test)|(?=(?:test|Test)\w* = ))(\w+)", re.MULTILINE)


class Cost(NamedTuple):
    seconds: float
    cases: int


UNMEASURED = Cost(inf, 1)


def function_of(test_id: str) -> str:
    """Return `FILE::NAME` of a test's function or class."""
    return "::".join(test_id.partition("[")[0].split("::")[:2])


def functions_in(root: Path, module: str) -> set[str]:
    """Return the test functions and classes of a module, without importing it."""
    return {f"{module}::{name}" for name in DEFINITION.findall((root / module).read_text())}


def read(root: Path) -> dict[str, Cost]:
    costs, module = {}, ""
    for line in (root / FILE).read_text().splitlines():
        match line.split():
            case [] | ["#", *_]:
                pass
            case [path]:
                module = path
            case ["-", name]:
                costs[f"{module}::{name}"] = UNMEASURED
            case [milliseconds, cases, name]:
                costs[f"{module}::{name}"] = Cost(int(milliseconds) / 1000, int(cases))
            case _:
                raise pytest.UsageError(f"cannot read {line!r} in {FILE}; after a conflict, keep either side")
    return costs


def write(root: Path, costs: dict[str, Cost]) -> None:
    """Write the costs of those functions that still exist."""
    modules = sorted({function.partition("::")[0] for function in costs})
    lines = [HEADER]
    for module in filter(lambda module: (root / module).exists(), modules):
        lines.append(f"\n{module}\n")
        for function in sorted(functions_in(root, module) & costs.keys()):
            cost = costs[function]
            figures = (
                f"{'-':>7}     " if cost == UNMEASURED else f"{max(1, round(cost.seconds * 1000)):7} {cost.cases:4}"
            )
            lines.append(f"{figures} {function.partition('::')[2]}\n")
    (root / FILE).write_text("".join(lines))


def cheapest_of_each_file(costs: dict[str, Cost]) -> set[str]:
    """Return the cheapest measured function of each file outside the costly folders."""
    cheapest: dict[str, str] = {}
    for function in sorted(costs, key=lambda function: (costs[function].seconds, function)):
        if costs[function] != UNMEASURED and not function.startswith(COSTLY_FOLDERS):
            cheapest.setdefault(function.partition("::")[0], function)
    return set(cheapest.values())


def too_costly(costs: dict[str, Cost]) -> set[str]:
    """Return the functions that do not fit into `make test`.

    One function of each file always fits. The cheapest cases get what is left of the sum.
    """

    def rank(function: str) -> tuple[float, str]:
        return costs[function].seconds / costs[function].cases, function

    first, rest = cheapest_of_each_file(costs), set()
    left_s = QUICK_SUM_S - sum(costs[function].seconds for function in sorted(first))
    for function in sorted(costs.keys() - first, key=rank):
        left_s -= costs[function].seconds
        if left_s < 0:
            rest.add(function)
    return rest


def renewed(old: Cost | None, new: Cost) -> Cost:
    """Return the cost to write, after a measurement."""
    if old is None:
        return new
    is_alike = old.cases == new.cases and old.seconds / NOISE <= new.seconds <= old.seconds * NOISE
    return old if is_alike or new == UNMEASURED else new


class CostMeter:
    """The plugin of `--renew-costs`. Workers measure, and the main process writes the file."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._seconds: defaultdict[str, list[float]] = defaultdict(list)
        """Function -> the time of each case that has passed, without shared fixtures."""
        self._shared_s: dict[str, float] = {}
        """Function -> the time of the shared fixtures that it needs. Each user counts it, as it may be the only one."""
        self._setup_s: dict[tuple[str, str], float] = {}
        """The module and the name of a shared fixture -> the time of its setup."""
        self._setups_in_case_s = 0.0
        self._outcomes: set[str] = set()
        """Those of the current case's setup, call and teardown."""
        self._never_quick: set[str] = set()

    def note_never_quick(self, functions: set[str]) -> None:
        """Forget the costs of functions that markers keep out of `make test`, so that none stands for its file."""
        self._never_quick |= functions

    def note_unmeasured(self, item: pytest.Item) -> None:
        """List a test that this run has skipped."""
        self._seconds.setdefault(function_of(item.nodeid), [])

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef) -> Generator[None, object, object]:
        began_s = time.perf_counter()
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                took_s = self._setup_s[fixturedef.baseid, fixturedef.argname] = time.perf_counter() - began_s
                self._setups_in_case_s += took_s

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._outcomes.add(report.outcome)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._setups_in_case_s, self._outcomes = 0.0, set()
        began_s = time.perf_counter()
        result = yield
        function = function_of(item.nodeid)
        if "skipped" in self._outcomes:
            self.note_unmeasured(item)
        elif "failed" not in self._outcomes:  # A new test that fails stays in `make test`.
            self._seconds[function].append(time.perf_counter() - began_s - self._setups_in_case_s)
            self._shared_s[function] = sum(
                took_s
                for (place, name), took_s in self._setup_s.items()
                if name in item.fixturenames and item.nodeid.startswith(place)
            )
        return result

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node) -> None:
        seconds, shared_s, never_quick = getattr(node, "workeroutput", {}).get("costs", ({}, {}, set()))
        self._never_quick |= never_quick
        for function, cases in seconds.items():
            self._seconds[function] += cases
        self._shared_s |= shared_s

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        if hasattr(self._config, "workeroutput"):
            self._config.workeroutput["costs"] = (dict(self._seconds), self._shared_s, self._never_quick)
        elif exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            costs = read(self._config.rootpath)
            for function, cases in self._seconds.items():
                cost = Cost(sum(cases) + self._shared_s[function], len(cases)) if cases else UNMEASURED
                costs[function] = renewed(costs.get(function), cost)
            write(self._config.rootpath, costs | dict.fromkeys(self._never_quick, UNMEASURED))
