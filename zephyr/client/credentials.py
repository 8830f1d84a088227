"""The token that a client presents, and the certificate authorities that it trusts."""

from __future__ import annotations

import os
import re
import ssl
from pathlib import Path
from typing import TypeAlias

from zephyr.text.readers import PEM_BYTES_MAX, decode_pem, unquoted

Authorities: TypeAlias = str | os.PathLike[str] | ssl.SSLContext


def bearer(token: str | None) -> str:
    """Return the `Authorization` header, or an empty string. None stands for `ZEPHYR_TOKEN`. Raises ValueError."""
    token = unquoted(os.environ.get("ZEPHYR_TOKEN", "") if token is None else token).removeprefix("Bearer ")
    if not re.fullmatch(r"[!-~]*", token):
        raise ValueError("a token is one word of ASCII characters: give the secret without its name and role")
    return token and f"Bearer {token}"


def names_authorities(ca: Authorities | None) -> bool:
    """Return whether `tls_context` trusts others than the system's authorities."""
    return isinstance(ca, ssl.SSLContext) or bool(_path(ca))


def _path(ca: str | os.PathLike[str] | None) -> str:
    return unquoted(os.environ.get("ZEPHYR_CA", "") if ca is None else os.fspath(ca))


def renewed(tls: ssl.SSLContext | None, ca: Authorities | None) -> ssl.SSLContext | None:
    """Return `tls`, made anew if gevent has patched `ssl` since then, because the old one can wrap no socket."""
    return tls_context(ca) if tls not in (None, ca) and not issubclass(type(tls), ssl.SSLContext) else tls


def tls_context(ca: Authorities | None) -> ssl.SSLContext:
    """Trust each certificate in a PEM file, or else the system's. None stands for `ZEPHYR_CA`. Raises ValueError."""
    if isinstance(ca, ssl.SSLContext):
        return ca
    path = _path(ca)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if path else ssl.create_default_context()
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # A team often has its issuing CA, and not the root above it.
    if not path:
        return context
    try:
        with Path(path).expanduser().open("rb") as file:
            context.load_verify_locations(cadata=decode_pem(file.read(PEM_BYTES_MAX + 1)).decode())
    except (ssl.SSLError, ValueError):
        raise ValueError(f"the CA file {path} holds no PEM certificate") from None
    except (OSError, RuntimeError) as error:
        raise ValueError(f"cannot read the CA file {path}: {getattr(error, 'strerror', error)}") from None
    return context
