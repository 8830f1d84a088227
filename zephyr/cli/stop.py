"""`zephyr stop`: a full stop, in which all members save their data."""

from __future__ import annotations

import click

from zephyr.cli.client import ask, client_options, document_of
from zephyr.cli.output import EXIT_ERROR, EXIT_NOT_FOUND, CommandError, print_json, printable


@click.command()
@click.option(
    "--hold", "is_held", is_flag=True,
    help="Let each member wait for SIGTERM after saving. Use it where a supervisor restarts what exits.",
)  # fmt: skip
@client_options
def stop(*, is_held: bool, urls: list[str], timeout_s: float, output: str) -> None:
    """Stop the whole cluster. Every member saves its data in its --state-dir, and exits."""
    try:
        answer = ask(urls, timeout_s, "POST", "/cluster/stop?hold=true" if is_held else "/cluster/stop")
    except CommandError as error:
        if error.exit_code != EXIT_NOT_FOUND:
            raise
        raise CommandError("this node runs a release that cannot save its data: upgrade it", EXIT_ERROR) from None
    document = document_of(answer, "members", "hold")
    if output == "json":
        print_json(document)
    else:
        then = "wait for SIGTERM" if document["hold"] else "exit"
        click.echo(printable(f"stopping {', '.join(document['members'])}: they save their data and {then}"), err=True)
