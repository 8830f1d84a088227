"""How a command reaches the node on this machine: by the address, certificate and token that its settings name."""

from pathlib import Path
from typing import TYPE_CHECKING

from zephyr.config import LOOPBACK, Settings, format_address, is_unspecified, parse_address
from zephyr.errors import ConfigError
from zephyr.protocol.tokens import valid_tokens
from zephyr.text.readers import FILE_BYTES_MAX

if TYPE_CHECKING:
    import ssl


def local_url(settings: Settings) -> str:
    """Return the URL of the node's HTTP port."""
    host, port = parse_address(settings.http)
    return f"{settings.scheme}://{format_address(LOOPBACK if is_unspecified(host) else host, port)}"


def local_trust(settings: Settings, ca: str) -> ssl.SSLContext:
    """Trust `ca`, or else the node's own certificate, whose names rarely include loopback. Raises ValueError."""
    import ssl  # noqa: PLC0415  # slow, like the next one

    from zephyr.client.credentials import tls_context  # noqa: PLC0415

    if not settings.tls_cert:
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context = tls_context(ca or settings.tls_cert)
    context.check_hostname = False
    return context


def weakest_secret(path: str) -> str:
    """Return a secret with the lowest role in the node's token file, if there is one. Raises ValueError."""
    if not path:
        return ""
    try:
        with Path(path).open("rb") as file:
            lines = valid_tokens(file.read(FILE_BYTES_MAX + 1))
    except (OSError, ConfigError) as error:
        raise ValueError(f"cannot take a token from {path}: {getattr(error, 'strerror', error)}; see --token") from None
    return min(lines, key=lambda line: line.role).secret if lines else ""
