"""`BarrierState`, which keeps what outlasts the steps of a command that runs alone (`zephyr.api.resp.run`)."""

from zephyr.api import errors
from zephyr.api.commands import CommandLayer
from zephyr.api.errors import RefusedError
from zephyr.protocol.keys import Key
from zephyr.protocol.model import Failure


class BarrierState:
    """Knows whether a connection's current barrier must finish, and which key the slow log names for it."""

    def __init__(self, commands: CommandLayer) -> None:
        self.owes_messages = False
        self.largest_key: Key | None = None
        """The key with the largest replies."""
        self.largest_bytes = 0
        self._commands = commands

    def begin(self) -> None:
        """Forget the keys of the last barrier."""
        self.largest_key = None
        self.largest_bytes = 0

    def note_replies(self, key: Key, size_bytes: int) -> None:
        """Note the size of the replies for one key."""
        if size_bytes > self.largest_bytes:
            self.largest_key = key
            self.largest_bytes = size_bytes

    def owe_messages(self) -> None:
        """Note that the barrier is about to write and then publish. Raises `RefusedError` if it must not.

        The command then finishes even if its connection ends, and a node that stops waits for it.
        """
        self._commands.served_node()  # This raises while the node starts.
        if refusal_reason := self._commands.backend.owe_messages():
            raise RefusedError(errors.FAILURES[Failure.UNAVAILABLE], refusal_reason)
        self.owes_messages = True

    def settle_messages(self) -> None:
        """Note that the barrier has ended."""
        if self.owes_messages:
            self.owes_messages = False
            self._commands.backend.settle_messages()
