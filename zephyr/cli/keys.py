"""Keys on the command line: how commands print them, and how they take them back.

An argument is the bytes of its text. A printed key is its text too, except that it is percent-encoded where a shell,
`xargs`, a terminal or a URL path would change it. `--encoded` and `del --stdin` undo that.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Any, TypeVar
from urllib.parse import quote, unquote_to_bytes

import click

from zephyr.cli.output import EXIT_USAGE, CommandError
from zephyr.readers import decode_text

KEY_LIST_BYTES_MAX = 64 << 20
"""Longest list of keys on stdin."""
_ESCAPED = frozenset(" *?['\"\\%#")
"""A shell splits or expands the first four, `xargs` removes the next three, and URLs reserve the rest."""
_IS_ENCODED = "zephyr.is_encoded"

Command = TypeVar("Command", bound=Callable[..., Any])


def printed(key: bytes) -> str:
    """Return a key as one word that is safe in `$(...)`, on a terminal and after `/kv/`."""
    text = "".join(
        item if item.isprintable() and item not in _ESCAPED else quote(os.fsencode(item)) for item in os.fsdecode(key)
    )
    if not {".", ".."}.isdisjoint(text.split("/")):  # HTTP clients remove such segments.
        text = text.replace("/", "%2F")
    return f"%2D{text[1:]}" if text.startswith("-") else text


def reprinted(encoded: str) -> str:
    """Return a key of a node's response, where all is percent-encoded, as commands print it."""
    return printed(unquote_to_bytes(encoded))


def key_of(text: str, *, is_encoded: bool) -> bytes:
    """Return the key that an argument names."""
    raw = os.fsencode(text)  # Python decodes the command line by the locale. This restores the same bytes.
    return unquote_to_bytes(raw) if is_encoded else raw


def other_key_printed_as(text: str) -> bytes | None:
    """Return the key that is printed as this text, unless that is the text itself."""
    key = key_of(text, is_encoded=True)
    return key if "%" in text and printed(key) == text else None


def keys_from_stdin(*, is_encoded: bool) -> list[bytes]:
    """Read one key per line. Raises CommandError."""
    data = sys.stdin.buffer.read(KEY_LIST_BYTES_MAX + 1)
    try:
        text = decode_text(data, bytes_max=KEY_LIST_BYTES_MAX, errors="surrogateescape")
    except ValueError as error:
        raise CommandError(f"--stdin takes one key per line, but {error}", EXIT_USAGE) from None
    lines = filter(None, text.encode(errors="surrogateescape").split(b"\n"))
    return [unquote_to_bytes(line) if is_encoded else line for line in lines]


def key_argument(command: Command) -> Command:
    """Add the KEY argument to a command, as bytes, and --encoded."""

    def remember(context: click.Context, _parameter: click.Parameter, is_encoded: object) -> None:
        context.meta[_IS_ENCODED] = is_encoded

    def read(context: click.Context, _parameter: click.Parameter, text: str) -> bytes:
        return key_of(text, is_encoded=context.meta[_IS_ENCODED])

    command = click.option(
        "--encoded", is_flag=True, is_eager=True, expose_value=False, callback=remember,
        help="KEY is percent-encoded, as `scan` prints it.",
    )(command)  # fmt: skip
    return click.argument("key", callback=read)(command)
