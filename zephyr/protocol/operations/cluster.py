"""The messages about the cluster itself: its ring, its pages, its scripts, and where clients should connect."""

from typing import Annotated

from msgspec import Meta

from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.message import Count, Fields, Message


class RingText(Message):
    """A ring record, in both directions (`zephyr.membership.exchange`)."""

    text: bytes = b""
    """In a request, a record that the caller has just made. In a reply, one that is newer than the caller's."""


class Broadcasts(Message):
    """A sealed gossip packet. Its call id is `TOLD_CALL_ID`, so the sender ignores the reply."""

    packet: bytes


class ReadPage(Message):
    """Ask a member for the response of one of its admin endpoints (`zephyr.api.admin.peer_pages`)."""

    path: str


class PageText(Message):
    """The response of an admin endpoint."""

    json: bytes


class Relay(Message):
    """A call for a member that the caller cannot reach. The reply is that member's (`zephyr.peer.tcp`)."""

    node_id: NodeId
    operation: int
    arguments: Fields


class ShareScript(Message):
    """Pass on a client's SCRIPT LOAD, or with None its SCRIPT FLUSH (`zephyr.api.resp.commands.scripts`)."""

    text: bytes | None


class ReportSlotMap(Message):
    """Tell which slot map this member gives Redis Cluster clients (`zephyr.api.resp.cluster.topology`)."""

    node_id: NodeId
    digest: Annotated[bytes, Meta(max_length=32)]
    """Empty while the map is changing."""
    in_use: Annotated[tuple[tuple[Annotated[bytes, Meta(max_length=32)], Count], ...], Meta(max_length=64)] = ()
    """For each map that a client may have: its digest, and the seconds since it was current."""
    known_s: Count = 0
    """For how many seconds back that list is complete."""


class ReportReadiness(Message):
    """Tell whether Sentinel's clients may be sent to this process (`zephyr.api.resp.cluster.sentinel_balancer`)."""

    node_id: NodeId
    epoch: Count
    is_ready: bool
