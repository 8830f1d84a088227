"""Output of the results: a table on the terminal, JSON, and the table in docs/sizing.md."""

import contextlib
import json
import platform
import re
import sys
import sysconfig
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from bench.harness.layout import is_layout_fixed
from bench.harness.registry import DOCUMENT_ROW, Measured, Row, selected
from zephyr.installation import BUILD

_COLUMNS = ("row", "what", "ours", "baseline", "value", "goal", "verdict", "CPU us", "command")
_OPTIMISED = "--enable-optimizations"


@dataclass(slots=True)
class Finding:
    """One row with its result, or the reason why it has none."""

    row: Row
    measured: Measured | None
    problem: str = ""
    seconds: float = 0.0

    @property
    def verdict(self) -> str:
        """Result of the comparison with the goal: met, missed, shown, or not run."""
        return "not run" if self.measured is None else self.row.goal.verdict(self.measured.value)

    def cells(self) -> tuple[str, ...]:
        """Return the cells of the row in the table."""
        row, measured = self.row, self.measured
        what = f"{row.title}, against {row.baseline}" if row.baseline else row.title
        if measured is None:
            return (row.name, what, "-", "-", "-", row.goal.text(row.unit), self.problem, "-", row.command)
        cpu = "-" if measured.cpu_us is None else f"{measured.cpu_us[0]:.1f} / {measured.cpu_us[1]:.1f}"
        return (
            row.name, what, measured.ours, measured.baseline, f"{measured.value:.3g}{row.unit}",
            row.goal.text(row.unit), self.verdict, cpu, row.command,
        )  # fmt: skip


def print_table(findings: list[Finding], console: Console) -> None:
    """Print the table for the user. The command of a row is its name after `make bench ONLY=`."""
    title = "make bench, {build}, with Python {python} and {layout}".format_map(machine())
    table = Table(title=title, caption="one row: make bench ONLY=<row>; CPU us: ours / baseline's")
    for name in _COLUMNS[:-1]:
        table.add_column(name, overflow="fold")
    colours = {"met": "green", "missed": "red", "not run": "yellow"}
    for finding in findings:
        table.add_row(*finding.cells()[:-1], style=colours.get(finding.verdict))
    console.print(table)


def _python() -> str:
    """Name the interpreter. Builds of one version differ in speed, and a distribution's does not record its options."""
    if sys.base_prefix == "/usr":
        with contextlib.suppress(OSError):
            return f"{platform.python_version()} of {platform.freedesktop_os_release()['PRETTY_NAME']}"
    is_optimised = _OPTIMISED in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return f"{platform.python_version()} built {'with' if is_optimised else 'without'} {_OPTIMISED}"


def machine() -> dict[str, str]:
    """Describe the machine and the time of the run."""
    model = "unknown"
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            model = line.partition(":")[2].strip()
            break
    return {
        "cpu": model,
        "kernel": platform.release(),
        "build": BUILD,
        "python": _python(),
        "layout": "one address layout" if is_layout_fixed() else "random address layouts",
        "time": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
    }


def write_json(findings: list[Finding], path: Path) -> None:
    """Write all results to a file, including those of single rounds."""
    rows = [
        {
            "row": finding.row.name,
            "group": finding.row.group,
            "title": finding.row.title,
            "baseline": finding.row.baseline,
            "goal": finding.row.goal.text(finding.row.unit),
            "verdict": finding.verdict,
            "command": finding.row.command,
            "seconds": round(finding.seconds, 1),
            "problem": finding.problem,
            "measured": None if finding.measured is None else asdict(finding.measured),
        }
        for finding in findings
    ]
    path.write_text(json.dumps({"machine": machine(), "rows": rows}, indent=1) + "\n", encoding="utf-8")


def update_document(findings: list[Finding], path: Path) -> None:
    """Rewrite the figures of the measured rows that the page has. All other rows keep theirs.

    The first cell of a row describes it for the page's readers, so it stays too.
    """
    measured = {finding.row.name: finding for finding in findings if finding.measured is not None}

    def rewrite(line: re.Match[str]) -> str:
        finding = measured.get(line["name"])
        if finding is None:
            return line[0]
        name, _what, ours, baseline, value, _goal, _verdict, cpu, _command = finding.cells()
        ratio = value if finding.row.unit.startswith("x") else "-"  # Any other result repeats our figure.
        return f"| {line['description']} | {ours} | {baseline} | {cpu} | {ratio} | `{name}` |"

    text = DOCUMENT_ROW.sub(rewrite, path.read_text(encoding="utf-8"))
    if all(row.name in measured for row in selected(["page"])):
        where = "Measured on {cpu} with Python {python}, {time}.".format_map(machine())
        text = re.sub(r"^Measured on .*", where, text, count=1, flags=re.MULTILINE)
    path.write_text(text, encoding="utf-8")
