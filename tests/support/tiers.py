"""`--no-nightly` leaves out the tests that only `.ci/nightly` runs. That depends on a test's name and markers alone."""

from zlib import crc32

import pytest

NIGHTLY_MARKERS = {"chaos", "repetition"}
SIMULATION_SHARES = 8
"""Each change runs one in so many of the `thorough` simulations."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-nightly", action="store_true", help="leave out the tests that only .ci/nightly runs")


def is_nightly(item: pytest.Item) -> bool:
    markers = {mark.name for mark in item.iter_markers()}
    is_sampled = "thorough" in markers and item.path.parent.name == "simulation"
    return bool(markers & NIGHTLY_MARKERS) or (is_sampled and crc32(item.nodeid.encode()) % SIMULATION_SHARES != 0)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.no_nightly:
        config.hook.pytest_deselected(items=[item for item in items if is_nightly(item)])
        items[:] = [item for item in items if not is_nightly(item)]
