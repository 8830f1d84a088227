"""The messages of publish and subscribe (`zephyr.pubsub.hub`)."""

from typing import Annotated, TypeAlias

from msgspec import Meta

from zephyr.protocol.limits import (
    BATCH_CALLS_MAX,
)
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.message import Count, Message, Rank
from zephyr.protocol.pubsub import COUNTED_NAMES_MAX, LOST, NAME_BYTES_MAX

_Name = Annotated[bytes, Meta(max_length=NAME_BYTES_MAX)]
_Publication = tuple[Annotated[int, Meta(ge=0, le=LOST)], _Name, bytes]
_Stream = Annotated[str, Meta(max_length=128)]
Head: TypeAlias = tuple[_Stream, Count, Count]
"""(stream, sequence number of its last message, age of that message in ms)."""


class PassPublications(Message):
    """Pass on the next messages in the stream of one process."""

    node_id: NodeId
    stream: _Stream
    first: Annotated[int, Meta(ge=1, le=1 << 62)]
    """The sequence number of the first message."""
    previous_age_ms: Count
    """How long ago the message before `first` was published."""
    publications: Annotated[tuple[_Publication, ...], Meta(min_length=1, max_length=BATCH_CALLS_MAX)]
    """See `zephyr.protocol.pubsub`."""


class Receivers(Message):
    """How many subscribers each message had. The node has accepted only the messages with a count."""

    counts: tuple[Rank, ...]
    is_quiet: bool
    """Whether the node has no subscribers, and no other node has sent it `AskStreams` recently."""


class AskStreams(Message):
    """Ask a peer which messages it has seen. Nodes with subscribers poll with this to detect lost messages."""


class Streams(Message):
    """What a node has published, and has lately received."""

    heads: tuple[Head, ...]
    promised: tuple[NodeId, ...]
    """The nodes to which the sender has recently replied `is_quiet`."""


class Farewell(Message):
    """A process that stops will publish and acknowledge no more messages (`zephyr.pubsub.shutdown`)."""

    node_id: NodeId
    stream: _Stream
    heads: tuple[Head, ...]
    """As in `Streams`."""


class CountSubscribers(Message):
    """See `zephyr.protocol.model.SubscriberCountRequest`."""

    kind: Annotated[int, Meta(ge=0, le=2)]
    pattern: _Name | None
    names: Annotated[tuple[_Name, ...], Meta(max_length=COUNTED_NAMES_MAX)]


class SubscriberCounts(Message):
    """The names that have subscribers at one node."""

    counts: bytes | None
    """A map in msgpack from name to number. None if it would not fit into a frame."""
