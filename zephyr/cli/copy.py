"""`zephyr copy`: the options of `zephyr.cli.copying`. `copy_reports` prints what it finds."""

import contextlib
import os
import sys
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from zephyr.cli.client import credential_options, credentials, duration_s, exit_codes
from zephyr.cli.copy_reports import CopyReport, DryRunReport, KeysReport, VerifyReport
from zephyr.cli.key_arguments import prefix_option
from zephyr.cli.keys import prefix_warnings
from zephyr.cli.lists import ListOption
from zephyr.cli.options import WholeNumber
from zephyr.cli.output import (
    EXIT_ERROR,
    EXIT_USAGE,
    CliError,
    output_option,
    print_message,
    print_warnings,
)
from zephyr.cli.urls import urls_of
from zephyr.client.urls import parse_url, split_urls
from zephyr.system.clock import monotonic_s
from zephyr.text.readers import unquoted

if TYPE_CHECKING:
    from zephyr.cli.copying import KeyResult
    from zephyr.cli.copying.comparison import KeyComparison
    from zephyr.cli.copying.servers import Servers
    from zephyr.cli.copying.urls import RedisUrl
    from zephyr.cli.copying.values import CopySource, CopyTarget, Warn

RETRIES = 30
WAIT_MAX_S = 60.0
"""Long enough for a copy to outlast a ring change or an overload in either cluster."""
PROGRESS_LINE_S = 10.0
"""Interval of progress lines when stderr is not a terminal."""


class _Urls(NamedTuple):
    option: str
    http: list[str]
    redis: list[RedisUrl]


def _parse_urls(_context: click.Context, parameter: click.Parameter, text: str) -> _Urls:
    from zephyr.cli.copying.urls import split_sides  # noqa: PLC0415  # slow

    option = parameter.opts[0]
    try:
        others, redis_urls = split_sides(text)
        if any(parse_url(url).databases for url in split_urls(others)):
            raise ValueError("a node's URL cannot select a database, because all are copied; remove its query")  # noqa: TRY301
    except ValueError as error:
        raise CliError(f"{option}: {error}", EXIT_USAGE) from None
    return _Urls(option, urls_of(others, option) if others or not redis_urls else [], redis_urls)


@click.command()
@click.option(
    "--from", "source_urls", required=True, callback=_parse_urls, cls=ListOption, metavar="URL,...",
    help="Nodes of the source cluster, of any release, or a redis:// or rediss:// URL.",
)  # fmt: skip
@click.option(
    "--to", "target_urls", required=True, callback=_parse_urls, cls=ListOption, metavar="URL,...",
    help="Nodes of the target cluster, or a Redis URL.",
)  # fmt: skip
@prefix_option()
@click.option("--overwrite", is_flag=True, help="The source wins: replace keys that the target already has.")
@click.option("--keep", is_flag=True, help="The target wins: keep such keys, even if their values differ.")
@click.option(
    "--dry-run", is_flag=True,
    help="Write nothing. List the source's keys and commands that the target does not support; exit with 1 if any.",
)  # fmt: skip
@click.option(
    "--verify", is_flag=True, help="Write nothing. Compare both sides, and list what differs; exit with 1 if anything."
)
@click.option("--concurrency", type=WholeNumber(1, 64), default=16, show_default=True, help="Keys or pages in flight.")
@click.option(
    "--timeout", "timeout_s", default="10s", callback=duration_s, show_default=True, metavar="DURATION",
    help="Timeout per node.",
)  # fmt: skip
@click.option(
    "--from-token", envvar="ZEPHYR_FROM_TOKEN", metavar="SECRET",
    help="Token or Redis password for the source, which never gets --token. Default: ZEPHYR_FROM_TOKEN.",
)  # fmt: skip
@credential_options
@output_option
def copy(
    *,
    source_urls: _Urls,
    target_urls: _Urls,
    prefix: str,
    overwrite: bool,
    keep: bool,
    dry_run: bool,
    verify: bool,
    concurrency: int,
    timeout_s: float,
    from_token: str | None,
    output: str,
) -> int:
    """Copy keys of all databases with their TTLs, between clusters or from and to Redis. It is safe to run again.

    The exit code is 1 if keys are left out: other types, such as streams, or keys that the target refused. It is also 1
    if the target keeps a key with another value, unless --overwrite or --keep says which side wins.

    The copy does not follow later changes, so stop the source's writers first. With --keep, clients can already use the
    target, but a key that they delete only there comes back. --verify allows expiry times to be 3 s apart.

    \b
    Sources and targets:
      http://node:8080                     a cluster; collections need its Redis port too
      http://node:8080,redis://node:6379   the same, if that port is mapped
      redis://:PASSWORD@host:6379          Redis, Valkey, or a node of a Redis Cluster
      redis://host/3                       database 3 only, as the source or the target
      rediss://host?ssl_ca_certs=ca.crt    with TLS; ssl_certfile and ssl_keyfile work too

    Short strings travel fastest, in pipelines, if both sides have a Redis port. A user of Redis's ACLs needs +@read and
    +select, and should have +info, +watch, +multi and +exec; in a Redis Cluster also +cluster|slots, +cluster|nodes and
    +asking. Do not reshard during a copy. A stock Redis has no database 16, so name another for an atomic database.
    Copying a large collection that is being written can block Redis, and fails above a million members.
    """  # noqa: D301  # click keeps the lines after a backspace
    from zephyr.cli.copying import copy_keys  # noqa: PLC0415  # slow
    from zephyr.cli.copying.comparison import compare_keys  # noqa: PLC0415

    if set(source_urls.http) & set(target_urls.http) and not target_urls.redis:
        raise click.UsageError("--from and --to name the same node.")
    if overwrite and keep:
        raise click.UsageError("Give either --overwrite or --keep.")
    if verify and (dry_run or overwrite or keep):
        other = "--dry-run" if dry_run else "--overwrite" if overwrite else "--keep"
        raise click.UsageError(f"--verify only compares; run it without {other}.")
    warnings: dict[str, None] = {}
    report: KeysReport[Any]
    results: Generator[Any]
    with exit_codes(), contextlib.ExitStack() as stack:
        stack.callback(lambda: print_warnings(list(warnings)))
        source = _open(stack, source_urls, from_token or "", timeout_s, warnings.setdefault)
        target = _open(stack, target_urls, credentials()[0], timeout_s, warnings.setdefault)
        if verify:
            report, results = VerifyReport(), compare_keys(source, target, os.fsencode(prefix), concurrency)
        elif dry_run:
            report, results = _dry_run(source, target, os.fsencode(prefix), concurrency)
        else:
            report = CopyReport(target_wins=keep)
            results = copy_keys(source, target, os.fsencode(prefix), overwrite=overwrite, concurrency=concurrency)
        stack.callback(results.close)
        advance = stack.enter_context(_progress(report))
        for result in results:
            advance(result)
    if not any(report.counts.values()):
        print_warnings(prefix_warnings(prefix))
    report.show(is_json=output == "json")
    return 0 if report.is_clean else EXIT_ERROR


