"""The ring's record: the members that own data, as one value.

The record is the value of one key in etcd. Nodes change it only by compare-and-swap, and each change increases its
number. A node uses the highest record that it knows, from etcd or from a peer.

The record is the only source of the ring. If a registration disappears, or a member is silent, a node may only propose
the next record (`zephyr.membership.proposals`).

Records are ordered by their *version*, 16 bytes that compare as the records do:

    6 bytes   when the cluster was created, unix ms, inverted: the older cluster wins
    4 bytes   the number of the record
    6 bytes   a digest of its text: tells apart two records of one number, which only clusters without etcd can have

**A change has three steps.** No member drops a slot before the new owners have copied it:

    step      writes go to                     reads come from       it ends when
    copy      the previous and the new owners  the previous owners   every new owner holds all data of its slots
    switch    the previous and the new owners  the new owners        every live member knows this step
    settled   the new owners                   the new owners        -; each member drops its departed slots

The middle step exists because nodes that are one step apart must work together correctly. If another change comes
during *copy*, it replaces the new ring, and keeps the previous one. A change that comes during *switch* waits for its
end.

**Orders** of operators are in the record, too. All nodes therefore agree on them, and they survive every restart. An
order changes the number of the record, but not the ring or its step.

The text is JSON, so that people can read it with `etcdctl`. A node skips fields that a newer program added, but the
version covers them. Nodes of different releases therefore agree whether two records are the same.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from typing import Annotated, Any, Literal, NamedTuple, TypeAlias
from urllib.parse import quote_from_bytes, unquote_to_bytes

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from zephyr.config import HASH_VERSION, KEY_BYTES_MAX, MEMBERS_MAX
from zephyr.protocol.limits import DRAINED_MAX, FLUSHES_MAX, RING_RECORD_BYTES_MAX, RING_WHY_CHARACTERS_MAX
from zephyr.protocol.member import Count, Id, Weight, Zone
from zephyr.protocol.model import NO_RING, FlushMark, NodeId, RingVersion

_CREATED_MAX = (1 << 48) - 1
_NUMBER_MAX = (1 << 32) - 1
_DIGEST_BYTES = 6


class Place(Struct, frozen=True):
    """One member's place in the ring. A process that restarts with the same id keeps the place."""

    id: Id
    weight: Weight
    """Share of keys relative to the other members, 0.1 to 10."""
    zone: Zone
    since: Annotated[int, Meta(ge=1, le=_NUMBER_MAX)]
    """Number of the record that added the member. A member that finds a higher number than before was removed
    meanwhile."""


class ClusterShape(Struct, frozen=True):
    """The settings that all nodes of a cluster must share. Otherwise, equal members would not have equal slots."""

    replicas: Count
    virtual_nodes: Count
    hash_version: Count = HASH_VERSION


Step: TypeAlias = Literal["copy", "switch", "settled"]
"""The step of a change of the ring."""


class PreviousRing(NamedTuple):
    """The ring before a change."""

    places: tuple[Place, ...]
    shape: ClusterShape
    lost: tuple[NodeId, ...]
    """Its members that ended during the change. No node waits for them, or copies from them."""


class Orders(NamedTuple):
    """The orders of operators. Changes of the ring keep them."""

    drained: tuple[NodeId, ...] = ()
    """Members that must own nothing, sorted. They need not be known members."""
    flushes: tuple[FlushMark, ...] = ()
    """Flush marks, sorted by prefix, one for each. Some may have ended."""

    def with_flush(self, mark: FlushMark, now_unix_ms: int) -> Orders:
        """Add a flush mark. It replaces marks that have ended, and older marks of prefixes that it covers."""
        kept = [
            item for item in self.flushes
            if item.ends_unix_ms > now_unix_ms
            and not (item.prefix.startswith(mark.prefix) and item.version <= mark.version)
        ]  # fmt: skip
        return self._replace(flushes=tuple(sorted([*kept, mark])))

    def has_flushed(self, mark: FlushMark) -> bool:
        """Return whether the existing marks remove everything that this one would."""
        return any(mark.prefix.startswith(item.prefix) and item.version >= mark.version for item in self.flushes)


NO_ORDERS = Orders()


