"""`.ci/lanes`: a part that fails in the background fails the run, and a failed run leaves no lane behind."""

import subprocess
from pathlib import Path

from tests.support.waiting import WAIT_MAX_S, block_until

LANES = Path(__file__).parents[2] / ".ci/lanes"


def run(script, folder):
    command = ["bash", "-c", f'set -euo pipefail; . "$0"; {script}', LANES]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=WAIT_MAX_S, check=False)


def test_a_run_ends_with_the_time_of_each_part(tmp_path):
    done = run("lane() { part echo behind; }; start lane; part true; finish lane", tmp_path)
    assert done.returncode == 0
    assert "behind\n" in done.stdout
    assert {line.rpartition(" s: ")[2] for line in done.stderr.splitlines()[-4:-2]} == {"echo behind", "true"}


def test_a_failure_in_the_middle_of_a_lane_fails_the_run(tmp_path):
    done = run("lane() { part false; part true; }; start lane; finish lane; echo went on", tmp_path)
    assert done.returncode == 1
    assert "went on" not in done.stdout
    assert "FAILED in the lane lane" in done.stderr


def test_a_failed_run_stops_its_lanes(tmp_path):
    lane = "lane() { trap 'touch stopped' TERM; sleep 600 & touch started; wait; }"
    assert run(f"{lane}; start lane; until [ -e started ]; do sleep 0.01; done; part false", tmp_path).returncode == 1
    block_until((tmp_path / "stopped").exists)
