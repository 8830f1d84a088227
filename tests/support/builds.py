"""Says which build the tests run on, and proves that those of `COMPILED=1` run on the compiled wheel."""

import subprocess
import sys
from pathlib import Path

import pytest

import zephyr
from zephyr.installation import BUILD, IS_COMPILED

TESTS = Path(__file__).parents[1]


def pytest_sessionstart(session):
    # make gives the wheel a folder that has links to the checkout, except for the source.
    is_for_wheel = not (session.config.rootpath / "zephyr").exists()
    if is_for_wheel and not hasattr(session.config, "workerinput"):
        # A child process looks into its working directory first, as the tests' nodes do.
        child = subprocess.check_output([sys.executable, "-m", "zephyr", "--version"], text=True)
        if not IS_COMPILED or "(compiled)" not in child:
            raise pytest.UsageError(f"expected the compiled wheel, but found {zephyr.__file__} and {child.strip()}")


def pytest_report_header():
    return f"build: {BUILD}, in {Path(zephyr.__file__).parent}"
