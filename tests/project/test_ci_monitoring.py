"""`.ci/monitoring`: a missing Prometheus is reported loudly, and a failing test always fails the script.

The programs that it calls are stand-ins, which behave as on such a machine.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / ".ci" / "monitoring"
FAILS = "exit 1"


@pytest.fixture
def run(tmp_path):
    """Return a function that runs the script as root with these stand-ins, by their bodies."""

    def run(**programs: str) -> subprocess.CompletedProcess[str]:
        for name in ("bash", "cat", "dirname"):
            (tmp_path / name).symlink_to(shutil.which(name))
        for name, body in {"id": "echo 0", "apt_get": FAILS, "make": "echo made", **programs}.items():
            program = tmp_path / name.replace("_", "-")
            program.write_text(f"#!{shutil.which('bash')}\n{body}\n")
            program.chmod(0o755)
        return subprocess.run(
            [str(SCRIPT)], env={"PATH": str(tmp_path)}, capture_output=True, text=True, timeout=60, check=False
        )

    return run


def test_with_prometheus_the_tests_run(run):
    done = run(prometheus="", promtool="")
    assert (done.returncode, done.stdout, done.stderr) == (0, "made\n", "")


def test_a_failing_test_fails_it(run):
    assert run(prometheus="", promtool="", make="exit 2").returncode == 2


@pytest.mark.parametrize(
    ("programs", "why"),
    [
        ({}, "apt-get could not install prometheus"),
        ({"id": "echo 1000"}, "Prometheus is missing, and only root can install it"),
    ],
)
def test_without_prometheus_it_says_so_and_fails_nothing(run, programs, why):
    done = run(promtool="", **programs)
    assert (done.returncode, done.stdout) == (0, "")
    assert f"SKIPPED: no dashboard, rule or alert was tested: {why}" in done.stderr
