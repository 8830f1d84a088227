"""The messages of updates and their Paxos rounds (`zephyr.replication.paxos`)."""

from typing import Annotated, Final, Literal

from msgspec import Meta
from msgspec.structs import astuple

from zephyr.protocol.keys import (
    Key,
)
from zephyr.protocol.limits import (
    ARRAY_ITEMS_MAX,
    BATCH_CALLS_MAX,
)
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.message import Count, Fields, FixedMessage, Message, OptionalVersion, VersionField
from zephyr.protocol.peer import ALLOWANCE_MS_MAX

CONDITIONS_MAX: Final = 8
VERSIONS_MAX: Final = 256
"""Limit of versions in one condition. A header block has room for fewer."""
_Condition = tuple[bool, Annotated[tuple[OptionalVersion, ...], Meta(max_length=VERSIONS_MAX)]]


class ForwardUpdate(Message):
    """Forward an `UpdateRequest`, an atomic read-modify-write, to the owner that is to run it."""

    key: Key
    kind: Literal["put", "delete", "increment", "expire", "commands", "confirm"]
    """The `value` of `commands` is the command block in msgpack, because frames allow only short arrays."""
    conditions: Annotated[tuple[_Condition, ...], Meta(max_length=CONDITIONS_MAX)]
    value: bytes
    content_type: Annotated[bytes, Meta(max_length=255)]
    ttl_ms: Annotated[int, Meta(ge=1, lt=1 << 47)] | None
    """Added to the time, it must fit into the 48 bits of a record's expiry."""
    step: Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)]
    """For `commands`, their seed."""
    quorum: Annotated[str, Meta(pattern=r"^(quorum|all|[0-9]{1,3})\Z")] | None
    left_ms: Annotated[int, Meta(ge=1, le=ALLOWANCE_MS_MAX)]
    sent_version: OptionalVersion = b""
    extra_ms: Annotated[int, Meta(ge=0, le=ALLOWANCE_MS_MAX)] = 0
    """How much longer the caller waits for a long round. It is sent only after an owner has asked for it."""
    room_bytes: Count = 0
    is_tracked: bool = False
    late_unix_ms: Annotated[int, Meta(ge=0, lt=1 << 48)] = 0
    """The client's deadline, by the wall clock, so that the time on the way counts."""
    signature: Annotated[bytes, Meta(max_length=4)] = b""
    """For this field and `late_unix_ms`, see `zephyr.replication.paxos.late_writes`."""
    extended_ms: Annotated[int, Meta(ge=0, lt=1 << 48)] = 0
    """How far service has extended that deadline."""
    forward_id: OptionalVersion = b""
    witnesses: tuple[NodeId, ...] = ()
    """For this field and `forward_id`, see `zephyr.replication.paxos.forward_ids`."""

    def encode(self) -> Fields:
        """Return the fields, without a search for defaults."""
        if self.forward_id:
            return astuple(self)
        if self.extended_ms:
            return astuple(self)[:-2]
        if self.late_unix_ms or self.signature:
            return astuple(self)[:-3]
        if self.is_tracked:
            return astuple(self)[:-5]
        return astuple(self)[: -6 if self.room_bytes else -7 if self.extra_ms else -8 if self.sent_version else -9]


class UpdateOutcome(Message):
    """The `Outcome` of a forwarded update."""

    failure: str
    """Empty for success."""
    detail: str
    record: bytes | None
    version: bytes
    existed: bool
    answered: int
    asked: int
    hinted: tuple[NodeId, ...]
    replies: bytes = b""
    """For `commands` (`zephyr.redis.replies.pack_reply`)."""
    signal: int = 0
    """The value of a `Signal`."""
    missing_bytes: Count = 0
    unused: Annotated[bytes, Meta(max_length=8 << 10)] = b""
    """Release 0.10 lists here the refusals that a script has ignored."""
    reads: Count = 0
    seen: Annotated[bytes, Meta(max_length=64)] = b""
    """This field and `reads` are set only for an update that `is_tracked`."""

    def encode(self, *, has_replies: bool = False) -> Fields:
        """Return the fields, without a search for defaults."""
        fields = astuple(self)
        if self.signal or self.missing_bytes or self.reads:
            return fields if self.reads else fields[:-2]
        return fields[: 9 if has_replies or self.replies else 8]


class ForwardUpdates(Message):
    """Several updates. They are answered together."""

    updates: Annotated[tuple[ForwardUpdate, ...], Meta(min_length=1, max_length=BATCH_CALLS_MAX)]

    def encode(self) -> Fields:
        """Return the fields. msgspec would send the trailing defaults of the updates."""
        return (tuple([update.encode() for update in self.updates]),)


class UpdateOutcomes(Message):
    """An outcome for each of the updates."""

    outcomes: tuple[UpdateOutcome, ...]

    def encode(self) -> Fields:
        """Return the fields. Here, each outcome has at least those up to `replies`."""
        return (tuple([outcome.encode(has_replies=True) for outcome in self.outcomes]),)


class AcceptWithReceipts(FixedMessage):
    """A Paxos accept with the receipts of its forwards (`zephyr.replication.paxos.witness`)."""

    key: Key
    record: bytes
    base: OptionalVersion
    mark: OptionalVersion
    """This field and `base` are those of `FastAcceptRecord`. Both are empty after a prepare."""
    receipts: bytes


class AcceptDifference(FixedMessage):
    """Any Paxos accept, with a difference in place of its record (`zephyr.replication.paxos.difference`).

    It exists from cluster version 11 on. The other fields are as in `AcceptWithReceipts`, or empty.
    """

    key: Key
    difference: bytes
    base: OptionalVersion
    mark: OptionalVersion
    receipts: bytes


class Fence(Message):
    """Ask a witness for the receipt of a forward. Without one, it must refuse that forward from now on."""

    forward_id: VersionField


class FenceReply(Message):
    """A witness's reply to a fence. Without a fence or a ballot, it cannot tell."""

    reply: bytes = b""
    """The packed `UpdateOutcome` in the receipt. Empty if that was too long."""
    ballot: OptionalVersion = b""
    voted_by: OptionalVersion = b""
    """The version of the ring under which the witness has acknowledged the ballot, or `NO_RING`."""
    is_fenced: bool = False


class Recall(Message):
    """Ask an owner what it remembers of the Paxos rounds of a key (`zephyr.replication.paxos.lineage`)."""

    key: Key
    ballot: VersionField
    """The ballot of the caller's round."""
    versions: Annotated[tuple[VersionField, ...], Meta(max_length=ARRAY_ITEMS_MAX)]


class Recalled(Message):
    """What an owner remembers of a key's Paxos rounds."""

    horizon: OptionalVersion
    """The owner may not know of rounds and writes up to this version."""
    concurrent_ballot: OptionalVersion
    """The highest ballot that the owner may have promised to a node other than the caller."""
    origins: tuple[VersionField, ...]
    """The requested versions that a round has built on."""
    unfulfilled: OptionalVersion = b""
    """The highest ballot with another signature that may have led to no record."""
