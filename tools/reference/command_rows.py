"""The text of docs/commands.md, from the commands that click knows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import click

from zephyr.cli import zephyr
from zephyr.config import SPECS

_HEAD = """\
# All commands

[The command line](cli.md) explains exit codes, output and addresses. `zephyr COMMAND --help` prints the same texts.

This page is generated from `zephyr/cli/` by `make reference`.
"""
_SETTINGS = "All [settings](settings.md) are options."
_COMMON = "Takes the [common options](#common-options)."


def commands_page() -> str:
    """Return the whole page."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    commands = dict(_commands(zephyr, "zephyr"))
    rows = {name: [_row(option) for option in _own_options(command)] for name, command in commands.items()}
    counts = Counter(row for own in rows.values() for row in own)
    common = [row for row, count in counts.items() if 2 * count > len(commands)]
    yield _HEAD.rstrip()
    yield from ("", "## Common options", "", *_table(common))
    for name, command in commands.items():
        arguments = [_shown_argument(item) for item in command.params if isinstance(item, click.Argument)]
        yield from ("", f"## {name}")
        if arguments:
            yield from ("", f"    {' '.join([name, *arguments])}")
        sentences = (command.help or "").split()
        if any(item.name == "config" for item in command.params):
            sentences.append(_SETTINGS)
        shared = [f"`{option.opts[-1]}`" for option in _own_options(command) if _row(option) in common]
        if shared:
            sentences.append(_COMMON if len(shared) == len(common) else f"Takes {', '.join(shared)}.")
        yield from ("", " ".join(sentences))
        if own := [row for row in rows[name] if row not in common]:
            yield from ("", *_table(own))


def _table(rows: list[str]) -> list[str]:
    return ["| option | meaning |", "|---|---|", *rows]


def _own_options(command: click.Command) -> list[click.Option]:
    """Return the options of a command, without the settings of a node."""
    options = [item for item in command.params if isinstance(item, click.Option) and not item.hidden]
    return [item for item in options if item.name != "config" and (item.name not in SPECS or not item.envvar)]


def _row(option: click.Option) -> str:
    shown = _shown_option(option).replace("|", "\\|")
    return f"| `{shown}` | {_meaning(option)} |"


def _commands(group: click.Group, path: str) -> Iterator[tuple[str, click.Command]]:
    """Return each command with its full name, by the alphabet."""
    for name, command in sorted(group.commands.items()):
        if isinstance(command, click.Group) and not command.invoke_without_command:
            yield from _commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


def _shown_argument(argument: click.Argument) -> str:
    name = argument.metavar or str(argument.name).upper()
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _shown_option(option: click.Option) -> str:
    names = ", ".join(option.opts)
    if option.is_flag or option.count:
        return names
    choices = "|".join(map(str, option.type.choices)) if isinstance(option.type, click.Choice) else ""
    return f"{names} {option.metavar or choices or str(option.name).removesuffix('_s').upper()}"


def _meaning(option: click.Option) -> str:
    text = " ".join((option.help or "").split())
    is_shown = option.show_default and not option.is_flag and isinstance(option.default, str | int | float)
    return f"{text} Default: `{option.default}`." if is_shown else text
