"""The client-side caching state of one connection (CLIENT TRACKING), and the encoding of its invalidations."""

from typing import Final, Generic, Literal, TypeAlias, TypeVar

from zephyr.api.backend import ReaderHandle
from zephyr.api.resp.window import SlidingWindow
from zephyr.tracking.readers import TrackedRead

Mode: TypeAlias = Literal["", "optin", "optout", "bcast"]
_Client = TypeVar("_Client")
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

    def tracked_read(self) -> TrackedRead:
        """Return the tracked read of the next command."""
        return self.reader.tracked_read(is_cached=self.mode != ("optout" if self.is_chosen else "optin"))

    def configure(self, mode: Mode, *, skips_own: bool) -> None:
        """Apply the options of a CLIENT TRACKING ON."""
        self.mode = mode
        self.is_broken = False
        self.reader.configure(skips_own=skips_own, is_broadcast=mode == "bcast")

    def choose_next(self) -> None:
        """Apply CLIENT CACHING to the next command or transaction."""
        self.is_chosen = True

    def end_choice(self) -> None:
        """Note that this command or transaction is over."""
        self.is_chosen = False

    def note_broken(self) -> None:
        """Note that an invalidation was due, and its receiver was gone."""
        self.is_broken = True


class Tracker(Generic[_Client]):
    """Holds one connection's part in client-side caching, as a sender and as a receiver of invalidations.

    `zephyr.api.resp.invalidations` explains the two, and delivers the invalidations.
    """

    def __init__(self, window: SlidingWindow) -> None:
        self.tracking: Tracking | None = None
        """None unless CLIENT TRACKING is on."""
        self.receiver: Tracker[_Client] | None = None
        """That of the connection which receives this client's invalidations."""
        self.senders: dict[Tracking, _Client] = {}
        """The tracking clients whose invalidations this connection receives."""
        self._window = window

    def is_involved(self) -> bool:
        """Return whether the connection is a sender or a receiver."""
        return self.tracking is not None or len(self.senders) > 0

    def start(self, tracking: Tracking) -> None:
        """Turn tracking on. `direct` must follow."""
        self.tracking = tracking

    def direct(self, client: _Client, receiver: Tracker[_Client], redirect: int) -> None:
        """Send the invalidations of this tracker's client to a receiver. `redirect` is the ID that it has asked for."""
        tracking = self.tracking
        assert tracking is not None
        if self.receiver is not None:
            del self.receiver.senders[tracking]
        tracking.redirect = redirect
        self.receiver = receiver
        receiver.senders[tracking] = client

    def stop(self) -> None:
        """End CLIENT TRACKING, if it is on."""
        if self.tracking is not None and self.receiver is not None:
            self.receiver.stop_receiving(self.tracking)
            self.hand_over()

    def hand_over(self) -> None:
        """Track no more, and leave the keys that are tracked already to the receiver."""
        self.tracking = None
        self.receiver = None
        self._window.use_tracked_read(None)

    def stop_receiving(self, tracking: Tracking) -> None:
        """Drop the tracked keys and the invalidations of a sender, unless that is done."""
        if self.senders.pop(tracking, None) is not None:
            tracking.reader.close()


def encode_invalidations(names: list[bytes] | None, protocol: int) -> bytes:
    """Return one message for each name, or the one that invalidates everything."""
    head = _MESSAGE if protocol == 2 else _PUSH
    if names is None:
        return head + (b"$-1\r\n" if protocol == 2 else b"_\r\n")
    return b"".join([b"%b*1\r\n$%d\r\n%b\r\n" % (head, len(name), name) for name in names])


def encode_broken_redirect(client_id: int) -> bytes:
    """Return the push that says that the receiver of a client's invalidations is gone."""
    return b">2\r\n$21\r\ntracking-redir-broken\r\n:%d\r\n" % client_id
