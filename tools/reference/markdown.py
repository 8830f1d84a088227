"""Turns the plain text of docstrings and help into Markdown."""

import re
import textwrap

WIDTH = 120
_FLAG_OR_CODE = re.compile(r"`[^`]*`|(?<![\w-])(--[a-z][\w-]*|ZEPHYR_\w*)")


def with_flags_as_code(text: str) -> str:
    """Return a text on one line, with its flags and variables in backquotes."""
    return _FLAG_OR_CODE.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], " ".join(text.split()))


def wrapped(text: str, indent: str = "") -> str:
    """Return one paragraph in lines of the manual's width."""
    return textwrap.fill(
        " ".join(text.split()), WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


def item(text: str) -> str:
    """Return one item of a list."""
    return wrapped(f"- {text}", indent="  ")


def page(*blocks: str) -> str:
    """Return a page of these blocks, without the empty ones."""
    return "\n\n".join(filter(None, blocks)) + "\n"
