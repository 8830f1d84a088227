"""What becomes of a test when the machine lacks something that it needs.

    it lacks                                           by hand    with CI=true
    etcd, a version of Compose, or the git history     skipped    fails
    a tool, and the test has one of `TOOL_MARKERS`     skipped    fails, unless CI_MAY_SKIP is set
    anything else                                      skipped    skipped

Skipped tests are added to the file that CI_SKIP_LIST names. .ci/run and .ci/nightly print it when they end.

PYTEST_DONT_REWRITE: other modules import this one before pytest loads it as a plugin.
"""

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import NoReturn

import pytest

TOOL_MARKERS = {"browser", "clients", "containers", "kubelet", "kubernetes", "networks", "prometheus"}
SKIP_LIST = os.environ.pop("CI_SKIP_LIST", None)
"""Child processes do not inherit it: what a test's own pytest or script skips is no gap in the run."""


def _is_ci() -> bool:
    return os.environ.get("CI", "").lower() in ("true", "1")


def _refusal(reason: str) -> str:
    return f"{reason}; with CI=true, it may not be skipped"


def _is_skipped(report: pytest.TestReport) -> bool:
    return report.skipped and not hasattr(report, "wasxfail")


def _reason(report: pytest.TestReport) -> str:
    return report.longrepr[2].removeprefix("Skipped: ")


def skip_outside_ci(reason: str) -> NoReturn:
    if _is_ci():
        pytest.fail(_refusal(reason), pytrace=False)
    pytest.skip(reason)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if not _is_ci():
        # By name, because only `python -m pytest` can import tools.releases.
        if call.excinfo and call.excinfo.typename == "NoHistoryError":
            report.outcome, report.longrepr = "skipped", (str(item.path), item.location[1] + 1, str(call.excinfo.value))
    elif _is_skipped(report):
        needs_tool = any(mark.name in TOOL_MARKERS for mark in item.iter_markers())
        if needs_tool and not os.environ.get("CI_MAY_SKIP"):
            report.outcome, report.longrepr = "failed", _refusal(_reason(report))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if SKIP_LIST:
        reports = [*terminalreporter.getreports("skipped"), *terminalreporter.getreports("")]  # Subtests have no kind.
        counts = Counter((report.fspath, _reason(report)) for report in reports if _is_skipped(report))
        with Path(SKIP_LIST).open("a") as file:
            file.writelines(f"SKIPPED {count} in {path}: {reason}\n" for (path, reason), count in counts.items())
