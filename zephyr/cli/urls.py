"""The list of nodes in `--url` and `ZEPHYR_URL`."""

from __future__ import annotations

from zephyr.cli.output import EXIT_USAGE, CliError
from zephyr.client.urls import split_urls


def urls_of(text: str, option: str = "--url") -> list[str]:
    """Return the URLs to try, in order. A bare host means port 80, then a node's port. Raises CliError."""
    try:
        urls = split_urls(text, try_port_80=True)
    except ValueError as error:
        raise CliError(f"{option}: {error}", EXIT_USAGE) from None
    if not urls:
        raise CliError(f"{option}: set at least one URL", EXIT_USAGE)
    return urls
