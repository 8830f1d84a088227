"""`zephyr copy`: the options, the progress bar and the final count of `zephyr.client.copy`."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable, Iterator, Mapping

import click

from zephyr.cli.client import credential_options, credentials, duration_s, exit_codes, parse_urls
from zephyr.cli.keys import prefix_warnings, readable
from zephyr.cli.lists import ListOption
from zephyr.cli.options import WholeNumber
from zephyr.cli.output import EXIT_ERROR, output_option, print_json, print_message, print_warnings
from zephyr.config import SLOTS
from zephyr.system.clock import monotonic_s

RETRIES = 30
WAIT_MAX_S = 60.0
"""A copy outlasts a ring change or an overload in either cluster."""
FAILURES_SHOWN = 20
PROGRESS_LINE_S = 10.0
"""Interval of progress lines when stderr is not a terminal."""


@click.command()
@click.option(
    "--from", "source_urls", required=True, callback=parse_urls, cls=ListOption, metavar="URL,...",
    help="Nodes of the source cluster, of any release.",
)  # fmt: skip
@click.option(
    "--to", "target_urls", required=True, callback=parse_urls, cls=ListOption, metavar="URL,...",
    help="Nodes of the target cluster.",
)  # fmt: skip
@click.option("--prefix", default="", metavar="TEXT", help="Literal key prefix, not a pattern.")
@click.option("--overwrite", is_flag=True, help="Replace keys that the target already has, instead of keeping them.")
@click.option("--concurrency", type=WholeNumber(1, 64), default=16, show_default=True, help="Keys in flight.")
@click.option(
    "--timeout", "timeout_s", default="10s", callback=duration_s, show_default=True, metavar="DURATION",
    help="Timeout per node.",
)  # fmt: skip
@click.option(
    "--from-token", envvar="ZEPHYR_FROM_TOKEN", metavar="SECRET",
    help="Token for the source, which never gets --token. Default: ZEPHYR_FROM_TOKEN.",
)  # fmt: skip
@credential_options
@output_option
def copy(
    *,
    source_urls: list[str],
    target_urls: list[str],
    prefix: str,
    overwrite: bool,
    concurrency: int,
    timeout_s: float,
    from_token: str | None,
    output: str,
) -> int:
    """Copy keys with their TTLs and content types from one cluster to another. It is safe to run again.

    The exit code is 1 if keys are left out: Redis hashes, databases other than 0, or keys that the target refused.
    """
    from zephyr.client import Client  # noqa: PLC0415  # slow
    from zephyr.client.copy import copy_keys, databases_left_out  # noqa: PLC0415

    if set(source_urls) & set(target_urls):
        raise click.UsageError("--from and --to name the same node.")
    token, ca = credentials()
    counts = dict.fromkeys(("copied", "kept", "gone", "failed", "bytes"), 0)
    with exit_codes(), contextlib.ExitStack() as stack:
        source, target = (
            stack.enter_context(
                Client(
                    urls, token=secret, ca=ca, timeout=timeout_s, retries=RETRIES, max_wait=WAIT_MAX_S, shuffle=False
                )
            )
            for urls, secret in ((source_urls, from_token or ""), (target_urls, token))
        )
        results = copy_keys(source, target, os.fsencode(prefix), overwrite=overwrite, concurrency=concurrency)
        stack.callback(results.close)
        advance = stack.enter_context(_progress(counts))
        for result in results:
            counts[result.outcome] += 1
            counts["bytes"] += result.value_bytes
            if result.reason and counts["failed"] <= FAILURES_SHOWN:
                print_message(f"could not copy {readable(result.key)}: {result.reason}")
            advance(result.key)
        left_out = databases_left_out(source, os.fsencode(prefix))
    if left_out:
        print_message(f"only database 0 was copied; Redis databases left out: {', '.join(map(str, left_out))}")
    elif not any(counts.values()):
        print_warnings(prefix_warnings(prefix))
    if output == "json":
        print_json({**counts, "databases_left_out": left_out})
    else:
        click.echo(_summary(counts))
    return EXIT_ERROR if counts["failed"] or left_out else 0


def _summary(counts: Mapping[str, int]) -> str:
    text = "{copied:,} copied ({bytes:,} bytes), {kept:,} already there, {gone:,} expired or deleted, {failed:,} failed"
    return text.format_map(counts)


@contextlib.contextmanager
def _progress(counts: Mapping[str, int]) -> Iterator[Callable[[bytes], None]]:
    """Show progress on stderr. The number of keys is unknown, but a key's slot tells how far the scan has come."""
    from rich.console import Console  # noqa: PLC0415  # slow
    from rich.progress import Progress  # noqa: PLC0415

    from zephyr.ring.slots import key_slot  # noqa: PLC0415

    bar = Progress(console=Console(stderr=True), transient=True)
    task = bar.add_task("0 copied", total=SLOTS)
    is_terminal, line_at_s = sys.stderr.isatty(), monotonic_s() + PROGRESS_LINE_S

    def advance(key: bytes) -> None:
        nonlocal line_at_s
        if is_terminal:
            bar.update(task, completed=key_slot(key), description=f"{counts['copied']:,} copied")
        elif monotonic_s() >= line_at_s:
            line_at_s = monotonic_s() + PROGRESS_LINE_S
            click.echo(f"{key_slot(key) / SLOTS:.0%}: {_summary(counts)}", err=True)

    try:
        with bar if is_terminal else contextlib.nullcontext():
            yield advance
    except BaseException:
        if any(counts.values()):
            print_message(f"stopped after {_summary(counts)}; run the command again to finish")
        raise
