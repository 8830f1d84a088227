"""`zephyr ring`: who owns which keys, now or after a planned change."""

import sys

import click

from zephyr.cli.client import ask, client_options, document_of, query_of, quoted
from zephyr.cli.key_arguments import key_argument
from zephyr.cli.keys import reprinted
from zephyr.cli.names import MemberNames
from zephyr.cli.options import WholeNumber
from zephyr.cli.output import (
    EXIT_USAGE,
    CliError,
    print_json,
    print_table,
    printable,
)


@click.group(no_args_is_help=False)
def ring() -> None:
    """Show which members own which keys."""


@ring.command("show")
@client_options
def ring_show(urls: list[str], timeout_s: float, output: str) -> None:
    """List the owners with their shares of primary replicas and of all replicas."""
    document = document_of(ask(urls, timeout_s, "GET", "/debug/ring"), "owners")
    if output == "json":
        print_json(document)
        return
    rows = [
        (row["id"], f"{row['share']:.4f}", f"{row['replica_share']:.4f}", row["tokens"]) for row in document["owners"]
    ]
    MemberNames.at(urls, timeout_s).print_table(("id", "share", "replica share", "tokens"), rows)


@ring.command("plan")
@click.option("--add", "added", type=WholeNumber(min=1), metavar="NUMBER", help="Number of members that join.")
@click.option(
    "--remove", "removed", multiple=True, metavar="ID", help="Member that leaves. This option can be repeated."
)
@client_options
def ring_plan(*, added: int | None, removed: tuple[str, ...], urls: list[str], timeout_s: float, output: str) -> None:
    """Show which slots would move if members joined or left. This is a dry run."""
    pairs = [("remove", item) for item in removed] + ([("add", str(added))] if added is not None else [])
    if not pairs:
        raise CliError("specify the change to plan: --add NUMBER, --remove ID, or both", EXIT_USAGE)
    response = ask(urls, timeout_s, "GET", f"/cluster/plan?{query_of(pairs)}")
    document = document_of(response, "node", "gained", "bytes_gained", "members")
    if output == "json":
        print_json(document)
        return
    columns = ("id", "slots now", "slots then", "gained", "lost", "to copy")
    names = ("id", "slots_before", "slots_after", "gained", "lost")
    rows = document["members"]
    members = MemberNames.at(urls, timeout_s)
    members.print_table(columns, [(*(row[name] for name in names), _size(row["bytes_gained"])) for row in rows])
    size = _size(document["bytes_gained"]) or "an unknown size"
    click.echo(
        f"{document['gained']} copies of slots would be made, about {size} in total; "
        f"{printable(members.of(document['node']))} estimates the size from its own slots",
        err=True,
    )


def _size(size_bytes: int | None) -> str | None:
    """Write an estimated size with one digit after the point."""
    if size_bytes is None:
        return None
    for unit, scale in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size_bytes >= scale:
            return f"{size_bytes / scale:.1f} {unit}"
    return f"{size_bytes} B"


@ring.command("owner")
@key_argument
@client_options
def ring_owner(key: bytes, *, database: int, urls: list[str], timeout_s: float, output: str) -> None:
    """List the owners of one key in order of preference."""
    del database  # It only decides which stored key the argument names.
    document = document_of(ask(urls, timeout_s, "GET", f"/debug/ring?key={quoted(key)}"), "key", "slot", "owners")
    if output == "json":
        print_json(document)
        return
    ids = ",".join(document["owners"])
    names = ",".join(map(MemberNames.at(urls, timeout_s).of, document["owners"]))
    cells = {"key": reprinted(document["key"]), "slot": document["slot"], "owners": ids}
    if names != ids:
        cells["owners" if sys.stdout.isatty() else "names"] = names
    print_table(list(cells), [list(cells.values())])
