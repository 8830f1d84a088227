"""`zephyr health`: the health check of containers. It finds the node by the node's own settings."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path, PurePath
from typing import Any

import click

from zephyr.cli.client import ask, credential_options, document_of, duration_s
from zephyr.cli.dev import dev
from zephyr.cli.findings import print_earlier_deaths, print_finding, warnings_of
from zephyr.cli.group import FORMAT_OPTIONS
from zephyr.cli.lists import ListOption
from zephyr.cli.local_node import ask_local_node
from zephyr.cli.names import MemberNames
from zephyr.cli.output import EXIT_ERROR, EXIT_UNREACHABLE, CliError, printable
from zephyr.cli.settings import setting_options, settings_from
from zephyr.cli.urls import urls_of
from zephyr.client import Response
from zephyr.config import Settings
from zephyr.text.readers import unquoted

TIMEOUT_S = 2.0
"""Shorter than the 3 s of the image's health check, so that the command can print the reason of a failure."""
FIRST_PROCESS = Path("/proc/1/cmdline")
_WHOLE = "*"
"""Value of `--cluster` without a name. No cluster can have this name."""
_HEALTH_FIELDS = (
    "healthy", "ring", "problems", "notices", "lead", "findings", "replicas", "drained", "evicting", "copies_left_out",
)  # fmt: skip
_URL_HINT = '; this check ignores ZEPHYR_URL and asks the node on this machine, unless you add --url "$ZEPHYR_URL"'


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--ready", is_flag=True, help="Check readiness instead of liveness.")
@click.option(
    "--cluster", "cluster", is_flag=False, flag_value=_WHOLE, metavar="",
    help="Ask whether the whole cluster is healthy: data is fully replicated, and members agree. "
    "With a name after it, this is the flag of `zephyr node`.",
)  # fmt: skip
@click.option(
    "--url", "url", cls=ListOption, metavar="URL,...",
    help="Nodes to ask instead of the one on this machine. Default with --cluster: ZEPHYR_URL, if it is set.",
)  # fmt: skip
@click.option(
    "--timeout", "timeout_s", default=f"{TIMEOUT_S:g}s", callback=duration_s, show_default=True, metavar="DURATION",
    help="Timeout per node.",
)  # fmt: skip
@credential_options
@click.argument("flags", nargs=-1, type=click.UNPROCESSED, metavar="[FLAG OF zephyr node]...")
def health(*, ready: bool, cluster: str | None, url: str | None, timeout_s: float, flags: tuple[str, ...]) -> None:
    """Ask the node on this machine, or the whole cluster, whether it is healthy. The exit code is 0 or 1.

    The command finds the node by the flags, ZEPHYR_ variables and --config of `zephyr node`. In a container whose first
    process is the node, it also reads the flags of that process. The node's own files replace --token and --ca.

    With --cluster, it succeeds once the nodes agree and have finished copying data, so scripts can wait for it. If a
    warning is left then, the last line begins with "in sync" instead of "healthy".
    """
    is_whole = cluster == _WHOLE
    if url is None and is_whole and not flags:
        url = unquoted(os.environ.get("ZEPHYR_URL", ""))
    named = () if cluster is None or is_whole else ("--cluster", cluster)
    nodes = urls_of(url) if url else settings_here([*flags, *named])
    get = partial(ask_nodes, nodes, timeout_s=timeout_s)
    if ready or not is_whole:
        response = get("/readyz" if ready else "/healthz")
        click.echo(response.body.decode(errors="replace").rstrip())
    if is_whole:
        document = document_of(get("/cluster/health"), *_HEALTH_FIELDS)
        _print_cluster_health(_with_names(document, MemberNames(get)))


def _with_names(health: dict[str, Any], names: MemberNames) -> dict[str, Any]:
    """Return the document with names in its sentences. Those of its findings already have them."""
    lists = "problems", "notices", "drained"
    return health | {field: [names.within(text) for text in health[field]] for field in lists}


def _print_cluster_health(document: dict[str, Any]) -> None:
    """Print the findings, their symptoms, and the verdict. Raises CliError when the cluster is not healthy."""
    warnings, notices = warnings_of(document), document["notices"]
    for found in warnings:
        print_finding(found, told={*document["problems"], *notices})
    print_earlier_deaths(document)
    for problem in document["problems"]:
        click.echo(printable(problem))
    for notice in notices:
        click.echo(f"note: {printable(notice)}")
    if not document["healthy"]:
        raise CliError("the cluster is not healthy", EXIT_ERROR)
    ring = document["ring"]
    owners = "1 owner" if ring["owners"] == 1 else f"{ring['owners']} owners"
    drained = f"; drained: {', '.join(document['drained'])}" if document["drained"] else ""
    verdict = "in sync" if _has_fault(document) else "healthy"
    click.echo(f"{verdict}: ring {ring['epoch']} has {owners}{_copies(document)}{drained}")


def _has_fault(document: dict[str, Any]) -> bool:
    """Return whether something is left to repair. The field `healthy` does not rule that out."""
    return bool(warnings_of(document)) or any(found["present"] for found in document["findings"])


def _copies(document: dict[str, Any]) -> str:
    """Return what is known about the copies in a healthy cluster."""
    if left_out := document["copies_left_out"]:
        return f", but {left_out} copies were left out for lack of memory"
    if document["ring"]["owners"] < document["replicas"]:
        return f", too few for {document['replicas']} copies of each key"
    if document["evicting"] and min(document["ring"]["owners"], document["replicas"]) > 1:
        return f", and keys have up to {document['replicas']} copies, because full nodes have evicted some"
    return ", and all data is fully replicated"


def ask_nodes(nodes: Sequence[str] | Settings, path: str, timeout_s: float = TIMEOUT_S) -> Response:
    """Return the response from the first reachable URL, or the local node. Raises CliError with exit code 1."""
    try:
        if isinstance(nodes, Settings):
            return ask_local_node(nodes, timeout_s, path)
        return ask(nodes, timeout_s, "GET", path)
    except CliError as error:
        is_passed_over = isinstance(nodes, Settings) and os.environ.get("ZEPHYR_URL")
        hint = _URL_HINT if is_passed_over and error.exit_code == EXIT_UNREACHABLE else ""
        raise CliError(f"{error}{hint}", EXIT_ERROR) from None  # Docker accepts only 0 and 1 from a health check.


def settings_here(flags: Sequence[str]) -> Settings:
    """Read settings as `zephyr node` does. Add the flags of a node that is the first process of this container.

    Raises ConfigError or click.UsageError.
    """
    name, *first_flags = _command_of_first_process() or ["node"]
    command = dev if name == "dev" else setting_options(click.Command("node", params=[]))
    try:
        return settings_from(command.make_context(f"zephyr {name}", [*first_flags, *flags]))
    except click.NoSuchOption as error:
        if error.option_name in FORMAT_OPTIONS:  # It was not meant for the node.
            error.ctx = click.get_current_context()
        raise


def _command_of_first_process() -> list[str]:
    """Return the command and flags of the node that is this container's first process. Empty for other programs."""
    try:
        argv = FIRST_PROCESS.read_bytes().decode(errors="surrogateescape").split("\0")[:-1]
    except OSError:
        return []
    for index, argument in enumerate(argv[1:], 1):
        if argument in ("node", "dev") and PurePath(argv[index - 1]).name == "zephyr":
            return argv[index:]
    return []
