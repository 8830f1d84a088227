"""`zephyr token new`: makes a line for the file of `--tokens`."""

from __future__ import annotations

import os
from pathlib import Path

import click

from zephyr.errors import ConfigError
from zephyr.protocol.tokens import NAME_PATTERN, NAME_RULE, parse_role, parse_tokens
from zephyr.text.readers import FILE_BYTES_MAX
from zephyr.text.redact import TOKEN_BYTES, TOKEN_PREFIX


@click.group(no_args_is_help=False)
def token() -> None:
    """Manage the tokens of clients."""


@token.command("new")
@click.argument("name")
@click.argument("role")
@click.option("--file", "path", metavar="FILE", help="Append the line to this file, and print only the secret.")
def new(name: str, role: str, path: str | None) -> None:
    """Print a line for the file of --tokens, with a new random secret.

    NAME identifies the client in the log. ROLE is monitor, read, write or admin.
    """
    secret = TOKEN_PREFIX + os.urandom(TOKEN_BYTES).hex()
    if not NAME_PATTERN.fullmatch(name):
        raise click.BadParameter(f"{NAME_RULE}.", param_hint="NAME")
    try:
        line = f"{name} {parse_role(role)} {secret}"
    except ValueError as error:
        raise click.BadParameter(f"{error}.", param_hint="ROLE") from None
    if path is None:
        click.echo(line)
        return
    try:
        _append(Path(path).expanduser(), line)
    except (OSError, RuntimeError, ConfigError) as error:
        raise ConfigError(f"--file: {path}: {getattr(error, 'strerror', None) or error}") from None
    click.echo(secret)


def _append(path: Path, line: str) -> None:
    """Add a line, unless nodes would refuse the result. Only its owner can read a new file."""
    with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600), "r+b") as file:
        content = file.read(FILE_BYTES_MAX + 1)
        if b"\0" in content:
            raise ConfigError("save it as UTF-8 first")
        added = (b"" if content[-1:] in b"\n" else b"\n") + f"{line}\n".encode()
        parse_tokens(content + added)
        file.write(added)
