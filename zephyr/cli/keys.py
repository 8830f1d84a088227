"""Keys on the command line: how commands print them, and how they take them back.

An argument is the bytes of its text. A printed key is its text too, except that it is percent-encoded where a shell,
`xargs`, a terminal or a URL path would change it. `--encoded` and `del --stdin` undo that.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, cast
from urllib.parse import quote, unquote_to_bytes

import click

from zephyr.cli.output import EXIT_NOT_FOUND, EXIT_USAGE, CommandError
from zephyr.text.readers import decode_text

KEY_LIST_BYTES_MAX = 64 << 20
"""Longest list of keys on stdin."""
_ESCAPED = frozenset(" *?['\"\\%#")
"""A shell splits or expands the first four, `xargs` removes the next three, and URLs reserve the rest."""
_JSON_LINE = re.compile(r'^ *[{\[]?"', re.MULTILINE)
_ENCODED_HINT = "if the key is percent-encoded, as in the output of `zephyr scan`, add --encoded"
_IS_ENCODED = "zephyr.is_encoded"

Command = TypeVar("Command", bound=Callable[..., Any])


def printed(key: bytes) -> str:
    """Return a key as one word that a shell, a terminal and a URL path leave unchanged."""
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


def _looks_encoded(key: bytes) -> bool:
    return unquote_to_bytes(key) != key


def prefix_warnings(prefix: str) -> list[str]:
    """Describe how a prefix may differ from what the user meant."""
    warnings = []
    if "*" in prefix or prefix.startswith("^") or prefix.endswith("%"):
        warnings.append("--prefix is literal text, not a pattern: for all keys like user:*, write --prefix user:")
    if _looks_encoded(os.fsencode(prefix)):
        warnings.append("percent-escapes in --prefix are not decoded: for a%20b, write --prefix 'a b'")
    return warnings


def deletion_warnings(texts: Sequence[str], *, is_encoded: bool) -> list[str]:
    """Describe how the arguments of `del` may differ from what the user meant."""
    warnings = []
    if "-" in texts:
        warnings.append("- is taken as a key; --stdin reads keys from a pipe")
    if any("\n" in text or "\r" in text for text in texts):
        warnings.append("an argument with line breaks is taken as one key; --stdin reads one key per line")
    if not is_encoded and any(_looks_encoded(os.fsencode(text)) for text in texts):
        warnings.append(f"% is taken literally; {_ENCODED_HINT}")
    return warnings


def keys_from_stdin(*, is_encoded: bool) -> list[bytes]:
    """Read one key per line. Raises CommandError."""
    data = sys.stdin.buffer.read(KEY_LIST_BYTES_MAX + 1)
    try:
        text = decode_text(data, bytes_max=KEY_LIST_BYTES_MAX, errors="surrogateescape")
    except ValueError as error:
        reason = "it contains NUL bytes: run `zephyr scan` without -0" if b"\0" in data else error
        raise CommandError(f"--stdin takes one key per line, but {reason}", EXIT_USAGE) from None
    if is_encoded and _JSON_LINE.search(text):  # `scan` escapes every quote in a key.
        advice = "run `zephyr scan` without -o json, or add --literal if these lines are the keys"
        raise CommandError(f"--stdin takes one key per line, but this looks like JSON: {advice}", EXIT_USAGE)
    lines = filter(None, text.encode(errors="surrogateescape").split(b"\n"))
    return [unquote_to_bytes(line) if is_encoded else line for line in lines]


def key_argument(command: Command) -> Command:
    """Add the KEY argument to a command, as bytes, and --encoded."""

    def remember(context: click.Context, _parameter: click.Parameter, is_encoded: object) -> None:
        context.meta[_IS_ENCODED] = is_encoded

    def read(context: click.Context, _parameter: click.Parameter, text: str) -> bytes:
        return key_of(text, is_encoded=context.meta[_IS_ENCODED])

    @functools.wraps(command)
    def hint_at_miss(key: bytes, **options: Any) -> Any:
        try:
            return command(key=key, **options)
        except CommandError as error:
            is_encoded = click.get_current_context().meta[_IS_ENCODED]
            if error.exit_code == EXIT_NOT_FOUND and _looks_encoded(key) and not is_encoded:
                raise CommandError(f"{error}; {_ENCODED_HINT}", EXIT_NOT_FOUND) from None
            raise

    with_option = click.option(
        "--encoded", is_flag=True, is_eager=True, expose_value=False, callback=remember,
        help="KEY is percent-encoded, as `scan` prints it.",
    )(cast("Command", hint_at_miss))  # fmt: skip
    return click.argument("key", callback=read)(with_option)
