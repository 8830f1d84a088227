"""`python -m bench` measures the rows, prints their table, and writes the results to files.

Without `--only`, it measures the rows of docs/sizing.md and the other headline rows. A run on the compiled build
updates the rows of that page that it measured. The page has neither goals nor rows against a commit.

The exit code is 0 even when a goal is missed, because a measurement is not a test. It is 1 when a row could not be
measured.
"""

import contextlib
import ctypes
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import click
from rich.console import Console

from bench.harness.builds import program_of
from bench.harness.compare import Comparison
from bench.harness.layout import fix_layout
from bench.harness.python_workers import hiredis
from bench.harness.registry import DOCUMENT, KEYS, MEMBERS, OPTIONS, RATE, RELEASE, NotMeasurableError, Row, selected
from bench.harness.report import Finding, print_table, update_document, write_json
from bench.harness.servers import stop_servers
from bench.rows import (
    cached,
    commits,
    compression,
    detection,
    eviction,
    failover,
    felt,
    groups,
    growth,
    hits,
    http,
    idle,
    large,
    lone,
    members,
    memory,
    near,
    others,
    overload,
    quiet,
    replication,
    resp,
    size,
    store,
    turns,
    wide,
    workers,
)  # fmt: skip
from zephyr.installation import IS_COMPILED

GROUPS = [
    module.__name__.rpartition(".")[2]
    for module in (
        resp, lone, large, wide, groups, turns, http, commits, replication, size, growth, failover, others, overload,
        store, cached, near, hits, workers, memory, compression, eviction, detection, idle, members, felt, quiet,
    )
]  # fmt: skip
"""Groups in the order of the table. The import of their modules registers the rows."""
QUICK_ROUNDS = 3
NEEDS_NETWORK = {"detection"}
"""Groups that install the programs of their baselines."""
DOWNLOADS = {"near": near.program, "hits": hiredis, "workers": hiredis}
"""What some groups fetch before the run leaves the network."""
CLONE_NEWNET = 0x40000000
"""The flag of unshare(2) for a new network namespace."""


def _leave_network() -> None:
    """Continue in a network namespace that has only a loopback device, if this process may make one.

    The packet rules of Docker, and of some firewalls, also apply to loopback. They would cost each request 2 us, with
    every server.
    """
    ip = shutil.which("ip")
    if ip is not None and ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0:
        subprocess.run([ip, "link", "set", "lo", "up"], check=True)


def _measure(row: Row, console: Console) -> Finding:
    if not isinstance(row.measure, Comparison):
        stop_servers()
    began_s = time.monotonic()
    try:
        finding = Finding(row, row.measure())
    except (NotMeasurableError, OSError) as error:
        stop_servers()
        finding = Finding(row, None, str(error))
    finding.seconds = time.monotonic() - began_s
    *_, ours, baseline, value, goal, verdict, cpu, _ = finding.cells()
    summary = f"{ours} against {baseline}; CPU µs {cpu}: {value} (goal {goal}): {verdict}"
    console.print(f"{row.name}: {summary}; {finding.seconds:.0f} s", markup=False)
    return finding


@click.command()
@click.option("--only", "names", multiple=True, help=f"A row, a group ({', '.join(GROUPS)}), headline, page or all.")
@click.option("--json", "json_path", default="bench/results.json", show_default=True, type=click.Path(path_type=Path))
@click.option("--document/--no-document", default=True, help="Update the measured rows in docs/sizing.md.")
@click.option("--against", default=RELEASE, show_default=True, help="A commit or a wheel; implies --no-document.")
@click.option("--quick", is_flag=True, help="Use fewer rounds and processes, for tuning. Implies --no-document.")
@click.option("--rounds", type=click.IntRange(1), help=f"Rounds of each request row. Default: {OPTIONS.rounds}.")
@click.option(
    "--keys", default=KEYS, type=click.IntRange(10_000), help="Scales size and growth; implies --no-document."
)
@click.option("--nodes", default=MEMBERS, type=click.IntRange(8, 200), help="Size of members, in waves of eight.")
@click.option("--rate", default=RATE, type=click.IntRange(200), help="Operations a second of workers.")
@click.option("--cases", default="", help="A pattern for the cases of longest-turn or felt; implies --no-document.")
def main(
    names: tuple[str, ...],
    json_path: Path,
    against: str,
    rounds: int | None,
    keys: int,
    *,
    nodes: int,
    rate: int,
    cases: str,
    document: bool,
    quick: bool,
) -> None:
    """Measure the cost of ZephyrCache against baselines of the same run."""
    OPTIONS.against, OPTIONS.is_quick, OPTIONS.keys, OPTIONS.cases = against, quick, keys, cases
    OPTIONS.members = -(-nodes // members.WAVE) * members.WAVE
    OPTIONS.rate = rate
    OPTIONS.rounds = rounds or (QUICK_ROUNDS if quick else OPTIONS.rounds)
    only = [part for name in names for part in name.replace(",", " ").split()]
    try:
        rows = sorted(selected(only or ["headline"]), key=lambda row: GROUPS.index(row.group))
    except LookupError as error:
        raise click.UsageError(str(error)) from None
    rows = [replace(row, baseline=against) if row.baseline == RELEASE else row for row in rows]
    OPTIONS.rows = frozenset(row.name for row in rows)
    # SIGTERM becomes an exception, so that the servers of the rows are stopped.
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(128 + signal.SIGTERM))
    if against != RELEASE or any(row.baseline == RELEASE for row in rows):
        try:
            program_of("against")  # Compiling it needs the network.
        except NotMeasurableError as error:
            raise click.ClickException(str(error)) from None
    for fetch in {DOWNLOADS[row.group] for row in rows if row.group in DOWNLOADS}:
        with contextlib.suppress(NotMeasurableError):  # The rows report it.
            fetch()
    if not any(row.group in NEEDS_NETWORK for row in rows):
        _leave_network()
    fix_layout()
    console = Console(width=None if sys.stdout.isatty() else 200)
    try:
        findings = [_measure(row, console) for row in rows]
    finally:
        stop_servers()
    print_table(findings, console)
    if only:
        json_path = json_path.with_name("results-part.json") if json_path == Path("bench/results.json") else json_path
    write_json(findings, json_path)
    if document and IS_COMPILED and not quick and against == RELEASE and keys == KEYS and not cases:
        update_document(findings, DOCUMENT)
    sys.exit(1 if any(finding.measured is None for finding in findings) else 0)


if __name__ == "__main__":
    main()
