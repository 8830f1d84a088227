"""The messages about the bodies of large collections (`zephyr.replication.large`)."""

from typing import Annotated, Final

from msgspec import Meta

from zephyr.protocol.keys import (
    Key,
)
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.message import Count, Message, PartId, PartIds, Rank, VersionField

REVISIONS_MAX: Final = 64


class PullBody(Message):
    """Ask how to catch up to the revision that a head names, or to a later one."""

    key: Key
    head: bytes
    revisions: Annotated[tuple[VersionField, ...], Meta(max_length=REVISIONS_MAX)]
    """The revisions that the caller has."""


class BodyNews(Message):
    """Tells the caller how to reach a revision: by a delta, or by a snapshot."""

    revision: VersionField
    is_ranked: bool
    delta: bytes
    """Leads from one of the caller's revisions towards `revision`. Empty if the caller needs a snapshot."""
    head: bytes = b""
    """The head that names the revision, if it is newer than the caller's."""


class PullSnapshot(Message):
    """Ask for a page of a body."""

    key: Key
    revision: VersionField
    start: Rank


class SnapshotPage(Message):
    """A page of a body."""

    leaves: bytes
    following: Rank
    """The start of the next page, or 0 after the last."""


class ReadBody(Message):
    """Run Redis commands that only read, on the revision that a head names."""

    key: Key
    head: bytes
    commands: bytes
    """As in `ForwardUpdate`."""
    seed: Count
    start: Rank = 0
    """Where a long listing continues."""
    caller: NodeId = ""
    """The owner queues the part only if it has an id, and otherwise says `BUSY`."""
    part_id: PartId = 0


class BodyReplies(Message):
    """The replies to the commands of a `ReadBody`."""

    replies: bytes
    following: Rank = 0
    """Where the listing continues, or 0."""


class AwaitParts(Message):
    """Name the queued parts for which the caller still waits."""

    caller: NodeId
    ids: PartIds
    end_id: PartId
    """The caller's other parts below this id are dropped. Later ones may have overtaken this message."""


class QueuedParts(Message):
    """The parts named in `AwaitParts` that the owner has queued."""

    ids: PartIds


class AskBusy(Message):
    """Ask an owner whether long work delays its replies. This call needs no other node, and waits in no queue."""


class BusyReport(Message):
    """An owner's reply to `AskBusy`."""

    is_busy: bool
