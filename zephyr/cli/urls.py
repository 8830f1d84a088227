"""The list of nodes in `--url` and `ZEPHYR_URL`."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from zephyr.cli.output import EXIT_USAGE, CommandError
from zephyr.text.address_settings import DEFAULT_PORTS, LOOPBACK, split_addresses
from zephyr.text.readers import advice_of, format_address, parse_typed_address, unquoted
from zephyr.text.redact import redact_url


def urls_of(text: str) -> list[str]:
    """Return the URLs to try, in order. Raises CommandError.

    A port alone is on this machine. A host alone means port 80, as in any URL, and after that a node's default port.
    """
    try:
        items = _split_with_credentials(text) if "@" in text else split_addresses(text)
    except ValueError as error:
        raise bad_url(text, advice_of(error)) from None
    urls, fallbacks = [], []
    for item in items:
        try:
            scheme, host, port = parse_typed_address(item)
        except ValueError:  # It has a path or credentials, or it is refused when its turn comes.
            urls.append(item)
            continue
        if not host:
            urls.append(f"{scheme or 'http'}://{LOOPBACK}:{port}")
        elif port is None and not scheme:
            urls.append(f"[{host}]" if ":" in host else host)
            fallbacks.append(format_address(host, DEFAULT_PORTS["http"]))
        else:
            urls.append(item)
    return urls + fallbacks


def _split_with_credentials(text: str) -> list[str]:
    """Split a list, but no password. Check all URLs now: a piece of a password must not be taken for a host."""
    items = filter(None, map(unquoted, re.split(r",|[\s;](?=https?://)", unquoted(text))))
    urls = [item if "://" in item else f"http://{item}" for item in items]
    for url in urls:
        _ = urlsplit(url).port
    return urls


def bad_url(text: str, advice: str = "") -> CommandError:
    """Return the error for a URL that cannot be used."""
    if "@" in text:
        advice = "; percent-encode , / ? # [ and ] in a password"
    return CommandError(f"--url: {redact_url(text)!r} is not like http://HOST:PORT{advice}", EXIT_USAGE)
