"""The messages of queries that go to all members (`zephyr.replication.queries`)."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from zephyr.config import KEY_BYTES_MAX
from zephyr.protocol.keys import (
    DATABASES,
    Key,
    KeyName,
)
from zephyr.protocol.limits import (
    INSPECTED_KEYS_MAX,
    LIST_PAGE_KEYS_MAX,
    SAMPLE_KEYS_MAX,
)
from zephyr.protocol.model import NodeId, PrefixSum, ValueFacts
from zephyr.protocol.operations.message import (
    Count,
    Fields,
    Message,
    NestedMessage,
    OptionalVersion,
    Rank,
    VersionField,
)
from zephyr.protocol.peer import Slot


class ListKeys(Message):
    """Ask a member for its part of a page of keys (`zephyr.replication.queries.scan`)."""

    first: Slot
    after_key: bytes
    """Empty for the start of the first slot."""
    end: Slot
    prefix: bytes
    limit: Annotated[int, Meta(ge=1, le=LIST_PAGE_KEYS_MAX)]
    database: Annotated[int, Meta(ge=0, lt=DATABASES)] = 0
    value_type: int | None = None
    is_counting: bool = False
    """Whether to count the values of whole slots, instead of listing their keys."""
    rank: Rank = 0
    """The rank of `after_key`. 0 asks for the order of bytes alone."""
    slots: tuple[Slot, ...] = ()
    """The only slots to cover. Empty for all."""


class KeyList(Message):
    """A member's keys, up to a position."""

    entries: tuple[tuple[KeyName, VersionField, bool], ...]
    """(key, version, whether it is a tombstone or has another type)."""
    slot: Slot
    after_key: bytes
    out_of_sync: tuple[Slot, ...]
    counts: tuple[tuple[Slot, Count], ...] = ()
    """(slot, number of values) for the slots that have any, if the caller is counting."""
    rank: Rank = 0
    """The rank of `after_key`."""
    all_counts: tuple[Count, ...] = ()
    """Replaces `counts` if the request has a rank: the number for each slot from the first on, which is cheaper."""
    has_all_copies: bool = False
    """Whether the member is sure that it has never evicted or left out a copy."""
    groups: tuple[tuple[KeyName, tuple[KeyName, ...]], ...] = ()
    """(key, the wanted names inside it) for each entry that is a group and has any."""
    states: bytes = b""
    """The states of the slots (`zephyr.protocol.slot_states`)."""
    newest_ghost: OptionalVersion = b""
    """If the member `has_all_copies`, the version of its newest ghost."""


class Explain(Message):
    """Ask a member what it has of a key (`zephyr.replication.queries.explain`)."""

    key: Key


class KeyState(Message):
    """A member's `ReplicaState`."""

    state: Literal["value", "tombstone", "absent", "ghost", "not-in-group"]
    version: OptionalVersion
    expires_unix_ms: int
    is_in_sync: bool
    is_owner: bool
    hinted: tuple[NodeId, ...]
    value_type: str = ""
    size_bytes: Count = 0
    mark: Annotated[bytes, Meta(max_length=23)] = b""
    """As in `FoundRecord`."""
    group_keys: Count = 0
    group_bytes: Count = 0
    """The size of the key's group."""


class Inspect(Message):
    """Ask an owner about the values of some keys (`zephyr.replication.queries.inspection`)."""

    database: Annotated[int, Meta(ge=0, lt=DATABASES)]
    names: Annotated[tuple[KeyName, ...], Meta(max_length=INSPECTED_KEYS_MAX)]
    wants_preview: bool


class KeyFacts(Struct, array_like=True):
    """What an owner has of a key."""

    version: VersionField
    """The version of the key's value or tombstone, or else the version floor."""
    is_in_sync: bool
    value: ValueFacts | None = None


class Inspected(NestedMessage):
    """A row for each key. None for those that the member does not own."""

    keys: Annotated[tuple[KeyFacts | None, ...], Meta(max_length=INSPECTED_KEYS_MAX)]
    states: bytes = b""
    """The states of their slots (`zephyr.protocol.slot_states`)."""

    def encode(self) -> Fields:
        """Return the fields, without empty states."""
        return NestedMessage.encode(self)[: 2 if self.states else 1]


class SampleKeys(Message):
    """Ask a member for its part of a sample (`zephyr.replication.queries.sampling`)."""

    database: Annotated[int, Meta(ge=0, lt=DATABASES)]
    prefix: Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
    first: Slot
    members: tuple[NodeId, ...]
    """All members that are asked."""
    limit: Annotated[int, Meta(ge=1, le=SAMPLE_KEYS_MAX)]


class Sampled(NestedMessage):
    """A member's part of a `Sample`."""

    slots: Slot
    picked: Count
    sums: Annotated[tuple[PrefixSum, ...], Meta(max_length=2 * SAMPLE_KEYS_MAX)]


class ReadClock(Message):
    """Ask a member for its hybrid logical clock (`zephyr.replication.flush_versions`)."""


class ClockReading(Message):
    """No version that the member has accepted is later than this millisecond."""

    unix_ms: Count
