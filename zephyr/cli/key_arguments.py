"""Decides which key a command-line argument names: the literal text, or its percent-decoded form.

An argument is the bytes of its text. But `a%20b` is also how `zephyr scan` prints the key `a b`. So an argument with a
percent-escape has two readings, and is refused unless `--literal` or `--encoded` chooses one.
"""

import functools
from collections.abc import Callable
from typing import Any, TypeVar, cast

import click

from zephyr.cli.databases import NO_VALUE, OTHER_DATABASES_HINT, is_database_chosen
from zephyr.cli.keys import key_of, looks_encoded
from zephyr.cli.options import WholeNumber
from zephyr.cli.output import EXIT_NOT_FOUND, EXIT_USAGE, CliError

SHOWN_CHARACTERS = 64
Command = TypeVar("Command", bound=Callable[..., Any])


def encoding_options(command: Command) -> Command:
    """Add --encoded and --literal to a command."""
    encoded = click.option("--encoded", "is_encoded", is_flag=True, help="KEY is percent-encoded, as `scan` prints it.")
    literal = click.option("--literal", "is_literal", is_flag=True, help="KEY is as typed, even if it looks encoded.")
    return encoded(literal(command))


def database_option(command: Command) -> Command:
    """Add --database to a command."""
    return click.option(
        "-n", "--database", type=WholeNumber(min=0), default=0, metavar="NUMBER", help="Redis database.",
        is_eager=True,  # --url is checked against it.
    )(command)  # fmt: skip


def prefix_option(default: str | None = "", remark: str = "") -> Callable[[Command], Command]:
    """Add --prefix to a command. It may be given only once: click would silently drop all but the last."""

    def only(_context: click.Context, _option: click.Parameter, prefixes: tuple[str, ...]) -> str | None:
        if len(set(prefixes)) > 1:
            raise click.BadParameter("only one is possible; run the command once for each prefix")
        return prefixes[0] if prefixes else default

    return click.option(
        "--prefix", multiple=True, callback=only, metavar="TEXT", help=f"Literal key prefix, not a pattern.{remark}"
    )


def check_encoding(*, is_encoded: bool, is_literal: bool) -> None:
    """Raise UsageError if both options are given."""
    if is_encoded and is_literal:
        raise click.UsageError("Give either --encoded or --literal.")


def named_key(text: str, *, is_encoded: bool, is_literal: bool) -> bytes:
    """Return the key that an argument names. Raises CliError if it may name two."""
    key = key_of(text, is_encoded=is_encoded)
    if not (is_encoded or is_literal) and looks_encoded(key):
        advice = "add --literal for the key as typed, or --encoded if `zephyr scan` has printed it"
        raise CliError(
            f"{text[:SHOWN_CHARACTERS]}{'...' * (len(text) > SHOWN_CHARACTERS)} may name two keys; {advice}", EXIT_USAGE
        )
    return key


def key_argument(command: Command) -> Command:
    """Add the KEY argument to a command, as bytes, and the options for its encoding and its database."""

    @functools.wraps(command)
    def with_key(key: str, *, is_encoded: bool, is_literal: bool, **options: Any) -> Any:
        check_encoding(is_encoded=is_encoded, is_literal=is_literal)
        return command(key=named_key(key, is_encoded=is_encoded, is_literal=is_literal), **options)

    return click.argument("key")(encoding_options(database_option(cast("Command", _hinting_at_databases(with_key)))))


def _hinting_at_databases(command: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(command)
    def with_hint(**options: Any) -> Any:
        try:
            return command(**options)
        except CliError as error:
            if str(error).startswith(NO_VALUE) and not is_database_chosen():
                raise CliError(f"{error}; {OTHER_DATABASES_HINT}", EXIT_NOT_FOUND) from None
            raise

    return with_hint
