"""A connection to a Redis port that has logged in, and what its error replies mean."""

from __future__ import annotations

import re
from typing import Any

from zephyr.client.copy.resp import Command, Connection, ErrorReply
from zephyr.client.copy.urls import RedisUrl
from zephyr.client.copy.values import ChangedError, DatabaseSkippedError, RefusedKeyError
from zephyr.client.errors import AccessDeniedError, ClientError
from zephyr.protocol.versions import UPGRADE_ADVICE

_TRANSIENT = re.compile(
    r"(MOVED|ASK|TRYAGAIN|CLUSTERDOWN|LOADING|BUSY|MASTERDOWN) |ERR max number of clients"
    r"|(ERR|EXECABORT .*) (unavailable|overloaded|conflict|clock skew|deadline passed|not ready|outcome unknown)\b"
)
_FATAL = ("NOAUTH", "NOPERM", "READONLY", "MISCONF", "NOREPLICAS", "DENIED")


class TransientError(Exception):
    """An error reply that may not come again."""


class Link:
    """A connection that has logged in."""

    def __init__(self, url: RedisUrl, connection: Connection) -> None:
        self.url = url
        self.connection = connection
        self.database = 0
        self.info: dict[str, str] = {}

    @property
    def is_zephyr(self) -> bool:
        """Whether the server is a node of ZephyrCache."""
        return "zephyr_version" in self.info

    @property
    def cursor_scope(self) -> str:
        """Where a cursor of this server is valid: in one process of Redis, but at any of our nodes."""
        return "" if self.is_zephyr else self.info.get("run_id", "")

    def ask(self, *commands: Command) -> list[Any]:
        """Return the replies to a pipeline. Raises for the first error, also inside the reply to EXEC."""
        replies = self.connection.exchange(*commands)
        for words, reply in zip(commands, replies, strict=True):
            for part in reply if words[0] == b"EXEC" and type(reply) is list else [reply]:
                if isinstance(part, ErrorReply):
                    raise self._exception(part)
        return replies

    def log_in(self, login: list[bytes], *, is_offered: bool) -> None:
        """Authenticate and read INFO. Unless `is_offered`, the password is sent only if the server demands one."""
        if not is_offered:
            [pong] = self.connection.exchange([b"PING"])
            is_offered = isinstance(pong, ErrorReply) and pong.code == "NOAUTH"
        if is_offered:
            if not login:
                raise AccessDeniedError(f"{self.url}: it needs a password, in the URL or as a token", 401)
            [reply] = self.connection.exchange([b"AUTH", *login])
            if isinstance(reply, ErrorReply):  # Its text may repeat the password.
                if _TRANSIENT.match(reply.text):
                    raise TransientError(reply.code)
                why = "it has no password" if "without any password" in reply.text else "it refused the password"
                raise AccessDeniedError(f"{self.url}: {why}", 401)
        self.read_info()

    def read_info(self) -> None:
        """Fill `info`."""
        [text] = self.ask([b"INFO"])
        self.info = dict(re.findall(r"^(\w+):(.*?)\r?$", text.decode(errors="replace"), re.MULTILINE))

    def select(self, database: int) -> None:
        """Switch to a database. Raises DatabaseSkippedError."""
        if database != self.database:
            try:
                self.ask([b"SELECT", b"%d" % database])
            except RefusedKeyError as error:
                raise DatabaseSkippedError(f"database {database}: {error}") from None
            self.database = database

    def _exception(self, error: ErrorReply) -> Exception:
        if error.code in _FATAL or UPGRADE_ADVICE in error.text:
            return ClientError(f"{self.url}: {error.text}")
        if _TRANSIENT.match(error.text):
            return TransientError(error.text)
        text = error.text.partition(", with args beginning")[0]
        return (ChangedError if error.code == "WRONGTYPE" else RefusedKeyError)(f"{self.url} replied {text}")
