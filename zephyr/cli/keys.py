"""Keys on the command line: how commands print them, and how they parse them.

A printed key is its text, except that it is percent-encoded where a shell, `xargs` or a terminal would change it. In a
pipe, so is all that a URL path may not contain. `zephyr.cli.key_arguments` decides which key an argument names.
"""

import os
import re
import shlex
import sys
from collections.abc import Sequence
from urllib.parse import quote, unquote_to_bytes

from zephyr.cli.output import EXIT_USAGE, CliError, print_warnings
from zephyr.text.readers import decode_text

KEY_LIST_BYTES_MAX = 64 << 20
"""Longest list of keys on stdin."""
_ESCAPED = frozenset(" *?['\"\\%#")
"""A shell splits or expands the first four, `xargs` removes the next three, and URLs reserve the rest."""
_KEPT_IN_URLS = "/:@!$&()+,;="
"""What RFC 3986 allows in a path besides letters, digits and - . _ ~, without `_ESCAPED`."""
_JSON_LINE = re.compile(r'^ *[{\[]?"', re.MULTILINE)


def readable(key: bytes) -> str:
    """Return a key for people, as one word that a shell and a terminal leave unchanged."""
    text = "".join(
        item if item.isprintable() and item not in _ESCAPED else quote(os.fsencode(item)) for item in os.fsdecode(key)
    )
    return _as_word(text)


def url_safe(key: bytes) -> str:
    """Return a key for programs, as one word that a shell leaves unchanged, and that fits behind `/kv/` in a URL."""
    text = _as_word(quote(key, safe=_KEPT_IN_URLS))
    return text.replace(".", "%2E") if text in (".", "..") else text


def _as_word(text: str) -> str:
    if not {".", ".."}.isdisjoint(text.split("/")):  # HTTP clients remove such segments.
        text = text.replace("/", "%2F")
    return f"%2D{text[1:]}" if text.startswith("-") else text


def reprinted(encoded: str) -> str:
    """Return a key of a node's response, where all is percent-encoded, as commands print it to stdout."""
    key = unquote_to_bytes(encoded)
    return readable(key) if sys.stdout.isatty() else url_safe(key)


def key_of(text: str, *, is_encoded: bool) -> bytes:
    """Return the key that an argument names."""
    raw = os.fsencode(text)  # Python decodes the command line by the locale. This restores the same bytes.
    return unquote_to_bytes(raw) if is_encoded else raw


def looks_encoded(key: bytes) -> bool:
    """Return whether a key contains a percent-escape."""
    return unquote_to_bytes(key) != key


def prefix_warnings(prefix: str) -> list[str]:
    """Describe how a prefix may differ from what the user meant."""
    warnings = []
    if "*" in prefix or prefix.startswith("^") or prefix.endswith("%"):
        warnings.append("--prefix is literal text, not a pattern: for all keys like user:*, write --prefix user:")
    if looks_encoded(os.fsencode(prefix)):
        warnings.append("percent-escapes in --prefix are not decoded: for a%20b, write --prefix 'a b'")
    return warnings


def flush_warnings(prefix: str) -> list[str]:
    """Like `prefix_warnings`. If the pattern stands for a prefix, say which keys remain, and what removes them."""
    meant = re.fullmatch(r"([^*?\[\\^%]*)\*", prefix)
    if meant is None:
        return prefix_warnings(prefix)
    others = f"the other keys that begin with {meant[1]}" if meant[1] else "all other keys"
    return [f"--prefix is literal text, not a pattern, so {others} remain: write --prefix {shlex.quote(meant[1])}"]


def deletion_warnings(texts: Sequence[str]) -> list[str]:
    """Describe how the arguments of `del` may differ from what the user meant."""
    warnings = []
    if "-" in texts:
        warnings.append("- is taken as a key; --stdin reads keys from a pipe")
    if any("\n" in text or "\r" in text for text in texts):
        warnings.append("an argument with line breaks is taken as one key; --stdin reads one key per line")
    return warnings


def _white_space_warnings(text: str) -> list[str]:
    """Name the first line with white space around it, which `scan` never prints and an editor does not show."""
    numbers = (number for number, line in enumerate(text.split("\n"), 1) if line != line.strip())
    first, more = next(numbers, 0), sum(1 for _ in numbers)
    where = f"line {first} (and {more} more)" if more else f"line {first}"
    return [f"--stdin: white space at the start or end of {where} is taken as part of the key"] if first else []


def keys_from_stdin(*, is_encoded: bool) -> list[bytes]:
    """Read one key per line. Raises CliError."""
    data = sys.stdin.buffer.read(KEY_LIST_BYTES_MAX + 1)
    try:
        text = decode_text(data, bytes_max=KEY_LIST_BYTES_MAX, errors="surrogateescape")
    except ValueError as error:
        reason = "it contains NUL bytes: run `zephyr scan` without -0" if b"\0" in data else error
        raise CliError(f"--stdin takes one key per line, but {reason}", EXIT_USAGE) from None
    if is_encoded and _JSON_LINE.search(text):  # `scan` escapes every quote in a key.
        advice = "run `zephyr scan` without -o json, or add --literal if these lines are the keys"
        raise CliError(f"--stdin takes one key per line, but this looks like JSON: {advice}", EXIT_USAGE)
    print_warnings(_white_space_warnings(text))
    lines = filter(None, text.encode(errors="surrogateescape").split(b"\n"))
    return [unquote_to_bytes(line) if is_encoded else line for line in lines]
