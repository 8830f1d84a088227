"""The clock counts the time in which the machine was suspended, and all parts of a node read the same one.

A time namespace stands in for the sleep: in it CLOCK_BOOTTIME is ahead of the clock that a suspend stops.
"""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import zephyr

SLEPT_S = 100_000
IN_NAMESPACE = ("unshare", "--time", "--boottime", str(SLEPT_S))
PROGRAM = "import time; from zephyr.runtime.runtime import now; print(now().monotonic_s - time.monotonic())"
READS_A_CLOCK = {"monotonic", "monotonic_ns", "clock_gettime", "perf_counter"}
OTHER_PROGRAMS = {"chaos", "clock.py", "demo.py"}
"""The clock itself; and the chaos tools and the demonstration, which only watch nodes."""


@pytest.fixture
def in_namespace():
    """Skip where this system makes no time namespace."""
    try:
        subprocess.run([*IN_NAMESPACE, "true"], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"A TIME NAMESPACE NEEDS root, Linux 5.6 and util-linux: {error}")
    return IN_NAMESPACE


def test_the_clock_includes_the_time_in_which_the_machine_slept(in_namespace):
    told = subprocess.run([*in_namespace, sys.executable, "-c", PROGRAM], check=True, capture_output=True, text=True)
    assert round(float(told.stdout)) == SLEPT_S


@pytest.mark.nightly
def test_no_part_of_a_node_reads_another_clock():
    package = Path(zephyr.__file__).parent
    found = [
        f"{path.relative_to(package)}:{node.lineno}"
        for path in sorted(package.rglob("*.py"))
        if OTHER_PROGRAMS.isdisjoint(path.relative_to(package).parts)
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute) and node.attr in READS_A_CLOCK
    ]
    assert not found
