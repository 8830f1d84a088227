"""The table of tests/support/skips.py, in a copy without the git history."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools import releases

ROOT = Path(__file__).parents[2]
TESTS = """
import pytest
from tools import releases

def test_history(): releases.read(releases.PREVIOUS, "setup.cfg")

@pytest.mark.browser
def test_tool(): pytest.skip("no browser")

def test_other(subtests):
    with subtests.test(): pytest.skip("no IPv6")
"""
REASONS = {"history": "earlier releases need git and a full clone", "tool": "no browser", "other": "no IPv6"}


@pytest.mark.parametrize(
    ("variables", "failed"),
    [({}, set()), ({"CI": "true", "CI_MAY_SKIP": "1"}, {"history"}), ({"CI": "true"}, {"history", "tool"})],
    ids=["by-hand", "whole-run", "named-job"],
)
def test_a_test_that_cannot_run_fails_or_is_listed(tmp_path, variables, failed):
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools/__init__.py").touch()
    shutil.copy(ROOT / "tools/releases.py", tmp_path / "tools")
    shutil.copy(ROOT / "tests/support/skips.py", tmp_path / "conftest.py")
    (tmp_path / "test_it.py").write_text(TESTS)
    own = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "CI_SKIP_LIST": "list", **variables}
    command = [sys.executable, "-m", "pytest"]
    done = subprocess.run(command, cwd=tmp_path, env=own, capture_output=True, text=True, check=False)
    assert set(re.findall(r"^FAILED test_it.py::test_(\w+)", done.stdout, re.MULTILINE)) == failed
    assert done.returncode == bool(failed)
    listed = (tmp_path / "list").read_text()
    assert {name for name, reason in REASONS.items() if f"SKIPPED 1 in test_it.py: {reason}" not in listed} == failed


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_file_that_a_release_lacks_is_no_reason_to_skip():
    assert releases.read(releases.PREVIOUS, "setup.cfg")
    with pytest.raises(releases.ReleaseError, match="no-such-file") as caught:
        releases.read(releases.PREVIOUS, "no-such-file")
    assert caught.type is releases.ReleaseError