def _dry_run(
    source: CopySource, target: CopyTarget, prefix: bytes, concurrency: int
) -> tuple[DryRunReport, Generator[KeyResult]]:
    """Check the commands first, before the reading of keys adds to the source's statistics."""
    from zephyr.cli.copying.dry_run import check_commands, check_keys  # noqa: PLC0415  # slow
    from zephyr.cli.copying.values import SkippedError  # noqa: PLC0415
    from zephyr.cli.copying.walk import check_sides  # noqa: PLC0415

    check_sides(source, target)
    try:
        report = DryRunReport(check_commands(source, target))
    except SkippedError as error:
        report = DryRunReport([], why_unchecked=str(error))
    return report, check_keys(source, target, prefix, concurrency)


def _open(stack: contextlib.ExitStack, urls: _Urls, token: str, timeout_s: float, warn: Warn) -> CopyTarget:
    """Return one side of the copy. It connects when it is first used."""
    from zephyr.cli.copying.cluster import ZephyrCluster  # noqa: PLC0415
    from zephyr.cli.copying.redis_target import RedisTarget  # noqa: PLC0415
    from zephyr.cli.copying.servers import Servers  # noqa: PLC0415
    from zephyr.client import Client  # noqa: PLC0415  # slow

    _, ca = credentials()

    def connect(redis_urls: list[RedisUrl]) -> Servers:
        secret = unquoted(token).removeprefix("Bearer ") if urls.http else token
        # --ca may be meant for the other side only. But a port of a cluster is trusted as its HTTP port is.
        servers = Servers(redis_urls, secret, ca, timeout_s, WAIT_MAX_S, warn=warn, trusts_system=not urls.http)
        return stack.enter_context(contextlib.closing(servers))

    if not urls.http:
        return RedisTarget(connect(urls.redis))
    new_client = partial(Client, token=token, ca=ca, timeout=timeout_s, max_wait=WAIT_MAX_S, shuffle=False)
    client = stack.enter_context(new_client(urls.http, retries=RETRIES))
    nodes = [stack.enter_context(new_client(url, retries=0)) for url in urls.http]
    return ZephyrCluster(urls.option, client, nodes, urls.redis, connect, warn=warn)


@contextlib.contextmanager
def _progress(report: KeysReport[Any]) -> Iterator[Callable[[KeyResult | KeyComparison], None]]:
    """Yield a function that counts a result, and shows progress on stderr, for each database in turn."""
    from rich.console import Console  # noqa: PLC0415  # slow
    from rich.progress import Progress  # noqa: PLC0415

    bar = Progress(console=Console(stderr=True), transient=True)
    task = bar.add_task(report.headline(), total=1)
    is_terminal, line_at_s = sys.stderr.isatty(), monotonic_s() + PROGRESS_LINE_S

    def advance(result: KeyResult | KeyComparison) -> None:
        nonlocal line_at_s
        report.add(result)
        listed = result.listed
        place = f" of database {listed.database}" if listed.database else ""
        share = int(listed.share * 100) / 100  # Rounded down, so that 100% is the last key.
        if is_terminal:
            bar.update(task, completed=share, description=report.headline())
        elif monotonic_s() >= line_at_s:
            line_at_s = monotonic_s() + PROGRESS_LINE_S
            click.echo(f"{share:.0%}{place}: {report.summary()}", err=True)

    try:
        with bar if is_terminal else contextlib.nullcontext():
            yield advance
    except BaseException:
        if any(report.counts.values()):
            print_message(f"stopped after {report.summary()}; run the command again to finish")
        raise
