"""What a connection keeps from WATCH and MULTI until EXEC (`zephyr.api.resp.run.transactions`)."""

from __future__ import annotations

from typing import Final, NamedTuple

from zephyr.api.resp.spec import CommandKind, CommandSpec
from zephyr.protocol.keys import Key
from zephyr.protocol.model import Condition

_DISCARDED: Final = "EXECABORT Transaction discarded because of"


class WatchedKey(NamedTuple):
    """The key of a WATCH, and the condition on its version that EXEC checks."""

    key: Key
    condition: Condition | None
    """None if the key could not be read. It then counts as changed."""
    has_other_keys: bool = False


class QueuedCommand(NamedTuple):
    """A command that waits for EXEC."""

    spec: CommandSpec
    argv: list[bytes]
    size_bytes: int

    def names(self) -> list[bytes]:
        """Return the keys that the command may use, in whichever database."""
        first, last, step = (3, 3, 1) if self.spec.kind is CommandKind.SCRIPT else self.spec.keys
        return self.argv[first : last + 1 or None : step] if first else []


class Transaction:
    """The commands between MULTI and EXEC."""

    def __init__(self) -> None:
        self.commands: list[QueuedCommand] = []
        self.size_bytes = 0
        self.may_write = self.may_publish = False
        self.is_cached = False
        """Whether the transaction has a CLIENT CACHING YES. That covers all its reads, which need not run in their
        order."""
        self.error = ""
        """The reply to EXEC, once the transaction is doomed."""

    def add(self, command: QueuedCommand) -> None:
        """Keep a command, unless the transaction is doomed."""
        if not self.error:
            self.commands.append(command)
            self.size_bytes += command.size_bytes

    def abort(self, cause: str = "") -> None:
        """Free the commands, and let EXEC fail."""
        self.error = self.error or aborted(cause)
        self.commands, self.size_bytes = [], 0


def aborted(cause: str) -> str:
    """Return the error of an EXEC that runs nothing."""
    return f"{_DISCARDED}: {cause.removeprefix('ERR ')}" if cause else f"{_DISCARDED} previous errors."
