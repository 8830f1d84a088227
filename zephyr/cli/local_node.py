"""Requests to the node on this machine, with the address, certificate and token that its own settings name."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from zephyr.cli.client import credentials, exit_codes
from zephyr.client import Response
from zephyr.config import LOOPBACK, Settings, format_address, is_unspecified, parse_address
from zephyr.errors import ConfigError
from zephyr.protocol.tokens import parse_tokens
from zephyr.text.readers import FILE_BYTES_MAX

PROBES = ("/healthz", "/readyz")
TLS_REQUIRED = b"urn:zephyr:problem:tls-required"


def ask_local_node(settings: Settings, timeout_s: float, path: str) -> Response:
    """Return the successful response to a GET. Raises CliError.

    A probe sends no token and verifies nothing, so that a broken or expired file does not get a working node killed.
    Other requests trust the node's own certificate, whose names rarely include loopback, unless `--ca` is given.
    """
    import ssl  # noqa: PLC0415  # slow, like the next two

    from zephyr.client import Client  # noqa: PLC0415
    from zephyr.client.credentials import tls_context  # noqa: PLC0415

    host, port = parse_address(settings.http)
    url = f"{settings.scheme}://{format_address(LOOPBACK if is_unspecified(host) else host, port)}"
    with exit_codes():
        token, context = "", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if path in PROBES:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        else:
            token, ca = credentials()
            token = token or _weakest_secret(settings.tokens)
            if settings.tls_cert:
                context = tls_context(ca or settings.tls_cert)
                context.check_hostname = False
                context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        with Client([url], token=token, ca=context, timeout=timeout_s, retries=0, max_wait=timeout_s) as client:
            response = client.request("GET", path)
        if response.status == 400 and TLS_REQUIRED in response.body:
            if path not in PROBES:
                raise ValueError("this node requires TLS: give this command the node's flags, or --url and --ca")
            if not settings.tls_cert:  # A probe reads no file.
                return ask_local_node(replace(settings, tls_cert="unknown"), timeout_s, path)
        if error := response.error():
            raise error
        return response


def _weakest_secret(path: str) -> str:
    """Return a secret with the lowest role in the node's token file, if there is one. Raises ValueError."""
    if not path:
        return ""
    try:
        with Path(path).open("rb") as file:
            lines = parse_tokens(file.read(FILE_BYTES_MAX + 1))
    except (OSError, ConfigError) as error:
        raise ValueError(f"cannot take a token from {path}: {getattr(error, 'strerror', error)}; see --token") from None
    return min(lines, key=lambda line: line.role).secret if lines else ""
