"""Builds the ring of each new ring record in the background, and then switches to it in one step.

A ring is built in time slices, and takes effect when it is complete. Until then, requests use the previous ring, and
the admin endpoints show the previous view.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from zephyr.config import Settings
from zephyr.protocol.model import (
    ClusterView,
)
from zephyr.resources.scheduler import RunQueue
from zephyr.resources.slices import SLICE_WORK
from zephyr.ring.record import Place, ReplicationConfig, RingRecord
from zephyr.ring.ring import Ring, RingBuilder, RingMember, build_ring

STEP_WORK: Final = SLICE_WORK // 10
STEPS_MAX: Final = 2
"""A step of a builder takes about 1 ms. Slices are short, because all nodes build at the same time."""


class InstalledRing(NamedTuple):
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
    """Holds the ring in use while it builds the next one. `record`, `ring` and `view` always belong together."""

    def __init__(self, settings: Settings, view: ClusterView) -> None:
        self.record: RingRecord | None = None
        self.ring: Ring = build_ring((), settings.replicas, settings.virtual_nodes)
        self.view = view
        self.change_count = 0
        """How often the owners changed."""
        self._next: _Next | None = None
        self._built: list[Ring] = []
        """The rings of the current record. The next step of a ring change needs the same ones."""

    @property
    def read_ring(self) -> Ring:
        """The ring that reads use, with the members that it has lost."""
        return self._built[1] if self.record is not None and self.record.step == "copy" else self.ring

    @property
    def is_building(self) -> bool:
        """Whether `build` has work."""
        return self._next is not None and not self._complete_rings()

    def _complete_rings(self) -> list[Ring]:
        """Return the rings of the next record, once all are complete."""
        rings = [builder.complete for builder in self._next.builders] if self._next is not None else []
        return [ring for ring in rings if ring is not None] if None not in rings else []

    def submit(self, record: RingRecord | None, view: ClusterView) -> None:
        """Use a view at once if it belongs to the ring in use, and otherwise when its ring is built."""
        if record is None or record is self.record:
            self._next = None
            if view != self.view:
                self.view = view
        elif self._next is not None and self._next.view.version == view.version:
            self._next = _Next(record, view, self._next.builders)
        else:
            former = [] if record.former is None else [_builder(record.former.places, record.former.config)]
            self._next = _Next(record, view, [_builder(record.places, record.config), *former])
            for builder in self._next.builders:
                builder.reuse(self._built)

    def build(self, share: RunQueue) -> None:
        """Build one slice of the next ring."""
        steps = 0
        for builder in self._next.builders if self._next is not None else ():
            while builder.complete is None and steps < STEPS_MAX:
                steps += 1
                if (ring := builder.step()) is not None:
                    ring.fill()
        share.spend(steps * STEP_WORK)

    def may_install(self, is_ready_for: Callable[[Ring], bool]) -> bool:
        """Return whether the next ring is complete, and `is_ready_for` agrees."""
        rings = self._complete_rings()
        return bool(rings) and is_ready_for(rings[0])

    def install(self, is_ready_for: Callable[[Ring], bool]) -> InstalledRing | None:
        """Use the next ring if `may_install` says so."""
        if self._next is None or not self.may_install(is_ready_for):
            return None
        record, view, rings = self._next.record, self._next.view, self._complete_rings()
        ring, former = rings[0], rings[1] if record.former is not None else None
        installed = InstalledRing(record, ring, former, not ring.has_owners_of(self.ring), self.record)
        self.change_count += installed.has_new_owners
        self.record, self.ring, self.view, self._next = record, ring, view, None
        self._built = rings
        return installed


def _builder(places: Sequence[Place], config: ReplicationConfig) -> RingBuilder:
    members = [RingMember(place.id, place.weight, place.zone) for place in places]
    return RingBuilder(members, config.replicas, config.virtual_nodes)
