"""Whom a report names if the owners that it misses are no longer in the ring. No verdict depends on this."""

from collections.abc import Iterable

from zephyr.config import MEMBERS_MAX
from zephyr.protocol.model import NodeId
from zephyr.ring.record import RingRecord


class FormerHolders:
    """Remembers the members that the ring of the holders has dropped, and those that have replaced all of it."""

    def __init__(self) -> None:
        self.gone: tuple[NodeId, ...] = ()
        """The members that were dropped since all copies last counted among the present owners."""
        self._new_owners: tuple[NodeId, ...] = ()
        """The members that have taken a ring over. They have lost nothing, although their copies are empty."""

    def follow(self, last: RingRecord, record: RingRecord, earlier: set[NodeId], *, is_audited: bool) -> None:
        """Note that the holders are no longer the `earlier` ones. With `is_audited`, older changes are settled."""
        known = earlier if is_audited else earlier.union(self.gone)
        self.gone = tuple(sorted(known.difference(record.holder_ids))[:MEMBERS_MAX])
        is_replaced = record.former is None and set(last.ids).isdisjoint(record.ids)
        self._new_owners = record.ids if is_replaced else ()

    def recall(self, gone: Iterable[NodeId]) -> None:
        """Add the members that a state file names."""
        self.gone = tuple(sorted({*self.gone, *gone})[:MEMBERS_MAX])

    def forget_new_owners(self) -> None:
        """Note that the new owners have had their audit, and are owners like any others."""
        self._new_owners = ()

    def to_name(self, lacking: list[NodeId], *, has_more_replicas: bool) -> list[NodeId]:
        """Return whom to name for a slot of which these owners have no whole copy."""
        named = [owner for owner in lacking if owner not in self._new_owners]
        return [*named, *self.gone] if has_more_replicas or len(named) < len(lacking) else named
