"""Which tests run on the compiled wheel, and the proof that they do.

Interpreted code can neither subclass nor patch a compiled class, so unit tests need the source.
"""

import subprocess
import sys
from pathlib import Path

import pytest

import zephyr
from zephyr.installation import BUILD, IS_COMPILED

TESTS = Path(__file__).parents[1]
ON_WHEEL = ("end_to_end", "fuzz", "redis_clients")
"""The folders whose tests run on either build."""


def pytest_addoption(parser):
    parser.addoption("--compiled", action="store_true", help=f"demand the compiled wheel; by default, run {ON_WHEEL}")
    parser.addoption("--source-only", action="store_true", help="leave out the tests that --compiled runs by default")


def pytest_sessionstart(session):
    option = session.config.option
    if option.compiled and not option.collectonly and not hasattr(session.config, "workerinput"):
        # A child process looks into its working directory first, as the tests' nodes do.
        child = subprocess.check_output([sys.executable, "-m", "zephyr", "--version"], text=True)
        if not IS_COMPILED or "(compiled)" not in child:
            raise pytest.UsageError(f"--compiled found {zephyr.__file__} and {child.strip()}; use make's COMPILED=1")


def pytest_report_header():
    return f"build: {BUILD}, in {Path(zephyr.__file__).parent}"


def pytest_ignore_collect(collection_path, config):
    if collection_path.parent != TESTS or config.args_source != pytest.Config.ArgsSource.TESTPATHS:
        return None
    return (config.option.source_only if collection_path.name in ON_WHEEL else config.option.compiled) or None
