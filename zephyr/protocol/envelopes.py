"""The effects, events and frames that carry a peer call. They are plain classes, so that mypyc can compile them."""

# ruff: noqa: PLR0917  # A constructor takes the fields in their order.

from typing import Any, ClassVar, final

from zephyr.protocol.model import UNANSWERED, NodeId, Outcome, RingVersion
from zephyr.protocol.plain import Plain

# --- effects and events (`zephyr.protocol.events`) --------------------------------------------------


@final
class SendPeer(Plain):
    """Send one request to a peer. Its answer arrives through `Node.peer_answered`."""

    FIELDS: ClassVar[tuple[str, ...]] = ("node_id", "call_id", "operation", "arguments", "deadline_s", "ring_version")

    def __init__(
        self,
        node_id: NodeId,
        call_id: int,
        operation: int,
        arguments: tuple[Any, ...],
        deadline_s: float,
        ring_version: RingVersion = b"",
    ) -> None:
        self.node_id = node_id
        self.call_id = call_id
        self.operation = operation
        """One of `zephyr.protocol.peer.Operation`."""
        self.arguments = arguments
        """msgpack values, mostly bytes."""
        self.deadline_s = deadline_s
        """Monotonic second after which the reply is useless."""
        self.ring_version = ring_version
        """Version of the ring by which this peer was chosen. Empty: the ring in use when the call leaves."""


@final
class PeerAnswered(Plain):
    """A `SendPeer` has ended: the peer answered, or will not answer."""

    FIELDS: ClassVar[tuple[str, ...]] = ("call_id", "status", "payload")

    def __init__(self, call_id: int, status: int = UNANSWERED, payload: tuple[Any, ...] = ()) -> None:
        self.call_id = call_id
        self.status = status
        self.payload = payload


@final
class AnswerPeer(Plain):
    """Answer the peer's request for which `Node.serve_peer` returned `Later(reply_id)`."""

    FIELDS: ClassVar[tuple[str, ...]] = ("reply_id", "status", "payload")

    def __init__(self, reply_id: int, status: int, payload: tuple[Any, ...]) -> None:
        self.reply_id = reply_id
        self.status = status
        self.payload = payload


@final
class CompleteRequest(Plain):
    """Answer the client request with this id."""

    FIELDS: ClassVar[tuple[str, ...]] = ("request_id", "outcome")

    def __init__(self, request_id: int, outcome: Outcome) -> None:
        self.request_id = request_id
        self.outcome = outcome


# --- frames (`zephyr.protocol.peer`) ----------------------------------------------------------------


@final
class Request(Plain):
    """The frame that carries a call to a peer."""

    FIELDS: ClassVar[tuple[str, ...]] = ("call_id", "operation", "ring_version", "allowance_ms", "arguments")

    def __init__(
        self, call_id: int, operation: int, ring_version: bytes, allowance_ms: int, arguments: tuple[Any, ...]
    ) -> None:
        self.call_id = call_id
        """Unique within one process of the caller."""
        self.operation = operation
        self.ring_version = ring_version
        self.allowance_ms = allowance_ms
        """Time for which the caller waits, from the moment at which it queued the request. It is relative, because
        clocks differ."""
        self.arguments = arguments


@final
class Reply(Plain):
    """The frame that carries the result of a call back to the caller."""

    FIELDS: ClassVar[tuple[str, ...]] = ("call_id", "status", "payload")

    def __init__(self, call_id: int, status: int, payload: tuple[Any, ...]) -> None:
        self.call_id = call_id
        self.status = status
        self.payload = payload
