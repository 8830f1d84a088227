"""The client-side caching state of one connection (CLIENT TRACKING), and the encoding of its invalidations."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from zephyr.api.backend import ReaderHandle
from zephyr.tracking.readers import Ticket

Mode: TypeAlias = Literal["", "optin", "optout", "bcast"]
CHANNEL_NAME: Final = b"__redis__:invalidate"
"""A client of RESP2 gets invalidations as messages of this channel."""
_PUSH: Final = b">2\r\n$10\r\ninvalidate\r\n"
_MESSAGE: Final = b"*3\r\n$7\r\nmessage\r\n$%d\r\n%b\r\n" % (len(CHANNEL_NAME), CHANNEL_NAME)


class Tracking:
    """The tracking options of one connection, from CLIENT TRACKING ON until OFF."""

    def __init__(self, reader: ReaderHandle) -> None:
        self.reader = reader
        self.mode: Mode = ""
        self.redirect = 0
        """The ID of the client that gets the invalidations; 0 for this one."""
        self.is_broken = False
        """Whether that client was gone when an invalidation was due."""
        self.is_chosen = False
        """Whether CLIENT CACHING applies to the next command or transaction."""

    def ticket(self) -> Ticket:
        """Return the ticket of the next command."""
        return self.reader.ticket(is_cached=self.mode != ("optout" if self.is_chosen else "optin"))


def encode_invalidations(names: list[bytes] | None, protocol: int) -> bytes:
    """Return one message for each name, or the one that invalidates everything."""
    head = _MESSAGE if protocol == 2 else _PUSH
    if names is None:
        return head + (b"$-1\r\n" if protocol == 2 else b"_\r\n")
    return b"".join([b"%b*1\r\n$%d\r\n%b\r\n" % (head, len(name), name) for name in names])


def encode_broken_redirect(client_id: int) -> bytes:
    """Return the push that says that the receiver of a client's invalidations is gone."""
    return b">2\r\n$21\r\ntracking-redir-broken\r\n:%d\r\n" % client_id
