"""Turns ring records into rings.

A ring is built in slices, and takes effect when it is complete. Until then, requests use the previous ring, and the
admin endpoints show the previous view.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

from zephyr.config import Settings
from zephyr.protocol.model import (
    ClusterView,
)
from zephyr.ring.record import ClusterShape, Place, RingRecord
from zephyr.ring.ring import Ring, RingBuilder, RingMember, build_ring


class Installed(NamedTuple):
    """A ring that has just taken effect."""

    record: RingRecord
    ring: Ring
    former: Ring | None
    """The ring that the data comes from, during rebalancing."""
    has_new_owners: bool
    replaced: RingRecord | None


class _Next(NamedTuple):
    record: RingRecord
    view: ClusterView
    builders: list[RingBuilder]
    """For the record's ring and, during rebalancing, for its former one."""


class RingInstaller:
    """The ring in use, and the next one. `record`, `ring` and `view` always belong together."""

    def __init__(self, settings: Settings, view: ClusterView) -> None:
        self.record: RingRecord | None = None
        self.ring: Ring = build_ring((), settings.replicas, settings.virtual_nodes)
        self.view = view
        self.change_count = 0
        """How often the owners changed."""
        self._next: _Next | None = None
        self._built: list[Ring] = []
        """The rings of the current record. The next step of a ring change needs the same ones."""

    def deadline(self) -> float:
        """Return the monotonic second at which `build` has work."""
        return inf if self._next is None else -inf

    def offer(self, record: RingRecord | None, view: ClusterView) -> None:
        """Use a view at once if it belongs to the ring in use, and otherwise when its ring is built."""
        if record is None or record is self.record:
            self._next = None
            if view != self.view:
                self.view = view
        elif self._next is not None and self._next.view.version == view.version:
            self._next = _Next(record, view, self._next.builders)
        else:
            former = [] if record.former is None else [_builder(record.former.places, record.former.shape)]
            self._next = _Next(record, view, [_builder(record.places, record.shape), *former])
            for builder in self._next.builders:
                builder.reuse(self._built)

    def build(self, may_install: Callable[[Ring], bool]) -> Installed | None:
        """Build one slice of the next ring, and install it if it is complete and `may_install` agrees."""
        if self._next is None:
            return None
        record, view, builders = self._next
        rings: list[Ring] = []
        for builder in builders:
            built = builder.step()
            if built is None or not built.fill():
                return None
            rings.append(built)
        ring, former = rings[0], rings[1] if record.former is not None else None
        if not may_install(ring):
            return None
        installed = Installed(record, ring, former, not ring.has_owners_of(self.ring), self.record)
        self.change_count += installed.has_new_owners
        self.record, self.ring, self.view, self._next = record, ring, view, None
        self._built = rings
        return installed


def _builder(places: Sequence[Place], shape: ClusterShape) -> RingBuilder:
    members = [RingMember(place.id, place.weight, place.zone) for place in places]
    return RingBuilder(members, shape.replicas, shape.virtual_nodes)
