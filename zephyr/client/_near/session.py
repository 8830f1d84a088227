"""Takes over the settings of an application's aiohttp session for the stream, which has a socket of its own."""

from __future__ import annotations

import ssl
from importlib import import_module
from typing import Any

from zephyr.client.urls import Url


def refusal_reason_of(session: Any, url: Url, address: str) -> str:
    """Return why a direct connection would not go the way of the session's requests, or an empty string."""
    if type(session.connector) is not import_module("aiohttp").TCPConnector:
        return "the session is closed, or has a connector other than TCPConnector"
    if not isinstance(_tls_setting(session), bool | ssl.SSLContext):
        return "the session checks a certificate's fingerprint"
    proxies = import_module("urllib.request")
    is_in_environment = session.trust_env and url.scheme in proxies.getproxies() and not proxies.proxy_bypass(address)
    return "the session sends its requests to a proxy" if is_in_environment or _proxy(session) else ""


def headers_of(session: Any) -> dict[str, str]:
    """Return the headers that the session adds to each request."""
    login = getattr(session, "auth", None)
    return {**session.headers, **({"Authorization": login.encode()} if login else {})}


def tls_of(session: Any) -> ssl.SSLContext | None:
    """Return the session's TLS context, or None if it trusts the system's authorities."""
    setting = _tls_setting(session)
    if setting is not False:
        return setting if isinstance(setting, ssl.SSLContext) else None
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    return unverified


def _tls_setting(session: Any) -> object:
    return getattr(session.connector, "_ssl", True)  # aiohttp has no public name for this, nor for the proxy.


def _proxy(session: Any) -> object:
    return getattr(session, "_default_proxy", None)
