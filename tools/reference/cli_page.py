"""The text of docs/cli.md, from the `--help` of each command."""

import inspect
import textwrap
from collections import Counter
from collections.abc import Iterator

import click

from tools.reference.markdown import item, page, with_flags_as_code, wrapped
from zephyr.cli import zephyr
from zephyr.config import SPECS

_HEAD = """\
# Command line

The `zephyr` command runs nodes, inspects and changes a cluster, and reads and writes keys. `make reference` writes this
page from the `--help` of each command."""
_SHARED_FROM = 3
"""An option that so many commands have is explained only once."""


def cli_page() -> str:
    """Return the whole page."""
    commands = list(_commands(click.Context(zephyr, info_name="zephyr", **zephyr.context_settings)))
    uses = Counter(row for context in commands for row in _options(context))
    shared = [row for row, count in uses.items() if count >= _SHARED_FROM]
    sections = [block for context in commands for block in _section(context, shared)]
    return page(
        _HEAD, *_paragraphs(zephyr.epilog), "## Shared options", "\n".join(map(_option_item, shared)), "## Commands",
        *sections,
    )  # fmt: skip


def _commands(parent: click.Context) -> Iterator[click.Context]:
    """Yield the context of each command that is no group."""
    assert isinstance(parent.command, click.Group)  # noqa: S101
    for name, command in sorted(parent.command.commands.items()):
        context = click.Context(command, parent, name)
        if isinstance(command, click.Group):
            yield from _commands(context)
        else:
            yield context


def _options(context: click.Context) -> list[tuple[str, str]]:
    """Return the spelling and the help of each option. Those of the settings have a page of their own."""
    options = [param for param in context.command.params if isinstance(param, click.Option)]
    if _takes_settings(context):
        options = [option for option in options if option.name not in {*SPECS, "config"}]
    return [row for option in options if (row := option.get_help_record(context))]


def _takes_settings(context: click.Context) -> bool:
    return {param.name for param in context.command.params} >= {"id", "http", "memory"}


def _section(context: click.Context, shared: list[tuple[str, str]]) -> Iterator[str]:
    command, options = context.command, _options(context)
    yield f"### {context.command_path}"
    if arguments := [piece for piece in command.collect_usage_pieces(context) if piece != "[OPTIONS]"]:
        yield f"`{context.command_path} {' '.join(arguments)}`"
    yield from _paragraphs(command.help)
    yield "\n".join(_option_item(row) for row in options if row not in shared)
    if names := [f"`{row[0].split(', ')[-1].split()[0]}`" for row in options if row in shared]:
        yield wrapped(f"Shared options: {', '.join(names)}.")
    if _takes_settings(context):
        yield "It takes the [settings](settings.md) of a node."
    yield from _paragraphs(command.epilog)


def _option_item(row: tuple[str, str]) -> str:
    spelling, text = row
    return item(f"`{spelling}`: {with_flags_as_code(text)}")


def _paragraphs(text: str | None) -> Iterator[str]:
    """Yield the paragraphs of a help text. In click, one that begins with a backspace keeps its lines."""
    for paragraph in inspect.cleandoc(text or "").split("\n\n"):
        if paragraph.startswith("\b\n"):
            yield f"```text\n{textwrap.dedent(paragraph[2:])}\n```"
        else:
            yield wrapped(with_flags_as_code(paragraph))