@dataclass(frozen=True)
class RingRecord:
    """One state of the ring. Create it with `first_record`, `RingRecord.next`, `amend` or `decode_record`."""

    created_unix_ms: int
    """Time of the cluster's first record."""
    number: int
    places: tuple[Place, ...]
    """Sorted by id. Empty if every member has left. The next nodes then create a new ring."""
    shape: ClusterShape
    step: Step
    former: PreviousRing | None
    """The previous ring, until the step is *settled*."""
    by: NodeId
    """The member that proposed the record."""
    why: str
    """The change in one sentence for people."""
    text: bytes
    """The JSON in etcd."""
    orders: Orders = NO_ORDERS

    @cached_property
    def version(self) -> RingVersion:
        """The version, which identifies and orders records."""
        return (
            (_CREATED_MAX - self.created_unix_ms).to_bytes(6, "big")
            + self.number.to_bytes(4, "big")
            + blake2b(self.text, digest_size=_DIGEST_BYTES).digest()
        )

    @cached_property
    def ids(self) -> tuple[NodeId, ...]:
        """The members' ids, sorted."""
        return tuple(place.id for place in self.places)

    @cached_property
    def voters(self) -> tuple[NodeId, ...]:
        """The ids of the members that add and remove others: those whose data is read.

        Members of the new ring have no vote while they copy. So the others can remove them if most of the ring died.
        """
        if self.step != "copy" or self.former is None:
            return self.ids
        return tuple(place.id for place in self.former.places if place.id not in self.former.lost) or self.ids

    @cached_property
    def _by_id(self) -> dict[NodeId, Place]:
        return {place.id: place for place in self.places}

    def __str__(self) -> str:
        """Describe the record for people."""
        return f"number {self.number} by {self.by}: {self.why} ({self.step})"

    def place(self, node_id: NodeId) -> Place | None:
        """Return a member's place, or None."""
        return self._by_id.get(node_id)

    def owner_place(self, node_id: NodeId) -> Place | None:
        """Return the place for which a member owns data now.

        While the ring changes, it may be a place in the previous ring.
        """
        place = self._by_id.get(node_id)
        if place is not None or self.former is None or node_id in self.former.lost:
            return place
        return next((item for item in self.former.places if item.id == node_id), None)

    def is_handing_over(self, node_id: NodeId) -> bool:
        """Return whether a member owned data only before this change, and the new owners have copied it."""
        return self.step == "switch" and node_id not in self._by_id and self.owner_place(node_id) is not None

    def next(
        self,
        by: NodeId,
        why: str,
        *,
        put: Iterable[Place] = (),
        remove: Iterable[NodeId] = (),
        lost: Iterable[NodeId] = (),
        shape: ClusterShape | None = None,
        above: int = 0,
    ) -> RingRecord:
        """Return the next record after members join, leave or change.

        During *switch*, this is allowed only if no member of the ring stays, or if all members of the previous ring
        have ended.

        `put` contains members that join (with `since` 0), and members with a new weight or zone. `remove` contains
        members that leave, but whose data can still be copied. `lost` contains members that have ended, even if they
        left with this change. `above` is the number of another record in etcd, which the new number must exceed.
        """
        number, shape = max(self.number, above) + 1, shape or self.shape
        places = {place.id: place for place in self.places}
        for node_id in (*remove, *lost):
            places.pop(node_id, None)
        for place in put:
            places[place.id] = replace(place, since=place.since or number)
        before = self.former or PreviousRing(self.places, self.shape, ())
        before = before._replace(lost=tuple(sorted({*before.lost, *lost})))
        is_same = _owners(places.values(), shape) == _owners(self.places, self.shape)
        if is_same and (self.former is None or before == self.former):
            return _made(
                self.created_unix_ms, number, places.values(), shape, step=self.step, former=self.former, by=by,
                why=why, orders=self.orders,
            )  # fmt: skip
        # No data must be copied if no member is left to copy from or to, or if the new ring equals the previous one.
        is_deserted = not places or all(place.id in before.lost for place in before.places)
        is_left = not any(place.id in places for place in self.places)
        assert self.step != "switch" or is_deserted or is_left
        is_done = is_deserted or _owners(places.values(), shape) == _owners(before.places, before.shape)
        step: Step = "settled" if is_done else "copy"
        return _made(
            self.created_unix_ms,
            number,
            places.values(),
            shape,
            step=step,
            former=None if is_done else before,
            by=by,
            why=why,
            orders=self.orders,
        )

    def advance(self, by: NodeId) -> RingRecord:
        """Return the record for the next step of this change."""
        assert self.step != "settled"
        step: Step = "switch" if self.step == "copy" else "settled"
        former = self.former if step == "switch" else None
        following = self.number + 1
        return _made(
            self.created_unix_ms, following, self.places, self.shape, step=step, former=former, by=by, why=self.why,
            orders=self.orders,
        )  # fmt: skip

    def amend(self, by: NodeId, why: str, orders: Orders) -> RingRecord:
        """Return the record of the same ring and step with other orders."""
        return _made(
            self.created_unix_ms, self.number + 1, self.places, self.shape, step=self.step, former=self.former, by=by,
            why=why, orders=orders,
        )  # fmt: skip


