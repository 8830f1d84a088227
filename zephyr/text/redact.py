"""Hides the credentials in URLs before they reach a terminal, a log or an admin endpoint."""

from __future__ import annotations

import re

TOKEN_PREFIX, TOKEN_BYTES = "zephyr_", 24
"""The form of generated secrets: a prefix for secret scanners, and random bytes in hex, which no URL has to escape."""
_FILE_CONTENT = re.compile(
    rf"-----BEGIN|{TOKEN_PREFIX}[0-9a-f]{{{2 * TOKEN_BYTES}}}|^[\w+/-]{{43}}=$"
    r"|^[\w.@-]+[ \t]+(monitor|read|write|admin)[ \t]+\S{16}",
    re.MULTILINE,
)
MASK = "********"

_SCHEME = re.compile(r"[^:@]*://")
_SECRET_PARAMETER = re.compile(r"([?&][\w-]{0,32}(?:password|secret|token|api[_-]?key)=)[^&\s'\"]+", re.IGNORECASE)
_SECRET_OPTION = re.compile(r"([,;]\s*password\s*=).+", re.IGNORECASE | re.DOTALL)
"""As in `HOST:PORT,password=SECRET`, which .NET and Azure use for a Redis. Nothing in it is escaped."""
_FAILED_QUERY = re.compile(r"((?:with|for) url: [^\s?]*\?)\S+")
"""How urllib3 and requests quote a failed request. Any of its parameters may be a credential."""


def redact_url(url: str) -> str:
    """Mask the credentials of one URL, which may be malformed or lack its scheme.

    Everything up to the last `@` goes, because people do not escape passwords, and a user name can be a token.
    """
    url = _SECRET_PARAMETER.sub(rf"\1{MASK}", url)
    credentials, at, rest = url.rpartition("@")
    if _SECRET_OPTION.search(credentials):  # The `@` may be inside that password, or end another one.
        return MASK
    rest = _SECRET_OPTION.sub(rf"\1{MASK}", rest)
    if ":" not in credentials:
        return credentials + at + rest
    scheme = _SCHEME.match(credentials)
    return f"{scheme[0] if scheme else ''}{MASK}@{rest}"


def redact(text: str) -> str:
    """Mask the credentials of each `SCHEME://` URL in a message, and the query of a library's failed request."""
    text = _FAILED_QUERY.sub(rf"\1{MASK}", text)
    return re.sub(r"://\S+", lambda url: redact_url(url[0]), text)


def looks_secret(text: str) -> bool:
    """Tell whether a text that should be a path is a token, a key or PEM content, which no error may repeat."""
    return bool(_FILE_CONTENT.search(text.strip()))
