"""The messages that read, write and repair single keys."""

from typing import Annotated, Any

from msgspec import Meta

from zephyr.protocol.keys import (
    Key,
)
from zephyr.protocol.limits import (
    BATCH_CALLS_MAX,
    READ_KEYS_MAX,
)
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.message import (
    Count,
    FixedMessage,
    ListMessage,
    Message,
    OptionalVersion,
    VersionField,
    check_versions,
)


class ReadRecord(Message):
    """Ask a replica for its record. With `promised`, this is the prepare message of a Paxos round."""

    key: Key
    promised: OptionalVersion = b""
    """A ballot: the replica promises to accept no write below it (`zephyr.replication.paxos.promises`)."""
    is_brief: bool = False
    """Whether a long head may come without its delta (`zephyr.store.large.head`)."""


class ReadVersion(ReadRecord):
    """Ask a replica only for the version of its record."""


class FoundRecord(FixedMessage):
    """What a replica has for a key."""

    entry: bytes | None
    """The record or None. For `ReadVersion`, the version or empty bytes."""
    is_in_sync: bool
    mark: Annotated[bytes, Meta(min_length=16, max_length=39)]
    """With a value, the version up to which the slot is verified (`zephyr.store.watermarks`). Otherwise the version
    floor. The cause and time of a removal may follow that (`zephyr.store.removals`), and then the version up to which
    the slot has forgotten. Separate fields would slow down hits."""


class ReadReplies(FixedMessage):
    """Like a brief `ReadRecord`, but the owner may run these commands instead of sending a long record.

    It exists from cluster version 11 on (`zephyr.replication.owner_replies`).
    """

    key: Key
    commands: bytes
    """As in `ForwardUpdate`."""
    seed: Count


class FoundReplies(FoundRecord):
    """A `FoundRecord` whose entry may end in replies. The record before them then lacks its value."""

    replies_bytes: Count


class ReadKeys(FixedMessage):
    """`ReadRecord` for the first keys, and `ReadVersion` for the rest. It exists from cluster version 11 on."""

    keys: Annotated[tuple[Key, ...], Meta(max_length=READ_KEYS_MAX)]
    record_count: Count


class FoundKeys(FixedMessage):
    """The fields of a `FoundRecord` for each key of a `ReadKeys`."""

    entries: tuple[bytes, ...]
    marks: tuple[Annotated[bytes, Meta(max_length=39)], ...]
    """Empty if the owner does not count for the key, or has left out its record to keep the reply short."""


class WriteRecord(FixedMessage):
    """Store a record, unless the replica has a newer one or has promised a higher ballot."""

    key: Key
    record: bytes


class FastAcceptRecord(FixedMessage):
    """Paxos prepare and accept in one call.

    The replica promises the record's version as a ballot, and stores the record unless it has anything newer than the
    caller.
    """

    key: Key
    record: bytes
    base: OptionalVersion
    """The version of the caller's entry. Empty without one."""
    mark: VersionField
    """The caller's version floor."""


class Written(FixedMessage):
    """A replica's reply to a write."""

    applied: bool
    existed: bool
    newest: VersionField
    """The record's own version, or the higher one that caused the refusal."""
    unix_ms: int
    """The replica's wall clock."""


class RepairRecord(Message):
    """Store a copy of a record. Paxos promises do not apply, because another owner has accepted it."""

    key: Key
    record: bytes
    is_hint: bool = False
    """Whether the record is a write that was held back."""
    verified: OptionalVersion = b""
    """The version up to which the record is verified (`zephyr.store.watermarks`)."""

    def __post_init__(self) -> None:
        """Refuse a part of a version."""
        check_versions(self.verified)


class DropRecord(Message):
    """Drop a record that is older than another replica's version floor."""

    key: Key
    mark: VersionField


class Repaired(Message):
    """A replica's reply to a repair or a drop."""

    has_changed: bool
    """For a repair: whether the replica has the record now, or has accepted it before."""
    lacks_body: bool = False
    """Whether the replica has a head for the key, but not its body."""


class KeepHint(Message):
    """Hinted handoff: keep a record for an owner that missed it (`zephyr.replication.repair.hints`)."""

    target: NodeId
    key: Key
    record: bytes


class Batch(ListMessage):
    """Several calls in one frame. Each is checked separately, and fails alone."""

    calls: Annotated[tuple[Any, ...], Meta(min_length=1, max_length=BATCH_CALLS_MAX)]


class BatchAnswers(ListMessage):
    """An `Answer` for each call of a batch."""

    answers: tuple[Any, ...]