def first_record(
    created_unix_ms: int, places: Iterable[Place], shape: ClusterShape, by: NodeId, why: str
) -> RingRecord:
    """Return the first record of a cluster."""
    number = 1
    new = [replace(place, since=number) for place in places]
    return _made(created_unix_ms, number, new, shape, step="settled", former=None, by=by, why=why)


def decode_record(text: bytes) -> RingRecord:
    """Decode a record. Raises ValueError, with the reason, if it is invalid."""
    if len(text) > RING_RECORD_BYTES_MAX:
        raise ValueError("longer than a ring's record may be")
    try:
        found = _read(text)
    except RecursionError:
        raise ValueError("JSON of too many levels") from None
    if (found.step == "settled") != (found.before is None):
        raise ValueError(f"step {found.step!r} does not fit the ring before")
    if list(found.drained) != sorted(set(found.drained)):
        raise ValueError("drained members that are not sorted")
    before = found.before
    former = None if before is None else PreviousRing(before.members, before.shape(), before.lost)
    orders = Orders(found.drained, tuple([mark.read() for mark in found.flushes]))
    return RingRecord(
        found.created, found.number, found.members, found.shape(), found.step, former, found.by, found.why, text, orders
    )


def version_of(record: RingRecord | None) -> RingVersion:
    """Return the version of a record; `NO_RING` without one."""
    return NO_RING if record is None else record.version


def _owners(places: Iterable[Place], shape: ClusterShape) -> tuple[Any, ...]:
    """Return all values that determine the owners of each slot."""
    return shape, sorted((place.id, place.weight, place.zone) for place in places)


def _made(
    created_unix_ms: int,
    number: int,
    places: Iterable[Place],
    shape: ClusterShape,
    *,
    step: Step,
    former: PreviousRing | None,
    by: NodeId,
    why: str,
    orders: Orders = NO_ORDERS,
) -> RingRecord:
    members = tuple(sorted(places, key=lambda place: place.id))
    why = why[:RING_WHY_CHARACTERS_MAX]
    before = None
    if former is not None:
        before = _BeforeText(**asdict(former.shape), members=former.places, lost=former.lost)
    text = _RecordText(
        **asdict(shape), members=members, created=created_unix_ms, number=number, step=step, by=by, why=why,
        before=before, drained=orders.drained, flushes=tuple([_FlushText.of(mark) for mark in orders.flushes]),
    )  # fmt: skip
    return RingRecord(created_unix_ms, number, members, shape, step, former, by, why, msgspec.json.encode(text), orders)


# --- the JSON text ------------------------------------------------------------------------------------------


class _RingText(Struct, frozen=True, kw_only=True):
    """A ring: its members, and the settings that all nodes share."""

    replicas: Count
    virtual_nodes: Count
    hash_version: Count
    members: Annotated[tuple[Place, ...], Meta(max_length=MEMBERS_MAX)]

    def __post_init__(self) -> None:
        ids = [place.id for place in self.members]
        if ids != sorted(set(ids)):
            raise ValueError("its members are not sorted by id")

    def shape(self) -> ClusterShape:
        return ClusterShape(self.replicas, self.virtual_nodes, self.hash_version)


class _BeforeText(_RingText, frozen=True, kw_only=True):
    """The previous ring, while the ring changes."""

    lost: tuple[Id, ...]


class _FlushText(Struct, frozen=True):
    """A flush mark."""

    prefix: Annotated[str, Meta(pattern=r"\A[!-~]*\Z")]
    """Percent-encoded."""
    version: Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z")]
    ends: Annotated[int, Meta(ge=0, le=_CREATED_MAX)]

    @classmethod
    def of(cls, mark: FlushMark) -> _FlushText:
        return cls(quote_from_bytes(mark.prefix, safe=""), mark.version.hex(), mark.ends_unix_ms)

    def read(self) -> FlushMark:
        prefix = unquote_to_bytes(self.prefix)
        if len(prefix) > KEY_BYTES_MAX:
            raise ValueError("the prefix of a flush mark is longer than any key")
        return FlushMark(prefix, bytes.fromhex(self.version), self.ends)


class _RecordText(_RingText, frozen=True, kw_only=True, omit_defaults=True):
    """A record."""

    created: Annotated[int, Meta(ge=0, le=_CREATED_MAX)]
    number: Annotated[int, Meta(ge=1, le=_NUMBER_MAX)]
    step: Step
    by: Id
    why: Annotated[str, Meta(max_length=RING_WHY_CHARACTERS_MAX)]
    before: _BeforeText | None = None
    drained: Annotated[tuple[Id, ...], Meta(max_length=DRAINED_MAX)] = ()
    flushes: Annotated[tuple[_FlushText, ...], Meta(max_length=FLUSHES_MAX)] = ()


_read = msgspec.json.Decoder(_RecordText).decode
