"""The URLs of nodes, as people write them in code, in `--url` and in `ZEPHYR_URL`."""

from __future__ import annotations

import codecs
import functools
import re
from binascii import b2a_base64
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, unquote_to_bytes, urlsplit

from zephyr.text.address_settings import ADDRESSES_MAX, DEFAULT_PORTS, LOOPBACK, bounded_addresses, split_addresses
from zephyr.text.readers import VALUE_CHARACTERS_MAX, advice_of, format_address, parse_typed_address, unquoted
from zephyr.text.redact import redact_url

DEFAULT_URL = "http://127.0.0.1:8080"
SCHEME_PORTS = {"http": 80, "https": 443}
_DNS_PREFIX = re.compile(r"^dns:(?!\d+(/|$))/*")
"""The spelling of `--join`. It adds nothing here, where every name stands for all its addresses."""


class Url(NamedTuple):
    """A parsed URL."""

    scheme: str
    host: str
    port: int
    prefix: str
    """The path in front of the API, behind a proxy."""
    authorization: str
    """The header for the URL's own name and password, or an empty string."""
    databases: tuple[str, ...] = ()
    """What the query gives as `database` or `db`. It selects nothing."""

    def check_database(self, database: int, option: str) -> None:
        """Raise ValueError if the URL names another database than the one in use, which `option` selects."""
        if any(named.strip().lstrip("0") != str(database).lstrip("0") for named in self.databases):
            raise ValueError(
                f"the query of {self!r} names a database, but database {database} would be used: "
                f"a URL selects none, so set {option}"
            )

    @property
    def authority(self) -> str:
        """The `Host` header."""
        return _authority(self.scheme, self.host, self.port)

    def __repr__(self) -> str:
        """Leave out the credentials."""
        return f"{self.scheme}://{self.authority}{self.prefix}"


@functools.lru_cache(maxsize=1024)
def _authority(scheme: str, host: str, port: int) -> str:
    return format_address(host, port).removesuffix(f":{SCHEME_PORTS[scheme]}")


codecs.lookup("idna")  # Sockets need it too, and Python can no longer import it for a call at its exit.


@functools.lru_cache(maxsize=ADDRESSES_MAX)
def _punycode(host: str) -> str:
    """Encode an international name. The codec is slow, and each URL is parsed more than once."""
    if len(host) > VALUE_CHARACTERS_MAX:
        raise ValueError(host)
    return host.encode("idna").decode()


REDIRECTS: list[list[Url]] = []
"""The URLs of the open blocks of `testing.redirect`. The last one counts."""


def parse_urls(urls: str | Iterable[str]) -> list[Url]:
    """Parse what a client is given. Raises ValueError."""
    parsed = [parse_url(url) for text in ([urls] if isinstance(urls, str) else urls) for url in split_urls(text)]
    if not parsed:
        raise ValueError("set at least one URL")
    return parsed


def parse_url(text: str) -> Url:
    """Parse one result of `split_urls`. Raises ValueError."""
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        default_port = SCHEME_PORTS[parts.scheme]
        port = default_port if parts.port is None else parts.port
        host = parts.hostname or ""
        host = host if host.isascii() else _punycode(host)
    except (ValueError, KeyError):
        raise _bad_url(text) from None
    if not re.fullmatch(r"[\w.:%-]+", host) or "@" in parts.path + parts.query + parts.fragment:
        raise _bad_url(text)
    authorization = ""
    if parts.username is not None:
        pair = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        authorization = f"Basic {b2a_base64(pair, newline=False).decode()}"
    databases = tuple(value for name, value in parse_qsl(parts.query) if name.lower() in ("database", "db"))
    return Url(parts.scheme, host, port, quote(parts.path.rstrip("/"), safe="/%:+,;="), authorization, databases)


def split_urls(text: str, *, try_port_80: bool = False) -> list[str]:
    """Split and check a list. A bare port is on loopback, and a bare host has a node's port. Raises ValueError."""
    try:
        items = _split_with_credentials(text) if "@" in text else split_addresses(text)
    except ValueError as error:
        raise _bad_url(text, advice_of(error)) from None
    urls: list[str] = []
    completed: list[str] = []
    for item in (_DNS_PREFIX.sub("", item) for item in items):
        try:
            scheme, host, port = parse_typed_address(item)
        except ValueError:  # It has a path or credentials, or it is refused below.
            urls.append(item)
            continue
        if not host:
            urls.append(f"{scheme or 'http'}://{LOOPBACK}:{port}")
        elif port is None and not scheme:
            if try_port_80:
                urls.append(format_address(host, SCHEME_PORTS["http"]))
            (completed if try_port_80 else urls).append(format_address(host, DEFAULT_PORTS["http"]))
        else:
            urls.append(item)
    try:
        for url in urls:
            parse_url(url)
    except ValueError:
        raise _bad_url(text) from None  # One item alone may be a piece of a password.
    return urls + completed


def _split_with_credentials(text: str) -> list[str]:
    items = filter(None, map(unquoted, re.split(r",|[\s;](?=https?://)", unquoted(text))))
    return bounded_addresses([item if "://" in item else f"http://{item}" for item in items])


def _bad_url(text: str, advice: str = "") -> ValueError:
    if "@" in text and not advice:
        advice = "; percent-encode , / ? # [ and ] in a password"
    shown = redact_url(text)  # Before it is cut, which could take the @ from a password.
    if len(shown) > VALUE_CHARACTERS_MAX:
        shown = f"{shown[:VALUE_CHARACTERS_MAX]}..."
    return ValueError(f"{shown!r} is not like http://HOST:PORT{advice}")
