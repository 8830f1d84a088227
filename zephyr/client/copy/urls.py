"""Redis URLs: `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE][?NAME=VALUE]`, with the parameters of redis-py."""

from __future__ import annotations

import re
import ssl
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote_to_bytes, urlsplit

from zephyr.client.credentials import tls_context
from zephyr.text.readers import format_address, unquoted

DEFAULT_PORT = 6379
PARAMETERS = ("db", "username", "password", "ssl_ca_certs", "ssl_certfile", "ssl_keyfile", "ssl_cert_reqs")
_SCHEME = re.compile(r"rediss?://", re.IGNORECASE)
_FORM = "each Redis URL is like redis://HOST:PORT/DATABASE; percent-encode / ? # [ and ] in a password"


class RedisUrl(NamedTuple):
    """A parsed URL."""

    host: str
    port: int
    is_tls: bool
    database: int | None = None
    user: bytes = b""
    password: bytes = b""
    parameters: tuple[tuple[str, str], ...] = ()

    def __repr__(self) -> str:
        """Leave out the credentials."""
        return f"{'rediss' if self.is_tls else 'redis'}://{format_address(self.host, self.port)}"

    def login(self, token: str) -> list[bytes]:
        """Return the arguments of AUTH, if there are any. Without a token, a lone name is the password."""
        return [word for word in (self.user, self.password or token.encode(errors="surrogateescape")) if word]

    def tls(self, ca: str) -> ssl.SSLContext | None:
        """Return the context of a `rediss://` URL. Raises ValueError."""
        if not self.is_tls:
            return None
        parameters = dict(self.parameters)
        context = tls_context(parameters.get("ssl_ca_certs", ca))
        if parameters.get("ssl_cert_reqs", "").lower() in ("none", "cert_none"):
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if certificate := parameters.get("ssl_certfile"):
            try:
                context.load_cert_chain(certificate, parameters.get("ssl_keyfile"), password="")
            except OSError as error:
                raise ValueError(f"{self}: cannot load ssl_certfile and ssl_keyfile: {error.strerror}") from None
        return context


def split_sides(text: str) -> tuple[str, list[RedisUrl]]:
    """Take the Redis URLs out of a list. Return the rest of it, and them. Raises ValueError.

    An error quotes nothing, because any piece of a malformed list may be a piece of a password.
    """
    if not _SCHEME.search(text):
        return text, []
    items = [unquoted(item) for item in re.split(r"[,;\s]+(?=['\"]?\w+://)", unquoted(text))]
    urls = [_parse(item) for item in items if _SCHEME.match(item)]
    others = [item for item in items if not _SCHEME.match(item)]
    if not all(re.match(r"https?://", item) and not _SCHEME.search(item) for item in others):
        raise ValueError("beside a Redis URL, each address begins with redis://, rediss://, http:// or https://")
    if len({url.database for url in urls}) > 1:
        raise ValueError("the URLs name different databases")
    return ",".join(others), urls


def _parse(text: str) -> RedisUrl:
    try:
        parts = urlsplit(text)
        port, host = parts.port, parts.hostname or ""
        parameters = dict(parse_qsl(parts.query, errors="surrogateescape", strict_parsing=True))
    except ValueError:
        raise ValueError(_FORM) from None
    database = parts.path.strip("/") or parameters.get("db", "")
    if not re.fullmatch(r"[\w.:%-]+", host) or not re.fullmatch(r"[0-9]{0,9}", database) or "#" in text or port == 0:
        raise ValueError(_FORM)
    if parameters.keys() - PARAMETERS:
        raise ValueError(f"a Redis URL takes only the parameters {', '.join(PARAMETERS)}")
    is_tls = parts.scheme == "rediss"
    if not is_tls and any(name.startswith("ssl_") for name in parameters):
        raise ValueError("the parameters for TLS need rediss://")
    user, password = (
        unquote_to_bytes((escaped or "").encode(errors="surrogateescape"))
        or parameters.get(name, "").encode(errors="surrogateescape")
        for escaped, name in ((parts.username, "username"), (parts.password, "password"))
    )
    number = int(database) if database else None
    return RedisUrl(host, port or DEFAULT_PORT, is_tls, number, user, password, tuple(parameters.items()))
