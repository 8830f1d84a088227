"""Loads and reloads `--tokens`, `--tls-cert` and `--tls-key`, and reports their state."""

import asyncio
import hashlib
import time
from functools import lru_cache
from typing import Any

import structlog

from zephyr.api.server import HttpApi
from zephyr.api.tls import ServerTls, TlsCertificate, parse_certificate
from zephyr.config import Settings
from zephyr.documents.info import SecurityState
from zephyr.documents.notices import notice
from zephyr.errors import ConfigError
from zephyr.exposure import exposures
from zephyr.protocol.tokens import TokenLine, parse_tokens, valid_tokens
from zephyr.system.watched_files import WatchedFiles

CHECKSUM_ROUNDS = 50_000
"""Any role can read the checksum of the tokens, so it must be no cheaper way to test a guess than a login is."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


@lru_cache(maxsize=1)
def _slow_checksum(text: str) -> str:
    return hashlib.pbkdf2_hmac("sha256", text.encode(), b"zephyr tokens", CHECKSUM_ROUNDS, 2).hex()


class ClientSecurity:
    """Gives the listeners their tokens and their certificate, at the start and after each change of the files."""

    def __init__(self, settings: Settings, api: HttpApi) -> None:
        """Read the files. Call this before the first port opens. Raises ConfigError."""
        self._settings = settings
        self._api = api
        self._tokens = open_tokens(settings)
        self._certificate = open_certificate(settings)
        self._files: list[WatchedFiles[Any]] = [file for file in (self._tokens, self._certificate) if file]
        if self._tokens is not None:
            api.commands.access.load(self._tokens.value)
        if self._certificate is not None:
            api.listener.tls = ServerTls(self._certificate.value.context, is_optional=settings.tls_mode == "optional")

    async def watch(self) -> None:
        """Watch the files until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            if self._tokens is not None:
                tasks.create_task(self._tokens.watch(self._on_tokens, "tokens"))
            if self._certificate is not None:
                tasks.create_task(self._certificate.watch(self._on_certificate, "tls-certificate"))

    def reload(self) -> None:
        """Read the files now."""
        for file in self._files:
            file.reload()

    def _on_tokens(self, lines: list[TokenLine]) -> None:
        self._api.commands.access.load(lines)
        self._api.pages.happened()  # Event streams check their tokens when they wake.
        log.info("tokens", count=len(lines))

    def _on_certificate(self, certificate: TlsCertificate) -> None:
        assert self._api.listener.tls is not None
        self._api.listener.tls.context = certificate.context
        log.info("tls-certificate", serial=certificate.serial, expires=expiry_text(certificate))

    def status(self, peer_plaintext: str) -> SecurityState:
        """Return the field `security` of `/info`. `peer_plaintext` is as in `exposures`."""
        certificate = self._certificate.value if self._certificate else None
        unused = [file for file in self._files if file.problem and not file.is_used_in_part]
        notices = [f"{file.problem}; the earlier content stays in use" for file in unused]
        if certificate is not None and is_expired(certificate):
            notices.append(f"the TLS certificate expired on {expiry_text(certificate)}")
        elif certificate is not None and (problem := chain_problem(certificate)):
            notices.append(problem)
        if certificate is not None and self._settings.tls_mode == "optional":
            notices.append("plaintext is still accepted from clients: --tls-mode is optional")
        return {
            "tokens": len(self._tokens.value) if self._tokens else None,
            "tls": self._settings.tls_mode if certificate else "off",
            "certificate_serial": certificate.serial if certificate else None,
            "exposures": exposures(self._settings, peer_plaintext),
            "notices": notices,
        }

    def notices(self) -> list[str]:
        """Return why tokens have stopped working, if the file is invalid."""
        file = self._tokens
        if file is None or not file.is_used_in_part:
            return []
        return [notice("token-file-invalid", f"{file.problem}; tokens that still work: {len(file.value)}")]

    def tokens_checksum(self) -> str:
        """Return 16 bits that show whether two nodes have the same tokens. They are too few to identify a secret."""
        lines = sorted(f"{line.name} {line.role} {line.secret}" for line in self._tokens.value) if self._tokens else []
        return _slow_checksum("\n".join(lines)) if lines else ""

    def metrics(self) -> dict[str, Any]:
        """Return the values by metric."""
        tls = self._api.listener.tls
        return {
            "zephyr_access_denied": self._api.commands.access.denied,
            "zephyr_client_secret_files_unusable": sum(bool(file.problem) for file in self._files),
            "zephyr_certificate_expires_timestamp_seconds": (
                {"tls-cert": self._certificate.value.chain_expires_unix_s} if self._certificate else {}
            ),
            "zephyr_plaintext_connections": len(self._api.listener.open if tls is None else tls.plaintext),
        }


def open_tokens(settings: Settings) -> WatchedFiles[list[TokenLine]] | None:
    """Read `--tokens`, if it is set. Raises ConfigError."""
    if not settings.tokens:
        return None
    file = WatchedFiles("--tokens", [settings.tokens], parse_tokens, valid_tokens)
    if not file.value:
        raise ConfigError(f"--tokens: {settings.tokens} holds no token; add one with `zephyr token new`")
    return file


def open_certificate(settings: Settings) -> WatchedFiles[TlsCertificate] | None:
    """Read `--tls-cert` and `--tls-key`, if they are set. Raises ConfigError.

    A reload refuses an expired certificate, but a node starts with one: its peers still need its replicas.
    """
    files: WatchedFiles[TlsCertificate] | None = None

    def parse(chain: bytes, key: bytes) -> TlsCertificate:
        certificate = parse_certificate(chain, key)
        if files is not None and is_expired(certificate):
            raise ConfigError(f"the certificate expired on {expiry_text(certificate)}")
        return certificate

    if settings.tls_cert:
        files = WatchedFiles("--tls-cert and --tls-key", [settings.tls_cert, settings.tls_key], parse)
    return files


def is_expired(certificate: TlsCertificate) -> bool:
    """Return whether clients refuse the certificate for its age."""
    return certificate.expires_unix_s <= time.time()


def chain_problem(certificate: TlsCertificate) -> str:
    """Return a sentence if a certificate of the chain has expired."""
    if certificate.chain_expires_unix_s > time.time():
        return ""
    return f"a certificate in the chain of --tls-cert expired on {expiry_text(certificate, of_chain=True)}"


def expiry_text(certificate: TlsCertificate, *, of_chain: bool = False) -> str:
    """Return the end of the certificate's validity, or of its whole chain's, for a message."""
    unix_s = certificate.chain_expires_unix_s if of_chain else certificate.expires_unix_s
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(unix_s))
