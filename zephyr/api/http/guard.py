"""The first checks of an HTTP request: its `Host`, and the token in its `Authorization` header."""

import ipaddress
from binascii import a2b_base64
from collections.abc import Mapping
from functools import lru_cache
from hmac import compare_digest
from typing import Final

from zephyr.api import errors
from zephyr.api.access import AccessControl, Role
from zephyr.api.admission.controller import Caller
from zephyr.api.errors import shown
from zephyr.api.http.roles import PROBE_PATHS
from zephyr.config import Settings
from zephyr.text.address_settings import DOTLESS_NAMES

HOSTS_REMEMBERED: Final = 32


class RequestGuard:
    """Checks the host and token of every request, because a proxy sends many clients' requests on one connection."""

    def __init__(self, settings: Settings, access: AccessControl) -> None:
        self._access = access
        self._checks_hosts = bool(settings.allowed_hosts) and "*" not in settings.allowed_hosts
        self.is_needed = self._checks_hosts or access.is_locked
        own = ("localhost", settings.http, settings.mapped.get("http", settings.advertise))
        self._names = {*settings.allowed_hosts, *map(_name_in, own)}
        self._suffixes = tuple(name[1:] for name in settings.allowed_hosts if name.startswith("*."))
        self._allows = lru_cache(HOSTS_REMEMBERED)(self._is_allowed)

    def admit(self, headers: Mapping[str, str], path: bytes, caller: Caller) -> None:
        """Set the caller's token. Raises `RefusedError` unless it is valid, or the request is a probe."""
        access = self._access
        if self._checks_hosts and not self._allows(headers.get("Host", "localhost")) and path not in PROBE_PATHS:
            detail = f"{shown(headers['Host'])} is not in --allowed-hosts"
            raise access.refusal("host", caller.address, errors.HOST_NOT_ALLOWED, detail)
        header = headers.get("Authorization", "")
        if caller.token.role and header.isascii() and compare_digest(caller.authorization, header):
            return  # It saves the hash, which costs as much as all other checks together.
        caller.token.note_released("http", caller.address)
        caller.token, caller.authorization = access.anonymous, ""
        if path not in PROBE_PATHS:
            if header and header.isascii():
                caller.token, caller.authorization = access.find(secret_in(header), caller.address), header
            access.require(caller, Role.MONITOR)

    def _is_allowed(self, host: str) -> bool:
        """DNS rebinding needs a name, so IP addresses always pass."""
        name = _name_in(host)
        try:
            ipaddress.ip_address(name)
        except ValueError:
            is_dotless = "." not in name and DOTLESS_NAMES in self._names
            return is_dotless or name in self._names or name.endswith(self._suffixes)
        return True


def _name_in(host: str) -> str:
    name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    return name.lower().removesuffix(".")


def secret_in(header: str) -> bytes:
    """Return the secret of Bearer or Basic credentials, or nothing. It is Basic's password, or else its user name."""
    match header.split(maxsplit=1):
        case [scheme, secret] if scheme.lower() == "bearer":
            return secret.encode()
        case [scheme, pair] if scheme.lower() == "basic":
            try:
                user, _, password = a2b_base64(pair + "==").partition(b":")
            except ValueError:
                return b""
            return password or user
    return b""
