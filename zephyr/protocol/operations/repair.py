"""The messages that copy, compare and check slots (`zephyr.replication.repair`)."""

from typing import Annotated, Literal

from msgspec import Meta

from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.keys import (
    Key,
)
from zephyr.protocol.limits import (
    PAGE_KEYS_MAX,
    PULL_PAGE_KEYS_MAX,
    TREE_NODES_MAX,
)
from zephyr.protocol.model import NodeId, RingVersion
from zephyr.protocol.operations.message import (
    Count,
    ListMessage,
    Message,
    OptionalVersion,
    VersionField,
    check_versions,
)

Pairs = tuple[tuple[Key, Annotated[bytes, Meta(min_length=16)]], ...]
"""Pairs of key and record."""


class PullRanges(Message):
    """Ask for the next page of what differs in some ranges (`zephyr.replication.repair.range_pages`)."""

    ranges: bytes
    """20 bytes each: the range, and the digest and the number of the caller's entries in it."""
    cursor: Annotated[bytes, Meta(max_length=2 * KEY_BYTES_MAX)]
    """From the last page, or empty."""
    has_room: bool
    """Whether the source may send records in place of versions."""
    lists_all: bool
    """Whether the caller wants the versions of equal ranges, too."""
    wants_completeness: bool = False
    """Whether the caller audits these slots (`zephyr.replication.loss.audit`)."""
    close: OptionalVersion = b""
    """The version at which the source should close (`zephyr.replication.closing`). It then sends `states`."""

    def __post_init__(self) -> None:
        """Refuse a part of a version."""
        check_versions(self.close)


class RangePage(Message):
    """A page of ranges."""

    parts: bytes
    """See `zephyr.protocol.pages`."""
    done: Count
    """Number of ranges that are complete."""
    ring_version: RingVersion
    cursor: Annotated[bytes, Meta(max_length=2 * KEY_BYTES_MAX)] = b""
    """Where the next range continues."""
    must_split: bool = False
    """Whether the caller must ask for the children of the next range."""
    completeness: bytes = b""
    """On request, a completeness byte for each complete range (`zephyr.replication.loss.completeness`)."""
    loss_report: bytes = b""
    """With the completeness levels, the source's newest report of lost data."""
    states: bytes = b""
    """The state of each slot that the page has a part of, or completes (`zephyr.protocol.slot_states`)."""


class LossReports(Message):
    """Pass on the reports of lost data. The reply has those that the caller lacks."""

    packed: bytes
    """See `zephyr.protocol.loss_report`."""


class Fetch(ListMessage):
    """Ask for the records of some keys."""

    keys: Annotated[tuple[Key, ...], Meta(min_length=1, max_length=PULL_PAGE_KEYS_MAX)]


class FetchPage(Message):
    """The records of the first `done` keys."""

    pairs: Pairs
    done: Count
    used_ms: tuple[Count, ...] = ()
    """For each pair, unix ms of the key's last use, or 0 for never."""
    states: bytes = b""
    """As in `RangePage`."""


class ReportUses(Message):
    """Tell another owner that clients have just read these keys."""

    keys: Annotated[tuple[Key, ...], Meta(max_length=PULL_PAGE_KEYS_MAX)]


class MissingKeys(Message):
    """The reported keys that the owner has no value for."""

    keys: Annotated[tuple[Key, ...], Meta(max_length=PULL_PAGE_KEYS_MAX)]


class RestoreCopies(Message):
    """The records of missing keys. They are in use, so they displace colder entries."""

    pairs: Annotated[Pairs, Meta(max_length=PULL_PAGE_KEYS_MAX)]
    states: bytes = b""
    """As in `RangePage`."""


class ConfirmValues(Message):
    """Ask another owner about the keys of some unverified values (`zephyr.replication.repair.value_check`)."""

    keys: Annotated[tuple[Key, ...], Meta(max_length=PAGE_KEYS_MAX)]
    versions: bytes
    """16 bytes for each key."""
    close: VersionField
    """As in `PullRanges`."""


class Confirmations(Message):
    """What an owner has of the keys of `ConfirmValues`."""

    statements: bytes
    """A byte for each key."""
    states: bytes
    """The states of their slots (`zephyr.protocol.slot_states`)."""


class CheckSavedKeys(Message):
    """Ask another owner what it knows of the values in a state file (`zephyr.version_10.replies`)."""

    keys: Annotated[tuple[Key, ...], Meta(max_length=PAGE_KEYS_MAX)]
    versions: bytes
    """16 bytes for each key."""
    stop: str
    """The full stop whose files count, or empty."""


class KeyStatements(Message):
    """An owner's evidence about the keys of a `CheckSavedKeys` or of `CheckKeys`."""

    statements: bytes
    """A byte for each key."""


class AskForgotten(Message):
    """Ask a member where it may have forgotten a deletion (`zephyr.version_10.replies`)."""

    since_unix_ms: int
    awaits_sync: bool
    """Whether the member should refuse until it has fetched its slots."""
    isolation: Literal["place kept", "pause", "cut"]
    """Whether the caller has kept its place, or how it has lost it."""


class ForgottenSlots(Message):
    """The slots in which a member has forgotten a version from that time or later."""

    slots: bytes
    """A bit for each slot. Empty for none."""
    loss_reports: bytes = b""
    """The member's reports of lost data, if the caller has lost its place."""


class CheckKeys(Message):
    """Ask another owner whether it knows the keys of some older values (`zephyr.version_10.replies`)."""

    keys: Annotated[tuple[Key, ...], Meta(max_length=PAGE_KEYS_MAX)]
    versions: bytes
    """16 bytes for each key."""
    since_unix_ms: Count = 0
    """When the caller began to miss writes. Release 0.10 neither sends nor reads this field."""


class CompareTree(Message):
    """Anti-entropy: ask for Merkle digests of the slots that both nodes own (`zephyr.replication.repair.merkle`)."""

    caller: NodeId
    nodes: Annotated[tuple[int, ...], Meta(min_length=1, max_length=TREE_NODES_MAX)]
    close: OptionalVersion = b""
    """As in `PullRanges`. The member then fills in all fields of its reply."""

    def __post_init__(self) -> None:
        """Refuse a part of a version."""
        check_versions(self.close)


class TreeDigests(Message):
    """The digests of the children of the first few nodes."""

    children: Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=TREE_NODES_MAX)]
    """For each child with a digest other than 0: its place in 1 byte, then its held and its seen digest in 8 each."""
    closed: OptionalVersion = b""
    forgotten_everywhere: OptionalVersion = b""
    """For this field and `closed`, see `zephyr.store.watermarks`."""
    newest_forgotten: OptionalVersion = b""
    """The newest ghost that the member has forgotten. It sets the pace of the caller's rounds."""
    ring_version: OptionalVersion = b""
    started_unix_ms: Count = 0
    """Identifies the member's process, whose seen digests began at 0."""

    def __post_init__(self) -> None:
        """Refuse a part of a version."""
        check_versions(self.closed, self.forgotten_everywhere, self.newest_forgotten)
