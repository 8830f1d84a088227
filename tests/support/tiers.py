"""`--no-nightly` leaves out the tests that only `.ci/nightly` runs. Markers and one table decide that."""

import tomllib
from pathlib import Path

import pytest

NIGHTLY_MARKERS = {"chaos", "repetition"}
SIMULATIONS = Path(__file__).parents[1] / "simulation"
CHOSEN_SIMULATIONS: dict[str, list[str]] = tomllib.loads((SIMULATIONS / "each_change.toml").read_text())
"""Module -> those of its `thorough` tests that run for each change."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-nightly", action="store_true", help="leave out the tests that only .ci/nightly runs")


def is_nightly(item: pytest.Item) -> bool:
    markers = {mark.name for mark in item.iter_markers()}
    if markers & NIGHTLY_MARKERS:
        return True
    if "thorough" not in markers or item.path.parent.name != SIMULATIONS.name:
        return False
    return {item.name, item.name.partition("[")[0]}.isdisjoint(CHOSEN_SIMULATIONS.get(item.path.stem, ()))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.no_nightly:
        config.hook.pytest_deselected(items=[item for item in items if is_nightly(item)])
        items[:] = [item for item in items if not is_nightly(item)]
